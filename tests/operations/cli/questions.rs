//! The questions that `compare` answers beyond modes and strategies, simulated and on real nodes.

use serde_json::Value;

use super::{file, refuses, run};
use crate::common::servers::RedisServer;
use crate::common::{Client, Reply, cluster, eventually};

pub(super) const KINDS: [&str; 2] = ["--simulate", ""];

/// The report of a comparison that succeeds, with one run unless `flags` ask for more.
pub(super) fn compare(flags: &str) -> Value {
    let runs = if flags.contains("--runs") { "" } else { "--runs 1" };
    let words = format!("compare --json - {runs} {flags}");
    let folder = tempfile::tempdir().expect("a folder");
    // Several clusters in a row can outlast the usual time limit. Each has its own.
    let mut command = crate::common::quorumor();
    let done = command
        .args(words.split_whitespace())
        .current_dir(folder.path())
        .output()
        .expect("a start");
    assert!(done.status.success(), "{words}: {}", String::from_utf8_lossy(&done.stderr));
    serde_json::from_slice(&done.stdout).expect("JSON")
}

/// One number of each run, by its JSON pointer.
pub(super) fn column(report: &Value, pointer: &str) -> Vec<f64> {
    let number = |run: &Value| run.pointer(pointer).and_then(Value::as_f64);
    let runs = report["runs"].as_array().expect("runs").iter();
    runs.map(|run| number(run).unwrap_or_else(|| panic!("no {pointer} in {run}"))).collect()
}

pub(super) const P50: &str = "/converge_from_issue_ms/p50";

#[test]
fn each_swept_value_has_its_effect() {
    let sweep = |flags: &str, pointer| {
        column(&compare(&format!("--simulate --writes 100 {flags}")), pointer)
    };
    let rises = |all: Vec<f64>| {
        assert!(all.len() == 3 && all.is_sorted_by(|one, other| one < other), "{all:?}")
    };
    rises(sweep("--strategies push-pull --interval 20ms,100ms,500ms", P50));
    rises(sweep("--profiles wan --nodes 30 --fanout 30,8,2", P50));
    rises(sweep("--consistency eventual --rate 1000,100,10", "/messages_per_write"));
    rises(sweep("--consistency eventual --loss 0%,5%,30%", "/converge_from_issue_ms/p90"));
    rises(sweep("--consistency eventual --down 2,1,0 --strategies pull", "/bytes_per_write"));
}

#[test]
fn the_printed_command_repeats_a_sweep_and_its_json_gives_the_same_page() {
    let folder = tempfile::tempdir().expect("a folder");
    let flags = "--simulate --writes 20 --nodes 4 --consistency majority,strong --strategies rumor:2,push \
        --interval 50ms,1s --loss 0%,2.5% --down 0,1 --topology ring,mesh --deadline 1m";
    let page = file(&folder, "first.html", "", 0o600);
    let report = compare(&format!("{flags} --html {page}"));
    assert_eq!((report["format_version"].as_u64(), column(&report, "/down").len()), (Some(9), 36));
    assert_eq!(report["configurations"].as_array().expect("rows").len(), 36);
    let command = report["command"].as_str().and_then(|it| it.strip_prefix("quorumor compare"));
    assert_eq!(compare(command.expect("a command")), report);

    let json = file(&folder, "a.json", &report.to_string(), 0o600);
    let drawn = run(&["report", &json, "--html", "-"]).stdout;
    assert!(drawn == std::fs::read_to_string(page).expect("the page"));
    let (first_screen, _) = drawn.split_once("<details>").expect("folded parts");
    assert_eq!(
        (first_screen.matches("<table").count(), first_screen.matches("<figure").count()),
        (1, 0)
    );
}

#[test]
fn a_write_takes_a_hop_for_each_edge() {
    for kind in KINDS {
        let report = compare(&format!(
            "--topology line,star --profiles glomers --nodes 9 --writes 60 --rate 100 {kind}"
        ));
        assert_eq!(column(&report, "/hops_max_ms"), [800.0, 200.0]);
        for (worst, hops) in
            column(&report, "/converge_from_issue_ms/max").into_iter().zip([800.0, 200.0])
        {
            // Real nodes can only be slower.
            assert!(worst >= hops && (kind.is_empty() || worst < hops * 1.02), "{worst} {kind}");
        }
        let line = &report["runs"][0];
        assert!(
            line["topology"] == "line"
                && line["plots"]["edges"].as_array().expect("edges").len() == 8
        );
        let worst = &line["plots"]["worst_write"];
        let number = |lane: usize| {
            worst["arrivals"][lane][0].as_str().and_then(|it| it[1..].parse::<i32>().ok())
        };
        for lane in 1..9 {
            let sender = worst["routes"][lane][0].as_u64().expect("a route") as usize;
            assert_eq!(
                number(lane).zip(number(sender)).map(|(to, from)| to.abs_diff(from)),
                Some(1),
                "{worst}"
            );
        }
    }
}

/// Each of 8 writes takes 8 pushes. One echo over each link would add 18 messages per write.
#[test]
fn distant_links_carry_no_echoes() {
    let flags =
        "--profiles glomers --nodes 9 --mode eventual --strategies eager+push --interval 1h";
    let messages =
        column(&compare(&format!("{flags} --writes 8 --rate 2 --even")), "/messages_per_write");
    assert!(messages[0] < 26.0, "{messages:?}");
}

#[test]
fn a_topology_bridges_nodes_that_are_down_or_lack_the_shard() {
    for flags in ["--down 2", "--shards 6 --replicas 2", "--strategies pull --down 1"] {
        let report = compare(&format!(
            "--simulate --topology line,star,tree --writes 50 --deadline 30s {flags}"
        ));
        assert!(column(&report, "/converged").iter().all(|it| *it == 50.0), "{flags}");
    }
}

#[test]
fn tombstones_are_collected_along_the_edges_of_a_profile() {
    use quorumor::protocol::profile::Profile;
    use quorumor::server::{Cluster, LocalOptions};

    let mut options = LocalOptions::default();
    options.profile =
        Some(Profile::parse("p", "description = ''\nedges = [[0, 1], [1, 2]]").unwrap());
    options.interval = std::time::Duration::from_millis(50);
    let cluster = async_std::task::block_on(Cluster::start_local(options)).unwrap();
    let all = |holds: fn(usize, usize) -> bool| {
        let is_so = |node: &quorumor::server::Node| {
            holds(node.status().keys, node.status().collection.tombstones)
        };
        eventually("all nodes", || cluster.nodes().iter().all(is_so).then_some(()));
    };
    let client = |at: usize| crate::common::client_of(&cluster.nodes()[at]);
    async_std::task::block_on(client(0).set("k", "v")).unwrap();
    all(|keys, _| keys == 1);
    async_std::task::block_on(client(2).delete("k")).unwrap();
    all(|keys, tombstones| keys + tombstones == 0);
}

#[test]
fn a_rumor_misses_the_share_that_theory_predicts() {
    let report = compare(
        "--simulate --strategies rumor:1,rumor:2,rumor:3 --nodes 60 --interval 2s --writes 100 --deadline 1m",
    );
    let theory = column(&report, "/rumor_theory_percent");
    assert_eq!(theory.iter().map(|it| it.round()).collect::<Vec<_>>(), [20.0, 6.0, 2.0]);
    for (missed, theory) in column(&report, "/rumor_missed_percent").into_iter().zip(theory) {
        assert!((missed / theory - 1.0).abs() < 0.25, "{missed} beside {theory}");
    }
    assert!(column(&report, "/repair_p50_ms").iter().all(|ms| *ms > 200.0), "{report}");
    // A node that no round has reached yet is missed too.
    let flags = "compare --simulate --runs=1 --strategies=rumor:1 --nodes=40 --interval=1h --deadline=1s --json=-";
    let early: Value =
        serde_json::from_str(&run(&flags.split(' ').collect::<Vec<_>>()).stdout).expect("JSON");
    assert!((15.0..25.0).contains(&column(&early, "/rumor_missed_percent")[0]), "{early}");
    let real =
        compare("--strategies rumor:1 --nodes 8 --interval 500ms --writes 100 --deadline 1m");
    assert!((5.0..50.0).contains(&column(&real, "/rumor_missed_percent")[0]), "{real}");
}

#[test]
fn session_and_majority_lie_between_the_modes() {
    for kind in KINDS {
        let report = compare(&format!(
            "--consistency eventual,session,majority,strong --profiles wan --writes 40 {kind}"
        ));
        let (writer, reader) = (column(&report, "/ack_ms/p50"), column(&report, "/read_p50_ms"));
        let stale = column(&report, "/stale_reads/stale");
        assert!(
            writer[0] < 30.0 && writer[1] < 30.0 && writer[2] > 70.0 && writer[3] > 70.0,
            "{writer:?}"
        );
        assert!(reader[0] < 20.0 && reader[1] > 20.0, "{reader:?}");
        assert!(
            stale[0] > 20.0 && stale[1] == 0.0 && stale[2] < stale[0] && stale[3] == 0.0,
            "{stale:?}"
        );
    }
    let split = compare(
        "--simulate --consistency eventual,session,majority,strong --profiles split --writes 200 --rate 40",
    );
    let served = column(&split, "/pairs_available_percent");
    assert!(
        served[0] == 100.0 && served[1..].iter().all(|it| (40.0..95.0).contains(it)),
        "{served:?}"
    );
    let sharded =
        compare("--simulate --consistency session,majority --shards 4 --writes 40 --profiles wan");
    assert_eq!(column(&sharded, "/stale_reads/stale")[..3], [0.0; 3]);
}

#[test]
fn a_returning_voter_fetches_the_missed_writes_once() {
    // Beside shards, the returning node of the replicated layout is a voter.
    let report =
        compare("--simulate --missed 3000 --nodes 5 --mode strong --shards 2 --replicas 1");
    assert_eq!(column(&report, "/voters")[0], 5.0);
    let bytes = column(&report, "/catch_up_bytes");
    assert!(bytes[0] < 1.5 * bytes[2], "returning and new: {bytes:?}");
}

#[test]
fn catching_up_costs_what_was_missed() {
    for kind in KINDS {
        let report = compare(&format!(
            "--missed 20,400 --nodes 4 --keys 300 --values 1000 --rate 1000 --deadline 50s {kind}"
        ));
        // In each mode a returning node and then a new one, which also lacks the 300 earlier keys.
        let missed = [20.0, 400.0, 320.0, 700.0].into_iter().cycle();
        let bytes = column(&report, "/catch_up_bytes");
        assert!(
            bytes.len() == 8 && bytes.iter().zip(missed).all(|(bytes, keys)| *bytes > keys * 1e3),
            "{bytes:?}"
        );
        assert!(bytes[0] < 300e3, "{bytes:?}");
    }
    assert_eq!(
        column(
            &compare("--simulate --missed 50 --shards 4 --nodes 5 --deadline 1m"),
            "/catch_up_ms"
        )
        .len(),
        12
    );
}

#[test]
fn layouts_are_simulated_in_both_modes_with_a_node_down() {
    let report = compare("--simulate --shards 6 --down 0,1 --writes 60 --deadline 30s");
    let acked = column(&report, "/acked");
    assert_eq!((acked.len(), &acked[..4], &acked[6..9]), (12, &[60.0; 4][..], &[60.0; 3][..]));
    // The only copies of some shards are gone.
    assert!(acked[4] < 60.0 && acked[10] < 60.0, "{acked:?}");
}

#[test]
fn other_stores_are_measured_from_outside_and_keep_their_keys() {
    let (ours, primary) = (cluster(2), RedisServer::start(&["--repl-diskless-sync-delay", "0"]));
    let replica =
        RedisServer::start(&["--replicaof", "127.0.0.1", &primary.address.port().to_string()]);
    let ask = |address, words: &[&str]| Client::connect(address).ask(words);
    ask(primary.address, &["SET", "mine", "1"]);
    eventually("the replica", || {
        (ask(replica.address, &["DBSIZE"]) == Reply::Integer(1)).then_some(())
    });
    let urls = |one, other| format!("redis://{one},redis://{other}");
    let (quorumor, redis) =
        (urls(ours[0].resp, ours[1].resp), urls(primary.address, replica.address));
    let report =
        compare(&format!("--against quorumor={quorumor} --against <b>={redis} --writes 40"));
    assert_eq!(column(&report, "/converged"), [40.0, 40.0]);
    assert!(
        report["runs"][0]["bytes_per_write"].is_null()
            && report["configurations"][0]["messages_per_write"]["median"].is_null()
    );
    let folder = tempfile::tempdir().expect("a folder");
    assert!(
        run(&["report", &file(&folder, "a.json", &report.to_string(), 0o600)]).status.success()
    );
    assert!(report["runs"][1]["store"] == "<b>" && column(&report, "/resolution_p50_ms")[0] > 0.0);
    assert_eq!(
        [primary.address, ours[0].resp].map(|it| ask(it, &["DBSIZE"])),
        [1, 0].map(Reply::Integer)
    );

    let against = |urls: String| format!("--against=x={urls}");
    refuses(
        &["compare", &against(urls(replica.address, primary.address))],
        1,
        &["takes writes first"],
    );
    let apart = run(&[
        "compare",
        &against(urls(primary.address, ours[0].resp)),
        "--writes=5",
        "--runs=1",
        "--deadline=100ms",
    ]);
    assert!(
        apart.status.code() == Some(5) && apart.stdout.contains("unfinished"),
        "{}",
        apart.stdout
    );
    for credentials in ["//:hunter2@", "//hunter2@"] {
        let done = run(&["compare", &against(redis.replace("//", credentials)), "--writes=5"]);
        assert!(!(done.stderr + &done.stdout).contains("hunter2"));
    }
}

#[test]
fn what_cannot_be_compared_is_refused_and_leaves_no_file() {
    let folder = tempfile::tempdir().expect("a folder");
    let apart = file(&folder, "apart.toml", "description = ''\nedges = [[0, 1]]", 0o600);
    let beyond =
        file(&folder, "beyond.toml", "description = ''\nedges = [[0, '1-'], [1, 9]]", 0o600);
    for (flags, advice) in [
        ("--loss 5", "such as 5%"),
        ("--loss 5%,5%", "twice"),
        ("--down 5", "one must stay up"),
        ("--down primary", "primary@1s"),
        ("--down 5@1s", "0 to 4"),
        ("--down n6@1s", "n1 to n5"),
        ("--down n0@1s", "first node is n1"),
        ("--voters 4", "odd"),
        ("--voters 7 --nodes 5", "1 to 5"),
        ("--voters 3 --shards 4", "--replicas"),
        ("--voters 3 --consistency eventual", "only strong mode"),
        ("--program x --simulate", "real time"),
        ("--program x --down 1", "never stop"),
        ("--program x --shards 4", "every node"),
        ("--export out --csv out/rows.csv", "another file"),
        ("--against x=redis://127.0.0.1:1,redis://localhost:1/0", "twice"),
        ("--down primary@9s --writes 500", "raise --writes"),
        ("--down primary@1s --nodes 1", "raise --nodes"),
        ("--simulate --nodes 9000 --consistency strong", "memory"),
        ("--attach 127.0.0.1:1 --strategies classic-push", "one clock"),
        (&format!("--profiles {beyond}"), "edge to node 9"),
        (&format!("--export {}", folder.path().display()), "not empty"),
        ("--fanout 2,0", "--fanout 0"),
        ("--rate 1,0", "--rate 0"),
        ("--topology torus", "ring"),
        ("--topology profile", "edges"),
        (&format!("--profiles {apart}"), "node 2"),
        ("--topology line --consistency strong", "add eventual"),
        ("--topology line --fanout 1,2", "--fanout"),
        ("--strategies rumor:0", "1 to 10"),
        ("--missed 5 --nodes 2", "3 to"),
        ("--against x=redis://127.0.0.1:1", "two URLs"),
        ("--attach 127.0.0.1:1 --consistency session", "session"),
        ("--attach 127.0.0.1:1 --loss 1%", "--loss"),
    ] {
        refuses(&[&["compare"], &flags.split(' ').collect::<Vec<_>>()[..]].concat(), 2, &[advice]);
    }
    refuses(&["dev", "--profile", &apart], 2, &["node 2"]);
    let page = folder.path().join("report.html");
    refuses(&["compare", "--attach", "127.0.0.1:1", "--html", &page.display().to_string()], 3, &[]);
    assert!(!page.exists());
}

/// Strong mode has a write everywhere sooner after its acknowledgement, and later after its issue.
#[test]
fn the_wide_table_leads_with_the_time_from_issue() {
    let done = run(&[
        "compare",
        "--simulate",
        "--quick",
        "--profiles=lan",
        "--strategies=eager+push-pull",
    ]);
    let first = |mode: &str| {
        let row = done.stdout.lines().find(|line| line.contains(mode)).expect("a row");
        row.split_whitespace().nth(5).and_then(|it| it.parse::<f64>().ok()).expect("a time")
    };
    assert!(first(" eventual ") < first(" strong "), "{}", done.stdout);
}

#[test]
fn a_distant_store_is_written_at_the_rate() {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::thread;

    let (nodes, listener) = (cluster(2), TcpListener::bind("127.0.0.1:0").unwrap());
    let (far, near) = (listener.local_addr().unwrap(), nodes[0].resp);
    let copy = |mut from: TcpStream, mut to: TcpStream| {
        let mut buffer = [0; 65_536];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            thread::sleep(std::time::Duration::from_millis(100));
            to.write_all(&buffer[..length]).ok();
        }
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(near).unwrap();
            let back = (server.try_clone().unwrap(), client.try_clone().unwrap());
            thread::spawn(move || copy(client, server));
            thread::spawn(move || copy(back.0, back.1));
        }
    });
    let report = compare(&format!("--against x=redis://{far},redis://{}", nodes[1].resp));
    // Sixteen connections make 80 of the 200 writes per second, so that the median one is 1.9 s late.
    assert!(column(&report, "/issue_lag_ms/p50")[0] < 1_000.0, "{report}");
}
