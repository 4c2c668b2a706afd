//! Shows where a write's time went: a bar of its parts for each row, a table that subtracts the modes, and a grid of
//! writers by receivers. The template `accounts.html` renders them.

use super::axis::shortened;
use crate::lab::format::{places_of, short};
use crate::lab::results::explanation::{Account, Part};
use crate::lab::summary::criteria::TIME_TO_ALL;
use crate::lab::summary::difference::Difference;
use crate::lab::summary::row::Row;

/// The most peers in a grid. Of a larger cluster it has the slowest, and the fastest for comparison.
const GRID_PEERS_MAX: usize = 8;

/// A part below this fraction of the time is left out.
const LISTED_FRACTION_MIN: f64 = 0.005;

/// One row's account.
pub(super) struct AccountView {
    pub(super) label: String,
    pub(super) time: String,
    pub(super) parts: Vec<PartView>,
    /// `None` for rounds alone, whose times say nothing about any peer.
    pub(super) grid: Option<Grid>,
}

pub(super) struct PartView {
    /// The part's number, which selects its pattern.
    pub(super) pattern: usize,
    pub(super) text: String,
    /// A percentage of the page's width.
    pub(super) width: f64,
}

/// The terms of both modes, the faster one first. A line has a cell for each mode, and one for their difference.
pub(super) struct Subtraction {
    pub(super) labels: [String; 2],
    pub(super) lines: Vec<(String, [String; 3])>,
    pub(super) totals: [String; 3],
    pub(super) is_clear: bool,
}

pub(super) struct Grid {
    pub(super) names: Vec<String>,
    /// Each cell's text, and its shade from 0 to 1.
    pub(super) cells: Vec<Vec<(String, f64)>>,
}

impl AccountView {
    pub(super) fn has_own_scale(&self) -> bool {
        self.grid.is_none()
    }

    /// The bars share a scale, except that rounds alone fill the width. The parts add up to the row's time.
    pub(super) fn all(rows: &[(&Row, String)]) -> Vec<Self> {
        let is_by_rounds = |row: &Row| row.runs[0].relies_on_rounds();
        let times =
            rows.iter().filter(|it| !is_by_rounds(it.0)).filter_map(|it| TIME_TO_ALL.value(it.0));
        let longest_ms = times.filter(|it| it.is_finite()).fold(f64::MIN_POSITIVE, f64::max);
        let view = |(row, label): &(&Row, String)| {
            let (account, ms) =
                (row.account()?, TIME_TO_ALL.value(row).filter(|it| it.is_finite())?);
            let width = if is_by_rounds(row) { 100.0 } else { 100.0 * ms / longest_ms };
            let listed = account.fractions().filter(|(_, it)| *it >= LISTED_FRACTION_MIN);
            let parts = listed.map(|(part, fraction): (Part, _)| PartView {
                pattern: part as usize,
                text: format!("{} {}\u{a0}ms", part.label(), short(fraction * ms)),
                width: (10.0 * fraction * width).round() / 10.0,
            });
            let grid = Grid::of(account).filter(|_| !is_by_rounds(row));
            Some(Self {
                label: label.clone(),
                time: TIME_TO_ALL.formatted(row),
                parts: parts.collect(),
                grid,
            })
        };
        rows.iter().filter_map(view).collect()
    }
}

impl Subtraction {
    pub(super) fn of(rows: &[(&Row, String)]) -> Option<Self> {
        let difference =
            Difference::of_modes(rows.iter().map(|it| it.0)).filter(|it| !it.terms.is_empty())?;
        let places = places_of(difference.ms[1]);
        let unit = 10_f64.powi(-(places as i32));
        let cells = |ms: [f64; 2]| {
            let [faster, slower] = ms.map(|it| (it / unit).round() * unit);
            let added = format!("{:+.places$}", slower - faster);
            let added = if slower == faster { "0".to_owned() } else { added };
            [format!("{faster:.places$}"), format!("{slower:.places$}"), added]
        };
        let shown = difference.terms.iter().filter(|it| it.ms.iter().any(|ms| *ms >= unit / 2.0));
        let label = |row| rows.iter().find(|it| std::ptr::eq(it.0, row)).map(|it| it.1.clone());
        Some(Self {
            labels: [label(difference.rows[0])?, label(difference.rows[1])?],
            lines: shown.map(|it| (difference.title(it), cells(it.ms))).collect(),
            totals: cells(difference.ms),
            is_clear: difference.is_clear,
        })
    }
}

impl Grid {
    fn of(account: &Account) -> Option<Self> {
        let count = account.peers.len();
        let cell = |writer: usize, receiver: usize| *account.grid_ms.get(writer)?.get(receiver)?;
        let slowness = |peer: &usize| {
            let times = Vec::from_iter(
                (0..count).flat_map(|it| [cell(*peer, it), cell(it, *peer)]).flatten(),
            );
            times.iter().sum::<f64>() / times.len().max(1) as f64
        };
        let mut shown = Vec::from_iter((0..count).filter(|_| account.grid_ms.len() == count));
        let writers = Vec::from_iter(
            shown.iter().copied().filter(|it| account.grid_ms[*it].iter().any(Option::is_some)),
        );
        // In a large cluster, many peers have made no write. The slowest is shown anyway.
        let slowest =
            shown.iter().copied().max_by(|one, other| slowness(one).total_cmp(&slowness(other)));
        shown.retain(|peer| {
            count <= GRID_PEERS_MAX || writers.contains(peer) || Some(*peer) == slowest
        });
        let count = shown.len();
        shown.sort_by(|one, other| slowness(one).total_cmp(&slowness(other)));
        shown.drain(count.min(2)..count.saturating_sub(GRID_PEERS_MAX - 2).max(count.min(2)));
        shown.sort_unstable();
        let times =
            shown.iter().flat_map(|writer| shown.iter().filter_map(|it| cell(*writer, *it)));
        let longest_ms = times.reduce(f64::max)?.max(f64::MIN_POSITIVE);
        let view = |ms: Option<f64>| match ms {
            Some(ms) => (short(ms), (100.0 * ms / longest_ms).round().clamp(0.0, 100.0) / 100.0),
            None => ("-".to_owned(), 0.0),
        };
        let names = Vec::from_iter(account.peers.iter().map(String::as_str));
        Some(Self {
            names: shown.iter().map(|peer| shortened(names[*peer], &names)).collect(),
            cells: shown
                .iter()
                .map(|writer| shown.iter().map(|it| view(cell(*writer, *it))).collect())
                .collect(),
        })
    }
}
