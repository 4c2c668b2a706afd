//! Groups queued requests into batches, each of which becomes one log entry or one forwarded message. Small and large
//! requests are batched separately, so that a small request need not wait behind a large one.
//!
//! The log may decide batches in any order. But the requests that one client has submitted together, a *run*, must
//! execute in their order. The queue ensures that in two ways:
//!
//! - A small run, of up to `LARGE_BYTES`, goes into one batch whole.
//! - A large run may not fit into one batch. Large runs therefore share one queue, from which batches are cut. The
//!   requests that remain in that queue are the batch's *overflow*, and no further batch is cut from them until that
//!   batch has its outcome.
//!
//! For example, a client pipelines three `SET`s of 400 KiB. The first two fill a batch. The third is overflow, and
//! stays queued until the batch has its outcome, so it cannot overtake them.
//!
//! A request is a `Call`, which has the encoded task, and the `Requester` that gets its outcome. `Waiting` is a list of
//! requests.

use std::collections::VecDeque;

use super::{Requester, Waiting};
use crate::protocol::transfer::LARGE_BYTES;
use crate::protocol::wire::ledger::Call;

/// The size limit of a batch: large enough to amortise a sync, small enough not to delay the next one.
pub(super) const BATCH_BYTES: usize = 1 << 20;

/// The requests that wait to be proposed or forwarded.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The requests of the run that is being submitted, until `end_run`.
    run: Waiting,
    /// Batches of small runs, each with its size in bytes.
    small: VecDeque<(Waiting, usize)>,
    /// The requests of large runs, and those that `put_back` has queued again.
    large: VecDeque<(Requester, Call)>,
    /// The number of the last batch from `take_large`, if that batch has left overflow in `large`.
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

    /// Adds a request to the current run.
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

    /// Replaces the run that is being submitted by `run`, and returns the old one.
    pub(super) fn swap_run(&mut self, run: Waiting) -> Waiting {
        std::mem::replace(&mut self.run, run)
    }

    /// Queues requests again that have had no effect, such as those that a voter has handed back. Whatever their size,
    /// they go to the front of the large queue, because later requests of their runs may be waiting there as overflow.
    pub(super) fn put_back(&mut self, requests: Waiting) {
        requests.into_iter().rev().for_each(|it| self.large.push_front(it));
    }

    pub(super) fn take_small(&mut self) -> Option<Waiting> {
        self.small.pop_front().map(|(batch, _)| batch)
    }

    /// Cuts the next batch from the large queue. The caller proposes or forwards it under `number`.
    ///
    /// `awaits_outcome` says whether the batch with a given number is still unanswered. While that is true of an
    /// earlier batch whose overflow is in the queue, this returns `None`.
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

    /// Removes and returns the overflow of batch `number`, if it has any. If that batch fails, the caller refuses or
    /// redirects these requests too, so that they do not overtake it.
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
