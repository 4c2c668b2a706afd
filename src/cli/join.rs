//! `--join CODE`: obtains a cluster's secret from `quorumor invite`, and keeps it in the data directory.

use std::fs;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::Exit;
use super::instance::Instance;
use super::node::siblings;
use super::settings::{LookOnLan, Settings};
use super::stored::{self, Stored};
use crate::net::Secret;
use crate::net::invitation::{self, Code, Refused};
use crate::server::host::addresses::is_link_local;
use crate::text::counted;

/// How often the LAN is asked before giving up. Each takes 2 s.
const SEARCHES: usize = 3;

/// How many instances of this machine are tried at their default ports. They may be in another folder.
const LOCAL_INSTANCES: usize = 5;

/// The line of the stored settings that marks a directory as FaceTwit's.
pub(super) const BY_FACETWIT: &str = "# `quorumor facetwit` starts as this member.\n";

/// What an inviter hands over, as MessagePack with field names.
#[derive(Serialize, Deserialize)]
pub(super) struct Terms {
    pub(super) secret: String,
    /// What every member must be told alike, as TOML.
    pub(super) settings: String,
}

/// The program that joins.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Guest {
    #[default]
    Node,
    /// Its steps write keys and switch the mode, so without a flag it resumes only what it has joined itself.
    FaceTwit,
}

/// Joins with `code` unless that was done before, and completes `settings` from the data directory.
pub(super) async fn settle(
    settings: Settings,
    code: Option<Code>,
    guest: Guest,
) -> Result<Settings, Exit> {
    let stored = match code {
        Some(code) => join(&settings, code, guest).await?,
        None => Stored::JOINED,
    };
    stored.complete(settings)
}

/// Whether the settings that are stored in this directory have this line.
pub(super) fn is_marked(data: &Path, line: &str) -> bool {
    stored_text(Stored::JOINED, data).contains(line.trim_end())
}

/// The first line of the settings that were obtained with `code`.
pub(super) fn heading(code: Code) -> String {
    format!("# The settings of the cluster that was joined with {code}.\n")
}

fn stored_text(stored: Stored, data: &Path) -> String {
    fs::read_to_string(stored.settings_file(data)).unwrap_or_default()
}

async fn join(settings: &Settings, code: Code, guest: Guest) -> Result<Stored, Exit> {
    if settings.secret_file.is_some() {
        return Err(
            Exit::Usage.because("--join obtains the secret: remove --join or --secret-file")
        );
    }
    let data = stored::directory_for("--join", settings)?;
    // The same command starts the node again, long after the code has expired.
    let heading = heading(code);
    let replaces = settings.merge && Stored::JOINED.secret_file(data).exists();
    let target = if replaces { Stored::MERGING } else { Stored::JOINED };
    let has_code = |it: &Stored| {
        stored_text(*it, data).contains(heading.trim_end()) && it.secret_file(data).exists()
    };
    if let Some(stored) = [Stored::JOINED, target].into_iter().find(has_code) {
        return Ok(stored);
    }
    // Before the code is used up.
    let directory = stored::open(data)?;
    check_unused(data, settings)?;
    let (inviter, terms) = find(settings, code).await?;
    let mut own = heading + if guest == Guest::FaceTwit { BY_FACETWIT } else { "" };
    own += &stored::name_toml(settings, data);
    if inviter.is_ipv4() || !is_link_local(inviter.ip()) {
        own += &format!("peer = [\"{}\"]\n", SocketAddr::new(inviter.ip(), inviter.port()));
    }
    let terms = rmp_serde::from_slice::<Terms>(&terms).ok();
    let terms = terms.map(|it| Terms { settings: own + &it.settings, ..it });
    let terms = terms.filter(|it| toml::from_str::<Settings>(&it.settings).is_ok());
    let (secret, text) = terms
        .and_then(|it| Some((it.secret.parse::<Secret>().ok()?, it.settings)))
        .ok_or_else(|| {
            Exit::Failed.because(
                "cannot read the invitation; run the same version of Quorumor as the inviter",
            )
        })?;
    target.write(&directory, &secret, &text)?;
    match replaces {
        true => {
            eprintln!("merging through {inviter}; the former secret stays until that has worked")
        }
        false => eprintln!(
            "joined through {inviter}; the secret is in {}, and later starts need no --join",
            data.display()
        ),
    }
    Ok(target)
}

/// Refuses a directory that holds another cluster's data, as that cluster's members would later.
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

/// Tries the named peers, or else this machine and every node on the LAN.
async fn find(settings: &Settings, code: Code) -> Result<(SocketAddr, Vec<u8>), Exit> {
    let name = settings.name();
    let peers: Vec<_> = settings.peer.iter().flatten().collect();
    let browses = peers.is_empty() && settings.discovery != Some(LookOnLan::Off);
    let mut addresses = Vec::new();
    for peer in peers {
        match (peer.host.as_str(), peer.port).to_socket_addrs() {
            Ok(found) => addresses.extend(found),
            Err(error) => eprintln!("warning: cannot resolve {peer}: {error}"),
        }
    }
    let mut local = Vec::new();
    if settings.peer.iter().flatten().next().is_none() {
        local = siblings::running(settings);
        local.extend(Instance::all().take(LOCAL_INSTANCES).map(siblings::default_address));
    }
    for search in 0..=if browses { SEARCHES } else { 0 } {
        if search > 0 {
            addresses = invitation::browse(settings.listen_with(true)).await;
        }
        let tried = [std::mem::take(&mut local), addresses.clone()].concat();
        match invitation::redeem(code, &name, &tried).await {
            Ok(redeemed) => return Ok(redeemed),
            Err(Refused::WrongCode) => {
                return Err(Exit::Refused.because(
                    "the inviter has refused the code; compare it with the one that it shows",
                ));
            }
            Err(Refused::NoInviter) => {}
        }
    }
    let advice = match addresses.first() {
        None => {
            "no node was found. Add --peer with the address that `quorumor invite` shows".to_owned()
        }
        Some(first) => format!(
            "tried {}. The code may be used up or expired: run `quorumor invite` on a member, and check that \
             its firewall admits TCP port {}",
            counted(addresses.len() as u64, "node"),
            first.port()
        ),
    };
    Err(Exit::Unreachable.because(format!("no invitation has this code: {advice}")))
}
