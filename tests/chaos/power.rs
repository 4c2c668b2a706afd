//! The machine loses power, again and again, and what was acknowledged is there.
//!
//! A process that is killed leaves the system's page cache behind, so it never shows whether anything
//! was synced. Here the node's disk is an ext4 image behind a loop device: what was written and not
//! synced is in the page cache of that file system, and only what it has handed to its device is in the
//! image. Power is lost in this order: the node is stopped, and waited for until each of its threads
//! is out of the kernel; the image is copied; the node is killed; the copy is put in as its disk, as
//! ext4 finds it after a power cut, and the node is started on that. All answers that clients ever get
//! were sent before the copy began. The system must not write back by itself meanwhile: ext4 commits
//! when it is asked only (`commit=`), and the system writes back what is half a minute old, which is
//! longer than a life lasts here.
//!
//! What stays out: power that is lost in the middle of a call of the system; `storage/corruption_tests.rs` takes
//! it away between any two sectors. A disk that loses what it was handed and not told to flush: this one
//! keeps all. And a name that was not synced by itself: ext4 makes all names durable together with the
//! next file whose length has changed, and the end of a segment is cut to length and synced before
//! anything goes into the next one. `a_name_is_synced_as_its_file_is` in `tests/operations/durability.rs`
//! is about that.
//!
//! A node of its own: no peer can bring anything back.

use std::fs;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use crate::common::{Client, NodeProcess, Reply, eventually};
use crate::disks::refuses_for_now;
use crate::nemesis::signal;
use crate::sealed;
use crate::site::Site;

/// What is mounted over; the images have a room of their own.
const DISK_BYTES: usize = 1 << 20;

/// Clients, and the keys of each.
const CLIENTS: usize = 6;
const KEYS: usize = 8;

/// Values up to this length: journals soon need the next segment, whose name has to be durable as well,
/// and now and then a snapshot.
const VALUE_BYTES: usize = 48 * 1024;

/// How long all the rounds of a test take, at most.
const TAKES: Duration = Duration::from_secs(120);

/// What a node promises, and how that is tried.
struct Promise {
    /// The value of the flag, which `None` leaves out.
    durability: Option<&'static str>,
    rounds: usize,
    /// How long clients write before power is lost, in turn: right after the start, too.
    lives_ms: [std::ops::Range<u64>; 2],
    /// What was acknowledged so long before the last acknowledged write is there.
    kept_after: Duration,
}

/// Nothing that was acknowledged is lost with the power.
#[test]
fn the_default_keeps_what_was_acknowledged() {
    try_out(&Promise {
        durability: None,
        rounds: 12,
        lives_ms: [1..150, 500..2_500],
        kept_after: Duration::ZERO,
    });
}

/// The last second is lost with the power, and what was acknowledged before is there. Where a sync takes
/// longer, nothing is acknowledged once two seconds' worth waits for it; one more is for clients that are
/// told late.
#[test]
fn interval_keeps_all_but_the_end() {
    try_out(&Promise {
        durability: Some("interval"),
        rounds: 4,
        lives_ms: [4_000..6_000, 4_000..6_000],
        kept_after: Duration::from_secs(3),
    });
}

/// What a client knows of a key, whose values are numbers that grow.
#[derive(Debug, Default)]
struct Story {
    /// What it showed when power was back the last time.
    shown: u64,
    /// What was acknowledged since then, and when that was heard.
    acknowledged: Vec<(Instant, u64)>,
    /// The greatest number that was ever sent.
    issued: u64,
}

impl Story {
    /// The number that must be there at least, where what was heard until `until` counts.
    fn floor(&self, until: Instant) -> u64 {
        let counts = |(heard, number): &(Instant, u64)| (*heard <= until).then_some(*number);
        self.acknowledged.iter().filter_map(counts).next_back().unwrap_or(self.shown)
    }
}

fn key(client: usize, at: usize) -> String {
    format!("client{client}.{at}")
}

/// Writes until the node is gone.
fn write_until_gone(door: SocketAddr, client: usize, stories: &mut [Story], seed: u64) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut line = Client::connect(door);
    loop {
        let at = rng.usize(..stories.len());
        let story = &mut stories[at];
        story.issued += 1;
        let value = format!("{}{}", story.issued, ".".repeat(rng.usize(..VALUE_BYTES)));
        match line.try_ask(&["SET", &key(client, at), &value]) {
            Ok(Reply::Simple(_)) => story.acknowledged.push((Instant::now(), story.issued)),
            // The journal was faster than the snapshot that takes its place, and fills the disk for a moment.
            Ok(Reply::Error(text)) if refuses_for_now(&text) => {}
            Ok(other) => panic!("a write was answered {other:?}"),
            Err(_) => return,
        }
    }
}

/// Stops a node and waits until none of its threads is in the kernel: nothing that it asked the system
/// for is still on its way then.
fn stop(node: &NodeProcess) {
    signal("-STOP", node);
    let tasks = format!("/proc/{}/task", node.id());
    eventually("every thread to stand still", || {
        let tasks = fs::read_dir(&tasks).expect("a child of ours").map_while(Result::ok);
        let state = |task: fs::DirEntry| {
            let text = fs::read_to_string(task.path().join("stat")).ok()?;
            // After the name, which may hold anything but ends with the last bracket.
            text.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next())
        };
        tasks.map(state).all(|state| state == Some('T')).then_some(())
    });
}

fn try_out(promise: &Promise) {
    let seed = crate::common::seed();
    sealed::run(TAKES, || lose_power(promise, seed));
}

fn lose_power(promise: &Promise, seed: u64) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let site = Site::sealed(1, DISK_BYTES);
    site.put_in_disk_without_power(0);
    let mut node = NodeProcess::launch(site.launch(0, promise.durability));
    let mut stories: Vec<Vec<Story>> =
        (0..CLIENTS).map(|_| (0..KEYS).map(|_| Story::default()).collect()).collect();
    let mut forgotten = 0;
    for round in 0..promise.rounds {
        let life = Duration::from_millis(rng.u64(promise.lives_ms[round % 2].clone()));
        let seeds: Vec<u64> = (0..CLIENTS).map(|_| rng.u64(..)).collect();
        let door = node.resp;
        thread::scope(|scope| {
            let clients = stories.iter_mut().zip(seeds).enumerate();
            for (client, (stories, seed)) in clients {
                scope.spawn(move || write_until_gone(door, client, stories, seed));
            }
            thread::sleep(life);
            stop(&node);
            site.copy_what_reached_the_disk(0);
            node.kill();
        });
        site.put_in_the_copy(0);
        node.start_again(&[]);
        let told = stories.iter().flatten().flat_map(|it| &it.acknowledged);
        let told: Vec<Instant> = told.map(|(heard, _)| *heard).collect();
        let last = told.iter().max().copied().unwrap_or_else(Instant::now);
        let until = last - promise.kept_after;
        let (lost, complaints) = judge(&node, &mut stories, until);
        println!(
            "{round}: power lost after {life:?}, {} writes were acknowledged, of the keys' \
                  last {lost} are gone",
            told.len()
        );
        assert!(complaints.is_empty(), "seed {seed}, round {round}: {complaints:#?}");
        forgotten += lost;
    }
    // Else nothing was taken away, and all of the above shows nothing.
    assert!(promise.kept_after.is_zero() || forgotten > 0, "what was not synced is there as well");
    node.end();
}

/// Checks every key; of how many keys the last acknowledged write is gone, and which should not have
/// been.
fn judge(node: &NodeProcess, stories: &mut [Vec<Story>], until: Instant) -> (usize, Vec<String>) {
    let (mut lost, mut complaints) = (0, Vec::new());
    let mut line = node.client();
    for (client, stories) in stories.iter_mut().enumerate() {
        for (at, story) in stories.iter_mut().enumerate() {
            let key = key(client, at);
            let shown = match line.ask(&["GET", &key]) {
                Reply::Nothing => 0,
                Reply::Bulk(text) => text.trim_end_matches('.').parse().expect("a number of ours"),
                other => panic!("GET {key} answered {other:?}"),
            };
            let (floor, last) = (story.floor(until), story.floor(Instant::now()));
            if shown < floor || shown > story.issued {
                let issued = story.issued;
                complaints.push(format!(
                    "{key} shows {shown}: {floor} has to be there, {last} was acknowledged, \
                     {issued} sent"
                ));
            }
            lost += usize::from(shown < last);
            story.shown = shown;
            story.acknowledged.clear();
        }
    }
    (lost, complaints)
}
