//! The verdict on a run, a row or a whole comparison.

use serde::{Deserialize, Serialize};

use crate::lab::results::record::Measured;

/// How a run ended, from good to worst.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Verdict {
    /// Every acknowledged write reached every live node, and no node diverged. Writes went unacknowledged only where
    /// that was expected, as in a partition in strong mode.
    #[default]
    Ok,
    /// The runs succeeded, but a threshold was crossed. This applies only to a whole comparison.
    Threshold,
    /// Some writes were never acknowledged, or some reads never answered, where that was not expected.
    Unacknowledged,
    /// Some acknowledged writes had not reached every live node at the deadline, or a joining node had not caught up.
    Unfinished,
    /// Nodes that hold the same writes differ, or a node of a user's program returned a value that nobody wrote.
    Diverged,
    /// No live node holds some acknowledged write.
    Lost,
    /// No order explains the history of strong mode's writes and linearizable reads.
    NotLinearizable,
}

impl Verdict {
    /// Returns the verdict on a run. With `expects_refusals`, unacknowledged writes do not count against it. For
    /// example, a node that is cut off in strong mode must refuse writes.
    pub(crate) fn of(measured: &Measured, expects_refusals: bool) -> Self {
        if measured.lost > 0 {
            Verdict::Lost
        } else if measured.diverged > 0 {
            Verdict::Diverged
        } else if measured.unfinished > 0 {
            Verdict::Unfinished
        } else if measured.acked < measured.writes && !expects_refusals {
            Verdict::Unacknowledged
        } else {
            Verdict::Ok
        }
    }

    /// Returns the verdict's name, as in JSON.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Verdict::Ok => "ok",
            Verdict::Threshold => "threshold",
            Verdict::Unacknowledged => "unacknowledged",
            Verdict::Unfinished => "unfinished",
            Verdict::Diverged => "diverged",
            Verdict::Lost => "lost",
            Verdict::NotLinearizable => "not-linearizable",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The most severe finding determines the verdict.
    #[test]
    fn verdicts_are_ordered_by_severity() {
        let verdict_of = |expects_refusals, lost, diverged, unfinished, acked| {
            let measured = Measured::default();
            let measured = Measured { writes: 10, acked, lost, diverged, unfinished, ..measured };
            Verdict::of(&measured, expects_refusals)
        };
        let verdict = |lost, diverged, unfinished, acked| {
            verdict_of(false, lost, diverged, unfinished, acked)
        };
        let expects_refusals = true;
        assert_eq!(verdict_of(expects_refusals, 0, 0, 0, 9), Verdict::Ok);
        assert_eq!(verdict_of(expects_refusals, 0, 0, 1, 9), Verdict::Unfinished);
        assert_eq!(verdict(0, 0, 0, 10), Verdict::Ok);
        assert_eq!(verdict(0, 0, 0, 9), Verdict::Unacknowledged);
        assert_eq!(verdict(0, 0, 1, 9), Verdict::Unfinished);
        assert_eq!(verdict(0, 1, 1, 9), Verdict::Diverged);
        assert_eq!(verdict(1, 1, 1, 9), Verdict::Lost);
    }
}
