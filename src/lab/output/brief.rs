//! The short report for a terminal: a table that fits 80 columns, and the result in a few lines.

use crate::lab::format::wrapped;
use crate::lab::output::layouts;
use crate::lab::output::report::TEXT_COLUMNS;
use crate::lab::summary::criteria::median;
use crate::lab::summary::question::{Question, Topic};
use crate::lab::summary::row::{Row, all_caveats, split_by};
use crate::lab::summary::saved::Comparison;
use crate::lab::summary::{method, sentence};
use crate::lab::table;
use crate::text::printable;

/// The most lines under the table, including the empty one. More than that goes unread.
const LINES_MAX: usize = 8;

/// The short report of a comparison from a file.
pub(crate) fn saved(comparison: &Comparison, columns: usize) -> String {
    text(&comparison.rows, &comparison.notes, "", "The page has more.", columns)
}

/// The tables, including that of a `baseline`, the result, and a `hint` where to find more.
///
/// The result loses its last sentences if it is too long. Notes are never cut: without room they go above the tables.
pub(super) fn text(
    rows: &[Row],
    notes: &[String],
    baseline: &str,
    hint: &str,
    columns: usize,
) -> String {
    let tables = tables(rows, columns) + baseline;
    let columns = columns.min(TEXT_COLUMNS);
    let footer = |start: &str| wrapped(&format!("{start} {hint}"), "", columns);
    let sample = footer(&method::sample(rows).unwrap_or_default());
    let fits = |text: String| text.lines().count() < LINES_MAX;
    let mut sentences = sentence::answer(rows).concat();
    while sentences.len() > 1 && !fits(result(&sentences, columns) + &sample) {
        sentences.pop();
    }
    let (result, notes) = (result(&sentences, columns), all_notes(rows, notes, columns));
    match notes.is_empty() || fits(format!("{result}{notes}{sample}")) {
        true => format!("{tables}{result}{notes}{sample}"),
        false => format!("{notes}\n{tables}{result}{}", footer("Mind the notes above the table.")),
    }
}

pub(super) fn result(sentences: &[String], columns: usize) -> String {
    let mut text = sentences.join(" ");
    if let Some(initial) = text.get_mut(..1) {
        initial.make_ascii_lowercase();
    }
    if text.is_empty() { text } else { wrapped(&format!("Result: {text}"), "", columns) }
}

/// The `notes` on the comparison, and those on its rows.
pub(super) fn all_notes(rows: &[Row], notes: &[String], columns: usize) -> String {
    let all = notes.iter().cloned().chain(all_caveats(rows)).chain(method::clock_error(rows));
    all.map(|note| wrapped(&printable(&note), "  ", columns)).collect()
}

/// The questions that go beyond modes and strategies.
pub(super) fn questions(rows: &[Row]) -> Vec<Question<'_>> {
    let mut all = Question::all(rows);
    let first = all.first().map(|it| it.topic);
    all.retain(|it| it.is_specific() && (it.topic != Topic::Modes || Some(it.topic) == first));
    all
}

/// Each is followed by an empty line.
fn tables(rows: &[Row], columns: usize) -> String {
    layouts::tables(rows, columns).unwrap_or_else(|| match &questions(rows)[..] {
        [] => of_modes(rows, columns.min(TEXT_COLUMNS)),
        questions => questions.iter().map(|it| of_question(it, columns)).collect(),
    })
}

fn of_question(question: &Question<'_>, columns: usize) -> String {
    let metrics = question.metrics();
    let titles: Vec<_> = metrics.iter().map(|it| it.title).collect();
    let line = |row: &&Row| (question.name(row), metrics.iter().map(|it| it.text(row)).collect());
    let lines: Vec<_> = question.rows.iter().map(line).collect();
    wrapped(&question.title(), "", columns) + &table::compact(&titles, &lines, columns) + "\n"
}

fn of_modes(rows: &[Row], columns: usize) -> String {
    let name = |row: &Row| row.variant() + &row.voters_suffix();
    let width = rows.iter().map(|row| name(row).chars().count()).max().unwrap_or(0);
    // For each column after the times: whether it is shown, and its width.
    let optional = [
        (true, 6),
        (rows.iter().any(|row| row.totals.served_percent < Some(100.0)), 6),
        (rows.iter().any(Row::has_conflicts), 9),
        (true, 6),
        (rows.iter().any(|row| row.names_clock), 11),
    ];
    let line = |name: &str, times: &str, more: [&str; 5]| {
        let shown = optional.into_iter().zip(more).filter(|it| it.0.0);
        let cells =
            shown.fold(times.to_owned(), |all, ((_, width), cell)| format!("{all} {cell:>width$}"));
        table::line(name, width, &cells, columns)
    };
    let mut text =
        line("", "  writer waits  issue to all", ["stale", "acked", "", "msgs/", "older won/"]);
    text += &line(
        "",
        &" p50 ms p99 ms".repeat(2),
        ["reads", "in 1s", "conflicts", "write", "overwrites"],
    );
    let percent = |cell: String| if cell == "-" { cell } else { cell + "%" };
    for (setting, rows) in split_by(rows, |row| row.setting()) {
        text += &wrapped(&setting, "", columns);
        for row in rows {
            let (ack, to_all) = (row.summary.ack_ms, row.totals.issue_to_all_ms);
            let times =
                [ack.p50, ack.p99, to_all.p50, to_all.p99].map(|it| format!(" {:>6}", median(it)));
            let more = [
                percent(row.stale()),
                percent(row.available()),
                percent(row.conflicts_share()),
                median(row.costs()[0]),
                row.older_won(),
            ];
            text += &line(&name(row), &times.concat(), more.each_ref().map(String::as_str));
            text.extend((!row.totals.complete).then(|| format!("    ^ {}\n", row.outcome())));
        }
    }
    text + "\n"
}
