//! Finds out whether a cluster has clients, before a comparison or an operator takes it out of strong mode.
//!
//! Such clients rely on linearizability: in eventual mode, their counters would hand out ids twice. The coordinator asks
//! every member twice, a second apart. A member has clients if it has an open Redis connection or a handle of the Rust
//! API, or if it served a request in between. A member that cannot answer counts as having clients.
//!
//! The comparison and the dashboard use HTTP and calls between nodes, so they do not count. A client that first connects
//! after the check is not protected. Holding it instead could become an outage without an end, because the way back to
//! strong mode needs every member.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::protocol::model::id::NodeId;
use crate::server::admin::Admin;
use crate::server::admin::members::MemberState;
use crate::server::redis::Redis;
use crate::server::rpc::probe::{Clients, Command, Outcome};
use crate::server::rpc::{Request, Response};
use crate::task;
use crate::text::{counted, printable};

/// How long the coordinator watches for clients that connect for one request at a time.
const WATCH_TIME: Duration = Duration::from_secs(1);

/// The most members that a refusal describes.
const NAMED_MEMBERS_MAX: usize = 5;

/// Counts the handles of the Rust API that use a node: a `Db`, or a `Client` of a `Cluster`.
#[derive(Default)]
pub(crate) struct Handles {
    /// Each open handle has a clone.
    open: Arc<()>,
    opened_count: AtomicU64,
}

/// Counts as a client of its node until it is dropped.
#[derive(Debug)]
pub(crate) struct OpenHandle {
    _open: Arc<()>,
}

impl Handles {
    pub(crate) fn open(&self) -> OpenHandle {
        self.opened_count.fetch_add(1, Ordering::Relaxed);
        OpenHandle { _open: Arc::clone(&self.open) }
    }
}

/// Returns this node's clients.
pub(super) fn own(redis: &Redis, handles: &Handles) -> Clients {
    let mut clients = Clients {
        is_embedded: Arc::strong_count(&handles.open) > 1,
        activity: handles.opened_count.load(Ordering::Relaxed),
        ..Clients::default()
    };
    redis.redis_listeners().iter().for_each(|it| it.add_clients(&mut clients));
    clients
}

/// Fails if any member has clients or cannot say. The error names them, and the ways on.
pub(super) async fn check_none(admin: &Admin, session: u64) -> Result<(), String> {
    let before = ask_members(admin, session).await;
    let mut found = describe(&before, &before);
    if found.is_empty() {
        task::sleep(WATCH_TIME).await;
        found = describe(&before, &ask_members(admin, session).await);
    }
    if found.is_empty() {
        return Ok(());
    } else if found.len() > NAMED_MEMBERS_MAX {
        let others = found.split_off(NAMED_MEMBERS_MAX - 1);
        found.push(format!("likewise {} other members", others.len()));
    }
    Err(format!(
        "the cluster stays in strong mode, because clients may rely on it: {}. Compare again when every \
         member answers and has no clients. If they can do without strong mode, run `quorumor mode eventual` first",
        found.join("; ")
    ))
}

/// Says which clients a switch to eventual mode affects, if the members that answer have any.
pub(in crate::server) async fn switch_caution(admin: &Admin) -> Option<String> {
    // `Command::Clients` needs no session.
    let reports = ask_members(admin, 0).await;
    let count = |it: Clients| it.connections + usize::from(it.is_embedded);
    let total: usize = reports.iter().filter_map(|it| it.clients).map(count).sum();
    (total > 0).then(|| {
        format!(
            "The members have {}. In eventual mode, their locks, blocking pops and other conditional \
             writes fail with NEEDSSTRONG, except at nodes with --conditional-writes local",
            counted(total, "connected client")
        )
    })
}

/// A member's clients, or `None` if it has not answered.
struct Report {
    node: NodeId,
    name: String,
    clients: Option<Clients>,
}

async fn ask_members(admin: &Admin, session: u64) -> Vec<Report> {
    let host = &admin.host;
    let members = admin.members.list().into_iter();
    let members = members.filter(|it| matches!(it.state, MemberState::Up | MemberState::Down));
    let ask = |node: NodeId, name: String| {
        let host = Arc::clone(host);
        task::spawn(async move {
            let clients = match host.call(node, Request::Probe(session, Command::Clients)).await {
                Some(Response::Probe(Ok(Outcome::Clients(clients)))) => Some(clients),
                _ => None,
            };
            Report { node, name, clients }
        })
    };
    let calls = members.filter_map(|it| Some(ask(it.node.parse().ok()?, printable(&it.name))));
    let mut reports = Vec::new();
    for call in Vec::from_iter(calls) {
        reports.push(call.await);
    }
    reports
}

/// Returns a clause for each member that has clients `now`, or has served one since `before`.
fn describe(before: &[Report], now: &[Report]) -> Vec<String> {
    let clause = |Report { node, name, clients }: &Report| {
        let earlier = before.iter().find(|it| it.node == *node);
        let earlier_activity = earlier.and_then(|it| it.clients).map_or(0, |it| it.activity);
        Some(match clients {
            None => format!("{name} does not answer"),
            Some(Clients { connections, oldest: Some(address), .. }) => {
                let oldest = if *connections > 1 { ", the oldest" } else { "" };
                format!("{name} has {}{oldest} from {address}", counted(*connections, "connection"))
            }
            Some(Clients { is_embedded: true, .. }) => format!("{name} is embedded in a program"),
            Some(Clients { activity, .. }) if *activity != earlier_activity => {
                format!("{name} has just served a request")
            }
            Some(_) => return None,
        })
    };
    now.iter().filter_map(clause).collect()
}
