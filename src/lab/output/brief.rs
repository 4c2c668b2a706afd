//! The short form of a `compare` report, for a terminal: narrow tables, notes, and a closing "Result:" paragraph.
//!
//! A `Row` is the repeated runs of one configuration. A *question* is a named experiment such as `compare failover`,
//! and `Findings` holds its answer in prose and its tables (`View`s). `columns` is always a width in characters.

use crate::lab::format::wrapped;
use crate::lab::output::layouts;
use crate::lab::output::report::TEXT_COLUMNS;
use crate::lab::questions::choice::Findings;
use crate::lab::questions::notes::Notes;
use crate::lab::questions::view::View;
use crate::lab::questions::{history, throughput};
use crate::lab::results::note::Note;
use crate::lab::summary::criteria::format_median;
use crate::lab::summary::lecture::Lecture;
use crate::lab::summary::method;
use crate::lab::summary::row::{Row, split_by};
use crate::lab::summary::saved::{Comparison, SavedReport};
use crate::lab::table;
use crate::text::{counted, printable};

/// Formats the short report of a comparison that was loaded from a file.
pub(crate) fn saved(comparison: &Comparison, columns: usize) -> String {
    let Comparison { rows, question, notes, .. } = comparison;
    text(rows, question.as_deref(), notes, "", "The page has", columns)
}

/// Formats the report of `compare lecture`, which runs all questions: the title, answer and notes of each.
pub(crate) fn lecture(lecture: &Lecture, reports: &[SavedReport], columns: usize) -> String {
    let (mut text, columns) = (String::new(), columns.min(TEXT_COLUMNS));
    text.extend(lecture.network.iter().map(|it| it.text(columns) + "\n"));
    for report in reports {
        let (title, answer, notes, durability) = match report {
            SavedReport::FixedRate(comparison) => {
                let findings = Findings::of(&comparison.rows, comparison.question.as_deref());
                let notes = findings.notes(&comparison.rows, &comparison.notes);
                let title = findings.views.first().map(View::title).unwrap_or_default();
                (title, findings.text, notes, method::durability_sentence(&comparison.rows))
            }
            SavedReport::Peak(peak) => {
                let (question, answer) = throughput::choose_and_answer(peak, &peak.rows());
                (
                    question.title.to_owned(),
                    answer,
                    Notes::first_of(peak.all_notes()),
                    peak.durability_sentence(),
                )
            }
        };
        text += &wrapped(&title, "", columns);
        let answer = format!("{answer} {durability}");
        for paragraph in
            [answer, printable(&notes.beside_answer.join(" "))].iter().filter(|it| !it.is_empty())
        {
            text += &wrapped(&format!("  {paragraph}"), "  ", columns);
        }
        text.push('\n');
    }
    // `replays` has the questions that were skipped on a running cluster, each with a command that runs it without that
    // cluster.
    if !lecture.replays.is_empty() {
        text += "To replay the other questions on this network:\n  quorumor link test --save ours.toml\n";
        let commands = lecture.replays.iter().map(|(_title, command)| printable(command));
        text.extend(commands.map(|command| format!("  {command}\n")));
    }
    text + &notes(&lecture.notes, columns)
}

/// Formats the short report: the tables, the notes, the result, and where to find more. `hint` begins that sentence.
/// `baseline` is the formatted table of ratios to `--baseline`, or empty.
pub(super) fn text(
    rows: &[Row],
    question: Option<&str>,
    notes: &[Note],
    baseline: &str,
    hint: &str,
    columns: usize,
) -> String {
    let findings = Findings::of(rows, question);
    let tables = tables(rows, &findings.views, columns);
    let columns = columns.min(TEXT_COLUMNS);
    let Notes { beside_answer, others } = findings.notes(rows, notes);
    let more =
        if others.is_empty() { "more".to_owned() } else { counted(others.len(), "more note") };
    let sample = method::sample_sentence(rows).unwrap_or_default();
    let footer = wrapped(&format!("{sample} {hint} {more}."), "", columns);
    let notes = self::notes(beside_answer, columns);
    let blank_line = if notes.is_empty() { "" } else { "\n" };
    format!(
        "{tables}{baseline}{notes}{blank_line}{}{}{footer}",
        history_paragraphs(rows, &findings.subject, columns),
        result_paragraph(&findings.text, columns)
    )
}

/// Formats what the runs' histories show. An empty line follows each paragraph.
pub(super) fn history_paragraphs(rows: &[Row], subject: &[&Row], columns: usize) -> String {
    let all = history::paragraphs(rows, subject).into_iter();
    all.map(|(heading, text)| paragraph(heading, &text, columns) + "\n").collect()
}

/// Formats a question's answer as the paragraph "Result: …". An empty answer gives no paragraph.
pub(super) fn result_paragraph(answer: &str, columns: usize) -> String {
    paragraph("Result", answer, columns)
}

fn paragraph(heading: &str, text: &str, columns: usize) -> String {
    let mut text = text.to_owned();
    if let Some(initial) = text.get_mut(..1) {
        initial.make_ascii_lowercase();
    }
    if text.is_empty() { text } else { wrapped(&format!("{heading}: {text}"), "", columns) }
}

/// Formats each note as a paragraph.
pub(super) fn notes(all: impl IntoIterator<Item: AsRef<str>>, columns: usize) -> String {
    all.into_iter().map(|note| wrapped(&printable(note.as_ref()), "  ", columns)).collect()
}

/// Formats the general table, and then a table for each view that has other columns. An empty line follows each.
///
/// The general table compares layouts if the rows have them, and otherwise modes. The table of modes is omitted if the
/// first view, which illustrates the answer, has columns of its own.
fn tables(rows: &[Row], views: &[View<'_>], columns: usize) -> String {
    let general_table = layouts::tables(rows, columns).or_else(|| {
        views
            .first()
            .is_none_or(View::is_in_general_tables)
            .then(|| modes_table(rows, columns.min(TEXT_COLUMNS)))
    });
    let specific_tables =
        views.iter().filter(|it| !it.is_in_general_tables()).map(|it| view_table(it, columns));
    general_table.into_iter().chain(specific_tables).collect()
}

fn view_table(view: &View<'_>, columns: usize) -> String {
    let metrics = view.metrics();
    let column_titles: Vec<_> = metrics.iter().map(|it| it.title).collect();
    let line = |row: &&Row| {
        (view.row_label(row), metrics.iter().map(|metric| metric.table_cell(row)).collect())
    };
    let lines: Vec<_> = view.rows.iter().map(line).collect();
    wrapped(&view.title(), "", columns) + &table::compact(&column_titles, &lines, columns) + "\n"
}

/// Formats each row's latencies, stale reads and messages, under one heading per network profile and cluster size.
/// "Issue to all" is the time from when a client sends a write until all live nodes have it.
fn modes_table(rows: &[Row], columns: usize) -> String {
    let name = |row: &Row| row.variant_label() + &row.voters_suffix();
    let name_width = rows.iter().map(|row| name(row).chars().count()).max().unwrap_or(0);
    // For each column after the times: whether it is shown, and its width.
    let optional_columns = [
        // Stale reads
        (true, 6),
        // Writes acknowledged within 1 s
        (rows.iter().any(|row| row.served_percent < Some(100.0)), 6),
        // Conflicts
        (rows.iter().any(Row::has_conflicts), 9),
        // Messages per write
        (true, 6),
        // Overwrites that lost to an older write, which matter only if clocks are compared
        (rows.iter().any(|row| row.shows_clock), 11),
    ];
    let format_line = |name: &str, times: &str, optional_cells: [&str; 5]| {
        let all_cells = optional_columns.into_iter().zip(optional_cells);
        let shown = all_cells.filter(|((is_shown, _), _)| *is_shown);
        let cells =
            shown.fold(times.to_owned(), |all, ((_, width), cell)| format!("{all} {cell:>width$}"));
        table::line(name, name_width, &cells, columns)
    };
    let mut text = format_line(
        "",
        "  writer waits  issue to all",
        ["stale", "acked", "", "msgs/", "older won/"],
    );
    text += &format_line(
        "",
        &" p50 ms p99 ms".repeat(2),
        ["reads", "in 1s", "conflicts", "write", "overwrites"],
    );
    let with_percent_sign = |cell: String| if cell == "-" { cell } else { cell + "%" };
    for (heading, rows) in split_by(rows, |row| row.profile_and_size()) {
        text += &wrapped(&heading, "", columns);
        for row in rows {
            let (ack, to_all) = (row.ack_ms, row.issue_to_all_ms);
            let times = [ack.p50, ack.p99, to_all.p50, to_all.p99]
                .map(|it| format!(" {:>6}", format_median(it)));
            let optional_cells = [
                with_percent_sign(row.stale_reads_cell()),
                with_percent_sign(row.served_cell()),
                with_percent_sign(row.conflicts_cell()),
                format_median(row.pooled_messages()),
                row.older_won_cell(),
            ];
            text += &format_line(
                &name(row),
                &times.concat(),
                optional_cells.each_ref().map(String::as_str),
            );
            text.extend((!row.complete).then(|| format!("    ^ {}\n", row.verdict_label())));
        }
    }
    text + "\n"
}
