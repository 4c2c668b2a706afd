//! `compare --against`: measures replication in any set of Redis-protocol servers, as a client. It writes with `SET` at
//! the first server, and polls the others with `GET` until each write appears.
//!
//! Polling needs no change to a server's configuration. Each write has a key of its own under a random prefix. The
//! keys are deleted after the run, and have a TTL in case it is interrupted.

use std::collections::VecDeque;
use std::str::FromStr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use redis::{Client, Connection, RedisError, cmd};

use crate::lab::plan::config::CompareConfig;
use crate::lab::plan::point::Point;
use crate::lab::plan::workload::{PlannedWrite, Workload};
use crate::lab::results::record::{Costs, NodeEnd, Observed, Recorder};
use crate::lab::results::run::Run;
use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::{Epoch, Lamport, Stamp};
use crate::protocol::profile::Profile;
use crate::server::rpc::probe::{key_name, key_prefix};
use crate::text::printable;

/// The bounds on the number of connections to the first server. A distant server gets more than the minimum. If more
/// writes are due than there are connections, the report shows that they were issued late.
pub(in crate::lab) const WRITERS_MIN: usize = 16;
const WRITERS_MAX: usize = 512;

/// The most keys that one pipeline polls or deletes.
const PIPELINE_KEYS_MAX: usize = 256;
/// The pause between two polls of one server.
const POLL_PAUSE: Duration = Duration::from_micros(100);

/// The timeout for connecting, and for each read and write on a connection.
const TIMEOUT: Duration = Duration::from_secs(5);

const REDIS_DEFAULT_PORT: u16 = 6379;

/// How long the keys outlive the planned end of a run.
const TTL_MARGIN: Duration = Duration::from_secs(600);

/// The stamp that is recorded for every write to a system without Quorumor's stamps. Each key is written once, so one
/// stamp serves all.
pub(in crate::lab) const PLACEHOLDER_STAMP: Stamp =
    Stamp { epoch: Epoch(0), lamport: Lamport(1), origin: Origin(1) };

/// A value of `--against`: a named set of servers, of which the first takes the writes.
#[derive(Debug, Clone)]
pub(crate) struct Store {
    pub(crate) name: String,
    servers: Vec<Client>,
    /// The URLs without their passwords.
    pub(crate) redacted_urls: Vec<String>,
}

/// Parses `NAME=URL,URL,…`. Errors never quote a URL, which may hold a password.
impl FromStr for Store {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let expected = || {
            "--against takes NAME=redis://WRITER,redis://OTHER,… with at least two URLs; percent-encode any \
             , / ? # in a password"
                .to_owned()
        };
        let is_name = |name: &str| !name.is_empty() && !name.contains("://");
        let (name, urls) =
            text.split_once('=').filter(|(name, _)| is_name(name)).ok_or_else(expected)?;
        let (mut servers, mut redacted_urls) = (Vec::new(), Vec::new());
        let mut addresses = Vec::new();
        for url in urls.split(',').map(str::trim) {
            let url =
                redis::parse_redis_url(url).filter(|url| url.query().or(url.fragment()).is_none());
            let mut url = url
                .filter(|url| matches!(url.scheme(), "redis" | "rediss"))
                .ok_or_else(expected)?;
            servers.push(Client::open(url.clone()).map_err(|_| expected())?);
            // A name that does not resolve is reported later, when connecting.
            let resolved = url.socket_addrs(|| Some(REDIS_DEFAULT_PORT)).unwrap_or_default();
            if let Some(duplicate) = resolved.iter().find(|address| addresses.contains(*address)) {
                return Err(format!(
                    "--against names the server {duplicate} twice, which measures no replication: list each server of a store once"
                ));
            }
            addresses.extend(resolved);
            // `redis-cli` treats a user name without a password as the password, so hide that too.
            let hidden = match url.password() {
                Some(_) => url.set_password(Some("PASSWORD")),
                None => url.set_username(""),
            };
            hidden.map_err(|()| expected())?;
            redacted_urls.push(url.to_string());
        }
        (servers.len() > 1)
            .then(|| Self { name: name.to_owned(), servers, redacted_urls })
            .ok_or_else(expected)
    }
}

impl Store {
    /// Returns the experiment that measures this store with the workload of `config`, at `rate` writes per second. Its
    /// profile is a placeholder.
    pub(crate) fn point(&self, config: &CompareConfig, rate: f64) -> Point {
        let profile = Profile::parse("outside", "description = 'The links of other servers'");
        let profile = Arc::new(profile.expect("a well-formed profile"));
        let mut point = Point::external(config, profile, self.servers.len());
        (point.rate, point.keys, point.conditions.store) =
            (rate, config.writes, Some(self.name.clone()));
        point
    }

    /// Performs run number `run`. Blocks.
    pub(crate) fn measure(&self, point: &Point, run: usize) -> Result<Run, String> {
        let workload = point.workload(1, run);
        let plan: Vec<_> =
            workload.plan().into_iter().map(|it| PlannedWrite { key: it.index, ..it }).collect();
        let writers = self.connect_writers(point.rate)?;
        let readers = (1..self.servers.len())
            .map(|server| self.connect(server))
            .collect::<Result<Vec<_>, _>>()?;
        let run_state = RunState {
            store: self,
            point,
            recorder: Recorder::new(self.servers.len(), &plan),
            ack_times: plan.iter().map(|_| OnceLock::new()).collect(),
            workload,
            plan,
            prefix: key_prefix(fastrand::u64(..)),
            next_write: AtomicUsize::new(0),
            started_at: Instant::now(),
            polling_ends_at: OnceLock::new(),
        };
        let sightings = run_state.run(writers, readers);
        let seconds = run_state.started_at.elapsed().as_secs_f64();
        // Delete the keys even if the run has failed.
        let clean_up_result = run_state.clean_up();
        let run = run_state.evaluate(run, &sightings?, seconds);
        clean_up_result.map(|()| run)
    }

    /// Opens enough connections to the first server for bursts of twice the `rate`. A connection carries one write at a
    /// time, so their number grows with the round trip.
    fn connect_writers(&self, rate: f64) -> Result<Vec<Connection>, String> {
        let (mut first, began) = (self.connect(0)?, Instant::now());
        // Time one round trip. An error reply serves as well, and the first write will report that error.
        let _ = cmd("PING").exec(&mut first);
        let in_flight = (2.0 * rate * began.elapsed().as_secs_f64()) as usize;
        // Connect from `WRITERS_MIN` threads at once.
        let connections_per_thread = (WRITERS_MIN + in_flight).min(WRITERS_MAX) / WRITERS_MIN;
        thread::scope(|scope| {
            let connect =
                || (0..connections_per_thread).map(|_| self.connect(0)).collect::<Vec<_>>();
            let threads: Vec<_> = (0..WRITERS_MIN).map(|_| scope.spawn(connect)).collect();
            threads.into_iter().flat_map(|it| it.join().expect("no panic")).collect()
        })
    }

    fn connect(&self, server: usize) -> Result<Connection, String> {
        let connection =
            self.servers[server].get_connection_with_timeout(TIMEOUT).and_then(|connection| {
                let read_timeout_set = connection.set_read_timeout(Some(TIMEOUT));
                read_timeout_set
                    .and(connection.set_write_timeout(Some(TIMEOUT)))
                    .map(|()| connection)
            });
        connection.map_err(|error| self.describe_error(server, &error))
    }

    /// Returns a message that names the server and says what to do.
    fn describe_error(&self, server: usize, error: &RedisError) -> String {
        let advice = match error.code() {
            Some("READONLY") => "name the server that takes writes first",
            Some("MOVED" | "ASK") => {
                "each server must answer for every key, which Redis Cluster does not"
            }
            Some("NOAUTH") => "give the password as in redis://:PASSWORD@HOST",
            _ => "check that it runs, and its URL",
        };
        printable(&format!("{}: {error}; {advice}", self.redacted_urls[server]))
    }
}

/// The results of polling one server for one write. Times count from the start of the run.
#[derive(Clone, Copy, Default)]
struct Sighting {
    /// The start of the last poll that missed the write.
    last_miss_at: Option<Duration>,
    /// When a poll first returned the write, and the timing error: how much earlier the write may have arrived.
    first_hit: Option<(Duration, Duration)>,
}

/// The state that the writing and polling threads of one run share.
struct RunState<'a> {
    store: &'a Store,
    point: &'a Point,
    workload: Workload,
    plan: Vec<PlannedWrite>,
    /// The random prefix of this run's keys.
    prefix: String,
    recorder: Recorder,
    /// When each write was acknowledged.
    ack_times: Vec<OnceLock<Duration>>,
    /// The index in `plan` of the next write to issue. Each writing thread takes its writes from here.
    next_write: AtomicUsize,
    started_at: Instant,
    /// When polling ends. It is set once all writes have been made.
    polling_ends_at: OnceLock<Instant>,
}

impl RunState<'_> {
    /// Issues the writes and polls for them, with one thread for each connection. Returns the sightings of each write,
    /// for each server but the first.
    fn run(
        &self,
        writers: Vec<Connection>,
        readers: Vec<Connection>,
    ) -> Result<Vec<Vec<Sighting>>, String> {
        thread::scope(|scope| {
            let (mut senders, mut polling) = (Vec::new(), Vec::new());
            for (server, connection) in (1..).zip(readers) {
                let (sender, issued_writes) = mpsc::channel();
                senders.push(sender);
                polling.push(
                    scope.spawn(move || self.poll_server(server, connection, &issued_writes)),
                );
            }
            let spawn_writer = |connection| {
                let senders = senders.clone();
                scope.spawn(move || self.issue_writes(connection, &senders))
            };
            let writing: Vec<_> = writers.into_iter().map(spawn_writer).collect();
            drop(senders);
            let written: Vec<_> =
                writing.into_iter().map(|thread| thread.join().expect("no panic")).collect();
            let written: Result<(), _> = written.into_iter().collect();
            let timeout = if written.is_ok() { self.point.deadline } else { Duration::ZERO };
            self.polling_ends_at.get_or_init(|| Instant::now() + timeout);
            written
                .and(polling.into_iter().map(|thread| thread.join().expect("no panic")).collect())
        })
    }

    /// Issues planned writes on one connection until none is left. Sends each write's number and issue time to the
    /// `readers`, so that they begin to poll for it.
    fn issue_writes(
        &self,
        mut connection: Connection,
        readers: &[Sender<(usize, Duration)>],
    ) -> Result<(), String> {
        let ttl = self.point.issuing() + self.point.deadline + TTL_MARGIN;
        while let Some(write) = self.plan.get(self.next_write.fetch_add(1, Ordering::Relaxed)) {
            let mut set = cmd("SET");
            set.arg(self.key(write.index))
                .arg(self.workload.value(write.index))
                .arg("EX")
                .arg(ttl.as_secs());
            thread::sleep(write.at.saturating_sub(self.started_at.elapsed()));
            let issued_at = self.started_at.elapsed();
            self.recorder.issued(write.index, issued_at);
            // Ignore a closed channel: a failed reader returns its own error.
            readers
                .iter()
                .for_each(|reader| reader.send((write.index, issued_at)).unwrap_or_default());
            set.exec(&mut connection).map_err(|error| self.store.describe_error(0, &error))?;
            self.ack_times[write.index].get_or_init(|| self.started_at.elapsed());
        }
        Ok(())
    }

    /// Polls one server for each of the `issued_writes`, until it has returned them all or polling ends.
    fn poll_server(
        &self,
        server: usize,
        mut connection: Connection,
        issued_writes: &Receiver<(usize, Duration)>,
    ) -> Result<Vec<Sighting>, String> {
        let (mut sightings, mut pending) =
            (vec![Sighting::default(); self.plan.len()], VecDeque::new());
        while self.polling_ends_at.get().is_none_or(|end| Instant::now() < *end) {
            if pending.is_empty() {
                let Ok(first) = issued_writes.recv() else { break };
                pending.push_back(first);
            } else {
                thread::sleep(POLL_PAUSE);
            }
            pending.extend(issued_writes.try_iter());
            let polled: Vec<_> = pending.drain(..pending.len().min(PIPELINE_KEYS_MAX)).collect();
            let mut gets = redis::pipe();
            for (write, _) in &polled {
                gets.get(self.key(*write));
            }
            let poll_sent_at = self.started_at.elapsed();
            let values: Vec<Option<Vec<u8>>> = gets
                .query(&mut connection)
                .map_err(|error| self.store.describe_error(server, &error))?;
            let now = self.started_at.elapsed();
            for ((write, issued_at), value) in polled.into_iter().zip(values) {
                let sighting = &mut sightings[write];
                if value.is_some() {
                    let earliest_arrival = sighting.last_miss_at.unwrap_or(issued_at);
                    sighting.first_hit = Some((now, now.saturating_sub(earliest_arrival)));
                } else {
                    sighting.last_miss_at = Some(poll_sent_at);
                    pending.push_back((write, issued_at));
                }
            }
        }
        Ok(sightings)
    }

    /// Deletes the run's keys at the first server.
    fn clean_up(&self) -> Result<(), String> {
        let mut connection = self.store.connect(0)?;
        self.plan.chunks(PIPELINE_KEYS_MAX).try_for_each(|writes| {
            let mut deletions = redis::pipe();
            for write in writes {
                deletions.del(self.key(write.index));
            }
            deletions.exec(&mut connection).map_err(|error| self.store.describe_error(0, &error))
        })
    }

    fn key(&self, write: usize) -> Vec<u8> {
        key_name(&self.prefix, write)
    }

    /// Feeds the acknowledgements and sightings into the recorder, and evaluates the run like any other. The first
    /// server is not polled: a write counts as arriving there when it is acknowledged.
    fn evaluate(&self, run: usize, sightings: &[Vec<Sighting>], seconds: f64) -> Run {
        let empty_state = NodeEnd {
            stamps: vec![None; self.plan.len()],
            digest_hash: <_>::default(),
            fingerprint: <_>::default(),
        };
        let (mut final_states, mut timing_errors) =
            (vec![empty_state; 1 + sightings.len()], Vec::new());
        for (write, acked_at) in
            self.ack_times.iter().enumerate().filter_map(|(write, at)| Some((write, *at.get()?)))
        {
            self.recorder.acked(write, PLACEHOLDER_STAMP, acked_at);
            self.recorder.seen(0, write, PLACEHOLDER_STAMP, acked_at);
            final_states[0].stamps[write] = Some(PLACEHOLDER_STAMP);
            for (server, sighting) in (1..).zip(sightings).map(|(server, all)| (server, all[write]))
            {
                if let Some((at, timing_error)) = sighting.first_hit {
                    self.recorder.seen(server, write, PLACEHOLDER_STAMP, at);
                    final_states[server].stamps[write] = Some(PLACEHOLDER_STAMP);
                    timing_errors.push(timing_error);
                }
            }
        }
        let node_names = self
            .store
            .servers
            .iter()
            .map(|it| it.get_connection_info().addr().to_string())
            .collect();
        let (final_states, costs) =
            (final_states.into_iter().map(Some).collect(), Costs { seconds, ..Costs::default() });
        let observed = Observed { final_states, costs, node_names, ..Observed::default() };
        let mut run = Run::new(self.point, run, &self.recorder, observed);
        run.measures.record_resolution(timing_errors);
        // A client cannot see the servers' replication traffic.
        (run.messages_per_write, run.bytes_per_write) = (f64::NAN, f64::NAN);
        run
    }
}
