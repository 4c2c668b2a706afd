//! State transfer to a voter that lacks part of the log, like Raft's InstallSnapshot.
//!
//! Such a voter stops *following* the log, and catches up in two stages:
//! 1. It gets the log's writes by gossip, like a non-voter.
//! 2. Once it lacks little, it sends `RequestState` to another voter, the *donor*. The donor replies
//!    with `Install`: the remaining cells, the ledger and the consensus library's state, all of one instant and in one
//!    message. The receiver then has exactly the donor's state, and follows again.
//!
//! If no voter follows, as after all have resynced at once, there is no donor. After a timeout, a voter whose cells are
//! exactly those of the slots that its ledger counts as applied resumes from its own state. It can then be the others'
//! donor.
//!
//! The log writes all its cells under one origin, so a version vector shows how many of them a replica has. In the
//! ledger, `opened` is the last strong epoch, and its `count` is the number of cells that the log has written. `slot`
//! is the number of applied slots, and so also the next slot to apply. `group` is this voter's instance of the library.
//!
//! Invariants:
//! - A voter that does not follow applies no entry, and answers no quorum read from its own data.
//! - The donor has all of the log's writes that the receiver has. Otherwise the receiver would resume at a slot whose
//!   writes it has already.
//! - A following voter ignores the log's writes and dots in gossip.

use std::time::Duration;

use super::Log;
use crate::protocol::transfer::Kind;

use super::role::Voting;
use crate::protocol::gossip::delta::{Chunk, Outgoing};
use crate::protocol::gossip::{Gossip, Peers};
use crate::protocol::model::cell::Write;
use crate::protocol::model::digest::{Digest, DigestHash};
use crate::protocol::model::id::Origin;
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::Replicated;
use crate::protocol::strong::event::Sender;
use crate::protocol::strong::{POLL_INTERVAL, StrongEvent, StrongMessage};
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::chunk::ExchangeId;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::Ledger;
use crate::protocol::wire::message::RoundId;
use crate::protocol::wire::strong_message::Install;

/// The most bytes of cells in a state transfer. If the voter lacks more, gossip rounds must bring those first.
const INSTALL_BYTES_MAX: usize = 4 << 20;

/// How long a voter waits for a state transfer before it tries its own state.
const STATE_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of a state transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum InstallResult {
    /// This voter follows the log again.
    Resumed,
    /// This voter and the donor have the same dots, but different data.
    Diverged,
    /// Some of the log's cells are still missing, or the library has rejected the state.
    Refused,
}

/// The timers of a voter that waits for a state transfer.
#[derive(Debug, Default)]
pub(super) struct StateTransferWait {
    /// When this voter last requested a state transfer.
    pub(super) requested_at: Option<Time>,
    /// Since when this voter has needed a state transfer.
    pub(super) waiting_since: Option<Time>,
}

impl Log {
    /// The log's origin in the current or last strong epoch.
    pub(super) fn origin(hard_state: &HardState) -> Option<Origin> {
        hard_state.ledger.opened.as_ref().map(|strong_epoch| strong_epoch.origin)
    }

    /// Stops applying the log until a state transfer.
    pub(crate) fn stop_following(
        &mut self,
        state: &Replicated,
        hard_state: &mut HardState,
        output: &mut Output,
    ) {
        if !hard_state.stop_following() {
            return;
        }
        self.mark_hard_state_changed();
        state.record_hard_state(hard_state, output);
        output.emit_strong(StrongEvent::Lagging);
    }

    /// Removes the writes that this replica must not accept by gossip, and returns their dots.
    /// - A following voter refuses the log's own writes, and in strong mode also late writes. It gets both from the
    ///   log, so that its cells always match the slots that it has applied.
    /// - If the strong epoch began below wire level 24, late writes cannot merge at all. Every member refuses them
    ///   during that epoch.
    pub(crate) fn filter_gossiped_writes(
        hard_state: &HardState,
        writes: &mut Vec<Write>,
    ) -> VersionVector {
        let (ledger, mut refused) = (&hard_state.ledger, VersionVector::default());
        let refused_origin =
            Self::origin(hard_state).filter(|_| Self::takes_writes_from_log_only(hard_state));
        let refuses_late = hard_state.is_strong_mode()
            && (refused_origin.is_some() || !ledger.allows_late_writes());
        let is_late = |write: &Write| {
            !ledger.is_on_time(write.stamp, write.last_dot())
                && write.cells.iter().any(|cell| !cell.key.is_reserved())
        };
        let is_refused = |write: &mut Write| {
            Some(write.stamp.origin) == refused_origin || refuses_late && is_late(write)
        };
        for write in writes.extract_if(.., is_refused) {
            if write.is_well_formed() {
                refused.insert_all(write.stamp.origin, write.seq, write.last_dot().seq);
            }
        }
        refused
    }

    /// Returns the dots that this replica must get from the log, before it may merge the vector that ends a peer's
    /// delta.
    ///
    /// Suppose that this voter follows the log and has applied its dots up to 7, while the peer has them up to 9.
    /// Merging the peer's vector would mark 8 and 9 as present, although this voter has refused their cells. So the
    /// result is the log's dots 1 to 9. It is empty if this replica does not follow the log, or the peer is not ahead.
    pub(crate) fn log_dots_to_await(
        state: &Replicated,
        hard_state: &HardState,
        peer_vector: &VersionVector,
    ) -> VersionVector {
        let mut log_dots = VersionVector::default();
        if let Some(log_origin) =
            Self::origin(hard_state).filter(|_| Self::takes_writes_from_log_only(hard_state))
        {
            let last_seq =
                |vector: &VersionVector| vector.origin(log_origin).map_or(0, |dots| dots.last());
            if last_seq(peer_vector) > last_seq(state.vector()) {
                log_dots.insert_all(log_origin, 1, last_seq(peer_vector));
            }
        }
        log_dots
    }

    /// Requests a state transfer if this voter needs one. Returns true if it resumes from its own state instead.
    pub(crate) fn poll_state_transfer(
        &mut self,
        state: &mut Replicated,
        gossip: &mut Gossip,
        hard_state: &mut HardState,
        now: Time,
        output: &mut Output,
    ) -> bool {
        // `left_out` means that this node missed a switch to strong mode, and must resync.
        let needs_resync = hard_state.left_out || !state.may(Duty::Consensus);
        // A voter that was removed from the voter set must not resume. It gets no more slots, and would wrongly
        // consider itself up to date.
        let is_voter_in = hard_state.is_voter_in(&hard_state.ledger);
        let can_resume_alone = !hard_state.following && self.can_resume_alone(state, hard_state);
        let Some(Voting { state_transfer: catch_up, .. }) = self.role.voting_mut() else {
            return false;
        };
        if hard_state.following || needs_resync || !is_voter_in {
            catch_up.waiting_since = None;
            return false;
        }
        // The sole voter of a log that has not begun has nobody to ask.
        let is_log_empty = hard_state.ledger.opened.is_none() && hard_state.ledger.slot == 0;
        if is_log_empty && is_only_voter(state, hard_state) {
            return false;
        }
        let waiting_since = *catch_up.waiting_since.get_or_insert(now);
        // On slow links, allow for two more round trips.
        let timeout = STATE_TRANSFER_TIMEOUT + gossip.peers().slack.times(2, now);
        if now.since(waiting_since) >= timeout && can_resume_alone {
            catch_up.waiting_since = None;
            self.follow_again(state, hard_state, output);
            return true;
        }
        // This node must accept the donor's writes. And the donor must not withhold its data, as it does while it waits
        // for a full copy or has late writes.
        let voters = hard_state.ledger.voter_set.values().copied();
        let donors: Vec<_> = voters
            .filter(|node| *node != state.config().node)
            .filter(|node| {
                gossip
                    .peers()
                    .live(*node)
                    .is_some_and(|link| link.accepts_writes && !link.withholds_data)
            })
            .collect();
        let Some(donor) = state.rng().choice(donors) else { return false };
        let round_trip = gossip.peers().live(donor).map(|link| link.round_trip).unwrap_or_default();
        let request_interval = POLL_INTERVAL.max(4 * round_trip);
        if catch_up.requested_at.is_some_and(|at| now.since(at) < request_interval)
            || state.transfers().is_receiving(&[Kind::Delta], now)
        {
            return false;
        }
        catch_up.requested_at = Some(now);
        if !gossip.is_receiving_from(donor) {
            gossip.open_round(state, now, donor, output);
        }
        // A gossip round with the donor fetches the missing cells, and a state transfer would send them a second time.
        // So while cells are missing, delay the request: for the first half of the timeout, and for as long as a delta
        // is arriving.
        let is_fetching = gossip.progress().is_some() || now.since(waiting_since) < timeout / 2;
        if !is_fetching || gossip.missing_dot_count(state) == 0 {
            let held = Digest(state.vector().to_send());
            self.send_message(state, donor, StrongMessage::RequestState { held }, output);
        }
        false
    }

    /// Whether this voter could resume from its own state. It must have exactly the writes of the slots that its ledger
    /// counts as applied, and must still be able to get the next slot.
    fn can_resume_alone(&self, state: &Replicated, hard_state: &HardState) -> bool {
        let Ledger { opened: strong_epoch, slot, .. } = &hard_state.ledger;
        let has_exactly_the_logs_writes = strong_epoch.as_ref().is_none_or(|strong_epoch| {
            let log_dots = state.vector().origin(strong_epoch.origin);
            let (last_without_gap, last) =
                log_dots.map_or((0, 0), |dots| (dots.dense(), dots.last()));
            // Slot 0 means that the ledger's position was forgotten after damage to the journal.
            let is_position_known = *slot > 0;
            is_position_known
                && last_without_gap == strong_epoch.count
                && last == strong_epoch.count
                && state.vector().covers_across_folds(&strong_epoch.base.0)
        });
        // A new voter gets its ledger from a handshake, before its library knows the current voters. Until the library
        // does, it may ignore their messages, and the voter would get no further slots. So the voter resumes only if
        // the library already counts it as a voter (`is_needed`), or has delivered all slots up to the ledger's.
        let is_library_current =
            self.group().is_some_and(|group| group.is_needed() || group.slots_delivered() >= *slot);
        has_exactly_the_logs_writes && is_library_current && self.can_resume_at(*slot)
    }

    /// Whether this voter can still get the entries of `slot`: they are in `pending_slots`, or the library has yet to
    /// deliver them.
    fn can_resume_at(&self, slot: u64) -> bool {
        let slots_delivered = self.group().map(|group| group.slots_delivered());
        let next = self.pending_slots.first_from(slot);
        slots_delivered.is_some_and(|slots_delivered| slots_delivered <= slot) || next == Some(slot)
    }

    /// Resumes following the log at the ledger's slot.
    fn follow_again(
        &mut self,
        state: &Replicated,
        hard_state: &mut HardState,
        output: &mut Output,
    ) {
        hard_state.follow();

        state.record_hard_state(hard_state, output);
        let slot = hard_state.ledger.slot;
        output.emit_strong(StrongEvent::CaughtUp { slot });
    }

    /// At the donor: answers a `RequestState` with an `Install`. It sends nothing unless this voter follows the log,
    /// has applied all slots that the library has delivered, and the cells that the requester lacks fit into one
    /// message.
    pub(crate) fn receive_state_request(
        &mut self,
        state: &mut Replicated,
        peers: &Peers,
        hard_state: &HardState,
        Sender { peer, epoch, .. }: Sender,
        requester_vector: &VersionVector,
        output: &mut Output,
    ) {
        let sends_writes_to_peer = peers.live(peer).is_some_and(|link| link.sends_writes);
        let ledger = &hard_state.ledger;
        if !self.follows(hard_state)
            || !sends_writes_to_peer
            || epoch != ledger.epoch
            || !self.pending_slots.is_empty()
        {
            return;
        }
        let Some(group) = self.group() else { return };
        if group.slots_delivered() != ledger.slot {
            return;
        }
        let log_cells_in = |vector: &VersionVector| {
            let log_origin = Self::origin(hard_state);
            log_origin.and_then(|origin| vector.origin(origin)).map_or(0, |dots| dots.last())
        };
        if log_cells_in(requester_vector) > log_cells_in(state.vector()) {
            return;
        }
        // Collect the missing cells as a gossip delta would. `Outgoing::new` returns `None` if none are missing.
        let with_horizon = false;
        let captured = state.capture(with_horizon);
        let id = ExchangeId(0);
        let exchange =
            Outgoing::new(RoundId(0), id, captured.clone(), requester_vector, Time::START);
        let chunk = match exchange {
            Some(mut exchange) => exchange.next_chunk(state.store(), INSTALL_BYTES_MAX),
            None => Some(Chunk {
                exchange: id,
                against: DigestHash::of(requester_vector),
                number: 0,
                writes: Vec::new(),
                load: None,
                captured: Some(captured),
            }),
        };
        // Only a delta's last chunk has `captured`, the donor's version vector. Without it, the missing cells need
        // several chunks. Send nothing then: gossip rounds must bring most of them first.
        let Some(chunk) = chunk.filter(|chunk| chunk.captured.is_some()) else { return };
        let fingerprint =
            self.applied_state(state, hard_state).map(|(_, _, fingerprint)| fingerprint);
        let install =
            Install { ledger: ledger.clone(), core: group.core_state(), chunk, fingerprint };
        self.send_message(state, peer, StrongMessage::Install(Box::new(install)), output);
    }

    /// Whether this voter needs a state transfer, and can resume from this donor's.
    pub(crate) fn accepts_install(
        &self,
        state: &Replicated,
        hard_state: &HardState,
        donor_epoch: Epoch,
        donor_ledger: &Ledger,
        donor_vector: &VersionVector,
    ) -> bool {
        if self.group().is_none()
            || hard_state.following
            || hard_state.left_out
            || !state.may(Duty::Consensus)
            || donor_epoch != hard_state.ledger.epoch
            || donor_ledger.epoch != donor_epoch
            || donor_ledger.slot < hard_state.ledger.slot
            || !hard_state.is_voter_in(donor_ledger)
        {
            return false;
        }
        let is_ahead_of_donor = donor_ledger.opened.as_ref().is_some_and(|strong_epoch| {
            state
                .vector()
                .origin(strong_epoch.origin)
                .is_some_and(|dots| dots.last() > strong_epoch.count)
        });
        // Gossip may already have brought this voter late writes that the donor's log merges only in a later slot. This
        // voter's data would then differ from the donor's at the same slot.
        let extra_dots = state.vector().without(donor_vector);
        let has_extra_writes = hard_state.is_strong_mode()
            && state.store().cells_among(&extra_dots).any(|(_, cell)| !cell.key.is_reserved());
        !is_ahead_of_donor && !has_extra_writes && self.can_resume_at(donor_ledger.slot)
    }

    /// Adopts the donor's ledger and consensus state. The caller must have merged the donor's cells.
    pub(crate) fn install(
        &mut self,
        state: &Replicated,
        hard_state: &mut HardState,
        now: Time,
        Install { ledger, core, fingerprint, .. }: Install,
        output: &mut Output,
    ) -> InstallResult {
        let own_fingerprint = state.store().clients_fingerprint_at(ledger.wall);
        if fingerprint.is_some_and(|theirs| theirs != own_fingerprint) {
            // The two voters have diverged. Restart the timeout, so that this one does not resume from suspect data.
            if let Some(voting) = self.role.voting_mut() {
                voting.state_transfer.waiting_since = None;
            }
            return InstallResult::Diverged;
        }
        let is_complete = ledger.opened.as_ref().is_none_or(|strong_epoch| {
            state.vector().origin(strong_epoch.origin).map_or(0, |dots| dots.dense())
                == strong_epoch.count
        });
        let group = self.role.group_mut().filter(|_| is_complete);
        if group.is_none_or(|group| group.install_core_state(now, ledger.slot, core).is_err()) {
            return InstallResult::Refused;
        }
        hard_state.ledger = ledger;
        self.follow_again(state, hard_state, output);
        InstallResult::Resumed
    }

    /// Moves the replica into the epoch that the ledger names, and emits the event for it.
    pub(crate) fn enter_epoch(
        &mut self,
        state: &mut Replicated,
        hard_state: &HardState,
        output: &mut Output,
    ) {
        let (epoch, mode) = (hard_state.ledger.epoch, hard_state.ledger.mode());
        self.mark_hard_state_changed();
        state.begin_epoch(epoch);

        output.emit_strong(StrongEvent::Entered { epoch, mode });
    }
}

fn is_only_voter(state: &Replicated, hard_state: &HardState) -> bool {
    hard_state.ledger.voter_set.values().all(|node| *node == state.config().node)
}
