//! Tests of Redis commands and scripts that run through the log.

use super::*;
use crate::protocol::command::context::Context;
use crate::protocol::command::parse::{Call, OwnedArguments};
use crate::protocol::command::script::Script;
use crate::protocol::command::task::Task;
use crate::protocol::model::database::Database;
use crate::protocol::strong::event::Submission;
use crate::protocol::wire::declaration::Dialect;

impl Cluster {
    /// Runs Redis commands that arrive together at a node, and returns their answers. In each line, `|` separates the
    /// arguments.
    pub(super) fn run_pipeline(
        &mut self,
        node: usize,
        database: i64,
        lines: &[&str],
    ) -> Vec<Answer> {
        let (mut output, first) = (Output::default(), 1000 + self.serial);
        let context =
            Context { database: Database::try_from(database).unwrap(), ..Context::default() };
        let moment = Moment { wall: self.wall(node), seed: 1 };
        for (token, line) in (first..).zip(lines) {
            let owned: OwnedArguments = line.split('|').map(str::as_bytes).collect();
            let arguments = owned.arguments();
            let script =
                line.starts_with("eval").then(|| Script::compile(arguments.at(1)).unwrap());
            let step = Call::new(arguments).unwrap().step(moment.wall, script.as_ref());
            let (task, shard) =
                (Task::new(context, step.unwrap().unwrap()), self.shards[node].as_mut().unwrap());
            let outcome =
                shard.submit(self.now, Submission::new(Token(token), &task, moment), &mut output);
            output.outcomes.extend(outcome.map(|it| (Token(token), it)));
            self.serial += 1;
        }
        self.process_output(node, output);
        let answer = |(token, line)| match self.await_reply(Token(token)) {
            Outcome { answer: Ok(answer), .. } => answer,
            Outcome { answer: Err(failure @ Failure::ScriptConflict(_)), .. } => {
                Answer::Misread(failure.to_string().into())
            }
            other => panic!("{line}: {other:?}"),
        };
        (first..).zip(lines).map(answer).collect()
    }

    /// Runs one Redis command, such as `set|key|value`, in database 0.
    pub(super) fn run_command(&mut self, node: usize, line: &str) -> Answer {
        self.run_in_database(node, 0, line)
    }

    pub(super) fn run_in_database(&mut self, node: usize, database: i64, line: &str) -> Answer {
        self.run_pipeline(node, database, &[line]).remove(0)
    }
}

/// Forty calls of two 8 KB scripts would add 320 KB to the journal if each carried its own code.
#[test]
fn calls_that_share_an_entry_share_their_script() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "n", "0");
    let mut rng = fastrand::Rng::with_seed(1);
    let scripts = [1, 100].map(|step| {
        let noise: String = (0..8_000).map(|_| rng.alphanumeric()).collect();
        format!("eval|local noise = '{noise}' return redis.call('incrby', 'n', {step})|0")
    });
    let lines: Vec<_> = (0..40).map(|index| &scripts[index % 2][..]).collect();
    let journal_bytes = |cluster: &Cluster| cluster.disks[0].iter().map(Vec::len).sum::<usize>();
    let before = journal_bytes(&cluster);
    assert_eq!(cluster.run_pipeline(1, 0, &lines).last(), Some(&Answer::Integer(2_020)));
    cluster.converge();
    assert!(journal_bytes(&cluster) - before < 100_000, "{}", journal_bytes(&cluster) - before);
}

/// The two large writes fill the log slot, so the second call of the script moves to a later slot. It must still find
/// the script's code there, although only the first call carried it.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_call_that_waits_for_another_slot_keeps_its_script() {
    let mut cluster = Cluster::new(1, |config| (config.starts_strong, config.voters) = (true, 1));
    cluster.write(0, "a", "1");
    let increment = "eval|return redis.call('incr', 'a')|0";
    let answers = cluster.run_pipeline(
        0,
        0,
        &[increment, "setrange|b|40000000|v", "setrange|c|40000000|v", increment],
    );
    assert_eq!([&answers[0], &answers[3]], [&Answer::Integer(2), &Answer::Integer(3)]);
}

/// A member's *dialect* is its platform and a fingerprint of how its build runs scripts. While fingerprints differ,
/// voters could compute different results, so scripts that write are refused.
///
/// The third member gets a build with another fingerprint, and is then stopped, which does not end the refusals.
/// Finally it gets a build with the others' fingerprint.
#[test]
fn members_whose_scripts_may_differ_refuse_those_that_write() {
    let mut fleet = super::operator_tests::Fleet::new(3, Some(Mode::Strong));
    let restart_with_build = |cluster: &mut Cluster, node: usize, platform: &str, fingerprint| {
        let dialect = Box::leak(Box::new(Dialect { platform: platform.to_owned(), fingerprint }));
        cluster.launches.get_mut(&node).unwrap().dialect = Some(dialect);
        cluster.restart(node);
        cluster.advance(Duration::from_secs(5));
    };
    let (cluster, script) = (&mut fleet.cluster, "eval|return redis.call('incr', 'n')|0");
    restart_with_build(cluster, 0, "linux x86_64", 1);
    restart_with_build(cluster, 1, "linux aarch64", 1);
    assert_eq!(cluster.run_command(0, script), Answer::Integer(1));
    restart_with_build(cluster, 2, "windows x86_64", 2);
    cluster.stop(2);
    cluster.restart(1);
    cluster.advance(Duration::from_secs(5));
    for node in [0, 1] {
        // `Misread` is an error reply.
        let Answer::Misread(text) = cluster.run_command(node, script) else {
            panic!("the script was run")
        };
        assert!(String::from_utf8_lossy(&text).contains("(windows x86_64) may compute"));
        assert_eq!(
            cluster.run_command(node, "eval_ro|return redis.call('get', 'n')|0"),
            Answer::bulk("1")
        );
    }
    restart_with_build(cluster, 2, "windows x86_64", 1);
    assert_eq!(cluster.run_command(2, script), Answer::Integer(2));
}

/// A read of a key with a TTL goes through the log only shortly before the key expires. This holds at the primary, a
/// backup and a non-voter, even after the log has been idle.
#[test]
fn a_read_takes_a_slot_only_near_the_end_of_a_ttl() {
    let mut cluster = Cluster::new(4, strong_with_voters::<3>);
    // Without this, the nodes have no clocks.
    cluster.clock_offsets = vec![0; 4];
    cluster.advance(Duration::from_secs(3));
    let applied_slots =
        |cluster: &Cluster| cluster.shards.iter().flatten().map(|it| it.ledger().slot).max();
    for node in 0..4 {
        assert_eq!(cluster.run_command(node, "set|session|v|px|30000"), Answer::Ok);
        cluster.advance(Duration::from_secs(20));
        let before = applied_slots(&cluster);
        let answers = cluster.run_pipeline(node, 0, &["get|session", "exists|session"]);
        assert_eq!(
            (answers, applied_slots(&cluster)),
            (vec![Answer::bulk("v"), Answer::Integer(1)], before)
        );
        let Answer::Integer(millis_left) = cluster.run_command(node, "pttl|session") else {
            panic!()
        };
        assert!((9_000..=10_000).contains(&millis_left), "{millis_left}");

        cluster.advance(Duration::from_millis(millis_left.unsigned_abs() - 200));
        assert_eq!(cluster.run_command(node, "get|session"), Answer::bulk("v"));
        cluster.advance(Duration::from_millis(250));
        assert_eq!(cluster.run_command(node, "get|session"), Answer::Nil);
        cluster.advance(Duration::from_millis(100));
        let before = applied_slots(&cluster);
        assert_eq!(
            (cluster.run_command(node, "get|session"), applied_slots(&cluster)),
            (Answer::Nil, before)
        );
    }
}
