//! Sends a large log entry to the voters' memory before it is proposed. This is called *staging*.
//!
//! If an entry were proposed while its bytes still had to cross slow links, its slot would stay undecided for that
//! long, and delay the slots behind it. A staged entry gets its slot only when a majority has the bytes.
//!
//! The entry travels by large-value transfers (`protocol::transfer`), which split it into parts. Its `Outline` lists
//! those parts. Offering it to a voter returns a `Receipt`, which is *confirmed* once the voter has all parts. The
//! transfer keeps a clone of the receipt while it runs, so `has_other_holder` tells whether it is still running.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::RequestContext;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::strong::log::linked_voters;
use crate::protocol::transfer::{Kind, Outline, Receipt, VALUE_BYTES_MIN};

/// How often staging checks whether its transfers have stalled. If they have, it offers the entry again to the voters
/// that have not confirmed it.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The voters that were still receiving a staged entry when it was proposed, each with that entry's receipt. While that
/// transfer runs, later entries do not wait for that voter, so one slow link does not delay every entry.
pub(super) type Stragglers = BTreeMap<NodeId, Receipt>;

/// An entry on its way to the voters.
#[derive(Debug)]
pub(super) struct Staging {
    outline: Outline,
    receipts: BTreeMap<NodeId, Receipt>,
    /// When staging began.
    began_at: Time,
    /// When to check next whether the transfers have stalled.
    retry_at: Time,
    /// The time after which the entry is proposed even if some voters still lack it. It is set once a majority has the
    /// entry.
    propose_by: Option<Time>,
}

impl Staging {
    /// Starts staging an entry. Returns `None` if it should be proposed directly: transfers are not in use, the entry
    /// is below `VALUE_BYTES_MIN`, or the links to a majority have room for it.
    ///
    /// A link has room if the entry and `undecided_small_bytes` together fit into half of the bytes that transfers may
    /// have in flight on it. `undecided_small_bytes` is the size of the small entries that this voter has proposed and
    /// that are not decided yet.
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
        let (outline, receipts) =
            (transfers.outline_entry(cx.now, entry, &voters)?, BTreeMap::new());
        Some(Self {
            outline,
            receipts,
            began_at: cx.now,
            retry_at: cx.now + RETRY_INTERVAL,
            propose_by: None,
        })
    }

    pub(super) fn into_outline(self) -> Outline {
        self.outline
    }

    /// Whether staging is making progress, so that the entry's requests should not time out: the entry is on its way to
    /// a voter, or a majority has it already.
    pub(super) fn is_progressing(&self, cx: &RequestContext<'_>) -> bool {
        let is_sending_to = |voter| cx.state.transfers().is_sending_to(voter, cx.now);
        self.propose_by.is_some()
            || self
                .receipts
                .iter()
                .any(|(voter, receipt)| receipt.has_other_holder() && is_sending_to(*voter))
    }

    /// Offers the entry to the voters that lack it. Returns whether it is time to propose it.
    ///
    /// A majority is enough to decide the entry. But a voter that lacks a decided entry cannot apply it, and its
    /// clients wait meanwhile. So once a majority has the entry, the other voters get the same time again: if the
    /// majority took 2 s, the entry is proposed after at most 4 s.
    pub(super) fn advance(
        &mut self,
        cx: &mut RequestContext<'_>,
        stragglers: &mut Stragglers,
    ) -> bool {
        let is_stalled =
            self.retry_at <= cx.now && !cx.state.transfers().is_sending(Kind::Stage, cx.now);
        if self.retry_at <= cx.now {
            // On slow links, allow for two more round trips.
            self.retry_at = cx.now + RETRY_INTERVAL + cx.peers.request_slack.times(2, cx.now);
        }
        let voters = Vec::from_iter(linked_voters(cx.peers, cx.hard_state));
        // Drop the offers that have failed or stalled, so that they are made again below.
        self.receipts.retain(|voter, receipt| {
            voters.contains(voter)
                && (receipt.has_other_holder() && !is_stalled || receipt.is_confirmed())
        });
        for voter in voters {
            if !self.receipts.contains_key(&voter)
                && let Some(receipt) = cx.state.transfers_mut().stage(cx.now, voter, &self.outline)
            {
                self.receipts.insert(voter, receipt);
            }
        }
        let confirmed_count =
            1 + self.receipts.values().filter(|receipt| receipt.is_confirmed()).count();
        if confirmed_count < cx.hard_state.ledger.majority() {
            return false;
        }
        let propose_by = *self.propose_by.get_or_insert(cx.now + cx.now.since(self.began_at));
        stragglers.retain(|_, receipt| receipt.has_other_holder());
        let is_awaited = |(voter, receipt): (&NodeId, &Receipt)| {
            receipt.has_other_holder() && !stragglers.contains_key(voter)
        };
        if cx.now < propose_by && self.receipts.iter().any(is_awaited) {
            cx.log.poll_by(cx.now, propose_by);
            return false;
        }
        stragglers.append(&mut self.receipts);
        true
    }
}
