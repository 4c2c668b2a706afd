//! Tests of a new cluster's start when some of its members are configured for strong mode.

use super::*;

/// The orders in which three nodes can be started.
const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

/// One member that starts in strong mode switches the whole cluster, whatever its id and the start order. Writes that
/// the others have acknowledged meanwhile survive.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn one_member_started_strong_switches_the_cluster() {
    let flagged: [&[usize]; 6] = [&[0], &[1], &[2], &[1, 2], &[0, 2], &[0, 1]];
    for (flagged_nodes, order) in flagged.into_iter().flat_map(|it| ORDERS.map(|order| (it, order)))
    {
        let mut cluster = Cluster::partly_started(3, 0, move |config| {
            start_strong_if_among(config, flagged_nodes)
        });
        for node in order {
            cluster.start(node);
            cluster.advance(Duration::from_millis(50));
            cluster.submit_set(node, &format!("early {node}"), "1");
        }
        cluster.run_until("strong mode holds everywhere", |cluster| {
            cluster.status().iter().all(|it| it.mode == Mode::Strong && it.epoch == 1)
        });
        assert!(cluster.now.since(Time::START) < Duration::from_secs(3), "{order:?}");
        for node in 0..3 {
            cluster.write(node, "k", &node.to_string());
            assert_eq!(cluster.read((node + 1) % 3, "k"), Some(node.to_string()));
            assert_eq!(
                cluster.read((node + 2) % 3, &format!("early {node}")).as_deref(),
                Some("1")
            );
        }
    }
}

/// If members wait for different numbers of voters, strong mode begins at the smallest number, whichever member has it.
#[test]
fn the_least_number_of_voters_suffices() {
    for voters in [[3, 5, 5], [5, 3, 5], [5, 5, 3]] {
        let mut cluster = Cluster::new(3, move |config| start_strong_with_counts(config, voters));
        cluster.write(0, "k", "v");
        assert!(cluster.status().iter().all(|it| it.mode == Mode::Strong && it.epoch == 1));
    }
}

/// A waiting member reports how many members are missing. A request for eventual mode at any member cancels the wait
/// everywhere, including at members that start or restart later.
#[test]
fn any_member_can_cancel_a_strong_start() {
    let mut cluster =
        Cluster::partly_started(4, 2, |config| start_strong_if_among(config, &[0, 3]));
    let wait_events: Vec<_> =
        cluster.events.iter().filter(|(_, it)| reports_missing(it, 1)).collect();
    assert_eq!(wait_events.len(), 1, "{:?}", cluster.events);
    assert!(cluster.status().iter().all(|it| it.is_awaited && it.missing_to_start == 1));
    assert_eq!(cluster.switch(1, Mode::Eventual), Switched::Done { epoch: Epoch(0) });
    cluster.write(0, "k", "0");
    for node in [2, 3] {
        cluster.start(node);
    }
    cluster.restart(0);
    for node in 0..4 {
        cluster.write(node, "k", "1");
    }
    cluster.advance(Duration::from_secs(20));
    assert!(cluster.status().iter().all(|it| it.mode == Mode::Eventual && !it.is_awaited));
}

/// Whether the event says that its node waits for `missing` more members.
fn reports_missing(event: &StrongEvent, missing: usize) -> bool {
    *event == StrongEvent::Awaits { missing, nodes: Vec::new() }
}

/// Starts every node in strong mode, each with its own number from `voters`.
fn start_strong_with_counts(config: &mut Config, voters: [usize; 3]) {
    config.voters = voters[Cluster::index_of(config.node)];
    config.starts_strong = true;
}

/// Starts only the `flagged_nodes` in strong mode.
fn start_strong_if_among(config: &mut Config, flagged_nodes: &[usize]) {
    config.voters = 3;
    config.starts_strong = flagged_nodes.iter().any(|node| Cluster::id(*node) == config.node);
}
