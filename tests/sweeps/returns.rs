//! Rare histories of returning laptops, under the absence oracle.

use std::process::Command;

#[test]
fn rare_histories_match_the_model() {
    for (seed, history) in [
        ("80", "two laptops return past the backlog, with replicas of an old strong epoch"),
        ("1450", "a write after a collected expiry"),
        ("1859", "a missed fold under a late delete"),
        ("1885", "a return that is cut off before the next switch"),
        ("200140", "an orphan that has replaced other offline writes"),
        ("200602", "a forgotten delete that missed a switch"),
        ("200656", "a member with late writes has collected deletes that the voters lack"),
        ("202342", "the same after a join with another laptop"),
        ("203987", "increments after a missed fold, within the backlog"),
        ("204159", "a TTL overtakes the write that recreated its key"),
        ("204462", "increments after a fold that a switch left out"),
        ("300320", "a write to an expired key that is about to be purged"),
        ("301104", "the side that has forgotten a delete joins a count from before it"),
        ("302122", "a join purges the key that it writes"),
        ("302277", "a write with an unknown outcome is decided after its key has expired"),
        ("302567", "both sides recreate an expired key, and one writes it again"),
        ("400608", "a node from a backup holds an expired key that the others are about to purge"),
        ("402634", "a forgotten delete of a write that the peer with the copy has yet to get"),
        ("402636", "a pop returns two switches before the other laptop's push"),
        ("404080", "an orphan that has replaced another laptop's write"),
        ("501825", "a key is recreated while the tombstone of an earlier expiry remains"),
        ("502766", "a node increments a counter while it fetches a copy"),
        ("504402", "a joining voter meets the one that it replaces before it has caught up"),
        ("601058", "a laptop retires all servers, and folds with the other laptop"),
        ("604141", "a replica that already votes restarts before its move has ended"),
        ("604328", "a left-out member has recreated an expired key, and forgotten the old one"),
        ("1000293", "a key ends offline while a request on its name is under way"),
        ("1000427", "a laptop leaves while it is being removed from the voters"),
        ("2000070", "a collection is drained that hides a concurrent one"),
        ("2000349", "a replica restarts between applying a write and its reply"),
        ("2000475", "a leaving replica has missed its removal from the voters"),
        ("2000477", "a returning voter replays an eventual epoch while its clients wait"),
        ("2000578", "an offline TTL survives a forgotten delete"),
        ("4000886", "an offline TTL survives a forgotten PERSIST"),
        ("3000691", "a write right after two laptops return from a switch there and back"),
        ("3000829", "late writes go to a voter that does not know their sender yet"),
        ("4000769", "a server crashes while a returning voter's links come up"),
        ("5000027", "a removed voter returns, and writes before its first handshake"),
        ("5000691", "the other laptop crashes 50 ms after the return"),
        ("6000233", "a node returns while its shard is shrinking to three voters"),
        ("6000252", "a join journals an expired key's cells again"),
        ("6001950", "a dropped replica forwards a write over a one-sided link"),
        ("6002103", "a late push meets an expired TTL of its own epoch"),
        ("6002865", "a delete meets late writes after they were left to gossip"),
        ("7001176", "an increment overtakes the SET that followed a confirmed expiry"),
        ("7002548", "a renewal interrupts a join, and a source gives up a full sync"),
        ("8000495", "a read comes back while another client's write is in doubt"),
        ("8001891", "a node that missed the switch to eventual mode loses its write's replica"),
        ("9000533", "a voter with undecided slots answers a read's query, and leaves"),
    ] {
        replay("laptops", seed, history);
    }
}

#[test]
fn rare_histories_lose_nothing_quietly() {
    for (seed, history) in [
        ("1000451", "one voter refuses a forwarded write, and the link to the other ends"),
        ("1000576", "a crash takes an unsynced write of a node's previous origin"),
        ("1000631", "both laptops leave while one is being removed from the voters"),
        ("2000268", "the writer of a second type crashes before its sync"),
        ("4000051", "a write in doubt goes on to a replica that does not vote"),
        ("4000352", "a hash hides a concurrent string, and its writer crashes"),
        ("4000354", "a list hides a concurrent string, and its writer has joined a copy"),
        ("5000729", "a laptop crashes as its first link comes up"),
        ("6000597", "a write waits for a route while its node learns of two switches"),
        ("6000795", "a late set member loses to a strong SET"),
        ("6001903", "a count hides a concurrent word, and its writer crashes"),
        ("7000313", "three nodes propose the first voters at once"),
        ("8001810", "a local RENAME has seen only the second of two pushes"),
    ] {
        replay("laptops-losses", seed, history);
    }
}

fn replay(scenario: &str, seed: &str, history: &str) {
    let mut simulate = Command::new(env!("CARGO_BIN_EXE_quorumor"));
    let done = simulate
        .args(["simulate", "--scenario", scenario, "--seed", seed])
        .output()
        .expect("a start");
    assert!(done.status.success(), "{history}: {}", String::from_utf8_lossy(&done.stdout));
}
