//! Slows an incoming delta to the pace of the disk, by holding back its *credits*: the messages with which the receiver
//! allows the sender to send the next chunk.
//!
//! The alternative, to drop a chunk, would stall the delta for 10 s. It would then be given up, and a full copy would
//! have to start again.

use super::Replica;
use crate::lock::Mutex;
use crate::protocol::boundary::{Lane, Send};
use crate::protocol::wire::message::Message;
use crate::task;

/// The credits that wait for the disk, and the later messages of their rounds, in order.
#[derive(Default)]
pub(super) struct HeldCredits(Mutex<Vec<Send>>);

impl Replica {
    /// Sends a message. Holds it instead if it is a credit and the disk is behind, or if an earlier message of its
    /// round is held.
    pub(super) fn send_paced(&self, send: Send) {
        let Lane::Exchange { round, .. } = send.lane else {
            return self.host.send_or_offload(send);
        };
        let mut held = self.credits.0.lock();
        let is_of_this_round =
            |it: &Send| matches!(it.lane, Lane::Exchange { round: other, .. } if other == round);
        let is_credit = matches!(send.envelope.message, Message::Credit { .. });
        let must_hold = is_credit && self.is_disk_behind() || held.iter().any(is_of_this_round);
        if !must_hold {
            return self.host.send_or_offload(send);
        }
        held.push(send);
        // The first held message starts the task that releases all of them.
        if let (1, Some(replica)) = (held.len(), self.this.upgrade()) {
            task::spawn(async move {
                replica.disk_caught_up().await;
                replica.credits.0.lock().drain(..).for_each(|it| replica.host.send_or_offload(it));
            });
        }
    }
}
