//! `quorumor invite`: hands the secret of a running member to machines that know a code.
//!
//! The member's HTTP API says where its secret file is, and never what is in it. So only an account that can read
//! the file can invite.

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::time::Duration;

use async_std::future::timeout;
use clap::Args;
use hyper::Method;
use serde::{Deserialize, Serialize};

use super::Exit;
use super::client::{FetchError, HttpArgs, fetch};
use super::exit::print;
use super::join::Terms;
use super::node::{first_address, own_address};
use super::settings::{Interval, Settings};
use crate::api::http::HttpListener;
use crate::net::Secret;
use crate::net::invitation::{Code, GUESSES_MAX, Invitation};
use crate::server::Node;
use crate::text::{counted, printable};

/// The longest life of a code: a lesson.
const LIFETIME_MAX: Duration = Duration::from_secs(2 * 3600);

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

/// What a member answers at `/invitation`.
#[derive(Serialize, Deserialize)]
struct Member {
    cluster: String,
    listen: SocketAddr,
    /// The address to name with `--peer`.
    peer: String,
    discovery: bool,
    secret_file: PathBuf,
    /// The discovery tag, which shows whether the file still has the secret in use.
    tag: [u8; 8],
    /// What every member must be told alike, as TOML.
    settings: String,
}

/// Lets `quorumor invite` work for a node that has a secret.
pub(super) fn offer(http: &HttpListener, node: &Node, settings: &Settings) {
    let config = node.config();
    let file = settings.secret_file.as_ref().and_then(|path| std::path::absolute(path).ok());
    let Some((secret, secret_file)) = config.secret.as_ref().zip(file) else { return };
    let mut shared = settings.shared();
    if let Some(layout) = node.layout() {
        shared.extend([
            ("shards", layout.shards().to_string()),
            ("replicas", layout.replicas().to_string()),
        ]);
    }
    // A JSON string is a TOML string too.
    let line = |(name, value)| format!("{name} = {}\n", serde_json::Value::String(value));
    let member = Member {
        cluster: config.cluster.clone(),
        listen: node.address(),
        peer: settings
            .advertise
            .as_ref()
            .map_or_else(|| reachable(node.address()), ToString::to_string),
        discovery: config.discovery,
        secret_file,
        tag: secret.discovery_tag(&config.cluster),
        settings: shared.into_iter().map(line).collect(),
    };
    match serde_json::to_value(member) {
        Ok(member) => http.offer_invitation(member),
        Err(error) => log::warn!("`quorumor invite` will not work for this node: {error}"),
    }
}

/// Runs until all machines have joined, or the code is void.
pub(super) async fn run(args: InviteArgs) -> Exit {
    invite(&args).await.unwrap_or_else(|exit| exit)
}

async fn invite(args: &InviteArgs) -> Result<Exit, Exit> {
    let (machines, lifetime) = (usize::from(args.machines.get()), args.expires.0);
    if lifetime > LIFETIME_MAX {
        return Err(Exit::Usage.because("--expires is at most 2h; invite again for later machines"));
    }
    let endpoint = &args.member.http;
    let answer = fetch(endpoint, Method::GET, "/invitation", Duration::ZERO).await;
    let member =
        answer.and_then(|it| serde_json::from_value::<Member>(it).map_err(FetchError::Json));
    let member = member.map_err(|error| error.report(endpoint))?;
    let terms = terms(&member)?;
    let code = Code::generate().map_err(|error| Exit::Failed.because(error))?;
    let invitation = Invitation::open(member.listen, code).await.map_err(|error| {
        Exit::Failed.because(format!(
            "cannot listen on TCP {}: {error}; run this on the member's machine, one invitation at a time. \
             If another program has that port, restart the member with another --listen",
            member.listen
        ))
    })?;
    let printed = print(&instructions(&member, code, machines, lifetime));
    if printed != Exit::Ok {
        return Err(printed);
    }
    let mut admitted = 0;
    let served = invitation.serve(&terms, machines, |(name, address)| match name {
        Some(name) => {
            admitted += 1;
            print(&format!(
                "admitted {} at {} ({admitted} of {machines})\n",
                printable(&name),
                address.ip()
            ));
        }
        None => eprintln!("a wrong code from {}", address.ip()),
    });
    let (exit, why) = match timeout(lifetime, served).await {
        Ok(true) => return Ok(Exit::Ok),
        Ok(false) => (Exit::Refused, format!("the code is void after {GUESSES_MAX} wrong guesses")),
        Err(_) => (Exit::Failed, "the code has expired".to_owned()),
    };
    Err(exit.because(format!(
        "{why}; {admitted} of {machines} joined. Run `quorumor invite` again for the rest"
    )))
}

fn terms(member: &Member) -> Result<Vec<u8>, Exit> {
    let secret = Secret::read(&member.secret_file).map_err(|error| {
        Exit::Refused.because(format!("{error}; run this as the node's account"))
    })?;
    if secret.discovery_tag(&member.cluster) != member.tag {
        return Err(Exit::Refused.because(format!(
            "{} is not the secret that the node uses; restart the node, or put its secret back",
            member.secret_file.display()
        )));
    }
    let terms = Terms { secret: secret.to_text(), settings: member.settings.clone() };
    Ok(rmp_serde::to_vec_named(&terms).expect("two strings can be encoded"))
}

fn instructions(member: &Member, code: Code, machines: usize, lifetime: Duration) -> String {
    let (cluster, peer) = (printable(&member.cluster), printable(&member.peer));
    let command = match member.discovery {
        true => {
            format!("  quorumor node --join {code}\n\nIf it finds no invitation, add --peer {peer}")
        }
        false => format!("  quorumor node --join {code} --peer {peer}\n"),
    };
    let reach = match member.listen.ip().is_loopback() {
        true => "\nOnly this machine can reach the member, because of its --listen.",
        false => "",
    };
    format!(
        "On each new machine, run:\n\n{command}{reach}\nThe code admits {} to cluster {cluster}, for {} or until Ctrl-C.\n",
        counted(machines as u64, "machine"),
        humantime::format_duration(lifetime)
    )
}

/// How others most likely reach an address that this node listens on.
pub(super) fn reachable(address: SocketAddr) -> String {
    let own = own_address()
        .or_else(first_address)
        .filter(|_| address.ip().is_unspecified())
        .unwrap_or(address.ip());
    match own.is_unspecified() {
        true => format!("THIS-MACHINE:{}", address.port()),
        false => SocketAddr::new(own, address.port()).to_string(),
    }
}
