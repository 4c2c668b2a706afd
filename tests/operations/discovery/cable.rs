//! `compare partition --attach` and `failover --attach`, while the test pulls cables and holds the stopwatch.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::collections::BTreeSet;
use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::World;
use super::attach::{NAMES, assert_restored, cluster, compare, ended, kill, number, plain};
use super::dead::unsent_bytes;
use super::measured::one_line;
use crate::common::lan::ip;
use crate::common::{PROGRAM, eventually, finish, succeed};

const BOTH_MODES: &str = "--consistency eventual,strong";

fn start(world: &mut World, line: &str) {
    let mut command = world.quorumor("ada");
    command.arg("compare").args(line.split(' '));
    world.spawn("compare", command.args("--attach --json a.json --html a.html".split(' ')));
}

/// Waits until the command has printed `words` this many times.
fn await_words(world: &World, words: &str, count: usize) {
    eventually(words, || (world.said("compare").matches(words).count() >= count).then_some(()));
}

/// Returns the command's output on one line, and its runs.
fn result(world: &mut World, code: i32) -> (String, Vec<Value>) {
    let said = one_line(&ended(world, code));
    let report: Value =
        serde_json::from_slice(&fs::read(world.folder.path().join("a.json")).unwrap()).unwrap();
    eprintln!("{said}");
    (said, report["runs"].as_array().unwrap().clone())
}

/// Unplugs machines at the `round`th prompt. Returns the least and the most seconds for which they were away.
fn pull(world: &World, round: usize, machines: &[&str], seconds: u64) -> [f64; 2] {
    await_words(world, "Now unplug", round);
    sleep(Duration::from_secs(1));
    let first_out = Instant::now();
    machines.iter().for_each(|name| world.lan.plug(name, None));
    let last_out = Instant::now();
    sleep(Duration::from_secs(seconds));
    let least = last_out.elapsed();
    machines.iter().for_each(|name| world.lan.plug(name, Some("lan")));
    [least, first_out.elapsed()].map(|it| it.as_secs_f64())
}

fn machines(run: &Value) -> &[Value] {
    run["fault_timeline"]["machines"].as_array().unwrap()
}

fn count(run: &Value, fate: &str) -> f64 {
    run["fault_timeline"]["counts"][fate].as_f64().unwrap_or(0.0)
}

/// The run shows these machines as cut off for the stopwatch's time, and has their writes.
fn assert_cut(run: &Value, names: &[&str], [least, most]: [f64; 2]) {
    let away = Vec::from_iter(machines(run).iter().filter(|it| it["cut_off"] != json!([])));
    assert_eq!(Vec::from_iter(away.iter().map(|it| it["name"].as_str().unwrap())), names);
    for machine in away {
        let [from, to] = [0, 1].map(|end| number(&machine["cut_off"][0][end]));
        let slack = f64::max(0.2, 0.1 * least);
        assert!((least - slack..most + slack).contains(&(to - from)), "{least}, {most}: {machine}");
        let mut times = machine["writes"].as_array().unwrap().iter().map(|it| number(&it[1][0]));
        assert!(times.any(|at| from.midpoint(to) < at && at < to), "{machine}");
        assert!(number(&run["fault_timeline"]["converged"]) >= to, "{}", run["fault_timeline"]);
    }
    assert!(run["lost"] == 0 && run["unfinished"] == 0, "{run}");
}

#[test]
fn a_pulled_cable_shows_what_each_mode_costs() {
    let mut world = cluster(5, plain);
    start(&mut world, &format!("partition {BOTH_MODES} --export out"));
    let times = [1, 2].map(|round| pull(&world, round, &["dan", "eve"], 4));
    let (said, runs) = result(&mut world, 0);
    let [eventual, strong] = &runs[..] else { panic!("{said}") };
    assert_cut(eventual, &["dan", "eve"], times[0]);
    assert_cut(strong, &["dan", "eve"], times[1]);
    assert!(eventual["cut_writers"] == json!([5, 5]) && strong["cut_writers"] == json!([3, 5]));
    assert!(count(eventual, "refused") == 0.0 && count(strong, "discarded") == 0.0);
    assert!(strong["stale_reads"]["stale"] == 0 && number(&strong["stale_reads"]["reads"]) > 100.0);
    assert!(machines(strong).iter().all(|it| it["is_voter"] == true));
    // The history is that of the load, with the cut.
    let check = &strong["linearizability"];
    assert!(check["finding"] == "no-violation" && number(&check["operations"]) > 200.0, "{check}");
    let failed = [number(&check["refused_writes"]), number(&check["unknown_writes"])];
    assert_eq!(failed, [count(strong, "refused"), count(strong, "unknown")]);
    assert!(said.contains("Eventual mode was not linearizable") && said.contains("One lost write"));

    // Of the sides that have written a key, all but one lose their last write.
    let cut = &machines(eventual)[0]["cut_off"][0];
    let mut reader = csv::Reader::from_path(world.folder.path().join("out/writes.csv")).unwrap();
    let header = reader.headers().unwrap().clone();
    let writes = reader.records().map(Result::unwrap).filter(|it| &it[0] == "0").map(|it| {
        let field = |name| it[header.iter().position(|it| it == name).unwrap()].to_owned();
        (field("issued_ms").parse::<f64>().unwrap() / 1e3, field("key"), field("node"))
    });
    let writes = Vec::from_iter(writes);
    // The nodes are numbered in the CSV, so a machine is found by the times of its writes.
    let [dan, eve] = [0, 1].map(|index| {
        let sample = machines(eventual)[index]["writes"].as_array().unwrap();
        let is_drawn = |at: f64| sample.iter().any(|it| (number(&it[1][0]) - at).abs() < 0.001);
        let drawn = |node| writes.iter().filter(|it| it.2 == node && is_drawn(it.0)).count();
        writes.iter().map(|it| it.2.as_str()).max_by_key(|node| drawn(*node)).unwrap()
    });
    let losers_until = |end: &Value| {
        let apart = writes.iter().filter(|it| (number(&cut[0])..number(end)).contains(&it.0));
        let sides = BTreeSet::from_iter(apart.map(|it| (&it.1, [it.2 == dan, it.2 == eve])));
        (sides.len() - BTreeSet::from_iter(sides.iter().map(|it| it.0)).len()) as f64
    };
    // The sides meet between the cable's return and their convergence.
    let [least, most] = [&cut[1], &eventual["fault_timeline"]["converged"]].map(losers_until);
    let (discarded, stale) =
        (count(eventual, "discarded"), number(&eventual["stale_reads"]["stale"]));
    assert!((0.9 * least..1.1 * most).contains(&discarded), "{discarded}: {least} to {most}");
    assert!(stale > 20.0, "{stale}");
    for words in [
        "5 of 5 nodes in eventual mode and 3 of 5 nodes in strong mode",
        &format!("discarded {discarded} acknowledged writes and had {stale} stale reads"),
        "to reconnect",
    ] {
        assert!(said.contains(words), "{words}");
    }
    assert!(!said.contains("No partition was met") && !said.contains("experiments"));
    assert!(said.contains("Now unplug dan and eve again, as in the first run"));
    assert_restored(&world, &NAMES, "eventual");
}

/// Starts a node with Linux's usual socket buffers.
fn with_usual_buffers(world: &mut World, name: &str) {
    let (preload, secret) = (world.preload("buffers"), world.secret("secret"));
    world.launch(name, &["env", &preload, PROGRAM], &["--secret-file", &secret]);
}

/// The cut outlasts a lease, and the time for which the nodes then wait before they clean up.
#[test]
fn the_command_s_own_machine_may_be_cut_off_for_long() {
    let mut world = cluster(3, with_usual_buffers);
    start(&mut world, "partition --consistency strong --rate 20 --writes 2000");
    let (time, peak_bytes) = std::thread::scope(|scope| {
        let peak_bytes = scope.spawn(|| {
            await_words(&world, "Now unplug", 1);
            sleep(Duration::from_secs(4));
            // Otherwise the kernel would forget its neighbours only after up to a minute.
            ip(&world.namespace("ada"), "neigh flush all");
            let samples = (0..30).map(|_| sleep(Duration::from_millis(250)));
            samples.map(|()| unsent_bytes(&world, "ada")).max().unwrap()
        });
        (pull(&world, 1, &["ada"], 25), peak_bytes.join().unwrap())
    });
    // Heartbeats and dials get two fifths of the buffer. The lower bound shows that they did wait for ARP.
    assert!((10_000..170_000).contains(&peak_bytes), "{peak_bytes} bytes");
    let (said, runs) = result(&mut world, 0);
    let steps = [
        "ada is cut off from all others.",
        "Now plug every cable in again.",
        "Still waiting: plug every cable in again within",
        "ada is back, and has caught up.",
    ];
    let places = steps.map(|words| said.find(words));
    assert!(places[0].is_some() && places.is_sorted() && !said.contains("has dropped out"));
    assert_cut(&runs[0], &["ada"], time);
    assert!(runs[0]["cut_writers"] == json!([2, 3]) && count(&runs[0], "refused") > 50.0);
    let terms = machines(&runs[0])[1..].iter().flat_map(|it| it["primary"].as_array().unwrap());
    assert!(terms.count() > 0, "the larger side has no primary");
    assert_restored(&world, &NAMES[..3], "eventual");
}

#[test]
fn different_cables_are_pulled_in_a_cluster_with_shards() {
    let mut world = World::new(&["lan"]);
    for (number, name) in (1..).zip(&NAMES[..5]) {
        world.machine(name, &[("lan", &format!("10.77.0.{number}/24"))]);
        world.start(name, "secret", &["--shards=4"]);
    }
    world.meet(&NAMES[..5]);
    succeed(world.quorumor("ada").args(["shards", "--wait=50s"]));
    start(&mut world, &format!("partition {BOTH_MODES}"));
    let times = [(1, "bob"), (2, "cyd")].map(|(round, name)| pull(&world, round, &[name], 3));
    let (said, runs) = result(&mut world, 0);
    assert_cut(&runs[0], &["bob"], times[0]);
    assert_cut(&runs[1], &["cyd"], times[1]);
    for words in ["the cuts differed", "With bob away, clients", "With cyd away, clients"] {
        assert!(said.contains(words), "{words}");
    }
    assert!(runs[1]["stale_reads"]["stale"] == 0 && !said.contains("voters"));
}

/// The user pulls their own cable in the first run, and another in the second, which they interrupt.
#[test]
fn an_interrupted_comparison_says_which_machine_is_not_restored() {
    let mut world = cluster(3, plain);
    start(&mut world, &format!("partition {BOTH_MODES} --rate 20"));
    pull(&world, 1, &["ada"], 3);
    let plugged_at = Instant::now();
    await_words(&world, " is back", 1);
    let delay = plugged_at.elapsed();
    await_words(&world, "Now unplug", 2);
    world.lan.plug("cyd", None);
    await_words(&world, "Now plug cyd in again", 1);
    assert_eq!(world.signal("compare", "-INT").code(), Some(1));
    let said = one_line(&world.said("compare"));
    assert!(delay < Duration::from_secs(7), "{delay:?}: {said}");
    assert_eq!(world.status("cyd")["consistency"], "strong");
    assert!(said.contains("Not restored yet: cyd.") && !said.contains("Restored"), "{said}");
    assert!(!said.contains("add --consistency"), "{said}");
    world.lan.plug("cyd", Some("lan"));
    assert_restored(&world, &NAMES[..3], "eventual");
}

fn faults(world: &World) -> String {
    succeed(world.quorumor("ada").args(["link", "list"]))
}

#[test]
fn nodes_that_allow_faults_make_the_cut_and_undo_it() {
    let mut world = cluster(4, |world, name| world.start(name, "secret", &["--allow-faults"]));
    succeed(world.quorumor("ada").args(["link", "set", "ada", "bob", "--latency", "3ms"]));
    let before = faults(&world);
    start(&mut world, "partition");
    let (said, runs) = result(&mut world, 0);
    assert!(said.contains("may be refused or discarded") && !said.contains("Now unplug"));
    assert_cut(&runs[0], &["bob", "dan"], [5.0; 2]);
    assert_eq!(faults(&world), before);

    for signal in ["-INT", "-KILL"] {
        start(&mut world, "partition --consistency strong");
        await_words(&world, "has dropped out", 1);
        world.signal("compare", signal);
        assert_restored(&world, &NAMES[..4], "eventual");
        assert_eq!(faults(&world), before);
    }
    // The cluster has been in strong mode, but eventual mode has no roles.
    start(&mut world, "partition");
    let runs = result(&mut world, 0).1;
    assert!(
        machines(&runs[0]).iter().all(|it| it["is_voter"] == false && it["primary"] == json!([]))
    );
    let failover = finish(&mut compare(&world, "ada", "7402 failover --writes 200"));
    assert!(failover.stderr.contains("no peer dropped out"), "{}", failover.stderr);
}

#[test]
fn a_second_cable_that_is_pulled_just_before_the_end_prolongs_the_run() {
    let mut world = cluster(3, plain);
    start(&mut world, "partition");
    pull(&world, 1, &["bob"], 3);
    await_words(&world, "bob is back", 1);
    pull(&world, 1, &["cyd"], 8);
    let (said, runs) = result(&mut world, 0);
    let away = machines(&runs[0]).iter().filter(|it| it["cut_off"] != json!([]));
    let longest = said.split("cuts of up to ").nth(1).and_then(|it| it.split(' ').next());
    let is_second_cut = |seconds: &str| (7.5..11.0).contains(&seconds.parse().unwrap_or(0.0));
    assert!(away.count() == 2 && longest.is_some_and(is_second_cut), "{said}");
}

/// Without a data directory, the machine returns with another identity.
#[test]
fn a_restarted_machine_is_recognized_and_its_missing_records_are_named() {
    let in_memory =
        |world: &mut World, name: &str| world.start(name, "secret", &["--durability=none"]);
    for (question, code) in [("failover", 0), ("partition", 1)] {
        let mut world = cluster(3, in_memory);
        start(&mut world, question);
        await_words(&world, "Now unplug", 1);
        kill(&mut world, "cyd");
        await_words(&world, "cyd has dropped out", 1);
        in_memory(&mut world, "cyd");
        let (said, _) = result(&mut world, code);
        assert!(said.contains("lack the requests of cyd, which was restarted"));
        assert!(question == "partition" || said.contains("cyd caught up within"));
    }
}

#[test]
fn a_machine_that_never_returns_is_named() {
    let mut world = cluster(3, plain);
    start(&mut world, "partition --writes 200");
    await_words(&world, "Now unplug", 1);
    world.lan.plug("cyd", None);
    sleep(Duration::from_secs(60));
    let (said, _) = result(&mut world, 1);
    assert!(said.contains("lack the requests of cyd, which did not return"));
    assert_restored(&world, &NAMES[..2], "eventual");
}

#[test]
fn probes_that_would_evict_keys_are_refused_with_a_size_that_fits() {
    let flags = ["--max-memory=4MiB", "--maxmemory-policy=allkeys-lru"];
    let world = cluster(3, |world, name| world.start(name, "secret", &flags));
    let refused = finish(&mut compare(&world, "ada", "7402 pictures"));
    assert_eq!(refused.status.code(), Some(7), "{}", refused.stderr);
    let size = refused.stderr.split("use --values ").nth(1).unwrap().split(',').next().unwrap();
    let flags = format!("7402 pictures --rate 5 --values {size} {BOTH_MODES}");
    succeed(&mut compare(&world, "ada", &flags));
    assert_restored(&world, &NAMES[..3], "eventual");
}

#[test]
fn a_machine_that_leaves_before_the_switch_gets_advice_that_applies() {
    let mut world = cluster(3, plain);
    start(&mut world, &format!("modes {BOTH_MODES} --runs 1 --writes 300"));
    eventually("a session", || world.said("cyd").contains("comparison is attached").then_some(()));
    world.lan.plug("cyd", None);
    let said = ended(&mut world, 7);
    assert!(said.contains("wake or start") && !said.contains("--without"), "{said}");
}
