//! Damages the files of one member's directory in turn, follows the advice of its error, and checks that the cluster
//! becomes whole again.

#![allow(clippy::unwrap_used, reason = "the helpers of a test fail it")]

use std::fs;
use std::path::{Path, PathBuf};

use crate::common::fleet::{Fleet, assert_loaded, await_voters, command, load, pipeline};
use crate::common::{NodeProcess, eventually, seed};
use crate::harness::Setup;

const KEYS_PER_STEP: usize = 20;

#[derive(Clone, Copy, Debug)]
enum Damage {
    Emptied,
    Cut,
    Zeroed,
    Removed,
}

impl Damage {
    fn apply(self, file: &Path) {
        let bytes = fs::read(file).unwrap();
        // A segment is preallocated, and ends in zeros.
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        match self {
            Self::Emptied => fs::write(file, []),
            Self::Cut => fs::write(file, &bytes[..used / 2]),
            Self::Zeroed => fs::write(file, vec![0; bytes.len()]),
            Self::Removed => fs::remove_file(file),
        }
        .unwrap();
    }
}

/// Returns the complete files in the last node's directory, by name.
fn files(fleet: &Fleet) -> Vec<(String, PathBuf)> {
    let entries = fs::read_dir(fleet.nodes[2].folder().join("quorumor-data")).unwrap();
    let named = entries.map(|it| it.map(|it| (it.file_name().into_string().unwrap(), it.path())));
    let mut files = Vec::from_iter(named.map(Result::unwrap));
    files.retain(|(name, path)| path.is_file() && !name.ends_with(".new"));
    files.sort();
    files
}

fn find(fleet: &Fleet, kind: &str) -> Option<PathBuf> {
    files(fleet).into_iter().rfind(|(name, _)| name.starts_with(kind)).map(|(_, path)| path)
}

/// Runs the loss of the snapshot, and then up to `more` other cases in a seeded order.
fn recover(setup: Setup, more: usize) {
    use Damage::*;
    let mut fleet = setup.start(3, &[]);
    load(&fleet.nodes[0], 0..KEYS_PER_STEP);
    eventually("a snapshot", || {
        pipeline(&fleet.nodes[0], (0..100).map(|_| format!("SET large {}", "x".repeat(50_000))));
        find(&fleet, "snapshot")
    });
    let kinds =
        files(&fleet).into_iter().map(|(name, _)| name.split('-').next().unwrap().to_owned());
    let mut kinds = Vec::from_iter(kinds);
    kinds.dedup();
    let with_damage = |kind| [Emptied, Cut, Zeroed, Removed].map(|damage| (kind, damage));
    let mut cases = Vec::from_iter(kinds.iter().map(String::as_str).flat_map(with_damage));
    fastrand::Rng::with_seed(seed()).shuffle(&mut cases);
    cases.truncate(more);
    for (step, (kind, damage)) in (1..).zip([("snapshot", Emptied)].into_iter().chain(cases)) {
        let key_count = (step + 1) * KEYS_PER_STEP;
        load(&fleet.nodes[step % 3], step * KEYS_PER_STEP..key_count);
        fleet.nodes[2].end();
        eprintln!("step {step}: {kind} is {damage:?}");
        damage.apply(&find(&fleet, kind).expect("a start writes the file again"));
        let node = &mut fleet.nodes[2];
        let printed = node.output().len();
        node.start_unawaited();
        let has_refused = eventually("a start or a refusal", || {
            node.ended().map(|_| true).or(node.folder().join("ready").exists().then_some(false))
        });
        if has_refused {
            let said = node.output().split_off(printed);
            assert!(said.contains("--salvage"), "{kind} is {damage:?}: {said}");
            node.start_again(&["--salvage"]);
        }
        setup.await_rest(&fleet);
        for node in &fleet.nodes {
            let converged = command(node, &["status", "--wait-converged", "30s"]);
            assert!(converged.status.success(), "{kind} is {damage:?}: {}", converged.stdout);
            assert_loaded(node, 0..key_count);
        }
        if setup.is_strong && !setup.is_partitioned {
            await_voters(&fleet.nodes[0], 3);
        }
    }
}

fn a_damaged_member_becomes_whole(setup: Setup) {
    recover(setup, 0);
}

fn every_damage_is_repaired(setup: Setup) {
    recover(setup, usize::MAX);
}

everywhere!(
    a_damaged_member_becomes_whole,
    #[ignore = "takes minutes"]
    every_damage_is_repaired
);

/// The copy was taken while the node ran, so its segment lacks the later records and the end marker.
#[test]
fn writes_that_an_old_copy_has_overwritten_are_reported() {
    let mut node = NodeProcess::start("alone", &[]);
    let segment = node.folder().join("quorumor-data/segment-000000000001");
    load(&node, 0..100);
    let copy = fs::read(&segment).unwrap();
    load(&node, 100..200);
    node.end();
    node.start_again(&[]);
    load(&node, 200..300);
    node.end();
    fs::write(&segment, copy).unwrap();
    assert!(node.start_in_vain().1.contains("--salvage"));
    node.start_again(&["--salvage"]);
    eventually("a warning", || node.output().contains("last records are missing").then_some(()));
    assert_loaded(&node, 200..300);
    let backup = command(&node, &["backup", node.folder().join("backup").to_str().unwrap()]);
    assert_eq!(backup.status.code(), Some(5), "{}", backup.stderr);
}
