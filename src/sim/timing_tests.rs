//! Scripted tests of strong mode, unpartitioned and partitioned: wrong and stopped clocks, hung disks, and reply times.
//!
//! In strong mode a key expires once a majority of the voters' clocks has passed its expiry time. Suppose that a
//! voter's clock is 1 s behind, and that it counts a TTL of 2 s from that clock. The key would then expire after only 1
//! s. So a voter asks the other voters for their clocks (it takes *readings*) when a command sets a TTL. A wrong clock
//! is *outvoted* if the majority's clocks overrule it.
//!
//! A *lock* is a key set with `SET NX PX`. It must never be *short*, that is, expire before its TTL in true time. A
//! write gets the reply `UNKNOWN` if the node cannot tell its client whether it has taken effect.

mod skew_tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::happening::Happening;
use super::plan::{Act, Plan, Settings, StrongSettings, Wires};
use super::requests::{ClientReply, Command};
use super::rig::FAILURE_DETECTION_DELAY;
use super::world::{World, index_of};
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::operation::{Answer, Mode};
use crate::protocol::model::config::Durability;
use crate::protocol::model::time::Time;
use crate::protocol::profile::Profile;
use crate::protocol::shard::InjectedBug;
use crate::protocol::wire::outcome::Token;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const HOUR_MILLISECONDS: i64 = 3_600_000;

/// The TTL of the locks whose lifetime is measured.
const LOCK_TTL: Duration = Duration::from_secs(2);

/// The time within which a write must be answered. With its default timeout, redis-py gives up 200 ms later.
const REPLY_TIME_MAX: Duration = Duration::from_millis(4_800);

/// A cluster for scripted tests. In strong mode it has one node more than it has voters.
struct TimingCluster {
    world: World,
    /// The voters, with the primary first.
    voters: Vec<usize>,
    /// The non-voter, which forwards or routes its requests.
    non_voter: usize,
    /// The node whose syncs never complete.
    hung_node: Option<usize>,
    /// When each request was sent, indexed by its token.
    sent_at: Vec<Time>,
    /// Each reply with its latency.
    replies: BTreeMap<Token, (ClientReply, Duration)>,
    /// The values of the losers that any node has recorded.
    lost_values: BTreeSet<Vec<u8>>,
}

impl TimingCluster {
    /// Starts a cluster with three voters on a LAN.
    fn new(is_partitioned: bool) -> Self {
        Self::with_plan(is_partitioned, 3, "lan", |_| ())
    }

    /// Starts a cluster on the named link profile, and runs it until it serves. `change` may modify its plan first.
    fn with_plan(
        is_partitioned: bool,
        voters: usize,
        profile: &str,
        change: impl FnOnce(&mut Plan),
    ) -> Self {
        // Start in strong mode, without the check for linearizability (`is_judged`).
        let strong = StrongSettings { starts: true, voters, is_judged: false };
        let strong = (!is_partitioned).then_some(strong);
        let mut cluster = Self::start(voters + 1, strong, profile, |plan| {
            plan.layout = is_partitioned.then(|| Layout::new(1, voters).unwrap());
            plan.consistency_flag = is_partitioned.then_some(Mode::Strong);
            change(plan);
        });
        let voting = Vec::from_iter(
            cluster.world.listed_replicas().filter(|(.., replica)| replica.has_vote()),
        );
        let (.., first_replica) = voting[0];
        let primary = first_replica.strong_status().primary.map(index_of);
        cluster.voters = voting.iter().map(|(node, ..)| *node).collect();
        cluster.voters.sort_by_key(|node| Some(*node) != primary);
        assert_eq!(cluster.voters.len(), voters);
        cluster.non_voter = (0..).find(|it| !cluster.voters.contains(it)).unwrap();
        cluster
    }

    /// Starts the nodes, and runs them until they serve. Leaves `voters` and `non_voter` to the caller.
    fn start(
        nodes: usize,
        strong: Option<StrongSettings>,
        profile: &str,
        change: impl FnOnce(&mut Plan),
    ) -> Self {
        let settings = Settings {
            roster: true,
            durability: Durability::Always,
            strong,
            ..Settings::default()
        };
        let wires = Wires::Profile(Box::new(Profile::builtin(profile).unwrap()));
        let plan = Plan::without_acts("timing", 1, nodes, settings, wires);
        let mut plan = Plan {
            detection: FAILURE_DETECTION_DELAY,
            has_startup: true,
            logs_some_reads: false,
            sync_time_max: MS / 2,
            // Node 0's clock is off by 0 ms, so all clocks are right. This is not the same as `None`, because
            // `Plan::true_wall` adds 20 s to every clock while `wrong_clock` is set. If a test set it only later, all
            // clocks would jump.
            wrong_clock: Some((0, 0)),
            ..plan
        };
        change(&mut plan);
        let world = World::new(plan, false);
        let (sent_at, replies, lost_values) = Default::default();
        let mut cluster = Self {
            world,
            voters: Vec::new(),
            non_voter: 0,
            hung_node: None,
            sent_at,
            replies,
            lost_values,
        };
        cluster.advance(15 * SECOND);
        assert_eq!(cluster.world.unconverged_reason(), None);
        cluster
    }

    fn advance(&mut self, time: Duration) {
        let end = self.world.now() + time;
        while self.step(end) {}
    }

    /// Performs the next event that is due by `end`, but drops the syncs of `hung_node`. Returns false if there is
    /// none.
    fn step(&mut self, end: Time) -> bool {
        match self.world.next(end) {
            None => return false,
            Some(Happening::Synced { node, .. }) if self.hung_node == Some(node) => {}
            Some(event) => self.world.perform(event),
        }
        self.collect_replies();
        true
    }

    fn collect_replies(&mut self) {
        let records = self.world.output().losses.iter().flat_map(|it| &it.records);
        self.lost_values
            .extend(records.filter_map(|(it, _)| it.loser.content.value().map(<[u8]>::to_vec)));
        for (token, reply) in std::mem::take(&mut self.world.effects.client_replies) {
            self.replies
                .insert(token, (reply, self.world.now().since(self.sent_at[token.0 as usize])));
        }
    }

    fn act(&mut self, act: Act) {
        self.world.perform(Happening::Act(act));
    }

    /// Sends a command to a node, and returns the token of its reply.
    fn send(&mut self, node: usize, line: &str) -> Token {
        self.send_command(node, Command::new(line.split(' ')))
    }

    fn send_command(&mut self, node: usize, command: Command) -> Token {
        let token = Token(self.sent_at.len() as u64);
        self.sent_at.push(self.world.now());
        self.world.with_host(node, |host| host.submit(vec![(token, command)]));
        self.collect_replies();
        token
    }

    /// Waits for a reply, and returns it with its latency.
    fn await_reply(&mut self, token: Token) -> (ClientReply, Duration) {
        let end = self.world.now() + 40 * SECOND;
        while !self.replies.contains_key(&token) {
            assert!(self.step(end), "no reply{}", self.world.describe_replicas());
        }
        self.replies[&token].clone()
    }

    /// Sends a command, and waits for its reply.
    fn request(&mut self, node: usize, line: &str) -> ClientReply {
        let token = self.send(node, line);
        self.await_reply(token).0
    }

    /// Like `request`, but panics unless the command succeeds.
    #[track_caller]
    fn answer(&mut self, node: usize, line: &str) -> Answer {
        match self.request(node, line) {
            ClientReply::Answer(answer, _) => answer,
            other => panic!("{line} at {node}: {other}{}", self.world.describe_replicas()),
        }
    }

    /// Pauses a node for `time` as a virtual machine: its clocks stop, and stay behind afterwards.
    fn pause_machine(&mut self, node: usize, time: Duration) {
        self.advance(10 * MS);
        self.world.plan.virtual_machine_node = Some(node);
        self.act(Act::Pause(node));
        self.advance(time);
        self.act(Act::Resume(node));
        self.advance(Duration::ZERO);
    }

    /// Polls a key at a node until it has expired. Returns the time since `since`, to within 50 ms.
    fn measure_lifetime(&mut self, node: usize, key: &str, since: Time) -> Duration {
        while !matches!(
            self.request(node, &format!("GET {key}")),
            ClientReply::Answer(Answer::Nil, _)
        ) {
            self.advance(50 * MS);
        }
        self.world.now().since(since)
    }

    /// Takes a lock of `LOCK_TTL` at `node`. If it is granted, returns how long it lasts as seen at `observer`.
    fn measure_lock(&mut self, node: usize, observer: usize) -> Option<Duration> {
        let (sent_at, key) = (self.world.now(), format!("lock{}", self.sent_at.len()));
        let reply = self.request(node, &format!("SET {key} held NX PX 2000"));
        matches!(reply, ClientReply::Answer(Answer::Ok, _))
            .then(|| self.measure_lifetime(observer, &key, sent_at))
    }

    /// Sets a TTL at every running voter, which makes that voter take readings of the other voters' clocks.
    fn refresh_clock_readings(&mut self) {
        for node in self.voters.clone() {
            if self.world.is_responsive(node) {
                assert_eq!(self.answer(node, "SET session 1 PX 100000"), Answer::Ok);
            }
        }
    }
}

/// Whether a lock has lasted its TTL, apart from the rounding of clock readings to milliseconds.
fn lasts_full_ttl(lifetime: Duration) -> bool {
    lifetime + 3 * MS >= LOCK_TTL
}

/// Whether a lock was granted, and has expired neither early nor more than 200 ms late.
fn lasts_exact_ttl(lifetime: Option<Duration>) -> bool {
    lifetime.is_some_and(|it| lasts_full_ttl(it) && it < LOCK_TTL + 200 * MS)
}

/// Returns (is partitioned, index into `voters`) for both layouts and the first `voter_count` voters. Index 0 is the
/// primary, and the others are backups.
fn cases(voter_count: usize) -> impl Iterator<Item = (bool, usize)> {
    let with_each_voter =
        move |is_partitioned: bool| (0..voter_count).map(move |index| (is_partitioned, index));
    [false, true].into_iter().flat_map(with_each_voter)
}

/// A voter's syncs stop completing, and a client there keeps writing. A read at that voter must then succeed within a
/// second. Its value must also be final: after the disk has recovered, no write that timed out may take effect.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_voter_with_a_hung_disk_serves_reads_after_a_write_has_timed_out() {
    for (is_partitioned, voter_index) in cases(2) {
        let mut cluster = TimingCluster::new(is_partitioned);
        let node = cluster.voters[voter_index];
        cluster.answer(node, "SET key old");
        cluster.advance(SECOND);
        cluster.hung_node = Some(node);
        // The first writes can still succeed, because the other voters decide them. If the hung voter is the primary
        // (index 0), one of the later writes must time out.
        let mut written = (0..200).map(|it| cluster.request(node, &format!("SET key {it}")));
        assert!(written.any(|it| matches!(it, ClientReply::Unknown)) || voter_index > 0);
        let read = cluster.send(node, "GET key");
        let (ClientReply::Answer(value_read, _), waited) = cluster.await_reply(read) else {
            panic!("{:?} {is_partitioned} {voter_index}", cluster.await_reply(read))
        };
        assert!(waited < SECOND, "{waited:?}");
        cluster.hung_node = None;
        cluster.answer(cluster.voters[2], "SET other 1");
        cluster.advance(3 * SECOND);
        (0..4).for_each(|node| assert_eq!(cluster.answer(node, "GET key"), value_read));
    }
}

/// One voter's clock is an hour fast, from the start or after a jump while the cluster is idle. Then another voter goes
/// down, and locks must still last exactly their TTL. No command has set a TTL before, so the voters must have noticed
/// the fast clock by themselves.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_clock_that_was_outvoted_stays_so_while_another_voter_is_down() {
    for (is_partitioned, voter_index) in cases(2) {
        for jumps in [false, true] {
            let error = if jumps { 0 } else { HOUR_MILLISECONDS };
            let fast = TimingCluster::new(is_partitioned).voters[voter_index];
            let mut cluster = TimingCluster::with_plan(is_partitioned, 3, "lan", |plan| {
                plan.wrong_clock = Some((fast, error))
            });
            cluster.world.plan.wrong_clock = Some((fast, HOUR_MILLISECONDS));
            cluster.advance(5 * SECOND);
            let others = Vec::from_iter(cluster.voters.iter().copied().filter(|it| *it != fast));
            // A rolling restart of the two voters whose clocks are correct. The second time, the remaining one has
            // itself just restarted.
            for (down, correct) in [(others[0], others[1]), (others[1], others[0])] {
                cluster.act(Act::Crash(down));
                cluster.advance(3 * SECOND);
                for node in [correct, fast, cluster.non_voter] {
                    let lifetime = cluster.measure_lock(node, correct);
                    assert!(
                        lasts_exact_ttl(lifetime),
                        "{lifetime:?} {is_partitioned} {voter_index} {jumps}"
                    );
                    cluster.answer(node, "SET session 1 EX 47");
                    assert_eq!(cluster.answer(correct, "TTL session"), Answer::Integer(47));
                }
                cluster.act(Act::Restart(down));
                cluster.advance(5 * SECOND);
            }
        }
    }
}

/// A voter must not rely on an outdated finding that another voter's clock is wrong.
///
/// 1. The clock of `fast` is 10 s ahead, and the other two voters outvote it.
/// 2. The third voter goes down, and then the clock of `fast` is corrected.
/// 3. A pause leaves the clock of `slow` 10 s behind, so `fast` is again 10 s ahead of it.
///
/// This looks like step 1, but now `slow` has the wrong clock. It has seen the offset change in between, and so must no
/// longer trust its own clock over that of `fast`. Otherwise it would grant a short lock.
#[test]
fn an_outvoted_clock_counts_again_once_the_offset_has_changed() {
    let mut cluster = TimingCluster::new(false);
    let [slow, fast, down] = cluster.voters[..] else { unreachable!() };
    cluster.world.plan.wrong_clock = Some((fast, 10_000));
    cluster.advance(5 * SECOND);
    cluster.act(Act::Crash(down));
    cluster.advance(3 * SECOND);
    assert!(lasts_exact_ttl(cluster.measure_lock(slow, fast)));
    cluster.world.plan.wrong_clock = Some((fast, 0));
    cluster.advance(5 * SECOND);
    assert!(lasts_exact_ttl(cluster.measure_lock(slow, fast)));
    cluster.pause_machine(slow, 10 * SECOND);
    cluster.advance(3 * SECOND);
    let sent_at = cluster.world.now();
    assert_eq!(cluster.answer(slow, "SET lock held NX PX 2000"), Answer::Ok);
    cluster.act(Act::Restart(down));
    assert!(lasts_full_ttl(cluster.measure_lifetime(fast, "lock", sent_at)));
}

/// A voter's virtual machine is paused, which leaves its clocks behind, and then it gets a request for a lock. In some
/// cases `down_count` other voters are down, so that it is part of a bare majority. That first lock may be refused or
/// end in `UNKNOWN`, but must not expire early if it is granted. A later lock must be granted.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_paused_machine_grants_no_short_lock() {
    for (is_partitioned, voter_index) in cases(2) {
        for (voters, pause_milliseconds, down_count) in
            [(3, 1_200, 0), (3, 12_000, 1), (5, 200, 0), (5, 1_200, 2)]
        {
            let mut cluster = TimingCluster::with_plan(is_partitioned, voters, "lan", |_| ());
            let (paused, other) = (cluster.voters[voter_index], cluster.voters[1 - voter_index]);
            let down = cluster.voters.split_off(voters - down_count);
            down.iter().for_each(|node| cluster.act(Act::Crash(*node)));
            cluster.advance(3 * SECOND);
            cluster.refresh_clock_readings();
            cluster.pause_machine(paused, pause_milliseconds * MS);
            let sent_at = cluster.world.now();
            let first_reply = cluster.request(paused, "SET lock held NX PX 2000");
            // Keys expire by the majority's clocks. Restart the stopped voters, so that the correct clocks are a
            // majority again and a short lock does expire early.
            down.iter().for_each(|node| cluster.act(Act::Restart(*node)));
            let lifetime = cluster.measure_lifetime(other, "lock", sent_at);
            let case = format!(
                "{is_partitioned} {voter_index} {voters} {pause_milliseconds}: {first_reply} {lifetime:?}"
            );
            assert!(
                lasts_full_ttl(lifetime) || !matches!(first_reply, ClientReply::Answer(..)),
                "{case}"
            );
            cluster.advance(3 * SECOND);
            assert!(lasts_exact_ttl(cluster.measure_lock(paused, other)), "{case}");
        }
    }
}

/// Each voter in turn is paused, and then the non-voter forwards a request for a lock. If the request reaches the voter
/// that was paused, that voter counts the TTL from its lagging clock, so the lock would be short. The client must then
/// not get `OK`, either from that voter or from another one that answers a retry.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_forwarded_lock_is_not_short_after_a_pause() {
    for (is_partitioned, voter_index) in cases(3) {
        let mut cluster = TimingCluster::new(is_partitioned);
        let (paused, other) = (cluster.voters[voter_index], cluster.voters[(voter_index + 1) % 3]);
        cluster.refresh_clock_readings();
        cluster.pause_machine(paused, 1_200 * MS);
        let lifetime = cluster.measure_lock(cluster.non_voter, other);
        assert!(lifetime.is_none_or(lasts_full_ttl), "{lifetime:?} {is_partitioned} {voter_index}");
    }
}

/// Five commands reach a voter right after a pause of its virtual machine. The two that set a TTL end in `UNKNOWN`,
/// because their TTLs started from the lagging clock.
#[test]
fn only_a_write_that_sets_a_ttl_fails_after_a_pause() {
    let mut cluster = TimingCluster::new(false);
    let node = cluster.voters[0];
    cluster.refresh_clock_readings();
    cluster.pause_machine(node, 1_200 * MS);
    // `refresh_clock_readings` has created `session`, so the `SET … NX` changes nothing and sets no TTL.
    let lines = ["SET a 1 EX 9", "SET b 1", "SET session 2 NX EX 9", "TTL session", "EXPIRE b 9"];
    let tokens = lines.map(|line| cluster.send(node, line));
    let is_unknown =
        tokens.map(|token| matches!(cluster.await_reply(token).0, ClientReply::Unknown));
    assert_eq!(is_unknown, [true, false, false, false, true]);
}

/// A voter crashes at each stage of a forwarded lock request, in steps of 250 µs. Another voter completes the request,
/// or returns its stored reply.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_forwarded_lock_survives_its_voter() {
    for (is_partitioned, voter_index) in cases(3) {
        let mut cluster = TimingCluster::new(is_partitioned);
        for delay in (0..5).map(|it| it * 250 * Duration::from_micros(1)) {
            cluster.refresh_clock_readings();
            let token = cluster
                .send(cluster.non_voter, &format!("SET {} held NX PX 9000", delay.as_micros()));
            cluster.advance(delay);
            cluster.act(Act::Crash(cluster.voters[voter_index]));
            let (reply, _) = cluster.await_reply(token);
            assert!(
                matches!(reply, ClientReply::Answer(Answer::Ok, _)),
                "{reply} {is_partitioned} {voter_index}"
            );
            cluster.act(Act::Restart(cluster.voters[voter_index]));
            cluster.advance(3 * SECOND);
        }
    }
}

/// Before a voter replies to a command that sets a TTL, it checks that it has not counted the TTL
/// from too early a time. It uses clock readings that travel with its proposal. This test compares latency and message
/// counts with those of voters that trust their own clocks.
///
/// The count depends on which backups a busy primary asks, and it chooses them anew only every 128 slots. So each
/// sample has enough writes for several such choices.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn confirming_the_start_of_a_ttl_costs_no_time_and_few_messages() {
    for (voters, profile) in [(3, "lan"), (5, "lan"), (3, "wifi")] {
        let [without_check, with_check] =
            [InjectedBug::TrustsOwnClocks, InjectedBug::No].map(|bug| {
                let mut cluster = TimingCluster::with_plan(false, voters, profile, |plan| {
                    plan.injected_bug = bug
                });
                cluster.refresh_clock_readings();
                [cluster.voters[0], cluster.voters[1], cluster.non_voter].map(|node| {
                    cluster.world.reset_tally();
                    let mut waits = Vec::from_iter((0..1_200).map(|_| {
                        let token = cluster.send(node, "SET session 1 EX 9");
                        let (_, latency) = cluster.await_reply(token);
                        latency.as_secs_f64()
                    }));
                    waits.sort_by(f64::total_cmp);
                    let messages = cluster.world.tally().total().messages;
                    let (median, total) = (waits[waits.len() / 2], waits.iter().sum::<f64>());
                    [median, total, messages as f64]
                })
            });
        // Divide the median latency, the total latency and the message count by their values without the check, for a client
        // at the primary, at a backup and at the non-voter.
        let ratios = [0, 1, 2].map(|node| {
            [0, 1, 2].map(|figure| with_check[node][figure] / without_check[node][figure])
        });
        for (node, [median, total, messages]) in ratios.into_iter().enumerate() {
            // Among 5 voters, a backup that proposes needs an extra reading from another backup, and so more messages.
            // The non-voter's requests get the same higher limit.
            let messages_max = if voters == 5 && node > 0 { 1.25 } else { 1.05 };
            assert!(median.max(total) < 1.05 && messages < messages_max, "{profile} {ratios:.3?}");
        }
    }
}

/// On narrow links, clock readings are slow and queue behind large values. A voter must not mistake that delay for a
/// pause of its machine.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn locks_are_granted_beside_large_values_and_a_slow_voter() {
    for is_partitioned in [false, true] {
        let mut cluster = TimingCluster::with_plan(is_partitioned, 3, "narrow", |_| ());
        cluster.world.network.set_delay(cluster.voters[2], 150 * MS);
        let mut tokens = Vec::new();
        for round in 0..12 {
            if round == 6 {
                cluster.act(Act::Crash(cluster.voters[1]));
                cluster.advance(5 * SECOND);
            }
            let nodes = [cluster.voters[0], cluster.voters[2], cluster.non_voter];
            if round % 2 == 0 {
                let value = char::from(b'a' + round).to_string().repeat(1_000_000);
                let line = format!("SET picture {value} EX 9");
                tokens.push(cluster.send(nodes[usize::from(round) / 2 % 3], &line));
            }
            cluster.advance(300 * MS);
            tokens.extend(nodes.map(|node| cluster.send(node, "SET session 1 EX 9")));
            cluster.advance(700 * MS);
            // Wait for all replies before the voter crashes in the next round.
            if round == 5 {
                tokens.iter().for_each(|token| _ = cluster.await_reply(*token));
            }
        }
        for (reply, waited) in tokens.into_iter().map(|it| cluster.await_reply(it)) {
            assert!(
                matches!(reply, ClientReply::Answer(Answer::Ok, _)),
                "{reply} after {waited:?}"
            );
        }
    }
}

/// The whole network is down for 7 s. Before and during that, clients at every node send more writes than a voter
/// proposes at once. Each must be answered in time, and applied at most once.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_write_in_doubt_is_answered_before_its_client_repeats_it() {
    for is_partitioned in [false, true] {
        for detection in [FAILURE_DETECTION_DELAY, 8 * SECOND] {
            let mut cluster = TimingCluster::new(is_partitioned);
            cluster.world.plan.detection = detection;
            let mut tokens = Vec::new();
            for round in 0..40 {
                tokens.extend((0..4).map(|node| cluster.send(node, "INCRBY count 1")));
                cluster.advance(if round < 4 { MS / 4 } else { 10 * MS });
                if round == 3 {
                    // Every node is on a side of its own.
                    cluster.world.partition_network(&[0, 1, 2, 3]);
                }
            }
            cluster.advance(7 * SECOND);
            cluster.world.partition_network(&[0; 4]);
            let replies = Vec::from_iter(tokens.into_iter().map(|it| cluster.await_reply(it)));
            // A late refusal is harmless: the write had no effect, so the client may safely have repeated it.
            let is_late = |(reply, latency): &(ClientReply, Duration)| {
                !matches!(reply, ClientReply::Refused(_)) && *latency > REPLY_TIME_MAX
            };
            let late = replies.iter().enumerate().filter(|(_, timed_reply)| is_late(timed_reply));
            // The requests went to the four nodes in turn, so this pairs each late reply with its node.
            let late = Vec::from_iter(late.map(|(index, timed_reply)| (index % 4, timed_reply)));
            assert!(
                late.is_empty(),
                "{is_partitioned} {detection:?} {:?}: {late:?}",
                cluster.voters
            );
            let count = |test: fn(&ClientReply) -> bool| {
                replies.iter().filter(|(reply, _)| test(reply)).count()
            };
            let done = count(|it| matches!(it, ClientReply::Answer(..)));
            let unknown = count(|it| matches!(it, ClientReply::Unknown));
            cluster.advance(5 * SECOND);
            // Once a request at a node has succeeded, that node's earlier writes that ended in `UNKNOWN` can no longer
            // take effect. So after one request at each of the four nodes, the fifth must read the final total.
            let totals = [0, 1, 2, 3, 0].map(|node| cluster.answer(node, "INCRBY count 0"));
            cluster.advance(5 * SECOND);
            let Answer::Integer(total) = cluster.answer(0, "INCRBY count 0") else {
                unreachable!()
            };
            assert!(unknown > 0 && (done..=done + unknown).contains(&(total as usize)));
            assert_eq!(totals[4], Answer::Integer(total));
        }
    }
}

/// Each write has its own timeout of 4.5 s, even if it shares a log entry with writes that have waited longer.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_write_is_not_given_up_with_an_older_one() {
    for is_partitioned in [false, true] {
        let mut cluster = TimingCluster::new(is_partitioned);
        let node = cluster.voters[0];
        cluster.world.plan.detection = 20 * SECOND;
        // Every node is on a side of its own.
        cluster.world.partition_network(&[0, 1, 2, 3]);
        let tokens = Vec::from_iter((0..60).map(|_| {
            cluster.advance(20 * MS);
            cluster.send(node, "INCRBY count 1")
        }));
        for (reply, waited) in tokens.into_iter().map(|it| cluster.await_reply(it)) {
            assert!((4_500 * MS..REPLY_TIME_MAX).contains(&waited), "{reply} {waited:?}");
        }
    }
}

/// The round trip of 4.8 s exceeds the usual timeout of a write, and the write must succeed nevertheless.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_write_over_slow_links_gets_more_time() {
    for is_partitioned in [false, true] {
        let mut cluster = TimingCluster::new(is_partitioned);
        cluster.world.plan.detection = 60 * SECOND;
        cluster.world.network.set_delay(cluster.non_voter, 2_400 * MS);
        cluster.advance(40 * SECOND);
        let token = cluster.send(cluster.non_voter, "INCRBY count 1");
        let (reply, waited) = cluster.await_reply(token);
        assert!(
            matches!(reply, ClientReply::Answer(..)) && waited > 4_700 * MS,
            "{reply} {waited:?}"
        );
    }
}
