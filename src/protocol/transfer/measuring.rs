//! Updates and queries the estimates of each link's round trip, loss and rate. Round trips are measured with pings, and
//! rates by requesting *padding* (filler bytes) from the peer.
//!
//! A node's own traffic can fill a queue, and so make a link look slower than it is. The node is *loaded* while its
//! traffic is high enough for that, and then normally ignores round-trip samples above the estimate. But the link may
//! really have become slower. If several long samples in a row were ignored, the link has an *unconfirmed rise*, which
//! this module checks in two ways:
//! - It pings the peer shortly after a transfer has ended, when the queues have drained.
//! - If no rate is known, it measures one. With a rate, the node can tell that its traffic is too low to fill a queue,
//!   and accepts the samples again.

use std::collections::BTreeMap;
use std::time::Duration;

use super::frame::Frame;
use super::padding::PaddingBudget;
use super::window::QUEUE_TIME;
use super::{Actions, Packet, State, TICK, Transfers};
use crate::protocol::model::estimate::{Quality, Rate, Reading};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;

/// A rate is measured only after transfers have been idle for this many ticks.
const IDLE_TICKS_BEFORE_MEASURING: u32 = 4;

impl Transfers {
    /// Updates the estimates from the transport's readings, once per [`TICK`]. Returns the pings, loss reports and
    /// padding requests to send.
    pub(crate) fn read_links(&self, now: Time, readings: &[(NodeId, Reading)]) -> Vec<Packet> {
        let is_measuring = self.poll_rate_measurements(now);
        let state = &mut *self.0.lock();
        let State { links, queue_delay, load, is_loaded, link_test_until, .. } = state;
        // During a link test, assume that there is a queue (see `assume_load_until`). That makes the node count as
        // loaded below.
        if now < *link_test_until {
            queue_delay.observe(now, QUEUE_TIME);
        }
        let traffic_bytes = readings.iter().map(|(_, it)| it.sent_bytes + it.received_bytes).sum();
        let fastest_rate =
            links.values().filter_map(|it| it.estimate.receive_capacity.at(now)).reduce(f32::max);
        let capacity_bytes = (fastest_rate.unwrap_or(0.0) * TICK.as_secs_f32()) as u64;
        *is_loaded =
            load.record_traffic(traffic_bytes, capacity_bytes) || queue_delay.was_busy(now, TICK);
        for (peer, reading) in readings {
            if let Some(link) = links.get_mut(peer) {
                link.estimate.add_reading(now, *reading, *is_loaded);
            }
        }
        let mut actions = Actions::default();
        // If a link has an unconfirmed rise, find out whether this node's traffic can be the cause. Transfers of large
        // values always fill a queue, so there is nothing to find out while they run. Whether small messages fill one
        // depends on the link's rate, so measure the rate if none is known.
        if fastest_rate.is_none()
            && !is_measuring
            && !queue_delay.was_busy(now, IDLE_TICKS_BEFORE_MEASURING * TICK)
            && let Some((peer, link)) =
                links.iter_mut().find(|(_, it)| it.estimate.has_unconfirmed_rise() && it.is_up)
        {
            actions.send_control(
                *peer,
                &link.padding.start_measurement(
                    now,
                    link.estimate.latest_round_trip(),
                    PaddingBudget::SMALL,
                ),
            );
        }
        state.send_pings_and_losses(now, &mut actions);
        actions.send
    }

    /// Makes this node count as loaded until `until`, for `quorumor link test`. The test's transfers between other
    /// members fill the queues of a shared medium such as Wi-Fi, which must not raise this node's round-trip estimates.
    pub(crate) fn assume_load_until(&self, until: Time) {
        self.0.lock().link_test_until = until;
    }

    pub(crate) fn round_trip(&self, peer: NodeId) -> Option<Duration> {
        self.0.lock().links.get(&peer)?.estimate.round_trip()
    }

    /// Returns each link's quality, as shown to operators.
    pub(crate) fn qualities(&self) -> BTreeMap<NodeId, Quality> {
        let state = self.0.lock();
        state.links.iter().filter_map(|(peer, it)| Some((*peer, it.estimate.quality()?))).collect()
    }

    /// Starts measuring the rate from `peer`. Returns the request to send, or `None` if the peer cannot answer it.
    pub(crate) fn request_padding(
        &self,
        now: Time,
        peer: NodeId,
        budget: PaddingBudget,
    ) -> Option<Packet> {
        let mut state = self.0.lock();
        let link = state.links.get_mut(&peer).filter(|it| it.is_up)?;
        link.estimate.receive_capacity = Rate::default();
        let request = link.padding.start_measurement(now, link.estimate.round_trip()?, budget);
        Some(Packet::control(peer, &request))
    }

    /// Stores the results of finished rate measurements, and returns whether any is still running.
    pub(crate) fn poll_rate_measurements(&self, now: Time) -> bool {
        let links = &mut self.0.lock().links;
        for link in links.values_mut() {
            link.estimate.receive_capacity =
                link.padding.take_rate(now).unwrap_or(link.estimate.receive_capacity);
        }
        links.values().any(|it| it.padding.is_measuring())
    }

    /// Returns the recently measured rate from `peer`, in bytes per second.
    pub(crate) fn rate_from(&self, now: Time, peer: NodeId) -> Option<f32> {
        self.0.lock().links.get(&peer)?.estimate.receive_capacity.at(now)
    }
}

impl State {
    /// Sends the pings and loss reports that are due.
    fn send_pings_and_losses(&mut self, now: Time, actions: &mut Actions) {
        let Self { links, queue_delay, .. } = self;
        for (peer, link) in links.iter_mut().filter(|(_, it)| it.is_up) {
            // Ping if the estimate wants an exact sample (an *echo*), or to check an unconfirmed rise while the queues
            // are empty.
            if link.estimate.take_due_echo()
                || queue_delay.is_between_transfers(now) && link.estimate.has_unconfirmed_rise()
            {
                actions.send_control(*peer, &Frame::Ping(now.as_nanos()));
            }
            if let Some(loss) = link.estimate.take_loss_report() {
                actions.send_control(*peer, &Frame::Loss(loss));
            }
        }
    }
}
