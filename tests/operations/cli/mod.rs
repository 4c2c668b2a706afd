//! What the program says when it is used wrongly, or when the world is not as it should be: a clear
//! error that says what to do next, and the exit code that scripts rely on.

mod experiments;
mod explaining;
mod history;
mod honesty;
mod import;
mod lecture;
mod pages;
mod peak;
mod programs;
mod questions;
mod quoted;
mod removal;
mod report;
mod theory;
mod workloads;

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use crate::common::needs::strace;
use crate::common::{self, Finished, NodeProcess, cluster, eventually, finish, quorumor, succeed};

fn run(arguments: &[&str]) -> Finished {
    // A peer that gets as far as its data directory makes it where it is started.
    let folder = tempfile::tempdir().expect("a temporary folder");
    finish(quorumor().args(arguments).current_dir(folder.path()))
}

/// The program ends with this code and says each of these words on standard error.
fn refuses(arguments: &[&str], code: i32, words: &[&str]) {
    let finished = run(arguments);
    let said = &finished.stderr;
    assert_eq!(finished.status.code(), Some(code), "{arguments:?}: {said}");
    assert!(finished.stdout.is_empty(), "{arguments:?}: {}", finished.stdout);
    for word in words {
        assert!(said.contains(word), "{arguments:?} does not say {word:?}: {said}");
    }
}

fn file(folder: &tempfile::TempDir, name: &str, text: &str, mode: u32) -> String {
    let path: PathBuf = folder.path().join(name);
    fs::write(&path, text).expect("a file of ours");
    fs::set_permissions(&path, fs::Permissions::from_mode(mode)).expect("a file of ours");
    path.display().to_string()
}

#[test]
fn help_and_version_go_to_standard_output() {
    for arguments in [&["--help"][..], &["node", "--help"], &["compare", "--help"], &["--version"]]
    {
        let finished = run(arguments);
        assert!(finished.status.success() && finished.stderr.is_empty(), "{arguments:?}");
        assert!(finished.stdout.contains("quorumor"), "{arguments:?}");
    }
}

#[test]
fn unknown_words_are_refused_with_what_is_known() {
    refuses(&["nodes"], 2, &["nodes", "node"]);
    refuses(&["node", "--strategy", "shove"], 2, &["push-pull"]);
    refuses(&["node", "--interval", "0s"], 2, &["at least 1ms"]);
    refuses(&["node", "--peer", "a b"], 2, &["commas"]);
    refuses(&["node", "--fanout", "0"], 2, &["at least 1"]);
    refuses(&["node", "--profile", "moon"], 2, &["moon", "lan"]);
    refuses(&["compare", "--profiles", "moon"], 2, &["moon", "lan"]);
    refuses(&["compare", "--nodes", "0"], 2, &["--nodes"]);
    refuses(&["compare", "--fail-if", "p99>fast"], 2, &["p99>fast"]);
}

#[test]
fn modes_and_voters_are_named_when_they_are_wrong() {
    refuses(&["node", "--consistency", "weak"], 2, &["eventual or strong"]);
    refuses(&["node", "--voters", "11"], 2, &["1 to 9"]);
    refuses(&["mode", "strong", "--without", " "], 2, &["name a member"]);
    refuses(&["mode", "eventual", "--without", "ada"], 2, &["quorumor retire ada"]);
    refuses(&["mode", "strong", "--http", "127.0.0.1:1"], 3, &["no node is listening"]);
}

#[test]
fn a_file_with_a_mistake_is_named_with_its_place() {
    let folder = tempfile::tempdir().expect("a folder");
    let config = file(&folder, "node.toml", "name = 'ada'\nstratgy = 'push'\n", 0o644);
    refuses(&["node", "--config", &config], 2, &["node.toml", "stratgy", "strategy"]);
    let profile = file(&folder, "links.toml", "description = 'x'\nlatencyy = '1ms'\n", 0o644);
    refuses(&["node", "--profile", &profile], 2, &["links.toml", "latencyy"]);
    refuses(&["node", "--config", "/nowhere.toml"], 2, &["/nowhere.toml", "No such file"]);
}

#[test]
fn a_secret_is_private_and_never_written_over() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("secret").display().to_string();
    assert!(run(&["keygen", &path]).status.success());
    let mode = fs::metadata(&path).expect("written").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    refuses(&["keygen", &path], 1, &[&path, "exists"]);

    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("ours");
    let node = ["node", "--listen", "127.0.0.1:0", "--secret-file"];
    refuses(&[&node[..], &[&path]].concat(), 7, &[&path, "chmod"]);
    refuses(&[&node[..], &["/nowhere"]].concat(), 7, &["/nowhere"]);
    let rubbish = file(&folder, "rubbish", "hello\n", 0o600);
    refuses(&[&node[..], &[&rubbish]].concat(), 7, &[&rubbish]);
    let password = file(&folder, "password", "hunter2\n", 0o644);
    refuses(&["node", "--requirepass-file", &password], 7, &[&password, "chmod"]);
    let empty = file(&folder, "empty", "\n", 0o600);
    refuses(&["node", "--requirepass-file", &empty], 2, &[&empty, "empty"]);
}

#[test]
fn other_machines_need_a_secret() {
    refuses(&["node", "--listen", "0.0.0.0:0"], 1, &["secret", "quorumor keygen", "--secret-file"]);
}

#[test]
fn a_taken_address_is_named_with_the_flag_that_changes_it() {
    let udp = UdpSocket::bind("127.0.0.1:0").expect("a port");
    let taken = udp.local_addr().expect("bound").to_string();
    refuses(&["node", "--listen", &taken], 1, &[&taken, "in use"]);
    let tcp = TcpListener::bind("127.0.0.1:0").expect("a port");
    let taken = tcp.local_addr().expect("bound").to_string();
    let node = ["node", "--listen", "127.0.0.1:0"];
    refuses(&[&node[..], &["--resp", &taken]].concat(), 1, &[&taken, "--resp"]);
    let other = ["--resp", "127.0.0.1:0", "--http", &taken];
    refuses(&[&node[..], &other].concat(), 1, &[&taken, "--http"]);
}

#[test]
fn status_says_that_nobody_answers() {
    let tcp = TcpListener::bind("127.0.0.1:0").expect("a port");
    let free = tcp.local_addr().expect("bound").to_string();
    drop(tcp);
    refuses(&["status", &free], 3, &[&free, "--http"]);
}

/// An empty variable is as good as none.
#[test]
fn an_empty_list_of_peers_is_none() {
    let node = ["node", "--peer", "", "--listen", "0.0.0.0:0"];
    refuses(&node, 1, &["quorumor keygen"]);
    let finished =
        finish(quorumor().args(["node", "--listen", "0.0.0.0:0"]).env("QUORUMOR_PEER", ""));
    assert!(finished.stderr.contains("quorumor keygen"), "{}", finished.stderr);
}

/// Strong mode is measured with more nodes than there are voters.
#[test]
fn members_that_do_not_vote_are_compared_as_well() {
    let finished = run(&[
        "compare",
        "--consistency=strong",
        "--profiles=loopback",
        "--nodes=7",
        "--writes=20",
        "--runs=1",
    ]);
    assert_eq!(finished.status.code(), Some(0), "{}", finished.stderr);
    let row = finished.stdout.lines().find(|line| line.contains(" strong ")).expect("a row");
    assert!(row.contains(" 7 ") && row.contains(" ok "), "{row}");
}

/// In virtual time as well it shows what each mode gives up while the primary is lost, and while the cluster is split.
#[test]
fn both_modes_are_compared_through_failures() {
    let folder = tempfile::tempdir().expect("a folder");
    let report = folder.path().join("report.json");
    let finished = run(&[
        "compare",
        "--simulate",
        "--consistency=eventual,strong",
        "--strategies=push-pull",
        "--profiles=primary,split",
        "--nodes=3",
        "--runs=1",
        "--json",
        report.to_str().expect("a path"),
    ]);
    assert_eq!(finished.status.code(), Some(0), "{}", finished.stderr);
    let report = std::fs::read(report).expect("the report");
    let report: serde_json::Value = serde_json::from_slice(&report).expect("JSON");
    let runs = report["runs"].as_array().expect("runs");
    assert_eq!(runs.len(), 4);
    for run in runs {
        let is_strong = run["consistency"] == "strong";
        let conflicts = run["conflicts"].as_u64().expect("a number");
        let available = run["available_percent"].as_f64().expect("a number");
        assert_eq!((conflicts == 0, available < 100.0), (is_strong, is_strong), "{run}");
        assert_eq!((run["lost"].as_u64(), run["diverged"].as_u64()), (Some(0), Some(0)), "{run}");
    }
}

/// A run that cannot be made, here for want of descriptors, takes nothing from those before it.
#[test]
fn what_was_measured_before_a_failure_is_printed() {
    let program = quorumor().get_program().to_owned();
    let mut shell = Command::new("sh");
    let compare = "ulimit -n 60 && exec \"$0\" compare --consistency eventual --profiles loopback \
                   --strategies push --nodes 2,90 --writes 20 --runs 1";
    let finished = finish(shell.args(["-c", compare]).arg(program));
    assert_eq!(finished.status.code(), Some(1), "{}", finished.stderr);
    assert!(finished.stderr.contains("eventual push, loopback, 90 nodes: "), "{}", finished.stderr);
    let row = finished.stdout.lines().find(|line| line.contains(" push ")).expect("a row");
    assert!(row.contains(" 2 ") && row.contains(" ok "), "{row}");
}

/// Sends an HTTP/1.0 request with exactly these header lines and returns the whole response.
fn http(node: &NodeProcess, request: &str, headers: &str) -> String {
    let mut stream = TcpStream::connect(node.http).expect("a running node");
    write!(stream, "{request} HTTP/1.0\r\n{headers}\r\n").expect("an open connection");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response
}

#[test]
fn incomplete_network_settings_are_refused() {
    refuses(&["node", "--http-auth", "always"], 2, &["--requirepass-file"]);
    refuses(&["node", "--second-secret-file", "old"], 2, &["needs --secret-file"]);
    for address in ["0.0.0.0:7400", "[::]:7400", "localhost:0"] {
        refuses(&["node", "--advertise", address], 2, &[address, "cannot be dialled"]);
    }
}

#[test]
fn probes_accept_any_host_or_none() {
    let node = NodeProcess::start("ada", &[]);
    for request in ["GET /health", "GET /ready", "GET /metrics"] {
        for host in ["", "Host: ada.local\r\n"] {
            eventually(request, || {
                http(&node, request, host).starts_with("HTTP/1.0 200").then_some(())
            });
        }
    }
    assert!(http(&node, "GET /status", "").starts_with("HTTP/1.0 200"));
    assert!(http(&node, "GET /backup", "Host: ada.local\r\n").starts_with("HTTP/1.0 403"));
}

#[test]
fn every_command_can_send_the_password() {
    let folder = tempfile::tempdir().expect("a folder");
    let right = file(&folder, "right", "pä:ss word\n", 0o600);
    let wrong = file(&folder, "wrong", "guess\n", 0o600);
    let backup = folder.path().join("backup").display().to_string();
    let own = file(&folder, "own", "pä:ss word\n", 0o600);
    let node = NodeProcess::start_with("ada", &[], &["--requirepass-file", &own]);
    // Commands would find this file.
    std::fs::remove_file(own).expect("a file of ours");
    // Larger than the socket buffers, so that a denied upload cannot finish.
    let mut client = node.client();
    client.ask(&["AUTH", "pä:ss word"]);
    assert_eq!(
        client.ask(&["SET", "k", &"v".repeat(16 << 20)]),
        common::Reply::Simple("OK".into())
    );
    let address = format!("--http={}", node.http);
    for (command, code) in [
        (&["backup", &backup][..], 0),
        (&["restore", &backup], 0),
        (&["orphans"], 0),
        (&["mode", "eventual"], 0),
        (&["retire", "nobody"], 4),
        (&["leave"], 7),
    ] {
        let with = |file| [command, &[&address, "--password-file", file]].concat();
        refuses(&[command, &[&address]].concat(), 7, &["--password-file"]);
        refuses(&with(&wrong), 7, &["wrong password"]);
        let Finished { status, stderr, .. } = run(&with(&right));
        assert!(status.code() == Some(code) && !stderr.contains("password"), "{stderr}");
    }
    for command in ["status", "members"] {
        succeed(quorumor().args([command, &address, "--password-file", &right]));
    }
    let response = http(&node, "GET /orphans", "");
    assert!(response.starts_with("HTTP/1.0 401") && response.contains("Basic realm"), "{response}");
}

#[test]
fn an_unreachable_member_is_named_and_fails_a_switch() {
    let mut nodes = cluster(3);
    let address = format!("--http={}", nodes[0].http);
    let converge = ["status", &address, "--wait-converged", "50s"];
    assert!(!succeed(quorumor().args(converge)).contains("unreachable"));
    nodes[2].end();
    let text = succeed(quorumor().args(converge));
    assert!(text.lines().any(|it| it.contains("node-2") && it.contains("unreachable")), "{text}");

    let response = http(&nodes[0], "POST /mode?to=strong", "X-Quorumor: 1\r\n");
    let outcome = r#""outcome": "unreachable""#;
    assert!(response.starts_with("HTTP/1.0 503") && response.contains(outcome), "{response}");
    refuses(&["mode", "strong", &address], 3, &["node-2"]);
    let json = run(&["mode", "strong", &address, "--json"]);
    assert!(json.status.code() == Some(3) && json.stdout.contains(outcome), "{}", json.stdout);
}

#[test]
fn backup_and_keygen_sync_the_directory() {
    let node = NodeProcess::start("ada", &[]);
    let folder = node.folder().canonicalize().expect("a folder");
    for command in
        [&["keygen", "secret"][..], &["backup", "copy", "--http", &node.http.to_string()]]
    {
        let mut strace = strace();
        strace.args(["-fy", "--trace=fsync"]).arg(quorumor().get_program()).args(command);
        let trace = finish(strace.current_dir(&folder)).stderr;
        assert!(trace.contains(&format!("<{}>", folder.display())), "{trace}");
    }
}

#[test]
fn short_help_fits_a_screen_and_long_help_has_everything() {
    let help = |words: &[&str]| finish(quorumor().args(words).env("COLUMNS", "100")).stdout;
    let (short, long) = (help(&["-h"]), help(&["--help"]));
    assert!(short.lines().count() <= 24, "{short}");
    let rows = long.split_once("Usage:").unwrap().1.lines().filter(|it| !it.starts_with("   "));
    let names = Vec::from_iter(rows.filter_map(|row| row.strip_prefix("  ")?.split(' ').next()));
    assert!(names.len() > 20, "{long}");
    for name in names {
        assert!(short.split([' ', ',', '\n']).any(|it| it == name), "{name}");
        let own = help(&[name, "-h"]);
        assert!((1..=32).contains(&own.lines().count()), "{own}");
    }
    assert!(help(&["node", "--help"]).contains("--backlog-size"));
}

#[test]
fn no_usage_error_repeats_a_password() {
    let url = "redis://user:hunter2@localhost:1";
    for words in [
        &[url][..],
        &["import", "a", "b", url],
        &["status", url],
        &["import", "a", "--existing", url],
    ] {
        let done = run(words);
        assert!(
            done.status.code() == Some(2) && !done.stderr.contains("hunter2"),
            "{}",
            done.stderr
        );
    }
}

/// No node listens at that address, so each refusal comes before the test.
#[test]
fn a_link_test_saves_over_nothing_but_a_profile() {
    let folder = tempfile::tempdir().expect("a folder");
    let config = file(&folder, "node.toml", "name = 'ada'\n", 0o644);
    let profile = file(&folder, "ours.toml", "description = 'a'\n", 0o644);
    let nowhere = folder.path().join("missing/a.toml").display().to_string();
    for (path, code, words) in [
        (&config, 1, "is no network profile"),
        (&nowhere, 1, "cannot write"),
        (&profile, 3, "no node is listening"),
    ] {
        refuses(&["link", "test", "--http", "127.0.0.1:1", "--save", path], code, &[words]);
    }
    assert_eq!(fs::read_dir(folder.path()).expect("a folder of ours").count(), 2);
}
