//! Limits how many replies a client may wait for at once.

/// About how many bytes the replies may take that one client waits for at once, judged by those that it had lately: who
/// reads much larger values than before may get sixteen of them, and as many as fitted before, into memory.
const LATER_BYTES_MAX: usize = 4 * 1024 * 1024;

/// About how much memory a reply takes that comes later, beside its own bytes.
const LATER_BYTES_EXTRA: usize = 256;

/// How long the replies of a client are that come later, and so how many it may wait for at once: they are all made
/// before it has taken the first.
#[derive(Debug)]
pub(super) struct Ahead {
    /// The longest lately, in bytes.
    longest: usize,
}

impl Default for Ahead {
    /// A new client waits for sixteen.
    fn default() -> Self {
        Self { longest: LATER_BYTES_MAX / 16 }
    }
}

impl Ahead {
    /// Notes the length of a reply.
    pub(super) fn note(&mut self, bytes: usize) {
        self.longest = bytes.max(self.longest - self.longest / 8);
    }

    /// How many replies may be waited for at once.
    pub(super) fn most(&self) -> usize {
        (LATER_BYTES_MAX / self.longest.max(LATER_BYTES_EXTRA)).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Who reads large values waits for few at once; who has stopped, for as many as others.
    #[test]
    fn few_large_replies_are_waited_for() {
        let mut ahead = Ahead::default();
        assert_eq!(ahead.most(), 16);
        ahead.note(100 << 20);
        assert_eq!(ahead.most(), 1);
        (0..200).for_each(|_| ahead.note(5));
        assert_eq!(ahead.most(), LATER_BYTES_MAX / LATER_BYTES_EXTRA);
    }
}
