//! Dispatches peers' strong-mode messages and handshakes to the component that handles them: `log` (consensus),
//! `requests` (clients' reads and writes) or `control` (the voter set, mode switches and generations).

use bytes::Bytes;

use super::InputHandler;
use crate::protocol::model::digest::Digest;
use crate::protocol::model::id::NodeId;
use crate::protocol::strong::event::{Effect, Sender};
use crate::protocol::strong::group::{Bundle, Head};
use crate::protocol::strong::history::History;
use crate::protocol::strong::log::ClockProbe;
use crate::protocol::strong::recall::Recall;
use crate::protocol::strong::requests::{CutoffRequest, Requester};
use crate::protocol::strong::voters;
use crate::protocol::wire::ledger::Voter;
use crate::protocol::wire::member::Handshake;
use crate::protocol::wire::strong_message::StrongMessage;

impl InputHandler<'_> {
    /// Handles a member's message. Messages from another generation are ignored.
    pub(super) fn receive(
        &mut self,
        remote @ Sender { peer, origin, epoch }: Sender,
        message: StrongMessage,
    ) {
        if !self.control.generations.shares_generation(self.view(), peer, epoch) {
            return;
        }
        self.log.record_peer_epoch(peer, epoch);
        match message {
            // A message between voters, usually of the consensus library. `from` is the sender's voter id, and the
            // number of the last consensus record that it has made durable. `bytes` may be a bundle of several
            // payloads.
            StrongMessage::Core { to, from, applied, bytes } => {
                for bytes in Bundle::split(bytes) {
                    if !self.log.check_sender(
                        self.state,
                        self.hard_state,
                        peer,
                        from,
                        applied,
                        &bytes,
                    ) {
                        return;
                    }
                    self.receive_payload(peer, to, bytes);
                }
                let (sender, _) = from;
                if !self.hard_state.ledger.voter_set.contains_key(&sender) {
                    // The sender is not a voter in this member's ledger. It may have been removed without knowing it.
                    // Only a handshake would tell it so.
                    self.effects.push(Effect::RequestHandshake(peer));
                }
            }
            // A voter reports how many slots it has applied, its wall-clock time, and which voter it takes for the
            // primary.
            StrongMessage::Applied { from: (voter, last_record), slot, wall, primary }
                if self.hard_state.node_of(voter) == Some(peer) =>
            {
                self.log.time.on_clock_report(self.state, self.hard_state, peer, wall);
                self.log.record_progress(self.hard_state, voter, last_record, slot);
                self.log.record_primary(primary);
            }
            // A report under another node's voter id.
            StrongMessage::Applied { .. } => self.state.counters_mut().messages_refused += 1,
            // For a quorum read, the peer asks where this voter's log ends. The reply is a `Mark`, with that position.
            StrongMessage::Ask { to, number } => {
                self.log.send_mark(self.state, self.now, peer, to, number, self.output)
            }
            StrongMessage::Mark { from, number, mark } => {
                self.with_requests(|requests, cx| {
                    requests.receive_mark(cx, peer, from, number, mark)
                });
            }
            // A voter that has fallen behind requests a state transfer. `held` is its version vector, and the reply is
            // an `Install`.
            StrongMessage::RequestState { held: Digest(held) } => self.log.receive_state_request(
                self.state,
                self.gossip.peers(),
                self.hard_state,
                remote,
                &held,
                self.output,
            ),
            StrongMessage::Install(install) => self.receive_install(peer, epoch, *install),
            // The peer forwards its clients' requests, because it cannot propose them itself. They are ignored unless
            // `origin` is the one in the peer's last handshake.
            //
            // Once this member has sent one of the peer's requests back unexecuted, it sends back all later ones too,
            // to keep their order. With `anew` the peer says that it has noticed, so this member accepts its requests
            // again.
            StrongMessage::Forward { calls, anew }
                if self.roster.is_current_origin(peer, origin) =>
            {
                if anew {
                    self.requests.stop_returning(peer);
                }
                for (number, mut call) in calls {
                    // `record_forwarded` is false for a duplicate.
                    if self.requests.record_forwarded(peer, origin, number) {
                        let arrived_at = self.now.before(call.age.take().unwrap_or_default());
                        self.dispatch(Requester::Peer(peer, number, arrived_at), call);
                    }
                }
                self.requests.end_run();
            }
            // The replies to requests that this member has forwarded.
            StrongMessage::Forwarded { outcomes } => {
                for (number, outcome) in outcomes {
                    let is_first_return = self.with_requests(|requests, cx| {
                        requests.receive_outcome(cx, peer, number, outcome)
                    });
                    if is_first_return {
                        // The peer has begun to send this member's requests back unexecuted, perhaps because it no
                        // longer votes. Its handshake would have the newer voter set.
                        self.effects.push(Effect::RequestHandshake(peer));
                    }
                }
            }
            message => self.with_control(|control, cx| control.receive(cx, peer, message)),
        }
    }

    /// Handles one payload of a `Core` message. Besides the consensus library's messages, voters exchange four of this
    /// crate's own: clock probes, cost reports for choosing the primary, requests to propose cutoffs, and `Recall`s,
    /// which fetch the outcomes of log entries. The header alone decides whether a payload is the library's.
    fn receive_payload(&mut self, peer: NodeId, to: Voter, bytes: Bytes) {
        if Head::of(&bytes).is_some() {
            self.log.receive(self.state, self.hard_state, self.now, peer, to, bytes);
        } else if let Some(probe) = ClockProbe::decode(&bytes) {
            self.log.receive_clock_probe(self.state, self.hard_state, peer, probe, self.output);
        } else if let Some(report) = voters::CostReport::decode(&bytes) {
            self.with_control(|control, cx| control.voters.primary.receive(cx, peer, report));
        } else if let Some(request) = CutoffRequest::decode(&bytes) {
            self.requests.terms.receive(request);
        } else if let Some(recall) = Recall::decode(&bytes) {
            self.with_requests(|requests, cx| recall.receive(requests, cx, peer));
        } else {
            self.state.counters_mut().messages_refused += 1;
        }
    }

    /// Sends a message to a member, which may be this one.
    pub(super) fn send(&mut self, to: NodeId, message: StrongMessage) {
        if to == self.state.config().node {
            self.receive(
                Sender { peer: to, origin: self.state.config().origin, epoch: self.state.epoch() },
                message,
            );
        } else {
            self.log.send_message(self.state, to, message, self.output)
        }
    }

    /// Handles the strong-mode fields of a peer's handshake. Compares the peer's voter set and ledger with this
    /// member's, and adopts what is newer.
    pub(super) fn on_peer_ledger(
        &mut self,
        Sender { peer, epoch, .. }: Sender,
        handshake: &Handshake,
    ) {
        let (ours, theirs) = History::pair(self.view(), peer, handshake);
        let action = ours.compare_voter_groups(&theirs, self.state.epoch());
        // The group info is the peer's view of the voters and the ledger.
        match handshake.group_info.clone() {
            Some(group_info) => {
                self.log.time.on_clock_report(self.state, self.hard_state, peer, group_info.wall);
                group_info
                    .ledger
                    .iter()
                    .for_each(|ledger| self.requests.terms.adopt_cutoff(self.state, ledger));
                self.with_control(|control, cx| {
                    control.voters.receive_group_info(cx, peer, epoch, *group_info, action)
                })
            }
            None => self.with_control(|_, cx| voters::adopt_epoch(cx, epoch)),
        }
        self.with_control(|control, cx| control.switch.meet_first_peer(cx));
        // `direct` means that the peer serves requests locally, so the cluster is in eventual mode.
        if handshake.direct {
            self.control.switch.confirm_mode();
        }
        // `start` tells, among other things, whether an operator has cancelled the cluster's start in strong mode.
        self.with_control(|control, cx| control.switch.on_peer_start(cx, peer, handshake.start));
    }
}
