//! Scripted tests of strong mode in both layouts: wrong and stopped clocks, hung disks, and reply times.

use std::collections::BTreeMap;
use std::time::Duration;

use super::happening::{Happening, Incident};
use super::plan::{Act, Plan, Settings, StrongSettings, Wires};
use super::requests::{Command, Told};
use super::rig::DETECTION;
use super::setup::Setup;
use super::world::{World, number_of};
use crate::protocol::cluster::layout::Layout;
use crate::protocol::config::Durability;
use crate::protocol::model::level::{LEVEL_0_9, LEVEL_MAX};
use crate::protocol::operation::{Answer, Mode};
use crate::protocol::profile::Profile;
use crate::protocol::time::Time;
use crate::protocol::wire::outcome::Token;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const HOUR_MILLISECONDS: i64 = 3_600_000;

/// The time within which a client with redis-py's default timeout needs its reply, less a margin.
const REPLY_TIME_MAX: Duration = Duration::from_millis(4_800);

/// A cluster in strong mode, with one node more than it has voters.
struct Lan {
    world: World,
    /// The voters, with the primary first.
    voters: Vec<usize>,
    /// The non-voter, which forwards or routes its requests.
    outsider: usize,
    /// The node whose syncs never complete.
    hung: Option<usize>,
    asked: Vec<Time>,
    replies: BTreeMap<Token, (Told, Duration)>,
}

impl Lan {
    fn new(is_partitioned: bool) -> Self {
        Self::with(is_partitioned, 3, "lan", |_| ())
    }

    fn with(
        is_partitioned: bool,
        voters: usize,
        profile: &str,
        change: impl FnOnce(&mut Setup),
    ) -> Self {
        let strong = StrongSettings { starts: true, voters, is_judged: false };
        let settings = Settings {
            roster: true,
            durability: Durability::Always,
            strong: (!is_partitioned).then_some(strong),
            ..Settings::default()
        };
        let wires = Wires::Profile(Box::new(Profile::builtin(profile).unwrap()));
        let plan = Plan::idle("timing", 1, voters + 1, settings, wires);
        let plan = Plan { detection: DETECTION, ..plan };
        let mut setup = Setup {
            layout: is_partitioned.then(|| Layout::new(1, voters).unwrap()),
            flag: is_partitioned.then_some(Mode::Strong),
            has_startup: true,
            orders_some_reads: false,
            sync_time_max: MS / 2,
            wrong_clock: Some((0, 0)),
            ..Setup::plain(&plan)
        };
        change(&mut setup);
        let world = World::with_setup(plan, setup, false);
        let (asked, replies) = Default::default();
        let mut lan = Self { world, voters: Vec::new(), outsider: 0, hung: None, asked, replies };
        lan.pass(15 * SECOND);
        assert_eq!(lan.world.unrest(), None);
        let voting = Vec::from_iter(lan.world.placed_replicas().filter(|it| it.2.has_vote()));
        let primary = voting[0].2.strong_status().primary.map(number_of);
        lan.voters = voting.iter().map(|it| it.0).collect();
        lan.voters.sort_by_key(|it| Some(*it) != primary);
        assert_eq!(lan.voters.len(), voters);
        lan.outsider = (0..).find(|it| !lan.voters.contains(it)).unwrap();
        lan
    }

    fn pass(&mut self, time: Duration) {
        let end = self.world.now() + time;
        while self.step(end) {}
    }

    fn step(&mut self, end: Time) -> bool {
        match self.world.next_incident(end) {
            None => return false,
            Some(Incident::Plain(Happening::Synced { node, .. })) if self.hung == Some(node) => {}
            Some(incident) => self.world.perform_incident(incident),
        }
        self.collect();
        true
    }

    fn collect(&mut self) {
        for (token, told) in std::mem::take(&mut self.world.effects.told) {
            self.replies
                .insert(token, (told, self.world.now().since(self.asked[token.0 as usize])));
        }
    }

    fn act(&mut self, act: Act) {
        self.world.perform(Happening::Act(act));
    }

    fn send(&mut self, node: usize, line: &str) -> Token {
        let token = Token(self.asked.len() as u64);
        self.asked.push(self.world.now());
        self.world.with_host(node, |it| it.submit(vec![(token, Command::new(line.split(' ')))]));
        self.collect();
        token
    }

    /// Waits for a reply, and returns it with its latency.
    fn reply(&mut self, token: Token) -> (Told, Duration) {
        let end = self.world.now() + 40 * SECOND;
        while !self.replies.contains_key(&token) {
            assert!(self.step(end), "no reply{}", self.world.describe_replicas());
        }
        self.replies[&token].clone()
    }

    fn ask(&mut self, node: usize, line: &str) -> Told {
        let token = self.send(node, line);
        self.reply(token).0
    }

    #[track_caller]
    fn answer(&mut self, node: usize, line: &str) -> Answer {
        match self.ask(node, line) {
            Told::Answer(answer, _) => answer,
            other => panic!("{line} at {node}: {other}{}", self.world.describe_replicas()),
        }
    }

    /// Pauses a node with all its clocks.
    fn pause_machine(&mut self, node: usize, time: Duration) {
        self.pass(10 * MS);
        self.world.setup.virtual_machine = Some(node);
        self.act(Act::Pause(node));
        self.pass(time);
        self.act(Act::Resume(node));
        self.pass(Duration::ZERO);
    }

    /// How long after `since` the key is gone, to within 50 ms, as a node sees it.
    fn lifetime(&mut self, node: usize, key: &str, since: Time) -> Duration {
        while !matches!(self.ask(node, &format!("GET {key}")), Told::Answer(Answer::Nil, _)) {
            self.pass(50 * MS);
        }
        self.world.now().since(since)
    }

    /// Takes a lock of 2 s. If it is granted, returns how long it lasts.
    fn lock(&mut self, node: usize, observer: usize) -> Option<Duration> {
        let (asked, key) = (self.world.now(), format!("lock{}", self.asked.len()));
        let told = self.ask(node, &format!("SET {key} held NX PX 2000"));
        matches!(told, Told::Answer(Answer::Ok, _)).then(|| self.lifetime(observer, &key, asked))
    }

    /// Sets a TTL at every running voter, which makes it read the other voters' clocks.
    fn set_ttls(&mut self) {
        for node in self.voters.clone() {
            if self.world.is_responsive(node) {
                assert_eq!(self.answer(node, "SET session 1 PX 100000"), Answer::Ok);
            }
        }
    }
}

fn is_whole(lifetime: Duration) -> bool {
    lifetime + 3 * MS >= 2 * SECOND
}

fn is_exact(lifetime: Option<Duration>) -> bool {
    lifetime.is_some_and(|it| is_whole(it) && it < 2_200 * MS)
}

/// Returns (is partitioned, index into `voters`) for both layouts and the first `roles` voters.
fn cases(roles: usize) -> impl Iterator<Item = (bool, usize)> {
    [false, true].into_iter().flat_map(move |layout| (0..roles).map(move |role| (layout, role)))
}

#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_voter_with_a_hung_disk_serves_reads_after_an_unknown() {
    for (is_partitioned, role) in cases(2) {
        let mut lan = Lan::new(is_partitioned);
        let node = lan.voters[role];
        lan.answer(node, "SET key old");
        lan.pass(SECOND);
        lan.hung = Some(node);
        // The other voters can still decide the first writes.
        let mut written = (0..200).map(|it| lan.ask(node, &format!("SET key {it}")));
        assert!(written.any(|it| matches!(it, Told::Unknown)) || role > 0);
        let read = lan.send(node, "GET key");
        let (Told::Answer(settled, _), waited) = lan.reply(read) else {
            panic!("{:?} {is_partitioned} {role}", lan.reply(read))
        };
        assert!(waited < SECOND, "{waited:?}");
        lan.hung = None;
        lan.answer(lan.voters[2], "SET other 1");
        lan.pass(3 * SECOND);
        (0..4).for_each(|at| assert_eq!(lan.answer(at, "GET key"), settled));
    }
}

/// The clock is ahead from the start, or jumps while the cluster is idle. No command has read the clocks before.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_clock_that_was_outvoted_stays_so_while_another_voter_is_down() {
    for (is_partitioned, role) in cases(2) {
        for jumps in [false, true] {
            let error = if jumps { 0 } else { HOUR_MILLISECONDS };
            let fast = Lan::new(is_partitioned).voters[role];
            let mut lan =
                Lan::with(is_partitioned, 3, "lan", |it| it.wrong_clock = Some((fast, error)));
            lan.world.setup.wrong_clock = Some((fast, HOUR_MILLISECONDS));
            lan.pass(5 * SECOND);
            let others = Vec::from_iter(lan.voters.iter().copied().filter(|it| *it != fast));
            // A rolling restart: the second time, the right clock is that of a voter that has restarted.
            for (down, right) in [(others[0], others[1]), (others[1], others[0])] {
                lan.act(Act::Crash(down));
                lan.pass(3 * SECOND);
                for node in [right, fast, lan.outsider] {
                    let lifetime = lan.lock(node, right);
                    assert!(is_exact(lifetime), "{lifetime:?} {is_partitioned} {role} {jumps}");
                    lan.answer(node, "SET session 1 EX 47");
                    assert_eq!(lan.answer(right, "TTL session"), Answer::Integer(47));
                }
                lan.act(Act::Restart(down));
                lan.pass(5 * SECOND);
            }
        }
    }
}

/// The fast clock is corrected, and the other one then falls behind by the same amount. Only their changing offset
/// reveals that.
#[test]
fn an_outvoted_clock_counts_again_once_the_offset_has_changed() {
    let mut lan = Lan::new(false);
    let [slow, fast, down] = lan.voters[..] else { unreachable!() };
    lan.world.setup.wrong_clock = Some((fast, 10_000));
    lan.pass(5 * SECOND);
    lan.act(Act::Crash(down));
    lan.pass(3 * SECOND);
    assert!(is_exact(lan.lock(slow, fast)));
    lan.world.setup.wrong_clock = Some((fast, 0));
    lan.pass(5 * SECOND);
    assert!(is_exact(lan.lock(slow, fast)));
    lan.pause_machine(slow, 10 * SECOND);
    lan.pass(3 * SECOND);
    let asked = lan.world.now();
    assert_eq!(lan.answer(slow, "SET lock held NX PX 2000"), Answer::Ok);
    lan.act(Act::Restart(down));
    assert!(is_whole(lan.lifetime(fast, "lock", asked)));
}

/// The first lock may be refused or end in `UNKNOWN`, but must never expire early. Later ones are granted.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_paused_machine_grants_no_short_lock() {
    for (is_partitioned, role) in cases(2) {
        for (voters, pause, down) in [(3, 1_200, 0), (3, 12_000, 1), (5, 200, 0), (5, 1_200, 2)] {
            let mut lan = Lan::with(is_partitioned, voters, "lan", |_| ());
            let (paused, other) = (lan.voters[role], lan.voters[1 - role]);
            let down = lan.voters.split_off(voters - down);
            down.iter().for_each(|node| lan.act(Act::Crash(*node)));
            lan.pass(3 * SECOND);
            lan.set_ttls();
            lan.pause_machine(paused, pause * MS);
            let asked = lan.world.now();
            let first = lan.ask(paused, "SET lock held NX PX 2000");
            // The log's time catches up with the right clocks.
            down.iter().for_each(|node| lan.act(Act::Restart(*node)));
            let lifetime = lan.lifetime(other, "lock", asked);
            let case = format!("{is_partitioned} {role} {voters} {pause}: {first} {lifetime:?}");
            assert!(is_whole(lifetime) || !matches!(first, Told::Answer(..)), "{case}");
            lan.pass(3 * SECOND);
            assert!(is_exact(lan.lock(paused, other)), "{case}");
        }
    }
}

/// Whichever voter gets the request first, a second voter that answers its retry must not grant a short lock.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_forwarded_lock_is_not_short_after_a_pause() {
    for (is_partitioned, role) in cases(3) {
        let mut lan = Lan::new(is_partitioned);
        let (paused, other) = (lan.voters[role], lan.voters[(role + 1) % 3]);
        lan.set_ttls();
        lan.pause_machine(paused, 1_200 * MS);
        let lifetime = lan.lock(lan.outsider, other);
        assert!(lifetime.is_none_or(is_whole), "{lifetime:?} {is_partitioned} {role}");
    }
}

#[test]
fn only_a_write_that_sets_a_ttl_fails_after_a_pause() {
    let mut lan = Lan::new(false);
    let node = lan.voters[0];
    lan.set_ttls();
    lan.pause_machine(node, 1_200 * MS);
    let lines = ["SET a 1 EX 9", "SET b 1", "SET session 2 NX EX 9", "TTL session", "EXPIRE b 9"];
    let tokens = lines.map(|line| lan.send(node, line));
    let is_unknown = tokens.map(|token| matches!(lan.reply(token).0, Told::Unknown));
    assert_eq!(is_unknown, [true, false, false, false, true]);
}

/// A voter crashes at each stage of a forwarded lock request. Another voter completes it, or returns its stored reply.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_forwarded_lock_survives_its_voter() {
    for (is_partitioned, role) in cases(3) {
        let mut lan = Lan::new(is_partitioned);
        for delay in (0..5).map(|it| it * 250 * Duration::from_micros(1)) {
            lan.set_ttls();
            let token =
                lan.send(lan.outsider, &format!("SET {} held NX PX 9000", delay.as_micros()));
            lan.pass(delay);
            lan.act(Act::Crash(lan.voters[role]));
            let (told, _) = lan.reply(token);
            assert!(matches!(told, Told::Answer(Answer::Ok, _)), "{told} {is_partitioned} {role}");
            lan.act(Act::Restart(lan.voters[role]));
            lan.pass(3 * SECOND);
        }
    }
}

/// The baseline is level 28, the behaviour of 0.9.0, which reads no clocks along with a proposal.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn the_check_of_a_ttl_costs_no_time_and_few_messages() {
    for (voters, profile) in [(3, "lan"), (5, "lan"), (3, "wifi")] {
        let [before, after] = [LEVEL_0_9, LEVEL_MAX].map(|level| {
            let mut lan = Lan::with(false, voters, profile, |it| it.level = level);
            lan.set_ttls();
            [lan.voters[0], lan.voters[1], lan.outsider].map(|node| {
                lan.world.reset_tally();
                let mut waits = Vec::from_iter((0..300).map(|_| {
                    let token = lan.send(node, "SET session 1 EX 9");
                    lan.reply(token).1.as_secs_f64()
                }));
                waits.sort_by(f64::total_cmp);
                let messages = lan.world.tally().kinds().map(|it| it.1.messages).sum::<u64>();
                [waits[150], waits.iter().sum(), messages as f64]
            })
        });
        let ratios = [0, 1, 2].map(|node| [0, 1, 2].map(|it| after[node][it] / before[node][it]));
        for (node, [median, total, messages]) in ratios.into_iter().enumerate() {
            // A backup among 5 voters needs one reading from another backup.
            let messages_max = if voters == 5 && node > 0 { 1.25 } else { 1.05 };
            assert!(median.max(total) < 1.05 && messages < messages_max, "{profile} {ratios:.3?}");
        }
    }
}

/// Clock readings are then slow, and queue behind values. That must not be mistaken for a pause.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn locks_are_granted_beside_large_values_and_a_slow_voter() {
    for is_partitioned in [false, true] {
        let mut lan = Lan::with(is_partitioned, 3, "narrow", |_| ());
        lan.world.network.set_delay(lan.voters[2], 150 * MS);
        let mut tokens = Vec::new();
        for round in 0..12 {
            if round == 6 {
                lan.act(Act::Crash(lan.voters[1]));
                lan.pass(5 * SECOND);
            }
            let nodes = [lan.voters[0], lan.voters[2], lan.outsider];
            if round % 2 == 0 {
                let value = char::from(b'a' + round).to_string().repeat(1_000_000);
                let line = format!("SET picture {value} EX 9");
                tokens.push(lan.send(nodes[usize::from(round) / 2 % 3], &line));
            }
            lan.pass(300 * MS);
            tokens.extend(nodes.map(|node| lan.send(node, "SET session 1 EX 9")));
            lan.pass(700 * MS);
            if round == 5 {
                tokens.iter().for_each(|token| _ = lan.reply(*token));
            }
        }
        for (told, waited) in tokens.into_iter().map(|it| lan.reply(it)) {
            assert!(matches!(told, Told::Answer(Answer::Ok, _)), "{told} after {waited:?}");
        }
    }
}

/// The whole network is down for 7 s. Before and during that, clients at every node send more writes than a voter
/// proposes at once.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_write_in_doubt_is_answered_before_its_client_repeats_it() {
    for is_partitioned in [false, true] {
        for detection in [DETECTION, 8 * SECOND] {
            let mut lan = Lan::new(is_partitioned);
            lan.world.plan.detection = detection;
            let mut tokens = Vec::new();
            for round in 0..40 {
                tokens.extend((0..4).map(|node| lan.send(node, "INCRBY count 1")));
                lan.pass(if round < 4 { MS / 4 } else { 10 * MS });
                if round == 3 {
                    lan.world.set_places(&[0, 1, 2, 3]);
                }
            }
            lan.pass(7 * SECOND);
            lan.world.set_places(&[0; 4]);
            let replies = Vec::from_iter(tokens.into_iter().map(|it| lan.reply(it)));
            // A write that was refused without effect may be repeated.
            let is_late =
                |it: &(Told, Duration)| !matches!(it.0, Told::Refused(_)) && it.1 > REPLY_TIME_MAX;
            let late = replies.iter().enumerate().filter(|(_, it)| is_late(it));
            let late = Vec::from_iter(late.map(|(at, it)| (at % 4, it)));
            assert!(late.is_empty(), "{is_partitioned} {detection:?} {:?}: {late:?}", lan.voters);
            let count = |test: fn(&Told) -> bool| replies.iter().filter(|it| test(&it.0)).count();
            let done = count(|it| matches!(it, Told::Answer(..)));
            let unknown = count(|it| matches!(it, Told::Unknown));
            lan.pass(5 * SECOND);
            let totals = [0, 1, 2, 3, 0].map(|node| lan.answer(node, "INCRBY count 0"));
            lan.pass(5 * SECOND);
            let Answer::Integer(total) = lan.answer(0, "INCRBY count 0") else { unreachable!() };
            assert!(unknown > 0 && (done..=done + unknown).contains(&(total as usize)));
            assert_eq!(totals[4], Answer::Integer(total));
        }
    }
}

/// Each write has its own timeout, even if it shares a log entry with writes that have waited longer.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_write_is_not_given_up_with_an_older_one() {
    for is_partitioned in [false, true] {
        let mut lan = Lan::new(is_partitioned);
        let node = lan.voters[0];
        lan.world.plan.detection = 20 * SECOND;
        lan.world.set_places(&[0, 1, 2, 3]);
        let tokens = Vec::from_iter((0..60).map(|_| {
            lan.pass(20 * MS);
            lan.send(node, "INCRBY count 1")
        }));
        for (told, waited) in tokens.into_iter().map(|it| lan.reply(it)) {
            assert!((4_500 * MS..REPLY_TIME_MAX).contains(&waited), "{told} {waited:?}");
        }
    }
}

#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_write_over_slow_links_gets_more_time() {
    for is_partitioned in [false, true] {
        let mut lan = Lan::new(is_partitioned);
        lan.world.plan.detection = 60 * SECOND;
        lan.world.network.set_delay(lan.outsider, 2_400 * MS);
        lan.pass(40 * SECOND);
        let token = lan.send(lan.outsider, "INCRBY count 1");
        let (told, waited) = lan.reply(token);
        assert!(matches!(told, Told::Answer(..)) && waited > 4_700 * MS, "{told} {waited:?}");
    }
}
