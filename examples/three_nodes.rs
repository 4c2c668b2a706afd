//! Three nodes in one process: a write at one is read at another, and all agree.

#![allow(clippy::print_stdout, reason = "an example shows what it does")]

use std::time::Duration;

use quorumor::{Db, Error};

const TIMEOUT: Duration = Duration::from_secs(30);

fn main() -> Result<(), Error> {
    futures_lite::future::block_on(run())
}

async fn run() -> Result<(), Error> {
    let ada = Db::builder("ada").start().await?;
    // One address is enough: peers tell each other about the rest.
    let grace = Db::builder("grace").peer(ada.peer_address()).start().await?;
    let alan = Db::builder("alan").peer(ada.peer_address()).start().await?;
    for db in [&ada, &grace, &alan] {
        db.wait_peers(2, TIMEOUT).await?;
    }
    println!("three nodes are linked");

    ada.set("ada:note", "hello, FaceTwit").await?;
    ada.wait_replicated(2, TIMEOUT).await?;
    println!("ada wrote; 2 peers have it");
    let note = alan.get("ada:note").await?.unwrap_or_default();
    println!("alan reads: {}", String::from_utf8_lossy(&note));

    alan.delete("ada:note").await?;
    alan.wait_converged(TIMEOUT).await?;
    println!("alan deleted; all nodes agree");
    println!("ada reads: {:?}", ada.get("ada:note").await?);
    for db in [ada, grace, alan] {
        db.close().await;
    }
    Ok(())
}
