//! Formats the comparison of layouts (replicated, partitioned, or both) for a terminal. Each `Panel` is the table of
//! one mode, with a column per layout.

use std::fmt::Write as _;

use crate::lab::format::wrapped;
use crate::lab::summary::panel::Panel;
use crate::lab::summary::row::Row;

/// The definitions for a layout comparison, which are printed after the general ones.
pub(super) const DEFINITIONS: &[(&str, &str)] = &[
    (
        "layout",
        "replicated: every node holds every key; partitioned: one copy of each shard; both: several \
         copies of each shard. Writes go to a random node, which forwards them if it lacks the \
         shard. Times to all and the verdict cover the replicas of each key's shard. With shards, stale \
         reads are real reads of extra writes in both modes",
    ),
    (
        "memory",
        "the bytes that a node's stores count for keys, values and their metadata at the end of \
         the run; not the memory of the process, which all nodes share",
    ),
    (
        "message kinds",
        "replication: pushes, and in strong mode all messages of the logs, including their periodic \
         reports; forwarding: requests to a node that \
         holds the shard, and their replies; rounds: anti-entropy and all else, which each replica \
         sends at any write rate",
    ),
    (
        "keys available",
        "the share of keys whose shard is still served after f nodes fail at once: by any live \
         replica in eventual mode, by a majority of its voters in strong mode. Computed from the \
         real placement, voters and key counts; failover pauses do not count. The mean is exact \
         over all sets of f nodes. The worst case tries every set if there are at most 20,000; \
         otherwise it is the result of a greedy search, marked ≤ unless it is known to be exact. \
         Over runs, the mean is averaged and the worst case is the lowest",
    ),
];

/// The paragraph below the tables in the wide report.
pub(super) const LEGEND: &str = "Writes go to a random node, which forwards them if it lacks the shard. Keys \
    available: computed from the real placement, over all sets of nodes that fail at once. A shard \
    needs one live replica in eventual mode, and a majority of its voters in strong mode. A dash: not \
    reached.";

/// Formats the tables of all panels, each followed by an empty line. `columns` is the terminal's width. Returns `None`
/// unless layouts were compared.
pub(super) fn tables(rows: &[Row], columns: usize) -> Option<String> {
    let mut text = String::new();
    for panel in Panel::all(rows) {
        text += &wrapped(&panel.title, "", columns);
        let header = panel.line("", |_, footprint| footprint.shape.to_string());
        for line in std::iter::once(header).chain(panel.lines()) {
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
