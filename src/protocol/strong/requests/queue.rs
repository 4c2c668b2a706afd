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
//! A request is a `Call`, which has the encoded task, and the `Requester` that gets its outcome.

use std::collections::VecDeque;

use super::{RequestList, Requester};
use crate::protocol::transfer::LARGE_BYTES;
use crate::protocol::wire::ledger::Call;

/// The size limit of a batch: large enough to amortise a sync, small enough not to delay the next one.
pub(super) const BATCH_BYTES: usize = 1 << 20;

/// The requests that wait to be proposed or forwarded.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The requests of the run that is being submitted, until `end_run`.
    current_run: RequestList,
    /// Batches of small runs, each with its size in bytes.
    small_batches: VecDeque<(RequestList, usize)>,
    /// The requests of large runs, and those that `put_back` has queued again.
    large_queue: VecDeque<(Requester, Call)>,
    /// The number of the last batch from `take_large`, if that batch has left overflow in `large_queue`.
    overflowed_batch: Option<u64>,
}

/// About how many bytes a call's encoding adds to its operation, without and with a ticket.
const CALL_BYTES_EXTRA: usize = 32;
const TICKETED_CALL_BYTES_EXTRA: usize = 72;

/// The approximate encoded size of a request.
pub(super) fn request_bytes((_, call): &(Requester, Call)) -> usize {
    let extra = if call.ticket.is_some() { TICKETED_CALL_BYTES_EXTRA } else { CALL_BYTES_EXTRA };
    call.operation.len() + extra
}

/// How many leading items fit into one batch; at least 1.
pub(super) fn count_fitting(sizes: impl Iterator<Item = usize>) -> usize {
    let mut bytes = 0;
    let fitting = sizes.take_while(|size| {
        bytes += size;
        bytes <= BATCH_BYTES
    });
    fitting.count().max(1)
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.current_run.is_empty() && self.small_batches.is_empty() && self.large_queue.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.current_run.len()
            + self.small_batches.iter().map(|(batch, _)| batch.len()).sum::<usize>()
            + self.large_queue.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(Requester, Call)> {
        self.small_batches
            .iter()
            .flat_map(|(batch, _)| batch)
            .chain(&self.large_queue)
            .chain(&self.current_run)
    }

    /// Adds a request to the current run.
    pub(super) fn push(&mut self, request: (Requester, Call)) {
        self.current_run.push(request);
    }

    /// Moves the current run to the large queue, or else into the last small batch or a new one.
    pub(super) fn end_run(&mut self) {
        match (
            self.current_run.iter().map(request_bytes).sum::<usize>(),
            self.small_batches.back_mut(),
        ) {
            (0, _) => {}
            (bytes, _) if bytes > LARGE_BYTES => {
                self.large_queue.extend(std::mem::take(&mut self.current_run))
            }
            (bytes, Some((batch, batch_bytes))) if *batch_bytes + bytes <= BATCH_BYTES => {
                batch.append(&mut self.current_run);
                *batch_bytes += bytes;
            }
            (bytes, _) => {
                self.small_batches.push_back((std::mem::take(&mut self.current_run), bytes))
            }
        }
    }

    /// Replaces the run that is being submitted with `run`, and returns the old one.
    pub(super) fn swap_run(&mut self, run: RequestList) -> RequestList {
        std::mem::replace(&mut self.current_run, run)
    }

    /// Queues requests again that have had no effect, such as those that a voter has handed back. Whatever their size,
    /// they go to the front of the large queue, because later requests of their runs may be waiting there as overflow.
    pub(super) fn put_back(&mut self, requests: RequestList) {
        requests.into_iter().rev().for_each(|it| self.large_queue.push_front(it));
    }

    pub(super) fn take_small(&mut self) -> Option<RequestList> {
        self.small_batches.pop_front().map(|(batch, _)| batch)
    }

    /// Cuts the next batch from the large queue. The caller proposes or forwards it under `number`.
    ///
    /// `awaits_outcome` says whether the batch with a given number is still unanswered. While that is true of an
    /// earlier batch whose overflow is in the queue, this returns `None`.
    pub(super) fn take_large(
        &mut self,
        number: u64,
        awaits_outcome: impl Fn(u64) -> bool,
    ) -> Option<RequestList> {
        if self.large_queue.is_empty() || self.overflowed_batch.is_some_and(awaits_outcome) {
            return None;
        }
        let batch = self
            .large_queue
            .drain(..count_fitting(self.large_queue.iter().map(request_bytes)))
            .collect();
        self.overflowed_batch = (!self.large_queue.is_empty()).then_some(number);
        Some(batch)
    }

    /// Removes and returns the overflow of batch `number`, if it has any. If that batch has failed but may still take
    /// effect, here or at another voter, the caller refuses or redirects these requests, so that they do not overtake
    /// it.
    pub(super) fn take_overflow(&mut self, number: u64) -> RequestList {
        let overflowed_batch =
            self.overflowed_batch.take_if(|overflowed_batch| *overflowed_batch == number);
        overflowed_batch.map(|_| std::mem::take(&mut self.large_queue).into()).unwrap_or_default()
    }

    pub(super) fn take_all(&mut self) -> RequestList {
        let Self { current_run: run, small_batches: small, large_queue: large, .. } =
            std::mem::take(self);
        large.into_iter().chain(small.into_iter().flat_map(|(batch, _)| batch)).chain(run).collect()
    }
}
