//! Tests that every `Wait` reason can occur, and that the client's error explains it.

use super::*;
use crate::protocol::command::operation::Mode;
use crate::protocol::diagnosis::{Diagnoser, Service};
use crate::protocol::lifecycle::startup::Referral;
use crate::protocol::model::replica_state::{Need, ServiceState, Wait};
use crate::protocol::strong::requests::Requester;
use crate::protocol::wire::ledger::Call;

/// The node that waits, for most of the reasons. It does not vote.
const WAITING_NODE: usize = 3;

fn isolate(cluster: &mut Cluster) {
    (0..WAITING_NODE).for_each(|other| cluster.disconnect(WAITING_NODE, other));
}

fn reconnect(cluster: &mut Cluster) {
    (0..WAITING_NODE).for_each(|other| cluster.connect(WAITING_NODE, other));
}

/// Drops all deltas, so that no node can catch up by gossip.
fn lose_deltas(cluster: &mut Cluster) {
    cluster.network = Box::new(|_, _, envelope| match envelope.message {
        Message::Delta { .. } => TestDelivery::Lost,
        _ => TestDelivery::Arrives,
    });
}

/// Builds a cluster in which one node holds requests for the reason `wait`. Returns the cluster and that node.
fn cluster_waiting_for(wait: Wait) -> (Cluster, usize) {
    let mut cluster = Cluster::new(4, |config| config.voters = 3);
    cluster.converge();
    match wait {
        Wait::UnknownMode => {
            return (
                // `hesitates` is how long a starting node waits for a peer to report the mode.
                Cluster::partly_started(2, 1, |config| {
                    config.hesitates = Some(Duration::from_secs(60))
                }),
                0,
            );
        }
        Wait::FirstPeer => return (first_peer_tests::lone_node(Referral::Peer, None), 0),
        Wait::StrongStart => return (Cluster::partly_started(3, 1, strong_with_voters::<3>), 0),
        Wait::Switch => {
            cluster.on_drained(TestDelivery::Held);
            cluster.request_switch(0, Mode::Strong);
            cluster.run_until("the fence", |it| it.shard(WAITING_NODE).strong_view().is_fenced());
            isolate(&mut cluster);
        }
        Wait::LateWrites => {
            isolate(&mut cluster);
            cluster.write(WAITING_NODE, "k", "late");
            cluster.switch_without(0, Mode::Strong, &[WAITING_NODE]);
            lose_deltas(&mut cluster);
            reconnect(&mut cluster);
        }
        Wait::MoreVoters => {
            cluster.bootstrap_group(Mode::Strong);
            cluster.step(0, |shard, now, output| {
                shard.run_strong(now, StrongInput::RequireVoters(4), output)
            });
            return (cluster, 0);
        }
        Wait::OwnVote => {
            cluster.bootstrap_group(Mode::Strong);
            (1..=WAITING_NODE).for_each(|other| cluster.stop(other));
            cluster.restart(0);
            return (cluster, 0);
        }
        Wait::StrongWrites => {
            cluster.bootstrap_group(Mode::Strong);
            isolate(&mut cluster);
            cluster.write(0, "k", "strong");
            cluster.switch(0, Mode::Eventual);
            lose_deltas(&mut cluster);
            reconnect(&mut cluster);
        }
        Wait::Repair => {
            cluster.bootstrap_group(Mode::Eventual);
            cluster.converge();
            isolate(&mut cluster);
            cluster.stop(WAITING_NODE);
            cluster.start_with_journal_hole(WAITING_NODE);
        }
        Wait::Superseded => {
            cluster.bootstrap_group(Mode::Strong);
            cluster.write(WAITING_NODE, "k", "old");
            cluster.converge();
            (1..=WAITING_NODE).for_each(|other| cluster.stop(other));
            cluster.step(0, |shard, now, output| {
                shard.begin_recovery(now, &shard.plan_recovery(None).unwrap(), output)
            });
            cluster.advance(Duration::from_secs(5));
            cluster.start(WAITING_NODE);
        }
        Wait::CatchUp => {
            lose_deltas(&mut cluster);
            // This starts a resync, which cannot finish.
            cluster.request(WAITING_NODE, Request::Resync);
        }
    }
    (cluster, WAITING_NODE)
}

#[test]
fn every_wait_is_reached_and_explained() {
    for wait in Wait::ALL {
        let (mut cluster, node) = cluster_waiting_for(wait);
        cluster.advance(Duration::from_secs(1));
        assert_eq!(
            cluster.shard(node).replica_state().admit(Need::Value),
            ServiceState::Wait(wait)
        );
        let (code, cause) = match wait {
            Wait::Superseded => ("NOQUORUM", "recovered without this node"),
            Wait::UnknownMode => ("NOQUORUM", "confirm the mode"),
            Wait::Switch => ("NOQUORUM", "a mode switch to end"),
            Wait::LateWrites => ("SWITCHING", "missed a mode switch"),
            Wait::MoreVoters => ("SWITCHING", "enough copies"),
            Wait::OwnVote => ("NOQUORUM", "its vote to count"),
            Wait::StrongWrites => ("SWITCHING", "last writes of strong mode"),
            Wait::Repair => ("NOQUORUM", "journal was damaged"),
            Wait::StrongStart => ("NOQUORUM", "strong mode to begin"),
            Wait::FirstPeer => ("NOQUORUM", "its first peer"),
            // The listener holds these requests, and adds its own code.
            Wait::CatchUp => ("", "fetching from its peers"),
        };
        let diagnosis = Diagnoser::new(cluster.shard(node), None, cluster.now).conclude(None);
        let has_remedy = !diagnosis.advice.is_empty() || diagnosis.service == Service::Waiting;
        assert!(!diagnosis.is_serving() && has_remedy, "{wait:?}: {diagnosis}");
        let text =
            if code.is_empty() { wait.to_string() } else { timeout_error(&mut cluster, node) };
        assert!(text.starts_with(code) && text.contains(cause), "{wait:?}: {text}");
    }
}

/// Returns the error that a client gets when its held request times out.
fn timeout_error(cluster: &mut Cluster, node: usize) -> String {
    let call = StrongInput::Call(
        Requester::Client(Token(1 << 40), cluster.now),
        Call::time_only(WallTime(0)),
    );
    let (now, shard, output) =
        (cluster.now, cluster.shards[node].as_mut().unwrap(), &mut Output::default());
    shard.run_strong(now, call, output);
    // A request is held for at most 20 s.
    shard.run_strong(now + Duration::from_secs(21), StrongInput::Poll, output);
    let (_, outcome) = output.outcomes.pop().unwrap();
    outcome.answer.unwrap_err().to_string()
}
