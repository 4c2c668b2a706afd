//! The comparison of layouts on a terminal.

use std::fmt::Write as _;

use crate::lab::format::wrapped;
use crate::lab::summary::layouts::panel::Panel;
use crate::lab::summary::row::Row;

pub(super) const LEGEND: &str = "Writes go to a random node, which forwards them if it lacks the shard. Keys \
    available: computed from the real placement, over all sets of nodes that fail at once. A shard \
    needs one live replica in eventual mode, and a majority of its voters in strong mode. A dash: not \
    reached.";

/// The tables of all panels, each followed by an empty line; `None` unless layouts were compared.
pub(super) fn tables(rows: &[Row], columns: usize) -> Option<String> {
    let mut text = String::new();
    for panel in Panel::all(rows) {
        text += &wrapped(&panel.title, "", columns);
        let names = panel.line("", |_, it| it.shape.to_string());
        for line in std::iter::once(names).chain(panel.lines()) {
            let label = format!("{}{}", if line.is_part { "  " } else { "" }, line.label);
            let cells = line.cells.iter().fold(String::new(), |all, it| format!("{all} {it:>14}"));
            let _ = writeln!(text, "  {}", format!("{label:33}{cells}").trim_end());
        }
        text.extend(
            panel.warnings().iter().map(|it| wrapped(&format!("  ^ {it}"), "    ", columns)),
        );
        text.push('\n');
    }
    (!text.is_empty()).then_some(text)
}
