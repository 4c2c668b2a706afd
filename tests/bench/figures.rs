//! What the benches of real processes share: their arguments, the summary of several runs, and tables.

use std::collections::HashMap;

/// The `name=value` words of the command line.
pub(crate) fn arguments() -> HashMap<String, String> {
    let pair =
        |it: String| it.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
    std::env::args().filter_map(pair).collect()
}

/// The median, with the minimum and the maximum if there are several figures.
pub(crate) fn spread(figures: impl IntoIterator<Item = f64>, digits: usize) -> String {
    let mut figures: Vec<_> = figures.into_iter().collect();
    figures.sort_by(f64::total_cmp);
    let [least, median, most] =
        [0, figures.len() / 2, figures.len() - 1].map(|at| rounded(figures[at], digits));
    if least == most { median } else { format!("{median} ({least} to {most})") }
}

/// At most three significant digits, and `digits` of them behind the point.
pub(crate) fn rounded(figure: f64, digits: usize) -> String {
    let figure: f64 = format!("{figure:.2e}").parse().unwrap();
    let whole = format!("{:.0}", figure.abs().floor()).len();
    let mut text = format!("{figure:.*}", digits.min(3usize.saturating_sub(whole)));
    for group in 0..(whole - 1) / 3 {
        text.insert(text.len() - 3 - 4 * group, ',');
    }
    text
}

/// Begins a Markdown table.
pub(crate) fn head(columns: &[&str]) {
    println!("| {} |\n|{}", columns.join(" | "), "---|".repeat(columns.len()));
}
