//! `compare --attach`: measures a cluster that is already running.
//!
//! This process talks to one member, the *coordinator*, which forwards its commands to the others and provides the
//! reference clock. The *peers* are all members that answer, the coordinator included. They issue the load themselves,
//! on *probe keys* that exist only for the measurement; `server::measure` is their side.
//!
//! The comparison opens a *session* at each peer, with a lease. When the session is closed or its lease expires, the
//! peer deletes the probe keys and restores its settings and the cluster's mode.
//!
//! A *point* is one combination of the compared parameters, and is measured in one or more *runs*. Its `config` is the
//! workload, and its `configuration` the mode, gossip strategy and cluster size. The points in the cluster's current
//! mode come first, so the cluster switches modes at most once, and then back at the end. The coordinator refuses
//! to take a cluster with clients out of strong mode (`server::measure::clients`).

mod capacity;
mod clock;
mod disks;
mod explain;
mod guide;
mod history;
mod outage;
mod run;
mod session;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use futures_lite::future;

use crate::lab::format::listed;
use crate::lab::plan::config::{
    CompareConfig, Consistency, GossipMethod, Links, Spreading, fill_if_empty,
};
use crate::lab::plan::point::{ATTACHED_PROFILE_NAME, Point};
use crate::lab::results::measures::count_writers_in_cut;
use crate::lab::results::note::Note;
use crate::lab::results::note::NoteKind::{Background, Failure, Warning};
use crate::lab::results::run::{Measurements, Run};
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::profile::Profile;
use crate::server::rpc::member::{self, CommandOutput, Snapshot};
use crate::server::rpc::probe::{
    Command, Description, LEASE, OPERATIONS_MAX, SessionTerms, Structure, VALUES_BYTES_MAX,
    Variation,
};
use crate::server::rpc::{Request, Response, Responses};
use capacity::Capacities;
use disks::Disks;
use history::HISTORY_KEYS;
use outage::CUT_PERIOD;
use run::{READ_KEYS, Runner};
use session::{COORDINATOR, Session};
use watch::{Control, DropoutMonitor};

/// The most writes and keys of a run. It is half of a node's limit, to leave room for writes of the previous run that
/// arrive late.
const WRITES_MAX: usize = OPERATIONS_MAX / 2;

const CUT_WARNING: &str = "All nodes have --allow-faults, so this command cuts their links itself. Meanwhile your clients' \
    writes may be refused or discarded, and votes may move.";

const LATER_CLIENTS_WARNING: &str = "The cluster has no clients now. One that connects while eventual mode is measured \
    can read stale values and lose updates.";

/// Calls the members of a cluster through the coordinator's `Node::call_all`.
pub(crate) trait MemberRpc {
    /// Sends each request to its member, and returns the responses in the same order.
    async fn call_all(&self, requests: Vec<(NodeId, Request)>) -> Result<Responses, AttachError>;

    /// Returns a snapshot of each member's state, or `None` for a member that does not answer.
    async fn snapshots(&self, nodes: &[NodeId]) -> Result<Vec<Option<Snapshot>>, AttachError> {
        let requests =
            nodes.iter().map(|node| (*node, Request::Cluster(member::Command::Snapshot)));
        let responses = self.call_all(requests.collect()).await?.each.into_iter();
        Ok(Vec::from_iter(responses.map(|response| match response?.0 {
            Response::Cluster(Ok(CommandOutput::MeasuredSnapshot(snapshot, _))) => Some(*snapshot),
            _ => None,
        })))
    }
}

/// Why an attached comparison is incomplete.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AttachError {
    #[error(
        "--attach takes at most {WRITES_MAX} --writes and --keys, and {} MiB of values in a run or in its keys: \
         lower --writes, --runs, --keys or --values",
        VALUES_BYTES_MAX >> 20
    )]
    TooLarge,
    #[error("{0}")]
    Unreachable(String),
    #[error("{0}")]
    Refused(String),
    #[error("the mode was switched during a run, so that run was discarded")]
    ModeChanged,
    #[error(
        "strong mode does not gossip its writes: add --consistency eventual, which switches the cluster and back"
    )]
    NoGossip,
    #[error(
        "no peer dropped out: unplug or stop one for at least 3 s, or raise --writes for more time"
    )]
    NoFailure,
    #[error(
        "the records of {0} are missing: leave each machine running, and plug it in again within 60 s"
    )]
    MissingRecords(String),
    #[error("interrupted")]
    Interrupted,
    #[error(
        "the cluster is not restored yet, and its nodes keep trying: start or reconnect the members that \
         `quorumor members` shows as down, then check `quorumor mode`"
    )]
    NotRestored,
}

/// What a comparison reports while it runs.
pub(crate) enum Update<'a> {
    /// Something that the operator should know now.
    Notice(&'a str),
    /// A run of `point` begins. `total` is the number of runs in the whole comparison.
    Run { point: &'a Point, total: usize },
}

/// A comparison on a running cluster.
pub(crate) struct Attached<'a> {
    pub(crate) coordinator: NodeId,
    /// Whether the coordinator runs on this machine, and so stays reachable without a network.
    pub(crate) is_local: bool,
    /// The workload, and the parameters to vary. For an empty list, the cluster keeps its own setting.
    pub(crate) config: &'a CompareConfig,
    /// Receives the progress updates.
    pub(crate) on_update: &'a (dyn Fn(Update<'_>) + Sync),
}

impl Attached<'_> {
    /// Measures until done or `stop` completes, then restores the cluster. Finished runs stay in `measurements`
    /// after an error.
    pub(crate) async fn measure(
        &self,
        rpc: &impl MemberRpc,
        stop: impl Future<Output = ()>,
        measurements: &mut Measurements,
    ) -> Result<(), AttachError> {
        let CompareConfig { writes, keys, runs, value_bytes, .. } = *self.config;
        // Limit the bytes of one run's `writes`, and also those of the values that the probe keys store after all runs.
        let stored_values = keys.min(writes.saturating_mul(runs));
        let total_value_bytes = writes.max(stored_values).saturating_mul(value_bytes);
        if writes.max(keys) > WRITES_MAX || total_value_bytes > VALUES_BYTES_MAX {
            return Err(AttachError::TooLarge);
        }
        let mut stop = std::pin::pin!(stop);
        let inspect_cluster = Box::pin(self.inspect_cluster(rpc, measurements));
        let (session, cluster) = future::or(fail_on_stop(&mut stop), inspect_cluster).await?;
        let runs = Box::pin(self.run_all(&session, &cluster, measurements));
        let result = future::or(fail_on_stop(stop), future::or(runs, session.keep_alive())).await;
        measurements.notes.extend(session.dropout_notes());
        let close_result = session.close().await;
        match &close_result {
            Ok(silent) if matches!(result, Ok(()) | Err(AttachError::Interrupted)) => {
                self.report_restoring(&session, &cluster, silent);
            }
            // The caller reports `NotRestored`. After any other error, the nodes may not have got the request to close.
            Ok(_) | Err(AttachError::NotRestored) => {}
            Err(_) => {
                let outage = if self.config.cuts_network || self.config.failing_node_has_clients {
                    " Those that have lost this member wait until the run's planned end."
                } else {
                    ""
                };
                let text = format!(
                    "The nodes undo the comparison when their lease ends, in {LEASE:?}.{outage}"
                );
                self.announce(Warning.note(text), measurements);
            }
        }
        // If both failed, the unrestored cluster is the error to return, and the other error becomes a note.
        if let (Err(error), Err(AttachError::NotRestored)) = (&result, &close_result) {
            self.announce(Failure.note(format!("Stopped early: {error}.")), measurements);
            return Err(AttachError::NotRestored);
        }
        result.and(close_result.map(drop))
    }

    /// Says whether the settings that the comparison has changed are back. The `silent` peers did not hear of its end.
    fn report_restoring<R: MemberRpc>(
        &self,
        session: &Session<'_, R>,
        cluster: &Description,
        silent: &[usize],
    ) {
        // `config.methods` are the values of `--strategies`.
        let changes_settings = self.switches_mode(cluster)
            || !self.config.methods.is_empty()
            || self.config.varies_gossip();
        let (mode, names) = (cluster.mode, session.names());
        let silent = listed(silent.iter().map(|peer| names[*peer].clone()), "and");
        if changes_settings && silent.is_empty() {
            self.notify(&format!("Restored {mode} mode and each node's strategy."));
        } else if changes_settings {
            self.notify(&format!(
                "Not restored yet: {silent}. Once reconnected or started, each joins the others in {mode} mode, \
                 with its own strategy."
            ));
        }
    }

    /// Finds the peers, and checks that the comparison can run on them, without changing anything. Returns the session,
    /// which is not open yet, and the coordinator's description of the cluster.
    async fn inspect_cluster<'r, R: MemberRpc>(
        &self,
        rpc: &'r R,
        measurements: &mut Measurements,
    ) -> Result<(Session<'r, R>, Description), AttachError> {
        let mut session = Session::discover(rpc, self.coordinator).await?;
        let mut descriptions = session.await_ready().await?;
        // A mode switch leaves absent members out, so first give them time to return.
        if !session.absent().is_empty()
            && descriptions.get(&COORDINATOR).is_some_and(|cluster| self.switches_mode(cluster))
        {
            self.notify("Waiting a few seconds for the members that do not answer.");
            session = session.await_absent().await?;
            descriptions = session.await_ready().await?;
        }
        let Some(cluster) = descriptions.remove(&COORDINATOR).filter(|_| !descriptions.is_empty())
        else {
            let message = "the node reaches no peer: start another and check `quorumor members`";
            return Err(AttachError::Refused(message.to_owned()));
        };
        self.check_shards(&cluster, measurements)?;
        self.check_experiment(&session, &cluster)?;
        // The coordinator checks again when it switches. This check spares the user the runs until then.
        if cluster.mode == Mode::Strong && self.switches_mode(&cluster) {
            session.request(&[COORDINATOR], |_| Command::CheckClients).await?;
            self.notify(LATER_CLIENTS_WARNING);
        }
        self.check_absent(&session, &cluster, measurements)?;

        // The report shows the coordinator's gossip settings, so note the peers that have others.
        let names = session.names();
        let gossip_settings = |peer: &Description| (peer.spreading, peer.interval, peer.fanout);
        descriptions.retain(|_, other| gossip_settings(other) != gossip_settings(&cluster));
        if !descriptions.is_empty() {
            let differing_names: Vec<_> =
                descriptions.keys().map(|peer| names[*peer].as_str()).collect();
            let (coordinator, differing_names) = (&names[COORDINATOR], differing_names.join(", "));
            measurements.notes.push(Warning.note(format!(
                "Gossip settings are shown for {coordinator} and differ at {differing_names}."
            )));
        }
        Ok((session, cluster))
    }

    /// In a partitioned cluster, refuses to measure if a shard has too few live replicas, and notes the layout.
    fn check_shards(
        &self,
        cluster: &Description,
        measurements: &mut Measurements,
    ) -> Result<(), AttachError> {
        let Structure { layout, fewest_replicas, .. } = cluster.structure.unwrap_or_default();
        if let Some(((shards, replicas), live)) = layout.zip(fewest_replicas) {
            let needs_majority = cluster.mode == Mode::Strong || self.switches_mode(cluster);
            if live == 0 || (needs_majority && 2 * live <= replicas) {
                return Err(AttachError::Refused(format!(
                    "a shard has only {live} of {replicas} replicas up: start the nodes that `quorumor shards` \
                     shows as down. Nothing was changed"
                )));
            }
            measurements.notes.push(Background.note(format!(
                "The cluster is partitioned with --shards {shards} --replicas {replicas}. A write has reached \
                 all when every live replica of its shard holds it."
            )));
        }
        Ok(())
    }

    /// Refuses an experiment that the flags or the cluster's mode or layout rule out.
    fn check_experiment<R: MemberRpc>(
        &self,
        session: &Session<'_, R>,
        cluster: &Description,
    ) -> Result<(), AttachError> {
        let Structure { layout, fewest_replicas, .. } = cluster.structure.unwrap_or_default();
        let refuse = |message: &str| Err(AttachError::Refused(message.to_owned()));
        if self.config.cuts_network && self.config.runs > 1 {
            return refuse("one cut shows one run: leave out --runs");
        } else if self.config.failing_node_has_clients {
            if self.points(cluster, session.names().len()).len() * self.config.runs > 1 {
                return refuse(
                    "one failure shows one run: give each flag a single value, and leave out --runs",
                );
            } else if layout.and(fewest_replicas) == Some(1) {
                return refuse(
                    "a shard has only one replica up, so no other could take over: see `quorumor shards`",
                );
            } else if cluster.mode == Mode::Strong && self.switches_mode(cluster) {
                return refuse(
                    "strong mode could not be restored while a machine is down: run `quorumor mode eventual` first",
                );
            }
        }
        if self.config.needs_gossip && cluster.mode == Mode::Strong && !self.switches_mode(cluster)
        {
            return Err(AttachError::NoGossip);
        }
        Ok(())
    }

    /// Reports the unreachable members. If the comparison switches modes, fails unless they are a minority.
    fn check_absent<R: MemberRpc>(
        &self,
        session: &Session<'_, R>,
        cluster: &Description,
        measurements: &mut Measurements,
    ) -> Result<(), AttachError> {
        let absent: Vec<_> = session.absent().iter().map(|(_, name)| name.as_str()).collect();
        let (names, count) = (absent.join(", "), absent.len());
        let members = count + session.names().len();
        if count == 0 {
            return Ok(());
        } else if self.switches_mode(cluster) && 2 * count >= members {
            return Err(AttachError::Refused(format!(
                "cannot reach {names} ({count} of {members} members), and switching modes needs a \
                 majority: start them, or leave out --consistency. Nothing was changed"
            )));
        }
        self.announce(
            Warning.note(format!("Unreachable and not measured: {names}.")),
            measurements,
        );
        if self.switches_mode(cluster) {
            let sentence = format!(
                "The switch to strong mode leaves out {names} ({count} of {members} members). \
                 Writes that only they hold merge when they return, and lose any conflict with a \
                 strong write."
            );
            self.announce(Background.note(sentence), measurements);
        }
        Ok(())
    }

    /// Opens the session and performs all runs of all points, switching the cluster's mode and strategy as needed.
    async fn run_all<R: MemberRpc>(
        &self,
        session: &Session<'_, R>,
        cluster: &Description,
        measurements: &mut Measurements,
    ) -> Result<(), AttachError> {
        let (mut mode, mut epoch) = (cluster.mode, cluster.epoch);
        let mut points = self.points(cluster, session.names().len());
        let capacities = Capacities::read(session).await?;
        capacities.check(self.config, points.iter().any(Point::is_strong), &session.names())?;
        let makes_cut = self.config.cuts_network && capacities.allow_faults();
        if makes_cut {
            self.notify(CUT_WARNING);
        }
        self.open_session(session, cluster).await?;
        // The points in the current mode go first.
        points.sort_by_key(|point| point.consistency != to_consistency(mode));
        let total = points.len() * self.config.runs;
        // The strategy that the nodes were last told to use. Without `--strategies` it stays `None`, and each node
        // keeps its own.
        let mut current_method = None;
        for point in &points {
            if point.consistency != to_consistency(mode) {
                mode = if point.is_strong() { Mode::Strong } else { Mode::Eventual };
                self.notify(&format!("Switching the cluster to {mode} mode."));
                session.request(&[COORDINATOR], |_| Command::Switch).await?;
                epoch = session
                    .await_ready()
                    .await?
                    .values()
                    .map(|peer| peer.epoch)
                    .max()
                    .unwrap_or(epoch);
            }
            let method = GossipMethod { rumor_k: point.conditions.rumor, ..point.spreading.into() };
            if !self.config.methods.is_empty() && current_method.replace(method) != Some(method) {
                self.notify(&format!("Switching the cluster to strategy {method}."));
            }
            let layout = cluster.structure.and_then(|it| it.layout);
            let layout = layout.and_then(|(shards, replicas)| Layout::new(shards, replicas).ok());
            let variation = self.overrides_for(point, session, layout);
            let runner = Runner {
                session,
                point,
                spreading: current_method.map(|method| method.spreading),
                variation,
                layout,
            };
            // With `--read-at`, reads go to a peer with a given role. Skip the point if no peer has that role.
            if let Some(role) = point.conditions.read_at
                && !runner.has_reader().await?
            {
                measurements.notes.push(Warning.note(role.absence_note()));
                continue;
            }
            if let Some(interval) = runner.variation.as_ref().and_then(|it| it.interval) {
                self.notify(&format!("Setting the time between rounds to {interval:?}."));
            }
            for run in 0..self.config.runs {
                (self.on_update)(Update::Run { point, total });
                let turn = measurements.runs.len();
                let first_cut = measurements.runs.first().map(Run::cut_names).unwrap_or_default();
                let run = self
                    .run_once(&runner, (run, turn), (mode, epoch), makes_cut, &first_cut)
                    .await?;
                if !first_cut.is_empty() && run.cut_names() != first_cut {
                    let text = format!(
                        "The runs are different experiments: the first had {first_cut} away, and a later one {}.",
                        run.cut_names()
                    );
                    self.announce(Background.note(text), measurements);
                }
                let machines = run.fault_timeline.iter().flat_map(|it| &it.machines);
                let missing = machines.filter(|it| it.lacks_records).map(|it| it.name.clone());
                let missing = listed(missing, "and");
                measurements.runs.push(run);
                if point.cuts_network && !missing.is_empty() {
                    return Err(AttachError::MissingRecords(missing));
                }
            }
        }
        // There are no runs only if the loop skipped every point for lack of a reader.
        if measurements.runs.is_empty() {
            return Err(AttachError::Refused(
                "no peer has the role that --read-at names".to_owned(),
            ));
        }
        Ok(())
    }

    /// Opens the session at every live peer, with the mode to restore at its end.
    async fn open_session<R: MemberRpc>(
        &self,
        session: &Session<'_, R>,
        cluster: &Description,
    ) -> Result<(), AttachError> {
        let mode_to_restore = self.switches_mode(cluster).then_some((cluster.mode, cluster.epoch));
        // The reads and the history of a run use additional keys.
        let keys = self.config.keys + READ_KEYS + HISTORY_KEYS;
        // The nodes need the absent members only in order to leave them out of a mode switch.
        let absent = session
            .absent()
            .iter()
            .filter(|_| mode_to_restore.is_some())
            .map(|(id, _)| *id)
            .collect();
        let terms =
            SessionTerms { coordinator: self.coordinator, keys, restore: mode_to_restore, absent };
        let open = Command::OpenHidden(terms);
        // Open the session at the coordinator first, so that no other peer has one if the coordinator refuses.
        for peers in [&[COORDINATOR], &session.live_peers()[1..]] {
            session.request(peers, |_| open.clone()).await?;
        }
        Ok(())
    }

    /// Measures one run while it monitors the peers for dropouts. Fails if more than half of the members have dropped
    /// out, if an expected failure does not happen, or if a peer's mode and epoch no longer equal `mode_and_epoch`.
    /// `turn` counts the runs of all points.
    async fn run_once<R: MemberRpc>(
        &self,
        runner: &Runner<'_, R>,
        (run, turn): (usize, usize),
        mode_and_epoch: (Mode, u32),
        makes_cut: bool,
        first_cut: &str,
    ) -> Result<Run, AttachError> {
        let Runner { session, point, .. } = *runner;
        let disks_before = Disks::read(session).await?;
        let mut monitor = DropoutMonitor::new(session).await?;
        let notify = |sentence: &str| self.notify(sentence);
        let expects_failure = point.has_attached_outage();
        let cut_off =
            if makes_cut { outage::side_to_cut(&session.live_peers()) } else { Vec::new() };
        let instructions =
            match listed(cut_off.iter().map(|it| session.names().swap_remove(*it)), "and") {
                names if makes_cut => {
                    format!("Cutting off {names} for {:?}.", CUT_PERIOD.end - CUT_PERIOD.start)
                }
                _ => monitor.instructions(point, self.is_local, first_cut),
            };
        let instruct = || notify(&instructions);
        let control = Control {
            cut_off,
            on_start: expects_failure.then_some(&instruct),
            ..Control::default()
        };
        let measured = Box::pin(runner.run(run, monitor.first_primary(), &control));
        let watch = monitor.run(point, &notify, &control);
        let (mut run, load) = future::or(measured, watch).await?;
        run.dropouts = monitor.dropouts();
        if point.has_fault_timeline(run.run) {
            let mut timeline = monitor.timeline(point, &load, &run);
            timeline.has_shards = runner.layout.is_some();
            let cut = timeline.outage().filter(|_| point.cuts_network);
            run.cut_writers = cut.and_then(|(from, to)| {
                let [from, to] = [from, to].map(Duration::from_secs_f64);
                count_writers_in_cut(from..to, &load.history)
            });
            run.stale_reads = timeline.reads.or(run.stale_reads);
            // If the coordinator was cut off, it has lost all others.
            if timeline
                .machines
                .iter()
                .any(|it| it.was_away() && it.name == session.names()[COORDINATOR])
            {
                let away = timeline.machines.iter().filter(|it| it.was_away());
                run.dropouts =
                    away.map(|it| it.as_dropout(monitor.was_primary(&it.name))).collect();
            }
            run.lost_write = load.lost_write(&timeline, &session.names());
            run.fault_timeline = Some(timeline);
        }
        let members = session.ids().len() + session.absent().len();
        if 2 * session.dropout_notes().len() > members {
            // The leases of those peers may have expired, in which case they have deleted the probe keys.
            let (names, live) = (session.names().into_iter().enumerate(), session.live_peers());
            let names = listed(names.filter(|it| !live.contains(&it.0)).map(|it| it.1), "and");
            return Err(AttachError::Unreachable(format!(
                "most peers dropped out ({names}), so the run was discarded"
            )));
        } else if expects_failure && run.dropouts.is_empty() {
            return Err(AttachError::NoFailure);
        }
        let disks = Disks::read(session).await?.since(&disks_before);
        // This comes after all figures, so that it changes none. A run with a cut has checked its load.
        if run.linearizability.is_none() {
            let check = Box::pin(runner.check_history(&run, turn, load.offsets)).await?;
            run.record_linearizability(check);
        }
        if session
            .await_ready()
            .await?
            .values()
            .any(|peer| (peer.mode, peer.epoch) != mode_and_epoch)
        {
            // Someone else has switched the mode, so the session must not undo that when it ends.
            session.request_all(|_| Command::KeepMode).await?;
            return Err(AttachError::ModeChanged);
        }
        run.durability = disks_before.durabilities();
        disks.record_in(&mut run, &session.names());
        Ok(run)
    }

    /// Returns the points to measure on `nodes` peers. A parameter that the user does not vary has the cluster's value.
    fn points(&self, cluster: &Description, nodes: usize) -> Vec<Point> {
        let mut points = self.config_for(cluster, nodes).points();
        for point in &mut points {
            // Turn off `reads_back`, with which each client reads its own write at another peer. On real machines the
            // writer would have to signal the reader, and that signal is no faster than the write itself.
            (point.clock, point.conditions.reads_back) = (cluster.clock, false);
            if self.config.topologies.is_empty() && !point.is_strong() {
                point.conditions.topology = cluster.structure.unwrap_or_default().topology;
            }
        }
        points
    }

    /// Returns the settings that the nodes must override for `point`, or `None` if there are none: the time between
    /// rounds, the fan-out, the *overlay* (topology and rumor mongering), and the copies that a write waits for. The
    /// strategy is passed separately.
    fn overrides_for<R: MemberRpc>(
        &self,
        point: &Point,
        session: &Session<'_, R>,
        layout: Option<Layout>,
    ) -> Option<Variation> {
        let members = session.ids().len() + session.absent().len();
        let has_overlay = !self.config.topologies.is_empty() || point.conditions.rumor.is_some();
        let variation = Variation {
            interval: self.config.intervals.first().map(|_| point.interval),
            fanout: self.config.fanouts.first().and(point.fanout),
            overlay: has_overlay.then(|| point.overlay(session.ids().into())),
            // With `--consistency majority`, a write waits for copies on half of the replicas, rounded down. With the
            // writer's own copy, that is a majority. `--attach` refuses the only other guarantee, `session`.
            copies: point
                .conditions
                .guarantee
                .map_or(0, |_| layout.map_or(members, Layout::replicas) / 2),
        };
        let changes_gossip =
            has_overlay || variation.interval.is_some() || variation.fanout.is_some();
        (changes_gossip || variation.copies > 0).then_some(variation)
    }

    /// Returns the user's workload with the cluster's own mode, size and gossip settings.
    fn config_for(&self, cluster: &Description, nodes: usize) -> CompareConfig {
        let (strategy, eager) = cluster.spreading;
        let profile =
            Profile::parse(ATTACHED_PROFILE_NAME, "description = 'The links of a running cluster'");
        let profile = Arc::new(profile.expect("a well-formed profile"));
        let mut config = self.config.clone();
        config.links = vec![Links { profile, nodes: vec![nodes] }];
        fill_if_empty(&mut config.consistencies, [to_consistency(cluster.mode).into()]);
        fill_if_empty(&mut config.methods, [Spreading { eager, strategy }.into()]);
        fill_if_empty(&mut config.intervals, [cluster.interval]);
        fill_if_empty(&mut config.fanouts, [cluster.fanout]);
        config
    }

    /// Whether the mode of any `--consistency` value (`config.consistencies`) differs from the cluster's current one.
    fn switches_mode(&self, cluster: &Description) -> bool {
        self.config.consistencies.iter().any(|level| level.mode != to_consistency(cluster.mode))
    }

    /// Shows a message now, and also saves it in the report.
    fn announce(&self, note: Note, measurements: &mut Measurements) {
        self.notify(&note.text);
        measurements.notes.push(note);
    }

    /// Shows a progress message that is not saved in the report.
    fn notify(&self, sentence: &str) {
        (self.on_update)(Update::Notice(sentence));
    }
}

/// Waits for `stop`, then fails. Racing this against another future makes that future interruptible.
async fn fail_on_stop<T>(stop: impl Future<Output = ()>) -> Result<T, AttachError> {
    stop.await;
    Err(AttachError::Interrupted)
}

fn to_consistency(mode: Mode) -> Consistency {
    match mode {
        Mode::Eventual => Consistency::Eventual,
        Mode::Strong => Consistency::Strong,
    }
}
