//! Beginning anew: what a node does that cannot trust what it has.
//!
//! A node that was away while tombstones were collected may have versions that they would have
//! beaten; one whose directory was rolled back has forgotten what it told others. Such a node puts
//! away what it has (the *attic*), takes a new origin, and fills itself from one donor. Then it makes
//! anew, as ordinary writes, what is in the attic and nobody else has seen.
//!
//! What must stay true:
//! - while it fills itself it gives nothing to anybody, and takes only the answers of one donor to
//!   what it asked in this life. With parts of two donors it could keep a version of the one that a
//!   tombstone, which the other has collected, had beaten; so when the donor fails, what it brought
//!   goes up into the attic;
//! - what clients write meanwhile is made anew as well, with stamps above all that the donor had
//!   seen: a write with a stamp below a collected tombstone's would show at some nodes and not at
//!   others;
//! - what was deleted here stays deleted, even where the tombstone has been collected and so is not in
//!   the attic. What this node held (`had`) and neither shows nor has put away was deleted: where the
//!   donor brings such a version, it is deleted once more. Of a node whose records have holes that is not
//!   so: what it lacks may have been lost, and nothing is deleted for its sake;
//! - of several versions of a cell that were put away only the latest is made anew;
//! - it does not happen too often: two nodes that distrust each other do not do so for ever.
//!
//! If there is nobody left to fill from, since all others begin anew as well, what is in the attic is
//! all there is, and is made anew after a while.

use std::collections::BTreeMap;
use std::time::Duration;

use super::roster::Roster;
use crate::protocol::gossip::delta::PATIENCE;
use crate::protocol::gossip::{Gossip, Peers};
use crate::protocol::model::cell::{CellWrite, Field, Key, Write};
use crate::protocol::model::fold::Fold;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::role;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::Replicated;
use crate::protocol::store::Store;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::event::{Distrust, Event};

mod merge;

pub(crate) use merge::Fate;

/// How long after it began anew a node may do so again; doubled each time.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The longest of these pauses, and how long all must be well until they are short again.
const PAUSE_MAX: Duration = Duration::from_secs(60 * 60);

/// How long a node waits for a donor while all that it is linked with begin anew as well, or nobody else is
/// a member any more.
pub const LONELY_MAX: Duration = Duration::from_secs(30);

/// How long a node waits for a donor that has collected as much as it has to hold, while there are
/// only others: longer than it takes to greet everybody again.
const CHOOSY_MAX: Duration = PATIENCE;

/// What a node had when it began anew.
#[derive(Debug, Default)]
pub(crate) struct Attic {
    /// What it has put away, by the dots.
    cells: BTreeMap<Dot, (Stamp, CellWrite)>,
    /// What it held: of this, what is not among the cells was replaced or deleted.
    had: VersionVector,
    /// The fold of that vector, which knows the rest of what it held.
    fold: Option<Fold>,
    /// Up to where tombstones were collected.
    horizon: VersionVector,
}

/// What a node that fills itself has put away, and from whom it fills itself.
#[derive(Debug)]
pub(crate) struct Fill {
    attic: Attic,
    /// What was written here and given to nobody: the latest of each cell. What comes from a donor
    /// may replace it, and be dropped again.
    own: BTreeMap<(Key, Field), (Stamp, Dot, CellWrite)>,
    /// Of keys to which clients have given a deadline here, what says whether they have ended at the donor: among
    /// the cells of this node the later deadline stands.
    beneath: Option<Store>,
    donor: Option<(NodeId, Time)>,
    /// The donor's floor when it was chosen. Cells from before and after a fold do not go together.
    floor: u64,
    /// Who did not let this node in, or was found to have other cells, and how many dots a donor's horizon must
    /// have. Two nodes that are both wrong would else fill themselves from each other.
    fenced_by: Option<NodeId>,
    horizon_dots_min: u64,
    /// Since when there is no donor.
    lonely: Time,
}

/// The resync of this node, and the pause between resyncs and new incarnations.
#[derive(Debug, Default)]
pub(crate) struct Resync {
    /// The resync that is under way. `Replicated::is_resyncing` tells the other parts.
    fill: Option<Fill>,
    last: Option<Time>,
    pause: Duration,
    /// Whether its present life began with all that it had.
    kept_all: bool,
}

impl Attic {
    /// Everything that a node had.
    pub(crate) fn of(
        cells: impl IntoIterator<Item = (Stamp, Dot, CellWrite)>,
        (had, fold): (VersionVector, Option<Fold>),
        horizon: VersionVector,
    ) -> Self {
        let cells = cells.into_iter().map(|(stamp, dot, cell)| (dot, (stamp, cell))).collect();
        Self { cells, had, fold, horizon }
    }

    fn had(&self, dot: Dot) -> bool {
        self.had.contains(dot)
            || !self.had.is_empty() && self.fold.as_ref().is_some_and(|it| it.holds(dot))
    }

    /// Takes note that what is missing may have been lost, rather than replaced or deleted.
    pub(crate) fn doubt(&mut self) {
        self.had = VersionVector::default();
    }

    /// Adds what has come since, but for what had been replaced or deleted before.
    pub(crate) fn add(&mut self, cells: impl IntoIterator<Item = (Stamp, Dot, CellWrite)>) {
        let new: Vec<_> = cells.into_iter().filter(|(_, dot, _)| !self.had(*dot)).collect();
        self.cells.extend(new.into_iter().map(|(stamp, dot, cell)| (dot, (stamp, cell))));
    }
}

impl Fill {
    /// A node that goes on filling itself.
    pub(crate) fn again(attic: Attic) -> Self {
        Self {
            horizon_dots_min: attic.horizon.dots(),
            attic,
            own: BTreeMap::new(),
            beneath: None,
            donor: None,
            floor: 0,
            fenced_by: None,
            lonely: Time::START,
        }
    }

    /// Takes note of a write that is made while the node fills itself.
    pub(crate) fn keep(&mut self, write: &Write) {
        let dots = (write.seq..).map(|seq| Dot { seq, ..write.dot() });
        for (dot, cell) in dots.zip(&write.cells) {
            if !cell.key.is_reserved() {
                let name = (cell.key.clone(), cell.field.clone());
                self.own.insert(name, (write.stamp, dot, cell.clone()));
            }
        }
    }

    /// Takes note of what the donor brings that says whether a key has ended, if clients have given it another
    /// deadline here.
    pub(crate) fn look_beneath(&mut self, writes: &[Write], hash_seed: u64) {
        let deadline = role::deadline_field();
        for write in writes {
            for (seq, cell) in (write.seq..).zip(&write.cells) {
                let decides = role::begins(&cell.field) || cell.field == deadline;
                if decides && self.own.contains_key(&(cell.key.clone(), deadline.clone())) {
                    let beneath = self.beneath.get_or_insert_with(|| Store::new(hash_seed));
                    beneath.merge(write.stamp, seq, cell.clone());
                }
            }
        }
    }

    /// The greatest stamp of each cell that was put away or written since. There may be several: a
    /// node that dies while it fills itself puts away once more what has come since, and so does one
    /// whose donor fails. To make an older one anew would put it above the later one.
    fn latest(&self) -> BTreeMap<(&Key, &Field), Stamp> {
        let own = self.own.values().map(|(stamp, _, cell)| (stamp, cell));
        let mut latest = BTreeMap::new();
        for (stamp, cell) in self.attic.cells.values().map(|(stamp, cell)| (stamp, cell)).chain(own)
        {
            let greatest = latest.entry((&cell.key, &cell.field)).or_insert(*stamp);
            *greatest = (*greatest).max(*stamp);
        }
        latest
    }

    /// Puts away what a donor has brought of which not all has come.
    pub(crate) fn put_away(&mut self, brought: Vec<(Stamp, Dot, CellWrite)>) {
        self.attic.add(brought);
        self.beneath = None;
    }

    pub(crate) fn donor(&self) -> Option<NodeId> {
        self.donor.map(|(donor, _)| donor)
    }
}

/// The cells as writes of about `bytes_max` bytes: what was one write may have grown beyond what
/// peers take in one, by what each cell has seen since. One cell always fits.
pub(super) fn writes_of(
    cells: impl IntoIterator<Item = CellWrite>,
    bytes_max: usize,
) -> impl Iterator<Item = Vec<CellWrite>> {
    let mut cells = cells.into_iter().peekable();
    std::iter::from_fn(move || {
        let first = cells.next()?;
        let mut bytes = first.bytes();
        let mut write = vec![first];
        let mut fits = |cell: &CellWrite| {
            bytes += cell.bytes();
            bytes <= bytes_max
        };
        while let Some(cell) = cells.next_if(&mut fits) {
            write.push(cell);
        }
        Some(write)
    })
}

impl Resync {
    #[cfg(test)]
    pub(super) fn fill_mut(&mut self) -> Option<&mut Fill> {
        self.fill.as_mut()
    }

    /// The state after a start, which goes on with a resync that has left this attic.
    pub(crate) fn resumed(attic: Option<Attic>) -> Self {
        Self { fill: attic.map(Fill::again), ..Self::default() }
    }

    pub(crate) fn donor(&self) -> Option<NodeId> {
        self.fill.as_ref()?.donor()
    }

    /// Whether a resync is likely to get a donor in one of the next rounds.
    pub(crate) fn expects_donor(&self, gossip: &Gossip, now: Time) -> bool {
        let peers = gossip.peers();
        self.fill.as_ref().is_some_and(|fill| now.since(fill.lonely) < CHOOSY_MAX)
            && peers.ids().any(|peer| peers.live(peer).is_some_and(|link| !link.filling))
    }

    /// Prefers `donor`, and otherwise peers whose horizon has so many dots.
    pub(crate) fn prefer(&mut self, donor: NodeId, horizon_dots: u64) {
        if let Some(fill) = &mut self.fill {
            (fill.fenced_by, fill.horizon_dots_min) = (Some(donor), horizon_dots);
        }
    }

    /// Notes a write that this node makes meanwhile.
    pub(crate) fn keep(&mut self, write: &Write) {
        if let Some(fill) = &mut self.fill {
            fill.keep(write);
        }
    }

    /// Notes what a donor's writes say of keys that this node has written meanwhile.
    pub(crate) fn look_beneath(&mut self, writes: &[Write], hash_seed: u64) {
        if let Some(fill) = &mut self.fill {
            fill.look_beneath(writes, hash_seed);
        }
    }

    /// This node has taken a new origin and kept all its data.
    pub(crate) fn keep_all(&mut self) {
        self.kept_all = true;
    }

    /// Whether the resync has gone [`LONELY_MAX`] without a donor, or there is none.
    pub(crate) fn has_waited_enough(&self, now: Time) -> bool {
        self.fill.as_ref().is_none_or(|fill| now.since(fill.lonely) >= LONELY_MAX)
    }

    /// Whether a new life may begin now; takes note that it does.
    pub(crate) fn may_begin_anew(&mut self, now: Time) -> bool {
        let since = self.last.map(|last| now.since(last));
        if since.is_some_and(|since| since < self.pause) {
            return false;
        }
        let calm = since.is_none_or(|since| since >= PAUSE_MAX);
        self.pause = if calm { PAUSE_MIN } else { (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX) };
        self.last = Some(now);
        true
    }

    /// Drops all cells but those of the roster, and those written here that are to be kept.
    pub(crate) fn empty(
        &mut self,
        state: &mut Replicated,
        gossip: &mut Gossip,
        output: &mut Output,
    ) {
        let own = self.fill.as_ref().into_iter().flat_map(|fill| fill.own.values().cloned());
        let roster = state.store().of_members();
        let stays: Vec<_> = roster.chain(own).collect();
        state.keep_only(stays, output);
        gossip.drop_exchanges();
    }

    /// Begins a fill from the beginning. What has come goes up into the attic: the donor may have been the last
    /// that had it.
    fn fill_again(&mut self, state: &mut Replicated, gossip: &mut Gossip, output: &mut Output) {
        let origin = state.config().origin;
        let brought =
            state.store().of_clients().filter(|(_, dot, _)| dot.origin != origin).collect();
        if let Some(fill) = &mut self.fill {
            fill.put_away(brought);
        }
        self.empty(state, gossip, output);
        output.events.push(Event::Refilling);
    }

    /// What was written here while this node fills itself belongs to a life that is over: nobody has waited for it,
    /// and so it has to be made anew as well.
    pub(crate) fn put_away_own(
        &mut self,
        state: &mut Replicated,
        gossip: &mut Gossip,
        output: &mut Output,
    ) {
        let Some(fill) = &mut self.fill else { return };
        // Also what it held before: that was no others' when it began to fill itself.
        let own = std::mem::take(&mut fill.own).into_values();
        fill.attic.cells.extend(own.map(|(stamp, dot, cell)| (dot, (stamp, cell))));
        fill.donor = None;
        self.fill_again(state, gossip, output);
    }

    /// Begins again if the donor has folded since it was chosen. Returns whether it has.
    pub(crate) fn restart_after_fold(
        &mut self,
        state: &mut Replicated,
        gossip: &mut Gossip,
        captured: &VersionVector,
        output: &mut Output,
    ) -> bool {
        let Some(fill) = self.fill.as_mut().filter(|it| it.floor != captured.floor()) else {
            return false;
        };
        (fill.donor, fill.lonely) = (None, state.now());
        self.fill_again(state, gossip, output);
        true
    }

    /// Sees to it that there is somebody to fill from.
    pub(crate) fn seek_donor(
        &mut self,
        state: &mut Replicated,
        gossip: &mut Gossip,
        now: Time,
        output: &mut Output,
    ) {
        let Some(fill) = &self.fill else { return };
        let useful = |peers: &Peers, peer: NodeId| {
            peers.live(peer).is_some_and(|link| link.takes && !link.filling)
        };
        if let Some((donor, since)) = fill.donor {
            let waits = gossip.is_receiving_from(donor);
            if useful(gossip.peers(), donor)
                && gossip.peers().live(donor).is_some_and(|link| link.floor == fill.floor)
                && (waits || now.since(since) < PATIENCE + gossip.exchange_slack(now))
            {
                return;
            }
            // What it brought does not go together with what another brings.
            self.fill_again(state, gossip, output);
        }
        let mut donors: Vec<_> =
            gossip.peers().ids().filter(|peer| useful(gossip.peers(), *peer)).collect();
        let Some(fill) = &mut self.fill else { return };
        if fill.donor.is_some() || now.since(fill.lonely) < CHOOSY_MAX {
            let least = fill.horizon_dots_min;
            donors
                .retain(|id| gossip.peers().live(*id).is_some_and(|peer| peer.collected >= least));
        }
        let fencer = fill.fenced_by.filter(|fencer| donors.contains(fencer));
        let donor = fencer.or_else(|| state.rng().choice(donors));
        if fill.donor.is_some() {
            fill.lonely = now;
        }
        fill.donor = donor.map(|donor| (donor, now));
        if let Some(donor) = donor {
            fill.floor = gossip.peers().live(donor).map_or(0, |link| link.floor);
            gossip.open_round(state, now, donor, output);
        }
    }

    /// When a node that fills itself waits no more, as there is nobody to wait for: all others have left, or
    /// were retired.
    pub(crate) fn left_alone(
        &self,
        state: &Replicated,
        gossip: &Gossip,
        roster: &Roster,
    ) -> Option<Time> {
        let fill = self.fill.as_ref().filter(|_| gossip.peers().is_empty())?;
        let mut members = roster.actives();
        members.all(|(node, _)| node == state.config().node).then(|| fill.lonely + LONELY_MAX)
    }

    /// Whether a resync may begin now. If so, it counts as begun for the pause before the next.
    pub(crate) fn admits(&mut self, now: Time, why: Distrust) -> bool {
        // Who was retired hears only from then on that it is behind as well: that is one beginning.
        let goes_on = why == Distrust::Behind && self.kept_all;
        self.fill.is_none() && (goes_on || self.may_begin_anew(now))
    }

    /// Puts the cells away. Returns whether this node can keep its origin.
    pub(crate) fn begin(&mut self, state: &mut Replicated, now: Time, why: Distrust) -> bool {
        self.kept_all = false;
        let fold = state.fold().cloned();
        let (horizon, doubted) = state.begin_resync();
        let cells: Vec<_> = state.store().of_clients().collect();
        // Of what nobody was given anything, nobody knows: no new origin is needed for that.
        let origin = state.config().origin;
        let keeps_origin = why == Distrust::Behind
            && !state.is_origin_exposed()
            && horizon.is_empty()
            && cells.iter().all(|(_, dot, _)| dot.origin == origin);
        let (mut attic, mut own) = (Vec::new(), BTreeMap::new());
        for (stamp, dot, cell) in cells {
            if keeps_origin {
                own.insert((cell.key.clone(), cell.field.clone()), (stamp, dot, cell));
            } else {
                attic.push((stamp, dot, cell));
            }
        }
        let mut attic = Attic::of(attic, (state.vector().clone(), fold), horizon);
        if doubted {
            attic.doubt();
        }
        self.fill = Some(Fill { own, lonely: now, ..Fill::again(attic) });
        keeps_origin
    }

    /// Takes over the donor's vector and horizon, and returns what was put away.
    pub(crate) fn end(
        &mut self,
        state: &mut Replicated,
        donor: (&VersionVector, VersionVector),
        output: &mut Output,
    ) -> Option<Fill> {
        let fill = self.fill.take()?;
        state.end_resync(donor, &fill.attic.horizon, output);
        Some(fill)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::lifecycle::roster::{Former, Member, State};
    use crate::protocol::model::cell::Content;
    use crate::protocol::model::config::{Config, Durability};
    use crate::protocol::model::id::Origin;
    use crate::protocol::model::stamp::{Epoch, Lamport};
    use crate::protocol::model::time::WallTime;
    use crate::protocol::shard::Shard;
    use crate::protocol::shard::recovery::Recovery;
    use crate::protocol::wire::boundary::{Reply, Token};
    use crate::protocol::wire::chunk::Captured;

    /// What was accepted once is made anew even where a client could not write it any more: values
    /// longer than are taken now, in a node that has no memory left for more.
    #[test]
    fn limits_of_clients_do_not_hold_for_what_is_made_anew() {
        let durability = Durability::Always;
        let mut shard = Shard::new(Config { durability, ..Config::new(NodeId(1), Origin(1), 1) });
        let mut output = Output::default();
        let value = &[7; 1_000][..];
        for key in [&b"attic"[..], b"later"] {
            shard.take_set(key, value, &mut output);
        }
        shard.state.expose_origin();
        shard.rebuild(Time::START, Distrust::Asked, &mut output);
        assert!(shard.is_filling() && !shard.reader().contains(b"attic", WallTime(0)));
        shard.take_set(b"own", value, &mut output);

        shard.state.limit_memory(Some(0));
        shard.state.config_mut().value_bytes_max = 10;
        let horizon = Some(VersionVector::default());
        let captured = Captured { vector: VersionVector::default(), lamport: Lamport(0), horizon };
        shard.finish_filling(Time::START, captured, &mut output);
        assert!(
            [&b"attic"[..], b"later", b"own"]
                .iter()
                .all(|key| shard.reader().contains(key, WallTime(0)))
        );
        output.clear();
        shard.take_set(b"k", b"v", &mut output);
        assert_eq!(output.reply, [(Token(0), Reply::OutOfMemory)], "the limits hold for clients");
    }

    /// Of two versions of a cell that are both put away, since the node died while it filled itself, the
    /// later one shows in the end.
    #[test]
    fn of_two_versions_put_away_the_later_one_stands() {
        let config =
            || Config { durability: Durability::Always, ..Config::new(NodeId(1), Origin(1), 1) };
        let (mut shard, append) = Recovery::new(1).into_shard(config(), 1);
        let mut records = append.records;
        let mut output = Output::default();
        shard.take_set(b"key", b"before", &mut output);
        shard.state.expose_origin();
        shard.rebuild(Time::START, Distrust::Asked, &mut output);
        shard.take_set(b"key", b"while it filled itself", &mut output);
        records.append(&mut output.append.records);

        let (mut shard, _) = Recovery::of(1, [records]).into_shard(config(), 2);
        assert!(shard.is_filling());
        let horizon = Some(VersionVector::default());
        let captured = Captured { vector: VersionVector::default(), lamport: Lamport(0), horizon };
        shard.finish_filling(Time::START, captured, &mut output);
        let shown = shard.reader().string(b"key", WallTime(0), |value| value.map(<[u8]>::to_vec));
        assert_eq!(shown.as_deref(), Some(&b"while it filled itself"[..]));
    }

    /// What its writer has seen to, when it began anew itself, nobody else brings back; unless what the writer has
    /// made anew is not all here.
    #[test]
    fn what_its_writer_has_seen_to_stays_away() {
        for held in [6, 7] {
            let mut shard = Shard::new(Config::new(NodeId(1), Origin(1), 1));
            let mut output = Output::default();
            let (before, now) = (Origin(8), Origin(9));
            let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(5), origin: before };
            let cell = CellWrite::whole_key("key", Content::from(&b"v"[..]));
            shard.merge(Write::new(stamp, 3, vec![cell]), &mut output);
            shard.rebuild(Time::START, Distrust::Asked, &mut output);
            let by = Dot { origin: now, seq: 7 };
            let former = vec![Former { origin: before, first: 2, last: 5, by }];
            let (state, name) = (State::Active, String::new());
            let member = Member { state, origin: now, incarnation: 2, name, former };
            shard.enroll(Time::START, NodeId(2), member, &mut output);
            let mut vector = VersionVector::default();
            vector.insert_all(now, 1, held);
            let horizon = Some(VersionVector::default());
            let captured = Captured { vector, lamport: Lamport(9), horizon };
            shard.finish_filling(Time::START, captured, &mut output);
            assert_eq!(shard.reader().contains(b"key", WallTime(0)), held < 7, "{held}");
        }
    }

    /// A write that has grown is made as several, in order, none larger than it may be unless it is
    /// one cell.
    #[test]
    fn a_write_that_has_grown_is_split() {
        let cells = |sizes: &[usize]| -> Vec<CellWrite> {
            let cell = |size: &usize| CellWrite::whole_key("k", Content::from(&vec![0; *size][..]));
            sizes.iter().map(cell).collect()
        };
        let all = cells(&[10, 10, 10, 500, 10]);
        let writes: Vec<_> = writes_of(all.clone(), 100).collect();
        let counts: Vec<_> = writes.iter().map(Vec::len).collect();
        assert_eq!(counts, [3, 1, 1]);
        assert_eq!(writes.concat(), all);
    }
}
