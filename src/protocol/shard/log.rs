//! Carrying out what the replicated log decides.
//!
//! The log, the requests and the orphans decide. These methods pass messages and timers to them, merge the log's
//! writes, and tell the voter set and the mode switch what an entry has changed.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Shard;
use crate::protocol::command::flush;
use crate::protocol::command::operation::{Answer, Mode, Moment, Refused};
use crate::protocol::command::task::{Context, Step, Task};
use crate::protocol::lifecycle::restore::Restored;
use crate::protocol::model::cell::{CellWrite, Cells, Key, Seen};
use crate::protocol::model::digest::Digest;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::stamp::{Dot, Epoch, Lamport};
use crate::protocol::model::time::Time;
#[cfg(test)]
use crate::protocol::state::Careless;
use crate::protocol::store::Fingerprint;
use crate::protocol::strong::group::Done;
use crate::protocol::strong::log::{Action, Base, Installed, Log};
use crate::protocol::strong::requests::{Asker, Shape};
use crate::protocol::strong::{Batch, LogRecords, Posture, StrongStatus};
use crate::protocol::wire::boundary::{Input, Output, Reply, Token};
use crate::protocol::wire::chunk::Chunk;
use crate::protocol::wire::compat::Relayed;
use crate::protocol::wire::event::Distrust;
use crate::protocol::wire::ledger::{Call, CallRef, Entry, Phase, Rewind};
use crate::protocol::wire::orphan::Orphan;
use crate::protocol::wire::outcome::{Outcome, Refusal, Written};
use crate::protocol::wire::record::Append;
use crate::protocol::wire::word::{Install, StrongEvent, Word};

impl Shard {
    // State.

    /// How requests are answered here now.
    pub fn posture(&self) -> Posture {
        self.strong.log.posture(&self.state, &self.strong.standing, || self.awaits_strong())
    }

    /// Whether this voter is the primary, as far as it knows.
    pub(crate) fn is_primary(&self) -> bool {
        self.strong.log.is_primary(&self.strong.standing)
    }

    /// How writes are ordered.
    pub fn mode(&self) -> Mode {
        match self.posture() {
            Posture::Direct => Mode::Eventual,
            Posture::Held if !self.awaits_strong() => self.strong.ledger().mode(),
            _ => Mode::Strong,
        }
    }

    /// Whether this voter applies what the log decides.
    pub(crate) fn follows(&self) -> bool {
        self.strong.log.follows(&self.strong.standing)
    }

    /// Whether a majority of the voters can be reached, as far as links tell.
    pub(crate) fn has_quorum(&self) -> bool {
        self.view().has_quorum()
    }

    /// Whether a log writes for clients in this epoch.
    pub(crate) fn has_log(&self) -> bool {
        self.strong.standing.has_log()
    }

    /// Whether a member votes.
    pub(crate) fn votes(&self, node: NodeId) -> bool {
        self.view().votes(node)
    }

    /// Whether this member has promised to write nothing more in the present epoch.
    pub(crate) fn is_fenced(&self) -> bool {
        self.view().is_fenced()
    }

    /// Why this shard has stopped and what to do, if it has.
    pub(crate) fn halted(&self) -> Option<&str> {
        self.strong.log.halted()
    }

    /// How the log and the mode stand here.
    pub fn strong_status(&self) -> StrongStatus {
        let standing = &self.strong.standing;
        let ledger = &standing.ledger;
        let (written, held) = Log::cell_counts(&self.state, &self.strong.standing);
        StrongStatus {
            mode: self.mode(),
            epoch: ledger.epoch.0,
            posture: self.posture(),
            switching: self.is_switching(),
            waiting_for: self.waits_for(),
            is_awaited: self.is_awaited(),
            missing_to_start: self.missing_to_start(),
            primary: self.strong.log.primary_node(&self.strong.standing),
            voters: self.strong.log.voter_statuses(
                &self.state,
                self.gossip.peers(),
                &self.strong.standing,
            ),
            voter: standing.voter,
            following: standing.following,
            applied: self.follows().then_some(ledger.slot),
            committed: self.strong.log.committed(&self.strong.standing),
            written,
            held,
            orphans: self.strong.orphans.count(),
        }
    }

    /// How far this voter has applied the log of a strong epoch, and the fingerprint of clients' cells
    /// then, but for keys that are over by the log's time: it is the same at every voter.
    pub fn log_point(&self) -> Option<(Epoch, u64, Fingerprint)> {
        self.strong.log.point(&self.state, &self.strong.standing)
    }

    /// Records what is known of the log and the mode, for a snapshot, but for the orphans; answers the log's
    /// own records of this moment, to be added to it later.
    pub fn export_strong(&self, append: &mut Append) -> LogRecords {
        self.strong.log.export(&self.strong.standing, append)
    }

    /// Records the standing.
    pub(crate) fn record_standing(&self, output: &mut Output) {
        self.state.record_standing(&self.strong.standing, output);
    }

    // Messages.

    /// Takes in what a member says.
    pub(crate) fn receive_word(
        &mut self,
        now: Time,
        peer: NodeId,
        (origin, epoch): (Origin, Epoch),
        word: Word,
        output: &mut Output,
    ) {
        if !self.shares_generation(peer, epoch) {
            return;
        }
        match word {
            Word::Core { to, from, applied, bytes } => {
                if !self.strong.log.hear_sender(
                    &mut self.state,
                    &self.strong.standing,
                    peer,
                    from,
                    applied,
                    &bytes,
                ) {
                    return;
                }
                if !self.strong.ledger().seats.contains_key(&from.0) {
                    // It may have lost its seat, of which it is not told by the log.
                    self.ask_greeting(now, peer, output);
                }
                self.strong.log.receive(&self.strong.standing, now, peer, to, bytes);
            }
            Word::Applied { from, slot, wall, primary }
                if self.strong.standing.node_of(from.0) == Some(peer) =>
            {
                self.strong.log.hear_clock(now, peer, wall);
                self.strong.log.hear_of(&self.strong.standing, from, slot);
                self.strong.log.hear_of_primary(primary);
            }
            Word::Applied { .. } | Word::Voted { .. } => {
                self.state.counters_mut().messages_refused += 1
            }
            Word::Ask { to, number } => {
                self.strong.log.tell_mark(&mut self.state, now, peer, to, number, output)
            }
            Word::Mark { from, number, mark } => {
                self.with_requests(|requests, cx| {
                    requests.receive_mark(cx, peer, from, (number, mark), output)
                });
            }
            Word::Found { charter } => self.receive_found(now, peer, charter, output),
            Word::Founded { id } => self.receive_founded(now, peer, id, output),
            Word::Unfound { id } => self.receive_unfound(id, output),
            Word::Fence { epoch, members } => self.receive_fence(now, peer, epoch, members, output),
            Word::Succeed(proposal) => self.receive_succeed(now, peer, proposal, output),
            Word::Consent { number, held: Digest(held), lamport } => {
                self.receive_consent(now, (peer, number), held, lamport);
            }
            Word::Fenced { epoch, held: Digest(held), lamport } => {
                self.receive_fenced(now, peer, epoch, held, lamport, output);
            }
            Word::Drain { epoch, base: Digest(base) } => {
                self.receive_drain(now, peer, epoch, base, output);
            }
            Word::Drained { epoch, base, fingerprint } => {
                self.receive_drained(now, peer, epoch, (base, fingerprint), output);
            }
            Word::Catch { held: Digest(held) } => self.strong.log.receive_catch(
                &mut self.state,
                self.gossip.peers(),
                &self.strong.standing,
                (peer, epoch),
                &held,
                output,
            ),
            Word::Install(install) => self.receive_install(now, (peer, epoch), *install, output),
            Word::Forward { calls, anew } => {
                self.receive_forward(now, (peer, origin), (calls, anew), output);
            }
            Word::Forwarded { outcomes } => self.receive_forwarded(now, peer, outcomes, output),
            Word::Switch { id, order } => self.receive_switch(now, peer, id, order, output),
            Word::Switched { id, outcome } => self.receive_switched(peer, id, outcome, output),
            Word::Seat { voter } => self.receive_seat(now, peer, voter, output),
            // A member of an earlier release keeps its orphans for an operator.
            Word::Offer { .. } | Word::Decided { .. } => {}
        }
    }

    /// Tells whether the node's journal takes records.
    pub(crate) fn set_unwritable(&mut self, is_unwritable: bool) {
        self.strong.requests.set_unwritable(is_unwritable);
    }

    fn receive_forward(
        &mut self,
        now: Time,
        (peer, origin): (NodeId, Origin),
        (calls, anew): (Vec<(u64, Call)>, bool),
        output: &mut Output,
    ) {
        if !self.roster.is_life(peer, origin) {
            return;
        }
        if anew {
            self.strong.requests.stop_returning(peer);
        }
        for (number, call) in calls {
            if self.strong.requests.takes(peer, origin, number) {
                self.dispatch(now, Asker::Peer(peer, number), call, output);
            }
        }
    }

    fn receive_forwarded(
        &mut self,
        now: Time,
        peer: NodeId,
        outcomes: Vec<(u64, Relayed)>,
        output: &mut Output,
    ) {
        for outcome in outcomes {
            if self.with_requests(|requests, cx| {
                requests.receive_outcome(cx, now, peer, outcome, output)
            }) {
                // It knows better who votes.
                self.ask_greeting(now, peer, output);
            }
        }
    }

    /// Says a word to a member, which may be this one.
    pub(crate) fn say_or_hear(&mut self, now: Time, to: NodeId, word: Word, output: &mut Output) {
        match to == self.state.config().node {
            true => {
                let from = (self.state.config().origin, self.state.epoch());
                self.receive_word(now, to, from, word, output);
            }
            false => self.strong.log.say(&mut self.state, to, word, output),
        }
    }

    /// Says a word once everything recorded so far is durable.
    pub(crate) fn say_durably(&mut self, now: Time, to: NodeId, word: Word, output: &mut Output) {
        match self.state.keeps_records() {
            true => self.strong.log.say_durably(&mut self.state, to, word, output),
            false => self.say_or_hear(now, to, word, output),
        }
    }

    /// Tells all backups what is decided, and goes on doing so at once for a while: somebody asks who holds a write, the
    /// ledger has changed, or this node is about to end.
    pub(crate) fn tell_decisions(&mut self, now: Time, output: &mut Output) {
        self.strong.log.tell_decisions(&mut self.state, now, output);
    }

    // Timers and syncs.

    /// What the log and the mode want after anything has happened.
    pub(crate) fn settle_strong(&mut self, now: Time, output: &mut Output) {
        let entropy = self.launched().map(|launch| launch.entropy).unwrap_or_default();
        self.strong.log.begin_voting(
            &mut self.state,
            self.gossip.peers(),
            &self.strong.standing,
            now,
            entropy,
        );
        self.advance_log(now, output);
        if self.halted().is_some() {
            return;
        }
        self.strong.log.settle_thrift(&mut self.state, now, output);
        self.strong.log.settle_ready(&self.state, &self.strong.standing);
        self.strong.settle_hesitation(&mut self.state, now);
        self.settle_posture(now, output);
        self.settle_orphans(output);
        if self.strong.log.next_poll().is_some_and(|at| at <= now) {
            self.strong.log.cancel_poll();
            self.look(now, output);
            self.advance_log(now, output);
        }
        self.schedule_look(now);
    }

    /// Sees to what follows from the requests that have shared the output, proposes what has gathered, and
    /// answers peers. To be called before an output is carried out.
    pub fn finish(&mut self, now: Time, output: &mut Output) {
        if self.is_unsettled {
            self.settle(now, output);
        }
        if !self.strong.requests.is_idle() {
            self.propose_all(now, output);
        }
        if self.waiters.has_changes() && self.halted().is_none() {
            self.settle_waiters(now);
        }
        self.gossip.hold_back_pushes(now, output);
        output.wake = self.next_wake();
    }

    /// Looks at what waits with every round as well: there may be a seat to be taken.
    pub(crate) fn strong_round(&mut self, now: Time) {
        if self.strong.standing.has_group() {
            self.strong.log.poll_now(now);
        }
    }

    pub(super) fn schedule_look(&mut self, now: Time) {
        if self.strong.log.next_poll().is_none() && self.has_to_look() {
            self.strong.log.poll_later(now);
        }
    }

    fn has_to_look(&self) -> bool {
        self.strong.requests.waits()
            || self.switch_waits()
            || self.is_starting()
            || self.strong.orphans.has_pending()
            || self.strong.log.waits(&self.state, &self.strong.standing)
    }

    /// Looks at what waits.
    fn look(&mut self, now: Time, output: &mut Output) {
        #[cfg(test)]
        if self.state.is_careless(Careless::GoesOnAlone) {
            self.strong.log.go_on_alone(
                &self.state,
                self.gossip.peers(),
                &mut self.strong.standing,
                now,
            );
        }
        self.strong.log.retime(self.gossip.peers(), &self.strong.standing);
        self.strong.log.hurry(&mut self.state, output);
        self.give_up_requests(now, output);
        self.advance_startup(now, output);
        self.follow_flag(now, output);
        self.look_at_founding(now, output);
        self.look_at_succession(now, output);
        self.look_at_recovery(now, output);
        self.look_at_switch(now, output);
        self.look_at_fence(now, output);
        self.look_for_state(now, output);
        self.catch_up(now, output);
        self.with_requests(|requests, cx| requests.ask_marks_again(cx, now, output));
        self.look_at_seats(now, output);
        self.strong.log.tell_applied(
            &mut self.state,
            self.gossip.peers(),
            &self.strong.standing,
            now,
            output,
        );
        self.look_at_log_time(now, output);
        self.apply_orphans(now, output);
        self.strong.log.refresh_primary();
        self.strong.log.take_over(&self.state, self.gossip.peers(), &self.strong.standing, now);
        self.with_requests(|requests, cx| requests.send_forwarded(cx, output));
    }

    /// Handles an input after a halt. Requests that were under way time out as usual.
    pub(crate) fn handle_halted(&mut self, input: &Input<'_>, output: &mut Output) {
        let now = self.state.now();
        if let Input::Request(token, _) = input {
            output.reply.push((*token, Reply::Refused(Refusal::NoQuorum)));
        }
        self.give_up_requests(now, output);
        self.waiters.release_all(self.strong.requests.answered());
        self.strong.log.cancel_poll();
        if self.strong.requests.waits() {
            self.strong.log.poll_later(now);
        }
        output.wake = self.next_wake();
    }

    /// Does what the log wants done.
    pub(crate) fn advance_log(&mut self, now: Time, output: &mut Output) {
        if self.strong.log.group().is_none() {
            return;
        }
        self.strong.log.wake(&mut self.state, now, output);
        let mut todo = VecDeque::new();
        loop {
            todo.extend(self.strong.log.take_work());
            let Some(done) = todo.pop_front() else {
                if !self.strong.log.cut(self.gossip.peers(), &self.strong.standing, now)
                    && !self.hasten_seating(now, output)
                {
                    return self.with_requests(|requests, cx| requests.settle_question(cx, output));
                }
                continue;
            };
            self.carry_on(now, done, &mut todo, output);
        }
    }

    fn carry_on(&mut self, now: Time, done: Done, todo: &mut VecDeque<Done>, output: &mut Output) {
        if self.halted().is_some() && !matches!(done, Done::Persist { .. } | Done::Send(..)) {
            return;
        }
        match done {
            Done::Send(to, bytes) => self.strong.log.send(
                &mut self.state,
                self.gossip.peers(),
                &self.strong.standing,
                now,
                (to, bytes),
                output,
            ),
            Done::Persist { number, replace, awaited, records } => {
                todo.extend(self.strong.log.persist(
                    &mut self.state,
                    now,
                    (number, replace, awaited),
                    &records,
                    output,
                ));
            }
            Done::Commit { slot, entries } => {
                if let Some(entries) =
                    self.strong.log.commit(&self.strong.standing, now, slot, entries)
                {
                    self.apply_slot(now, slot, entries, output);
                }
            }
            Done::Lacks => {
                self.strong.log.stop_following(&self.state, &mut self.strong.standing, output)
            }
            Done::Seated(voters) => {
                self.seated(&voters, output);
                self.with_requests(|requests, cx| requests.ask_voters(cx, now, output));
            }
        }
    }

    /// Records up to those with this token are durable.
    pub(crate) fn log_durable(&mut self, now: Time, token: u64, output: &mut Output) {
        while let Some((to, word)) = self.strong.log.take_gated(token) {
            self.say_or_hear(now, to, word, output);
        }
        let mut todo = VecDeque::from(self.strong.log.note_durable(now, token));
        while let Some(done) = todo.pop_front() {
            self.carry_on(now, done, &mut todo, output);
        }
    }

    /// Proposes an entry without anything in it while a change of the voters waits for slots to pass, of which
    /// the primary drives one at a time; says whether it did.
    fn hasten_seating(&mut self, now: Time, output: &mut Output) -> bool {
        let is_due = self.strong.log.awaits_seating(&self.strong.standing)
            && self.strong.requests.is_answered();
        if is_due {
            self.with_requests(|requests, cx| {
                requests.propose_calls(cx, now, Vec::new(), Vec::new(), output)
            });
        }
        is_due && !self.strong.requests.is_answered()
    }

    /// Proposes an entry without anything in it, if others have come further and nothing more arrives: the
    /// answers to that bring what is missing.
    fn catch_up(&mut self, now: Time, output: &mut Output) {
        if self.strong.log.is_stuck(
            self.gossip.peers(),
            &self.strong.standing,
            now,
            self.strong.requests.is_answered(),
        ) {
            self.with_requests(|requests, cx| {
                requests.propose_calls(cx, now, Vec::new(), Vec::new(), output)
            });
        }
    }

    /// Proposes a rewind if the log has stayed ahead of the clocks.
    fn look_at_log_time(&mut self, now: Time, output: &mut Output) {
        let posture = self.posture();
        if let Some(to) = self.strong.log.poll_time(
            &self.state,
            &self.roster,
            &mut self.strong.standing,
            now,
            posture,
        ) {
            self.propose_time(now, to, output);
        }
    }

    // Applying slots.

    /// Applies what has waited until this voter follows again.
    fn apply_pending(&mut self, now: Time, output: &mut Output) {
        while let Some((slot, entries)) =
            self.strong.log.next_pending(&self.state, &mut self.strong.standing, output)
        {
            self.apply_slot(now, slot, entries, output);
        }
    }

    pub(crate) fn apply_slot(
        &mut self,
        now: Time,
        slot: u64,
        entries: Vec<Bytes>,
        output: &mut Output,
    ) {
        let Some(entries) = self.strong.log.begin_slot(
            &mut self.state,
            &mut self.strong.standing,
            now,
            slot,
            &entries,
            output,
        ) else {
            return self.publish_state();
        };
        for (entry, operations) in entries {
            self.apply_entry(now, entry, &operations, output);
            if !self.follows() {
                break;
            }
        }
        if self.strong.log.end_slot(&self.state, &mut self.strong.standing, slot, output) {
            // Voters believe the log only, and refuse what is pushed in an epoch that they do not know.
            self.tell_decisions(now, output);
            self.greet_all(now, output);
        }
    }

    /// Tells all peers what the ledger is now; once for a slot, when all of it has been applied. A slot has
    /// several entries, and whoever took over what is between two of them would take over nothing more of
    /// the same slot.
    pub(crate) fn tell_ledger(&mut self, now: Time, output: &mut Output) {
        if !self.strong.log.defer_announcement() {
            self.greet_all(now, output);
        }
    }

    fn apply_entry(
        &mut self,
        now: Time,
        entry: Entry<'_>,
        operations: &[Action<'_>],
        output: &mut Output,
    ) {
        match entry {
            Entry::Rewind(rewind) => self.apply_rewind(now, rewind, output),
            Entry::Calls { by, number, epoch, mut calls, rewinds } => {
                Log::follow_rewinds(&self.strong.standing, rewinds, &mut calls);
                self.apply_calls(now, (by, number), epoch, (calls, operations), output);
            }
            Entry::Prepare { epoch, members, by, without } => {
                if self.strong.log.prepare(
                    &mut self.strong.standing,
                    epoch,
                    Phase::Preparing { members, by, without },
                ) {
                    self.prepare_begins(now);
                }
            }
            Entry::Open { epoch, base, lamport, fingerprint } => {
                self.apply_open(now, epoch, (base, lamport), fingerprint, output);
            }
            Entry::Abort { epoch } => self.apply_abort(now, epoch, output),
            Entry::Relax { epoch } => self.apply_relax(now, epoch, output),
            Entry::Seats { changes, after } => self.apply_seats(now, &changes, after, output),
            Entry::Adopt { stamp, dot, cell } => {
                if Log::adopts(&self.state, &self.strong.standing, (stamp, dot), &cell) {
                    self.write_log([CellWrite { seen: Seen::default(), ..cell }], output);
                }
            }
            Entry::Voters { wanted, before } => {
                self.apply_voters(now, wanted, before, output);
            }
        }
    }

    fn apply_calls(
        &mut self,
        now: Time,
        (by, number): (u64, u64),
        epoch: Epoch,
        (calls, operations): (Vec<CallRef<'_>>, &[Action<'_>]),
        output: &mut Output,
    ) {
        let askers = match by == self.strong.log.life() {
            true => self.strong.requests.decided(number),
            false => None,
        };
        let mut askers = askers.into_iter().flatten();
        let ledger = self.strong.ledger();
        let is_late = ledger.epoch != epoch || ledger.mode() != Mode::Strong;
        let mut calls = calls.into_iter().zip(operations);
        // What comes after the end of its epoch is not done.
        while !is_late && self.strong.log.has_room_in_slot() {
            let Some((call, operation)) = calls.next() else { return };
            let asker = askers.next();
            let outcome = self.apply_call(operation, call.moment, asker.is_some(), output);
            if let Some(asker) = asker {
                self.strong.requests.answer(asker, outcome, output);
            }
        }
        self.go_on_anew(now, askers.zip(calls.map(|(call, action)| action.alone(call))), output);
    }

    /// Does what a call asks for. Of one that only reads all voters take the time, and only the one whose
    /// client waits reads.
    fn apply_call(
        &mut self,
        action: &Action<'_>,
        moment: Moment,
        is_asked: bool,
        output: &mut Output,
    ) -> Outcome {
        let Some((origin, moment)) =
            self.strong.log.begin_call(&self.state, &mut self.strong.standing, moment)
        else {
            return Outcome::answered(Refused::Syntax.into());
        };
        let (outcome, cells) = match action {
            Action::Restore(batch) => return self.apply_restore(batch, output),
            Action::Operate(task) if is_asked || task.step.is_write() => {
                self.strong.log.execute(&self.state, task, origin, moment)
            }
            Action::Operate(_) => (Outcome::answered(Answer::Nil), Cells::new()),
        };
        outcome.with(self.write_log(cells, output))
    }

    /// Applies a decided batch, one key at a time.
    fn apply_restore(&mut self, batch: &Batch, output: &mut Output) -> Outcome {
        let (mut counts, mut written) = (Restored::default(), None);
        for cells in batch.keys() {
            if let Some(cells) =
                batch.restore(cells, self.state.store(), self.strong.ledger(), &mut counts)
            {
                written = self.write_log(cells, output);
            }
        }
        Outcome::answered(Batch::answer(&counts)).with(written)
    }

    pub(crate) fn apply_rewind(&mut self, now: Time, rewind: Rewind, output: &mut Output) {
        let Some((cells, notice)) =
            self.strong.log.rewind(&self.state, &mut self.strong.standing, now, rewind)
        else {
            return;
        };
        for cell in cells {
            self.write_log([cell], output);
        }
        self.state.notify(notice);
    }

    fn apply_open(
        &mut self,
        now: Time,
        epoch: Epoch,
        (base, lamport): (Digest, Lamport),
        fingerprint: Fingerprint,
        output: &mut Output,
    ) {
        let Some((held, without)) = self.strong.log.open(
            &mut self.state,
            &self.roster,
            &mut self.strong.standing,
            epoch,
            (base, lamport),
            fingerprint,
        ) else {
            return;
        };
        self.enter(now, output);
        if held != Base::Held {
            self.strong.log.stop_following(&self.state, &mut self.strong.standing, output);
        }
        if held == Base::Differs {
            self.begin_as_the_others(now, None, output);
        }
        self.retire_left_out(now, &without, output);
    }

    fn apply_relax(&mut self, now: Time, epoch: Epoch, output: &mut Output) {
        if !Log::relaxes(&self.strong.standing, epoch) {
            return;
        }
        // In eventual mode, deleting a hidden key could undo another node's new write to it.
        for cells in flush::remainder(self.state.store(), self.strong.ledger().wall) {
            self.write_log(cells, output);
        }
        self.strong.standing.ledger.epoch = epoch;
        self.enter(now, output);
    }

    fn apply_abort(&mut self, now: Time, epoch: Epoch, output: &mut Output) {
        let Some(next) = Log::epoch_after_abort(&self.strong.standing, epoch) else { return };
        self.see_who_is_in_the_way();
        let ledger = &mut self.strong.standing.ledger;
        (ledger.epoch, ledger.phase) = (next, Phase::Settled);
        output.tell_strong(StrongEvent::Aborted { epoch: next });
        self.enter(now, output);
    }

    /// Makes writes of the log: one, unless that would be longer than members take.
    fn write_log(
        &mut self,
        cells: impl IntoIterator<Item = CellWrite>,
        output: &mut Output,
    ) -> Option<Written> {
        let mut written = None;
        let mut cells = cells.into_iter().peekable();
        while let Some(write) =
            self.strong.log.next_write(&mut self.state, &mut self.strong.standing, &mut cells)
        {
            written = Some(self.state.name(write.stamp, write.last_dot()));
            self.push_log(&write, output);
            self.merge(write, output);
        }
        if written.is_some() && self.state.keeps_records() {
            self.state.reserve_stamps(output);
        }
        written
    }

    /// An epoch has begun here. A member that it has left out resyncs.
    pub(crate) fn enter(&mut self, now: Time, output: &mut Output) {
        self.strong.log.enter(&mut self.state, &mut self.strong.standing, output);
        self.end_switch(output);
        self.resync_if_left_out(now, output);
        self.gossip.drop_exchanges();
        self.gossip.give_up_repair();
        self.tell_ledger(now, output);
        self.settle_posture(now, output);
    }

    // Going on from another voter's state.

    /// Asks for another voter's state, if this one needs it.
    fn look_for_state(&mut self, now: Time, output: &mut Output) {
        if self.strong.log.poll_state(
            &mut self.state,
            &mut self.gossip,
            &mut self.strong.standing,
            now,
            output,
        ) {
            self.go_on_following(now, output);
        }
    }

    fn receive_install(
        &mut self,
        now: Time,
        (peer, epoch): (NodeId, Epoch),
        install: Install,
        output: &mut Output,
    ) {
        let Install { ledger, core, chunk, fingerprint } = install;
        let Chunk { writes, captured: Some(captured), .. } = chunk else { return };
        if !self.strong.log.accepts_install(&self.state, &self.strong.standing, epoch, &ledger)
            || self.state.judge_capture(&captured).is_err()
            || captured.vector.marker() != self.state.vector().marker()
        {
            return;
        }
        output.append.hold();
        for write in writes {
            if self.state.judge(&write).is_err() {
                return output.append.release();
            }
            self.state.reach(write.stamp.lamport);
            self.merge(write, output);
        }
        self.state.hold(&captured.vector, output);
        let installed = self.strong.log.install(
            &self.state,
            &mut self.strong.standing,
            now,
            (ledger, core),
            fingerprint,
            output,
        );
        output.append.release();
        if installed == Installed::Differs {
            return self.differ_from_voter(now, peer, output);
        }
        self.gossip.forget_difference(peer);
        if installed == Installed::Follows {
            self.go_on_following(now, output);
        }
    }

    /// Applies what has been decided meanwhile.
    fn go_on_following(&mut self, now: Time, output: &mut Output) {
        // What wishes were to hear of may be among the slots that are passed over.
        self.strong.switch.ask_anew();
        self.strong.log.settle_ready(&self.state, &self.strong.standing);
        self.apply_pending(now, output);
        self.advance_log(now, output);
    }

    /// Resyncs because the cells are not those of the voters, of which `voter` is one.
    pub(crate) fn begin_as_the_others(
        &mut self,
        now: Time,
        voter: Option<NodeId>,
        output: &mut Output,
    ) {
        self.rebuild(now, Distrust::Differs, voter, output);
        if self.state.is_resyncing() {
            // What differed from the cells that were here says nothing of those to come.
            self.gossip.give_up_repair();
        }
    }

    // Orphans.

    /// The orphans that this member keeps, in the order of their dots.
    pub fn orphans(&self) -> impl Iterator<Item = &Orphan> {
        self.strong.orphans.iter()
    }

    /// The same from one dot on.
    pub fn orphans_from(&self, from: Dot) -> impl Iterator<Item = &Orphan> {
        self.strong.orphans.iter_from(from)
    }

    /// Whether this member has yet to learn if it was left out of a switch, or which of its writes are orphans.
    pub(crate) fn may_gain_orphans(&self) -> bool {
        let is_unmet = !self.view().has_joined() && self.roster.actives().count() > 1;
        self.is_resync_pending() || is_unmet
    }

    /// Whether a resync or a join is under way or due, or its pending orphans are not applied yet.
    pub(crate) fn is_resync_pending(&self) -> bool {
        self.state.is_resyncing()
            || self.strong.standing.left_out
            || self.gossip.source().is_some()
            || self.strong.orphans.has_pending()
    }

    /// About how many bytes the orphans take in a snapshot.
    pub fn orphan_bytes(&self) -> usize {
        self.strong.orphans.bytes()
    }

    /// About how much memory the cells and the orphans take.
    pub fn memory_bytes(&self) -> usize {
        self.state.memory_bytes()
    }

    /// Records orphans for a snapshot, about `bytes_max` bytes of them, from one on; answers where to go on,
    /// or `None` at the end. What is kept or decided between two calls is in the records that the shard
    /// appends, and those are to be applied after these.
    pub fn export_orphans(&self, from: Dot, bytes_max: usize, append: &mut Append) -> Option<Dot> {
        self.strong.orphans.export(from, bytes_max, append)
    }

    /// Forgets the orphans, as somebody has looked after so many; says whether it did, as more may have come since. Some
    /// that were pending may still be applied.
    pub fn dismiss_orphans(&mut self, count: usize, output: &mut Output) -> bool {
        let are_all = self.strong.orphans.dismiss_all(&mut self.state, count, output);
        output.wake = self.next_wake();
        are_all
    }

    /// How many orphans have not been applied.
    pub(crate) fn unapplied_orphans(&self) -> usize {
        self.strong.orphans.unapplied()
    }

    /// The first key behind `after` that has unapplied orphans, and those orphans.
    pub(crate) fn next_orphaned_key<'a>(
        &'a self,
        after: Option<&Key>,
    ) -> Option<(&'a Key, impl Iterator<Item = &'a Orphan> + Clone + use<'a>)> {
        self.strong.orphans.next_key(after)
    }

    /// Records that these orphans were applied.
    pub(crate) fn mark_orphans_adopted(&mut self, dots: &[Dot], output: &mut Output) {
        dots.iter().for_each(|dot| self.strong.orphans.mark_adopted(&mut self.state, *dot, output));
        output.wake = self.next_wake();
    }

    /// Applies the next batch of pending orphans, as a client's write.
    fn apply_orphans(&mut self, now: Time, output: &mut Output) {
        self.settle_orphans(output);
        if self.state.is_resyncing() || self.posture() == Posture::Held || !self.reaches_voters() {
            return;
        }
        let level = self.wire_level();
        let encode = |step: Step<'_>| Task::new(Context::default(), step).encode_at(level, false);
        if let Some(operation) = self.strong.orphans.next_batch(now, encode) {
            let call = Call {
                operation,
                moment: Moment { wall: self.state.wall(), dice: 0 },
                in_order: false,
            };
            self.dispatch(now, Asker::Client(Token::default(), Shape::Reapplied), call, output);
            self.settle_orphans(output);
        }
    }

    fn settle_orphans(&mut self, output: &mut Output) {
        if let Some(outcome) = self.strong.requests.take_reapplied() {
            self.strong.orphans.end_batch(&mut self.state, outcome, output);
        }
    }
}
