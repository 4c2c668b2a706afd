//! Formats the lab's wide result tables as text.
//!
//! `fitted` formats a full table. On a terminal it has horizontal rules. If it is too wide for the terminal, it is
//! transposed, so that each row becomes a column, and split into several tables with as many of those columns as fit.
//! Any other output gets plain columns without colours, so that `grep` and `awk` work on it.
//!
//! `compact` formats a small table without rules, for summaries.

use comfy_table::{Cell, CellAlignment, ContentArrangement, Table, TableComponent, presets};

use crate::lab::format::wrapped;

/// The number of spaces before each column of a compact table.
const COLUMN_GAP: usize = 2;

/// The number of spaces with which `line` begins a row.
const INDENT_WIDTH: usize = 2;

/// Formats a table for a terminal that is `line_width` characters wide, or for a file if that is `None`.
///
/// The first `text_columns` columns hold text and the others numbers. A row may have fewer cells than there are
/// headers.
pub(in crate::lab) fn fitted(
    headers: &[&str],
    rows: &[Vec<String>],
    text_columns: usize,
    line_width: Option<usize>,
) -> String {
    let is_terminal = line_width.is_some();
    let mut table = empty_table(is_terminal, headers, text_columns);
    rows.iter().for_each(|row| add_row(&mut table, row.clone(), headers.len()));
    let fits = |table: &Table| line_width.is_none_or(|line_width| table_width(table) <= line_width);
    if fits(&table) {
        return table.trim_fmt();
    }
    let all_parts_fit =
        |count: &usize| rows.chunks(*count).all(|part| fits(&transposed(headers, part)));
    let rows_per_part = (1..=rows.len()).rev().find(all_parts_fit).unwrap_or(1);
    let parts = rows.chunks(rows_per_part).map(|part| transposed(headers, part).trim_fmt());
    parts.collect::<Vec<_>>().join("\n\n")
}

/// Formats a table without rules, at most `line_width` characters wide. Each row is a name and one cell per title.
///
/// Titles take two lines. Columns that do not fit continue in a further table.
pub(in crate::lab) fn compact(
    titles: &[&str],
    rows: &[(String, Vec<String>)],
    line_width: usize,
) -> String {
    // Two empty names stand beside the two lines of the titles.
    let names: Vec<_> =
        ["", ""].into_iter().chain(rows.iter().map(|(name, _)| name.as_str())).collect();
    // Each part is one table, as its lines without the names.
    let mut parts: Vec<Vec<String>> = Vec::new();
    for (column, title) in titles.iter().enumerate() {
        // Break the title at the space that makes the column narrowest.
        let splits =
            title.match_indices(' ').map(|(space, _)| [&title[..space], &title[space + 1..]]);
        let title_lines = splits.min_by_key(|lines| widest(lines)).unwrap_or(["", title]);
        let values = rows.iter().map(|(_, cells)| cells[column].as_str());
        let cells: Vec<_> = title_lines.into_iter().chain(values).collect();
        let column_width = widest(&cells) + COLUMN_GAP;
        let cells = cells.iter().map(|cell| format!("{cell:>column_width$}"));
        match parts
            .last_mut()
            .filter(|lines| widest(lines) + column_width + INDENT_WIDTH <= line_width)
        {
            Some(lines) => lines.iter_mut().zip(cells).for_each(|(line, cell)| *line += &cell),
            None => parts.push(cells.collect()),
        }
    }
    let name_width = widest(&names);
    let lines = parts.iter().flat_map(|lines| names.iter().zip(lines));
    lines.map(|(name, cells)| line(name, name_width, cells, line_width)).collect()
}

/// Formats one row: its name, padded to `name_width`, and its cells. A name that does not fit goes on the line above.
pub(super) fn line(name: &str, name_width: usize, cells: &str, line_width: usize) -> String {
    let name_width =
        name_width.min(line_width.saturating_sub(INDENT_WIDTH + cells.chars().count()));
    if name.chars().count() > name_width {
        wrapped(&format!("  {name}"), "    ", line_width) + &line("", name_width, cells, line_width)
    } else {
        format!("  {name:name_width$}{cells}").trim_end().to_owned() + "\n"
    }
}

fn widest(texts: &[impl AsRef<str>]) -> usize {
    texts.iter().map(|it| it.as_ref().chars().count()).max().unwrap_or(0)
}

/// Returns the length of the table's longest line, in characters.
fn table_width(table: &Table) -> usize {
    table.to_string().lines().map(|line| line.chars().count()).max().unwrap_or(0)
}

/// Builds the transposed table, with one column for each of `rows`, for a terminal that is too narrow for all
/// `headers`.
fn transposed(headers: &[&str], rows: &[Vec<String>]) -> Table {
    let mut table = Table::new();
    table.load_preset(presets::UTF8_HORIZONTAL_ONLY);
    // Keep the rule below the header, and remove those between rows.
    for line in [
        TableComponent::HorizontalLines,
        TableComponent::LeftBorderIntersections,
        TableComponent::MiddleIntersections,
        TableComponent::RightBorderIntersections,
    ] {
        table.remove_style(line);
    }
    table.set_content_arrangement(ContentArrangement::Disabled);
    let mut metric = "";
    for (index, name) in headers.iter().enumerate() {
        // Only the p50 header names the metric. Repeat that name for p90, p99 and max.
        metric = name.strip_suffix(" p50").unwrap_or(metric);
        let lacks_metric = matches!(*name, "p90" | "p99" | "max");
        let name = if lacks_metric { format!("{metric} {name}") } else { (*name).to_owned() };
        let values = rows.iter().map(|row| row.get(index).map_or("", String::as_str));
        let values = values.map(|value| Cell::new(value).set_alignment(CellAlignment::Right));
        let cells = std::iter::once(Cell::new(name)).chain(values);
        match index {
            0 => table.set_header(cells),
            _ => table.add_row(cells),
        };
    }
    table
}

/// Creates an empty table, with rules only on a terminal. The columns after the first `text_columns` hold numbers and
/// are right-aligned. The second column is always right-aligned.
fn empty_table(is_terminal: bool, headers: &[&str], text_columns: usize) -> Table {
    let mut table = Table::new();
    table.load_preset(if is_terminal { presets::UTF8_HORIZONTAL_ONLY } else { presets::NOTHING });
    table.set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(headers);
    for (column, index) in table.column_iter_mut().zip(0..) {
        let is_right_aligned = index == 1 || index >= text_columns;
        column.set_cell_alignment(if is_right_aligned {
            CellAlignment::Right
        } else {
            CellAlignment::Left
        });
    }
    table
}

/// Adds a row, padded with empty cells.
fn add_row(table: &mut Table, mut row: Vec<String>, columns: usize) {
    row.resize(columns, String::new());
    table.add_row(row);
}
