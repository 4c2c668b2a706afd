//! `quorumor invite`: hands the secret of a running member to machines that know a code.
//!
//! An *invitation* is a TCP listener, at the port number of the member's UDP port, that sends the secret to each
//! machine with the right code. The `--create` of `node` or `facetwit` serves one inside the node, and `quorumor
//! invite` serves one in its own process.
//!
//! The member's HTTP API says where its secret file is, and never what is in it. So only an account that can read the
//! file can invite.

use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures_lite::future;
use hyper::Method;
use serde::{Deserialize, Serialize};

use super::Exit;
use super::addresses::{as_peers, reachable};
use super::client::{Endpoint, FetchError, HttpArgs, fetch};
use super::exit::print;
use super::join::JoiningProgram;
use super::settings::{Interval, Settings};
use super::stored::JoinFiles;
use crate::api::http::HttpListener;
use crate::embed::joined::{CODE_LIFETIME_MAX, InvitationPayload};
use crate::net::Secret;
use crate::net::invitation::{Code, GUESSES_MAX, Invitation, InvitationEnd};
use crate::server::Node;
use crate::task;
use crate::text::time::format_duration;
use crate::text::{counted, printable};

/// How long the code of `--create` is valid.
const INITIAL_CODE_LIFETIME: Duration = Duration::from_secs(600);

/// How many times, and at what interval, binding the port is retried while the member closes the invitation of its
/// `--create`.
const BIND_TRIES_MAX: usize = 40;
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Arguments of `quorumor invite`.
#[derive(Debug, Args)]
pub(super) struct InviteArgs {
    /// How many machines may join with the code.
    #[arg(long, value_name = "N", default_value = "1")]
    machines: NonZeroU16,

    /// How long the code is valid, up to 2h.
    #[arg(long, value_name = "TIME", default_value = "10m")]
    expires: Interval,

    #[command(flatten)]
    member: HttpArgs,
}

/// A member's response at `/invitation`.
#[derive(Serialize, Deserialize)]
struct InvitingMember {
    cluster: String,
    listen: SocketAddr,
    /// The address to name with `--peer`.
    peer: String,
    /// Whether `peer` was detected when the node started, and so may be out of date.
    #[serde(default)]
    is_detected: bool,
    /// Whether the member can be found by mDNS.
    discovery: bool,
    secret_file: PathBuf,
    /// The tag that the node derives from its secret for discovery. It shows whether the file still holds that secret.
    tag: [u8; 8],
    /// The settings that must be the same on every member, as TOML.
    settings: String,
    /// The absolute path of the data directory, for `doctor`.
    data: Option<String>,
    /// The program that the other machines should run.
    #[serde(default)]
    guest: JoiningProgram,
    #[serde(default)]
    allows_faults: bool,
    #[serde(default)]
    has_password: bool,
}

impl InvitingMember {
    /// Describes a running node. Returns `None` if it has no secret.
    fn of(node: &Node, settings: &Settings, joining_program: JoiningProgram) -> Option<Self> {
        let (config, file) = (node.config(), settings.secret_file.clone()?);
        // The secret of a `--join --merge` is renamed once the merge has succeeded, so name its final path.
        let merging_directory =
            settings.data_directory().filter(|data| file == JoinFiles::MERGING.secret_file(data));
        let file = merging_directory.map_or(file, |data| JoinFiles::JOINED.secret_file(data));
        let data = settings.data_directory().and_then(|it| std::path::absolute(it).ok());
        Some(Self {
            cluster: config.cluster.clone(),
            listen: node.address(),
            peer: settings
                .advertise
                .as_ref()
                .map_or_else(|| reachable(node.address()), ToString::to_string),
            is_detected: settings.advertise.is_none(),
            discovery: config.discovery,
            secret_file: std::path::absolute(file).ok()?,
            tag: config.secret.as_ref()?.discovery_tag(&config.cluster),
            settings: settings.shared_toml(node.layout()),
            data: data.map(|it| it.display().to_string()),
            guest: joining_program,
            allows_faults: settings.allow_faults,
            has_password: settings.password_file().is_some(),
        })
    }
}

/// Makes the node's `/invitation` route describe this member, which `quorumor invite` needs. Does nothing for a node
/// without a secret.
pub(super) fn register_route(
    http: &HttpListener,
    node: &Node,
    settings: &Settings,
    joining_program: JoiningProgram,
) {
    match InvitingMember::of(node, settings, joining_program).map(serde_json::to_value) {
        Some(Ok(member)) => http.set_invitation(member),
        Some(Err(error)) => log::warn!("`quorumor invite` will not work for this node: {error}"),
        None => {}
    }
}

/// Serves the invitation of `--create`, which admits any number of machines. It ends early if `quorumor invite` asks
/// for its port. The node keeps running however the invitation ends.
pub(super) async fn serve_initial(
    http: &HttpListener,
    node: &Node,
    settings: &Settings,
    joining_program: JoiningProgram,
) {
    let Some(member) = InvitingMember::of(node, settings, joining_program) else { return };
    let replaced = http.invitation_replaced();
    let replaced = async {
        replaced.await;
        log::info!("the code above has ended, because `quorumor invite` has printed another");
    };
    let served = async {
        if let Ok((admitted_count, Some((_, reason)))) =
            serve_invitation(&member, None, INITIAL_CODE_LIFETIME, None).await
        {
            log::info!(
                "{reason}; {} joined. `quorumor invite` prints another code",
                counted(admitted_count, "machine")
            );
        }
    };
    future::or(replaced, served).await;
}

/// Runs until all machines have joined, or the code is no longer valid.
pub(super) async fn run(args: InviteArgs) -> Exit {
    invite(&args).await.unwrap_or_else(|exit| exit)
}

async fn invite(args: &InviteArgs) -> Result<Exit, Exit> {
    let (machines_max, lifetime) = (usize::from(args.machines.get()), args.expires.0);
    if lifetime > CODE_LIFETIME_MAX {
        return Err(Exit::Usage.because("--expires is at most 2h; invite again for later machines"));
    }
    let endpoint = &args.member.http;
    let answer = fetch(endpoint, Method::GET, "/invitation", Duration::ZERO).await;
    let member = answer
        .and_then(|it| serde_json::from_value::<InvitingMember>(it).map_err(FetchError::Json));
    let member = member.map_err(|error| error.report(endpoint))?;
    let (admitted_count, Some((exit, reason))) =
        serve_invitation(&member, Some(machines_max), lifetime, Some(endpoint)).await?
    else {
        return Ok(Exit::Ok);
    };
    Err(exit.because(format!(
        "{reason}; {admitted_count} of {machines_max} joined. Run `quorumor invite` again for the rest"
    )))
}

/// Prints a code and admits up to `machines_max` machines, or any number for `None`. Returns the number admitted and,
/// unless the code was used up, the exit code and reason for its end. `endpoint` is the member's HTTP API, if this is a
/// separate process.
async fn serve_invitation(
    member: &InvitingMember,
    machines_max: Option<usize>,
    lifetime: Duration,
    endpoint: Option<&Endpoint>,
) -> Result<(usize, Option<(Exit, String)>), Exit> {
    let payload = encode_payload(member)?;
    let code = Code::generate().map_err(|error| Exit::Failed.because(error))?;
    let invitation = open_invitation(member.listen, code, lifetime, endpoint).await.map_err(|error| {
        Exit::Failed.because(format!(
            "cannot listen on TCP {}: {error}. Run this on the member's machine, and end any other `quorumor invite` \
             there. If another program has that port, restart the member with another --listen",
            member.listen
        ))
    })?;
    let print_exit = print(&instructions(member, code, machines_max, lifetime));
    if print_exit != Exit::Ok {
        return Err(print_exit);
    }
    // Switch to non-blocking output. Selecting the code in a Windows console pauses the output, and a blocked print
    // would stall the invitation.
    super::terminal::make_output_nonblocking();
    let (mut admitted_count, of_total) =
        (0, machines_max.map(|it| format!(" of {it}")).unwrap_or_default());
    // Each attempt is reported with the machine's name, or `None` if its code was wrong.
    let served = invitation.serve(
        &payload,
        machines_max.unwrap_or(usize::MAX),
        |(name, address)| match name {
            Some(name) => {
                admitted_count += 1;
                print(&format!(
                    "admitted {} at {} ({admitted_count}{of_total})\n",
                    printable(&name),
                    address.ip()
                ));
            }
            None => eprintln!("a wrong code from {}", address.ip()),
        },
    );
    let end = match served.await {
        InvitationEnd::UsedUp => None,
        InvitationEnd::TooManyGuesses => {
            Some((Exit::Refused, format!("the code is void after {GUESSES_MAX} wrong guesses")))
        }
        InvitationEnd::Expired => Some((Exit::Failed, "the code has expired".to_owned())),
    };
    Ok((admitted_count, end))
}

/// Listens for joining machines. A member has one code at a time, so if the port is taken, this asks the member at
/// `endpoint` to end the invitation of its `--create`.
async fn open_invitation(
    address: SocketAddr,
    code: Code,
    lifetime: Duration,
    endpoint: Option<&Endpoint>,
) -> io::Result<Invitation> {
    let is_taken = |result: &io::Result<_>| {
        result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
    };
    let mut opened = Invitation::open(address, code, lifetime).await;
    if let Some(endpoint) = endpoint.filter(|_| is_taken(&opened))
        && fetch(endpoint, Method::POST, "/invitation", Duration::ZERO)
            .await
            .is_ok_and(|it| it["ended"] == true)
    {
        eprintln!("The code that --create has printed is no longer valid.");
        for _ in 0..BIND_TRIES_MAX {
            task::sleep(BIND_RETRY_INTERVAL).await;
            opened = Invitation::open(address, code, lifetime).await;
            if !is_taken(&opened) {
                break;
            }
        }
    }
    opened
}

/// Encodes the payload that an admitted machine receives: the secret and the shared settings.
fn encode_payload(member: &InvitingMember) -> Result<Vec<u8>, Exit> {
    let secret = Secret::read(&member.secret_file).map_err(|error| {
        Exit::Refused.because(format!("{error}; run this as the node's account"))
    })?;
    if secret.discovery_tag(&member.cluster) != member.tag {
        return Err(Exit::Refused.because(format!(
            "{} is not the secret that the node uses; restart the node, or put its secret back",
            member.secret_file.display()
        )));
    }
    Ok(InvitationPayload::encode(&secret, &member.settings, member.has_password))
}

/// Formats the command that the user must run on each new machine.
fn instructions(
    member: &InvitingMember,
    code: Code,
    machines_max: Option<usize>,
    lifetime: Duration,
) -> String {
    let peer = if member.is_detected { as_peers(member.listen) } else { printable(&member.peer) };
    let cluster = printable(&member.cluster);
    let join = match member.guest {
        JoiningProgram::Node if member.has_password => {
            "quorumor node --join --requirepass-file FILE"
        }
        JoiningProgram::Node => "quorumor node --join",
        JoiningProgram::FaceTwit if member.allows_faults => {
            "quorumor facetwit --join --allow-faults"
        }
        JoiningProgram::FaceTwit => "quorumor facetwit --join",
    };
    let command = if member.discovery {
        format!(
            "  {join}\n\nand enter the code {code}\nIf it finds no invitation, add --peer {peer}"
        )
    } else {
        format!("  {join} --peer {peer}\n\nand enter the code {code}")
    };
    let loopback_warning = if member.listen.ip().is_loopback() {
        "\nOnly this machine can reach the member, because of its --listen."
    } else {
        ""
    };
    format!(
        "On each new machine, run:\n\n{command}{loopback_warning}\nThe code admits {} to cluster {cluster}, for {} or until this command ends.\n",
        machines_max.map_or("any machine".to_owned(), |it| counted(it, "machine")),
        format_duration(lifetime)
    )
}
