//! A pipelined log shares its messages among writes, as one that decides a slot at a time does.

use std::process::Command;

use serde_json::Value;

/// The bounds are 15 % above the figures of a log without a pipeline.
#[test]
fn strong_writes_on_a_lossy_link_share_their_messages() {
    for (nodes, messages_max) in [("3", 3.9), ("5", 7.1)] {
        let mut compare = Command::new(env!("CARGO_BIN_EXE_quorumor"));
        compare.args(["compare", "--simulate", "--profiles", "lossy", "--consistency", "strong"]);
        let done = compare.args(["--nodes", nodes, "--json", "-"]).output().expect("a start");
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        let report: Value = serde_json::from_slice(&done.stdout).expect("a report");
        let runs = report["runs"].as_array().expect("runs");
        assert!(!runs.is_empty());
        for run in runs {
            let messages = run["messages_per_write"].as_f64().expect("a number");
            assert!(messages <= messages_max, "{messages} messages per write with {nodes} nodes");
        }
    }
}
