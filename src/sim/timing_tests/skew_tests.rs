//! Clocks that are an hour apart, in both modes and layouts. A write that depends on the wrong one must be refused.

use super::*;

const HOUR: Duration = Duration::from_secs(3_600);

/// Writes that set or remove a TTL, or that read `hash`, whose expiry the clocks disagree on.
const DEPENDENT_WRITES: [&str; 10] = [
    "SET {k}new 1 EX 1800",
    "SET {k}plain 2 EXAT 5",
    "EXPIRE {k}plain 1800",
    "GETEX {k}plain PX 1800000",
    "PERSIST {k}long",
    "PERSIST {k}hash",
    "EXPIRE {k}hash 86400",
    "HSET {k}hash c 3",
    "HDEL {k}hash a",
    "SADD {k}hash c",
];

impl TimingCluster {
    /// Starts a cluster in eventual mode, with one shard of `replicas` if that is given. Two hours have passed, so that
    /// a clock can be an hour behind.
    fn eventual(nodes: usize, replicas: Option<usize>) -> Self {
        let layout = replicas.map(|replicas| Layout::new(1, replicas).unwrap());
        let mut cluster = Self::start(nodes, None, "lan", |plan| plan.layout = layout);
        (0..nodes).for_each(|node| cluster.act(Act::Crash(node)));
        cluster.advance(2 * HOUR);
        (0..nodes).for_each(|node| cluster.act(Act::Restart(node)));
        cluster.advance(10 * SECOND);
        cluster
    }

    /// The nodes that hold the keys.
    fn holders(&self) -> Vec<usize> {
        self.world.listed_replicas().map(|(node, ..)| node).collect()
    }

    /// Steps one node's clock to this error, and lets the cluster notice.
    fn set_clock(&mut self, node: usize, error_milliseconds: i64) {
        self.world.plan.wrong_clock = Some((node, error_milliseconds));
        self.advance(3 * SECOND);
    }

    /// Returns the error, which must be a refusal because of the clocks.
    #[track_caller]
    fn refusal(&mut self, node: usize, line: &str) -> String {
        match self.request(node, line) {
            ClientReply::Refused(text) if text.starts_with("CLOCKSKEW ") => text,
            other => panic!("{line} at {node}: {other}"),
        }
    }
}

/// The fast clock sees a hash with 30 minutes left as expired. The slow clock sees one that has just expired as live.
/// Partitioned, the shard's two replicas cannot outvote each other, so the third node must count.
#[test]
fn a_wrong_clock_makes_no_write_that_depends_on_it() {
    for replicas in [None, Some(2)] {
        for (error, ttl, fields) in [(HOUR_MILLISECONDS, 1_800, 2), (-HOUR_MILLISECONDS, 1, 0)] {
            let mut cluster = TimingCluster::eventual(3, replicas);
            let [wrong, right, ..] = cluster.holders()[..] else { unreachable!() };
            cluster.set_clock(wrong, error);
            let expire = format!("EXPIRE {{k}}hash {ttl}");
            for line in
                ["HSET {k}hash a 1 b 2", &expire, "SET {k}plain 1", "SET {k}long 1 EX 86400"]
            {
                cluster.answer(right, line);
            }
            cluster.advance(2 * SECOND);
            DEPENDENT_WRITES.iter().for_each(|line| _ = cluster.refusal(wrong, line));
            let transaction = Command::new(["SET", "{k}plain", "2"])
                .followed_by(Command::new(["HSET", "{k}hash", "c", "3"]));
            let token = cluster.send_command(wrong, transaction);
            assert!(matches!(cluster.await_reply(token).0, ClientReply::Refused(_)));
            for line in ["SET {k}other 1", "HSET {k}fresh a 1", "INCR {k}long", "DEL {k}other"] {
                cluster.answer(wrong, line);
            }
            cluster.advance(2 * SECOND);
            assert_eq!(cluster.answer(right, "HLEN {k}hash"), Answer::Integer(fields));
            assert_eq!(cluster.answer(right, "GET {k}plain"), Answer::bulk("1"));
            assert_eq!(cluster.answer(right, "GET {k}long"), Answer::bulk("2"));
            cluster.set_clock(wrong, 0);
            assert_eq!(cluster.answer(wrong, DEPENDENT_WRITES[0]), Answer::Ok);
        }
    }
}

#[test]
fn a_fast_clock_also_deletes_the_keys_that_it_sees_as_expired() {
    for replicas in [None, Some(3)] {
        let mut cluster = TimingCluster::eventual(3, replicas);
        cluster.set_clock(0, HOUR_MILLISECONDS);
        for delete in ["DEL session", "UNLINK session", "FLUSHALL", "FLUSHDB", "FLUSHALL ASYNC"] {
            cluster.answer(1, "SET session 1 EX 1800");
            cluster.advance(SECOND);
            cluster.answer(0, delete);
            cluster.advance(SECOND);
            assert_eq!(cluster.answer(1, "GET session"), Answer::Nil, "{delete}");
        }
    }
}

/// Nobody knows which of two clocks is right, until the third node returns or one of them is corrected.
#[test]
fn two_nodes_that_disagree_both_refuse() {
    let set = "SET session 1 EX 1800";
    for replicas in [None, Some(3)] {
        let mut cluster = TimingCluster::eventual(3, replicas);
        cluster.set_clock(0, -HOUR_MILLISECONDS);
        cluster.act(Act::Crash(2));
        cluster.advance(3 * SECOND);
        for node in 0..2 {
            let error = cluster.refusal(node, set);
            for name in ["n1 (", "n2 (", "has 1970-01-01T01:00:", "has 1970-01-01T02:00:"] {
                assert!(error.contains(name), "{error}");
            }
        }
        cluster.act(Act::Restart(2));
        cluster.advance(3 * SECOND);
        cluster.answer(1, set);
        cluster.refusal(0, set);
        cluster.act(Act::Crash(2));
        cluster.set_clock(0, 0);
        (0..2).for_each(|node| _ = cluster.answer(node, set));
    }
}

/// A rate limiter at the server must keep its TTLs while the only peer is back with a slow clock.
#[test]
fn a_steady_clock_wins_a_tie_against_a_restarted_peer() {
    let set = "SET session 1 EX 1800";
    for replicas in [None, Some(2)] {
        let mut cluster = TimingCluster::eventual(2, replicas);
        cluster.act(Act::Crash(1));
        cluster.set_clock(1, -120_000);
        cluster.act(Act::Restart(1));
        cluster.advance(5 * SECOND);
        for line in [set, "INCR hits", "EXPIRE hits 60"] {
            cluster.answer(0, line);
        }
        cluster.refusal(1, set);
        assert_eq!(cluster.answer(1, "GET session"), Answer::bulk("1"));
        // The server's own restart ends its advantage.
        cluster.act(Act::Crash(0));
        cluster.act(Act::Restart(0));
        cluster.advance(5 * SECOND);
        cluster.refusal(0, set);
    }
}

#[test]
fn an_outvoted_node_refuses_reads_on_which_the_clocks_disagree() {
    for replicas in [None, Some(3)] {
        // A slow clock sees an expired token as live, and a fast one a live token as expired.
        for (error, ttl) in [(-HOUR_MILLISECONDS, 1), (HOUR_MILLISECONDS, 1_800)] {
            let mut cluster = TimingCluster::eventual(3, replicas);
            cluster.set_clock(0, error);
            for line in
                [&format!("SET {{k}}token 1 EX {ttl}"), "SET {k}long 1 EX 86400", "SET {k}plain 1"]
            {
                cluster.answer(1, line);
            }
            cluster.advance(2 * SECOND);
            for line in
                ["GET {k}token", "EXISTS {k}token", "MGET {k}plain {k}token", "TTL {k}token"]
            {
                cluster.refusal(0, line);
                cluster.answer(1, line);
            }
            for line in ["GET {k}long", "GET {k}plain"] {
                assert_eq!(cluster.answer(0, line), Answer::bulk("1"));
            }
            // Without the third node it is a tie.
            cluster.act(Act::Crash(2));
            cluster.advance(5 * SECOND);
            cluster.answer(0, "GET {k}token");
        }
    }
}

/// The laptop boots with a clock that is an hour ahead and has no links yet, or is linked and 45 s ahead. With a right
/// clock, the hash has expired everywhere, and nothing is lost.
#[test]
fn fields_that_a_fast_clock_ends_early_are_recorded() {
    for replicas in [None, Some(2)] {
        for (error, ttl, is_linked) in
            [(HOUR_MILLISECONDS, 1_800, false), (45_000, 40, true), (0, 1, true)]
        {
            let mut cluster = TimingCluster::eventual(2, replicas);
            cluster.answer(0, "HSET hash a first b second");
            cluster.answer(0, &format!("EXPIRE hash {ttl}"));
            cluster.advance(SECOND);
            if !is_linked {
                cluster.act(Act::Crash(0));
            }
            cluster.set_clock(1, error);
            cluster.answer(1, "HSET hash c third");
            if !is_linked {
                cluster.act(Act::Restart(0));
            }
            cluster.advance(5 * SECOND);
            assert_eq!(cluster.answer(0, "HLEN hash"), Answer::Integer(1));
            let lost = ["first", "second"].into_iter().filter(|_| error > 0).map(Vec::from);
            assert_eq!(cluster.lost_values, lost.collect(), "{replicas:?} {error}");
        }
    }
}

/// A node refuses from the first request after its clock has stepped, and no longer once it has no links.
#[test]
fn a_step_counts_at_once_and_a_reading_ends_with_its_link() {
    let set = "SET session 1 EX 1800";
    for replicas in [None, Some(3)] {
        let mut cluster = TimingCluster::eventual(3, replicas);
        cluster.world.plan.wrong_clock = Some((0, -HOUR_MILLISECONDS));
        cluster.refusal(0, set);
        (1..3).for_each(|node| cluster.act(Act::Crash(node)));
        cluster.advance(3 * SECOND);
        cluster.answer(0, set);
    }
}

/// Both clocks of a paused virtual machine stop, so it sees no step. Its new links show that it is behind.
#[test]
fn a_machine_that_was_paused_for_minutes_sets_no_ttl() {
    let mut cluster = TimingCluster::eventual(3, None);
    cluster.pause_machine(0, 120 * SECOND);
    cluster.advance(5 * SECOND);
    cluster.refusal(0, "SET session 1 EX 100");
    cluster.answer(1, "SET session 1 EX 100");
}

/// Two voters start after an outage, one with a clock that is an hour slow. The log's time follows that clock, and
/// jumps forward when the third voter returns. A lock that was granted meanwhile would end then.
#[test]
fn no_lock_is_granted_beside_a_slow_clock_and_an_unknown_one() {
    for is_partitioned in [false, true] {
        let mut cluster = TimingCluster::new(is_partitioned);
        let [slow, right, absent] = cluster.voters[..] else { unreachable!() };
        let nodes = [slow, right, cluster.non_voter];
        (0..4).for_each(|node| cluster.act(Act::Crash(node)));
        cluster.advance(2 * HOUR);
        cluster.world.plan.wrong_clock = Some((slow, -HOUR_MILLISECONDS));
        nodes.iter().for_each(|node| cluster.act(Act::Restart(*node)));
        cluster.advance(5 * SECOND);
        for node in nodes {
            cluster.answer(node, "SET {k}plain 1");
            let transaction = Command::new(["SET", "{k}plain", "2"])
                .followed_by(Command::new(["EXPIRE", "{k}plain", "9"]));
            let token = cluster.send_command(node, transaction);
            assert!(matches!(cluster.await_reply(token).0, ClientReply::Refused(_)));
            let error = cluster.refusal(node, "SET {k}lock held NX PX 100000");
            assert!(error.contains("T01:00:") && error.contains("T02:00:"), "{error}");
            // A condition that fails needs no start.
            assert_eq!(cluster.answer(node, "SET {k}plain 3 NX EX 9"), Answer::Nil);
            assert_eq!(cluster.answer(node, "GET {k}plain"), Answer::bulk("1"));
            assert_eq!(cluster.answer(node, "GET {k}lock"), Answer::Nil);
        }
        cluster.act(Act::Restart(absent));
        cluster.advance(10 * SECOND);
        assert_eq!(cluster.world.unconverged_reason(), None);
        nodes.iter().for_each(|node| assert!(lasts_exact_ttl(cluster.measure_lock(*node, absent))));
    }
}
