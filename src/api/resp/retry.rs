//! Keeps a client from repeating a pipeline that has written.
//!
//! go-redis sends a whole pipeline again if its first reply means "nothing was executed", and other clients need that
//! code to retry at all. So such a reply waits for the rest of its pipeline, and gets the code `ERR` only if that had an
//! effect. A pipeline ends when all input that was read has been answered.

/// The codes on which clients retry.
const RETRIED: [&[u8]; 3] = [b"-CLUSTERDOWN ", b"-TRYAGAIN ", b"-LOADING "];

/// The most replies that wait behind a refusal: about 30,000 further refusals.
const WITHHELD_BYTES_MAX: usize = 4 << 20;

/// The part of a pipeline that has no replies yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rest {
    Nothing,
    Running,
    /// It may block indefinitely, and write afterwards.
    Blocked,
}

/// The state of one connection's current pipeline.
#[derive(Debug, Default)]
pub(super) struct RetryGuard {
    has_replied: bool,
    has_effect: bool,
    withheld: Vec<u8>,
}

impl RetryGuard {
    /// Inspects replies that are about to be sent, and takes them away until it can decide on the first.
    /// `has_effect`: whether a command had an effect since the last call.
    #[inline]
    pub(super) fn filter(&mut self, replies: &mut Vec<u8>, has_effect: bool, rest: Rest) {
        self.has_effect |= has_effect;
        if !self.withheld.is_empty()
            || !self.has_replied && RETRIED.iter().any(|code| replies.starts_with(code))
        {
            self.withhold(replies, rest);
        }
        self.has_replied |= !replies.is_empty();
        if rest == Rest::Nothing {
            (self.has_replied, self.has_effect) = (false, false);
        }
    }

    #[cold]
    fn withhold(&mut self, replies: &mut Vec<u8>, rest: Rest) {
        self.withheld.append(replies);
        if !self.has_effect && rest == Rest::Running && self.withheld.len() < WITHHELD_BYTES_MAX {
            return;
        }
        *replies = std::mem::take(&mut self.withheld);
        if self.has_effect || rest != Rest::Nothing {
            replies.splice(1..1, *b"ERR ");
        }
    }
}
