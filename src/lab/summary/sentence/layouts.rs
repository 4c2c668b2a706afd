//! The sentences on layouts: memory, throughput and what survives a failure.
//!
//! They leave out the time to all copies, which the layout with one copy wins by replicating nothing.

use super::contrast::Contrast;
use super::ranking::{beats, ratio};
use crate::lab::format::{listed, plain, times};
use crate::lab::plan::shape::Scheme;
use crate::lab::summary::criteria::{MEMORY, SURVIVED, THROUGHPUT};
use crate::lab::summary::lists::List;
use crate::lab::summary::row::Row;

pub(super) fn sentences(layouts: &Contrast<'_>, all: &[Row], lists: &[List]) -> String {
    let (rows, first) = (&layouts.rows, layouts.rows[0]);
    let memory = |row: &&Row| {
        let shape = row.shape()?;
        let with = if shape.scheme == Scheme::Both { "with " } else { "" };
        let saving = ratio(MEMORY, first, row)
            .filter(|_| shape.scheme == Scheme::Partitioned && beats(MEMORY, row, first))
            .map_or(String::new(), |it| format!(" ({} less)", times(it)));
        Some(format!("{} {with}{shape}{saving}", MEMORY.figure(row)))
    };
    let mut text =
        format!("the fullest node held {}.", listed(rows.iter().filter_map(memory), "and"));
    // With reads in the load, --rate counts more than the writes.
    if !first.totals.conditions.counts_reads() {
        text += &format!(
            " They served {} writes/s at --rate {} (--peak finds the limit).",
            listed(rows.iter().map(|row| THROUGHPUT.figure(row)), "and"),
            plain(first.totals.rate),
        );
    }
    if let Some(survived) = failures(rows) {
        let twins: Option<Vec<_>> = rows.iter().map(|row| in_other_mode(row, all, lists)).collect();
        let other =
            twins.and_then(|it| Some(format!("; in {} mode {}", it[0].level(), failures(&it)?)));
        text += &format!(" All keys survive {survived} failed nodes{}.", other.unwrap_or_default());
    }
    layouts.scoped(&text)
}

fn failures(rows: &[&Row]) -> Option<String> {
    let counts: Option<Vec<_>> = rows.iter().map(|row| SURVIVED.value(row).map(plain)).collect();
    Some(listed(counts?, "and"))
}

fn in_other_mode<'a>(row: &Row, all: &'a [Row], lists: &[List]) -> Option<&'a Row> {
    all.iter().filter(|it| it.is_strong() != row.is_strong()).find(|other| {
        let lists = lists.iter().filter(|it| **it != List::Mode);
        lists.filter_map(|it| it.value(row).zip(it.value(other))).all(|(one, other)| one == other)
    })
}
