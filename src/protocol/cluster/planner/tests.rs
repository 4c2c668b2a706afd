//! Property and example tests of the planner, in which every move completes at once.
//!
//! A resting node has shut down cleanly. A *visitor* has joined recently and may be temporary, which its entry shows by
//! `new_until`. A node's *load* is its number of replicas, and its *flag* is its `--consistency` option.

use proptest::prelude::*;

use super::*;
use crate::protocol::cluster::table::NodeEntry;

fn register(table: &mut Table, nodes: std::ops::Range<usize>) {
    table.nodes.extend(nodes.map(|node| (NodeId(node as u128), NodeEntry::default())));
}

/// Plans and completes moves until nothing changes. Returns how many replicas were copied.
fn settle(table: &mut Table, layout: Layout) -> usize {
    let (up, mut copied) = (table.nodes.keys().copied().collect(), 0);
    for _ in 0..10_000 {
        let before = table.clone();
        plan(table, layout, &up);
        for placement in &mut table.shards {
            let joining: Vec<_> = placement.joining().collect();
            assert!(joining.len() <= 1, "one move at a time");
            for (node, replaces) in joining {
                placement.set_role(node, Role::Serving);
                replaces.into_iter().for_each(|old| placement.remove(old));
                copied += 1;
            }
            placement.members.retain(|(_, role)| *role != Role::Leaving);
            (placement.is_open, placement.is_settled) = (true, true);
        }
        if *table == before {
            return copied;
        }
    }
    panic!("the planner does not come to rest");
}

/// Returns the number of replicas on each node, in the order of the node ids.
fn loads(table: &Table) -> Vec<usize> {
    let load = |node: &NodeId| table.shards.iter().filter(|it| it.role(*node).is_some()).count();
    table.nodes.keys().map(load).collect()
}

/// Returns the table of a new cluster of `nodes` nodes, after the planner has assigned its shards.
fn formed_table(layout: Layout, nodes: usize) -> Table {
    let mut table = Table::default();
    register(&mut table, 0..nodes);
    assert_eq!(settle(&mut table, layout), 0);
    table
}

/// Asserts that the nodes' loads differ by at most one, and that every shard has all its replicas.
fn assert_even(table: &Table, layout: Layout) {
    let loads = loads(table);
    assert!(loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1, "{loads:?}");
    assert!(table.shards.iter().all(|it| it.members.len() == layout.replicas()));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn adding_nodes_evens_the_load_and_copies_only_to_the_new_nodes(
        shards in 1..40usize, replicas in 1..5usize, spare in 0..6usize, joins in 1..4usize,
    ) {
        let (layout, nodes) = (Layout::new(shards, replicas).unwrap(), replicas + spare);
        let mut table = formed_table(layout, nodes);
        assert_even(&table, layout);
        register(&mut table, nodes..nodes + joins);
        let copied = settle(&mut table, layout);
        assert_even(&table, layout);
        prop_assert_eq!(copied, loads(&table)[nodes..].iter().sum::<usize>());
    }

    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn visitors_get_no_majority_until_their_newcomer_time_expires(shards in 1..40usize, replicas in 3..6usize, spare in 0..4usize) {
        let (layout, nodes) = (Layout::new(shards, replicas).unwrap(), replicas + spare);
        let mut table = formed_table(layout, nodes);
        for visitor in nodes..2 * nodes - 1 {
            let entry = NodeEntry { new_until: Some(Default::default()), ..NodeEntry::default() };
            table.nodes.insert(NodeId(visitor as u128), entry);
            settle(&mut table, layout);
            // The original nodes keep the majority of every shard.
            for placement in &table.shards {
                prop_assert!(2 * placement.nodes().filter(|it| it.0 < nodes as u128).count() > replicas);
            }
        }
        // With enough shards, the first visitor still gets replicas.
        prop_assert!(shards < 2 * nodes || loads(&table)[nodes] > 0);
        table.nodes.values_mut().for_each(|entry| entry.new_until = None);
        settle(&mut table, layout);
        assert_even(&table, layout);
    }

    #[test]
    fn a_draining_or_retired_node_ends_up_empty(
        shards in 1..40usize, replicas in 2..5usize, spare in 1..6usize, is_retired: bool,
    ) {
        let layout = Layout::new(shards, replicas).unwrap();
        let mut table = formed_table(layout, replicas + spare);
        if is_retired { remove_departed(&mut table, &[NodeId(0)].into()) } else { table.nodes.get_mut(&NodeId(0)).unwrap().is_draining = true }
        settle(&mut table, layout);
        prop_assert!(table.shards.iter().all(|it| it.role(NodeId(0)).is_none()));
        table.nodes.remove(&NodeId(0));
        assert_even(&table, layout);
    }
}

#[test]
fn primaries_spread_evenly_after_growth() {
    let layout = Layout::new(12, 3).unwrap();
    let mut table = formed_table(layout, 3);
    register(&mut table, 3..6);
    settle(&mut table, layout);
    for node in table.nodes.keys() {
        assert_eq!(table.shards.iter().filter(|it| it.members[0].0 == *node).count(), 2);
    }
}

#[test]
fn no_shard_forms_without_enough_nodes_and_a_down_node_keeps_its_replicas() {
    let layout = Layout::new(8, 3).unwrap();
    assert!(formed_table(layout, 2).shards.is_empty());
    let mut table = formed_table(layout, 4);
    let before = table.clone();
    plan(&mut table, layout, &(1..4).map(NodeId).collect());
    assert_eq!(table, before);
}

#[test]
fn the_last_replica_of_a_shard_stays_in_the_table() {
    let layout = Layout::new(4, 1).unwrap();
    let mut table = formed_table(layout, 2);
    let before = table.shards.clone();
    remove_departed(&mut table, &[NodeId(0)].into());
    settle(&mut table, layout);
    assert_eq!(table.shards, before);
}

/// The mode follows the nodes' flags once a majority has the same one. After that, the same flag no longer counts, so
/// that it does not undo a later `quorumor mode` command.
#[test]
fn a_changed_flag_switches_once_and_only_with_a_majority() {
    let layout = Layout::new(2, 3).unwrap();
    let mut table = formed_table(layout, 3);
    for (node, expected) in [(0, Mode::Eventual), (1, Mode::Strong)] {
        table.nodes.get_mut(&NodeId(node)).unwrap().flag = Some(Mode::Strong);
        follow_consistency_flags(&mut table, &BTreeSet::new());
        assert_eq!(table.mode, expected);
    }
    assert!(table.switch_to(Mode::Eventual));
    settle(&mut table, layout);
    follow_consistency_flags(&mut table, &BTreeSet::new());
    assert_eq!(table.mode, Mode::Eventual, "a later command wins over the flag");
    let mut restart = |node, flag| {
        record_consistency_flag(&mut table, NodeId(node), flag, &BTreeSet::new());
        follow_consistency_flags(&mut table, &BTreeSet::new());
        table.mode
    };
    let strong = Some(Mode::Strong);
    // The table has already applied the flag `strong`, so restarts with it request nothing. Then all nodes restart
    // without it. After that it counts as a new request, which needs two of the three nodes.
    for (node, flag) in [(0, strong), (2, strong), (0, None), (1, None), (2, None), (0, strong)] {
        assert_eq!(restart(node, flag), Mode::Eventual);
    }
    assert_eq!(restart(1, strong), Mode::Strong, "the previous starts did not have the flag");
}

/// Node `b` hands its replica to `c`. The first case is late in that move, and the second early. Then node `lost`
/// departs, so the shard needs both `b` and `c`. The move must be revised: `kept` becomes a joining replica that
/// replaces nobody.
#[test]
fn a_move_deletes_no_replica_of_a_shard_that_has_lost_one() {
    let [a, b, c, lost] = [1, 2, 3, 4].map(NodeId);
    for (moving, kept) in [
        ([(b, Role::Leaving), (c, Role::Serving)], b),
        ([(b, Role::Serving), (c, Role::Joining { replaces: Some(b) })], c),
    ] {
        let members = [(a, Role::Serving), (lost, Role::Serving)].into_iter().chain(moving);
        let shard = Placement { members: members.collect(), is_open: true, ..Placement::default() };
        let nodes = [a, b, c, lost].map(|node| (node, Default::default())).into();
        let mut table = Table { nodes, shards: vec![shard.clone()], ..Table::default() };
        let layout = Layout::new(1, 3).unwrap();
        keep_copies_after_loss(&mut table, layout);
        assert_eq!(table.shards[0], shard);
        remove_departed(&mut table, &[lost].into());
        keep_copies_after_loss(&mut table, layout);
        assert_eq!(table.shards[0].role(kept), Some(Role::Joining { replaces: None }));
    }
}

#[test]
fn durable_replicas_never_move_to_an_in_memory_node() {
    let layout = Layout::new(6, 1).unwrap();
    let mut table = formed_table(layout, 1);
    table.nodes.insert(NodeId(1), NodeEntry { is_volatile: true, ..NodeEntry::default() });
    register(&mut table, 2..3);
    settle(&mut table, layout);
    assert_eq!(loads(&table), [3, 0, 3]);
}

/// A shard drops a resting node's replica only if it can serve without it, and a spare node can take a new copy.
#[test]
fn resting_nodes_lose_replicas_only_where_that_is_safe() {
    let layout = Layout::new(12, 3).unwrap();
    let ids = |nodes: std::ops::Range<u128>| nodes.map(NodeId).collect::<BTreeSet<_>>();
    for (nodes, mode) in [(3, Mode::Eventual), (5, Mode::Eventual), (5, Mode::Strong)] {
        let before = Table { mode, ..formed_table(layout, nodes) };
        let (resting, up) = (ids(0..2), ids(2..nodes as u128));
        let mut table = before.clone();
        (0..3).for_each(|_| remove_resting(&mut table, layout, &resting, &up, None));
        for (old, new) in before.shards.iter().zip(&table.shards) {
            let staying: Vec<_> = old.nodes().filter(|node| up.contains(node)).collect();
            // With three nodes there is no spare one. In strong mode, one live replica is no quorum.
            if nodes == 3 || mode == Mode::Strong && staying.len() == 1 {
                assert_eq!(old, new)
            } else {
                assert_eq!(new.nodes().collect::<Vec<_>>(), staying)
            }
        }
    }
}

/// During a switch to strong mode, shards drop their replicas on absent nodes, unless they have no others. The planner
/// then begins moves to replace them.
#[test]
fn a_switch_leaves_out_absent_nodes() {
    let layout = Layout::new(12, 2).unwrap();
    let mut table = formed_table(layout, 4);
    let absent: BTreeSet<_> = table.shards[0].nodes().collect();
    let up = table.nodes.keys().copied().filter(|node| !absent.contains(node)).collect();
    let before = table.clone();
    leave_out_of_switch(&mut table, &absent, &up);
    assert_eq!(table, before);
    table.switch_to(Mode::Strong);
    leave_out_of_switch(&mut table, &absent, &up);
    for (old, new) in before.shards.iter().zip(&table.shards) {
        let is_lost = old.nodes().all(|node| absent.contains(&node));
        assert!(new.nodes().eq(old.nodes().filter(|node| is_lost || up.contains(node))));
    }
    plan(&mut table, layout, &up);
    assert!(table.shards.iter().any(Placement::is_moving));
}

/// Node 0 is resting, and node 1 is about to stop too. Only the shards on both nodes would lose their quorum, so only
/// they drop node 0's replica.
#[test]
fn a_stopping_node_removes_resting_replicas_only_from_its_own_shards() {
    let layout = Layout::new(12, 3).unwrap();
    let before = Table { mode: Mode::Strong, ..formed_table(layout, 5) };
    let (resting, stopping) = (BTreeSet::from([NodeId(0)]), NodeId(1));
    let mut table = before.clone();
    remove_resting(&mut table, layout, &resting, &(1..5).map(NodeId).collect(), Some(stopping));
    assert_ne!(table, before);
    for (before, after) in before.shards.iter().zip(&table.shards) {
        let has_both = before.role(NodeId(0)).is_some() && before.role(stopping).is_some();
        assert_eq!(before != after, has_both);
    }
}

#[test]
fn only_a_shard_whose_last_copy_was_in_memory_starts_empty() {
    let (lost, other) = (NodeId(0), NodeId(1));
    // Node `lost` has the only serving replica and departs. `role` is that of a replica on node `other`, if any.
    let open_and_serving_after_loss = |is_volatile, role: Option<Role>| {
        let mut table = formed_table(Layout::new(1, 1).unwrap(), 1);
        register(&mut table, 1..2);
        table.nodes.values_mut().for_each(|entry| entry.is_volatile = is_volatile);
        role.into_iter().for_each(|role| table.shards[0].set_role(other, role));
        remove_departed(&mut table, &[lost].into());
        (table.shards[0].is_open, table.shards[0].serving().collect::<Vec<_>>())
    };
    // The first argument says whether the nodes are in-memory nodes.
    assert_eq!(open_and_serving_after_loss(true, None), (false, vec![]));
    assert_eq!(open_and_serving_after_loss(true, Some(Role::Leaving)), (true, vec![other]));
    assert_eq!(open_and_serving_after_loss(false, None), (true, vec![lost]));
}
