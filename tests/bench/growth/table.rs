//! Figures of several runs, printed as a Markdown table in the order in which they were recorded.

use std::collections::HashMap;

use crate::figures::{head, spread};

#[derive(Default)]
pub(crate) struct Table {
    rows: Vec<String>,
    columns: Vec<String>,
    cells: HashMap<(usize, usize), Vec<f64>>,
}

impl Table {
    pub(crate) fn record(&mut self, row: &str, column: &str, figure: f64) {
        let cell = (place(&mut self.rows, row), place(&mut self.columns, column));
        self.cells.entry(cell).or_default().push(figure);
    }

    /// Records two figures, and the first divided by the second.
    pub(crate) fn compare(&mut self, row: &str, columns: [&str; 2], figures: [f64; 2]) {
        self.record(row, columns[0], figures[0]);
        self.record(row, columns[1], figures[1]);
        self.record(row, "Ratio", figures[0] / figures[1]);
    }

    /// Prints the table, unless it is empty.
    pub(crate) fn print(&self, title: &str) {
        if self.rows.is_empty() {
            return;
        }
        let columns = self.columns.iter().map(String::as_str);
        head(&[title].into_iter().chain(columns).collect::<Vec<_>>());
        for (row, name) in self.rows.iter().enumerate() {
            let cell = |column| self.cells.get(&(row, column)).map(|it| spread(it.clone(), 2));
            let cells: Vec<_> =
                (0..self.columns.len()).map(|column| cell(column).unwrap_or_default()).collect();
            println!("| {name} | {} |", cells.join(" | "));
        }
        println!();
    }
}

fn place(names: &mut Vec<String>, name: &str) -> usize {
    names.iter().position(|it| it == name).unwrap_or_else(|| {
        names.push(name.to_owned());
        names.len() - 1
    })
}
