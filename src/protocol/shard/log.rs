//! Carrying out what the replicated log decides.
//!
//! The log, the requests and the orphans decide. These methods pass messages and timers to them, merge the log's
//! writes, and tell the voter set and the mode switch what an entry has changed.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Shard;

use crate::protocol::command::operation::Mode;

use crate::protocol::lifecycle::write_path::WritePath;
use crate::protocol::model::cell::{CellWrite, Seen};
use crate::protocol::model::digest::Digest;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::replica_state::Duty;
use crate::protocol::model::stamp::{Dot, Epoch};
use crate::protocol::model::time::Time;
#[cfg(test)]
use crate::protocol::state::Careless;
use crate::protocol::store::Fingerprint;
use crate::protocol::strong::applier::Applier;
use crate::protocol::strong::context::Effect;
use crate::protocol::strong::group::Done;
use crate::protocol::strong::log::{Action, Base, Installed, Log};
use crate::protocol::strong::requests::{Asker, Shape};
use crate::protocol::strong::{LogRecords, Posture, Strong, StrongStatus, late};
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::chunk::Chunk;
use crate::protocol::wire::event::Distrust;
use crate::protocol::wire::ledger::Entry;
use crate::protocol::wire::notice::Notice;
use crate::protocol::wire::orphan::Orphan;
use crate::protocol::wire::outcome::Token;
use crate::protocol::wire::record::Append;
use crate::protocol::wire::strong_message::{Install, StrongEvent, StrongMessage};

impl Shard {
    // State.

    /// How requests are answered here now.
    pub fn posture(&self) -> Posture {
        self.view().posture()
    }

    /// How writes are ordered.
    pub fn mode(&self) -> Mode {
        self.view().mode()
    }

    /// How the log and the mode stand here.
    pub fn strong_status(&self) -> StrongStatus {
        self.view().strong_status()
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

    // Messages.

    /// Takes in what a member says.
    pub(crate) fn receive_strong(
        &mut self,
        now: Time,
        peer: NodeId,
        origin: Origin,
        epoch: Epoch,
        message: StrongMessage,
        output: &mut Output,
    ) {
        if !self.strong.control.generations.shares_generation(*self.view(), peer, epoch) {
            return;
        }
        match message {
            StrongMessage::Core { to, from, applied, bytes } => {
                if !self.strong.log.hear_sender(
                    &mut self.state,
                    &self.strong.standing,
                    peer,
                    from.0,
                    from.1,
                    applied,
                    &bytes,
                ) {
                    return;
                }
                if !self.strong.ledger().voter_set.contains_key(&from.0) {
                    // It may have lost its seat, of which it is not told by the log.
                    self.request_handshake(now, peer, output);
                }
                self.strong.log.receive(&self.strong.standing, now, peer, to, bytes);
            }
            StrongMessage::Applied { from, slot, wall, primary }
                if self.strong.standing.node_of(from.0) == Some(peer) =>
            {
                self.strong.log.hear_clock(now, peer, wall);
                self.strong.log.hear_of(&self.strong.standing, from.0, from.1, slot);
                self.strong.log.hear_of_primary(primary);
            }
            StrongMessage::Applied { .. } | StrongMessage::Voted { .. } => {
                self.state.counters_mut().messages_refused += 1
            }
            StrongMessage::Ask { to, number } => {
                self.strong.log.tell_mark(&mut self.state, now, peer, to, number, output)
            }
            StrongMessage::Mark { from, number, mark } => {
                self.with_requests(|requests, cx| {
                    requests.receive_mark(cx, peer, from, number, mark, output)
                });
            }
            StrongMessage::Catch { held: Digest(held) } => self.strong.log.receive_catch(
                &mut self.state,
                self.gossip.peers(),
                &self.strong.standing,
                peer,
                epoch,
                &held,
                output,
            ),
            StrongMessage::Install(install) => {
                self.receive_install(now, peer, epoch, *install, output)
            }
            StrongMessage::Forward { calls, anew } if self.roster.is_incarnation(peer, origin) => {
                if anew {
                    self.strong.requests.stop_returning(peer);
                }
                for (number, call) in calls {
                    if self.strong.requests.takes(peer, origin, number) {
                        self.dispatch(now, Asker::Peer(peer, number), call, output);
                    }
                }
            }
            StrongMessage::Forwarded { outcomes } => {
                for (number, outcome) in outcomes {
                    if self.with_requests(|it, cx| {
                        it.receive_outcome(cx, now, peer, number, outcome, output)
                    }) {
                        // It knows better who votes.
                        self.request_handshake(now, peer, output);
                    }
                }
            }
            message => self.step(now, output, |control, cx| control.receive(cx, peer, message)),
        }
    }

    /// Says a word to a member, which may be this one.
    pub(crate) fn say_or_hear(
        &mut self,
        now: Time,
        to: NodeId,
        message: StrongMessage,
        output: &mut Output,
    ) {
        match to == self.state.config().node {
            true => {
                self.receive_strong(
                    now,
                    to,
                    self.state.config().origin,
                    self.state.epoch(),
                    message,
                    output,
                );
            }
            false => self.strong.log.say(&mut self.state, to, message, output),
        }
    }

    // Timers and syncs.

    /// What the log and the mode want after anything has happened.
    pub(crate) fn settle_strong(&mut self, now: Time, output: &mut Output) {
        let entropy = self.view().launched().map(|launch| launch.entropy).unwrap_or_default();
        self.strong.log.begin_voting(
            &mut self.state,
            self.gossip.peers(),
            &self.strong.standing,
            now,
            entropy,
        );
        self.advance_log(now, output);
        if self.view().halted().is_some() {
            return;
        }
        self.strong.log.settle_batching(&mut self.state, now, output);
        self.strong.log.settle_ready(&self.state, &self.strong.standing);
        self.strong.settle_hesitation(&mut self.state, now);
        if self.strong.standing.has_late_writes
            && let Some(batch) = self.step(now, output, |it, cx| it.late.advance(cx))
        {
            self.dispatch(now, Asker::Client(Token::default(), Shape::Late), batch, output);
        }
        self.settle_posture(now, output);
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
        if self.waiters.has_changes() && self.view().halted().is_none() {
            self.settle_waiters(now);
        }
        self.gossip.hold_back_pushes(now, output);
        output.wake = self.next_wake();
    }

    pub(super) fn schedule_look(&mut self, now: Time) {
        if self.strong.log.next_poll().is_none() && self.view().has_to_look() {
            self.strong.log.poll_later(now);
        }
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
        self.step(now, output, |it, cx| it.voters.poll_bootstrap(cx));
        self.step(now, output, |it, cx| it.voters.poll_voter_recovery(cx));
        self.look_at_recovery(now, output);
        self.look_at_switch(now, output);
        self.step(now, output, |it, cx| it.switch.look_at_fence(cx));
        let Strong { log, standing, .. } = &mut self.strong;
        if log.poll_state(&mut self.state, &mut self.gossip, standing, now, output) {
            self.go_on_following(now, output);
        }
        self.with_requests(|requests, cx| requests.catch_up(cx, now, output));
        self.with_requests(|requests, cx| requests.ask_marks_again(cx, now, output));
        self.step(now, output, |it, cx| it.voters.poll_voter_set(cx));
        self.strong.log.tell_applied(
            &mut self.state,
            self.gossip.peers(),
            &self.strong.standing,
            now,
            output,
        );
        let posture = self.posture();
        let Strong { log, standing, .. } = &mut self.strong;
        if let Some(rewound) = log.poll_time(&self.state, &self.roster, standing, now, posture) {
            self.propose_time(now, rewound, output);
        }

        self.strong.log.refresh_primary();
        self.strong.log.take_over(&self.state, self.gossip.peers(), &self.strong.standing, now);
        self.with_requests(|requests, cx| requests.send_forwarded(cx, output));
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
                    && !self.with_requests(|requests, cx| {
                        requests.hasten_reconfiguration(cx, now, output)
                    })
                {
                    return self.with_requests(|requests, cx| requests.settle_question(cx, output));
                }
                continue;
            };
            self.carry_on(now, done, &mut todo, output);
        }
    }

    pub(super) fn carry_on(
        &mut self,
        now: Time,
        done: Done,
        todo: &mut VecDeque<Done>,
        output: &mut Output,
    ) {
        if self.view().halted().is_some() && !matches!(done, Done::Persist { .. } | Done::Send(..))
        {
            return;
        }
        match done {
            Done::Send(to, bytes) => self.strong.log.send(
                &mut self.state,
                self.gossip.peers(),
                &self.strong.standing,
                now,
                to,
                bytes,
                output,
            ),
            Done::Persist { number, replace, awaited, records } => {
                todo.extend(self.strong.log.persist(
                    &mut self.state,
                    now,
                    number,
                    replace,
                    awaited,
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
            Done::Reconfigured(voters) => {
                let nodes = voters.iter().filter_map(|voter| self.strong.standing.node_of(*voter));
                output.tell_strong(StrongEvent::Seated { nodes: nodes.collect() });
                self.with_requests(|requests, cx| requests.ask_voters(cx, now, output));
            }
        }
    }

    // Applying slots.

    fn applier(&mut self) -> Applier<'_> {
        let Self { state, gossip, roster, expiry, collection, waiters, strong, .. } = self;
        let Strong { standing, log, requests, .. } = strong;
        let writer = WritePath { state, gossip, roster, expiry, collection, waiters };
        Applier { writer, standing, log, requests }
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
        for (entry, mut operations) in entries {
            self.apply_entry(now, entry, &mut operations, output);
            if !self.view().follows() {
                break;
            }
        }
        if self.strong.log.end_slot(&self.state, &mut self.strong.standing, slot, output) {
            // Voters believe the log only, and refuse what is pushed in an epoch that they do not know.
            self.strong.log.tell_decisions(&mut self.state, now, output);
            self.handshake_all(now, output);
        }
    }

    fn apply_entry(
        &mut self,
        now: Time,
        entry: Entry<'_>,
        operations: &mut [Action<'_>],
        output: &mut Output,
    ) {
        match entry {
            Entry::Rewind(rewind) => self.applier().apply_rewind(now, rewind, output),
            Entry::Calls { by, number, epoch, mut calls, rewinds } => {
                Log::follow_rewinds(&self.strong.standing, rewinds, &mut calls);
                let undone =
                    self.applier().apply_calls(by, number, epoch, calls, operations, output);
                if !undone.is_empty() {
                    // They go before those that came after them.
                    let later = self.strong.requests.take_writes();
                    undone
                        .into_iter()
                        .for_each(|(asker, call)| self.dispatch(now, asker, call, output));
                    self.strong.requests.put_back_writes(later);
                }
            }
            Entry::Open { .. } => self.apply_open(now, entry, output),
            Entry::Relax { epoch } => {
                if self.applier().apply_relax(epoch, output) {
                    self.enter(now, output);
                }
            }
            Entry::Adopt { stamp, dot, cell } => {
                if Log::adopts(&self.state, &self.strong.standing, stamp, dot, &cell) {
                    self.applier().write_log([CellWrite { seen: Seen::default(), ..cell }], output);
                }
            }
            entry => self.step(now, output, |control, cx| control.apply(cx, entry)),
        }
    }

    fn apply_open(&mut self, now: Time, entry: Entry<'_>, output: &mut Output) {
        let Some((held, without)) =
            self.strong.log.open(&mut self.state, &self.roster, &mut self.strong.standing, entry)
        else {
            return;
        };
        self.enter(now, output);
        let has_more = self.strong.standing.has_late_writes || self.strong.standing.left_out;
        if held != Base::Held || has_more {
            self.strong.log.stop_following(&self.state, &mut self.strong.standing, output);
        }
        if held == Base::Differs && !has_more {
            self.begin_resync(now, Distrust::Differs, None, output);
        }
        // Every voter retires the members that were left out, since any may fail. A later incarnation is not meant.
        if !self.state.may(Duty::Membership) {
            return;
        }
        if !without.is_empty() {
            let names = without.iter().map(|(node, _)| self.roster.describe_member(*node));
            self.state.notify(Notice::Warning(format!(
                "strong mode began without {}. A member that was left out rejoins by itself, with \
                 the writes that only it held",
                names.collect::<Vec<_>>().join(", ")
            )));
        }
        for (node, instance) in &without {
            let member = self.roster.member(*node);
            if member.is_some_and(|member| member.incarnation <= *instance) {
                self.retire(now, *node, true, output);
            }
        }
    }

    /// Enters the epoch that the ledger names.
    pub(crate) fn enter(&mut self, now: Time, output: &mut Output) {
        let Strong { log, standing, control, .. } = &mut self.strong;
        late::find(&self.state, standing);
        control.late.track(&mut self.state, standing);
        if standing.has_late_writes {
            self.gossip.stop_giving();
        }
        log.enter(&mut self.state, standing, output);
        self.step(self.state.now(), output, |it, cx| it.switch.end_epoch(cx));
        self.resync_if_left_out(now, output);
        self.gossip.drop_exchanges();
        self.gossip.give_up_repair();
        self.carry_out_effect(now, Effect::TellLedger, output);
        self.settle_posture(now, output);
    }

    // Going on from another voter's state.

    fn receive_install(
        &mut self,
        now: Time,
        peer: NodeId,
        epoch: Epoch,
        install: Install,
        output: &mut Output,
    ) {
        let Install { ledger, core, chunk, fingerprint } = install;
        let Chunk { writes, captured: Some(captured), .. } = chunk else { return };
        if !self.strong.log.accepts_install(
            &self.state,
            &self.strong.standing,
            epoch,
            &ledger,
            &captured.vector,
        ) || self.state.judge_capture(&captured).is_err()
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
            self.writer().merge(write, output);
        }
        self.state.hold(&captured.vector, output);
        let installed = self.strong.log.install(
            &self.state,
            &mut self.strong.standing,
            now,
            ledger,
            core,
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
        self.strong.control.switch.ask_again();
        self.strong.log.settle_ready(&self.state, &self.strong.standing);
        while let Some((slot, entries)) =
            self.strong.log.next_pending(&self.state, &mut self.strong.standing, output)
        {
            self.apply_slot(now, slot, entries, output);
        }
        self.advance_log(now, output);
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

    /// Forgets the orphans, as somebody has looked after so many; says whether it did, as more may have come since.
    pub fn dismiss_orphans(&mut self, count: usize, output: &mut Output) -> bool {
        let are_all = self.strong.orphans.dismiss_all(&mut self.state, count, output);
        output.wake = self.next_wake();
        are_all
    }

    /// Records that these orphans were applied.
    pub(crate) fn mark_orphans_adopted(&mut self, dots: &[Dot], output: &mut Output) {
        dots.iter().for_each(|dot| self.strong.orphans.mark_adopted(&mut self.state, *dot, output));
        output.wake = self.next_wake();
    }
}
