//! What the benches of real processes share: their arguments, and the summary of several runs.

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
    let [least, median, most] = [0, figures.len() / 2, figures.len() - 1].map(|at| figures[at]);
    match figures.len() {
        1 => format!("{median:.digits$}"),
        _ => format!("{median:.digits$} ({least:.digits$} to {most:.digits$})"),
    }
}
