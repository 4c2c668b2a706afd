//! Handles one `StrongInput`, by passing it to the parts of strong mode and passing their results between them.
//!
//! This file dispatches the input. The longer cases are in `clients` (requests), `messages` (peers' messages and
//! handshakes), `slots` (running and applying the log), `timers` (background work) and `recovery` (generations).

mod clients;
mod messages;
mod recovery;
mod slots;
mod timers;

use super::{Strong, mode, service};
use crate::protocol::gossip::Gossip;
use crate::protocol::lifecycle::expiry::Expiry;
use crate::protocol::lifecycle::roster::Roster;
use crate::protocol::lifecycle::stability::Collection;
use crate::protocol::lifecycle::startup::Startup;
use crate::protocol::model::replica_state::ServiceState;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::state::waiters::Waiters;
use crate::protocol::strong::applier::Applier;
use crate::protocol::strong::context::{Context, FollowUp, View};
use crate::protocol::strong::control::Control;
use crate::protocol::strong::event::Submission;
use crate::protocol::strong::event::{Effect, Env, RecoveryStep, StrongInput};
use crate::protocol::strong::log::Log;
use crate::protocol::strong::orphans::Orphans;
use crate::protocol::strong::requests::{RequestContext, Requester, Requests};
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::Call;
use crate::protocol::wire::outcome::{Outcome, Refusal};
use crate::protocol::wire::switch::Switched;
use crate::protocol::write::WritePath;

/// The parts of [`Strong`] and of its [`Env`], borrowed for one input.
struct InputHandler<'a> {
    hard_state: &'a mut HardState,
    log: &'a mut Log,
    requests: &'a mut Requests,
    control: &'a mut Control,
    orphans: &'a mut Orphans,

    now: Time,
    state: &'a mut Replicated,
    gossip: &'a mut Gossip,
    roster: &'a mut Roster,
    expiry: &'a mut Expiry,
    collection: &'a Collection,
    waiters: &'a mut Waiters,
    startup: Option<&'a Startup>,
    output: &'a mut Output,

    effects: Vec<Effect>,
}

impl Strong {
    /// Handles one input. Records, messages and replies go to the output. Returns the effects that the shard must carry
    /// out.
    pub(crate) fn handle(&mut self, env: Env<'_>, input: StrongInput<'_>) -> Vec<Effect> {
        let Self { hard_state, log, requests, control, orphans } = self;
        let Env { now, writer, startup, output } = env;
        let WritePath { state, gossip, roster, expiry, collection, waiters } = writer;
        let mut handler = InputHandler {
            hard_state,
            log,
            requests,
            control,
            orphans,
            now,
            state,
            gossip,
            roster,
            expiry,
            collection,
            waiters,
            startup,
            output,
            effects: Vec::new(),
        };
        handler.handle(input);
        if handler.effects.contains(&Effect::HandshakeAll) {
            // These handshakes may announce a new ledger, such as one with a new epoch. A voter that follows the log
            // does not adopt a ledger from a handshake, but waits until it has applied the slot that changed it. Until
            // then it refuses the new epoch's writes. Batching may be delaying the message that tells it of that slot,
            // so send all delayed decisions now.
            handler.log.send_decisions(handler.state, now, handler.output);
            handler.effects.dedup();
        }
        handler.requests.drain_outcomes(handler.output);
        handler.effects
    }
}

impl InputHandler<'_> {
    fn handle(&mut self, input: StrongInput<'_>) {
        use StrongInput as In;
        match input {
            In::Task(Submission {
                token,
                task,
                moment,
                is_behind_write: in_order,
                ticket,
                author,
                age,
                ..
            }) => {
                let arrived_at = self.now.before(age);
                let requester = Requester::Client(token, arrived_at);
                let is_memory_full = self.state.is_full();
                if is_memory_full && task.step.may_grow() {
                    return self.requests.answer(requester, Outcome::failed(Refusal::OutOfMemory));
                }
                let operation = task.encode_at(self.state.level().get(), is_memory_full);
                // `in_order` makes a read wait for its client's earlier writes. A write needs no such flag, because
                // writes always keep their order.
                let in_order = in_order && !task.step.is_write();
                self.dispatch_task(
                    Some(task),
                    requester,
                    Call { in_order, ticket, author, ..Call::new(operation, moment) },
                );
            }
            In::Call(requester, call) => self.dispatch(requester, call),
            In::Switch(token, order) => {
                if order.voters.is_some() && !order.dry_run {
                    // Record that the operator has chosen the number of voters, so that it is no longer a default.
                    self.roster.fix_voters();
                    self.log.poll_now(self.now);
                }
                self.with_control(|control, cx| control.switch.request(cx, token, order));
            }
            In::BeginAlone => self.with_control(|control, cx| control.switch.begin_alone(cx)),

            In::Message(from, message) => self.receive(from, message),
            In::PeerGeneration(from, handshake) => self.on_peer_generation(from, handshake),
            In::PeerLedger(from, handshake) => self.on_peer_ledger(from, handshake),
            In::PeerData(from, handshake) => {
                self.with_control(|control, cx| control.late.on_handshake(cx, from.peer, handshake))
            }
            In::PeerAhead => {
                // How far the peer is in the log is unknown, but it has applied at least one slot more than this node.
                self.log.record_peer_slots(self.hard_state, self.hard_state.ledger.slot + 1)
            }
            In::PeerBehind(peer) => self.log.report_instead_of_delta(
                self.state,
                self.hard_state,
                self.now,
                peer,
                self.output,
            ),
            In::LinkUp(peer) => {
                self.requests.terms.link_up(peer);
                self.control.voters.primary.link_changed();
                self.adapt_to_round_trips();
            }
            In::LinkDown(peer) => {
                // The last reading of this peer's wall clock can no longer be trusted.
                self.log.time.invalidate_reading(self.hard_state, peer);
                self.control.voters.primary.link_down(peer);
                self.update_request_slack();
                self.with_requests(|requests, cx| requests.on_link_down(cx, peer));
                self.handle(In::PollSoon);
            }

            In::Advance => self.after_input(),
            In::Poll => self.poll(),
            // `has_group` says whether the cluster has voters yet.
            In::PollSoon if self.hard_state.has_group() => self.log.poll_now(self.now),
            In::PollSoon => {}
            In::Flush => self.propose_all(),
            In::SendDecisions => self.log.send_decisions(self.state, self.now, self.output),
            In::Durable(token) => self.on_durable(token),
            In::Disk(disk) => self.requests.set_disk(disk),
            #[cfg(test)]
            In::Decided(slot, entries) => self.apply_slot(slot, entries),
            In::ClockSet => self.log.on_clock_set(self.now),

            // The "flag" is `--consistency`. A start requests a mode switch if it differs from the flag of the node's
            // previous start, or for a new node from that of the member that it replaces.
            In::Launched => self.with_control(|control, cx| {
                control.switch.store_flag(cx);
                control.switch.await_first_peer(cx.view());
            }),
            In::Replaces(member) => self.with_control(|_, cx| mode::inherit_flag(cx, member)),
            In::StopFollowing => self.log.stop_following(self.state, self.hard_state, self.output),
            In::Joined(orphans) => {
                self.orphans.store_all(self.state, orphans, self.output);
                // The join completes any resync that this member needed after missing a switch to strong mode.
                if self.hard_state.clear_resync_flag() {
                    self.state.record_hard_state(self.hard_state, self.output);
                }
                self.control.late.begin_catch_up_after_join(self.state, self.hard_state);
            }
            In::OrphansApplied(dots) => {
                dots.iter().for_each(|dot| self.orphans.mark_applied(self.state, *dot, self.output))
            }
            In::DismissOrphans => self.orphans.dismiss_all(self.state, self.output),
            In::OldMembersRetired => {
                self.hard_state.clear_old_roster_flag();
                self.state.record_hard_state(self.hard_state, self.output);
            }
            In::RequireVoters(count) => self.log.require_voters(self.hard_state, count),
            In::PreferPrimaries(replicas) => self.control.voters.primary.set_preference(replicas),

            In::Recover(plan) => {
                // `fork` describes the new generation, which branches off from this node's history.
                let lineage = self.with_control(|control, cx| control.generations.fork(cx, plan));
                self.join_generation(lineage);
            }
            In::Resume(RecoveryStep::EnterGeneration) => self.enter_generation(),
            In::Resume(RecoveryStep::BeginLog(mode)) => self.begin_recovered_log(mode),
        }
    }

    fn view(&self) -> View<'_> {
        let Self { state, gossip, roster, startup, hard_state, log, .. } = self;
        View { state, gossip, roster, startup: *startup, hard_state, log }
    }

    /// How requests are handled now.
    fn service(&self) -> ServiceState {
        service::state(self.view(), &self.control.switch)
    }

    /// Calls `run` with [`Control`], which consists of the voter set, the mode switch, the generations and the late
    /// writes. Then carries out the follow-ups that the call has queued.
    fn with_control<T>(&mut self, run: impl FnOnce(&mut Control, &mut Context<'_>) -> T) -> T {
        let (now, startup, next) = (self.now, self.startup, Vec::new());
        let Self {
            state, gossip, roster, hard_state, log, requests, control, output, effects, ..
        } = self;
        let mut cx = Context {
            now,
            state,
            gossip,
            roster,
            startup,
            hard_state,
            log,
            requests,
            output,
            follow_ups: next,
            effects,
        };
        let result = run(control, &mut cx);
        for next in cx.follow_ups {
            self.follow_up(next);
        }
        result
    }

    /// Carries out one follow-up that a part of `Control` has queued.
    fn follow_up(&mut self, follow_up: FollowUp) {
        match follow_up {
            FollowUp::SendDurably(to, message) if self.state.has_journal() => {
                self.log.send_durably(self.state, to, message, self.output)
            }
            FollowUp::Send(to, message) | FollowUp::SendDurably(to, message) => {
                self.send(to, message)
            }
            FollowUp::Fetch(members) => self.with_control(|_, cx| cx.fetch_from(members)),
            FollowUp::EnterEpoch => self.enter_epoch(&[]),
            FollowUp::RecordHardState => self.state.record_hard_state(self.hard_state, self.output),
            FollowUp::AdvanceSwitch => self.poll_switch(),
            FollowUp::FailSwitch(nodes) => self.with_control(|control, cx| {
                control.switch.answer_requests(cx, Switched::Unreachable { nodes })
            }),
        }
    }

    /// Calls `run` with the pending requests and the components that they need.
    fn with_requests<T>(
        &mut self,
        run: impl FnOnce(&mut Requests, &mut RequestContext<'_>) -> T,
    ) -> T {
        let Self { requests, state, gossip, hard_state, log, now, output, .. } = self;
        run(
            requests,
            &mut RequestContext {
                state,
                peers: gossip.peers(),
                hard_state,
                log,
                now: *now,
                output,
            },
        )
    }

    /// Borrows the components that are needed to apply the log's entries.
    fn applier(&mut self) -> Applier<'_> {
        let writer = WritePath {
            state: self.state,
            gossip: self.gossip,
            roster: self.roster,
            expiry: self.expiry,
            collection: self.collection,
            waiters: self.waiters,
        };
        Applier {
            writer,
            hard_state: self.hard_state,
            log: self.log,
            requests: self.requests,
            now: self.now,
            output: self.output,
            limits: Default::default(),
            charged_bytes: Default::default(),
        }
    }

    /// Calls `run` with the write path, to write to the store outside the log.
    fn with_writer<T>(&mut self, run: impl FnOnce(&mut WritePath<'_>, &mut Output) -> T) -> T {
        let Applier { mut writer, output, .. } = self.applier();
        run(&mut writer, output)
    }
}
