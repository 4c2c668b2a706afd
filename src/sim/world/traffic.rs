//! Sends and delivers a world's messages.
//!
//! As in the server, a message with large values travels as a *transfer* (`protocol::transfer`). It is split into an
//! *outline*, which has the small bytes inline and names each large *part* by its hash. The sender *offers* the
//! outline, and the parts that the receiver lacks follow in separate frames.

use std::sync::Arc;

use bytes::Bytes;

use super::{Sent, World, index_of};
use crate::protocol::model::time::Time;
use crate::protocol::shard::cutting::cut;
use crate::protocol::shard::narration::recording::Recording;
use crate::protocol::transfer::{Actions, MessageSplitter, Outline, TICK};
use crate::protocol::wire::boundary::Packet;
use crate::protocol::wire::boundary::{Lane, Send};
use crate::protocol::wire::codec;
use crate::protocol::wire::message::{Envelope, Message};
use crate::sim::happening::Happening;
use crate::sim::network::Sending;
use crate::sim::plan::{Delivery, id_of};
use crate::sim::schedule::{MessageBody, MessageInFlight, Payload, Scheduled, to_u32};

impl World {
    /// Gives the network everything that a node has sent in this step: replication messages, transfer frames, and a
    /// partitioned cluster's routed messages.
    pub(super) fn send_all(&mut self, from: usize) {
        let mut sends = std::mem::take(&mut self.effects.output.send);
        sends.drain(..).for_each(|send| self.send_replication(from, send));
        // Put the empty vector back, so that the next step reuses its memory.
        self.effects.output.send = sends;
        let packets = std::mem::take(&mut self.effects.output.packets);
        self.send_packets(from, packets);
        for (shard, outgoing) in std::mem::take(&mut self.effects.routed_messages) {
            let (to, frame) = (index_of(outgoing.to), Bytes::from(outgoing.message.encode(shard)));
            // The splitter is `None` if the message has no large parts.
            let outline =
                self.transfer_outline(from, outgoing.message.split_for_transfer(shard, &frame));
            let offer = outline.and_then(|it| self.offer_frame(from, to, &it));
            let body = offer.unwrap_or_else(|| MessageBody::Routed(Arc::new(frame.into())));
            self.routed_tally.messages += 1;
            self.routed_tally.bytes += body.bytes() as u64;
            // Use the lane of consensus votes, as the server does for routed messages.
            self.send_on_link(from, to, Lane::Vote, body);
        }
    }

    /// Sends a replication message to each of its receivers, whole or as an offer. A receiver for which `offer_frame`
    /// returns `None` gets nothing.
    fn send_replication(&mut self, from: usize, send: Send) {
        let mut envelope = send.envelope;
        // As in the server, a message carries the wire level of its link.
        envelope.version = self.plan.level;
        #[cfg(test)]
        if let Some(tamper) = &mut self.tamper
            && let Some(shard) = self.nodes[from].host.as_ref().and_then(|host| host.home())
            && !tamper(shard, index_of(send.to[0]), &mut envelope)
        {
            return;
        }
        let (kind, frame) = (envelope.message.kind(), Bytes::from(codec::encode(&envelope)));
        let outline = self
            .transfer_outline(from, cut(&envelope, &frame))
            .map(|it| it.with_forwarders(&send.forwarders));
        let lane = outline.as_ref().map_or(send.lane, |it| it.offer_lane(send.lane));
        let payload = Arc::new(Payload::new(envelope, frame, self.plan.encode));
        for to in send.to.iter().map(|id| index_of(*id)) {
            let whole_message = || Some(MessageBody::Replication(Arc::clone(&payload)));
            let Some(body) = outline
                .as_ref()
                .map_or_else(whole_message, |outline| self.offer_frame(from, to, outline))
            else {
                continue;
            };
            self.tally.add(kind, body.bytes());
            let sending = self.send_on_link(from, to, lane, body);
            if self.keeps_sent_messages {
                self.sent.push(Sent { to, sending, payload: Arc::clone(&payload) });
            }
        }
    }

    /// Returns a message's outline, or `None` if the message is sent whole, because it has no large parts (no `splitter`).
    fn transfer_outline(
        &self,
        node: usize,
        splitter: Option<MessageSplitter<'_>>,
    ) -> Option<Outline> {
        Some(self.host(node)?.transfers.build_outline(splitter?))
    }

    /// Returns the frame that offers a message to `to`. Returns `None` if the sender knows of no connection to that
    /// peer, or has too much queued for it.
    fn offer_frame(&mut self, from: usize, to: usize, outline: &Outline) -> Option<MessageBody> {
        let host = self.host(from).filter(|_| self.nodes[from].believed_connections[to] != 0)?;
        let transfers = &host.transfers;
        // To start quickly, a large world connects its nodes without telling their transfers (`assume_links`). So
        // register the link here, before it is used.
        transfers.link_up(id_of(to), self.plan.link_properties(self.network.round_trip(from, to)));
        let (frame, _receipt) = transfers.offer(self.monotonic_time(from), id_of(to), outline)?;
        Some(MessageBody::Transfer(frame))
    }

    /// Sends transfer frames. Schedules the node's next tick if its transfers are busy, or it has link statistics to
    /// read.
    fn send_packets(&mut self, from: usize, packets: Vec<Packet>) {
        for Packet { to, lane, bytes } in packets {
            self.tally.add("transfer", bytes.len());
            self.send_on_link(from, index_of(to), lane, MessageBody::Transfer(bytes));
        }
        if !self.nodes[from].is_tick_scheduled
            && self
                .host(from)
                .is_some_and(|host| self.network.has_readings(from) || !host.transfers.is_idle())
        {
            self.nodes[from].is_tick_scheduled = true;
            self.schedule.push(self.now + TICK, Scheduled::TransfersTick(to_u32(from)));
        }
    }

    /// Passes a node its links' statistics, runs the timers of its transfers, and sends the resulting frames.
    pub(super) fn tick_transfers(&mut self, node: usize) {
        self.nodes[node].is_tick_scheduled = false;
        let link_statistics = Vec::from_iter(
            self.network
                .take_readings(node)
                .into_iter()
                .map(|(peer, reading)| (id_of(peer), reading)),
        );
        let now = self.monotonic_time(node);
        let (machine, mut packets) = (&mut self.nodes[node], Vec::new());
        if let Some(host) = machine.host.as_mut().filter(|_| !machine.is_paused) {
            packets = host.transfers.read_links(now, &link_statistics);
            packets.extend(host.transfers.tick(now));
            // If the statistics have changed a round-trip estimate, wake the node so that its replicas get the new
            // value.
            if !link_statistics.is_empty() && host.poll_round_trips() {
                self.set_wake(node, Some(self.now));
            }
        }
        self.send_packets(node, packets);
    }

    pub(in crate::sim) fn replace_trace(
        &mut self,
        node: usize,
        trace: Option<Box<Recording>>,
    ) -> Option<Box<Recording>> {
        std::mem::replace(&mut self.nodes[node].host.as_mut()?.trace, trace)
    }

    /// Calls `write` with a node's trace and time, if it has a trace.
    pub(in crate::sim) fn trace(&mut self, node: usize, write: impl FnOnce(&mut Recording, Time)) {
        let now = self.monotonic_time(node);
        if let Some(trace) = self.nodes[node].host.as_mut().and_then(|it| it.trace.as_mut()) {
            write(trace, now);
        }
    }

    /// Gives one message or frame to the network, addressed to the receiver's current incarnation.
    fn send_on_link(&mut self, from: usize, to: usize, lane: Lane, body: MessageBody) -> Sending {
        let (connection, incarnation) =
            (self.network.connection_number(from, to), self.incarnation(to));
        if let Some(sent_frames) = &mut self.sent_frames
            && self.network.is_connected(from, to)
        {
            sent_frames.push((from, to, body.bytes()));
        }
        match &body {
            MessageBody::Transfer(frame) => {
                self.trace(from, |it, now| it.record_sent_frame(now, id_of(to), frame))
            }
            MessageBody::Routed(frame) => {
                self.trace(from, |it, now| it.record_sent_frame(now, id_of(to), frame))
            }
            MessageBody::Replication(_) => {}
        }
        let in_flight =
            MessageInFlight { from: to_u32(from), to: to_u32(to), connection, incarnation, body };
        self.network.send(self.now, in_flight, lane, &mut self.schedule)
    }

    /// Handles an arrival, and returns the event for its receiver. Returns `None` if the message is lost, waits at a
    /// paused node, or is a transfer frame that completes no message.
    pub(super) fn deliver(&mut self, in_flight: MessageInFlight) -> Option<Happening> {
        let (from, to) = (in_flight.from as usize, in_flight.to as usize);
        let is_same_connection = self.network.connection_number(from, to) == in_flight.connection
            && self.network.is_connected(from, to);
        // Only `Delivery::Lossy` lets a message outlive its connection.
        if !self.is_same_incarnation(to, in_flight.incarnation)
            || (self.plan.delivery == Delivery::Reliable && !is_same_connection)
        {
            return None;
        }
        let event = match in_flight.body {
            MessageBody::Transfer(_) if self.is_paused(to) => {
                self.nodes[to].queued_frames.push(in_flight);
                return None;
            }
            MessageBody::Transfer(frame) => self.receive_transfer(from, to, &frame)?,
            MessageBody::Routed(frame) => Happening::Routed { from, to, frame },
            MessageBody::Replication(payload) => self.message_event(
                from,
                to,
                Arc::try_unwrap(payload)
                    .map_or_else(|shared| shared.received_envelope(), Payload::into_envelope),
            ),
        };
        self.pass_or_queue(event)
    }

    /// Passes a frame to the receiver's transfers. Returns the first message that the frame completes, and schedules
    /// the others.
    fn receive_transfer(&mut self, from: usize, to: usize, frame: &[u8]) -> Option<Happening> {
        self.trace(to, |it, now| it.record_received_frame(now, id_of(from), frame));
        let now = self.monotonic_time(to);
        let host = self.nodes[to].host.as_mut()?;
        let actions = host.transfers.receive(now, id_of(from), frame);
        let Actions { send, arrived, shard_to_wake: wake } =
            actions.expect("what was encoded can be decoded");
        if let Some(shard) = wake {
            host.wake_soon(now, shard);
            self.set_wake(to, Some(self.now));
        }
        self.send_packets(to, send);
        let mut first_event = None;
        for message in arrived {
            let (from, frame) = (index_of(message.from), message.into_encoded());
            // A transfer carries either a replication message or a routed one. A routed message has a prefix that no
            // replication message can have, so it fails to decode here.
            let event = match codec::decode(&frame) {
                Ok(envelope) => self.message_event(from, to, envelope),
                Err(_) => Happening::Routed { from, to, frame: Arc::new(frame) },
            };
            match first_event {
                None => first_event = Some(event),
                Some(_) => self.schedule.push(self.now, Scheduled::Postponed(Box::new(event))),
            }
        }
        first_event
    }

    /// Returns the event for a replication message that has arrived. First fires the plan's fault triggers that wait
    /// for this message.
    fn message_event(&mut self, from: usize, to: usize, envelope: Envelope) -> Happening {
        if let Message::Strong(message) = &envelope.message {
            self.fire_triggers(from, to, message);
        }
        Happening::Message { from, to, envelope }
    }
}
