//! States the results in sentences, for the terminal and the HTML report.

use super::format::short;
use super::metric::{TO_ALL, WRITER};
use super::result::Verdict;
use super::row::Row;
use super::statistics::Spread;
use super::sweep::Swept;

/// The trade-off between the modes in the last setting, which by default is the largest and slowest.
pub(super) fn headline(rows: &[Row]) -> Option<String> {
    let last = rows.last()?.setting();
    trade_off(&rows.iter().filter(|row| row.setting() == last).collect::<Vec<_>>())
}

/// One sentence on the first row of each mode. All `rows` share a setting.
pub(super) fn trade_off(rows: &[&Row]) -> Option<String> {
    let first = |strong| rows.iter().find(|row| row.is_strong() == strong);
    let body = match (first(false), first(true)) {
        (Some(eventual), Some(strong)) => format!(
            "a writer waits {} in eventual mode and {} in strong mode, and the write is on every \
             node {} and {} after its issue (medians){}",
            time(eventual.summary.ack_ms.p50),
            time(strong.summary.ack_ms.p50),
            time(eventual.summary.converge_from_issue_ms.p50),
            time(strong.summary.converge_from_issue_ms.p50),
            stale(strong).zip(stale(eventual)).map_or(String::new(), |(strong, eventual)| {
                format!("; in return for the wait, {strong} in strong mode, while in eventual mode {eventual}")
            }),
        ),
        (Some(row), None) | (None, Some(row)) => format!(
            "with {} a writer waits {}, and the write is on every node {} after its issue (medians){}",
            subject(row),
            time(row.summary.ack_ms.p50),
            time(row.summary.converge_from_issue_ms.p50),
            stale(row).map_or(String::new(), |stale| format!("; {stale}")),
        ),
        (None, None) => return None,
    };
    let is_saturated = [first(false), first(true)].iter().flatten().any(|row| row.totals.saturated);
    let caveat = if is_saturated { ", on a saturated machine" } else { "" };
    let mut text = format!("Result ({}{caveat}): {body}.", rows[0].setting());
    for row in [first(false), first(true)].into_iter().flatten() {
        let tails = [WRITER, TO_ALL].into_iter().filter_map(|it| it.notable_tail(&[row]));
        text.extend(tails.map(|it| {
            format!(" With {}, the {} is {}.", subject(row), it.title.to_lowercase(), it.text(row))
        }));
        text.extend(
            (!row.totals.complete)
                .then(|| format!(" With {}, not all writes were completed.", subject(row))),
        );
    }
    Some(text)
}

/// What else distinguishes the rows of one setting: strategies, clocks, availability and failures.
pub(super) fn details(rows: &[&Row]) -> Vec<String> {
    let mut sentences = Vec::new();
    let reference = rows.iter().find(|row| !row.is_strong());
    for row in rows {
        let (summary, variant) = (&row.summary, subject(row));
        if let Some(other) = reference.filter(|other| {
            other.totals.clock == row.totals.clock
                && subject(other) != variant
                && other.totals.complete
                && row.totals.complete
        }) {
            let cost = |row: &Row| {
                let bytes = super::report::median(row.costs()[1]);
                format!("{} and {bytes} bytes", time(row.summary.converge_from_issue_ms.p50))
            };
            sentences.push(format!(
                "Reaching every node takes {} per write with {variant}, against {} with {}.",
                cost(row),
                cost(other),
                subject(other)
            ));
        }
        if let Some(count) = row.totals.inversions.filter(|it| row.names_clock || it.older_won > 0)
        {
            sentences.push(format!(
                "With {variant}, the older write won {} of {} overwrites.",
                count.older_won, count.overwrites
            ));
        }
        if let Some(share) = summary.available_percent.median.filter(|share| *share < 99.95) {
            sentences.push(format!(
                "With {variant}, only {} % of writes were acknowledged within 1 s.",
                short(share)
            ));
        }
        if summary.verdict != Verdict::Ok {
            sentences.push(format!(
                "With {variant}, the verdict is \"{}\": {} lost, {} diverged and {} unfinished in the worst run.",
                summary.verdict.word(), summary.lost, summary.diverged, summary.unfinished
            ));
        }
    }
    sentences
}

/// The error bound of an attached comparison.
pub(super) fn clock_error(rows: &[Row]) -> Option<String> {
    let bound = rows.iter().filter_map(|row| row.totals.clock_error_ms).reduce(f64::max)?;
    Some(format!(
        "The peers share no clock: times between two peers have an error bound of {} ms.",
        short(bound)
    ))
}

/// The workload and the kind of cluster.
pub(super) fn method(rows: &[Row]) -> Option<String> {
    let row = rows.first()?;
    let run = &row.runs[0].result;
    let cluster = match (run.simulated, row.totals.clock_error_ms) {
        _ if row.totals.conditions.store.is_some() => "Measured from outside",
        (true, _) => "Simulated in virtual time, where processing takes no time",
        (false, Some(_)) => "Measured on a running cluster",
        (false, None) => "Measured on real nodes in one process, over QUIC on emulated links",
    };
    let counts = || rows.iter().map(|row| row.runs.len());
    let runs = match (counts().min()?, counts().max()?) {
        (_, 1) => "One run".to_owned(),
        (least, most) if least < most => format!("Medians of {least} to {most} runs"),
        (_, runs) => format!("Medians of {runs} runs"),
    };
    let (is_outside, is_fixed) =
        (row.totals.conditions.store.is_some(), |axis| !row.swept.contains(&axis));
    let part = |applies: bool, text: String| if applies { text } else { String::new() };
    let writes = run.writes.to_string();
    let keys = if is_fixed(Swept::Missed) && !is_outside {
        run.keys.to_string()
    } else {
        "distinct".to_owned()
    };
    Some(format!(
        "{cluster}. {runs} of {} writes{} to {keys} keys, with {}-byte values{} and seed {}.",
        if is_fixed(Swept::Missed) { &writes } else { "the missed" },
        part(is_fixed(Swept::Rate), format!(" at {}/s", run.rate)),
        run.value_bytes,
        part(
            is_fixed(Swept::Interval) && !is_outside,
            format!(", rounds every {} ms", run.interval_ms)
        ),
        run.seed
    ))
}

/// A row's name within a sentence.
fn subject(row: &Row) -> String {
    match (row.is_strong(), row.names_clock) {
        _ if !row.is_plain() => row.variant(),
        (true, _) => "strong mode".to_owned(),
        (false, true) => format!("{} gossip and {} clocks", row.method(), row.totals.clock),
        (false, false) => format!("{} gossip", row.method()),
    }
}

fn time(spread: Spread) -> String {
    match spread.median {
        Some(0.0) => "0 ms".to_owned(),
        Some(ms) => format!("{} ms", short(ms)),
        None => "longer than the deadline".to_owned(),
    }
}

fn stale(row: &Row) -> Option<String> {
    let count = row.totals.stale_reads?;
    Some(match row.is_strong() {
        true => format!("{} of {} reads at another peer were stale", count.stale, count.reads),
        false => {
            format!("{} % of reads at another peer are stale at the acknowledgement", row.stale())
        }
    })
}
