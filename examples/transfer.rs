//! Two withdrawals from one account at the same time: wrong in eventual mode, right in strong mode.

#![allow(clippy::print_stdout, reason = "an example shows what it does")]

use std::time::Duration;

use quorumor::{Db, Error, Mode};

const ACCOUNT: &str = "account:ada";
const TIMEOUT: Duration = Duration::from_secs(30);

fn main() -> Result<(), Error> {
    futures_lite::future::block_on(run())
}

async fn run() -> Result<(), Error> {
    let bank = Db::builder("bank").start().await?;
    let branch = Db::builder("branch").peer(bank.peer_address()).start().await?;
    let machine = Db::builder("machine").peer(bank.peer_address()).start().await?;
    for db in [&bank, &branch, &machine] {
        db.wait_peers(2, TIMEOUT).await?;
    }

    bank.set(ACCOUNT, "100").await?;
    bank.wait_converged(TIMEOUT).await?;
    // Both read the balance, both find enough, and both withdraw.
    let balances = [branch.counter(ACCOUNT).await?, machine.counter(ACCOUNT).await?];
    for (db, balance) in [&branch, &machine].into_iter().zip(balances) {
        if balance >= 80 {
            db.set(ACCOUNT, (balance - 80).to_string()).await?;
        }
    }
    bank.wait_converged(TIMEOUT).await?;
    let left = bank.counter(ACCOUNT).await?;
    println!("eventual: 80 were taken twice from 100, and {left} are left");

    bank.switch_mode(Mode::Strong).await?;
    println!("switched to {} mode", bank.mode());
    bank.set(ACCOUNT, "100").await?;
    // Both read the balance, and both withdraw only if it is still the same.
    let balances = [branch.counter(ACCOUNT).await?, machine.counter(ACCOUNT).await?];
    let (mut taken, mut refused) = (0, 0);
    for (db, balance) in [&branch, &machine].into_iter().zip(balances) {
        let (before, after) = (balance.to_string(), (balance - 80).to_string());
        match db.compare_and_set(ACCOUNT, Some(before.as_bytes()), after).await? {
            true => taken += 1,
            false => refused += 1,
        }
    }
    println!(
        "strong: {taken} withdrawal was made, {refused} was told that the account had changed"
    );
    for db in [bank, branch, machine] {
        db.close().await;
    }
    Ok(())
}
