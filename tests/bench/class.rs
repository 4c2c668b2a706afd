//! How many active rooms one `quorumor facetwit --class` serves.
//!
//! `cargo bench --bench class -- [rooms=1,15,40] [think_ms=1000]`. Every room goes through the whole lab at once,
//! answers each prompt after `think_ms`, and has two open pages: each follows FaceTwit and the embedded dashboard, and
//! polls the timeline. Reported are failed steps, the slowest room's time, the pause between two updates of a page
//! (200 ms when idle), the time of a timeline request, and the server's CPU and peak memory (Linux only).

#![allow(clippy::print_stdout, reason = "a bench prints what it measures")]
#![allow(clippy::unwrap_used, reason = "a bench that cannot go on stops")]

#[path = "../common/mod.rs"]
mod common;
#[allow(dead_code, reason = "shared with other benches")]
mod figures;
#[path = "../common/web.rs"]
mod web;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::{Value, json};
use web::{Server, call, events};

const PAGES: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The profile `demo`.
const EVENTS: &str = "events/64656d6f";

#[derive(Default)]
struct Samples {
    pauses: Mutex<Vec<Duration>>,
    polls: Mutex<Vec<Duration>>,
    labs: Mutex<Vec<Duration>>,
    /// The title and time of each step, and its failure if any.
    steps: Mutex<Vec<(String, Duration, Option<String>)>>,
}

fn main() {
    let given = figures::arguments();
    let think = Duration::from_millis(given.get("think_ms").map_or(1000, |it| it.parse().unwrap()));
    figures::head(&[
        "Rooms",
        "Failed steps",
        "Lab, s",
        "Page update, p99 ms",
        "Timeline, p99 ms",
        "Cores",
        "MB",
    ]);
    for rooms in given.get("rooms").map_or("1,15,40", String::as_str).split(',') {
        let server = Server::start(
            &std::env::temp_dir(),
            &format!("facetwit --class --page 0 --rooms {rooms}"),
        );
        let (samples, started) = (Samples::default(), Instant::now());
        thread::scope(|scope| {
            for _ in 0..rooms.parse().unwrap() {
                scope.spawn(|| use_room(server.address, think, &samples));
            }
        });
        let steps = samples.steps.into_inner();
        let failed: Vec<_> = steps.iter().filter(|step| step.2.is_some()).collect();
        let (cpu, peak) = usage(server.child.id()).unwrap_or((f64::NAN, f64::NAN));
        println!(
            "| {rooms} | {} of {} | {:.0} | {:.0} | {:.0} | {:.2} | {peak:.0} |",
            failed.len(),
            steps.len(),
            percentile(samples.labs, 100) / 1e3,
            percentile(samples.pauses, 99),
            percentile(samples.polls, 99),
            cpu / started.elapsed().as_secs_f64(),
        );
        for (title, took, failure) in if rooms == "1" { steps.iter().collect() } else { failed } {
            eprintln!(
                "  {title}: {:.1} s without prompts {}",
                took.as_secs_f64(),
                failure.as_deref().unwrap_or("")
            );
        }
    }
}

fn use_room(address: SocketAddr, think: Duration, samples: &Samples) {
    let room =
        format!("/room/{}/", call(address, "POST /rooms", "", "bench").1["code"].as_str().unwrap());
    let (latest, is_done) = (Mutex::new(Value::Null), AtomicBool::new(false));
    let is_open = || !is_done.load(Ordering::Relaxed);
    let follow = |path: &str, name| {
        let path = format!("{room}{path}");
        std::iter::repeat_with(move || events(address, &path, name))
            .flatten()
            .take_while(|_| is_open())
    };
    thread::scope(|scope| {
        for page in 0..PAGES {
            let (follow, latest) = (&follow, &latest);
            scope.spawn(move || {
                let mut before = None;
                for overview in follow(EVENTS, "overview") {
                    samples
                        .pauses
                        .lock()
                        .extend(before.replace(Instant::now()).map(|it| it.elapsed()));
                    if page == 0 {
                        *latest.lock() = overview;
                    }
                }
            });
            scope.spawn(move || follow("cluster/dashboard/events", "view").count());
            scope.spawn(|| {
                let mut query = String::new();
                while is_open() {
                    let (asked, line) =
                        (Instant::now(), format!("GET {room}cluster/dashboard/timeline?{query}"));
                    let (_, reply) = call(address, &line, "", "");
                    samples.polls.lock().push(asked.elapsed());
                    let cursor = |peer: &Value| {
                        format!("{}={}&", peer["id"].as_str().unwrap(), peer["cursor"])
                    };
                    query = reply["peers"].as_array().unwrap().iter().map(cursor).collect();
                    thread::sleep(POLL_INTERVAL);
                }
            });
        }
        let started = Instant::now();
        run_lab(
            |command| drop(call(address, &format!("POST {room}command"), "", &command.to_string())),
            &latest,
            think,
            samples,
        );
        samples.labs.lock().push(started.elapsed());
        is_done.store(true, Ordering::Relaxed);
    });
}

fn run_lab(send: impl Fn(Value), latest: &Mutex<Value>, think: Duration, samples: &Samples) {
    let steps = common::eventually("the page", || latest.lock()["steps"].as_array().cloned());
    for (id, step) in (1..).zip(steps) {
        send(json!({ "do": "step", "step": step["id"], "profile": "demo", "paced": true }));
        let (started, mut thought, mut turn) = (Instant::now(), Duration::ZERO, Value::Null);
        let last = loop {
            let run = latest.lock()["run"].clone();
            if run["id"] == id && run["running"] == false {
                break run["lines"].as_array().unwrap().last().unwrap().clone();
            }
            let prompt = &run["prompt"];
            if prompt.is_object() && prompt["turn"] != turn {
                turn = prompt["turn"].clone();
                thread::sleep(think);
                thought += think;
                send(
                    json!({ "do": "next", "turn": turn, "choice": prompt["choices"].get(0).map(|_| 0) }),
                );
            }
            thread::sleep(POLL_INTERVAL / 4);
        };
        let failure = (last["kind"] != "conclusion").then(|| last["text"].to_string());
        samples.steps.lock().push((
            step["title"].as_str().unwrap().to_owned(),
            started.elapsed() - thought,
            failure,
        ));
    }
}

/// By nearest rank, in milliseconds.
fn percentile(samples: Mutex<Vec<Duration>>, percent: usize) -> f64 {
    let mut samples = samples.into_inner();
    samples.sort_unstable();
    samples[(samples.len() * percent).div_ceil(100) - 1].as_secs_f64() * 1e3
}

/// A process's CPU seconds and peak resident megabytes.
fn usage(process: u32) -> Option<(f64, f64)> {
    let read = |file| std::fs::read_to_string(format!("/proc/{process}/{file}")).ok();
    let ticks: f64 =
        read("stat")?.split(' ').skip(13).take(2).filter_map(|it| it.parse::<f64>().ok()).sum();
    let peak: f64 =
        read("status")?.split_once("VmHWM:")?.1.split_whitespace().next()?.parse().ok()?;
    Some((ticks / 100.0, peak * 1024.0 / 1e6))
}
