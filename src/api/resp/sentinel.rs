//! `SENTINEL`: sends Sentinel clients to a node that can serve them.
//!
//! Every node accepts every command, so there is nothing to elect. A ready node names itself as the master and
//! its peers as replicas and sentinels. Any other node names a ready peer, if it has one. A client fails over by
//! asking the next address in its list.

use std::net::SocketAddr;

use super::cluster::redis_id;
use super::command::Command;
use super::door::Shared;
use super::parse::Arguments;
use super::reply::Replies;
use crate::protocol::operation::Answer;
use crate::server::redis::PeerListener;
use crate::server::{MemberState, Node};

/// The master name of Sentinel's sample configuration, accepted beside the cluster's name.
const COMMON_NAME: &str = "mymaster";

/// Answers a subcommand other than `HELP`, for a client that has connected to `local`.
pub(super) fn answer(
    shared: &Shared,
    local: SocketAddr,
    command: &Command,
    arguments: Arguments<'_>,
    replies: &mut Replies,
) {
    let (node, subcommand) = (shared.node().clone(), command.own_name());
    let mut names = vec![node.config().cluster.clone(), COMMON_NAME.to_owned()];
    names.dedup();
    if let Some(wanted) = arguments.get(2) {
        names.retain(|name| name.as_bytes() == wanted);
    }
    match subcommand {
        "myid" => return replies.bulk(redis_id(node.id())),
        "get-master-addr-by-name" if names.is_empty() => return replies.null_array(),
        _ if names.is_empty() => return replies.error("ERR No such master with that name"),
        _ => {}
    }
    shared.reply_later(replies, async move {
        let address = SocketAddr::new(local.ip().to_canonical(), local.port());
        let is_ready = node.is_ready_for_clients().await;
        let this = PeerListener { node: node.id(), address, is_ready };
        // A ready node names itself without waiting for peers, one of which may just have died.
        let peers = match is_ready && !matches!(subcommand, "replicas" | "slaves" | "sentinels") {
            true => Vec::new(),
            false => node.peer_listeners(local).await,
        };
        reply(&node, subcommand, &names, this, &peers)
    });
}

/// This node if it is ready or no peer is, otherwise the first ready peer.
fn choose_master(this: PeerListener, peers: &[PeerListener]) -> PeerListener {
    [this].iter().chain(peers).find(|it| it.is_ready).copied().unwrap_or(this)
}

fn reply(
    node: &Node,
    subcommand: &str,
    names: &[String],
    this: PeerListener,
    peers: &[PeerListener],
) -> Answer {
    let master = choose_master(this, peers);
    // Like Sentinel, count members that are down: clients compare this with `min_other_sentinels`.
    let is_active = |state| matches!(state, MemberState::Up | MemberState::Down);
    let others = node.members().iter().filter(|it| !it.this && is_active(it.state)).count();
    let (host, port) = (master.address.ip().to_string(), master.address.port().to_string());
    let describe_master = |name: &String| {
        let counts = ["num-slaves", "num-other-sentinels"].map(|it| (it, others.to_string()));
        let fixed = [("quorum", "1"), ("config-epoch", "0"), ("role-reported", "master")];
        let fixed = fixed.map(|(field, value)| (field, value.to_owned()));
        describe(name.clone(), master, "master", counts.into_iter().chain(fixed))
    };
    let describe_replica = |replica: &PeerListener| {
        let (flags, link) =
            if replica.is_ready { ("slave", "ok") } else { ("s_down,slave", "err") };
        let more = [
            ("role-reported", "slave"),
            ("master-link-status", link),
            ("master-host", host.as_str()),
            ("master-port", port.as_str()),
            ("slave-priority", "100"),
        ];
        let more = more.map(|(field, value)| (field, value.to_owned()));
        describe(replica.address.to_string(), *replica, flags, more)
    };
    match subcommand {
        "get-master-addr-by-name" => {
            Answer::Array(vec![Answer::bulk(host.as_bytes()), Answer::bulk(port.as_bytes())])
        }
        "masters" => Answer::Array(names.iter().map(describe_master).collect()),
        "master" => names.first().map_or(Answer::NilArray, describe_master),
        "sentinels" => {
            let sentinel =
                |peer: &PeerListener| describe(redis_id(peer.node), *peer, "sentinel", []);
            Answer::Array(peers.iter().map(sentinel).collect())
        }
        "ckquorum" if master.is_ready => Answer::Status(format!(
            "OK {} usable Sentinels. Quorum and failover authorization can be reached",
            node.link_count() + 1
        )),
        "ckquorum" => {
            Answer::Misread(b"NOQUORUM no reachable node is ready: see `quorumor status`".to_vec())
        }
        _ => {
            let replicas = peers.iter().chain([&this]).filter(|it| it.node != master.node);
            Answer::Array(replicas.map(describe_replica).collect())
        }
    }
}

/// The fields of one instance. As in Sentinel, all values are strings.
fn describe(
    name: String,
    listener: PeerListener,
    flags: &str,
    more: impl IntoIterator<Item = (&'static str, String)>,
) -> Answer {
    let common = [
        ("name", name),
        ("ip", listener.address.ip().to_string()),
        ("port", listener.address.port().to_string()),
        ("runid", redis_id(listener.node)),
        ("flags", flags.to_owned()),
    ];
    let pair = |(field, value): (&str, String)| {
        [Answer::bulk(field.as_bytes()), Answer::Bulk(value.into_bytes())]
    };
    Answer::Map(common.into_iter().chain(more).flat_map(pair).collect())
}
