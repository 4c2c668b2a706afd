//! The sentence on one list: its best value against its worst, as a ratio with its price.

use super::claim::Claim;
use super::ranking::{beats, ratio, winners_and_loser};
use crate::lab::format::{listed, multiple, short, times};
use crate::lab::summary::criteria::{MESSAGES, Metric, READER, STALE, TO_ALL, WRITER};
use crate::lab::summary::lists::List;
use crate::lab::summary::row::{Row, split_by};
use crate::lab::summary::sweep::Swept;

/// The most rows that are named as equally good.
const NAMED_MAX: usize = 4;

/// One row for each value of a list, as alike as possible in the other lists.
pub(super) struct Contrast<'a> {
    pub(super) list: List,
    /// At least one.
    pub(super) rows: Vec<&'a Row>,
    pub(super) claim: Claim,
    /// What the rows share in other lists.
    held: Vec<(List, String)>,
    /// The other lists in which they differ.
    differing: Vec<List>,
}

impl<'a> Contrast<'a> {
    pub(super) fn new(list: List, all: &'a [Row], lists: &[List]) -> Option<Self> {
        let rows = Some(list.rows(all)).filter(|it| !it.is_empty())?;
        let (mut held, mut differing) = (Vec::new(), Vec::new());
        for &other in lists.iter().filter(|it| **it != list) {
            // A node's default strategy needs no mention.
            let is_usual = other == List::Strategy
                && other.is_default(all)
                && rows.iter().all(|row| row.summary.eager);
            let values = rows.iter().filter_map(|row| label(other, row, lists));
            match &split_by(values.filter(|_| !is_usual), String::clone)[..] {
                [] => {}
                [(value, _)] => held.push((other, value.clone())),
                _ => differing.push(other),
            }
        }
        Some(Self { list, claim: Claim::of(list, &rows), rows, held, differing })
    }

    pub(super) fn has_refusals(&self) -> bool {
        self.rows.iter().any(|row| row.refused() > 0)
    }

    pub(super) fn contains(&self, row: &Row) -> bool {
        self.rows.iter().any(|it| std::ptr::eq(*it, row))
    }

    pub(super) fn sentence(&self) -> String {
        let Claim { metric, noun, .. } = self.claim;
        let figures = span(metric, &self.rows);
        let all = format!("{} {}", self.preposition(), self.names(&self.rows, "or"));
        self.scoped(&match (&self.rows[..], winners_and_loser(metric, &self.rows)) {
            ([row], _) => format!("{noun} was {} with {}.", metric.text(row), row.variant()),
            (_, Some((winners, loser))) => self.victory(&winners, loser),
            _ if figures == metric.figure(self.rows[0]) => format!("{noun} was {figures} {all}."),
            _ => format!("{noun} had no clear winner: {figures} {all}."),
        })
    }

    /// The default strategies in few words, to follow the sentence on `modes` that has the eager one.
    pub(super) fn rounds_alone(&self, modes: &Self) -> Option<String> {
        let [eager, rounds] = self.rows[..] else { return None };
        let follows = modes.contains(eager)
            && [self, modes].iter().all(|it| it.claim.is_about(TO_ALL) && it.differing.is_empty());
        let factor = ratio(MESSAGES, rounds, eager).filter(|_| follows)?;
        let messages = match beats(MESSAGES, rounds, eager) || beats(MESSAGES, eager, rounds) {
            true => format!(", with {} the messages", multiple(factor)),
            false => String::new(),
        };
        Some(format!("Rounds alone took {}{messages}.", TO_ALL.figure(rounds)))
    }

    /// Makes a sentence of `text`, which begins with where the other lists stand.
    pub(super) fn scoped(&self, text: &str) -> String {
        let (mut parts, mut others) = (Vec::new(), Vec::new());
        for (list, value) in &self.held {
            match list {
                List::Profile => parts.insert(0, format!("on {value}")),
                List::Mode if !self.has_outsiders() => parts.push(format!("in {value} mode")),
                _ => others.push(phrase(*list, value)),
            }
        }
        parts.extend((!others.is_empty()).then(|| format!("with {}", listed(others, "and"))));
        let mut sentence = parts.join(" ") + if parts.is_empty() { "" } else { ", " } + text;
        if let Some(initial) = sentence.get_mut(..1) {
            initial.make_ascii_uppercase();
        }
        sentence
    }

    fn victory(&self, winners: &[&Row], loser: &Row) -> String {
        let Claim { metric, words: [subject, verb, comparative], .. } = self.claim;
        let factor = least(winners, |row| ratio(metric, loser, row));
        let did = match factor.filter(|_| metric.unit != "%") {
            Some(factor) => format!("{verb} {factor} {comparative}"),
            None => format!("{verb} {comparative}"),
        };
        let (with, worst) = (self.preposition(), self.name(loser));
        let claim = match self.list {
            List::Mode if !self.has_outsiders() && self.differing.is_empty() => {
                format!("{} mode {did} than {worst}", self.names(winners, "and"))
            }
            List::Joiner => format!("{} {did} than {worst}", self.name(winners[0])),
            _ => {
                format!("{subject} {did} {with} {} than {with} {worst}", self.names(winners, "or"))
            }
        };
        let expected = |row| (metric.theory)(row).filter(|it| *it > 0.0).map(short);
        let theory = match (winners, expected(winners[0]).zip(expected(loser))) {
            ([_], Some((best, worst))) => format!("; theory {best} and {worst}"),
            _ => String::new(),
        };
        let price = self.price(winners, loser).map_or(String::new(), |it| format!(", but {it}"));
        format!("{claim} ({}{theory}){price}.", against(metric, winners, loser))
    }

    /// What the loser did better than the winners. A condition is not a choice, so it has no price.
    fn price(&self, winners: &[&Row], loser: &Row) -> Option<String> {
        let is_paid = |metric| {
            !self.list.is_condition() && winners.iter().all(|row| beats(metric, loser, row))
        };
        if self.list == List::Mode && is_paid(STALE) {
            let is_always = winners.iter().all(|row| STALE.value(row) == Some(100.0));
            let share = if is_always { String::new() } else { span(STALE, winners) + " of " };
            return Some(share + "reads right after a write were stale");
        }
        let waits = [(WRITER, "writers"), (READER, "readers")].map(|(wait, who)| {
            let slower: Vec<_> =
                winners.iter().copied().filter(|it| beats(wait, loser, it)).collect();
            (self.claim.is_about(STALE) && !slower.is_empty()).then(|| {
                let (names, figures) = (self.names(&slower, "or"), against(wait, &slower, loser));
                format!("{who} waited longer with {names} ({figures})")
            })
        });
        if waits.iter().any(Option::is_some) {
            return Some(listed(waits.into_iter().flatten(), "and"));
        }
        let factor = least(winners, |row| ratio(MESSAGES, row, loser))?;
        let is_load = loser.totals.conditions.joiner.is_none();
        (is_load && is_paid(MESSAGES)).then(|| format!("took {factor} the messages"))
    }

    fn has_outsiders(&self) -> bool {
        self.rows.iter().any(|row| row.totals.conditions.outsider().is_some())
    }

    fn preposition(&self) -> &'static str {
        if self.list == List::Profile { "on" } else { "with" }
    }

    fn name(&self, row: &Row) -> String {
        let lists = std::iter::once(&self.list).chain(&self.differing);
        let parts: Vec<_> = lists.filter_map(|it| Some(phrase(*it, &it.value(row)?))).collect();
        let is_ours = self.has_outsiders() && row.totals.conditions.outsider().is_none();
        let system = if is_ours && self.list == List::Mode { "Quorumor " } else { "" };
        format!("{system}{}", parts.join(" on "))
    }

    fn names(&self, rows: &[&Row], conjunction: &str) -> String {
        let mut names: Vec<_> = rows.iter().map(|row| self.name(row)).collect();
        if names.len() > NAMED_MAX + 1 {
            let more = names.split_off(NAMED_MAX).len();
            names.push(format!("{more} more"));
        }
        listed(names, conjunction)
    }
}

/// A row's value in a list, unless its voters imply it.
pub(super) fn label(list: List, row: &Row, lists: &[List]) -> Option<String> {
    let is_implied = list == List::Number(Swept::Nodes)
        && lists.contains(&List::Voters)
        && row.totals.conditions.voters_wanted == Some(row.summary.nodes);
    list.value(row).filter(|_| !is_implied)
}

fn phrase(list: List, value: &str) -> String {
    match list {
        List::Joiner => format!("a {value}"),
        List::Layout => format!("layout {value}"),
        _ => value.to_owned(),
    }
}

/// The smallest factor among `rows`, if each has one.
fn least(rows: &[&Row], factor: impl Fn(&Row) -> Option<f64>) -> Option<String> {
    let least = rows.iter().try_fold(f64::INFINITY, |least, row| Some(least.min(factor(row)?)))?;
    Some(format!("{}{}", if rows.len() > 1 { "at least " } else { "" }, times(least)))
}

fn against(metric: Metric, winners: &[&Row], loser: &Row) -> String {
    joined(metric, &span(metric, winners), "against", &metric.figure(loser))
}

/// The lowest and the highest figure of `rows`.
fn span(metric: Metric, rows: &[&Row]) -> String {
    let (mut rows, key) = (rows.to_vec(), |row| metric.value(row).unwrap_or(f64::INFINITY));
    rows.sort_by(|one, other| key(*one).total_cmp(&key(*other)));
    let [low, high] = [0, rows.len() - 1].map(|end| metric.figure(rows[end]));
    if low == high { low } else { joined(metric, &low, "to", &high) }
}

/// Two figures that share their unit.
fn joined(metric: Metric, one: &str, word: &str, other: &str) -> String {
    let bare = one.strip_suffix(metric.unit).filter(|_| other.ends_with(metric.unit));
    format!("{} {word} {other}", bare.unwrap_or(one).trim_end())
}
