//! After each way to toggle, every node equals the model, for every type and in both layouts.

use super::model::Model;
use super::{
    PARTITIONED, SERVERS, assert_no_orphans, await_return, disconnect_laptops, reconnect, start,
    switch_without_laptops,
};
use crate::common::fleet::{Fleet, await_mode, run, switch};
use crate::common::{NodeProcess, eventually};
use crate::operator::attach::{assert_measured, compare};

/// All five nodes hold these writes.
const SHARED: &str = "SET string old; SET deleted:home v; SET deleted:office v; INCRBY count 100; \
    HSET hash a 1 b 2; SADD set a b x; RPUSH list a b c; ZADD sorted 1 a 2 b; HSET retyped a 1; \
    SET persisted v EXAT 7000000000; HSET extended a 1; EXPIREAT extended 7000000000; \
    HSET expiring:hash old 1; INCRBY expiring:count 100; INCR limited; \
    RPUSH drained:list a; HSET drained:hash a 1; SADD drained:set a; PFADD hll a";

/// Both laptops hold these.
const OFFLINE: &str = "SET string new EXAT 7000000001; DEL deleted:home; INCRBY count 10; \
    HSET hash c 3; HDEL hash a; SADD set c; SREM set a x; LPOP list; LPUSH list first; \
    RPUSH list home:1 home:2; ZADD sorted 5 c; ZREM sorted a; DEL retyped; SADD retyped a; \
    PERSIST persisted; EXPIREAT extended 7000000002; INCR limited; EXPIREAT limited 7000000003; \
    PEXPIRE expiring:hash 50; PEXPIRE expiring:count 50; PFADD hll b c; SETBIT bits 1 1; \
    RPUSH drained:list home:1; HSET drained:hash home 1; SADD drained:set home; \
    MULTI; RPUSH {new}list home:1 home:2; HSET {new}hash home 1; SADD {new}set home; \
    ZADD {new}sorted 1 home; INCR {new}count; SET {new}string home; EXEC; \
    SET replaced:3 old; SET replaced:4 old; SET withdrawn v; SET conflict home; \
    SELECT 3; SET string three; SADD set home";

/// Only one laptop holds each of these.
const ALONE: [&str; 2] = [
    "SET replaced:3 new; DEL withdrawn; INCRBY count 3; RPUSH list home:3; HSET expiring:hash new 1",
    "SET replaced:4 new; HDEL hash c; INCRBY count 4; RPUSH list train:1; INCR expiring:count",
];

/// The servers write these.
const BEFORE_SWITCH: &str = "HSET extended b 2; INCR count; RPUSH list office:1; ZADD sorted 7 b";
const AFTER_SWITCH: &str = "DEL deleted:office; INCRBY count 1000; INCR limited; SADD set x d; \
    HSET hash d 4; RPUSH list office:2; ZADD sorted 9 d; \
    LPOP drained:list; HDEL drained:hash a; SREM drained:set a; \
    RPUSH drained:list office:1; HSET drained:hash office 1; SADD drained:set office; \
    MULTI; RPUSH {new}list office:1; HSET {new}hash office 1; SADD {new}set office; \
    ZADD {new}sorted 2 office; INCR {new}count; EXEC; SELECT 3; SADD set office";

/// A second merge of the offline writes would undo these.
const AFTER_RETURN: &str =
    "DEL {new}string; LPOP list; SREM set c; HDEL {new}hash home; INCR count";

#[derive(Clone, Copy, PartialEq)]
enum Toggle {
    Flag,
    Command,
    /// Switches to strong mode and back.
    Comparison,
    /// The control: the same history as a plain partition.
    Never,
}

fn restart(nodes: &mut [NodeProcess], flags: &[&str]) {
    for node in nodes {
        node.end();
        node.start_again(flags);
    }
}

fn check(fleet: &Fleet, model: &Model, mode: &str) {
    await_return(fleet, mode);
    assert_no_orphans(fleet);
    model.await_equal(&fleet.nodes);
    assert_no_orphans(fleet);
    for key in ["list", "drained:list", "{new}list"] {
        let order = |node: &NodeProcess| node.ask(&["LRANGE", key, "0", "-1"]);
        fleet.nodes[1..].iter().for_each(|node| assert_eq!(order(node), order(&fleet.nodes[0])));
    }
}

fn toggle_with_two_away(toggle: Toggle, layout: &[&str]) {
    let (mut fleet, model) = (start(layout), Model::start());
    model.write(&fleet.nodes[0], SHARED);
    disconnect_laptops(&mut fleet);
    let laptops = &fleet.nodes[SERVERS..];
    model.write(&laptops[0], OFFLINE);
    eventually("the TTLs to end", || {
        (model.client().ask(&["EXISTS", "expiring:count"]).text() == "0").then_some(())
    });
    model.await_equal(laptops);
    run(&laptops[1], &["link", "cut", "n4", "n3"]);
    laptops.iter().zip(ALONE).for_each(|(laptop, commands)| model.write(laptop, commands));

    model.write(&fleet.nodes[1], BEFORE_SWITCH);
    match toggle {
        Toggle::Flag => restart(&mut fleet.nodes[..SERVERS], &["--consistency=strong"]),
        Toggle::Command => switch_without_laptops(&fleet),
        Toggle::Comparison => drop(assert_measured(&compare(&fleet.nodes[0]), SERVERS)),
        Toggle::Never => {}
    }
    let mode = if matches!(toggle, Toggle::Flag | Toggle::Command) { "strong" } else { "eventual" };
    fleet.nodes[..SERVERS].iter().for_each(|server| await_mode(server, mode));
    model.write(&fleet.nodes[1], AFTER_SWITCH);
    if toggle != Toggle::Never {
        // The later epoch wins, although the laptops have made more writes.
        model.write(&fleet.nodes[1], "SET conflict office");
    }
    if mode == "strong" {
        model.write(&fleet.nodes[1], "XADD stream 1-1 f v");
    }

    // One laptop returns while it runs, and the other from its directory.
    fleet.nodes[4].end();
    reconnect(&fleet.nodes[3..4]);
    fleet.nodes[4].start_again(&[]);
    check(&fleet, &model, mode);

    model.write(&fleet.nodes[4], AFTER_RETURN);
    fleet.nodes.iter_mut().for_each(NodeProcess::end);
    fleet.nodes.iter_mut().for_each(|node| node.start_again(&[]));
    check(&fleet, &model, mode);

    match toggle {
        Toggle::Flag => restart(&mut fleet.nodes, &["--consistency=eventual"]),
        Toggle::Command => switch(&fleet.nodes[3], &["eventual"]),
        Toggle::Comparison | Toggle::Never => return,
    }
    check(&fleet, &model, "eventual");
}

#[test]
fn without_a_toggle() {
    toggle_with_two_away(Toggle::Never, &[]);
}

#[test]
fn by_flag() {
    toggle_with_two_away(Toggle::Flag, &[]);
}

#[test]
fn by_flag_with_shards() {
    toggle_with_two_away(Toggle::Flag, PARTITIONED);
}

#[test]
fn by_command() {
    toggle_with_two_away(Toggle::Command, &[]);
}

#[test]
fn by_command_with_shards() {
    toggle_with_two_away(Toggle::Command, PARTITIONED);
}

#[test]
fn by_comparison() {
    toggle_with_two_away(Toggle::Comparison, &[]);
}

#[test]
fn by_comparison_with_shards() {
    toggle_with_two_away(Toggle::Comparison, PARTITIONED);
}
