//! One picture to many peers, which pass its stripes on. T is the time of one copy through a port of 20 Mbit/s.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use quorumor::protocol::operation::Mode;
use quorumor::protocol::profile::Profile;
use quorumor::sim::load::{Cluster, Conditions, Key, Links};

use crate::scripted::{Broken, MS, SECOND, Setup, builtin, median, profile};

const MB: usize = 1_000_000;
const T: Duration = Duration::from_millis(400);

/// The time in T until all nodes but `excused` have the values.
fn arrival(cluster: &mut Cluster, keys: &[Key], excused: Option<usize>) -> Result<f64, Broken> {
    let begin = cluster.now();
    while keys.iter().flat_map(|it| cluster.lacking(*it)).any(|it| Some(it) != excused) {
        cluster.pass(MS)?;
        assert!(cluster.now().since(begin) < 60 * SECOND, "the values do not arrive");
    }
    Ok(cluster.now().since(begin).div_duration_f64(T))
}

#[track_caller]
fn assert_at_most(figure: f64, bound: f64, what: &str) {
    assert!(figure <= bound, "{what}: {figure:.2} exceeds {bound}");
}

#[test]
fn a_picture_takes_about_the_time_of_one_copy() -> Result<(), Broken> {
    let large = [(Setup::EVENTUAL, 12, 1.4), (Setup::EVENTUAL, 20, 1.5), (Setup::STRONG, 12, 2.4)];
    for (setup, nodes, bound) in Setup::ALL.map(|it| (it, 5, 1.3)).into_iter().chain(large) {
        let mut cluster = setup.start(nodes, 5, Links::ports(20).profile())?;
        for writer in [cluster.primary().unwrap_or(0), nodes - 1] {
            let is_forwarded = setup.mode == Mode::Strong && !cluster.is_voter(writer);
            let (key, what) = (cluster.set(writer, MB)?, format!("{setup:?}, {writer} of {nodes}"));
            assert_at_most(
                arrival(&mut cluster, &[key], None)?,
                bound + f64::from(is_forwarded),
                &what,
            );
            let sent: usize = cluster.settle()?.iter().sum();
            assert_at_most(sent as f64 / (MB * (nodes - 1)) as f64, 1.15, "copies");
        }
    }
    Ok(())
}

#[test]
fn only_the_replicas_of_a_shard_get_its_pieces() -> Result<(), Broken> {
    let mut cluster = Setup::SHARDS.start(6, 3, Links::ports(20).profile())?;
    cluster.set(cluster.primary().unwrap(), MB)?;
    let received = cluster.settle()?;
    assert_eq!(received.iter().filter(|it| **it > MB / 20).count(), 2, "{received:?}");
    Ok(())
}

#[test]
fn a_slow_peer_delays_the_others_little() -> Result<(), Broken> {
    for (setup, nodes) in Setup::ALL.map(|it| (it, 5)).into_iter().chain([(Setup::EVENTUAL, 12)]) {
        for links in [Links::ports(20).with_port(3, 2), Links::ports(20).with_slow(3, 1)] {
            let mut cluster = setup.start(nodes, 5, links.profile())?;
            assert_ne!(cluster.primary(), Some(3));
            let key = cluster.set(0, MB)?;
            assert_at_most(
                arrival(&mut cluster, &[key], Some(3))?,
                4.0,
                &format!("{setup:?}, {links:?}"),
            );
            cluster.settle()?;
        }
    }
    Ok(())
}

#[test]
fn a_forwarder_that_fails_delays_the_others_by_2_s_at_most() -> Result<(), Broken> {
    for setup in Setup::ALL {
        let mut cluster = setup.start(5, 5, Links::ports(20).profile())?;
        for fail in [Cluster::crash, Cluster::freeze, Cluster::cut_off] {
            for done in [0.1, 0.9] {
                let writer = cluster.primary().unwrap_or(0);
                let (key, lost) = (cluster.set(writer, MB)?, (writer + 1) % 5);
                cluster.pass(T.mul_f64(done))?;
                fail(&mut cluster, lost);
                let delay =
                    (done + arrival(&mut cluster, &[key], Some(lost))? - 1.0) * T.as_secs_f64();
                assert_at_most(delay, 2.0, &format!("{setup:?}, after {done} T"));
                cluster.bring_back(lost)?;
                cluster.settle()?;
            }
        }
    }
    Ok(())
}

/// Compares with whole copies.
fn assert_no_slower(profile: &Profile, writers: usize) -> Result<(), Broken> {
    let time = |uses_stripes, mode| -> Result<f64, Broken> {
        let mut conditions = Conditions::new(5, profile.clone());
        conditions.uses_stripes = uses_stripes;
        let (mut cluster, mut time) = (Cluster::new(conditions), 0.0);
        cluster.form(mode)?;
        for _ in 0..4 {
            let keys = Result::<Vec<_>, _>::from_iter((0..writers).map(|it| cluster.set(it, MB)))?;
            time += arrival(&mut cluster, &keys, None)?;
            cluster.settle()?;
        }
        Ok(time)
    };
    for mode in [Mode::Eventual, Mode::Strong] {
        let what = format!("{mode}, {writers} on {}", profile.description());
        assert_at_most(time(true, mode)? / time(false, mode)?, 1.1, &what);
    }
    Ok(())
}

#[test]
#[ignore = "a known fault"]
fn known_fault_stripes_cost_15_percent_on_a_wan() -> Result<(), Broken> {
    assert_no_slower(&builtin("wan"), 1)
}

#[test]
fn stripes_cost_little_where_they_gain_nothing() -> Result<(), Broken> {
    assert_no_slower(&builtin("wifi"), 1)?;
    assert_no_slower(&builtin("lan"), 5)?;
    assert_no_slower(&Links::shared(20).profile(), 1)?;
    assert_no_slower(&Links::ports(20).with_port(0, 1_000).with_slow(0, 20).profile(), 1)?;
    assert_no_slower(&Links::ports(20).profile(), 5)
}

/// Each port needs 176 ms for 11 copies of two values, with or without stripes.
#[test]
fn a_burst_at_all_nodes_takes_little_longer_than_the_ports_need() -> Result<(), Broken> {
    let mut cluster = Setup::EVENTUAL.start(12, 5, builtin("lan"))?;
    let mut times = Vec::new();
    for _ in 0..6 {
        let keys = Result::<Vec<_>, _>::from_iter((0..24).map(|it| cluster.set(it % 12, MB)))?;
        times.push(T.mul_f64(arrival(&mut cluster, &keys, None)?));
        cluster.settle()?;
    }
    assert!(times.iter().all(|time| *time <= 240 * MS), "{times:?}");
    // The bursts say nothing against stripes. Whole copies would take 88 ms.
    let key = cluster.set(0, MB)?;
    let alone = T.mul_f64(arrival(&mut cluster, &[key], None)?);
    assert!(alone < 44 * MS, "{alone:?}");
    Ok(())
}

/// Each port needs 32 ms for four copies. The windows outgrow a picture one after another.
#[test]
fn writers_on_a_fast_lan_do_not_hold_up_their_own_requests() -> Result<(), Broken> {
    let mut cluster = Setup::EVENTUAL.start(5, 5, builtin("lan"))?;
    for round in 0..6 {
        let keys = Result::<Vec<_>, _>::from_iter((0..5).map(|it| cluster.set(it, MB)))?;
        let time = T.mul_f64(arrival(&mut cluster, &keys, None)?);
        assert!(round == 0 || time < 40 * MS, "round {round}: {time:?}");
        cluster.settle()?;
    }
    Ok(())
}

#[test]
fn a_fast_writer_is_not_slowed_by_peers_that_send_slower_than_they_receive() -> Result<(), Broken> {
    assert_no_slower(&Links::ports(20).with_port(0, 1_000).profile(), 1)
}

/// A primary that sends both copies itself stores 1,250 kB/s.
#[test]
fn a_stream_of_pictures_fills_the_port_of_the_primary_once() -> Result<(), Broken> {
    let mut cluster = Setup::STRONG.start(3, 3, Links::ports(20).profile())?;
    let (begin, primary) = (cluster.now(), cluster.primary().unwrap());
    (0..2).for_each(|_| cluster.start_writer(primary, MB, Duration::ZERO));
    cluster.pass(20 * T)?;
    assert_at_most(20.0 / cluster.answered(begin).len() as f64, 1.12, "T per picture");
    cluster.settle()?;
    Ok(())
}

/// The bound is the time of whole copies, or that of stripes where they win.
#[test]
fn a_picture_takes_the_better_way_on_each_network() -> Result<(), Broken> {
    let switch = |latency| format!("port = '20 Mbit/s'\ndefault.latency = '{latency}us'");
    let near = |text| format!("{text}\ndefault.latency = '250us'");
    let cases = [
        (near("medium = '30 Mbit/s'\nwireless = '1-'"), 6, 0, f64::MAX),
        (near("medium = '30 Mbit/s'\nwireless = '3-'\nport = '1 Gbit/s'"), 7, 0, f64::MAX),
        (near("port = '2 Mbit/s'\nports.0 = '100 Mbit/s'"), 6, 0, f64::MAX),
        (near("port = '50 Mbit/s'"), 3, 5, f64::MAX),
        (near("port = '1 Gbit/s'"), 5, 0, 0.03),
        (switch(250), 3, 0, 1.1),
        (switch(750), 7, 0, 1.2),
        (switch(1_450), 7, 0, 1.2),
        (switch(250), 20, 0, 1.3),
    ];
    for (links, nodes, delay, striped) in cases {
        let times = |uses_stripes, count| -> Result<Vec<f64>, Broken> {
            let mut conditions = Conditions::new(nodes, profile(&links));
            conditions.uses_stripes = uses_stripes;
            let mut cluster = Cluster::new(conditions);
            cluster.form(Mode::Eventual)?;
            (0..nodes).for_each(|node| cluster.set_delay(node, delay * MS));
            Result::from_iter((0..count).map(|_| {
                cluster.pass(SECOND / 2)?;
                let key = cluster.set(0, MB)?;
                arrival(&mut cluster, &[key], None)
            }))
        };
        let (ours, whole) = (times(true, 7)?, median(times(false, 3)?));
        let (best, what) = (whole.min(striped), format!("{links:?}: {ours:.3?}, whole {whole:.3}"));
        assert_at_most(median(&ours[2..]) / best, 1.15, &what);
        assert_at_most(ours[0].max(ours[1]) / best, 2.3, &what);
    }
    Ok(())
}

/// One copy takes 0.4 T, and four take 1.6 T. Far links must not take the near ones' share of a port.
#[test]
fn stripes_win_beside_far_peers() -> Result<(), Broken> {
    let mut cluster = Setup::EVENTUAL.start(5, 5, Links::ports(50).profile())?;
    (0..).zip([1, 1, 1, 8, 8]).for_each(|(node, delay)| cluster.set_delay(node, delay * MS));
    cluster.pass(10 * SECOND)?;
    for (writer, bound) in [(0, 0.8), (4, 1.2)] {
        let times = Result::<Vec<_>, _>::from_iter((0..7).map(|_| {
            cluster.pass(SECOND / 2)?;
            let key = cluster.set(writer, MB)?;
            arrival(&mut cluster, &[key], None)
        }))?;
        assert_at_most(*median(&times[2..]), bound, &format!("{writer}: {times:.2?}"));
    }
    Ok(())
}

/// A picture with a probe takes 0.9 T and more here. One receiver's chance share of it must not cause another, or end its stripes.
#[test]
fn only_the_first_picture_of_a_writer_is_slow_beside_far_peers() -> Result<(), Broken> {
    let links = profile(
        "port = '48 Mbit/s'
        default = { latency = '2300us', jitter = '100us' }
        link = [{ from = '0-2', to = '3-4', latency = '9300us' }, { from = 3, to = 4, latency = '16300us' }]",
    );
    // With seed 15, one receiver gets so large a share that stripes would lose against it.
    for (seed, writer) in (1..=4).chain([15]).flat_map(|seed| [0, 4].map(|it| (seed, it))) {
        let mut conditions = Conditions::new(5, links.clone());
        conditions.seed = seed;
        let mut cluster = Cluster::new(conditions);
        cluster.form(Mode::Eventual)?;
        cluster.pass(10 * SECOND)?;
        let times = Result::<Vec<_>, _>::from_iter((0..4).map(|_| {
            cluster.pass(SECOND)?;
            let key = cluster.set(writer, MB)?;
            arrival(&mut cluster, &[key], None)
        }))?;
        let slowest = times[1..].iter().copied().fold(0.0, f64::max);
        assert_at_most(slowest, 0.85, &format!("seed {seed}, writer {writer}: {times:.2?}"));
    }
    Ok(())
}

/// The ports carry 2.5 pictures a second, and the camera takes 4.
#[test]
fn the_peers_of_a_camera_skip_the_same_pictures() -> Result<(), Broken> {
    for setup in Setup::ALL.into_iter().filter(|it| it.mode == Mode::Eventual) {
        let nodes = if setup.is_partitioned { 5 } else { 6 };
        let mut cluster = setup.start(nodes, 5, Links::ports(10).profile())?;
        let (mut versions, mut shown) =
            (vec![cluster.set(0, MB / 2)?], vec![BTreeSet::new(); nodes]);
        for step in 1..=400 {
            cluster.pass(50 * MS)?;
            for (number, key) in versions.iter().enumerate() {
                let lacking = cluster.lacking(*key);
                (0..nodes)
                    .filter(|it| !lacking.contains(it))
                    .for_each(|it| _ = shown[it].insert(number));
            }
            if step % 5 == 0 {
                versions.push(cluster.overwrite(0, versions[0], MB / 2)?);
            }
        }
        assert!(shown.iter().all(|it| it.len() >= 30), "{setup:?}, in 20 s: {shown:?}");
        cluster.settle()?;
    }
    Ok(())
}

/// Simulates 30 writes of 200 kB on a profile with these keys, and checks the median time until all nodes have one.
fn assert_short_values_arrive_within(milliseconds: u32, keys: &str, flags: &str) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let text = format!("description = 'test'\n{keys}\ndefault.latency = '250us'");
    std::fs::write(folder.path().join("test.toml"), text).expect("a writable directory");
    let flags = format!(
        "compare --simulate --profiles test.toml --strategies eager+push-pull --values 200000 --writes 30 --even \
        --runs 1 --fail-if issue.p50>{milliseconds}ms {flags}"
    );
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorumor"));
    let output = command.args(flags.split(' ')).current_dir(&folder).output().expect("a program");
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    assert!(output.status.success(), "{flags}\n{stdout}{stderr}");
}

/// One copy takes 80 ms, and two take 160. The probe has sent most of each stripe when it ends.
#[test]
fn short_values_keep_their_stripes_on_a_switch() {
    for mode in ["eventual", "strong"] {
        let flags = format!("--nodes 3 --rate 3 --consistency {mode}");
        assert_short_values_arrive_within(108, "port = '20 Mbit/s'", &flags);
    }
}

/// A laptop's whole copies are on the air 9 times, which takes 480 ms.
#[test]
fn short_values_lose_their_stripes_at_an_access_point() {
    for mode in ["eventual", "strong"] {
        let flags = format!("--nodes 6 --rate 0.75 --consistency {mode}");
        assert_short_values_arrive_within(528, "medium = '30 Mbit/s'\nwireless = '1-'", &flags);
    }
}
