//! Grades a user's program on a broadcast challenge of Gossip Glomers (`compare --challenge`), by the definitions of
//! Maelstrom, the Jepsen workbench that those challenges use. Clients broadcast numbers, and a read returns all numbers
//! that its node has.
//!
//! A value's latency is that of Jepsen's `set-full` checker. It begins when the value is acknowledged, or when a read
//! first returns it if that is earlier. It ends at the start of the last read that lacks the value. Each node is read
//! only now and then, so that read usually starts well before the last node gets the value. This latency is therefore
//! well below the time to reach all nodes.
//!
//! Two rules are stricter than Maelstrom's. A value is lost if any node's final read lacks it, whereas Maelstrom looks
//! only at the very last read. And a program fails if it returns a value that nobody broadcast.

use std::time::Duration;

use serde::Serialize;

use crate::lab::plan::challenge::Challenge;
use crate::lab::results::statistics::rounded;
use crate::text::counted;

/// A read of a node's own values takes this long only if it waits behind other work.
const SLOW_READ: Duration = Duration::from_millis(100);

/// A run counts as overloaded if more than one in this many reads is slow or unanswered.
const SLOW_READS_ONE_IN: usize = 100;

/// The clients' observations. Each broadcast's value is its index in `values`.
#[derive(Default)]
pub(crate) struct History {
    values: Vec<ValueHistory>,
    read_count: usize,
    /// The reads that were answered within `SLOW_READ`.
    prompt_read_count: usize,
    /// The first value that a read returned and nobody had broadcast, with its node.
    first_invented_value: Option<(String, usize)>,
    /// The number of messages between nodes, up to the end of the final reads.
    pub(in crate::lab) messages: u64,
    /// Behaviour that Maelstrom would reject, but that does not fail the run.
    pub(in crate::lab) warnings: Vec<String>,
    /// Malformed replies, which fail the run.
    pub(in crate::lab) malformed_replies: Vec<String>,
}

/// What the clients observed of one broadcast value.
#[derive(Default)]
struct ValueHistory {
    is_acknowledged: bool,
    /// When the value was first acknowledged or returned by a read. Only such a value can be lost.
    known_at: Option<Duration>,
    /// The start of the latest read that lacked the value.
    last_absent_at: Duration,
    /// The number of a node whose final read lacks the value.
    lacking_node: Option<usize>,
}

/// The result of one program.
#[derive(Debug, Serialize)]
pub(crate) struct Grade {
    pub(in crate::lab) program: String,
    pub(in crate::lab) verdict: GradeOutcome,
    /// The figures of the first run, unless it failed to finish.
    #[serde(flatten)]
    pub(in crate::lab) figures: Option<Figures>,
    /// Why it did not pass.
    pub(in crate::lab) reasons: Vec<String>,
    /// The number of values lost in the second run, which has partitions. `None` unless that run took place and
    /// finished.
    pub(in crate::lab) lost_with_partitions: Option<usize>,
    /// Behaviour that Maelstrom would reject. It does not change the verdict.
    pub(in crate::lab) warnings: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum GradeOutcome {
    Pass,
    Fail,
    /// The program did not run to the end.
    Error,
}

/// The measurements of one run.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(in crate::lab) struct Figures {
    pub(in crate::lab) messages_per_operation: f64,
    /// The median latency of the values that were not lost, or `None` if there are none. `max_ms` is their maximum.
    pub(in crate::lab) median_ms: Option<u64>,
    pub(in crate::lab) max_ms: Option<u64>,
    pub(in crate::lab) lost: usize,
    pub(in crate::lab) broadcasts: usize,
    pub(in crate::lab) acknowledged: usize,
    pub(in crate::lab) reads: usize,
    pub(in crate::lab) messages: u64,
    /// Whether the nodes fell behind, so that the figures depend on the machine.
    pub(in crate::lab) overloaded: bool,
}

impl History {
    /// Counts a broadcast, and returns its value.
    pub(in crate::lab) fn record_broadcast(&mut self) -> usize {
        self.values.push(ValueHistory::default());
        self.values.len() - 1
    }

    /// Records that the broadcast of `value` was acknowledged.
    pub(in crate::lab) fn record_ack(&mut self, value: usize, now: Duration) {
        self.values[value].is_acknowledged = true;
        self.values[value].known_at.get_or_insert(now);
    }

    /// Counts a read, whether or not it will be answered.
    pub(in crate::lab) fn record_read_request(&mut self) {
        self.read_count += 1;
    }

    /// Records the reply to a read at `node`, which arrives `now`. An `Err` among the `values` holds the text of a
    /// value that is not a number. A final read is the node's last, after the load has ended.
    pub(in crate::lab) fn record_read_reply(
        &mut self,
        node: usize,
        (sent_at, now): (Duration, Duration),
        values: impl Iterator<Item = Result<usize, String>>,
        is_final: bool,
    ) {
        self.prompt_read_count += usize::from(now - sent_at <= SLOW_READ);
        let mut in_reply = vec![false; self.values.len()];
        for value in values {
            match value {
                Ok(value) if value < in_reply.len() => in_reply[value] = true,
                _ if self.first_invented_value.is_some() => {}
                Ok(value) => self.first_invented_value = Some((value.to_string(), node)),
                Err(text) => self.first_invented_value = Some((text, node)),
            }
        }
        for (value, is_in_reply) in self.values.iter_mut().zip(in_reply) {
            if is_in_reply {
                value.known_at.get_or_insert(now);
            } else {
                value.last_absent_at = value.last_absent_at.max(sent_at);
                value.lacking_node = value.lacking_node.or(is_final.then_some(node));
            }
        }
    }

    /// Returns each lost value, with a node that lacks it.
    fn lost_values(&self) -> impl Iterator<Item = (usize, usize)> {
        let all = self.values.iter().enumerate();
        all.filter_map(|(number, value)| Some((number, value.known_at.and(value.lacking_node)?)))
    }

    fn describe_loss(&self) -> Option<String> {
        let (value, node) = self.lost_values().next()?;
        let lost = counted(self.lost_values().count(), "value");
        Some(format!("{lost} did not reach every node; for example, n{node} lacks {value}"))
    }

    fn figures(&self) -> Figures {
        let not_lost = self.values.iter().filter(|it| it.lacking_node.is_none());
        let mut latencies: Vec<_> = not_lost
            .filter_map(
                |it| Some(it.last_absent_at.saturating_sub(it.known_at?).as_millis() as u64),
            )
            .collect();
        latencies.sort_unstable();
        let operations = (self.values.len() + self.read_count).max(1);
        Figures {
            messages_per_operation: rounded(self.messages as f64 / operations as f64),
            median_ms: latencies.get(latencies.len() / 2).copied(),
            max_ms: latencies.last().copied(),
            lost: self.lost_values().count(),
            broadcasts: self.values.len(),
            acknowledged: self.values.iter().filter(|it| it.is_acknowledged).count(),
            reads: self.read_count,
            messages: self.messages,
            overloaded: (self.read_count - self.prompt_read_count) * SLOW_READS_ONE_IN
                > self.read_count,
        }
    }

    /// Returns the reasons why the run fails the challenge. There are none if it passes.
    fn failure_reasons(&self, challenge: &Challenge, figures: &Figures) -> Vec<String> {
        let mut reasons = self.malformed_replies.clone();
        if figures.acknowledged == 0 {
            reasons.push("no broadcast got broadcast_ok".to_owned());
        }
        reasons.extend(self.describe_loss());
        reasons.extend(self.first_invented_value.iter().map(|(value, node)| {
            format!("n{node} returned {value}, which had not been broadcast")
        }));
        let Some(limits) = challenge.limits else { return reasons };
        let (cost, limit) = (figures.messages_per_operation, limits.messages_per_operation);
        if cost >= limit as f64 {
            reasons.push(format!("{cost:.1} messages per operation are not below {limit}"));
        }
        for (name, found, limit) in [
            ("median", figures.median_ms, limits.median_ms),
            ("maximum", figures.max_ms, limits.max_ms),
        ] {
            let over = found.filter(|it| *it >= limit);
            reasons.extend(
                over.map(|ms| format!("the {name} latency of {ms} ms is not below {limit} ms")),
            );
        }
        reasons
    }
}

impl Grade {
    /// Grades a run, or records the error that ended it.
    pub(crate) fn of(challenge: &Challenge, program: &str, run: Result<History, String>) -> Self {
        let warnings = run.as_ref().map(|it| it.warnings.clone()).unwrap_or_default();
        let (verdict, figures, reasons) = match run {
            Ok(history) => {
                let figures = history.figures();
                let reasons = history.failure_reasons(challenge, &figures);
                (
                    if reasons.is_empty() { GradeOutcome::Pass } else { GradeOutcome::Fail },
                    Some(figures),
                    reasons,
                )
            }
            Err(error) => (GradeOutcome::Error, None, vec![error]),
        };
        Self {
            program: program.to_owned(),
            verdict,
            figures,
            reasons,
            lost_with_partitions: None,
            warnings,
        }
    }

    /// Adds the result of the second run, which has partitions. The limits do not apply to it. It fails if values are
    /// lost, or if a program that had passed so far gives a malformed reply. If it does not finish, the verdict is an
    /// error.
    pub(in crate::lab) fn add_run_with_partitions(&mut self, run: Result<History, String>) {
        self.lost_with_partitions = run.as_ref().ok().map(|it| it.lost_values().count());
        let failure = match run {
            Ok(history) => {
                let malformed_reply = history
                    .malformed_replies
                    .first()
                    .filter(|_| self.verdict == GradeOutcome::Pass);
                history
                    .describe_loss()
                    .or(malformed_reply.cloned())
                    .map(|it| (GradeOutcome::Fail, it))
            }
            Err(error) => Some((GradeOutcome::Error, error)),
        };
        if let Some((verdict, reason)) = failure {
            self.verdict = self.verdict.max(verdict);
            self.reasons.push(format!("with partitions, {reason}"));
        }
    }

    /// Returns the worst verdict among `all`. Without any grade, it is an error.
    pub(crate) fn worst(all: &[Self]) -> GradeOutcome {
        all.iter().map(|it| it.verdict).max().unwrap_or(GradeOutcome::Error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Records a read that is sent at `sent` ms, and returns `values` 2 ms later.
    fn read(history: &mut History, node: usize, sent: u32, values: &[usize], is_final: bool) {
        history.record_read_request();
        history.record_read_reply(
            node,
            (MS * sent, MS * (sent + 2)),
            values.iter().copied().map(Ok),
            is_final,
        );
    }

    fn grade(challenge: &str, history: History) -> Grade {
        Grade::of(&challenge.parse().unwrap(), "node", Ok(history))
    }

    /// Builds a history of 3 broadcasts with these latencies in ms, and 3 reads. That is 6 operations, so `messages`
    /// divided by 6 is the cost per operation.
    fn with_latencies([least, median, max]: [u32; 3], messages: u64) -> History {
        let mut history = History { messages, ..History::default() };
        for latency in [max, median, least] {
            let value = history.record_broadcast();
            history.record_ack(value, MS * (5_000 - latency));
        }
        read(&mut history, 1, 5_000, &[], false);
        (0..2).for_each(|node| read(&mut history, node, 9_000, &[0, 1, 2], true));
        history
    }

    #[test]
    fn latency_runs_from_when_a_value_is_known_to_the_last_read_that_lacks_it() {
        let mut history = History { messages: 30, ..History::default() };
        let values = [(); 5].map(|()| history.record_broadcast());
        history.record_ack(values[0], MS * 10);
        // This read makes value 1 known at 22 ms, before its acknowledgement.
        read(&mut history, 0, 20, &[0, 1], false);
        history.record_ack(values[1], MS * 50);
        history.record_ack(values[2], MS * 60);
        read(&mut history, 1, 310, &[1, 2], false);
        read(&mut history, 1, 122, &[2], false);
        read(&mut history, 0, 900, &[0, 1, 2], true);
        history.record_ack(values[3], MS * 901);
        // Value 4 was neither acknowledged nor read, so it is not lost. But n0 lacks value 3.
        read(&mut history, 1, 902, &[0, 1, 2, 3], true);
        let grade = grade("3b", history);
        let figures = grade.figures.unwrap();
        // Latencies: value 0 has 310 - 10, value 1 has 122 - 22, and value 2 has no stale read after its
        // acknowledgement.
        assert_eq!((figures.median_ms, figures.max_ms), (Some(100), Some(300)));
        assert_eq!((figures.messages_per_operation, figures.lost), (3.0, 1));
        assert_eq!(grade.reasons, ["1 value did not reach every node; for example, n0 lacks 3"]);
        assert_eq!((grade.verdict, figures.overloaded), (GradeOutcome::Fail, false));
    }

    /// Each case is the challenge, the three latencies, the messages, and the reason for failing if there is one.
    #[test]
    fn a_figure_passes_only_below_its_limit() {
        for (challenge, latencies, messages, expected_reason) in [
            ("3d", [0, 399, 599], 179, ""),
            ("3d", [0, 399, 599], 180, "30.0 messages per operation are not below 30"),
            ("3d", [0, 400, 599], 179, "the median latency of 400 ms is not below 400 ms"),
            ("3d", [0, 399, 600], 179, "the maximum latency of 600 ms is not below 600 ms"),
            ("3e", [0, 999, 1_999], 119, ""),
            ("3e", [0, 999, 1_999], 120, "20.0 messages per operation are not below 20"),
            ("3e", [0, 1_000, 1_999], 119, "the median latency of 1000 ms is not below 1000 ms"),
            ("3e", [0, 999, 2_000], 119, "the maximum latency of 2000 ms is not below 2000 ms"),
            ("3c", [0, 4_000, 5_000], 9_999, ""),
        ] {
            let grade = grade(challenge, with_latencies(latencies, messages));
            assert_eq!(grade.reasons.concat(), expected_reason);
            assert_eq!(grade.verdict == GradeOutcome::Pass, expected_reason.is_empty());
        }
    }

    #[test]
    fn the_run_with_partitions_counts_lost_values_but_not_latency_or_messages() {
        let slow = || with_latencies([0, 4_000, 5_000], 9_999);
        let mut lossy = slow();
        read(&mut lossy, 2, 9_000, &[1], true);
        let loss = "with partitions, 2 values did not reach every node; for example, n2 lacks 0";
        for (run, expected) in [
            (Ok(slow()), (GradeOutcome::Pass, Some(0), "")),
            (Ok(lossy), (GradeOutcome::Fail, Some(2), loss)),
            (Err("n1 ended".to_owned()), (GradeOutcome::Error, None, "with partitions, n1 ended")),
        ] {
            let mut grade = grade("3d", with_latencies([0, 100, 200], 6));
            grade.add_run_with_partitions(run);
            assert_eq!(
                (grade.verdict, grade.lost_with_partitions, &*grade.reasons.concat()),
                expected
            );
            assert_eq!(grade.figures.unwrap().max_ms, Some(200));
        }
    }

    #[test]
    fn inventing_a_value_or_acknowledging_no_broadcast_fails() {
        let mut history = with_latencies([0; 3], 0);
        read(&mut history, 1, 9_500, &[0, 1, 2, 3], false);
        assert_eq!(grade("3a", history).reasons, ["n1 returned 3, which had not been broadcast"]);
        let mut history = History::default();
        history.record_broadcast();
        read(&mut history, 0, 10, &[], true);
        assert_eq!(grade("3a", history).reasons, ["no broadcast got broadcast_ok"]);
    }

    #[test]
    fn unanswered_reads_are_an_overload_but_no_failure() {
        let mut history = with_latencies([0; 3], 0);
        history.record_read_request();
        let grade = grade("3d", history);
        assert_eq!((grade.verdict, grade.figures.unwrap().overloaded), (GradeOutcome::Pass, true));
    }
}
