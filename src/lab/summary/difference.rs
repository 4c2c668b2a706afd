//! Subtracts the accounts of two rows' times to all nodes: two modes, two strategies, or a run and its baseline.
//!
//! Both accounts are divided into the same *terms*. A term is what some peers cost by differing from the others, or else
//! the rest of a part. Each row's terms add up to its time, so their differences add up to the difference of the times.

use std::collections::BTreeSet;

use crate::lab::results::explanation::{Account, CauseKind, Part, is_notable};
use crate::lab::summary::criteria::TIME_TO_ALL;
use crate::lab::summary::ranking::{beats, value_range};
use crate::lab::summary::row::Row;

/// Two rows, term by term. Each array has the faster row first.
pub(in crate::lab) struct Difference<'a> {
    pub(in crate::lab) rows: [&'a Row; 2],
    pub(in crate::lab) ms: [f64; 2],
    /// Whether the times differ by more than their runs do.
    pub(in crate::lab) is_clear: bool,
    /// Half of the range of the slower row's runs.
    pub(in crate::lab) noise_ms: f64,
    /// Empty unless both rows have an account.
    pub(in crate::lab) terms: Vec<Term<'a>>,
}

/// What two rows spent on one thing.
pub(in crate::lab) struct Term<'a> {
    pub(in crate::lab) subject: Subject<'a>,
    pub(in crate::lab) ms: [f64; 2],
}

pub(in crate::lab) enum Subject<'a> {
    /// What remains of a part without the terms of causes.
    Part(Part),
    /// The kind of each cause, and its peers. There are several if one hides another, since none of them then saves its
    /// time by going alone.
    Causes(Vec<(CauseKind, BTreeSet<&'a str>)>),
}

impl<'a> Difference<'a> {
    /// Returns `None` unless the median write of both rows has reached all nodes.
    pub(in crate::lab) fn between(one: &'a Row, other: &'a Row) -> Option<Self> {
        let time = |row| TIME_TO_ALL.value(row).filter(|it| it.is_finite());
        let (mut rows, mut ms) = ([one, other], [time(one)?, time(other)?]);
        if ms[0] > ms[1] {
            rows.reverse();
            ms.reverse();
        }
        let terms = match rows.map(Row::account) {
            [Some(faster), Some(slower)] => terms([faster, slower], ms),
            _ => Vec::new(),
        };
        let noise_ms = value_range(TIME_TO_ALL, rows[1]).map(|[low, high]| (high - low) / 2.0)?;
        Some(Self { rows, ms, is_clear: beats(TIME_TO_ALL, rows[0], rows[1]), noise_ms, terms })
    }

    /// Compares the modes, if there is one row of each beside those of rounds alone.
    pub(in crate::lab) fn of_modes(rows: impl IntoIterator<Item = &'a Row>) -> Option<Self> {
        match Vec::from_iter(rows.into_iter().filter(|it| !it.runs[0].relies_on_rounds()))[..] {
            [one, other] if one.is_strong() != other.is_strong() => Self::between(one, other),
            _ => None,
        }
    }

    /// Returns how much of the difference remains if both times are as wrong as the peers' clocks allow.
    pub(in crate::lab) fn certain_ms(&self) -> f64 {
        let errors = self.rows.iter().filter_map(|it| it.clock_error_ms);
        self.ms[1] - self.ms[0] - errors.sum::<f64>()
    }
}

impl Term<'_> {
    pub(in crate::lab) fn paid_by_both(&self) -> f64 {
        self.ms[0].min(self.ms[1])
    }

    /// It is negative if the slower row spent less on this.
    pub(in crate::lab) fn added(&self) -> f64 {
        self.ms[1] - self.ms[0]
    }
}

/// Divides the accounts into terms, and scales them to the rows' times.
fn terms(accounts: [&Account; 2], totals_ms: [f64; 2]) -> Vec<Term<'_>> {
    let scales = [0, 1].map(|row| totals_ms[row] / accounts[row].total_ms().max(f64::EPSILON));
    let mut rests = Part::ALL.map(|part| [0, 1].map(|row| scales[row] * accounts[row].ms_of(part)));
    let (mut blamed, mut is_any_hidden) = (Vec::new(), false);
    for kind in CauseKind::ALL {
        let causes = accounts.map(|it| it.cause(kind));
        // A cause that matters in one row is taken out of both.
        if !causes.iter().flatten().any(|it| it.slows_median) {
            continue;
        }
        let charged =
            [0, 1].map(|row| scales[row] * causes[row].and_then(|it| it.ms).unwrap_or(0.0));
        let ms = take_out(charged, &mut rests[kind.part() as usize]);
        let longest_ms = causes.iter().flatten().map(|it| it.longest_ms()).fold(0.0, f64::max);
        let notable =
            causes.into_iter().flatten().filter(|it| is_notable(it.longest_ms(), longest_ms));
        let peers = notable.flat_map(|it| &it.peers).map(String::as_str);
        blamed.push(((kind, BTreeSet::from_iter(peers)), ms));
        is_any_hidden |= causes.iter().zip(accounts).any(|(cause, account)| {
            cause.is_some_and(|it| is_notable(it.hidden_ms, account.total_ms()))
        });
    }
    blamed.sort_by(|(_, one), (_, other)| (other[0] + other[1]).total_cmp(&(one[0] + one[1])));
    let of_causes = blamed.chunk_by(|_, _| is_any_hidden).map(|group| Term {
        subject: Subject::Causes(group.iter().map(|it| it.0.clone()).collect()),
        ms: [0, 1].map(|row| group.iter().map(|it| it.1[row]).sum()),
    });
    // Beside much time that may be a wait for a processor, the certain waits need no term of their own.
    let [certain, unclear] = [Part::Processor, Part::Unclear].map(|it| it as usize);
    if (0..2).any(|row| is_notable(rests[unclear][row], rests[certain][row])) {
        let waits = std::mem::take(&mut rests[certain]);
        (0..2).for_each(|row| rests[unclear][row] += waits[row]);
    }
    let of_parts = Part::ALL.into_iter().zip(rests);
    let of_parts = of_parts.map(|(part, ms)| Term { subject: Subject::Part(part), ms });
    of_causes.chain(of_parts).filter(|it| it.ms != [0.0; 2]).collect()
}

/// Takes what the rows have `charged` to a cause out of the `rest` of its part, and returns that.
///
/// One row may have spent time on the cause without recognizing it. So the rows differ by no more in the cause than
/// they do in the whole part.
fn take_out(charged: [f64; 2], rest: &mut [f64; 2]) -> [f64; 2] {
    let charged = [0, 1].map(|row| charged[row].min(rest[row]).max(0.0));
    let ms = [(0, 1), (1, 0)]
        .map(|(row, other)| charged[row].min(charged[other] + (rest[row] - rest[other]).max(0.0)));
    *rest = [0, 1].map(|row| rest[row] - ms[row]);
    ms
}
