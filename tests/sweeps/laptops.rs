//! `quorumor simulate --scenario laptops`. The library's tests run its seeds.

use std::process::Command;

fn simulate(flags: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorumor"));
    let output = command
        .args(["simulate", "--scenario", "laptops"])
        .args(flags.split(' '))
        .output()
        .expect("the program starts");
    let text = String::from_utf8(output.stdout).expect("the output is text");
    assert!(output.status.success(), "{text}");
    text
}

#[test]
fn a_run_reports_its_exact_keys_and_is_replayed_from_its_seed() {
    let report: serde_json::Value = serde_json::from_str(&simulate("--json")).unwrap();
    let (keys, trace) = (&report["runs"][0]["keys_exact"], simulate("--trace"));
    assert!(trace.contains(&format!("compared exactly: {keys} of {keys} keys (100%)")), "{trace}");
    assert!(trace.contains("switch to strong"));
    assert_eq!(trace, simulate("--seed 1 --nodes 5 --trace"));
}
