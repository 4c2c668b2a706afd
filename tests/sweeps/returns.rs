//! Rare histories of returning laptops, under the absence oracle.

use std::process::Command;

#[test]
fn rare_histories_match_the_model() {
    for (seed, history) in [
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
    ] {
        let mut simulate = Command::new(env!("CARGO_BIN_EXE_quorumor"));
        let done =
            simulate.args(["simulate", "--scenario", "laptops", "--seed", seed]).output().unwrap();
        assert!(done.status.success(), "{history}: {}", String::from_utf8_lossy(&done.stdout));
    }
}
