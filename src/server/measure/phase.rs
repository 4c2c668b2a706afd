//! Runs one node's part of a *phase* of `compare --attach`, which measures a live cluster.
//!
//! A phase is one measured workload. Each node gets a `Plan`, a list of `GET`s and `SET`s (`Step`s), each with the time
//! at which to issue it. They use *probe keys*, which exist only for the measurement. The node records on its own clock
//! when it issues each write, when the write is acknowledged, and when any node's write arrives here.
//!
//! Phases run within a measurement *session*, which the module `probes` manages. At its end, the session's cleanup
//! deletes the probe keys.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use twox_hash::XxHash3_64;

use super::is_refusal;
use super::outage::Outage;
use crate::lock::Mutex;
use crate::protocol::command::context::Context;
use crate::protocol::command::operation::{Answer, Argument, Expiry, Operation, Text};
use crate::protocol::command::task::{self as tasks, Task};
use crate::protocol::model::database::Database;
use crate::protocol::model::id::ShardId;
use crate::protocol::model::receipts::Receipts;
use crate::protocol::model::stamp::Stamp;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::shard::narration::recording::Note;
use crate::protocol::wire::event::Event;
use crate::protocol::wire::outcome::Outcome;
use crate::server::admin::Admin;
use crate::server::host::{Host, Recording};
use crate::server::replica::Replica;
use crate::server::requests::Client;
use crate::server::rpc::probe::{
    AnsweredRead, OPERATIONS_MAX, Plan, ProbeWrite, Progress, Records, Refusal, ShardRecords, Step,
    VALUES_BYTES_MAX, Writes, key_name, key_prefix, value_of_write, write_of_value,
};
use crate::task;

/// The most operations in flight. A further one is issued only after a reply, and so later than planned. The report
/// shows that delay.
const IN_FLIGHT_MAX: usize = 512;

/// How long a write waits for its copies on peers. The session's cleanup may have to wait as long for that write.
const COPIES_TIME: Duration = Duration::from_secs(5);

/// In a phase with an outage, an operation that is this late is left out.
const OVERDUE_MAX: Duration = Duration::from_secs(1);

/// The longest single sleep of `wait_until_due`, and so how soon a phase notices that it was cancelled.
const SLEEP_MAX: Duration = Duration::from_millis(100);

/// The most entries in `Phase::receipts`: 12 MB. A phase itself has fewer writes than this, so the limit is reached
/// only if other clients write too.
const RECEIPTS_MAX: usize = 1 << 18;

/// Executes an operation in a session's database.
pub(super) async fn execute(
    admin: &Admin,
    database: Database,
    operation: Operation<'_>,
) -> Outcome {
    execute_as(admin, Client::default(), database, operation).await
}

async fn execute_as(
    admin: &Admin,
    client: Client,
    database: Database,
    operation: Operation<'_>,
) -> Outcome {
    let task =
        Task::new(Context { database, ..Context::default() }, tasks::Step::Operation(operation));
    admin.requests.submit(client, &task).await
}

/// The probe keys of a measurement session.
#[derive(Clone)]
pub(super) struct ProbeKeys {
    database: Database,
    prefix: String,
    count: usize,
}

impl ProbeKeys {
    pub(super) fn new(database: Database, session: u64, count: usize) -> Self {
        Self { database, prefix: key_prefix(session), count }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = Vec<u8>> {
        (0..self.count).map(|number| self.name(number))
    }

    fn name(&self, number: usize) -> Vec<u8> {
        key_name(&self.prefix, number)
    }

    /// Returns the number of the probe key with this stored name, or `None` for any other key.
    fn number_of(&self, stored: &[u8]) -> Option<usize> {
        let (database, name) = Database::split(stored);
        let digits =
            name.strip_prefix(self.prefix.as_bytes()).filter(|_| database == self.database);
        str::from_utf8(digits?).ok()?.parse().ok()
    }
}

/// Counts an operation as in flight until dropped. A session's cleanup waits for a count of zero.
pub(super) struct InFlight(Arc<AtomicUsize>);

impl InFlight {
    pub(super) fn new(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::SeqCst);
        Self(Arc::clone(count))
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// A phase at this node: its plan, and what it has recorded so far.
pub(super) struct Phase {
    keys: ProbeKeys,
    /// Seeds the written values.
    seed: u64,
    value_bytes: usize,
    pub(super) reads: Mutex<Vec<AnsweredRead>>,
    pub(super) refused_writes: Mutex<Vec<usize>>,
    pub(super) outage: Arc<Outage>,
    /// How many copies on peers a write waits for. It is `Some` exactly if the plan has a `variation`, its optional
    /// overrides, because this setting is one of them.
    required_copies: Option<usize>,
    /// The planned steps, until `run` takes them.
    steps: Mutex<Option<Vec<Step>>>,
    /// How many steps have not finished.
    unfinished_steps: AtomicUsize,
    cancelled: AtomicBool,
    /// The messages and bytes that the node had sent when the phase started.
    sent_before: Mutex<(u64, u64)>,
    records: Mutex<Records>,
    /// The dots of this node's acknowledged writes, and the writes that it saw lose a conflict.
    writes: Mutex<Writes>,
    /// When each dot arrived at this node's replicas.
    receipts: Mutex<Receipts>,
}

impl Phase {
    pub(super) fn new(keys: ProbeKeys, plan: Plan) -> Result<Self, Refusal> {
        let Plan { seed, value_bytes, steps, variation, .. } = plan;
        let write_count = steps.iter().filter(|step| !step.is_read).count();
        // A plan may override the gossip settings, but must not turn anti-entropy rounds off.
        let disables_rounds = variation
            .as_ref()
            .is_some_and(|it| it.interval == Some(Duration::ZERO) || it.fanout == Some(0));
        if steps.len() > OPERATIONS_MAX
            || write_count.max(1).saturating_mul(value_bytes) > VALUES_BYTES_MAX
            || steps.iter().any(|step| step.key >= keys.count)
            || disables_rounds
        {
            return Err(Refusal::OutOfBounds);
        }
        Ok(Self {
            keys,
            seed,
            value_bytes,
            reads: Mutex::default(),
            refused_writes: Mutex::default(),
            outage: Arc::default(),
            required_copies: variation.map(|it| it.copies),
            unfinished_steps: AtomicUsize::new(steps.len()),
            steps: Mutex::new(Some(steps)),
            cancelled: AtomicBool::new(false),
            sent_before: Mutex::default(),
            records: Mutex::default(),
            writes: Mutex::default(),
            receipts: Mutex::new(Receipts::new(RECEIPTS_MAX)),
        })
    }

    pub(super) fn cancel(&self) {
        self.cancelled.store(true, Ordering::SeqCst);
        self.outage.end();
    }

    /// Issues each step at its planned time, counted from `start` on the node's clock, without waiting for earlier
    /// replies.
    ///
    /// `in_flight_guard` counts this call itself as in flight, so that the session's cleanup waits until all steps are
    /// issued. Each step is added to the guard's counter too, until the step finishes.
    pub(super) async fn run(
        self: Arc<Self>,
        admin: Arc<Admin>,
        start: Duration,
        in_flight_guard: InFlight,
    ) {
        let Some(steps) = self.steps.lock().take() else { return };
        self.wait_until_due(&admin.host, start, &in_flight_guard.0).await;
        *self.sent_before.lock() = total_sent(&admin.host);
        let step_count = steps.len();
        for (issued_count, step) in steps.into_iter().enumerate() {
            if !self
                .wait_until_due(&admin.host, start.saturating_add(step.at), &in_flight_guard.0)
                .await
            {
                self.unfinished_steps.fetch_sub(step_count - issued_count, Ordering::SeqCst);
                return;
            }
            // A machine that has slept does not make up for it.
            let now = admin.host.uptime();
            if self.outage.is_expected(now) && now.saturating_sub(start) > step.at + OVERDUE_MAX {
                self.unfinished_steps.fetch_sub(1, Ordering::SeqCst);
                continue;
            }
            let (phase, admin, guard) =
                (Arc::clone(&self), Arc::clone(&admin), InFlight::new(&in_flight_guard.0));
            task::spawn(async move {
                if step.is_read {
                    phase.read(&admin, step).await
                } else {
                    phase.write(&admin, step).await
                }
                phase.unfinished_steps.fetch_sub(1, Ordering::SeqCst);
                drop(guard);
            });
        }
    }

    /// Waits until an operation is due and within the in-flight limit. Returns false if the phase ended first.
    async fn wait_until_due(&self, host: &Host, due: Duration, in_flight: &AtomicUsize) -> bool {
        while !self.cancelled.load(Ordering::SeqCst) && !host.is_closed() {
            let pause = match due.checked_sub(host.uptime()) {
                Some(left) => left.min(SLEEP_MAX),
                None if in_flight.load(Ordering::SeqCst) <= IN_FLIGHT_MAX => return true,
                None => Duration::from_millis(1),
            };
            task::sleep(pause).await;
        }
        false
    }

    /// Issues a write. It is recorded as acknowledged only if it succeeds and gets the required copies.
    async fn write(&self, admin: &Admin, step: Step) {
        // `step.write` is the write's number in the plan, and `step.key` the number of its probe key.
        let (key, value) =
            (self.keys.name(step.key), value_of_write(self.seed, step.write, self.value_bytes));
        let (home, sent_at) = (&admin.replicas.home, admin.host.uptime());
        self.records.lock().issued.push((step.write, sent_at));
        home.record(Time::START + sent_at, || Note::Request);
        let set = Operation::set(&key[..], &value[..], Expiry::None);
        let outcome = execute(admin, self.keys.database, set).await;
        let (required_copies, deadline) =
            (self.required_copies.unwrap_or(0), Some(Instant::now() + COPIES_TIME));
        if let Some(written) = outcome.written.last().copied()
            && (required_copies == 0
                || admin.requests.wait_copies(&outcome.written, required_copies, deadline).await
                    >= required_copies)
        {
            let (stamp, acked_at) = (written.stamp, admin.host.uptime());
            self.records.lock().acked.push((step.write, stamp, acked_at));
            home.record(Time::START + acked_at, || Note::Reply { stamp, sent_at });
            let probe_write =
                ProbeWrite { write: step.write, shard: written.shard, dot: written.dot };
            self.writes.lock().own.push(probe_write);
        } else if is_refusal(&outcome) {
            self.refused_writes.lock().push(step.write);
        }
    }

    /// Issues a read, and records it unless it fails.
    async fn read(&self, admin: &Admin, step: Step) {
        let (key, began) = (self.keys.name(step.key), admin.host.uptime());
        admin.replicas.home.record(Time::START + began, || Note::Request);
        let get = Operation::Text(Text::Get(Argument(&key)));
        let client = Client { accepts_stale: step.is_local, ..Client::default() };
        let found = match execute_as(admin, client, self.keys.database, get).await.answer {
            Ok(Answer::Bulk(value)) => write_of_value(self.seed, &value),
            Ok(Answer::Nil) => None,
            _ => return,
        };
        let (Step { write, key, .. }, ended) = (step, admin.host.uptime());
        self.reads.lock().push(AnsweredRead { write, key, began, ended, found });
    }

    pub(super) fn writes(&self) -> Writes {
        self.writes.lock().clone()
    }

    /// Returns the number and arrival time of each of `writes` whose shard this node serves. The time is `None` if the
    /// write has not arrived.
    pub(super) fn arrival_times(
        &self,
        admin: &Admin,
        writes: &[ProbeWrite],
    ) -> Vec<(usize, Option<Duration>)> {
        let shards: Vec<_> = admin.requests.router.serving().iter().map(|it| it.id).collect();
        let mut receipts = self.receipts.lock();
        let arrival_time = receipts.arrival_lookup();
        let served = writes.iter().filter(|it| shards.contains(&it.shard));
        served.map(|it| (it.write, arrival_time(it.shard, it.dot))).collect()
    }

    /// Reports the unfinished steps, the traffic since the start, and for each served shard a hash of its probe keys'
    /// stamps. Replicas with equal hashes have converged.
    pub(super) fn progress(&self, admin: &Admin) -> Progress {
        let unfinished_steps = self.unfinished_steps.load(Ordering::SeqCst);
        let (stamps, (messages_before, bytes_before)) =
            (self.stamps(admin), *self.sent_before.lock());
        let (messages, bytes) = total_sent(&admin.host);
        let key_shards: Vec<_> =
            self.keys.all().map(|key| admin.host.effective_layout().shard_of(&key)).collect();
        let hash_stamps = |replica: &Replica| {
            let in_shard =
                stamps.iter().zip(&key_shards).filter(|(_, shard)| **shard == replica.id);
            let encoded = rmp_serde::to_vec(&in_shard.map(|(stamp, _)| stamp).collect::<Vec<_>>());
            XxHash3_64::oneshot(&encoded.expect("stamps can be encoded"))
        };
        // The data shards of a partitioned cluster get one hash each in `shards`. The single replica of an
        // unpartitioned cluster gets its hash in `state`.
        let (data_shards, unpartitioned): (Vec<_>, _) =
            admin.requests.router.serving().into_iter().partition(|it| it.is_data_shard);
        Progress {
            pending: unfinished_steps,
            state: unpartitioned.first().map_or(0, |replica| hash_stamps(replica)),
            sent: (messages - messages_before, bytes - bytes_before),
            shards: data_shards.iter().map(|replica| (replica.id, hash_stamps(replica))).collect(),
        }
    }

    /// Ends the phase, and returns its records together with the final state of the probe keys and the replicas.
    pub(super) fn collect(&self, admin: &Admin) -> Records {
        self.cancel();
        let shard_records = |replica: Arc<Replica>| {
            let guard = replica.lock();
            let (summary, arrivals) =
                (guard.shard().summary(), guard.shard().gossip().arrivals().to_vec());
            ShardRecords { shard: replica.id, summary, arrivals }
        };
        let replicas = admin.requests.router.serving().into_iter();
        // The report needs a replica's records only if the cluster is partitioned, or if the plan has a `variation`,
        // which sets `required_copies`.
        let shards = replicas
            .filter(|it| it.is_data_shard || self.required_copies.is_some())
            .map(shard_records)
            .collect();
        let (stamps, summary) = (self.stamps(admin), admin.replicas.home.lock().shard().summary());
        let losers = self.writes.lock().losers.iter().map(|(_, stamp)| *stamp).collect();
        let judge = |it: &AnsweredRead| (it.write, it.began, it.found != Some(it.write));
        let reads = self.reads.lock().iter().map(judge).collect();
        Records {
            stamps,
            summary,
            shards,
            losers,
            reads,
            ..std::mem::take(&mut *self.records.lock())
        }
    }

    /// Returns the current stamp of each probe key at this node, or `None` if the node has no cell for it.
    fn stamps(&self, admin: &Admin) -> Vec<Option<Stamp>> {
        let stamp = |name: Vec<u8>| {
            let key = self.keys.database.stored_key(&name);
            admin.replicas.of_key(&name)?.read(&key, |reader, _| Some(reader.stamp(&key)?.0))
        };
        self.keys.all().map(stamp).collect()
    }
}

/// While the phase runs, the node's replicas pass it their events and version vectors.
impl Recording for Phase {
    fn event(&self, now: Time, event: &Event) {
        match event {
            Event::Visible { key, stamp, .. } => {
                let became_visible = &mut self.records.lock().seen;
                let key_number =
                    self.keys.number_of(key).filter(|_| became_visible.len() < OPERATIONS_MAX);
                became_visible.extend(
                    key_number.map(|key_number| (key_number, *stamp, now.since(Time::START))),
                );
            }
            Event::Conflict(conflict) => {
                let losers = &mut self.writes.lock().losers;
                let key_number =
                    self.keys.number_of(&conflict.key).filter(|_| losers.len() < OPERATIONS_MAX);
                losers.extend(key_number.map(|key_number| (key_number, conflict.loser)));
            }
            _ => {}
        }
    }

    fn vector(&self, now: Time, shard: ShardId, vector: &VersionVector) {
        self.receipts.lock().record(shard, vector, now.since(Time::START));
    }
}

/// Returns the total messages and bytes that this node has sent.
fn total_sent(host: &Host) -> (u64, u64) {
    host.sent
        .counts()
        .iter()
        .fold((0, 0), |(messages, bytes), count| (messages + count.messages, bytes + count.bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_beyond_the_limits_is_refused() {
        let accepts = |count, key, value_bytes| {
            let steps =
                vec![
                    Step { is_local: false, write: 0, at: Duration::ZERO, key, is_read: false };
                    count
                ];
            let plan = Plan { spreading: None, seed: 1, value_bytes, steps, variation: None };
            Phase::new(ProbeKeys::new(Database::PROBES, 1, 10), plan).is_ok()
        };
        // The arguments are the number of writes, the number of their key (of 10 keys), and the size of a value.
        assert!(accepts(OPERATIONS_MAX, 9, 100));
        assert!(!accepts(OPERATIONS_MAX + 1, 9, 100));
        assert!(!accepts(1, 10, 100));
        assert!(!accepts(65, 9, 1 << 20));
        assert!(!accepts(0, 9, usize::MAX));
    }
}
