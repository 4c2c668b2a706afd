//! Words a `Difference`: what both rows pay for, and what the slower one adds.
//!
//! The added amounts are rounded so that they add up to the difference of the times as printed. Those that are small, or
//! that find no room, are summed up as "other parts". Sentences begin in lower case, as those of an answer do.

use std::collections::BTreeSet;

use super::difference::{Difference, Subject, Term};
use crate::lab::format::{listed, places_of, plain, short, times};
use crate::lab::results::explanation::{
    Cause, CauseKind, Explanation, LISTED_SHARE_MIN, Part, is_notable,
};
use crate::lab::results::record::groups_of;
use crate::lab::summary::criteria::{TIME_TO_ALL, TIME_TO_ALL_P99};
use crate::lab::summary::row::Row;
use crate::text::{counted, printable};

/// More peers are counted instead of named.
const NAMES_MAX: usize = 3;

/// The most words of a sentence, and of a list that ends a longer one.
const SENTENCE_WORDS_MAX: usize = 30;
const ENDING_WORDS_MAX: usize = 14;

/// How many terms a sentence may name as paid by both and as added. It takes the first of these that fits.
const TERM_COUNTS: [(usize, usize); 6] = [(2, 3), (1, 3), (1, 2), (1, 1), (0, 2), (0, 1)];

/// A time in ms, and the words that say what it was spent on.
type Amount = (f64, String);

impl Difference<'_> {
    /// Returns the sentence that follows the two times. `slower` is the name of the slower row.
    pub(in crate::lab) fn sentence(&self, slower: &str) -> String {
        let with_counts = |(paid_count, added_count)| match (
            self.is_clear,
            self.paid_by_both(paid_count),
            self.added(added_count),
        ) {
            (false, Some(paid), _) => format!("that is no clear difference: both pay {paid}."),
            (false, None, _) => "that is no clear difference.".to_owned(),
            (true, Some(paid), Some(added)) => format!("both pay {paid}; {slower} adds {added}."),
            (true, None, Some(added)) => format!("{slower} adds {added}."),
            (true, _, None) if self.ms[0] > 0.0 => {
                format!("{slower} took {} as long.", times(self.ms[1] / self.ms[0]))
            }
            (true, _, None) => format!("{slower} took longer."),
        };
        // The two largest differences matter more than what both pay, if they are notable.
        let is_large = |it: &&Term<'_>| is_notable(it.added(), self.ms[1] - self.ms[0]);
        let needed_count = self.terms.iter().filter(is_large).count().min(2);
        let counts = TERM_COUNTS.into_iter().filter(|it| it.0 == 0 || it.1 >= needed_count);
        first_that_fits(counts.map(with_counts), SENTENCE_WORDS_MAX)
    }

    /// Ends a sentence on the slower row with what that adds, if it is clear and known.
    pub(in crate::lab) fn continue_sentence(&self, opening: &str) -> Option<String> {
        let sentences =
            [self.added(2)?, self.added(1)?].map(|it| format!("{opening}, adding {it}."));
        self.is_clear.then(|| first_that_fits(sentences, SENTENCE_WORDS_MAX))
    }

    /// Returns what a term was spent on, without saying by which row.
    pub(in crate::lab) fn title(&self, term: &Term<'_>) -> String {
        match &term.subject {
            Subject::Causes(causes) => name_causes(causes, None),
            Subject::Part(part) => {
                let is_blamed = |it: &Term<'_>| matches!(&it.subject, Subject::Causes(all) if all.iter().any(|it| it.0.part() == *part));
                let suffix = if self.terms.iter().any(is_blamed) { ", otherwise" } else { "" };
                format!("{}{suffix}", part.label())
            }
        }
    }

    /// Lists up to `count` terms that are a notable share of the faster row's time.
    ///
    /// If either row waits long for some peers, it lists only peers. The other parts overlap the wait for those peers, as when a copy
    /// leaves its port while the timer for its resend runs, so removing them would save little.
    fn paid_by_both(&self, count: usize) -> Option<String> {
        let mut terms = Vec::from_iter(self.terms.iter().filter(|it| {
            is_notable(it.paid_by_both(), self.ms[0])
                && !matches!(it.subject, Subject::Part(Part::Unaccounted))
        }));
        let has_peers = |it: &&Term<'_>| matches!(it.subject, Subject::Causes(_));
        let is_long = |it: &Term<'_>| (0..2).any(|row| is_notable(it.ms[row], self.ms[row]));
        if self.terms.iter().filter(has_peers).any(is_long) {
            terms.retain(has_peers);
        }
        terms.sort_by(|one, other| other.paid_by_both().total_cmp(&one.paid_by_both()));
        // The mechanism is that of the faster row. But a transfer's round trips may show in only one row's account.
        let transferring =
            self.rows.into_iter().find(|row| row.account().is_some_and(|it| it.has_transfer));
        let phrases = terms.iter().take(count).map(|term| {
            let is_distance = matches!(term.subject, Subject::Part(Part::Distance));
            let row = transferring.filter(|_| is_distance).unwrap_or(self.rows[0]);
            format!("{} ms {}", short(term.paid_by_both()), purpose(term, row, None))
        });
        Some(listed(phrases, "and")).filter(|it| !it.is_empty())
    }

    /// Lists up to `count` terms in which the rows differ, and the sum of the others. Beside the largest, a term must
    /// exceed the noise.
    fn added(&self, count: usize) -> Option<String> {
        let clear_count = self.terms.iter().filter(|it| it.added() > self.noise_ms).count();
        let amounts = self.terms.iter().map(|term| (term.added(), self.purpose_of_added(term)));
        list_amounts(amounts.collect(), self.ms, count.min(clear_count.max(1)))
    }

    fn purpose_of_added(&self, term: &Term<'_>) -> String {
        let [less, more] =
            if term.added() > 0.0 { self.rows } else { [self.rows[1], self.rows[0]] };
        let more_hops = || {
            let (fewer, most) = (less.account()?, more.account()?);
            let has_same_links = less.profile == more.profile
                && less.runs[0].network_hash == more.runs[0].network_hash;
            (has_same_links && !most.has_transfer).then(|| most.hops.saturating_sub(fewer.hops))
        };
        match (&term.subject, more_hops()) {
            (Subject::Part(Part::Distance), Some(hops @ 1..)) => {
                format!("for {}", counted(hops, "more message"))
            }
            // What one row's mechanism takes beyond the other's is not that mechanism.
            (Subject::Part(Part::Distance), _) => "for distance".to_owned(),
            (Subject::Part(Part::Port), _) => "for waits at ports".to_owned(),
            _ => purpose(term, more, more.explanation()),
        }
    }
}

/// Returns the end of a sentence that has just given the time of `row`. It is empty if the row has no account.
pub(in crate::lab) fn of(row: &Row) -> String {
    let Some(Difference { terms, ms: [ms, _], .. }) = Difference::between(row, row) else {
        return String::new();
    };
    let amounts =
        Vec::from_iter(terms.iter().map(|it| (it.ms[0], purpose(it, row, row.explanation()))));
    let [Some(long), Some(short)] = [2, 1].map(|it| list_amounts(amounts.clone(), [0.0, ms], it))
    else {
        return String::new();
    };
    let list = first_that_fits([long, short], ENDING_WORDS_MAX);
    match list.strip_prefix(&TIME_TO_ALL.formatted(row)).filter(|it| !it.contains(" and ")) {
        Some(purpose) => format!(", all of it{purpose}"),
        None => format!(", of which {list}"),
    }
}

/// Returns a sentence on the causes that no term has: those of the slowest writes, or those of a report that has no
/// amounts for them.
pub(in crate::lab) fn of_other_causes(rows: &[&Row]) -> Option<String> {
    fn unlisted(row: &Row) -> Option<&Cause> {
        row.explanation()?.causes().first().filter(|it| it.ms.is_none())
    }
    let rows = Vec::from_iter(rows.iter().filter_map(|row| Some((*row, unlisted(row)?))));
    let names = name_all(rows.iter().map(|it| it.1));
    let time = |(row, _): &(&Row, _)| match TIME_TO_ALL_P99.value(row).filter(|it| it.is_finite()) {
        Some(ms) => format!("{} ms in {} mode", short(ms), row.mode_name()),
        None => format!("far longer in {} mode", row.mode_name()),
    };
    Some(match rows.first()?.1.slows_median {
        true => format!("the writes were slowed by {names}."),
        false => {
            format!(
                "at p99, writes took {}, mostly for {names}.",
                listed(rows.iter().map(time), "and")
            )
        }
    })
}

/// Names causes, as in "eve's distance and dan's narrow uplink".
pub(in crate::lab) fn name_all<'a>(causes: impl IntoIterator<Item = &'a Cause>) -> String {
    let kinds = groups_of(causes, |one, other| one.kind == other.kind).into_iter().map(|alike| {
        (alike[0].kind, alike.iter().flat_map(|it| &it.peers).map(String::as_str).collect())
    });
    name_causes(&Vec::from_iter(kinds), None)
}

/// Lists amounts that add up to the difference of `totals_ms`, as in "7.0 ms for a and 2.0 ms for b, minus 1.0 ms for
/// other parts". Up to `count` of them keep their words.
///
/// A negative amount never does. The slower row may well pay for the same thing, while it waits for something else.
fn list_amounts(mut amounts: Vec<Amount>, totals_ms: [f64; 2], count: usize) -> Option<String> {
    let places = places_of(totals_ms[1]);
    // Amounts are counted in units of their last digit, and rounded as they are when they are printed.
    let units = |ms: f64| (ms * 10_f64.powi(places as i32)).round();
    let [faster, slower] = totals_ms.map(|it| units(short(it).parse().unwrap_or(it)));
    let whole = slower - faster;
    amounts.iter_mut().for_each(|it| it.0 = units(it.0));
    amounts.retain(|it| it.0 != 0.0);
    amounts.sort_by(|one, other| other.0.total_cmp(&one.0));
    let large_count = amounts.iter().filter(|it| it.0 >= LISTED_SHARE_MIN * whole).count();
    // A single small amount takes no more room than the sum of several.
    let has_others = amounts.len() > count.min(large_count + 1) || amounts.last()?.0 < 0.0;
    if has_others {
        amounts.truncate(count.min(large_count));
    }
    let rest = whole - amounts.iter().map(|it| it.0).sum::<f64>();
    match has_others {
        true => amounts.push((rest, "for other parts".to_owned())),
        false => amounts[0].0 += rest,
    }
    let [added, saved] = [1.0, -1.0].map(|sign| {
        let phrases = amounts.iter().filter(|it| sign * it.0 > 0.0).map(|(units, purpose)| {
            format!("{:.places$} ms {purpose}", units.abs() / 10_f64.powi(places as i32))
        });
        listed(phrases, "and")
    });
    let minus = if saved.is_empty() { "" } else { ", minus " };
    (!added.is_empty()).then(|| format!("{added}{minus}{saved}"))
}

/// Returns the first of `texts` that has at most so many words, or else the last.
fn first_that_fits(texts: impl IntoIterator<Item = String>, words_max: usize) -> String {
    let texts = Vec::from_iter(texts);
    let fitting = texts.iter().find(|it| it.split(' ').count() <= words_max);
    fitting.or(texts.last()).cloned().unwrap_or_default()
}

/// Says what `row` spent a term on, as in "for disk syncs". If no peer differs, that is the mechanism. A peer that
/// was the primary in `roles` is called so.
fn purpose(term: &Term<'_>, row: &Row, roles: Option<&Explanation>) -> String {
    let part = match &term.subject {
        Subject::Causes(causes) => return format!("for {}", name_causes(causes, roles)),
        Subject::Part(part) => *part,
    };
    let mechanism = row.account().map(|it| (it.has_transfer, it.hops, it.copies_in_turn));
    match (part, mechanism.unwrap_or_default()) {
        (Part::Distance, (true, ..)) => "for the round trips of a transfer".to_owned(),
        (Part::Distance, (_, ..=1, _)) => "for the distance of one message".to_owned(),
        (Part::Distance, (_, hops, _)) => format!("for {hops} messages in a row"),
        (Part::Port, (.., copies @ 2..)) => format!("for sending {copies} copies in turn"),
        (Part::Port, _) => "for waits at ports".to_owned(),
        (Part::Round, _) => format!("for the next round (every {} ms)", plain(row.interval_ms)),
        (Part::Batch, _) => "for batching".to_owned(),
        (Part::Processor, _) => "for busy processors".to_owned(),
        (Part::Unclear, _) => "for either distance or busy processors".to_owned(),
        (Part::Resend | Part::Disk, _) => format!("for {}", part.label()),
        (Part::Unaccounted, _) => part.label().to_owned(),
    }
}

fn name_causes(causes: &[(CauseKind, BTreeSet<&str>)], roles: Option<&Explanation>) -> String {
    listed(causes.iter().map(|(kind, peers)| name_cause(*kind, peers, roles)), "and")
}

fn name_cause(kind: CauseKind, peers: &BTreeSet<&str>, roles: Option<&Explanation>) -> String {
    let name = |peer: &&str| {
        let role = match roles {
            Some(run) if run.primary() == Some(peer) => "the primary ",
            Some(run) if run.former_primary.as_deref() == Some(peer) => "the former primary ",
            _ => "",
        };
        format!("{role}{}", printable(peer))
    };
    let (singular, plural) = match kind {
        CauseKind::Disk => ("slow disk", "slow disks of"),
        CauseKind::Sending => ("narrow uplink", "narrow uplinks of"),
        CauseKind::Receiving => ("narrow downlink", "narrow downlinks of"),
        CauseKind::Distance => ("distance", "distance of"),
        CauseKind::Link if peers.len() == 2 => ("long link", "long link between"),
        CauseKind::Link => ("long link", "long links among"),
        CauseKind::Loss => ("lost packets", "lost packets of"),
        CauseKind::Processor => ("busy processor", "busy processors of"),
    };
    match (peers.first(), peers.len()) {
        (None, _) => singular.to_owned(),
        (Some(peer), 1) => format!("{}'s {singular}", name(peer)),
        (_, ..=NAMES_MAX) => format!("the {plural} {}", listed(peers.iter().map(name), "and")),
        (Some(peer), count) => format!("the {plural} {} and {} other peers", name(peer), count - 1),
    }
}
