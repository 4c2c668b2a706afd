//! `SENTINEL`: sends Sentinel clients to a node that can serve them.
//!
//! Every node accepts every command, so there is nothing to elect. A ready node reports itself as the master, and its
//! peers as replicas and sentinels. A node that is not ready reports a ready peer as the master, or itself if there is
//! none. If there is none and the node is also *cut off*, it reports no master, and the client tries the next address
//! in its list.
//!
//! A node is cut off if the members that it cannot reach may be serving clients without it (`Redis::is_cut_off`). In
//! strong mode that means that it has no quorum or, in a partitioned cluster, that the unreachable members are a
//! majority. In eventual mode it means that the unreachable members that may still be alive are a majority, and that
//! clients may be able to reach one of them. A node that refuses all keys counts as cut off too.

use std::net::SocketAddr;

use super::cluster::redis_id;
use super::command::Command;
use super::parse::Arguments;
use super::reply::Replies;
use super::shared::Shared;
use crate::protocol::command::operation::Answer;
use crate::server::redis::PeerListener;
use crate::server::redis::topology::host_of;
use crate::server::{MemberState, Node};

/// The master name of Sentinel's sample configuration, accepted beside the cluster's name.
const DEFAULT_MASTER_NAME: &str = "mymaster";

const NO_QUORUM: &[u8] = b"NOQUORUM no reachable node is ready: see `quorumor status`";

/// The addresses and readiness of the Redis listeners, as this node reports them to a client.
pub(super) struct SentinelView {
    /// This node's own listener.
    pub(super) this: PeerListener,
    /// The peers that have responded.
    pub(super) peers: Vec<PeerListener>,
    is_cut_off: bool,
}

impl SentinelView {
    /// Builds the view for a client that has connected to `local_address`. A ready node queries its peers only if
    /// `needs_peers` is set, because a peer that has just died would delay the reply.
    pub(super) async fn collect(node: &Node, local_address: SocketAddr, needs_peers: bool) -> Self {
        let is_ready = node.redis().is_ready_for_clients().await;
        let this = PeerListener {
            node: node.id(),
            address: node.redis().own_listener(local_address),
            is_ready,
        };
        let peers = if needs_peers || !is_ready {
            node.redis().peer_listeners(local_address).await
        } else {
            Vec::new()
        };
        Self { this, peers, is_cut_off: !is_ready && node.redis().is_cut_off().await }
    }

    /// Returns the listener to report as the master, by the rule in the module's header.
    pub(super) fn master(&self) -> Option<PeerListener> {
        let ready = [&self.this].into_iter().chain(&self.peers).find(|it| it.is_ready);
        ready.copied().or((!self.is_cut_off).then_some(self.this))
    }
}

/// The names under which clients find the cluster.
pub(super) fn master_names(node: &Node) -> Vec<String> {
    let mut names = vec![node.config().cluster.clone(), DEFAULT_MASTER_NAME.to_owned()];
    names.dedup();
    names
}

/// Answers a subcommand other than `HELP`, for a client that has connected to `local_address`.
pub(super) fn answer(
    shared: &Shared,
    local_address: SocketAddr,
    command: &Command,
    arguments: Arguments<'_>,
    replies: &mut Replies,
) {
    let (node, subcommand) = (shared.node().clone(), command.short_name());
    let mut names = master_names(&node);
    if let Some(wanted) = arguments.get(2) {
        names.retain(|name| name.as_bytes() == wanted);
    }
    match subcommand {
        "myid" => return replies.bulk(redis_id(node.id())),
        "get-master-addr-by-name" if names.is_empty() => return replies.null_array(),
        _ if names.is_empty() => return replies.error("ERR No such master with that name"),
        _ => {}
    }
    let referrals = shared.clients().referrals.clone();
    shared.reply_later(replies, async move {
        let needs_peers = matches!(subcommand, "replicas" | "slaves" | "sentinels");
        let view = SentinelView::collect(&node, local_address, needs_peers).await;
        let asks_for_master = !needs_peers && subcommand != "ckquorum";
        if asks_for_master && view.master() == Some(view.this) {
            // Remember to disconnect the clients at this address if this node stops being the master.
            referrals.add(local_address);
        }
        build_answer(&node, subcommand, &names, &view)
    });
}

/// Builds the reply to a subcommand. `names` are the master names that the client has asked for.
fn build_answer(node: &Node, subcommand: &str, names: &[String], view: &SentinelView) -> Answer {
    let (this, peers, is_down) = (view.this, &view.peers, view.master().is_none());
    let master = view.master().unwrap_or(this);
    // Like Sentinel, count the members that are down too. Clients such as redis-py compare this number with their
    // setting `min_other_sentinels`.
    let is_active = |state| matches!(state, MemberState::Up | MemberState::Down);
    let other_member_count =
        node.members().iter().filter(|it| !it.this && is_active(it.state)).count();
    let (host, port) = (host_of(master.address), master.address.port().to_string());
    let describe_master = |name: &String| {
        let counts =
            ["num-slaves", "num-other-sentinels"].map(|it| (it, other_member_count.to_string()));
        let fixed = [("quorum", "1"), ("config-epoch", "0"), ("role-reported", "master")];
        let fixed = fixed.map(|(field, value)| (field, value.to_owned()));
        let flags = if is_down { "s_down,o_down,master" } else { "master" };
        describe_instance(name.clone(), master, flags, counts.into_iter().chain(fixed))
    };
    let describe_replica = |replica: &PeerListener| {
        let (flags, link) =
            if replica.is_ready { ("slave", "ok") } else { ("s_down,slave", "err") };
        let extra_fields = [
            ("role-reported", "slave"),
            ("master-link-status", link),
            ("master-host", host.as_str()),
            ("master-port", port.as_str()),
            ("slave-priority", "100"),
        ];
        let extra_fields = extra_fields.map(|(field, value)| (field, value.to_owned()));
        describe_instance(replica.address.to_string(), *replica, flags, extra_fields)
    };
    match subcommand {
        "get-master-addr-by-name" if is_down => Answer::NilArray,
        "get-master-addr-by-name" => {
            Answer::Array(vec![Answer::bulk(host.as_bytes()), Answer::bulk(port.as_bytes())])
        }
        "masters" => Answer::Array(names.iter().map(describe_master).collect()),
        "master" => names.first().map_or(Answer::NilArray, describe_master),
        "sentinels" => {
            let sentinel =
                |peer: &PeerListener| describe_instance(redis_id(peer.node), *peer, "sentinel", []);
            Answer::Array(peers.iter().map(sentinel).collect())
        }
        "ckquorum" if master.is_ready => Answer::Status(format!(
            "OK {} usable Sentinels. Quorum and failover authorization can be reached",
            node.redis().link_count() + 1
        )),
        // `Misread` is an error reply.
        "ckquorum" => Answer::Misread(NO_QUORUM.to_vec()),
        // `REPLICAS` or `SLAVES`.
        _ => {
            let replicas = peers.iter().chain([&this]).filter(|it| it.node != master.node);
            Answer::Array(replicas.map(describe_replica).collect())
        }
    }
}

/// Builds the field map of one instance. As in Sentinel, all values are strings.
fn describe_instance(
    name: String,
    listener: PeerListener,
    flags: &str,
    extra_fields: impl IntoIterator<Item = (&'static str, String)>,
) -> Answer {
    let common = [
        ("name", name),
        ("ip", host_of(listener.address)),
        ("port", listener.address.port().to_string()),
        ("runid", redis_id(listener.node)),
        ("flags", flags.to_owned()),
    ];
    let pair = |(field, value): (&str, String)| {
        [Answer::bulk(field.as_bytes()), Answer::Bulk(value.into_bytes())]
    };
    Answer::Map(common.into_iter().chain(extra_fields).flat_map(pair).collect())
}
