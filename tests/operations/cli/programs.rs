//! `compare --program`, with the example node and faulty variants of it.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

use super::questions::column;
use super::{file, refuses, run};
use crate::common::needs::require;
use crate::common::{eventually, quorumor, succeed};

const EXAMPLE: &str = include_str!("../../../examples/gossip_node.py");

/// Runs a node's source, and returns the exit code, the report and the messages on one line.
fn measure(source: &str, flags: &str) -> (Option<i32>, Value, String) {
    require("python3");
    let folder = tempfile::tempdir().expect("a folder");
    file(&folder, "node.py", source, 0o600);
    let mut command = quorumor();
    command.args(["compare", "--runs=1", "--json=-", "--program=node.py"]);
    let done = command.args(flags.split(' ')).current_dir(&folder).output().expect("a start");
    eventually("the nodes to end", || (processes_in(folder.path()) == 0).then_some(()));
    let said =
        String::from_utf8_lossy(&done.stderr).split_whitespace().collect::<Vec<_>>().join(" ");
    (done.status.code(), serde_json::from_slice(&done.stdout).unwrap_or_default(), said)
}

fn processes_in(folder: &Path) -> usize {
    let all = fs::read_dir("/proc").expect("Linux").flatten();
    all.filter(|it| fs::read_link(it.path().join("cwd")).is_ok_and(|it| it == folder)).count()
}

/// The example, in which n1 executes a statement before it replies to a kind of request.
fn with_fault(kind: &str, statement: &str) -> String {
    let reply = "        if \"msg_id\" in body:";
    EXAMPLE.replace(
        reply,
        &format!(
            "        if (self.name, kind) == ('n1', '{kind}'):\n            {statement}\n{reply}"
        ),
    )
}

#[test]
fn flooding_takes_the_hops_and_the_messages_of_its_graph() {
    let (code, report, said) =
        measure(EXAMPLE, "--profiles glomers --nodes 6 --topology line,grid --writes 40");
    assert_eq!((code, column(&report, "/converged")), (Some(0), vec![40.0; 4]), "{said}");
    // A busy machine can only add to the times.
    let worst = column(&report, "/converge_from_issue_ms/max");
    assert!(worst[0] >= 500.0 && worst[1] >= 300.0, "{worst:?}");
    // Each node tells all its neighbours but one, and the writer all.
    assert_eq!(column(&report, "/messages_per_write")[..2], [5.0, 9.0]);
    assert_eq!(column(&report, "/keys"), [40.0; 4]);
    assert!(said.contains("at most the resolution") && said.contains("QUIC resends"), "{said}");

    let folder = tempfile::tempdir().expect("a folder");
    let json = file(&folder, "a.json", &report.to_string().replace("node.py", "<u>"), 0o600);
    let page = run(&["report", &json, "--html=-"]).stdout;
    assert!(page.contains("<h1>How does your protocol") && !page.contains("<u>"), "{page}");
    let renamed = file(&folder, "b.json", &report.to_string(), 0o600);
    assert!(run(&["report", &json, &renamed]).stdout.contains("6 nodes: node.py, line"));
}

#[test]
fn flooding_loses_values_until_the_exercise_adds_anti_entropy() {
    for flags in ["--profiles split --writes 150", "--nodes 5 --loss 30% --writes 50"] {
        let (code, report, said) = measure(EXAMPLE, &format!("{flags} --deadline 1s"));
        assert!(code == Some(5) && column(&report, "/unfinished")[0] > 0.0, "{said}");
        assert!(said.contains("and is missing at n"), "{said}");
    }
    let page = include_str!("../../../docs/teaching.md");
    let solution = page.split_once("```python\n").unwrap().1.split("```").next().unwrap();
    let repaired = EXAMPLE.split("if __name__").next().unwrap().to_owned() + solution;
    let (code, report, said) = measure(&repaired, "--profiles split --writes 150 --deadline 30s");
    assert_eq!((code, column(&report, "/converged")), (Some(0), vec![150.0; 2]), "{said}");
}

#[test]
fn wrong_values_are_reported_with_an_example() {
    for (kind, statement, words) in [
        (
            "read",
            "reply['messages'].append('7')",
            "n1 returned \"7\", which had not been broadcast",
        ),
        ("read", "self.values.discard(3)", "is missing at n1."),
        ("broadcast", "reply.update(type='error', code=11, text='busy')", "at n1 got {"),
        ("broadcast", "return", "at n1 got no reply"),
        ("read", "reply['messages'].append(-1)", "1 node diverged"),
    ] {
        let (code, _, said) = measure(
            &with_fault(kind, statement),
            "--profiles lan --nodes 2 --writes 20 --deadline 1s",
        );
        assert!(code == Some(5) && said.contains(words), "{statement}: {said}");
    }
}

#[test]
fn a_broken_node_is_named_with_its_line_and_its_standard_error() {
    for (kind, statement, words) in [
        ("broadcast", "1 / 0", ["n1 ended early", "ZeroDivisionError"]),
        (
            "topology",
            "print('\\x1bhello')",
            [
                "n1 printed a line that is no message",
                "Line 2 of its output, the last: \\u{1b}hello",
            ],
        ),
        (
            "read",
            "print('stuck', file=sys.stderr); self.lock.acquire()",
            ["n1 did not answer", "ends with: stuck"],
        ),
        (
            "read",
            "reply['values'] = reply.pop('messages')",
            ["n1 answered read", "a list named messages"],
        ),
        (
            "read",
            "while True: self.send('n0', {'type': 'tick'}); threading.Event().wait(0.02)",
            ["n1 is overloaded", "lower --rate"],
        ),
        ("init", "return print('{half', end='', flush=True)", ["without a newline", "{half"]),
        ("init", "reply['type'] = 'ok'", ["n1 answered init", "init_ok"]),
        ("read", "self.send('seq-kv', {})", ["n1 sent a message", "no services"]),
        ("read", "while True: print('x' * 999, end='')", ["n1 printed a line of over", "xxx..."]),
        ("read", "while True: self.send('n1', ['x' * 9999])", ["n1 floods the network", "xxx..."]),
    ] {
        // A busy machine takes seconds to fill the network, and the node must not time out first.
        let deadline = if words[0].contains("floods") { "30s" } else { "1s" };
        let (code, _, said) = measure(
            &with_fault(kind, statement),
            &format!("--profiles lan --nodes 2 --writes 20 --deadline {deadline}"),
        );
        assert!(code == Some(1) && words.iter().all(|it| said.contains(it)), "{statement}: {said}");
    }
}

/// `serde_json` parses the string under this key as JSON, and must not start its count of the depth again there.
#[test]
fn a_reply_that_nests_json_in_strings_is_an_error() {
    let nest = r#"nested = '0'
for _ in range(250):
    text = nested.replace('\\', '\\u005c').replace('"', '\\u0022')
    nested = '[' * 100 + '{"$serde_json::private::RawValue":"' + text + '"}' + ']' * 100
input()
print('{"src":"n0","dest":"c0","body":' + nested + '}', flush=True)
input()
"#;
    let (code, _, said) = measure(nest, "--profiles lan --nodes 2 --writes 20");
    assert!(code == Some(1) && said.contains("no message"), "{code:?}: {said}");
}

#[test]
fn programs_alone_are_judged_and_get_theory_only_for_a_graph_that_they_follow() {
    let flags =
        "--profiles wan --nodes 5 --writes 10 --topology tree4 --fail-if messages_per_write>4";
    let direct = EXAMPLE
        .replace("in self.topology.get(self.name, [])", "in self.topology.keys() - {self.name}");
    for (source, follows) in
        [(EXAMPLE, true), (&direct.replace("if new and", "if sender[0] == 'c' and"), false)]
    {
        let (code, report, said) = measure(source, &format!("{flags} --loss 0%"));
        assert!(code == Some(0) && column(&report, "/messages_per_write")[1] > 4.0, "{said}");
        let has_theory = |run: usize| report["runs"][run]["hops_p50_ms"].is_number();
        assert_eq!((has_theory(0), has_theory(1)), (follows, true), "{said}");
        assert!(said.contains("broadcasts plus reads"), "{said}");
    }
    let (code, report, said) =
        measure(EXAMPLE, "--profiles lan --nodes 2 --writes 5 --topology total --fail-if p50>0");
    assert_eq!((code, report["crossed"].as_array().map(Vec::len)), (Some(5), Some(1)), "{said}");
}

#[test]
fn a_condition_on_bytes_also_judges_quorumor() {
    // Quorumor sends a value of 100 bytes, and the program a body of about 35.
    let (code, report, said) =
        measure(EXAMPLE, "--nodes 2 --writes 5 --fail-if bytes_per_write>100");
    assert_eq!((code, report["crossed"].as_array().map(Vec::len)), (Some(5), Some(1)), "{said}");
    assert!(!report["crossed"].to_string().contains("node.py"), "{said}");
    // The links of `glomers` take 100 ms, and a busy machine can only add to that.
    let delay = |name: &str| report["runs"][1][name].as_f64();
    assert!(delay("delay_planned_ms") == Some(100.0) && delay("delay_measured_ms") > Some(99.0));
}

/// The baseline has another load than today's default, and only the fields of a 0.5.0 report.
#[test]
fn a_baseline_of_0_5_0_sets_the_load() {
    let released: Value =
        serde_json::from_str(include_str!("../../fixtures/compare-0.5.0.json")).unwrap();
    let (_, mut report, said) = measure(EXAMPLE, "--nodes 2 --rate 100 --writes 100");
    for run in report["runs"].as_array_mut().expect(&said) {
        run.as_object_mut().unwrap().retain(|key, _| released["runs"][0].get(key).is_some());
    }
    let folder = tempfile::tempdir().expect("a folder");
    let baseline = file(&folder, "old.json", &report.to_string(), 0o600);
    let (code, report, said) = measure(
        EXAMPLE,
        &format!("--nodes 2 --baseline {baseline} --fail-if messages_per_write>1x"),
    );
    assert_eq!((code, column(&report, "/writes")), (Some(0), vec![100.0; 2]), "{said}");
}

#[test]
fn a_failing_program_leaves_the_others_to_run_from_any_path() {
    require("python3");
    let folder = tempfile::tempdir().expect("a folder");
    let programs = [
        "exit 3".to_owned(),
        file(&folder, "Ann's node.py", &format!("#!/no/python\n{EXAMPLE}"), 0o600),
        file(&folder, "bo b", &format!("#!/usr/bin/env python3\r\n{EXAMPLE}"), 0o600),
    ];
    let mut arguments =
        vec!["compare", "--json=-", "--runs=2", "--nodes=2", "--writes=5", "--profiles=lan"];
    arguments.extend(programs.iter().flat_map(|it| ["--program", it]));
    let done = quorumor().args(arguments).output().expect("a start");
    let said = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.code() == Some(1) && said.matches("exit status: 3").count() <= 1, "{said}");
    let report: Value = serde_json::from_slice(&done.stdout).expect("a report");
    assert_eq!(column(&report, "/converged"), [5.0; 6], "{said}");
    assert!(report["notes"].to_string().contains("Failed: exit 3: n"), "{report}");
}

#[test]
fn a_challenge_gives_every_program_a_line_and_fixes_its_own_load() {
    let arguments =
        ["compare", "--challenge=3a", "--csv=-", "--program=exit 3", "--program=echo hi; cat"];
    let done = quorumor().args(arguments).output().expect("a start");
    let csv = String::from_utf8_lossy(&done.stdout);
    let lines: Vec<_> = csv.lines().collect();
    assert_eq!((done.status.code(), lines.len()), (Some(1), 3), "{csv}");
    assert!(lines[1].starts_with("exit 3,error,") && lines[1].contains("ended early"), "{csv}");
    assert!(
        lines[2].starts_with("echo hi; cat,error,") && lines[2].contains("no message"),
        "{csv}"
    );

    refuses(&["compare", "--challenge=3d"], 2, &["--program"]);
    refuses(&["compare", "--challenge=4", "--program=x"], 2, &["3a, 3b"]);
    refuses(&["compare", "--challenge=3d", "--program=x", "--rate=5"], 2, &["--rate"]);
    refuses(
        &["compare", "--challenge=3d", "--program=x", "--topology=line,grid"],
        2,
        &["one --topology"],
    );
}

#[test]
fn no_process_outlives_the_command() {
    for signal in ["-INT", "-KILL"] {
        let folder = tempfile::tempdir().expect("a folder");
        let mut command = quorumor();
        command.args(["compare", "--deadline=1m", "--program=trap '' TERM; sleep 200 & sleep 200"]);
        let mut child =
            command.current_dir(&folder).stdout(Stdio::null()).spawn().expect("a start");
        eventually("the nodes", || (processes_in(folder.path()) > 10).then_some(()));
        succeed(Command::new("kill").args([signal, &child.id().to_string()]));
        assert!(!child.wait().expect("an end").success());
        eventually("the nodes to end", || (processes_in(folder.path()) == 0).then_some(()));
    }
}

/// As on Windows, there is no `python3`.
#[test]
fn a_script_runs_by_the_name_that_python_has() {
    require("python3");
    let folder = tempfile::tempdir().expect("a folder");
    let python = succeed(Command::new("python3").args(["-c", "import sys; print(sys.executable)"]));
    std::os::unix::fs::symlink(python.trim_end(), folder.path().join("python")).expect("a link");
    file(&folder, "node.py", &EXAMPLE.replacen("#!", "#", 1), 0o600);
    let line = "compare --runs=1 --nodes=2 --writes=5 --program=node.py";
    succeed(quorumor().args(line.split(' ')).env("PATH", folder.path()).current_dir(&folder));
}
