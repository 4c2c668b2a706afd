//! `GET /status`: the node's status as JSON.

use std::collections::BTreeMap;

use hyper::{Response, StatusCode};

use super::response::{Body, json};
use crate::net::{RelayedPeer, UnlinkedPeer};
use crate::server::admin::absence::{self, BacklogStatus, MemberOrphans};
use crate::server::admin::diagnosis::{self, DiagnosisStatus};
use crate::server::admin::holding::{self, Holding};
use crate::server::{Layout, Node, Status, WireStatus};

/// The body of `/status`. It adds the diagnosis and details for operators to the node's [`Status`].
#[derive(serde::Serialize)]
struct FullStatus {
    /// The diagnosis: whether the node serves, and what to do.
    verdict: DiagnosisStatus,
    #[serde(flatten)]
    status: Status,
    wire: WireStatus,
    /// The peers that this node cannot link with, and why.
    unlinked: Vec<UnlinkedPeer>,
    /// The peers that are linked through another member.
    relayed: Vec<RelayedPeer>,
    /// The fraction of packets lost, by peer id, where it is known.
    packet_loss: BTreeMap<String, f32>,
    backlog: BacklogStatus,
    /// The number of orphans at each member.
    set_aside: Vec<MemberOrphans>,
    /// The reasons for which requests are being held.
    holding: Vec<Holding>,
    conflict_records: usize,
    /// Set if this node is in a minority, which would become a separate cluster by switching to strong mode without the
    /// others.
    caution: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    layout: Option<Layout>,
    resp: Option<RespStatus>,
    /// The absolute path of the data directory, in which commands on this machine find the password.
    data: Option<String>,
}

/// The node's Redis listener.
#[derive(serde::Serialize)]
struct RespStatus {
    address: std::net::SocketAddr,
    tls: bool,
}

/// Returns the fraction of packets lost, by peer id, for the links where it is known.
pub(super) fn packet_loss(node: &Node) -> BTreeMap<String, f32> {
    let links = node.host().transfers.qualities().into_iter();
    links.filter_map(|(peer, quality)| Some((peer.to_string(), quality.loss?))).collect()
}

pub(super) fn answer(node: &Node) -> Response<Body> {
    let (status, wire, layout) = (node.status(), node.wire_status(), node.layout());
    let (backlog, set_aside) =
        (absence::backlog(node.replicas()), absence::orphan_counts(node.replicas()));
    let (unlinked, relayed) = (node.net().unlinked(), node.net().relayed_peers());
    let (holding, verdict) = (holding::of(node.admin()), diagnosis::of(node.admin()).into());
    let listener = node.redis().redis_listeners().pop();
    let resp = listener.map(|it| RespStatus { address: it.bound_address(), tls: it.has_tls() });
    let conflict_records = node.host().conflicts.lock().records.count();
    let data =
        node.config().storage.as_ref().and_then(|it| std::path::absolute(&it.directory).ok());
    json(
        StatusCode::OK,
        &FullStatus {
            verdict,
            status,
            wire,
            unlinked,
            relayed,
            packet_loss: packet_loss(node),
            backlog,
            set_aside,
            holding,
            conflict_records,
            caution: node.admin().members.split_warning(),
            layout,
            resp,
            data: data.map(|it| it.display().to_string()),
        },
    )
}
