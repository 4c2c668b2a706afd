//! Serves the requests with which tools observe and measure a cluster.
//!
//! - `probes`, `phase`, `outage`: a node's part in `compare --attach`, which runs a measured workload on a live cluster.
//! - `clients`: whether the cluster has clients, which keep a comparison from leaving strong mode.
//! - `links`: its part in `link test`.
//! - `snapshot`, `inspect`, `faults`: its part in the dashboard and in FaceTwit.
//!
//! `serve` carries out the commands of the dashboard and FaceTwit. It also executes operations for other members, and
//! tells them which nodes have a given write, as for `WAIT` and `QUORUMOR.TRACE`.

pub(crate) mod clients;
pub(super) mod faults;
pub(super) mod inspect;
pub(crate) mod links;
mod outage;
mod phase;
pub(super) mod probes;
mod snapshot;

use std::time::Instant;

use super::admin::partitioned::report;
use super::admin::{Admin, conflicts};
use super::requests::Requests;
use super::requests::copies::SURVEY_TIME;
use super::rpc::member::{
    Command, CommandOutput, CommandResult, EXECUTION_MAX, Outcome, PeerError, check_size,
};
use crate::net::LinkFault;
use crate::protocol::command::operation::Operation;
use crate::protocol::model::id::ShardId;
use crate::protocol::wire::outcome::{self, Failure, Refusal};

/// Carries out a command that a member, possibly this node, has sent. A command about one shard goes to this node's
/// replica of `shard`, or to its home replica if none is given.
pub(crate) async fn serve(
    admin: &Admin,
    shard: Option<ShardId>,
    command: Command,
) -> CommandResult {
    let (home, net) = (&admin.replicas.home, admin.host.net());
    let shard = shard.unwrap_or(home.id);
    let moved_error = || PeerError::Invalid(format!("shard {shard} has moved: try again"));
    let replica = admin.replicas.get(shard).ok_or_else(moved_error)?;
    let set_link = |peer, fault| {
        faults::set_link(home, peer, fault).map_err(|error| PeerError::Invalid(error.to_string()))
    };
    Ok(match command {
        Command::Snapshot => CommandOutput::MeasuredSnapshot(
            Box::new(snapshot::capture(admin)),
            admin.host.transfers.qualities(),
        ),
        // `report::own_report` describes this node's replicas.
        Command::Replicas(_) => {
            CommandOutput::Replicas(report::own_report(&*admin.requests.router))
        }
        Command::Execute(bytes) => CommandOutput::Executed(execute(&admin.requests, &bytes).await?),
        Command::Inspect(key, field) => CommandOutput::Inspected(inspect::describe_key(
            &replica,
            &key,
            field.as_ref().map(|it| it.as_slice()),
        )),
        // These two list and clear the recorded conflicts, for `quorumor conflicts`.
        Command::Records(query) => CommandOutput::Records(conflicts::page(&admin.replicas, &query)),
        Command::ClearRecords(key) => {
            admin.conflict_file.clear(key.as_ref()).await.map_err(PeerError::Refused)?;
            CommandOutput::Cleared
        }
        // Asks the replica's peers whether they hold a write.
        Command::Survey { dot, enough, within } => {
            let enough = usize::try_from(enough).unwrap_or(usize::MAX);
            CommandOutput::Surveyed(replica.survey(dot, enough, within.min(SURVEY_TIME)).await)
        }
        // Waits until the replica holds a write. The output says how long ago it arrived.
        Command::Hold(dot, within) => {
            let has_write =
                replica.await_dot(dot, Some(Instant::now() + within.min(EXECUTION_MAX))).await;
            if has_write {
                CommandOutput::Arrived(replica.arrived_ago(dot))
            } else {
                CommandOutput::Holds(false)
            }
        }
        Command::Timeline { cursor, notes_max } => {
            CommandOutput::Timeline(replica.timeline(cursor, notes_max))
        }
        Command::Faults => CommandOutput::Faults(net.faults()),
        Command::SetLink(peer, fault) => {
            set_link(peer, fault)?;
            CommandOutput::Faults(net.faults())
        }
        Command::Heal => {
            let faults = net.faults();
            faults.iter().try_for_each(|(peer, _)| set_link(*peer, LinkFault::default()))?;
            CommandOutput::Faults(faults)
        }
    })
}

/// Whether a write has certainly changed nothing, and never will. After any other failure its outcome is unknown.
pub(crate) fn is_refusal(outcome: &outcome::Outcome) -> bool {
    let Err(failure) = &outcome.answer else { return false };
    outcome.written.is_empty()
        && match failure.clone().without_details() {
            Failure::Refused(why) => why != Refusal::Unknown,
            Failure::ShardDown(_) | Failure::ShardBusy(_) | Failure::NotFormed => true,
            _ => false,
        }
}

/// Decodes and executes an operation, as if a client of this node had sent it.
async fn execute(requests: &Requests, bytes: &[u8]) -> Result<Outcome, PeerError> {
    let operation =
        Operation::decode(bytes).map_err(|error| PeerError::Invalid(error.to_string()))?;
    let outcome = requests.execute(operation).await;
    let written = outcome.last_write();
    let answer =
        outcome.into_checked_answer().map_err(|error| PeerError::Refused(error.to_string()))?;
    check_size(answer.bytes())?;
    Ok(Outcome { answer, written })
}
