//! The comparison of layouts on a terminal.

use std::fmt::Write as _;

use crate::lab::output::report::write_wrapped;
use crate::lab::summary::layouts::panel::Panel;
use crate::lab::summary::method;
use crate::lab::summary::row::Row;

const LEGEND: &str = "Writes go to a random node, which forwards them if it lacks the shard. Keys \
    available: computed from the real placement, over all sets of nodes that fail at once. A shard \
    needs one live replica in eventual mode, and a majority of its voters in strong mode. A dash: not \
    reached.";

/// The tables of all panels with their legend; `None` unless layouts were compared.
pub(in crate::lab) fn tables(rows: &[Row]) -> Option<String> {
    let mut text = String::new();
    for panel in Panel::all(rows) {
        write_wrapped(&mut text, "", &panel.title, "");
        let names = panel.line("", |_, it| it.shape.to_string());
        for line in std::iter::once(names).chain(panel.lines()) {
            let label = format!("{}{}", if line.is_part { "  " } else { "" }, line.label);
            let cells = line.cells.iter().fold(String::new(), |all, it| format!("{all} {it:>14}"));
            let _ = writeln!(text, "  {}", format!("{label:33}{cells}").trim_end());
        }
        panel.warnings().iter().for_each(|it| write_wrapped(&mut text, "  ^ ", it, "    "));
        text.push('\n');
    }
    (!text.is_empty()).then(|| {
        let method = method::method(rows).unwrap_or_default();
        write_wrapped(&mut text, "", &format!("{LEGEND} {method}"), "");
        text
    })
}

/// The trade-off in the last setting, in sentences; `None` unless layouts were compared.
pub(in crate::lab) fn conclusion(rows: &[Row]) -> Option<String> {
    let (panels, mut text) = (Panel::all(rows), String::new());
    let last = panels.last()?.setting();
    for panel in panels.iter().filter(|panel| panel.setting() == last) {
        write_wrapped(&mut text, "\n", &format!("Result ({}):", panel.title), "");
        panel.sentences().iter().for_each(|it| write_wrapped(&mut text, "  ", it, "    "));
    }
    Some(text)
}
