//! Explains a key's current value: which version won, and which versions lost to it.
//!
//! Of two concurrent writes, one is dropped. The replica remembers the latest such conflicts, so that a user can find
//! out why a write has vanished. It records who wrote the loser, which write won and when it detected the conflict, but
//! not the lost value.
//!
//! The conflicts are kept in a bounded ring buffer, in memory only. The winner's arrival time is known to about a
//! second (`arrivals`).

use std::collections::VecDeque;
use std::time::Duration;

use super::Replicated;
use crate::protocol::model::cell::{Field, Key};
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::role;
use crate::protocol::model::role::Role;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::model::version::VersionVector;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::event::{Conflict, Event};

/// How many recent conflicts are kept for queries.
const CONFLICTS_MAX: usize = 1_024;

/// The latest conflicts, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Conflicts(VecDeque<ConflictEntry>);

/// A conflict, with the time at which it was detected and the field of the write that caused it.
#[derive(Debug)]
struct ConflictEntry {
    detected_at: Time,
    field: Field,
    conflict: Conflict,
}

impl Conflicts {
    pub(crate) fn remember(&mut self, detected_at: Time, field: Field, conflict: Conflict) {
        if self.0.len() == CONFLICTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(ConflictEntry { detected_at, field, conflict });
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Conflict> {
        self.0.iter().map(|entry| &entry.conflict)
    }
}

/// The author of a write, as far as the roster can identify it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Writer {
    /// The write's origin.
    pub origin: Origin,
    /// The ID and name of the node that uses or used this origin.
    pub node: Option<(NodeId, String)>,
}

/// The version that currently wins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Winner {
    /// The version's position in the total order of writes.
    pub stamp: Stamp,
    /// The dot that identifies the version.
    pub dot: Dot,
    /// The version's author.
    pub writer: Writer,
    /// The size of the value in bytes, or `None` for a tombstone.
    pub bytes: Option<usize>,
    /// How long ago the version arrived at this node, to about a second. `None` if it arrived too long ago, or before
    /// the node started.
    pub ago: Option<Duration>,
}

/// A version that was dropped.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Loser {
    /// The version's position in the total order of writes.
    pub stamp: Stamp,
    /// The version's author.
    pub writer: Writer,
    /// The stamp of the version that it lost to.
    pub to: Stamp,
    /// How long ago this node detected the conflict.
    pub ago: Duration,
}

/// An explanation of the current value of a key, or of one of its fields.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Why {
    /// The key's Redis type name, or `none` if the key does not exist.
    pub kind: &'static str,
    /// The stored version with the greatest stamp, if there is one.
    pub winner: Option<Winner>,
    /// The losing versions that the node still remembers, latest first.
    pub losers: Vec<Loser>,
}

/// Whether the cell at `field` is relevant to a question about the hash field or member `name`. The whole-key cell is
/// relevant to every name. Without a name, all cells are relevant except the deadline and the markers of past expiries.
fn matches_name(field: &Field, name: Option<&[u8]>) -> bool {
    let bytes = field.as_bytes();
    let Some(name) = name else {
        return !matches!(Role::of(bytes), Role::Deadline | Role::EndMarker);
    };
    field.is_whole_key()
        || match Role::of(bytes) {
            Role::Hash | Role::Sorted => role::name(bytes) == name,
            Role::Set => role::split_set_field(bytes).is_some_and(|(member, _)| member == name),
            Role::Deadline | Role::EndMarker | Role::Count | Role::List | Role::Other => false,
        }
}

impl Replicated {
    /// Counts and remembers a conflict, and emits its event.
    pub(crate) fn record_conflict(
        &mut self,
        key: Key,
        field: Field,
        winner: Stamp,
        loser: Stamp,
        output: &mut Output,
    ) {
        let conflict = Conflict { key, winner, loser };
        // The only internal keys that get here are those that `compare --attach` writes for its measurements. It counts
        // their conflicts itself, from the events.
        if !conflict.key.is_internal() {
            self.counters.conflicts += 1;
            self.conflicts.remember(self.now, field, conflict.clone());
        }
        output.events.push(Event::Conflict(conflict));
    }

    /// Records a conflict for each key that has survived a join only through writes that the peer had not seen. For
    /// example, the cluster deleted a hash and collected the tombstone while this replica, cut off, added a field. The
    /// join removes the old fields but keeps the new one, which was concurrent with the delete.
    ///
    /// `unseen_by_peer` has the dots that the peer had not seen. `removed` lists the keys from which the join removed
    /// live cells, each with the highest stamp removed, which is reported as the loser.
    pub(crate) fn record_surviving_keys(
        &mut self,
        removed: Vec<(Key, Stamp)>,
        unseen_by_peer: &VersionVector,
        output: &mut Output,
    ) {
        for (key, loser) in removed {
            let unseen_dots = self
                .store
                .dots_of_key(&key)
                .into_iter()
                .filter(|dot| unseen_by_peer.contains(*dot));
            if self.store.live_dots(&key).into_iter().all(|dot| unseen_by_peer.contains(dot))
                && let Some(winner) = unseen_dots.filter_map(|dot| self.store.stamp(dot)).max()
            {
                self.record_conflict(key, Field::whole_key(), winner, loser, output);
            }
        }
    }

    /// The latest conflicts, oldest first.
    pub(crate) fn conflicts(&self) -> impl Iterator<Item = &Conflict> {
        self.conflicts.iter()
    }

    /// Explains the current value of `key`, or of its hash field or member `name`. `writer_of` looks up the node of an
    /// origin.
    pub(crate) fn explain_value(
        &self,
        now: Time,
        wall: WallTime,
        key: &[u8],
        name: Option<&[u8]>,
        writer_of: impl Fn(Origin) -> Writer,
    ) -> Why {
        let winner = self.store.newest_cell(key, |field| matches_name(field, name));
        let winner = winner.map(|(stamp, dot, bytes)| {
            let writer = writer_of(stamp.origin);
            Winner { stamp, dot, writer, bytes, ago: self.arrivals.ago(now, dot) }
        });
        let is_relevant = |entry: &&ConflictEntry| {
            *entry.conflict.key == *key && matches_name(&entry.field, name)
        };
        let losers = self.conflicts.0.iter().rev().filter(is_relevant).map(|entry| Loser {
            stamp: entry.conflict.loser,
            writer: writer_of(entry.conflict.loser.origin),
            to: entry.conflict.winner,
            ago: now.since(entry.detected_at),
        });
        let kind = self.store.reader().kind(key, wall).map_or("none", |kind| kind.name());
        Why { kind, winner, losers: losers.collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::config::Config;
    use crate::protocol::shard::Shard;
    use crate::protocol::wire::boundary::{Input, Lane, Output};

    /// Creates the shard of node `number` (1 or 2), which has received nothing from its peer yet.
    fn shard(number: u64) -> Shard {
        let node = NodeId(u128::from(number));
        let mut config = Config::new(node, Origin(number), number);
        config.roster = false;
        config.name = format!("node {number}");
        let mut shard = Shard::new(config);
        let peer = NodeId(u128::from(3 - number));
        let up = Input::PeerUp(peer, Duration::from_millis(1));
        shard.handle(Time::START, up, &mut Output::default());
        shard
    }

    /// Sets the key `k`, and returns the write's stamp and its push message.
    fn set(shard: &mut Shard, value: &[u8]) -> (Stamp, crate::protocol::wire::message::Envelope) {
        let mut output = Output::default();
        shard.execute_set(b"k", value, &mut output);
        let push = output.send.into_iter().find(|send| send.lane == Lane::Push).unwrap().envelope;
        (output.outcomes[0].1.last_write().unwrap().0, push)
    }

    /// The loser of two concurrent writes is reported with its writer, the winner and the age of the conflict. A write
    /// that its successor had seen is not reported.
    #[test]
    fn a_vanished_write_is_explained() {
        let (mut one, mut two) = (shard(1), shard(2));
        set(&mut one, b"earlier");
        let (lost, _) = set(&mut one, b"lost");
        let earlier = [set(&mut two, b"x").1, set(&mut two, b"y").1];
        let (winning_stamp, push) = set(&mut two, b"stands");
        let received_at = Time::from_nanos(5_000_000);
        let input = Input::Message(NodeId(2), push);
        one.handle(received_at, input, &mut Output::default());
        let now = Time::from_nanos(7_000_000);
        let why = one.why(now, WallTime(0), b"k", None);
        assert_eq!(why.kind, "string");
        let winner = why.winner.unwrap();
        assert_eq!((winner.stamp, winner.bytes), (winning_stamp, Some(6)));
        assert_eq!(winner.ago, Some(Duration::ZERO));
        // Without a roster, a peer's origin cannot be mapped to a node.
        assert_eq!(winner.writer, Writer { origin: Origin(2), node: None });
        let writer = Writer { origin: Origin(1), node: Some((NodeId(1), "node 1".to_owned())) };
        let ago = Duration::from_millis(2);
        assert_eq!(why.losers, [Loser { stamp: lost, writer, to: winning_stamp, ago }]);
        assert_eq!(one.why(now, WallTime(0), b"other", None).winner, None);
        // A shard holds a write only once it also has all earlier writes of that origin.
        assert!(!one.holds(winner.dot));
        for push in earlier {
            one.handle(now, Input::Message(NodeId(2), push), &mut Output::default());
        }
        assert!(one.holds(winner.dot) && !one.holds(Dot { seq: 4, ..winner.dot }));
    }

    /// The ring keeps only the latest conflicts.
    #[test]
    fn the_ring_is_bounded() {
        let stamp = |number| Stamp {
            epoch: Default::default(),
            lamport: crate::protocol::model::stamp::Lamport(number),
            origin: Origin(1),
        };
        let mut conflicts = Conflicts::default();
        for number in 0..3_000 {
            let conflict =
                Conflict { key: "k".into(), winner: stamp(number + 1), loser: stamp(number) };
            conflicts.remember(Time::START, Field::whole_key(), conflict);
        }
        assert_eq!(conflicts.iter().count(), CONFLICTS_MAX);
        assert_eq!(conflicts.iter().last().map(|last| last.loser), Some(stamp(2_999)));
    }
}
