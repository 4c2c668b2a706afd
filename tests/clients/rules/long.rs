//! A command that runs for seconds delays other clients, but is no failure.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::common::{Client, NodeProcess, Reply};
use crate::harness::Setup;

/// The CPU time of the long command at each voter: more than the failure detector waits.
const LONG: Duration = Duration::from_secs(3);

#[test]
fn a_long_command_fails_no_member_and_no_other_write() {
    for is_partitioned in [false, true] {
        let fleet = Setup { is_partitioned, is_strong: true }.start(4, &[]);
        let mut client = fleet.nodes[0].client();
        assert_eq!(client.ask(&["SETRANGE", "{k}bits", "4000000", "x"]), Reply::Integer(4_000_001));
        let sample = (0..3).map(|_| count_bits(&mut client, 20)).min().unwrap();
        let is_done = AtomicBool::new(false);
        let counted: usize = thread::scope(|scope| {
            let writers = fleet.nodes.iter().map(|node| scope.spawn(|| count(node, &is_done)));
            let writers = Vec::from_iter(writers);
            let long = scope.spawn(|| {
                count_bits(&mut client, 20 * LONG.div_duration_f32(sample).ceil() as usize)
            });
            let result = long.join();
            is_done.store(true, Ordering::Relaxed);
            result.unwrap();
            writers.into_iter().map(|it| it.join().unwrap()).sum()
        });
        for node in &fleet.nodes {
            assert_eq!(node.ask(&["GET", "{k}count"]).text(), counted.to_string());
            assert!(!node.output().contains("is down"), "{}", node.output());
        }
    }
}

/// Runs a transaction that writes, so that every voter executes all of it. Returns how long that took.
fn count_bits(client: &mut Client, times: usize) -> Duration {
    let counts = "BITCOUNT {k}bits\r\n".repeat(times);
    client.send(format!("MULTI\r\n{counts}SET {{k}}done 1\r\n").as_bytes());
    (0..times + 2).for_each(|_| drop(client.reply().unwrap()));
    let began = Instant::now();
    let reply = client.ask(&["EXEC"]);
    assert!(matches!(&reply, Reply::List(all) if all.len() == times + 1), "{reply:?}");
    began.elapsed()
}

/// Increments a key of the same shard until `is_done`, and returns how often.
fn count(node: &NodeProcess, is_done: &AtomicBool) -> usize {
    let (mut client, mut count) = (node.client(), 0);
    while count == 0 || !is_done.load(Ordering::Relaxed) {
        let reply = client.ask(&["INCR", "{k}count"]);
        assert!(matches!(reply, Reply::Integer(_)), "{}: {reply:?}", node.name());
        count += 1;
        thread::sleep(Duration::from_millis(20));
    }
    count
}
