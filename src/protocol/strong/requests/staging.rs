//! *Stages* an entry that the links cannot take at once: sends it to the voters' memory before it is proposed, so that
//! no slot waits for its bytes.
//!
//! The entry travels by large-value transfers. Its *outline* lists the parts that they carry. Each offer of it to a
//! voter has a *receipt*, which is open while the transfer runs, and confirmed once the voter has all parts.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::RequestContext;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::strong::log::linked_voters;
use crate::protocol::transfer::{Kind, Outline, Receipt, VALUE_BYTES_MIN};

/// The pause before an unconfirmed entry is offered again while nothing moves.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The voters that had not confirmed an entry when it was proposed. Later entries do not wait for them while that
/// transfer runs.
pub(super) type Stragglers = BTreeMap<NodeId, Receipt>;

/// An entry on its way to the voters.
#[derive(Debug)]
pub(super) struct Staging {
    outline: Outline,
    receipts: BTreeMap<NodeId, Receipt>,
    /// When staging began.
    began: Time,
    /// When to check next whether the transfers have stalled.
    retry_at: Time,
    /// The deadline for the remaining voters, set once a majority has the entry.
    ready_at: Option<Time>,
}

impl Staging {
    /// Starts staging an entry. Returns `None` if transfers are not in use, the entry is below `VALUE_BYTES_MIN`, or
    /// the links to a majority can take it at once. A link can if the entry and this voter's undecided small entries
    /// together fit into half of its transfer window.
    pub(super) fn begin(
        cx: &RequestContext<'_>,
        entry: &Bytes,
        undecided_small_bytes: usize,
    ) -> Option<Self> {
        if entry.len() < VALUE_BYTES_MIN || !cx.state.uses_transfers() {
            return None;
        }
        let (transfers, voters) =
            (cx.state.transfers(), Vec::from_iter(linked_voters(cx.peers, cx.hard_state)));
        let fits = |voter: &&NodeId| {
            undecided_small_bytes + entry.len() <= transfers.window_bytes(**voter) / 2
        };
        // This voter counts towards the majority too.
        if 1 + voters.iter().filter(fits).count() >= cx.hard_state.ledger.majority() {
            return None;
        }
        let (outline, receipts) = (transfers.outline(cx.now, entry, &voters)?, BTreeMap::new());
        Some(Self {
            outline,
            receipts,
            began: cx.now,
            retry_at: cx.now + RETRY_INTERVAL,
            ready_at: None,
        })
    }

    pub(super) fn into_outline(self) -> Outline {
        self.outline
    }

    /// Whether the entry is on its way to a voter, or a majority has it.
    pub(super) fn is_moving(&self, cx: &RequestContext<'_>) -> bool {
        let is_sent = |voter| cx.state.transfers().is_sending_to(voter, cx.now);
        self.ready_at.is_some()
            || self.receipts.iter().any(|(voter, receipt)| receipt.is_open() && is_sent(*voter))
    }

    /// Offers the entry to the voters that lack it. Returns whether it is time to propose it.
    ///
    /// A voter's clients wait while it lacks a decided entry. So once a majority has the entry, the other voters get as
    /// much time again as the majority has needed.
    pub(super) fn advance(
        &mut self,
        cx: &mut RequestContext<'_>,
        stragglers: &mut Stragglers,
    ) -> bool {
        let is_stalled =
            self.retry_at <= cx.now && !cx.state.transfers().is_sending(Kind::Stage, cx.now);
        if self.retry_at <= cx.now {
            // On slow links, allow for two more round trips.
            self.retry_at = cx.now + RETRY_INTERVAL + cx.peers.slack.times(2, cx.now);
        }
        let voters = Vec::from_iter(linked_voters(cx.peers, cx.hard_state));
        // Drop the offers that have failed or stalled, so that they are made again below.
        self.receipts.retain(|voter, receipt| {
            voters.contains(voter) && (receipt.is_open() && !is_stalled || receipt.is_confirmed())
        });
        for voter in voters {
            if !self.receipts.contains_key(&voter)
                && let Some(receipt) = cx.state.transfers_mut().stage(cx.now, voter, &self.outline)
            {
                self.receipts.insert(voter, receipt);
            }
        }
        let voters_with_entry =
            1 + self.receipts.values().filter(|receipt| receipt.is_confirmed()).count();
        if voters_with_entry < cx.hard_state.ledger.majority() {
            return false;
        }
        let ready_at = *self.ready_at.get_or_insert(cx.now + cx.now.since(self.began));
        stragglers.retain(|_, receipt| receipt.is_open());
        let is_awaited = |(voter, receipt): (&NodeId, &Receipt)| {
            receipt.is_open() && !stragglers.contains_key(voter)
        };
        if cx.now < ready_at && self.receipts.iter().any(is_awaited) {
            cx.log.poll_by(cx.now, ready_at);
            return false;
        }
        stragglers.append(&mut self.receipts);
        true
    }
}
