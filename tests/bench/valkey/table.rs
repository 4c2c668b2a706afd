//! Figures of several runs, printed as a Markdown table with a column for each system.

use crate::figures::{self, spread};

pub(crate) struct Table {
    columns: Vec<&'static str>,
    rows: Vec<Row>,
}

struct Row {
    name: String,
    digits: usize,
    /// Whether the table shows the ratios to the rivals.
    compared: bool,
    /// For each column, the figure of each run.
    figures: Vec<Vec<f64>>,
}

/// Where one system records its figures.
pub(crate) struct Column<'a> {
    table: &'a mut Table,
    at: usize,
}

impl Table {
    /// Measures each system once per run, and lets another go first each time.
    /// `measure` gets the system's index. The first system is the one that ratios are given for.
    pub(crate) fn measure(
        columns: Vec<&'static str>,
        runs: usize,
        mut measure: impl FnMut(usize, &mut Column),
    ) -> Self {
        let count = columns.len();
        let mut table = Self { columns, rows: Vec::new() };
        for run in 0..runs {
            for at in (0..count).map(|turn| (run + turn) % count) {
                measure(at, &mut Column { table: &mut table, at });
            }
        }
        table
    }

    pub(crate) fn print(&self) {
        let is_rival = |at: &usize| !self.columns[*at].starts_with("Quorumor");
        let rivals: Vec<_> = (0..self.columns.len()).filter(is_rival).collect();
        let mut head: Vec<_> = self.columns.iter().map(|name| (*name).to_owned()).collect();
        head.extend(rivals.iter().map(|at| format!("{} / {}", self.columns[0], self.columns[*at])));
        figures::head(&[""].into_iter().chain(head.iter().map(String::as_str)).collect::<Vec<_>>());
        for row in &self.rows {
            let mut cells: Vec<_> =
                row.figures.iter().map(|it| cell(it.clone(), row.digits)).collect();
            for at in &rivals {
                let pairs = row.figures[0].iter().zip(&row.figures[*at]).filter(|_| row.compared);
                cells.push(cell(pairs.map(|(ours, theirs)| ours / theirs).collect(), 2));
            }
            println!("| {} | {} |", row.name, cells.join(" | "));
        }
        println!();
    }
}

impl Column<'_> {
    /// Records a figure that is compared with the rivals' of the same run.
    pub(crate) fn compare(&mut self, name: &str, digits: usize, figure: f64) {
        self.record(name, digits, figure, true);
    }

    /// Records a figure whose ratio would say nothing.
    pub(crate) fn note(&mut self, name: &str, digits: usize, figure: f64) {
        self.record(name, digits, figure, false);
    }

    fn record(&mut self, name: &str, digits: usize, figure: f64, compared: bool) {
        let Table { columns, rows } = &mut *self.table;
        let row = rows.iter().position(|row| row.name == name).unwrap_or_else(|| {
            let figures = vec![Vec::new(); columns.len()];
            rows.push(Row { name: name.to_owned(), digits, compared, figures });
            rows.len() - 1
        });
        rows[row].figures[self.at].push(figure);
    }
}

fn cell(figures: Vec<f64>, digits: usize) -> String {
    if figures.is_empty() { String::new() } else { spread(figures, digits) }
}
