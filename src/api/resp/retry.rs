//! Keeps a client from repeating a pipeline that has written.
//!
//! A *retryable* error, such as `-LOADING`, has a code that means "nothing was executed". If that is the first reply to
//! a pipeline, go-redis resends the whole pipeline. Suppose that `GET a` gets `-LOADING`, and the `INCR b` behind it
//! succeeds: `b` would be incremented twice. The code cannot simply be dropped, because other clients need it to retry
//! at all.
//!
//! Such a first reply is therefore withheld while the rest of its pipeline runs. If the pipeline ends without having
//! written or published, the error is sent unchanged. Otherwise it is prefixed with the code `ERR`, on which clients do
//! not retry. It also gets that prefix if it cannot be withheld until the end, because a later command may block or too
//! many replies pile up. A pipeline ends when all input that has arrived has been answered.

/// The codes on which clients retry.
const RETRYABLE_CODES: [&[u8]; 3] = [b"-CLUSTERDOWN ", b"-TRYAGAIN ", b"-LOADING "];

/// The most reply bytes that are withheld behind a retryable error: enough for about 30,000 further errors.
const WITHHELD_BYTES_MAX: usize = 4 << 20;

/// The part of a pipeline that has no replies yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PipelineRemainder {
    /// The pipeline has ended.
    Nothing,
    /// The remainder is executing, or is about to be retried.
    Running,
    /// The remainder may block indefinitely, and write afterwards.
    Blocked,
}

/// The state of one connection's current pipeline.
#[derive(Debug, Default)]
pub(super) struct RetryGuard {
    /// Whether any reply of this pipeline has been passed on for sending.
    has_replied: bool,
    /// Whether the pipeline may have written or published.
    has_effect: bool,
    withheld: Vec<u8>,
}

impl RetryGuard {
    /// Inspects replies that are about to be sent. If the pipeline's first reply is retryable, withholds them all until
    /// its error code can be decided. `has_effect` says whether a command had an effect since the last call.
    #[inline]
    pub(super) fn filter(
        &mut self,
        replies: &mut Vec<u8>,
        has_effect: bool,
        remainder: PipelineRemainder,
    ) {
        self.has_effect |= has_effect;
        let starts_with_retryable_error =
            !self.has_replied && RETRYABLE_CODES.iter().any(|code| replies.starts_with(code));
        if !self.withheld.is_empty() || starts_with_retryable_error {
            self.withhold(replies, remainder);
        }
        self.has_replied |= !replies.is_empty();
        if remainder == PipelineRemainder::Nothing {
            (self.has_replied, self.has_effect) = (false, false);
        }
    }

    /// Moves `replies` behind the withheld ones, and moves all of them back once the error code can be decided.
    #[cold]
    fn withhold(&mut self, replies: &mut Vec<u8>, remainder: PipelineRemainder) {
        self.withheld.append(replies);
        if !self.has_effect
            && remainder == PipelineRemainder::Running
            && self.withheld.len() < WITHHELD_BYTES_MAX
        {
            return;
        }
        *replies = std::mem::take(&mut self.withheld);
        if self.has_effect || remainder != PipelineRemainder::Nothing {
            // The pipeline has had an effect or may still have one, so turn `-TRYAGAIN …` into `-ERR TRYAGAIN …`.
            replies.splice(1..1, *b"ERR ");
        }
    }
}
