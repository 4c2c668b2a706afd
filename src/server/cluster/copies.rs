//! Compares the replicas' copies of one key, for `quorumor get --all` and the dashboard.
//!
//! Two replicas agree if their visible values come from the same writes. Equal values from different writes do not
//! agree, since one of those writes has yet to arrive. All missing keys are equal, with or without a tombstone.
//!
//! Each replica reports an `Inspection`: the start of the value (its *preview*), the highest stamp and a hash of
//! the whole key (the field `fingerprint`).
//!
//! In strong mode a replica may apply the log a moment after the others. So differing copies are polled again for a
//! while, and a replica that catches up does not count as differing.

use std::time::{Duration, Instant};

use async_io::Timer;
use async_std::future::timeout;
use serde::Serialize;

use super::{Cluster, Peer};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::stamp::Stamp;
use crate::server::rpc::member::{Inspection, PeerError, Version};

/// How long a replica in strong mode gets to catch up with the others.
const APPLY_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A key at one replica.
#[derive(Debug)]
pub(crate) struct KeyCopy {
    pub(crate) peer: Peer,
    pub(crate) result: Result<Inspection, PeerError>,
    /// An id shared by all copies that are not known to differ; `None` if the replica did not answer.
    pub(crate) group: Option<usize>,
    pub(crate) likeness: Likeness,
}

/// How a copy compares with the one that has the highest stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Likeness {
    Same,
    Differs,
    /// In strong mode: the copy still differs, but only because the key keeps changing. It has caught up with the
    /// newest copy of the first poll.
    Trailing,
    /// The replica did not answer.
    Silent,
}

impl Cluster {
    /// Returns the copies of `key`, in the order of [`Cluster::inspect`].
    pub(crate) async fn copies(&self, key: &[u8]) -> Vec<KeyCopy> {
        let deadline = Instant::now() + APPLY_TIME;
        let first = compare_all(self.inspect_peers(key, None).await);
        let is_strong = self.nodes().iter().any(|node| node.router().mode() == Mode::Strong);
        let differs = |copies: &[KeyCopy]| copies.iter().any(|it| it.likeness == Likeness::Differs);
        let mut latest: Option<Vec<KeyCopy>> = None;
        while is_strong && differs(latest.as_ref().unwrap_or(&first)) && Instant::now() < deadline {
            Timer::after(POLL_INTERVAL).await;
            let time_left = deadline.saturating_duration_since(Instant::now());
            if let Ok(results) = timeout(time_left, Box::pin(self.inspect_peers(key, None))).await {
                latest = Some(mark_trailing(&first, compare_all(results)));
            }
        }
        latest.unwrap_or(first)
    }

    /// Pairs a stamp of `key` with its writer's name, if a node in this process serves the key's shard.
    pub(crate) fn stamp_with_writer(&self, key: &[u8], stamp: Stamp) -> Option<Version> {
        let replica = self.nodes().iter().find_map(|node| {
            node.router().serving_replica(node.host().effective_layout().shard_of(key))
        })?;
        let version = Version::of(replica.lock().shard(), stamp);
        Some(version)
    }
}

/// Compares each copy with the newest one, and groups the copies that do not differ. A group's id is the index of its
/// first copy.
fn compare_all(results: Vec<(Peer, Result<Inspection, PeerError>)>) -> Vec<KeyCopy> {
    let inspections: Vec<_> = results.iter().map(|(_, result)| result.as_ref().ok()).collect();
    let answers =
        || inspections.iter().enumerate().filter_map(|(index, copy)| Some((index, (*copy)?)));
    // `max_by_key` returns the last of equals, so reverse the list to get the first.
    let newest = answers().rev().max_by_key(|(_, copy)| highest_stamp(copy));
    let classify = |(index, copy): (usize, &Option<&Inspection>)| {
        let Some((copy, (newest_index, newest))) = copy.zip(newest) else {
            return (None, Likeness::Silent);
        };
        let first_alike = answers().find(|(_, other)| compare(copy, other) != Likeness::Differs);
        let likeness = if index == newest_index { Likeness::Same } else { compare(copy, newest) };
        (first_alike.map(|(index, _)| index), likeness)
    };
    let classes: Vec<_> = inspections.iter().enumerate().map(classify).collect();
    let copy = |((peer, result), (group, likeness))| KeyCopy { peer, result, group, likeness };
    results.into_iter().zip(classes).map(copy).collect()
}

/// Marks a differing copy of the `later` poll as trailing if it has changed since the `first` poll, and is now at least
/// as new as the newest copy was then.
fn mark_trailing(first: &[KeyCopy], mut later: Vec<KeyCopy>) -> Vec<KeyCopy> {
    let newest = first.iter().filter_map(|it| highest_stamp(it.result.as_ref().ok()?)).max();
    for copy in later.iter_mut().filter(|it| it.likeness == Likeness::Differs) {
        let has_changed =
            first.iter().any(|earlier| earlier.peer == copy.peer && earlier.result != copy.result);
        if has_changed && copy.result.as_ref().is_ok_and(|it| highest_stamp(it) >= newest) {
            copy.likeness = Likeness::Trailing;
        }
    }
    later
}

/// Compares two copies by their hashes of the whole key.
fn compare(one: &Inspection, other: &Inspection) -> Likeness {
    let is_same =
        one.kind == other.kind && (one.kind == "none" || one.fingerprint == other.fingerprint);
    if is_same { Likeness::Same } else { Likeness::Differs }
}

fn highest_stamp(copy: &Inspection) -> Option<Stamp> {
    copy.winner.as_ref().map(|it| it.stamp)
}

#[cfg(test)]
mod tests {
    use super::Likeness::{Differs, Same, Silent, Trailing};
    use super::*;
    use crate::protocol::model::id::{NodeId, Origin};
    use crate::protocol::model::stamp::{Epoch, Lamport};
    use crate::server::cluster::Presence;

    /// Returns an inspection with a truncated preview. With `lamport` 0, the key has no stamp.
    fn inspection(kind: &str, lamport: u64, fingerprint: u64) -> Option<Inspection> {
        let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(lamport), origin: Origin(1) };
        let winner = (lamport > 0).then(|| Version { stamp, writer: "bob".to_owned() });
        let (kind, preview) = (kind.to_owned(), "v".to_owned());
        Some(Inspection { kind, preview, truncated: true, winner, losers: Vec::new(), fingerprint })
    }

    /// Each row has two replicas' copies, as type, highest stamp and fingerprint, and how each compares with the
    /// newest.
    #[test]
    fn copies_are_compared_with_the_newest() {
        for (copies, expected) in [
            ([inspection("hash", 5, 1), inspection("hash", 5, 2)], [Same, Differs]),
            // The stamps differ, because only one replica still has the tombstone of a field.
            ([inspection("hash", 5, 1), inspection("hash", 6, 1)], [Same, Same]),
            ([inspection("none", 0, 0), inspection("none", 6, 0)], [Same, Same]),
            ([inspection("none", 0, 0), inspection("string", 6, 1)], [Differs, Same]),
            ([None, inspection("hash", 5, 1)], [Silent, Same]),
        ] {
            let peer = Peer { id: NodeId(1), name: String::new(), presence: Presence::Up };
            let results = copies.map(|it| (peer.clone(), it.ok_or(PeerError::Unreachable)));
            let copies = compare_all(results.into());
            assert!(copies.iter().map(|it| it.likeness).eq(expected), "{copies:?}");
            let is_one_group = !expected.iter().any(|it| matches!(it, Differs | Silent));
            assert_eq!(copies[0].group == copies[1].group, is_one_group, "{copies:?}");
        }
    }

    #[test]
    fn only_a_replica_that_catches_up_is_trailing() {
        let poll = |stamps: [u64; 2]| {
            let copy = |(id, lamport)| {
                let peer = Peer { id: NodeId(id), name: String::new(), presence: Presence::Up };
                (peer, Ok(inspection("string", lamport, lamport).unwrap()))
            };
            compare_all((0..).zip(stamps).map(copy).collect())
        };
        // The first poll finds the stamps 5 and 3. A copy is trailing only if it has changed since, and has reached 5.
        for (later, expected) in [
            ([5, 5], [Same, Same]),
            ([7, 5], [Same, Trailing]),
            ([7, 3], [Same, Differs]),
            ([7, 4], [Same, Differs]),
            ([5, 7], [Differs, Same]),
        ] {
            let copies = mark_trailing(&poll([5, 3]), poll(later));
            assert!(copies.iter().map(|it| it.likeness).eq(expected), "{copies:?}");
        }
    }
}
