//! `--join`: asks for a code, obtains a cluster's secret from `quorumor invite`, and keeps it in the data directory.
//!
//! The secret and the cluster's shared settings are stored as a pair of files (`JoinFiles`). Comment lines at the start
//! of the settings record the code that was redeemed, and whether FaceTwit did so.

use std::io::{self, BufRead, IsTerminal, Read};
use std::net::ToSocketAddrs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::Exit;
use super::instance::Instance;
use super::node::prepare::InvalidSetting;
use super::node::{guards, siblings};
use super::settings::{LookOnLan, Settings};
use super::stored::{self, JoinFiles};
pub(super) use crate::embed::joined::code_heading;
use crate::embed::joined::{self, Admission, JoinError};
use crate::net::invitation::Code;
use crate::task;

/// A join without `--peer` also tries the default ports of this many instances (`--instance N`) on this machine, in
/// case the inviter runs in another folder.
const LOCAL_INSTANCES_TRIED: usize = 5;

/// How much of a line of standard input is read as the code.
const CODE_LINE_BYTES_MAX: u64 = 256;

/// This line in the stored settings marks a data directory that FaceTwit has joined or created.
pub(super) const FACETWIT_MARK: &str = "# `quorumor facetwit` starts as this member.\n";

/// The program that joins.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum JoiningProgram {
    #[default]
    Node,
    /// FaceTwit's guided steps write keys and switch the mode, which could harm a cluster that has another purpose.
    /// When it is started without `--join` or `--secret-file`, it therefore resumes only from a directory that is
    /// marked with `FACETWIT_MARK`.
    FaceTwit,
}

/// Returns the code of a `--join` flag. If the flag has no value, asks for the code on standard input, which other
/// accounts cannot see in the process list.
///
/// If the node `has_cluster` already, an empty answer gives `None`, so that repeating the command restarts the node.
pub(super) async fn code_of(
    flag: Option<Option<Code>>,
    has_cluster: bool,
) -> Result<Option<Code>, Exit> {
    match flag {
        Some(None) => task::spawn_blocking(move || ask_for_code(has_cluster)).await,
        given => Ok(given.flatten()),
    }
}

/// Reads a code from standard input. A person at a terminal is asked again after a typing error.
fn ask_for_code(has_cluster: bool) -> Result<Option<Code>, Exit> {
    let alternative =
        if has_cluster { ", or nothing to stay in this directory's cluster" } else { "" };
    loop {
        eprintln!("Enter the code that --create or `quorumor invite` has printed{alternative}:");
        let mut line = Vec::new();
        io::stdin()
            .lock()
            .take(CODE_LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)
            .map_err(|error| Exit::Failed.because(format!("cannot read the code: {error}")))?;
        match String::from_utf8_lossy(&line).parse() {
            Ok(code) => return Ok(Some(code)),
            Err(_) if has_cluster && line.trim_ascii().is_empty() => return Ok(None),
            Err(_) if line.is_empty() => {
                return Err(Exit::Usage.because(
                    "--join found no code on standard input: run it in a terminal, or pipe the code to it",
                ));
            }
            Err(why) if io::stdin().is_terminal() => eprintln!("{why}"),
            Err(why) => return Err(Exit::Usage.because(why)),
        }
    }
}

/// Joins with `code` unless that was done before, and completes `settings` from the data directory.
pub(super) async fn resolve_settings(
    settings: Settings,
    code: Option<Code>,
    program: JoiningProgram,
) -> Result<Settings, Exit> {
    let join_files = match code {
        Some(code) => join(&settings, code, program).await?,
        None => JoinFiles::JOINED,
    };
    join_files.fill_settings(settings)
}

/// Whether the settings stored in `data` contain `line`.
pub(super) fn is_marked(data: &Path, line: &str) -> bool {
    JoinFiles::JOINED.has_line(data, line)
}

/// Checks that `--join` can be carried out with these settings, and returns the data directory.
pub(super) fn check_join(settings: &Settings) -> Result<&Path, InvalidSetting> {
    if settings.secret_file.is_some() {
        return Err(InvalidSetting::usage(
            "--join obtains the secret: remove --join or --secret-file",
        ));
    }
    stored::directory_for("--join", settings)
}

/// Redeems the code, unless that was done before, and stores the secret. Returns the pair of files that holds it.
async fn join(settings: &Settings, code: Code, program: JoiningProgram) -> Result<JoinFiles, Exit> {
    let data = check_join(settings)?;
    // The stored settings begin with a line that names the redeemed code. Look for that line, so that the same command
    // restarts the node long after the code has expired.
    let code_line = code_heading(code);
    // With `--merge`, an existing secret must stay until the merge has worked. So the new one goes into separate files.
    let replaces_secret = settings.merge && JoinFiles::JOINED.secret_file(data).exists();
    let target_files = if replaces_secret { JoinFiles::MERGING } else { JoinFiles::JOINED };
    let has_code =
        |files: &JoinFiles| files.has_line(data, &code_line) && files.secret_file(data).exists();
    if let Some(join_files) = [JoinFiles::JOINED, target_files].into_iter().find(has_code) {
        return Ok(join_files);
    }
    // Check the directory first, so that a failure does not use up the code.
    let directory = stored::open_for_secret(data)?;
    check_unused(data, settings)?;
    let has_chosen_password = guards::with_remembered(settings.clone())?.requirepass_file.is_some();
    let Admission { inviter, secret, settings: shared_settings, has_password } =
        redeem_code(settings, code).await?;
    if has_password && !has_chosen_password {
        return Err(Exit::Refused.because(
            "the inviter guards the data with a password, and this node would serve it without one. Join with \
             `quorumor node --join --requirepass-file FILE`, or with `--requirepass-file none` to do without. If the \
             code was for one machine, `quorumor invite` prints a new one",
        ));
    }
    let mut local_settings =
        code_line + if program == JoiningProgram::FaceTwit { FACETWIT_MARK } else { "" };
    local_settings += &stored::name_toml(settings, data);
    let text = local_settings + &shared_settings;
    // Store only settings that this release can parse, or every later start would fail.
    toml::from_str::<Settings>(&text).map_err(|_| Exit::Failed.because(JoinError::Unreadable))?;
    target_files.write(&directory, &secret, &text).map_err(|error| Exit::Failed.because(error))?;
    if replaces_secret {
        eprintln!("merging through {inviter}; the former secret stays until that has worked")
    } else {
        eprintln!(
            "joined through {inviter}; the secret is in {}, and later starts need no --join",
            data.display()
        )
    }
    Ok(target_files)
}

/// Refuses a directory that has data or knows members, unless `--merge` is given. The new cluster's members would
/// reject such a node anyway, after the code has been used up.
fn check_unused(data: &Path, settings: &Settings) -> Result<(), Exit> {
    if settings.merge || !stored::is_used(data) {
        return Ok(());
    }
    Err(Exit::Refused.because(format!(
        "{} already belongs to a cluster. To stay in that one, start without --join. To join with this code, \
         name a new directory with --data, or pass --merge to bring its data along",
        data.display()
    )))
}

/// Redeems the code at the `--peer` addresses. Without any, tries this machine's nodes and then, unless discovery is
/// off, those on the LAN.
async fn redeem_code(settings: &Settings, code: Code) -> Result<Admission, Exit> {
    let name = settings.name();
    let peers: Vec<_> = settings.peer.iter().flatten().collect();
    let searches_lan = peers.is_empty() && settings.discovery != Some(LookOnLan::Off);
    let mut addresses = Vec::new();
    for peer in peers {
        match (peer.host.as_str(), peer.port).to_socket_addrs() {
            Ok(found) => addresses.extend(found),
            Err(error) => eprintln!("warning: cannot resolve {peer}: {error}"),
        }
    }
    let mut default_local_addresses = Vec::new();
    if settings.peer.iter().flatten().next().is_none() {
        addresses = siblings::running_addresses(settings);
        default_local_addresses
            .extend(Instance::all().take(LOCAL_INSTANCES_TRIED).map(siblings::default_address));
    }
    let lan_listen_address = searches_lan.then(|| settings.listen_with_secret());
    let failures =
        match joined::redeem(code, &name, default_local_addresses, addresses, lan_listen_address)
            .await
        {
            Ok(admission) => return Ok(admission),
            Err(error @ JoinError::WrongCode) => return Err(Exit::Refused.because(error)),
            Err(error @ JoinError::Unreadable) => return Err(Exit::Failed.because(error)),
            Err(error @ JoinError::Denied) => return Err(Exit::Unreachable.because(error)),
            Err(JoinError::NoInviter(failures)) => failures,
        };
    let mut text = failures.explain("`quorumor invite`", "--peer");
    let has_only_local_attempts = failures.0.keys().all(|address| address.ip().is_loopback());
    if searches_lan && has_only_local_attempts {
        text += "\nmDNS found no node on the LAN. Without multicast, pass the --peer that the inviter prints.";
    }
    Err(Exit::Unreachable.because(text))
}
