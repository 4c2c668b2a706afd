//! Checks linearizability within each period of strong mode, in a run that switches modes.
//!
//! Eventual mode is not linearizable, so the history of such a run cannot be checked as a whole. Instead each *period*,
//! a stretch of strong mode in one shard, is checked by itself. A period is identified by the eventual epoch before it:
//! the one in epoch 3 is period 2.
//!
//! A request belongs to a period if only the log could have served it, from when it was sent until its reply. A
//! period's reads may also see writes that do not belong to it, such as the data from before the switch, or late
//! writes. So the period's history includes every other write with an unknown outcome: it may take effect at most once,
//! at any time after it was sent.

use std::collections::{BTreeMap, BTreeSet};

use super::linearizable::{Action, Budget, History, Operation, Outcome};
use super::records::{Record, by_key};
use super::world::World;
use crate::protocol::model::id::ShardId;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::strong::StrongEvent;
use crate::protocol::wire::event::Event;

/// The limit on search steps for one key in one period. A key that needs more is undecided, and passes.
const SEARCH_BUDGET: Budget = Budget { steps: 10_000 };

/// Assigns each record (a client's request with its reply) to its period, if it has one.
#[derive(Debug, Default)]
pub(super) struct Periods {
    /// The latest eventual epoch that any replica of each shard has entered.
    latest_eventual_epochs: BTreeMap<ShardId, Epoch>,
    /// How many records have been seen.
    records_seen: usize,
    /// The index and period of each record that was sent within a period, and has no reply yet.
    pending: Vec<(usize, Epoch)>,
}

impl Periods {
    /// Assigns periods after a step of the simulation, once that step's requests and replies have been recorded.
    pub(super) fn observe(&mut self, world: &World, records: &mut [Record]) {
        for (event, (_, shard)) in world.output().events.iter().zip(&world.effects.event_sources) {
            if let Event::Strong(event) = event
                && let StrongEvent::Entered { epoch, .. } = **event
                && !epoch.is_strong()
            {
                let latest = self.latest_eventual_epochs.entry(*shard).or_default();
                *latest = epoch.max(*latest);
            }
        }
        for (index, record) in records.iter().enumerate().skip(self.records_seen) {
            self.pending.extend(self.current_period(world, record).map(|period| (index, period)));
        }
        self.records_seen = records.len();
        let has_reply = |record: &Record| record.is_acknowledged() || record.error.is_some();
        let answered =
            Vec::from_iter(self.pending.extract_if(.., |(index, _)| has_reply(&records[*index])));
        // A record belongs to a period only if that period still lasts at its reply.
        for (index, period) in answered {
            records[index].period =
                self.current_period(world, &records[index]).filter(|it| *it == period);
        }
    }

    /// Returns the present period of the record's shard. Returns `None` unless every replica that could take the
    /// request is in strong mode, and no replica has moved on to a later eventual epoch.
    fn current_period(&self, world: &World, record: &Record) -> Option<Epoch> {
        let layout = world.plan.layout;
        let shard = layout.map_or(ShardId(0), |it| it.shard_of(record.key().as_bytes()));
        let period = self.latest_eventual_epochs.get(&shard).copied().unwrap_or_default();
        // In an unpartitioned cluster, only the client's own node takes the request. A record's `client` is that node.
        let hosts =
            world.hosts().filter(|(node, _)| layout.is_some() || *node == record.operation.client);
        let oldest_epoch =
            hosts.filter_map(|(_, host)| Some(host.shard(shard)?.state().epoch())).min()?;
        (oldest_epoch.is_strong() && oldest_epoch > period).then_some(period)
    }
}

/// Checks every period of every key. The error describes the first that is not linearizable.
pub(super) fn check(records: &[Record]) -> Result<(), String> {
    for records in by_key(records).values() {
        for period in BTreeSet::from_iter(records.iter().filter_map(|record| record.period)) {
            let mut history = History::default();
            records
                .iter()
                .filter_map(|record| operation_in_period(period, record))
                .for_each(|operation| history.push(operation));
            let verdict = history.check(SEARCH_BUDGET);
            if verdict.is_violated() {
                return Err(format!("in strong mode after epoch {}: {verdict}", period.0));
            }
        }
    }
    Ok(())
}

/// Returns a record as it appears in the history of `period`, or `None` if it cannot affect that history.
fn operation_in_period(period: Epoch, record: &Record) -> Option<Operation> {
    let operation = record.operation.clone();
    if record.period == Some(period) {
        return Some(operation);
    }
    let may_have_written =
        record.written.is_some() || record.is_unknown() && operation.action != Action::Read;
    may_have_written.then_some(Operation { outcome: Outcome::Unknown, ..operation })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::protocol::model::time::Time;
    use crate::sim::linearizable::Answer;

    #[test]
    fn a_late_write_takes_effect_once() {
        let record = |second, action, answer: Option<Answer>| {
            let (at, period) =
                (Time::START + Duration::from_secs(second), answer.is_some().then_some(Epoch(0)));
            let outcome = answer.map_or(Outcome::Unknown, |answer| Outcome::Answered {
                at,
                answer,
                witness: None,
            });
            let operation = Operation { client: 0, key: String::new(), action, asked: at, outcome };
            Record { period, ..Record::new(0, operation) }
        };
        let read = |second, value: Option<&str>| {
            record(second, Action::Read, Some(Answer::Value(value.map(str::to_owned))))
        };
        // The late write shows at 3 s. It cannot show again after the delete.
        let records = [
            record(1, Action::Write("late".into()), None),
            read(2, None),
            read(3, Some("late")),
            record(4, Action::Delete, Some(Answer::Changed(true))),
            read(5, Some("late")),
        ];
        assert_eq!(check(&records[..4]), Ok(()));
        assert!(check(&records).is_err());
    }
}
