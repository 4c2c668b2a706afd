//! A presence service: each instance embeds a node, publishes its status and follows the others'.

#![allow(clippy::print_stdout, reason = "an example shows what it does")]

use std::collections::BTreeMap;
use std::time::Duration;

use quorumor::{Db, Error};

const PREFIX: &str = "presence:";

/// The status of an instance that stops announcing itself expires after this time.
const TTL: Duration = Duration::from_secs(600);

fn main() -> Result<(), Error> {
    futures_lite::future::block_on(run())
}

async fn run() -> Result<(), Error> {
    // On a LAN, each instance would pass `secret_file` and find the others by itself.
    let kitchen = Db::builder("kitchen").start().await?;
    let garden = Db::builder("garden").peer(kitchen.peer_address()).start().await?;
    let mut changes = kitchen.watch(PREFIX);
    announce(&kitchen, "kitchen", "baking").await?;
    announce(&garden, "garden", "watering").await?;

    // Reading everything again is the right response to any change, including `Lagged`.
    while changes.recv().await.is_some() {
        let statuses = everybody(&kitchen).await?;
        if statuses.len() == 2 {
            statuses.iter().for_each(|(key, status)| println!("{key} is {status}"));
            break;
        }
    }
    garden.close().await;
    kitchen.close().await;
    Ok(())
}

async fn announce(db: &Db, name: &str, status: &str) -> Result<(), Error> {
    db.set_with_ttl(format!("{PREFIX}{name}"), status, TTL).await?;
    Ok(())
}

async fn everybody(db: &Db) -> Result<BTreeMap<String, String>, Error> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (mut statuses, mut scan) = (BTreeMap::new(), db.scan(PREFIX));
    while let Some(keys) = scan.next_page().await? {
        for key in keys {
            if let Some(status) = db.get(&key).await? {
                statuses.insert(text(&key), text(&status));
            }
        }
    }
    Ok(statuses)
}
