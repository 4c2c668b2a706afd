//! The answers of comparisons with `--read-at` or `--workload`: what a read costs, and what an append sends.

use bytesize::ByteSize;

use crate::lab::format::{listed, times};
use crate::lab::plan::mix::{APPENDED, Mix};
use crate::lab::summary::criteria::{BYTES, OPERATION_MESSAGES, READER, STALE};
use crate::lab::summary::lists::List;
use crate::lab::summary::row::Row;
use crate::text::{counted, printable};

/// `None` for any other comparison.
pub(in crate::lab) fn answer(all: &[Row]) -> Option<String> {
    let those = |keeps: fn(&&Row) -> bool| Vec::from_iter(all.iter().filter(keeps).cloned());
    let lists = List::among(all);
    let sentences = [
        reads(&those(|row| row.totals.conditions.counts_reads()), &lists),
        appends(&those(|row| row.totals.conditions.workload == Some(Mix::Append)), &lists),
    ];
    sentences.into_iter().flatten().reduce(|all, next| format!("{all} {next}"))
}

/// The size of a run's load, if it has more than `SET`s.
pub(in crate::lab) fn load(rows: &[Row]) -> Option<String> {
    let row = rows.iter().find(|row| row.totals.conditions.workload.is_some())?;
    Some(counted(row.runs[0].operations(), "operation"))
}

/// Compares the places of reads, or else the modes, or else the workloads.
fn reads(all: &[Row], lists: &[List]) -> Option<String> {
    let varied = List::among(all);
    let list =
        [List::ReadAt, List::Mode, List::Workload].into_iter().find(|it| varied.contains(it));
    let list = list.unwrap_or(List::Mode);
    let rows = list.rows(all);
    let setting = setting(&rows, list, lists)?;
    let name = |row: &Row| name(list, row);
    let waits = rows.iter().map(|row| match (READER.of)(row).median {
        Some(_) => format!("{} {}{}", READER.figure(row), name(row), row.mark()),
        None => format!("without an answer {}", name(row)),
    });
    let has_writes = rows.iter().any(|row| row.summary.samples > 0);
    let included = if has_writes { "writes" } else { "idle traffic" };
    let stale = rows.iter().filter(|row| STALE.value(row) > Some(0.0));
    let stale: Vec<_> = stale.map(|row| format!("{} ({})", name(row), STALE.figure(row))).collect();
    let stale = match stale.len() {
        0 if !has_writes || rows.iter().all(|row| STALE.value(row).is_none()) => String::new(),
        0 => " No read was stale.".to_owned(),
        count if count < rows.len() => format!(" Reads were stale only {}.", listed(stale, "and")),
        _ => format!(" Reads were stale {}.", listed(stale, "and")),
    };
    let messages = listed(rows.iter().map(|row| OPERATION_MESSAGES.figure(row)), "and");
    Some(format!(
        "{setting}, a read waited {}, with {messages} messages per operation ({included} included).{stale}{}",
        listed(waits, "and"),
        mixes(all, list, rows.last()?).unwrap_or_default()
    ))
}

/// Compares the workloads at the value that `like` has in another list.
fn mixes(all: &[Row], list: List, like: &Row) -> Option<String> {
    let value = list.value(like);
    let alike = Vec::from_iter(all.iter().filter(|row| list.value(row) == value).cloned());
    let rows = Some(List::Workload.rows(&alike)).filter(|it| it.len() > 1)?;
    let cost = |row: &&Row| {
        format!("{} {}{}", OPERATION_MESSAGES.figure(row), name(List::Workload, row), row.mark())
    };
    let costs = listed(rows.iter().map(cost), "and");
    Some(format!(" Reading {}, messages per operation were {costs}.", name(list, like)))
}

fn appends(all: &[Row], lists: &[List]) -> Option<String> {
    let mut rows = List::Mode.rows(all);
    rows.retain(|row| BYTES.value(row).is_some());
    let setting = setting(&rows, List::Mode, lists)?;
    let sent = rows
        .iter()
        .map(|row| format!("{} {}{}", BYTES.figure(row), name(List::Mode, row), row.mark()));
    Some(format!(
        "{setting}, appending {} bytes to {} sent {}.{}",
        APPENDED.len(),
        ByteSize(rows[0].runs[0].result.value_bytes as u64).display().si(),
        listed(sent, "and"),
        cheaper(&rows).unwrap_or_default()
    ))
}

/// Compares the two ways to replicate, if both did all the work.
fn cheaper(rows: &[&Row]) -> Option<String> {
    let bytes = |is_strong| {
        let row = rows.iter().find(|row| row.is_strong() == is_strong && row.totals.complete)?;
        Some((BYTES.of)(row)).filter(|it| it.min > Some(0.0))
    };
    let (data, operation) = (bytes(false)?, bytes(true)?);
    let has_non_voters = |row: &&Row| {
        let replicas = row.shape().map_or(row.summary.nodes, |it| it.replicas);
        row.totals.measures.voters.is_some_and(|voters| voters < replicas)
    };
    if rows.iter().any(has_non_voters) {
        return Some(" Only voters get the operation; non-voters get the data.".to_owned());
    }
    let (more, less, ratio) = match data.median? / operation.median? {
        ratio if operation.max < data.min => ("data", "operation", ratio),
        ratio if data.max < operation.min => ("operation", "data", 1.0 / ratio),
        _ => return Some(" The ranges of their runs overlap.".to_owned()),
    };
    Some(format!(" Replicating the {more} took {} the bytes of the {less}.", times(ratio)))
}

/// A row's value in a list, with its preposition.
fn name(list: List, row: &Row) -> String {
    let conditions = &row.totals.conditions;
    match (list, conditions.read_at) {
        (List::ReadAt, Some(place)) => place.phrase().to_owned(),
        (List::Mode, _) if conditions.guarantee.is_none() => format!("in {} mode", row.level()),
        _ => format!("with {}", list.value(row).unwrap_or_default()),
    }
}

/// The profile of `rows`, and their values in the lists other than the `compared` one.
fn setting(rows: &[&Row], compared: List, lists: &[List]) -> Option<String> {
    let profile = printable(&rows.first()?.summary.profile);
    let others = lists.iter().filter(|it| ![compared, List::Profile].contains(it));
    let held: Vec<_> = others.filter_map(|it| rows.iter().find_map(|row| it.value(row))).collect();
    Some(match held.is_empty() {
        true => format!("On {profile}"),
        false => format!("On {profile} ({})", held.join(", ")),
    })
}
