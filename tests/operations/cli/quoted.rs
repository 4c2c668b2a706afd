//! The deterministic output that the manual quotes is what the program prints.

use crate::common::needs::tool;
use crate::common::{PROGRAM, quorumor, quoted, succeed};

/// What a command shows on a terminal, where `compare` prints its short tables.
fn on_terminal(arguments: &str) -> String {
    let command = format!("stty cols 80 rows 50; \"$PROGRAM\" {arguments} 2>/dev/null");
    let mut script = tool("script");
    script.args(["-qec", &command, "/dev/null"]).env("PROGRAM", PROGRAM).env("SHELL", "/bin/sh");
    String::from_utf8_lossy(&script.output().expect("a start").stdout).replace('\r', "")
}

#[test]
fn the_readme_has_the_simulated_table() {
    let flags = "--simulate --profiles lan --short";
    // A terminal implies `--short`.
    let printed = on_terminal("compare --quick --simulate --profiles lan");
    assert!(printed.contains(&quoted("README.md", flags)), "README.md should quote:\n{printed}");
}

#[test]
fn the_reference_has_the_overwrites_that_each_clock_loses() {
    let page = include_str!("../../../docs/compare.md").split_once("### Clocks").unwrap().1;
    let flags = page.lines().find_map(|line| line.strip_prefix("quorumor compare ")).unwrap();
    let report = super::questions::compare(flags);
    let [lamport, hybrid] = [0, 1].map(|run| &report["runs"][run]["inversions"]);
    let sentence = format!("wins {} of {} overwrites", lamport["older_won"], lamport["overwrites"]);
    assert!(page.contains(&sentence) && hybrid["older_won"] == 0, "{lamport}, {hybrid}");
}

#[test]
fn a_run_has_the_listed_fields_in_their_order() {
    let json =
        succeed(quorumor().args("compare --simulate --writes 5 --runs 1 --json -".split(' ')));
    let mut rest = json.split_once("\"runs\": [").unwrap().1;
    for field in quoted("docs/compare.md", "## JSON and CSV").split_whitespace() {
        rest = rest
            .split_once(&format!("\"{field}\":"))
            .unwrap_or_else(|| panic!("{field}: {json}"))
            .1;
    }
}
