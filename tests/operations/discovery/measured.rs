//! What `link test`, `status` and attached questions report on links with known rates and faults. Load only slows a
//! machine down, so the tests check the bounds that it cannot break.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use super::World;
use super::attach::{
    NAMES, assert_restored, begin, cluster, compare, ended, kill, number, plain, report,
};
use crate::common::{eventually, finish, succeed};

fn limit(world: &World, machine: &str, mbit: u32) {
    let line = format!("qdisc add dev eth0 root tbf rate {mbit}mbit burst 16k latency 50ms");
    succeed(world.on(machine, Path::new("tc")).args(line.split(' ')));
}

fn drop_arriving(world: &World, machine: &str, packets: &str) {
    succeed(world.on(machine, Path::new("nft")).arg(format!(
        "add table ip faults; add chain ip faults in {{ type filter hook input priority 0; }}; \
         add rule ip faults in iif eth0 {packets} drop"
    )));
}

pub(super) fn one_line(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[test]
fn no_attached_time_or_byte_count_is_below_what_the_links_allow() {
    let world = cluster(3, plain);
    NAMES[..3].iter().for_each(|it| limit(&world, it, 20));
    let flags = "7402 --consistency eventual,strong --values 1mb --writes 6 --rate 1 --even --runs 1 --deadline 30s";
    let report = report(&mut compare(&world, "ada", flags));
    for run in [0, 1].map(|at| &report["runs"][at]) {
        // One copy, less the port's burst, takes 393 ms.
        let time = number(&run["converge_from_issue_ms"]["p50"]) + number(&run["clock_error_ms"]);
        assert!(time >= 393.0 && number(&run["bytes_per_write"]) >= 2e6, "{run}");
    }
}

#[test]
fn a_peer_that_is_unplugged_for_longer_than_its_lease_is_named_and_loses_nothing() {
    let mut world = cluster(3, plain);
    begin(&mut world, "--runs 1 --writes 440 --rate 20 --deadline 30s");
    world.lan.plug("cyd", None);
    std::thread::sleep(Duration::from_secs(13));
    world.lan.plug("cyd", Some("lan"));
    let said = one_line(&ended(&mut world, 0));
    assert!(said.contains("cyd dropped out for over"), "{said}");
    assert_restored(&world, &NAMES[..3], "eventual");
}

#[test]
fn a_peer_that_loses_only_the_attached_member_deletes_no_probes() {
    // The nodes of `dev` do not relay.
    let mut world = World::new(&[]);
    world.machine("ada", &[]);
    let run = |world: &World, line: &str| finish(world.quorumor("ada").args(line.split(' ')));
    world.spawn("dev", world.quorumor("ada").arg("dev"));
    eventually("three nodes", || {
        run(&world, "status").stdout.contains("In sync with 2").then_some(())
    });
    world.spawn("compare", &mut compare(&world, "ada", "7402 --runs 1 --writes 340 --rate 20"));
    eventually("probe keys", || (number(&world.status("ada")["cells"]) > 15.0).then_some(()));
    assert!(run(&world, "link cut dev1 dev3").status.success());
    assert!(one_line(&ended(&mut world, 0)).contains("dev3 dropped out"));
}

#[test]
fn an_attached_failover_waits_for_the_user_and_reports_the_catching_up() {
    let mut world = cluster(3, plain);
    let twice = finish(&mut compare(&world, "ada", "7402 failover --runs 2 --writes 20"));
    assert!(twice.stderr.contains("one failure shows one run"), "{}", twice.stderr);
    let calm = finish(&mut compare(&world, "ada", "7402 failover --writes 20"));
    assert!(
        calm.status.code() == Some(1) && calm.stderr.contains("no peer dropped out"),
        "{}",
        calm.stderr
    );
    assert_restored(&world, &NAMES[..3], "eventual");

    // The writes would last 250 s, which exceeds the patience of `ended`.
    begin(&mut world, "failover --consistency strong --writes 5000 --rate 20");
    assert!(one_line(&world.said("compare")).contains("The primary is "));
    world.lan.plug("cyd", None);
    eventually("the dropout", || {
        world.said("compare").contains("cyd has dropped out").then_some(())
    });
    world.lan.plug("cyd", Some("lan"));
    let said = one_line(&ended(&mut world, 0));
    assert!(
        said.contains("strong mode, losing cyd") && said.contains("cyd caught up within"),
        "{said}"
    );
    assert!(said.contains(r#""machines": [ { "name": "cyd", "down": [ [ "#), "{said}");
    assert_restored(&world, &NAMES[..3], "eventual");

    succeed(world.quorumor("ada").args(["mode", "strong"]));
    let refused = finish(&mut compare(&world, "ada", "7402 failover --consistency eventual"));
    assert!(refused.stderr.contains("could not be restored"), "{}", refused.stderr);
}

#[test]
fn a_link_test_finds_the_slow_member_and_its_profile_replays_it() {
    let world = cluster(3, plain);
    NAMES.iter().zip([20, 20, 1]).for_each(|(name, mbit)| limit(&world, name, mbit));
    let run = |line: &str| succeed(world.quorumor("bob").args(line.split(' ')));
    let done = finish(world.quorumor("bob").args("link test --json --save ours.toml".split(' ')));
    assert!(done.status.success() && done.stderr.contains("Replayed"), "{}", done.stderr);
    let network: Value = serde_json::from_str(&done.stdout).unwrap();
    let cyd = network["members"].as_array().unwrap().iter().find(|it| it["name"] == "cyd").unwrap();
    assert!(number(&cyd["sends_mbit"]) < 2.0, "{network}");
    let profile = fs::read_to_string(world.folder.path().join("ours.toml")).unwrap();
    assert!(profile.contains("The weakest part is") && profile.contains("\"cyd\" = "), "{profile}");
    let replay = "compare --simulate --profiles ours.toml --nodes 3,5 --values 100kb --writes 30 --rate 1 --runs 1 \
        --consistency eventual --strategies eager+push-pull --deadline 5m --json -";
    let report: Value = serde_json::from_str(&run(replay)).unwrap();
    assert!(number(&report["runs"][0]["converge_from_issue_ms"]["max"]) > 400.0, "{profile}");
    assert_restored(&world, &NAMES[..3], "eventual");
}

#[test]
fn a_link_test_in_strong_mode_puts_the_primary_first() {
    let world = cluster(3, plain);
    NAMES[..3].iter().for_each(|it| limit(&world, it, 20));
    let run = |line: &str| succeed(world.quorumor("bob").args(line.split(' ')));
    run("mode strong");
    let primary = || {
        let mut states = NAMES[..3].iter().map(|name| (*name, world.status(name)));
        states.find(|(_, it)| it["strong"]["primary"] == it["node"]).map(|it| it.0)
    };
    let before = primary();
    let network: Value = serde_json::from_str(&run("link test --json")).unwrap();
    assert!([before, primary()].contains(&network["members"][0]["name"].as_str()), "{network}");
}

/// The primary follows the round trips.
#[test]
fn a_link_test_on_a_shared_medium_raises_no_round_trip() {
    let mut world = World::new(&[]);
    world.machine("ada", &[]);
    let profile = "description = 'air'\nmedium = '10 Mbit/s'\nwireless = '0-'";
    fs::write(world.folder.path().join("air.toml"), profile).unwrap();
    let line = "dev --nodes 5 --profile air.toml --consistency strong";
    world.spawn("dev", world.quorumor("ada").args(line.split(' ')));
    let run =
        |world: &World, line: &str| finish(world.quorumor("ada").args(line.split(' '))).stdout;
    eventually("five nodes", || run(&world, "status").contains("In sync with 4").then_some(()));
    let round_trips = |world: &World| {
        let members: Value = serde_json::from_str(&run(world, "members --json")).unwrap();
        members
            .as_array()
            .unwrap()
            .iter()
            .filter_map(|it| it["round_trip_ms"].as_f64())
            .sum::<f64>()
    };
    world.spawn("test", world.quorumor("ada").args(["link", "test"]));
    eventually("the transfers", || world.said("test").contains("fastest").then_some(()));
    let before = round_trips(&world);
    assert!(before > 0.0);
    eventually("the end", || {
        let (now, has_ended) = (round_trips(&world), world.said("test").contains("weakest"));
        assert!(has_ended || now <= before, "from {before} ms to {now}");
        has_ended.then_some(())
    });
}

#[test]
fn a_link_test_names_what_it_cannot_measure_and_fails() {
    let mut world = cluster(5, |world, name| {
        if name == "cyd" {
            drop_arriving(world, name, "ip saddr 10.77.0.2");
        }
        limit(world, name, 20);
        world.start(name, "secret", &[]);
    });
    world.stop("eve");
    world.meet(&NAMES[..4]);
    let (path, good_profile) = (world.folder.path().join("ours.toml"), "description = 'good'");
    fs::write(&path, good_profile).unwrap();
    let done = finish(world.quorumor("dan").args(["link", "test", "--save", "ours.toml"]));
    let said = one_line(&done.stdout);
    assert_eq!(done.status.code(), Some(1), "{said}{}", done.stderr);
    assert!(done.stderr.contains("ours.toml is unchanged"), "{}", done.stderr);
    assert_eq!(fs::read_to_string(path).unwrap(), good_profile);
    for gap in ["eve is unreachable", "bob and cyd are linked only through a relay"] {
        assert!(said.contains(gap), "{said}");
    }
}

#[test]
fn a_link_test_has_the_cluster_to_itself_and_serves_its_clients() {
    let mut world = cluster(3, plain);
    NAMES[..3].iter().for_each(|it| limit(&world, it, 20));
    world.spawn("test", world.quorumor("ada").args(["link", "test"]));
    eventually("the start", || world.said("test").contains("round trips").then_some(()));
    for line in ["link test", "compare --attach"] {
        let second = finish(world.quorumor("bob").args(line.split(' ')));
        assert!(second.stderr.contains("a link test is running"), "{line}: {}", second.stderr);
        assert_eq!(second.status.code(), Some(7));
    }
    eventually("the transfers", || world.said("test").contains("rates of").then_some(()));
    assert_restored(&world, &NAMES[..3], "eventual");
    assert!(world.await_end("test").success(), "{}", world.said("test"));
    report(&mut compare(&world, "bob", "7402 --runs 1 --writes 5"));
}

#[test]
fn an_attached_run_reports_the_writes_that_died_with_their_only_replica() {
    let mut world = World::new(&["lan"]);
    for (number, name) in (1..).zip(&NAMES[..3]) {
        world.machine(name, &[("lan", &format!("10.77.0.{number}/24"))]);
        world.start(name, "secret", &["--shards=6", "--replicas=1"]);
    }
    world.meet(&NAMES[..3]);
    succeed(world.quorumor("ada").args(["shards", "--wait=50s"]));
    let cells = |world: &World| number(&world.status("cyd")["cells"]);
    let before = cells(&world);
    world.spawn(
        "compare",
        &mut compare(&world, "ada", "7402 --runs 1 --writes 300 --rate 20 --deadline 5s"),
    );
    eventually("probe keys", || (cells(&world) > before + 20.0).then_some(()));
    kill(&mut world, "cyd");
    // The probe keys in the lost shards cannot be deleted either.
    let said = one_line(&ended(&mut world, 1));
    assert!(said.contains("writes are on no live replica"), "{said}");
}

/// Starts the lecture through ada, as process `compare`, and waits for each of its `questions` to begin.
fn lecture(world: &mut World, flags: &str, questions: &[&str]) {
    let line = format!("compare lecture --attach --deadline 45s --html ours.html{flags}");
    world.spawn("compare", world.quorumor("ada").args(line.split(' ')));
    for question in questions {
        eventually(question, || world.said("compare").contains(question).then_some(()));
    }
}

#[test]
fn the_attached_lecture_leaves_a_strong_cluster_strong_and_names_the_flag() {
    let mut world = cluster(3, plain);
    NAMES[..3].iter().for_each(|it| limit(&world, it, 20));
    succeed(world.quorumor("ada").args(["mode", "strong"]));
    lecture(&mut world, "", &["1/3 modes", "2/3", "3/3"]);
    let said = ended(&mut world, 0);
    assert!(!said.contains("Switching the cluster"), "{said}");
    let page = fs::read_to_string(world.folder.path().join("ours.html")).unwrap();
    for words in [
        "What is the network like?",
        "to measure eventual mode too, add --consistency",
        "left out: gossip",
        "a picture of",
        "at the primary",
        "compare gossip --simulate --profiles ours.toml",
    ] {
        assert!(page.to_lowercase().contains(&words.to_lowercase()), "{words}: {said}");
    }
    assert_restored(&world, &NAMES[..3], "strong");
}

#[test]
fn a_hangup_ends_the_attached_lecture_and_restores_the_cluster() {
    let mut world = cluster(3, plain);
    NAMES[..3].iter().for_each(|it| limit(&world, it, 20));
    lecture(&mut world, " --consistency strong", &["1/4 modes", "2/4 gossip", "to strategy"]);
    assert_eq!(world.signal("compare", "-HUP").code(), Some(1));
    let said = world.said("compare");
    assert!(said.contains("The lecture was interrupted") && !said.contains("3/4"), "{said}");
    assert_restored(&world, &NAMES[..3], "eventual");
}

#[test]
fn attached_rounds_are_never_faster_than_their_interval_allows() {
    let world = cluster(3, plain);
    let flags =
        "7402 gossip --strategies push-pull --interval 50ms,800ms --writes 50 --deadline 30s";
    let report = report(&mut compare(&world, "ada", flags));
    assert_eq!([0, 1].map(|at| number(&report["runs"][at]["interval_ms"])), [50.0, 800.0]);
    // Three nodes begin a round about every 270 ms, and half of the writes wait for over a third of that.
    assert!(number(&report["runs"][1]["converge_from_issue_ms"]["p50"]) > 90.0, "{report}");
    assert_restored(&world, &NAMES[..3], "eventual");
}

#[test]
fn status_and_doctor_name_the_peer_that_loses_packets() {
    let world = cluster(3, plain);
    drop_arriving(&world, "cyd", "numgen inc mod 20 { 0, 7, 14 }");
    let names_cyd = |command: &str, words: &str| {
        (0..20).for_each(|_| world.set("ada", "k"));
        let text = finish(world.quorumor("ada").arg(command)).stdout.replace("\n    ", " ");
        let lines = Vec::from_iter(text.lines().filter(|it| it.contains(words)));
        matches!(lines[..], [line] if line.contains("cyd")).then_some(())
    };
    eventually("the loss in status", || names_cyd("status", "of packets lost"));
    eventually("the loss in doctor", || names_cyd("doctor", "packet loss"));
}
