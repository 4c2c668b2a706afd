//! Batches requests for log entries or forwarded messages, so that small requests can overtake large ones.
//!
//! A *run* is the requests that one client has submitted together. Only a run must keep its order, and batches may be
//! decided in any order. So a small run is never split. Large runs have their own queue, and may be split. The requests
//! that remain in that queue when a batch is taken are that batch's *overflow*. They wait for its outcome, so that they
//! cannot overtake it.

use std::collections::VecDeque;

use super::{Requester, Waiting};
use crate::protocol::transfer::LARGE_BYTES;
use crate::protocol::wire::ledger::Call;

/// The size limit of a batch: large enough to amortise a sync, small enough not to delay the next one.
pub(super) const BATCH_BYTES: usize = 1 << 20;

/// The requests that wait to be proposed or forwarded.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The run that is being submitted.
    run: Waiting,
    /// Batches of small runs, with their sizes.
    small: VecDeque<(Waiting, usize)>,
    /// The requests of large runs, and those that were put back.
    large: VecDeque<(Requester, Call)>,
    /// The number of the batch whose overflow is waiting in `large`.
    overflowed_batch: Option<u64>,
}

/// About how many bytes a call's encoding adds to its operation, without and with a ticket.
const CALL_BYTES_EXTRA: usize = 32;
const TICKETED_CALL_BYTES_EXTRA: usize = 72;

/// The approximate encoded size of a request.
pub(super) fn size((_, call): &(Requester, Call)) -> usize {
    let extra = if call.ticket.is_some() { TICKETED_CALL_BYTES_EXTRA } else { CALL_BYTES_EXTRA };
    call.operation.len() + extra
}

/// How many leading items fit into one batch; at least 1.
pub(super) fn count_fitting(sizes: impl Iterator<Item = usize>) -> usize {
    let mut bytes = 0;
    let fit = sizes.take_while(|size| {
        bytes += size;
        bytes <= BATCH_BYTES
    });
    fit.count().max(1)
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.run.is_empty() && self.small.is_empty() && self.large.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.run.len()
            + self.small.iter().map(|(batch, _)| batch.len()).sum::<usize>()
            + self.large.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(Requester, Call)> {
        self.small.iter().flat_map(|(batch, _)| batch).chain(&self.large).chain(&self.run)
    }

    pub(super) fn push(&mut self, request: (Requester, Call)) {
        self.run.push(request);
    }

    /// Moves the current run to the large queue, or else into the last small batch or a new one.
    pub(super) fn end_run(&mut self) {
        match (self.run.iter().map(size).sum::<usize>(), self.small.back_mut()) {
            (0, _) => {}
            (bytes, _) if bytes > LARGE_BYTES => self.large.extend(std::mem::take(&mut self.run)),
            (bytes, Some((batch, batch_bytes))) if *batch_bytes + bytes <= BATCH_BYTES => {
                batch.append(&mut self.run);
                *batch_bytes += bytes;
            }
            (bytes, _) => self.small.push_back((std::mem::take(&mut self.run), bytes)),
        }
    }

    /// Replaces the run that is being submitted.
    pub(super) fn swap_run(&mut self, run: Waiting) -> Waiting {
        std::mem::replace(&mut self.run, run)
    }

    /// Queues requests that came back without effect at the front of the large queue, ahead of any overflow of theirs.
    pub(super) fn put_back(&mut self, requests: Waiting) {
        requests.into_iter().rev().for_each(|it| self.large.push_front(it));
    }

    pub(super) fn take_small(&mut self) -> Option<Waiting> {
        self.small.pop_front().map(|(batch, _)| batch)
    }

    /// Takes the next batch from the large queue, which the caller sends under `number`. Returns `None` while the queue
    /// has the overflow of an earlier batch, and `awaits_outcome` is true for that batch.
    pub(super) fn take_large(
        &mut self,
        number: u64,
        awaits_outcome: impl Fn(u64) -> bool,
    ) -> Option<Waiting> {
        if self.large.is_empty() || self.overflowed_batch.is_some_and(awaits_outcome) {
            return None;
        }
        let batch = self.large.drain(..count_fitting(self.large.iter().map(size))).collect();
        self.overflowed_batch = (!self.large.is_empty()).then_some(number);
        Some(batch)
    }

    /// Takes the overflow of batch `number`, if it has any.
    pub(super) fn take_overflow(&mut self, number: u64) -> Waiting {
        let overflowed_batch =
            self.overflowed_batch.take_if(|overflowed_batch| *overflowed_batch == number);
        overflowed_batch.map(|_| std::mem::take(&mut self.large).into()).unwrap_or_default()
    }

    pub(super) fn take_all(&mut self) -> Waiting {
        let Self { run, small, large, .. } = std::mem::take(self);
        large.into_iter().chain(small.into_iter().flat_map(|(batch, _)| batch)).chain(run).collect()
    }
}
