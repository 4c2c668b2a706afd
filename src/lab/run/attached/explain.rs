//! Gathers the evidence for an attached run's `Explanation`: pings, and a trace of each node.

use std::time::Duration;

use super::clock::Offset;
use super::run::Runner;
use super::session::ByPeer;
use super::watch::Control;
use super::{AttachError, MemberRpc};
use crate::lab::results::explanation::{
    Evidence, Explanation, FollowingRead, PeerNotes, RoundTrips,
};
use crate::lab::run::explain::{Pings, trace_time};
use crate::protocol::shard::narration::recording::TRACED_NOTES_MAX;
use crate::server::rpc::probe::{Command, Outcome, Step, VALUE_HEAD_BYTES};

impl<R: MemberRpc> Runner<'_, R> {
    /// Pings the idle links, and then makes the peers take notes.
    pub(super) async fn begin_observing(&self) -> Result<RoundTrips, AttachError> {
        let (session, ids, live) = (self.session, self.session.ids(), self.session.live_peers());
        let mut round_trips = RoundTrips::new();
        let ping = |peer| {
            let Pings { peers, count, pause } = Pings::of(peer, &live);
            Command::Ping { peers: peers.iter().map(|it| ids[*it]).collect(), count, pause }
        };
        for (peer, (outcome, _)) in session.request_all(ping).await? {
            if let Outcome::Echoes(echoes) = outcome {
                round_trips.extend(Pings::of(peer, &live).round_trips(peer, echoes));
            }
        }
        session.request_all(|_| Command::Trace(trace_time(self.point))).await?;
        Ok(round_trips)
    }

    /// Collects the notes of a phase that began at `start` on the coordinator's clock. The offsets were measured before
    /// and after it.
    pub(super) async fn finish_observing(
        &self,
        start: Duration,
        [before, after]: [&ByPeer<Offset>; 2],
    ) -> Result<Vec<PeerNotes>, AttachError> {
        let (live, ids, names) =
            (self.session.live_peers(), self.session.ids(), self.session.names());
        let mut outcomes =
            self.request_in_batches(&live, TRACED_NOTES_MAX, |_| Command::Notes).await?;
        let notes = live.into_iter().filter_map(|peer| {
            let timeline = match outcomes.remove(&peer) {
                Some(Outcome::Notes(timeline)) => timeline,
                _ => None,
            };
            let (before, after) = (before.get(&peer)?, after.get(&peer)?);
            let convert = |at| before.to_coordinator(*after, at).saturating_sub(start);
            Some(PeerNotes::new((peer, &names[peer], ids[peer]), timeline, convert))
        });
        Ok(notes.collect())
    }

    /// Explains the timed writes, and then records reads for the picture. A writer cannot signal its reply faster than its
    /// write travels, so each read has a planned time.
    pub(super) async fn explain(
        &self,
        mut evidence: Evidence<'_>,
        offsets: &mut ByPeer<Offset>,
    ) -> Result<Option<Explanation>, AttachError> {
        let Some(mut explanation) = Explanation::of(&evidence) else { return Ok(None) };
        let pairs = explanation.plan_pairs(&evidence);
        if pairs.is_empty() {
            return Ok(Some(explanation));
        }
        let mut steps = Vec::from_iter(pairs.iter().enumerate().flat_map(|(write, pair)| {
            let step = Step { write, at: pair.at, key: pair.key, is_read: false, is_local: false };
            let read = Step { at: pair.at + pair.read_after, is_read: true, ..step };
            [(pair.writer, step), (pair.reader, read)]
        }));
        steps.sort_by_key(|(_, step)| step.at);
        self.session.request_all(|_| Command::Trace(trace_time(self.point))).await?;
        let (before, value_bytes) = (offsets.clone(), self.point.value_bytes.max(VALUE_HEAD_BYTES));
        let phase = self.run_phase(&steps, value_bytes, offsets, &Control::default()).await?;
        evidence.peers = self.finish_observing(phase.start, [&before, offsets]).await?;
        let acks = Vec::from_iter(phase.records.values().flat_map(|it| &it.acked));
        let reads = phase.reads.iter().flat_map(|(peer, all)| all.iter().map(|it| (*peer, *it)));
        let reads = Vec::from_iter(reads.filter_map(|(reader, read)| {
            let (_, stamp, _) = **acks.iter().find(|(write, ..)| *write == read.write)?;
            let is_stale = read.found != Some(read.write);
            Some(FollowingRead { stamp, reader, began: read.began, ended: read.ended, is_stale })
        }));
        explanation.add_reads(&evidence, &reads);
        Ok(Some(explanation))
    }
}
