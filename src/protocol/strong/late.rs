//! Late writes: the writes of a member that missed a switch to strong mode.
//!
//! A strong epoch begins with a fixed set of writes, its *base*. A member that was absent during the switch may have
//! writes that the base lacks. Such a late write keeps its dot and stamp, and merges like any other. But in strong mode
//! all voters must merge it at the same slot of the log, so it may not spread by gossip first. Instead:
//!
//! 1. The member finds its late writes as it enters the epoch ([`detect_late_writes`]). It then makes client requests
//!    wait, sends no data to its peers and does not follow the log.
//! 2. It deletes the keys that have expired while it was away (`expired`), and catches up by gossip. Late writes that
//!    conflict with newer ones lose here, by their stamps.
//! 3. In strong mode it sends the rest through the log, one [`LateBatch`] at a time.
//! 4. It gossips and serves again. If the cluster is back in eventual mode, gossip now spreads the late writes.
//!
//! Every step can be repeated, also by another member with the same writes, because a replica merges each dot once.
//!
//! Two flags of the hard state make this durable:
//! - `has_late_writes` is set from step 1 to step 4.
//! - `left_out` means that the member needs a resync, because some of its data cannot merge as it is. Not every member
//!   that was left out needs one. The resync comes before step 2, and sets that data aside as orphans
//!   (`lifecycle::join::disposition`).

mod batch;
mod expired;

use std::time::Duration;

use super::context::{Context, FollowUp};
use crate::protocol::command::operation::Answer;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::Replicated;
use crate::protocol::strong::event::Effect;
use crate::protocol::wire::event::{Distrust, Notice};
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::{Call, Ledger};
use crate::protocol::wire::member::{Clearance, Handshake};
pub(crate) use batch::LateBatch;
use batch::{WOULD_DELETE_PART_OF_STREAM, deletes_part_of_stream, is_late};
pub(crate) use expired::delete_expired;

/// The pause after a batch has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The progress of steps 2 to 4. The late dots themselves are in the store.
#[derive(Debug, Default)]
pub(crate) struct LateWrites {
    /// The target of step 2 in strong mode: a peer that has readmitted this member, and the vector that it reported
    /// then. This member sends no batch until it has all dots of that vector.
    ///
    /// Suppose that this member wrote a key while it was away, and the cluster deleted that key with a higher stamp.
    /// Until the readmission, a voter may have collected the tombstone without waiting for this member. That voter
    /// would accept the late write, and the key would be back. The vector includes every such delete, so this member
    /// drops the late write itself while it catches up.
    catch_up_target: Option<(NodeId, VersionVector)>,
    /// Whether the late writes were checked for one that would delete only part of a stream.
    has_checked_streams: bool,
    /// The dots of the batch in flight.
    dots_in_flight: Option<VersionVector>,
    /// No batch is sent before this time.
    retry_at: Time,
    /// Set in step 4: the last dot of each origin that still had late dots then. See `take_resumed_late_dots`.
    resumed_late_dots: Vec<Dot>,
}

/// Step 1: checks this replica's data against the base of the last strong epoch (`ledger.opened`), if that epoch is new
/// to the replica. Records in the hard state whether the replica has late writes or needs a resync.
pub(crate) fn detect_late_writes(state: &Replicated, hard_state: &mut HardState) {
    let ledger = &hard_state.ledger;
    let Some(strong_epoch) =
        ledger.opened.as_ref().filter(|strong_epoch| strong_epoch.epoch > state.epoch())
    else {
        return;
    };
    // This member may have deleted a key while it was away, and collected the tombstone since. Its horizon then has
    // dots that the base lacks. No cell is left to send for such a delete, so the member needs a resync, which writes
    // the tombstone again. This does not apply to a member that was fenced for this epoch: it took part in the switch,
    // so the base has all its deletes.
    let has_collected_late_deletes =
        hard_state.fenced < strong_epoch.epoch && !strong_epoch.base.0.covers(state.horizon());
    // `legacy` is the last strong epoch that began below wire level 24. Writes that missed it cannot merge. Release
    // 0.4.0 handled such writes by writing them again under new dots. If another member has done that with the same
    // writes, merging ours would apply them twice.
    let has_missed_legacy_epoch =
        Some(state.epoch()) < strong_epoch.extension.legacy && state.store().has_data();
    if hard_state.left_out
        || has_collected_late_deletes
        || has_missed_legacy_epoch
        || has_unmergeable_cells(state, ledger)
    {
        return hard_state.require_resync();
    }
    let dots = dots_beyond_base(state, ledger);
    let has_late_writes =
        state.store().cells_among(&dots).any(|(stamp, cell)| is_late(ledger, stamp, &cell));
    hard_state.set_has_late_writes(has_late_writes);
}

/// Starts a resync if this replica's data cannot merge as it is, or if its fold is invalid.
pub(super) fn resync_if_needed(cx: &mut Context<'_>) {
    if !cx.hard_state.left_out && has_invalid_fold(cx) {
        request_resync(cx);
    }
    if cx.hard_state.left_out {
        cx.emit(Effect::Resync(Distrust::LeftOut, None));
    }
}

/// Whether this replica applied a fold that the rest of the cluster did not have when the last strong epoch began. All
/// members must begin a strong epoch with the same fold, so such a fold is invalid.
///
/// That is the case if the fold is from before that epoch, and the epoch's base has neither this fold nor a later one.
/// A vector names its latest fold by a special dot, the fold's *marker*. The marker's sequence number, which `floor`
/// returns, is higher for each later fold.
fn has_invalid_fold(cx: &Context<'_>) -> bool {
    let (Some(fold), Some(strong_epoch)) = (cx.state.fold(), &cx.hard_state.ledger.opened) else {
        return false;
    };
    let base = &strong_epoch.base.0;
    let base_has_later_fold = base.floor() > fold.floor().0;
    fold.parameters.epoch < strong_epoch.epoch
        && !base_has_later_fold
        && !base.contains(fold.parameters.marker)
}

/// Whether the store has a late cell that cannot merge. A resync sets such cells aside as orphans.
pub(crate) fn has_unmergeable_cells(state: &Replicated, ledger: &Ledger) -> bool {
    let dots = dots_beyond_base(state, ledger);
    let mut cells = state.store().cells_among(&dots);
    cells.any(|(stamp, cell)| {
        is_late(ledger, stamp, &cell) && !ledger.can_merge_late_cell(stamp, &cell)
    })
}

/// Returns the dots of this replica that may be late. They are those of its vector, without the last strong epoch's
/// base, without the writes of that epoch's log, and without the dots that this replica's fold has already dropped.
/// Besides all late writes, the result includes roster entries and writes of later epochs, which `is_late` filters out.
pub(super) fn dots_beyond_base(state: &Replicated, ledger: &Ledger) -> VersionVector {
    let Some(strong_epoch) = &ledger.opened else { return VersionVector::default() };
    let (mut dots, mut folded) =
        (state.vector().without(&strong_epoch.base.0), VersionVector::default());
    dots.remove_origin(strong_epoch.origin);
    if let Some(fold) = state.fold() {
        dots.iter().for_each(|(origin, _)| folded.merge(&fold.listed_dots(origin)));
    }
    dots.without(&folded)
}

impl LateWrites {
    /// Begins step 2 if the hard state says that there are late writes, and tells the store their dots. A batch that is
    /// in flight is still awaited.
    pub(crate) fn begin_catch_up(&mut self, state: &mut Replicated, hard_state: &HardState) {
        let late = hard_state.has_late_writes.then(|| dots_beyond_base(state, &hard_state.ledger));
        state.store_mut().set_late(late);
        *self = Self { dots_in_flight: self.dots_in_flight.take(), ..Self::default() };
    }

    /// Like `begin_catch_up`, after a join. The join has already set aside the writes that would delete only part of a
    /// stream, so that check is skipped.
    pub(crate) fn begin_catch_up_after_join(
        &mut self,
        state: &mut Replicated,
        hard_state: &HardState,
    ) {
        self.begin_catch_up(state, hard_state);
        self.has_checked_streams = true;
    }

    /// Handles the handshake of a peer in the same epoch. The peer's vector may reveal new late writes, show that
    /// others have merged some already, or become the target of step 2.
    pub(crate) fn on_handshake(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        handshake: &Handshake,
    ) {
        let theirs = &handshake.digest.0;
        if handshake.shares_writes()
            && !cx.hard_state.has_late_writes
            && has_unlogged_writes(cx, peer, theirs)
        {
            let has_late_writes = true;
            cx.hard_state.set_has_late_writes(has_late_writes);
            self.begin_catch_up(cx.state, cx.hard_state);
            cx.gossip.stop_sending();
            cx.record_hard_state();
        }
        if cx.hard_state.has_late_writes && voter_lacks_collected_deletes(cx, peer, theirs) {
            return request_resync(cx);
        }
        if !cx.hard_state.has_late_writes || !handshake.shares_writes() {
            return;
        }
        // The writes that this peer has are no longer late.
        cx.state.store_mut().remove_late(theirs);
        let has_readmitted_us =
            handshake.clearance_of(cx.state.config().origin) == Some(Clearance::Active);
        if self.catch_up_target.is_none()
            && has_readmitted_us
            && has_base(cx, theirs)
            && accepts_writes_from(cx, peer)
        {
            self.catch_up_target = Some((peer, theirs.clone()));
            cx.defer(FollowUp::Fetch(vec![peer]));
        }
    }

    /// Handles the outcome of the last batch, and continues with step 3 or 4 once step 2 is done. Returns the next
    /// batch to forward to a voter, if one is due.
    pub(crate) fn advance(&mut self, cx: &mut Context<'_>) -> Option<Call> {
        if let Some(outcome) = cx.requests.take_late_outcome() {
            match (self.dots_in_flight.take(), outcome.answer) {
                (Some(dots), Ok(Answer::Ok)) => cx.state.store_mut().remove_late(&dots),
                (_, Ok(answer)) if answer == WOULD_DELETE_PART_OF_STREAM => request_resync(cx),
                _ => self.retry_at = cx.now + RETRY_PAUSE,
            }
        }
        if !self.has_caught_up(cx) || self.dots_in_flight.is_some() || cx.now < self.retry_at {
            return None;
        }
        let (store, ledger) = (cx.state.store(), &cx.hard_state.ledger);
        if !std::mem::replace(&mut self.has_checked_streams, true) {
            // A late write that replaces a whole key, such as `DEL`, removes only the cells with lower stamps. In a
            // stream it could remove the older entries and leave the newer ones. A resync sets such a write aside as an
            // orphan.
            //
            // Read at wall time 0, so that no key counts as expired.
            let would_delete_part_of_stream = |(stamp, cell)| {
                is_late(ledger, stamp, &cell)
                    && deletes_part_of_stream(store, WallTime(0), stamp, &cell)
            };
            if store
                .cells_among(&dots_beyond_base(cx.state, ledger))
                .any(would_delete_part_of_stream)
            {
                request_resync(cx);
                return None;
            }
        }
        if cx.hard_state.is_strong_mode()
            && let Some((batch, dots)) = LateBatch::of_oldest_writes(cx.state, ledger)
        {
            self.dots_in_flight = Some(dots);
            return Some(batch.to_call(cx.state.wall()));
        }
        self.resume_serving(cx);
        None
    }

    /// Returns and clears `resumed_late_dots`, for the node's route in a partitioned cluster. Another replica must have
    /// these dots before it serves this node's clients, or the clients would miss their own writes.
    pub(crate) fn take_resumed_late_dots(&mut self) -> Vec<Dot> {
        std::mem::take(&mut self.resumed_late_dots)
    }

    /// Whether step 2 is done: no resync is pending, and this member has the cluster's writes. In strong mode those are
    /// the writes in `catch_up_target`. In eventual mode they are all writes of the last strong epoch.
    fn has_caught_up(&mut self, cx: &Context<'_>) -> bool {
        // If the link to the target's peer is down or no longer brings its writes, this member may never reach that
        // vector. Drop the target, so that the next handshake sets a new one.
        self.catch_up_target.take_if(|(peer, _)| !accepts_writes_from(cx, *peer));
        let has_reached_target =
            || self.catch_up_target.as_ref().is_some_and(|(_, vector)| cx.state.has_all(vector));
        let needs_full_copy = cx.hard_state.left_out
            || cx.state.integrity().is_resyncing()
            || cx.gossip.full_copy_source().is_some();
        !needs_full_copy
            && cx.hard_state.ledger.has_last_strong_data(cx.state.vector())
            && (!cx.hard_state.is_strong_mode() || has_reached_target())
    }

    /// Step 4: serves clients and sends data to peers again, and tells all peers so by a handshake.
    fn resume_serving(&mut self, cx: &mut Context<'_>) {
        let origins =
            cx.state.store().withheld_late_dots().into_iter().flat_map(VersionVector::iter);
        let last_dot =
            |(origin, _)| Some(Dot { origin, seq: cx.state.vector().origin(origin)?.dense() });
        self.resumed_late_dots = origins.filter_map(last_dot).collect();
        let has_late_writes = false;
        cx.hard_state.set_has_late_writes(has_late_writes);
        // In strong mode the log has merged the late writes. In eventual mode they are left to gossip.
        if cx.hard_state.is_strong_mode() {
            cx.state.store_mut().set_late(None)
        } else {
            cx.state.store_mut().release_late()
        }
        cx.record_hard_state();
        cx.state.notify(Notice::Info("merged the writes that missed a mode switch".to_owned()));
        cx.emit(Effect::HandshakeAll);
    }
}

/// Whether gossip has brought this member late writes that have yet to go through the log.
///
/// The evidence is the vector `theirs` of the voter `peer`. If that voter lacks some of this member's late writes
/// although it is not behind in the log, then the log has not merged them.
fn has_unlogged_writes(cx: &Context<'_>, peer: NodeId, theirs: &VersionVector) -> bool {
    let ledger = &cx.hard_state.ledger;
    let Some(strong_epoch) = ledger.opened.as_ref().filter(|_| ledger.allows_late_writes()) else {
        return false;
    };
    let dots_peer_lacks = dots_beyond_base(cx.state, ledger).without(theirs);
    let peer_has_our_log_writes =
        || cx.state.vector().without(theirs).origin(strong_epoch.origin).is_none();
    // `peer_has_our_log_writes` is not enough if this member is behind too. Suppose that slot 10 merged the late
    // writes, and this member has a copy of the ledger from after that slot, but not the slot's dots. A peer at slot 9
    // would pass that check, although it lacks the late writes only because it is behind. So the peer must also have as
    // many of the log's cells as the ledger counts.
    let peer_has_reached_ledger =
        || theirs.origin(strong_epoch.origin).map_or(0, |held| held.last()) >= strong_epoch.count;
    cx.hard_state.is_strong_mode()
        && !cx.hard_state.following
        && cx.view().is_voter(peer)
        && peer_has_our_log_writes()
        && peer_has_reached_ledger()
        && cx
            .state
            .store()
            .cells_among(&dots_peer_lacks)
            .any(|(stamp, cell)| is_late(ledger, stamp, &cell))
}

/// Whether the voter `peer` lacks deletes whose tombstones this member has collected.
///
/// The voter could get those deletes only from this member's full copy. But a member with late writes sends no data, so
/// the voter would wait in vain. This member must resync instead, which writes those deletes again as late writes.
fn voter_lacks_collected_deletes(cx: &Context<'_>, peer: NodeId, theirs: &VersionVector) -> bool {
    cx.hard_state.is_strong_mode()
        && !cx.hard_state.left_out
        && cx.view().is_voter(peer)
        && has_base(cx, theirs)
        && theirs.fold_order() == cx.state.vector().fold_order()
        && !theirs.covers(cx.state.horizon())
}

/// Whether a peer's vector has all the writes with which the last strong epoch began.
fn has_base(cx: &Context<'_>, theirs: &VersionVector) -> bool {
    cx.hard_state.ledger.opened.as_ref().is_some_and(|it| theirs.covers_across_folds(&it.base.0))
}

fn accepts_writes_from(cx: &Context<'_>, peer: NodeId) -> bool {
    cx.gossip.peers().live(peer).is_some_and(|link| link.accepts_writes)
}

/// Durably marks this replica as needing a resync. `resync_if_needed` starts it.
fn request_resync(cx: &mut Context<'_>) {
    cx.hard_state.require_resync();
    cx.record_hard_state();
}
