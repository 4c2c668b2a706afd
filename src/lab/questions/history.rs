//! Words the proof that goes with every answer of `compare`: whether the runs' histories were linearizable, and one write
//! that a partition has cost. A `Row` is the repeated runs of one configuration.

use super::with_fixed_phrase;
use crate::lab::format::{grouped, listed, short};
use crate::lab::plan::point::Guarantee;
use crate::lab::results::linearizability::{Access, Finding, Linearizability, Witness};
use crate::lab::results::lost_write::{LostWrite, StampedWrite};
use crate::lab::summary::criteria::STALE_READ_SHARE;
use crate::lab::summary::row::{Row, split_by};
use crate::text::{counted, printable};

/// The checks of several runs, added up.
pub(in crate::lab) struct Checks<'a>(Vec<(&'a Row, &'a Linearizability)>);

/// Returns the paragraphs on `rows`, each with its heading. Examples come from the `subject` of the answer, if it has any.
pub(in crate::lab) fn paragraphs(rows: &[Row], subject: &[&Row]) -> Vec<(&'static str, String)> {
    let is_subject = |row: &Row| subject.iter().any(|it| std::ptr::eq(*it, row));
    let mut rows = Vec::from_iter(rows);
    rows.sort_by_key(|row| (!row.is_strong(), !is_subject(row), row.runs[0].relies_on_rounds()));
    let mut kinds = split_by(rows.iter().copied(), kind_of_reads);
    kinds.sort_by_key(|(_, rows)| !Checks::of(rows).is_promised());
    // Only the first violation that is no fault is shown with its witness.
    let mut needs_example = true;
    let sentences = kinds.into_iter().filter_map(|(kind, rows)| {
        let checks = Checks::of(&rows);
        let finding = match checks.witness() {
            Some((row, witness)) if checks.is_promised() => format!(
                "broke its promise ({}), which is a fault of Quorumor: {}",
                row.name(),
                describe_witness(witness)
            ),
            Some((row, witness)) if std::mem::take(&mut needs_example) => {
                let place = match rows.len() > 1 {
                    true if !is_subject(row) => format!(" ({})", row.name()),
                    true if row.runs[0].relies_on_rounds() => " with rounds alone".to_owned(),
                    _ => String::new(),
                };
                // In the table, a session's reads follow their own client's write.
                let is_session = row.conditions.guarantee == Some(Guarantee::Session);
                let reader = if is_session { " to another client" } else { "" };
                format!("was not linearizable{place}: {}{reader}", describe_witness(witness))
            }
            Some(_) => "was not linearizable either".to_owned(),
            None => checks.describe_count()?,
        };
        Some(format!("{kind} {finding}.{}", checks.describe_failed_writes()))
    });
    let sentences = with_fixed_phrase("", sentences.collect());
    let verdict = (!sentences.is_empty()).then(|| ("Linearizability", sentences.join(" ")));
    let lost = rows.iter().find_map(|row| row.runs[0].lost_write.as_ref());
    verdict.into_iter().chain(lost.map(|it| ("One lost write", describe_lost_write(it)))).collect()
}

/// Names the rows that make the same promise.
fn kind_of_reads(row: &&Row) -> String {
    let has_local_reads = row.is_strong() && !Checks::of(&[row]).is_promised();
    format!("{} mode{}", row.mode_name(), if has_local_reads { " with local reads" } else { "" })
}

impl<'a> Checks<'a> {
    pub(in crate::lab) fn of(rows: &[&'a Row]) -> Self {
        let of_row = |row: &'a Row| {
            row.runs.iter().flat_map(move |it| Some(row).zip(it.linearizability.as_ref()))
        };
        Self(rows.iter().copied().flat_map(of_row).collect())
    }

    pub(in crate::lab) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(in crate::lab) fn sum(&self, count: impl Fn(&Linearizability) -> usize) -> usize {
        self.0.iter().map(|(_, check)| count(check)).fold(0, usize::saturating_add)
    }

    pub(in crate::lab) fn clock_error_ms(&self) -> f64 {
        self.0.iter().map(|(_, check)| check.clock_error_ms).fold(0.0, f64::max)
    }

    pub(in crate::lab) fn witness(&self) -> Option<(&'a Row, &'a Witness)> {
        self.0.iter().find_map(|(row, check)| Some((*row, check.witness.as_ref()?)))
    }

    /// Returns the finding of all runs together, in a few words.
    pub(in crate::lab) fn label(&self) -> &'static str {
        match (self.runs_with(Finding::Violation), self.runs_with(Finding::Undecided)) {
            (1.., _) if self.is_promised() => "violated: a fault",
            (1.., _) => "violated",
            (0, 0) => "no violation",
            (0, count) if count < self.0.len() => "partly undecided",
            _ => "undecided",
        }
    }

    fn is_promised(&self) -> bool {
        self.0.iter().any(|(_, check)| check.is_promised)
    }

    fn runs_with(&self, finding: Finding) -> usize {
        self.sum(|it| usize::from(it.finding == finding))
    }

    /// Describes checks that have found no violation. Returns `None` if there are none.
    fn describe_count(&self) -> Option<String> {
        let (undecided, runs) = (self.runs_with(Finding::Undecided), self.0.len());
        if undecided == runs {
            let text = "is undecided: no read certainly followed an acknowledged write, or the checker gave up";
            return (runs > 0).then(|| text.to_owned());
        }
        let count = self.sum(|it| if it.finding == Finding::Undecided { 0 } else { it.operations });
        // The load has more reads than the history, and judges them without allowing for the clocks' error.
        let has_stale_reads = |(row, _): &(&Row, _)| STALE_READ_SHARE.value(row) > Some(0.0);
        let is_in_doubt = !self.is_promised() && self.0.iter().any(has_stale_reads);
        let finding = if is_in_doubt { "no certain violation" } else { "no violation" };
        let mut text = format!("had {finding} in {} operations", grouped(Some(count as f64)));
        // The count must not seem to cover a failure or a cut that only the load has met.
        if self.0.iter().any(|(row, it)| row.runs[0].fault_timeline.is_some() && it.seconds > 0.0) {
            text += " after the load";
        }
        if self.clock_error_ms() > 0.0 {
            text += &format!(
                ", as far as clocks with an error of {} ms can tell",
                short(self.clock_error_ms())
            );
        }
        if is_in_doubt {
            text += ", although the load had stale reads";
        } else if !self.is_promised() {
            text += ", but does not promise that";
        }
        if undecided > 0 {
            text += &format!("; the check was undecided in {undecided} of {runs} runs");
        }
        Some(text)
    }

    /// Returns a sentence with a space before it, or nothing if all writes were acknowledged.
    fn describe_failed_writes(&self) -> String {
        let counts = [
            (self.sum(|it| it.refused_writes), "refused write", ""),
            (self.sum(|it| it.unknown_writes), "write", " of unknown outcome"),
        ];
        let parts = counts.into_iter().filter(|(count, ..)| *count > 0);
        match listed(parts.map(|(count, noun, rest)| counted(count, noun) + rest), "and") {
            parts if parts.is_empty() => parts,
            parts => format!(" Its history also has {parts}."),
        }
    }
}

fn describe_witness(Witness { key, is_stale_read, operations }: &Witness) -> String {
    if let (true, [.., write, read]) = (is_stale_read, &operations[..])
        && let (Access::Write(value), Access::Read(found)) = (write.access, read.access)
    {
        let delay_ms = read.began_ms - write.ended_ms.unwrap_or(write.began_ms);
        let error = match write.clock_error_ms + read.clock_error_ms {
            0.0 => String::new(),
            ms => format!(" (clock error {} ms)", short(ms)),
        };
        return format!(
            "{} acknowledged value {value} for key {key}, and {} ms later{error} a read at {} returned {}",
            printable(&write.peer),
            short(delay_ms),
            printable(&read.peer),
            found.map_or("no value".to_owned(), |it| format!("the older value {it}")),
        );
    }
    let steps =
        operations.iter().map(|it| format!("{} {}", printable(&it.peer), action(it.access)));
    format!("no order of key {key} explains that {}", listed(steps, "and"))
}

/// Says what an operation did, as in "read value 3".
pub(in crate::lab) fn action(access: Access) -> String {
    match access {
        Access::Write(value) => format!("wrote value {value}"),
        Access::Read(Some(value)) => format!("read value {value}"),
        Access::Read(None) => "read no value".to_owned(),
    }
}

fn describe_lost_write(LostWrite { key, loser, winner }: &LostWrite) -> String {
    let stamp = |it: &StampedWrite| format!("Lamport {} at {}", it.lamport, printable(&it.peer));
    let tie =
        if loser.lamport == winner.lamport { ", as the writer's id breaks a tie" } else { "" };
    format!(
        "During the cut, {} acknowledged value {} for key {key} (stamp: {}). {} had not seen it, and wrote value {} \
         (stamp: {}). The higher stamp won{tie}, and value {} was discarded.",
        printable(&loser.peer),
        loser.value,
        stamp(loser),
        printable(&winner.peer),
        winner.value,
        stamp(winner),
        loser.value,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::plan::config::Consistency;
    use crate::lab::results::linearizability::tests::{inverted_reads, stale_read};
    use crate::lab::results::run::Run;
    use crate::lab::results::run::tests::sample_run;
    use crate::lab::results::staleness::StaleReads;

    /// Returns the paragraph on runs of one row with these checks.
    fn text(consistency: Consistency, checks: &[Linearizability]) -> String {
        let is_promised = consistency == Consistency::Strong;
        let runs = Vec::from_iter(checks.iter().map(|check| {
            let linearizability = Some(Linearizability { is_promised, ..check.clone() });
            Run { consistency, linearizability, ..sample_run(0, 1) }
        }));
        paragraphs(&Row::group(&runs), &[]).remove(0).1
    }

    #[test]
    fn a_witness_names_the_key_both_peers_and_both_values() {
        assert_eq!(
            text(Consistency::Eventual, &[stale_read([5, 5]), stale_read([1, 2])]),
            "Eventual mode was not linearizable: ada acknowledged value 1 for key 3, and 5.00 ms later \
             (clock error 3.00 ms) a read at bob returned the older value 0."
        );
        let fault = text(Consistency::Strong, &[inverted_reads()]);
        let words = "a fault of Quorumor: no order of key 3 explains that ada wrote value 0, ada read value 0 \
                     and bob read no value.";
        assert!(fault.ends_with(words), "{fault}");
    }

    #[test]
    fn a_count_leaves_out_undecided_runs_and_keeps_the_failed_writes_apart() {
        let (operations, refused_writes, unknown_writes) = (1_351, 2, 1);
        let clean =
            Linearizability { operations, refused_writes, unknown_writes, ..stale_read([5, 5]) };
        assert_eq!(
            text(Consistency::Strong, &[clean, stale_read([20, 20])]),
            "Strong mode had no violation in 1,351 operations, as far as clocks with an error of 40.0 ms can tell; \
             the check was undecided in 1 of 2 runs. Its history also has 2 refused writes and 1 write of unknown outcome."
        );
        assert!(text(Consistency::Strong, &[stale_read([20, 20])]).contains("mode is undecided"));
    }

    #[test]
    fn a_history_without_a_witness_does_not_deny_the_load_s_stale_reads() {
        let linearizability = Some(Linearizability { is_promised: false, ..stale_read([5, 5]) });
        let stale_reads = Some(StaleReads { reads: 10, stale: 5 });
        let runs = [Run { linearizability, stale_reads, ..sample_run(0, 1) }];
        let text = paragraphs(&Row::group(&runs), &[]).remove(0).1;
        assert!(
            text.contains("no certain violation") && text.ends_with("had stale reads."),
            "{text}"
        );
    }

    #[test]
    fn runs_without_a_history_get_no_paragraph() {
        assert_eq!(paragraphs(&Row::group(&[sample_run(0, 1)]), &[]), []);
    }
}
