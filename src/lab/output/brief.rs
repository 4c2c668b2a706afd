//! The short report for a terminal: the writer's wait, the time from issue to all, and the trade-off.

use std::fmt::Write as _;

use crate::lab::format::median;
use crate::lab::output::layouts;
use crate::lab::output::report::write_wrapped;
use crate::lab::output::table;
use crate::lab::summary::method;
use crate::lab::summary::question::{CONFLICTS_NOTE, Question, Topic};
use crate::lab::summary::row::{Row, all_caveats, split_by};
use crate::lab::summary::sentence;
use crate::text::printable;

const LEGEND: &str = "Times in ms. Writer waits: from issue to acknowledgement. Issue to all: until \
    the last node has the write; a refused one is slowest. Stale: reads at another peer that miss a write just acknowledged. \
    A dash: not reached, or not measured.";

/// The table and its legend. It takes 80 columns, and under 100 with conflicts or clocks.
pub(crate) fn table(rows: &[Row]) -> String {
    if let Some(tables) = layouts::tables(rows) {
        return tables;
    } else if Question::all(rows).first().is_some_and(Question::is_specific) {
        return by_question(rows);
    }
    let name = |row: &Row| row.variant() + &row.voters_suffix();
    let width = rows.iter().map(|row| name(row).len()).max().unwrap_or(0);
    let has_clocks = rows.iter().any(|row| row.names_clock);
    let has_conflicts = rows.iter().any(Row::has_conflicts);
    // Clocks do not change the traffic, so its column makes room.
    let is_crowded = has_clocks && has_conflicts;
    let line = |name: &str, cells: &str, [conflicts, messages, older]: [&str; 3]| {
        let optional =
            [(has_conflicts, conflicts, 9), (!is_crowded, messages, 6), (has_clocks, older, 11)];
        let shown = optional.into_iter().filter(|it| it.0);
        shown.fold(format!("  {name:width$}{cells}"), |line, (_, cell, width)| {
            format!("{line} {cell:>width$}")
        })
    };
    let join = |cells: [&str; 6]| cells.map(|cell| format!(" {cell:>6}")).concat();
    let mut text = format!(
        "{}\n{}\n",
        line("", "  writer waits  issue to all  stale  acked", ["", "msgs/", "older won/"]),
        line(
            "",
            &join(["p50", "p99", "p50", "p99", "reads", "in 1s"]),
            ["conflicts", "write", "overwrites"]
        )
    );
    let percent = |cell: String| if cell == "-" { cell } else { cell + "%" };
    for (setting, rows) in split_by(rows, |row| row.setting()) {
        write_wrapped(&mut text, "", &setting, "");
        for row in rows {
            let summary = &row.summary;
            let cells = [
                median(summary.ack_ms.p50),
                median(summary.ack_ms.p99),
                median(row.totals.issue_to_all_ms.p50),
                median(row.totals.issue_to_all_ms.p99),
                percent(row.stale()),
                percent(row.available()),
            ];
            let more = [percent(row.conflicts_share()), median(row.costs()[0]), row.older_won()];
            let cells = join(cells.each_ref().map(String::as_str));
            text += &line(&name(row), &cells, more.each_ref().map(String::as_str));
            let _ = match row.totals.complete {
                true if is_crowded => writeln!(text),
                true => writeln!(text, "  ok"),
                false => writeln!(text, "\n    ^ {}", row.outcome()),
            };
        }
    }
    text.push('\n');
    let conflicts = if has_conflicts { CONFLICTS_NOTE } else { "" };
    let method = method::method(rows).unwrap_or_default();
    write_wrapped(&mut text, "", &format!("{LEGEND} {conflicts} {method}"), "");
    text
}

/// A table for each question.
fn by_question(rows: &[Row]) -> String {
    let mut text = answers(rows, None);
    write_wrapped(&mut text, "", &method::method(rows).unwrap_or_default(), "");
    text
}

/// The tables of the questions that go beyond modes and strategies.
pub(in crate::lab) fn answers(rows: &[Row], columns: Option<usize>) -> String {
    let mut text = String::new();
    let all = Question::all(rows);
    for question in all
        .iter()
        .filter(|it| it.is_specific() && (it.topic != Topic::Modes || it.topic == all[0].topic))
    {
        let metrics = question.metrics();
        let names: Vec<_> = [""].into_iter().chain(metrics.iter().map(|it| it.title)).collect();
        let line = |row: &&Row| {
            [question.name(row)].into_iter().chain(metrics.iter().map(|it| it.text(row))).collect()
        };
        let lines: Vec<_> = question.rows.iter().map(line).collect();
        let _ =
            writeln!(text, "{}\n{}", question.title(), table::fitted(&names, &lines, 1, columns));
        write_wrapped(&mut text, "", &question.note(), "");
        text.push('\n');
    }
    text
}

/// The notes, then the answer.
pub(crate) fn conclusion(rows: &[Row], notes: &[String]) -> String {
    let mut text = String::new();
    for note in notes.iter().chain(&all_caveats(rows)).chain(&method::clock_error(rows)) {
        write_wrapped(&mut text, "", &printable(note), "  ");
    }
    if let Some(question) = Question::all(rows).first() {
        let [chosen, defaults] = sentence::answer(rows);
        write_wrapped(&mut text, "\n", &format!("Result: {chosen}"), "");
        if !defaults.is_empty() {
            write_wrapped(&mut text, "", &defaults, "");
        }
        text.extend(layouts::conclusion(rows).filter(|_| !question.is_specific()));
    }
    text
}
