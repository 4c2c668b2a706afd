//! A shared status board: each machine embeds a node, posts the lines that you type, and shows everybody's.

#![allow(clippy::print_stdout, reason = "an example shows what it does")]

use std::env;
use std::error::Error;
use std::time::Duration;

use async_std::io::{BufReader, stdin};
use async_std::prelude::*;
use async_std::task;
use quorumor::{Db, Event, Mirror};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Status {
    name: String,
    text: String,
}

fn main() {
    if let Err(error) = task::block_on(run()) {
        eprintln!("{error}");
        std::process::exit(1);
    }
}

async fn run() -> Result<(), Box<dyn Error>> {
    let name = env::args().nth(1).ok_or("usage: embedded NAME [CODE [HOST:PORT]]")?;
    // The directory keeps the data and the secret, so later starts need no code and no network.
    let directory = format!("board-{name}");
    let mut builder = Db::builder(&name).data_dir(&directory);
    builder = match (env::args().nth(2), env::args().nth(3)) {
        (None, _) => builder.create(),
        (Some(code), None) => builder.join(code),
        (Some(code), Some(inviter)) => builder.join(code).peer(inviter),
    };
    if let Ok(address) = env::var("LISTEN") {
        builder = builder.listen(address.parse()?);
    }
    let db = builder.start().await?;
    if env::args().len() == 2 && db.node().members().len() <= 1 {
        println!(
            "This board has no other member. To join another, delete {directory} and pass a code."
        );
    }
    println!("Type a status, /invite, /strong or /eventual.");
    task::spawn(show(db.mirror("status:")));

    let mut lines = BufReader::new(stdin()).lines();
    while let Some(Ok(line)) = lines.next().await {
        obey(&db, &name, line).await.unwrap_or_else(|error| eprintln!("{error}"));
    }
    db.close().await;
    Ok(())
}

async fn obey(db: &Db, name: &str, text: String) -> Result<(), Box<dyn Error>> {
    match text.strip_prefix('/') {
        Some("invite") => println!("code: {}", db.invite(1, Duration::from_secs(600)).await?),
        Some(mode) => db.switch_mode(mode.parse()?).await?,
        None if text.is_empty() => {}
        None => {
            // Eventual mode takes this offline too; strong mode needs a majority of the voters.
            db.set_typed(format!("status:{name}"), &Status { name: name.into(), text }).await?;
            println!("posted in {} mode", db.mode());
        }
    }
    Ok(())
}

async fn show(mut mirror: Mirror) {
    while let Some(event) = mirror.recv().await {
        match event {
            Event::Set(entry) => match entry.decode() {
                Ok(Status { name, text }) => println!("{}: {text:?}", name.escape_debug()),
                Err(error) => eprintln!("{error}"),
            },
            Event::Stale(why) => println!("out of date: {why}"),
            _ => {}
        }
    }
}
