//! Strong mode: the primary stops without notice during writes, and no acknowledged write is lost.

#![allow(clippy::print_stdout, reason = "an example shows what it does")]

use std::time::{Duration, Instant};

use quorumor::server::{Cluster, LocalOptions};
use quorumor::{Client, Error, Mode};

/// How many writes there are, and before which of them the primary stops.
const WRITES: usize = 200;
const STOPS_AT: usize = 100;

const TIMEOUT: Duration = Duration::from_secs(40);

fn main() -> Result<(), Box<dyn std::error::Error>> {
    futures_lite::future::block_on(run())
}

async fn run() -> Result<(), Box<dyn std::error::Error>> {
    // A local `Cluster` runs three nodes that can be stopped and cut off.
    let mut options = LocalOptions::default();
    options.consistency = Mode::Strong;
    let cluster = Cluster::start_local(options).await?;
    let first = Client::at(&cluster, cluster.nodes()[0].id())?;
    retry(async || first.set("note", "note 0").await).await?;
    println!("three voters");

    let primary = cluster.nodes()[0].status().strong.primary.ok_or("there is no primary")?;
    let others: Vec<_> =
        cluster.nodes().iter().filter(|it| it.id().to_string() != primary).collect();
    let writer = Client::at(&cluster, others[0].id())?;
    let reader = Client::at(&cluster, others[1].id())?;
    for number in 1..=WRITES {
        if number == STOPS_AT {
            cluster.stop(primary.parse()?)?;
        }
        let note = format!("note {number}");
        retry(async || writer.set("note", &note).await).await?;
        let read = retry(async || reader.get("note").await).await?;
        if read.as_deref() != Some(note.as_bytes()) {
            return Err(format!("{note} was acknowledged, and {read:?} was read").into());
        }
    }
    // Writes succeed before the log names a new primary.
    let started = Instant::now();
    while others[0].status().strong.primary.is_none_or(|now| now == primary) {
        if started.elapsed() > TIMEOUT {
            return Err("no other voter became the primary".into());
        }
        retry(async || writer.set("note", "done").await).await?;
    }
    println!("the primary was lost in the middle of {WRITES} writes, and another one took over");
    println!("{WRITES} were acknowledged, and each was read at another node at once");
    cluster.close().await;
    Ok(())
}

/// Repeats an idempotent call, which is safe even if its outcome is unknown.
async fn retry<T>(call: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    let started = Instant::now();
    loop {
        match call().await {
            Err(Error::Unavailable(_) | Error::OutcomeUnknown(_) | Error::Loading)
                if started.elapsed() < TIMEOUT =>
            {
                async_io::Timer::after(Duration::from_millis(20)).await;
            }
            result => return result,
        }
    }
}
