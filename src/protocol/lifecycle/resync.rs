//! Fetches a peer's full copy, which `join` then merges with the local data. That peer is the *source*. A replica needs
//! such a copy in two situations.
//!
//! In the first, its data is sound, but rounds with one peer are not enough: the peer has collected tombstones that the
//! replica never got, or has applied a fold that the replica cannot apply. The replica requests that peer's copy.
//! Meanwhile it keeps serving and gossiping with other peers. It abandons the attempt if the link closes.
//!
//! In the second, it must *resync*, because its data must not be passed on. For example the data is damaged, the
//! replica missed a mode switch and cannot merge its writes, or it has no data yet. An operator can also request a
//! resync. The replica then sends no data until it has joined the copy of any peer. If its peers are all resyncing too,
//! or no other member is left, it continues with its own data after [`LONELY_MAX`].
//!
//! Two imported names need explaining: `Distrust` is the reason for a resync, and `PATIENCE` is the time after which a
//! silent source is given up.

use std::time::Duration;

use super::join::{EarlyMerge, FullCopy, IncompleteCopy, Peer, Plan, Trust, plan};
use super::roster::Roster;
use crate::protocol::gossip::Gossip;
use crate::protocol::gossip::delta::PATIENCE;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::transfer::Kind;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::event::{Distrust, Event};
use crate::protocol::wire::ledger::Ledger;
use crate::protocol::wire::message::RoundId;

/// The minimum time between two resyncs of a replica. The same limit applies, separately, to its joins and to its new
/// incarnations. Without it, two nodes that were started from copies of one directory would supersede each other in a
/// tight loop.
const RATE_LIMIT_PAUSE: Duration = Duration::from_secs(1);

/// How long a resyncing node waits for a full copy while all of its peers are resyncing too, or no other member is
/// left.
pub(crate) const LONELY_MAX: Duration = Duration::from_secs(30);

/// A replica's state for fetching a full copy, with or without a resync.
#[derive(Debug, Default)]
pub(crate) struct Resync {
    /// The resync in progress. Other components learn of it through `Integrity`.
    running: Option<ResyncState>,
    /// The copy that is arriving, and the round that brings it.
    copy: Option<(RoundId, FullCopy)>,
    /// When the source was chosen or last sent a chunk.
    source_active_at: Time,
    /// The earliest time at which a copy may be requested.
    next_request_at: Time,
    /// When the last resync began, the last join was requested, and the last new incarnation began. See
    /// `RATE_LIMIT_PAUSE`.
    resync_began_at: Option<Time>,
    join_requested_at: Option<Time>,
    origin_renewed_at: Option<Time>,
    /// Set while the orphans of the last join are not yet durable. The journal reports this token once they are.
    ///
    /// Until then this node sends no handshake, because that would tell the peers the orphans' dots. Suppose that peer
    /// B learned them, and this node then crashed. The crash would undo the join, and make the orphans ordinary cells
    /// again. The next join would find that B has seen their dots and lacks the cells, and would remove them as
    /// deleted.
    awaited_durable_token: Option<u64>,
}

/// The reason for a resync, and its progress.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ResyncState {
    /// Whether the replica may lack cells that its vector lists.
    pub(crate) is_damaged: bool,
    /// Whether the replica has only ever run alone. No other node then had the cells that it has deleted, so it does
    /// not matter that it has collected their tombstones.
    pub(crate) never_had_peer: bool,
    /// Whether the replica had no data, and now has part of a copy.
    pub(crate) is_partial: bool,
    /// Whether the replica started from the journal of an interrupted resync.
    pub(crate) is_resumed: bool,
    /// The preferred source: the peer that revealed the need to resync.
    preferred_source: Option<NodeId>,
    /// When the resync began, or last gave up a source.
    sourceless_since: Time,
}

impl ResyncState {
    /// Creates the state of a resync that is due when the node starts. The arguments set the fields of the same names.
    pub(crate) fn at_start(is_resumed: bool, is_partial: bool) -> Self {
        Self { is_resumed, is_partial, ..Self::default() }
    }
}

impl Resync {
    /// Creates the state after a start, with the resync to resume, if any.
    pub(crate) fn at_start(running: Option<ResyncState>) -> Self {
        Self { running, ..Self::default() }
    }

    pub(crate) fn running(&self) -> Option<ResyncState> {
        self.running
    }

    /// Whether a resync is running that clients should wait for. They should if the store has only part of a copy, or
    /// if a copy is likely to come soon: the replica has a source, or has only briefly been without one and has a peer
    /// that is not resyncing itself.
    pub(crate) fn expects_copy(&self, gossip: &Gossip, now: Time) -> bool {
        let peers = gossip.peers();
        let has_possible_source =
            || peers.ids().any(|peer| peers.live(peer).is_some_and(|it| !it.awaits_full_copy));
        self.running.is_some_and(|running| {
            running.is_partial
                || gossip.full_copy_source().is_some()
                || now.since(running.sourceless_since) < PATIENCE && has_possible_source()
        })
    }

    /// Whether [`LONELY_MAX`] has passed since the resync began or last gave up a source.
    pub(crate) fn has_waited_enough(&self, now: Time) -> bool {
        self.running.is_some_and(|running| now.since(running.sourceless_since) >= LONELY_MAX)
    }

    /// Whether a new incarnation may begin now. If so, starts the pause before the next one.
    pub(crate) fn try_renew_origin(&mut self, now: Time) -> bool {
        let may_renew_origin = pass_rate_limit(&mut self.origin_renewed_at, now);
        // A new incarnation closes all links for gossip, which interrupts any join. Let that join start again without
        // waiting for its rate limit.
        self.join_requested_at.take_if(|_| may_renew_origin);
        may_renew_origin
    }

    /// Whether a join may begin now, outside a resync. If so, starts the pause before the next one.
    pub(crate) fn try_request_join(&mut self, now: Time) -> bool {
        pass_rate_limit(&mut self.join_requested_at, now)
    }

    /// Begins a resync, unless one is in progress or began within `RATE_LIMIT_PAUSE`. Returns whether it did. That
    /// pause does not apply to a replica that was left out of a mode switch.
    pub(crate) fn begin(
        &mut self,
        now: Time,
        reason: Distrust,
        preferred_source: Option<NodeId>,
    ) -> bool {
        let begins = self.running.is_none()
            && (reason == Distrust::LeftOut || pass_rate_limit(&mut self.resync_began_at, now));
        if begins {
            self.running = Some(ResyncState {
                preferred_source,
                sourceless_since: now,
                ..ResyncState::default()
            });
        }
        if let Some(running) = &mut self.running {
            // A replica whose cells differ from those of most voters is damaged.
            running.is_damaged |= reason == Distrust::Differs;
        }
        begins
    }

    pub(crate) fn mark_never_had_peer(&mut self) {
        self.running.iter_mut().for_each(|running| running.never_had_peer = true);
    }

    /// Makes a peer the source.
    pub(crate) fn choose_source(&mut self, gossip: &mut Gossip, now: Time, source: NodeId) {
        gossip.set_full_copy_source(Some(source));
        (self.copy, self.source_active_at) = (None, now);
    }

    /// Requests the source's copy, unless one is already arriving. During a resync, first gives up a source that is
    /// silent or can no longer supply a copy, and chooses one if there is none.
    pub(crate) fn fetch(
        &mut self,
        state: &mut Replicated,
        gossip: &mut Gossip,
        now: Time,
        output: &mut Output,
    ) {
        self.copy.take_if(|(round, _)| !gossip.is_receiving_round(*round));
        if self.copy.is_some()
            || now < self.next_request_at
            || state.transfers().is_receiving(&[Kind::Delta], now)
        {
            return;
        }
        // A peer can supply a copy if this node accepts its writes.
        let can_supply =
            |gossip: &Gossip, peer| gossip.peers().live(peer).is_some_and(|it| it.accepts_writes);
        if let Some(running) = &mut self.running {
            let is_silent =
                now.since(self.source_active_at) >= PATIENCE + gossip.exchange_slack(now);
            if gossip
                .full_copy_source()
                .is_some_and(|source| is_silent || !can_supply(gossip, source))
            {
                gossip.set_full_copy_source(None);
                (running.preferred_source, running.sourceless_since) = (None, now);
                output.events.push(Event::SourceAbandoned);
            }
            // If the preferred peer is linked and not resyncing, choose no other for up to `PATIENCE`, even if it
            // cannot supply a copy yet. Another peer may be as empty as this node.
            let is_worth_waiting_for = |peer: &NodeId| {
                now.since(running.sourceless_since) < PATIENCE
                    && gossip.peers().live(*peer).is_some_and(|it| !it.awaits_full_copy)
            };
            let preferred = running.preferred_source.filter(is_worth_waiting_for);
            let sources = gossip.peers().ids().filter(|peer| {
                can_supply(gossip, *peer) && preferred.is_none_or(|preferred| preferred == *peer)
            });
            let sources: Vec<_> = sources.collect();
            if gossip.full_copy_source().is_none()
                && let Some(source) = state.rng().choice(sources)
            {
                self.choose_source(gossip, now, source);
            }
        }
        if let Some(source) = gossip.full_copy_source().filter(|it| can_supply(gossip, *it)) {
            gossip.request_all(state, source, output);
        }
    }

    /// Returns the `FullCopy` that gathers the chunks of `round`, and creates it for the first chunk. Returns `None`
    /// while another round's copy is arriving.
    pub(crate) fn copy_for_round(
        &mut self,
        state: &Replicated,
        gossip: &Gossip,
        round: RoundId,
        output: &mut Output,
    ) -> Option<&mut FullCopy> {
        self.copy.take_if(|(other, _)| !gossip.is_receiving_round(*other));
        self.source_active_at = state.now();
        if self.copy.is_none() {
            // A copy is normally buffered until the join. A resyncing replica without data instead merges the cells as
            // they arrive (`EarlyMerge`). Its store is then partial, so it reports that it is catching up until the
            // copy is complete.
            let early_merge = match self.running {
                Some(_) if !state.store().has_data() => EarlyMerge::All,
                Some(running) if running.is_partial => EarlyMerge::NewKeys,
                _ => EarlyMerge::Nothing,
            };
            self.copy = Some((round, FullCopy::new(early_merge)));
            let running = self.running.as_mut().filter(|_| early_merge == EarlyMerge::All);
            if let Some(running) = running.filter(|running| !running.is_partial) {
                running.is_partial = true;
                // Journal that the store is partial, so that a restart resumes the resync.
                state.rewrite_journal(output);
            }
        }
        self.copy.as_mut().filter(|(copy_round, _)| *copy_round == round).map(|(_, copy)| copy)
    }

    /// Takes the copy, once all its chunks have arrived.
    pub(crate) fn take_copy(&mut self) -> Option<FullCopy> {
        self.copy.take().map(|(_, copy)| copy)
    }

    /// Plans a join with the copy of `peer`. If the copy is unusable, returns `None`, and gives up
    /// this source. Without a `peer`, plans to end the resync with the local data. The caller passes
    /// `left_out_ledger` only if a switch to strong mode went ahead without this replica.
    pub(crate) fn plan(
        &mut self,
        state: &mut Replicated,
        gossip: &mut Gossip,
        left_out_ledger: Option<&Ledger>,
        peer: Option<Peer<'_>>,
    ) -> Option<Plan> {
        let (running, now) = (self.running, state.now());
        let is_damaged = state.integrity().is_damaged() || running.is_some_and(|it| it.is_damaged);
        let trust = Trust {
            is_damaged,
            never_had_peer: running.is_some_and(|it| it.never_had_peer),
            left_out_ledger,
        };
        let Some(peer) = peer else {
            let is_sound = !is_damaged && left_out_ledger.is_none();
            return running.and_then(|_| {
                if is_sound { Some(Plan::unchanged(state)) } else { plan(state, trust, None).ok() }
            });
        };
        state.raise_level(peer.copy.level());
        // Check whether the peer is too far behind to be joined.
        //
        // A replica that was left out needs a peer with all of the switch's base, the writes that the strong epoch
        // began with. Only the base shows which of this replica's writes the cluster had.
        //
        // A join adopts the peer's fold, so any other replica needs a peer whose fold is not earlier than its own. A
        // replica that is damaged or has never had a peer accepts any fold.
        let is_peer_behind = match left_out_ledger {
            Some(ledger) => ledger
                .opened
                .as_ref()
                .is_some_and(|opened| !peer.vector.covers_across_folds(&opened.base.0)),
            None => {
                !trust.never_had_peer
                    && !is_damaged
                    && peer.vector.fold_order() < state.vector().fold_order()
            }
        };
        let planned = match (is_peer_behind, left_out_ledger) {
            (false, _) => plan(state, trust, Some(peer)),
            // This replica is ahead of its source, so the resync ends with the local data.
            (true, None) if running.is_some() => Ok(Plan::unchanged(state)),
            (true, _) => Err(IncompleteCopy),
        };
        if planned.is_err() {
            gossip.set_full_copy_source(None);
            // A resync gives up its source, and requests no copy for a while.
            if let Some(running) = &mut self.running {
                running.preferred_source = None;
                self.next_request_at = now + state.config().interval;
            }
        }
        planned.ok()
    }

    /// Delays all handshakes until the journal is durable up to `token`; see `awaited_durable_token`.
    pub(crate) fn await_durable(&mut self, token: u64) {
        self.awaited_durable_token = Some(token);
    }

    /// Whether handshakes wait for the disk.
    pub(crate) fn is_awaiting_durable(&self) -> bool {
        self.awaited_durable_token.is_some()
    }

    /// Records that the journal is durable up to `token`. Returns whether this releases the waiting handshakes.
    pub(crate) fn on_durable(&mut self, token: u64) -> bool {
        self.awaited_durable_token.take_if(|awaited| *awaited <= token).is_some()
    }

    /// Ends the fetch and the resync, after a join.
    pub(crate) fn end(&mut self) {
        (self.running, self.copy, self.next_request_at) = (None, None, Time::START);
    }

    /// If all other members have left or were retired, no copy will ever come. Returns the time at which the resync
    /// then ends with the local data.
    pub(crate) fn sole_member_deadline(
        &self,
        state: &Replicated,
        gossip: &Gossip,
        roster: &Roster,
    ) -> Option<Time> {
        let running = self.running.filter(|_| gossip.peers().is_empty())?;
        let mut members = roster.active_members();
        members
            .all(|(node, _)| node == state.config().node)
            .then(|| running.sourceless_since + LONELY_MAX)
    }
}

/// Whether [`RATE_LIMIT_PAUSE`] has passed since `last`. If so, sets `last` to `now`.
fn pass_rate_limit(last: &mut Option<Time>, now: Time) -> bool {
    let is_due = last.is_none_or(|at| now.since(at) >= RATE_LIMIT_PAUSE);
    if is_due {
        *last = Some(now);
    }
    is_due
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::cell::{CellWrite, Content, Field, Seen, Write};
    use crate::protocol::model::config::Config;
    use crate::protocol::model::id::Origin;
    use crate::protocol::model::stamp::{Epoch, Lamport, Stamp};
    use crate::protocol::shard::Shard;

    /// A copy brings one key that the store has already, and one new key. If the store's data is part of an earlier,
    /// interrupted copy, the new key is merged at once. Otherwise both keys are buffered for the join.
    #[test]
    fn after_an_interrupted_copy_only_known_keys_wait_for_the_join() {
        let mut shard =
            Shard::new(Config { roster: false, ..Config::new(NodeId(1), Origin(1), 1) });
        let output = &mut Output::default();
        shard.execute_set(b"known", b"v", output);
        let writes = [(1, "known"), (2, "new")].map(|(seq, key)| {
            let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(seq), origin: Origin(2) };
            let (field, content) = (Field::whole_key(), Content::Value([1].into()));
            Write::new(
                stamp,
                seq,
                [CellWrite { key: key.into(), field, content, seen: Seen::default() }],
            )
        });
        for (is_partial, streamed) in [(true, &writes[1..]), (false, &writes[..0])] {
            let mut resync = Resync::at_start(Some(ResyncState::at_start(false, is_partial)));
            let copy =
                resync.copy_for_round(shard.state(), shard.gossip(), RoundId(1), output).unwrap();
            assert_eq!(copy.add(shard.state(), writes.to_vec()), streamed);
        }
    }
}
