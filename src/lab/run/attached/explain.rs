//! Gathers the evidence for an attached run's `Explanation`, as `run::explain` plans it.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::run::{Load, Runner};
use super::{AttachError, MemberRpc};
use crate::lab::results::explanation::{Evidence, Explanation, PeerNotes};
use crate::lab::results::result::RunResult;
use crate::lab::run::explain::{Pings, Schedule};
use crate::protocol::model::level::LEVEL_29;
use crate::protocol::shard::narration::recording::{HISTORY, NOTES_MAX};
use crate::server::rpc::probe::{Command, Outcome, Step};

impl<R: MemberRpc> Runner<'_, R> {
    pub(super) async fn explain(
        &self,
        run: &RunResult,
        load: &Load,
        first_primary: Option<usize>,
    ) -> Result<Explanation, AttachError> {
        let (session, ids) = (self.session, self.session.ids());
        let live = session.live_peers();
        let writers = [0, 1].map(|index| live[index % live.len()]);
        let (notes, clock_error) = match Schedule::new(run, self.layout.is_some(), writers) {
            Some(schedule) if session.wire_level >= LEVEL_29 => self.record(&schedule).await?,
            _ => Default::default(),
        };
        let ping = |peer| {
            let Pings { peers, count, pause } = Pings::of(peer, &live);
            Command::Ping { peers: peers.iter().map(|it| ids[*it]).collect(), count, pause }
        };
        let mut paths = Vec::new();
        for (peer, (outcome, _)) in session.request_all(ping).await? {
            if let Outcome::Echoes(echoes) = outcome {
                paths.extend(Pings::of(peer, &live).paths(peer, echoes));
            }
        }
        Ok(Explanation::of(&Evidence {
            names: &session.names(),
            history: &load.history,
            relies_on_rounds: run.relies_on_rounds(),
            first_primary: first_primary.filter(|_| self.layout.is_none()),
            notes,
            clock_error,
            paths,
        }))
    }

    /// Runs the scheduled writes as a phase. Returns each peer's notes, and the error of their clocks.
    async fn record(&self, schedule: &Schedule) -> Result<(Vec<PeerNotes>, Duration), AttachError> {
        let (session, config) = (self.session, &self.point.config);
        // These writes use the keys of the read phase.
        let steps =
            Vec::from_iter(schedule.writes.iter().enumerate().map(|(write, &(at, peer))| {
                (
                    peer,
                    Step { write, at, key: config.keys + write, is_read: false, is_local: false },
                )
            }));
        let mut offsets = session.measure_clock_offsets().await?;
        session.request_all(|_| Command::Record(HISTORY)).await?;
        let never = AtomicBool::new(false);
        let phase = self.run_phase(&steps, config.value_bytes, &mut offsets, &never).await?;
        let (live, ids) = (session.live_peers(), session.ids());
        let outcomes = self.request_in_batches(&live, NOTES_MAX, |_| Command::Notes).await?;
        let notes = outcomes.into_iter().filter_map(|(number, outcome)| {
            let Outcome::Notes(timeline) = outcome else { return None };
            let offset_ms = 1e3 * offsets.get(&number)?.estimate();
            Some(PeerNotes { number, id: ids[number], timeline: timeline?, offset_ms })
        });
        Ok((notes.collect(), phase.clock_error))
    }
}
