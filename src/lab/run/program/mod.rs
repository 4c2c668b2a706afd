//! Measures a node program that the user wrote, for `compare --program` and `compare --challenge`.
//!
//! The program speaks the protocol of Maelstrom, the test harness of Gossip Glomers: one JSON message per line, on its
//! standard input and output. Clients `broadcast` values to a node, and `read` all values that a node has. The nodes
//! pass the values on to each other.
//!
//! - `command` and `processes` start one process per node, and `network` carries all messages between them.
//! - `clients` has the clients of `--program`. `readings` turns their replies into the per-write records that every
//!   other run has.
//! - `challenge` has the clients of `--challenge`. `envelope` finds the lines that Maelstrom would reject.
//! - `requests` matches replies with the requests of both kinds of client.

mod challenge;
mod clients;
mod command;
mod envelope;
mod network;
mod processes;
mod readings;
mod requests;

use crate::lab::plan::challenge::Challenge;
use crate::lab::plan::point::Point;
use crate::lab::results::challenge::{Grade, History};
use crate::lab::results::run::Run;
use crate::protocol::profile::topology::Topology;
use clients::Clients;
use network::Network;
use processes::Processes;

/// The longest output line accepted from a node. The limit grows with the writes, since a read returns all of them.
const LINE_BYTES_BASE: usize = 1 << 20;
const LINE_BYTES_PER_WRITE: usize = 32;

/// Performs run number `run`. Dropping the future kills the processes.
pub(crate) async fn measure(program: &str, point: &Point, run: usize) -> Result<Run, String> {
    let nodes = point.nodes;
    let mut processes = start_processes(program, nodes, point.writes)?;
    match Clients::run(point, run, Network::new(&mut processes, nodes, point.run_seed(run))).await {
        Ok(run) => Ok(run),
        Err(failure) => Err(processes.explain(failure).await),
    }
}

/// Performs and grades the runs of a challenge, each with new processes. Dropping the future kills them.
pub(crate) async fn grade(
    program: &str,
    challenge: &Challenge,
    topology: Topology,
    seed: u64,
) -> Grade {
    let mut grade =
        Grade::of(challenge, program, run_challenge_once(program, challenge, topology, seed).await);
    // The run with partitions takes place only if the first run finished, and so has figures.
    if let Some(second) = challenge.run_with_partitions().filter(|_| grade.figures.is_some()) {
        grade.add_run_with_partitions(run_challenge_once(program, &second, topology, seed).await);
    }
    grade
}

/// Performs one run of a challenge on new processes. An error says what a node did wrong.
async fn run_challenge_once(
    program: &str,
    challenge: &Challenge,
    topology: Topology,
    seed: u64,
) -> Result<History, String> {
    let operations = challenge.rate as usize * challenge.load_duration.as_secs() as usize;
    let mut processes = start_processes(program, challenge.nodes, operations)?;
    let network = Network::new(&mut processes, challenge.nodes, seed);
    match challenge::run(challenge, topology, seed, network).await {
        Ok(history) => Ok(history),
        Err(failure) => Err(processes.explain(failure).await),
    }
}

fn start_processes(program: &str, nodes: usize, writes: usize) -> Result<Processes, String> {
    Processes::start(
        &command::shell_command(program),
        nodes,
        LINE_BYTES_BASE + LINE_BYTES_PER_WRITE * writes,
    )
    .map_err(|error| format!("cannot start {nodes} processes: {error}"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_lite::future::block_on;

    use super::*;
    use crate::lab::results::challenge::GradeOutcome;

    #[test]
    #[ignore = "needs Python, so tests/full runs it"]
    fn flooding_passes_a_short_challenge_unless_links_are_cut() {
        let example = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/gossip_node.py");
        let grade = |name: &str, load| {
            let (load, recovery) = (Duration::from_secs(load), Duration::from_secs(2));
            let challenge = Challenge {
                load_duration: load,
                pause_before_final_read: recovery,
                nodes: 5,
                rate: 40,
                ..name.parse().unwrap()
            };
            block_on(grade(example, &challenge, Topology::Line, 1))
        };
        // The second run of 3e has partitions, and the example never resends what they drop.
        let (connected, cut) = (grade("3b", 1), grade("3e", 3));
        assert_eq!(
            (connected.verdict, cut.verdict),
            (GradeOutcome::Pass, GradeOutcome::Fail),
            "{connected:?} {cut:?}"
        );
        let figures = connected.figures.unwrap();
        // Each value crosses the 4 edges of the line once.
        assert_eq!(figures.messages, 4 * figures.broadcasts as u64);
        assert!(cut.figures.unwrap().lost == 0 && cut.lost_with_partitions > Some(0), "{cut:?}");
        assert!(connected.warnings.is_empty(), "{connected:?}");
    }

    #[test]
    #[ignore = "needs Python, so tests/full runs it"]
    fn a_malformed_or_misaddressed_reply_fails_a_challenge() {
        let folder = tempfile::tempdir().unwrap();
        let (file, time) = (folder.path().join("node.py"), Duration::from_secs(1));
        let challenge = Challenge {
            load_duration: time,
            pause_before_final_read: time,
            .."3a".parse().unwrap()
        };
        for (old, new, reason) in [
            ("\"src\": self.name, ", "", "has no src"),
            ("send(sender, reply)", "send('c9', reply)", "went to c9"),
            ("flush=True", "end='\\n\\n', flush=True", "an empty line"),
            ("\"dest\": to", "\"msg_id\": 1, \"dest\": to", "msg_id beside the body"),
        ] {
            let example = include_str!("../../../../examples/gossip_node.py");
            std::fs::write(&file, example.replace(old, new)).unwrap();
            let grade = block_on(grade(file.to_str().unwrap(), &challenge, Topology::Line, 1));
            assert!(
                grade.verdict == GradeOutcome::Fail && format!("{grade:?}").contains(reason),
                "{grade:?}"
            );
        }
    }
}
