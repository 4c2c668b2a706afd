//! Carries out the history phase (`plan::history`) on a `Testbed`, whose nodes share one clock, and checks it.

use std::time::Duration;

use futures_util::future::join_all;

use crate::lab::plan::history::{self, HistoryWrite};
use crate::lab::plan::point::Guarantee;
use crate::lab::plan::read_at::ReadAt;
use crate::lab::plan::workload::write_number;
use crate::lab::results::linearizability::{Access, Linearizability, Request};
use crate::lab::results::run::Run;
use crate::lab::run::clients::{Clients, open_loop};
use crate::lab::run::readers;
use crate::lab::run::testbed::Testbed;
use crate::lock::Mutex;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::model::time::Time;
use crate::protocol::wire::outcome::Written;
use crate::server::rpc::probe::{VALUE_HEAD_BYTES, value_of_write};
use crate::sim::linearizable::Unanswered;

/// After the last write, clients wait for this many times the load's time to all nodes, within the bounds below. A write
/// that has no reply by then is of unknown outcome.
const PATIENCE_FACTOR: u32 = 6;
const PATIENCE_MIN: Duration = Duration::from_millis(200);

/// Runs the phase after the finished `run`. `names` is by node number.
pub(super) async fn check(
    clients: &Clients<'_, impl Testbed>,
    run: &Run,
    names: &[String],
) -> Linearizability {
    let Clients { testbed, point, placement, .. } = *clients;
    let running = testbed.running();
    let readers = |key| {
        let shard = point.layout().unwrap_or(Layout::ONE).shard_of(&key_name(key));
        match point.conditions.read_at.zip(placement.shards.get(usize::from(shard.0))) {
            Some((role, shard)) => readers::with_role(testbed, shard, role),
            None => running.clone(),
        }
    };
    let plan = history::plan(point, run.run, run.spread_time(), &running, readers);
    let phase = Phase { clients, start: testbed.now(), requests: Mutex::default() };
    let patience = (PATIENCE_FACTOR * run.spread_time()).min(point.deadline).max(PATIENCE_MIN);
    let schedule = plan.into_iter().map(|it| (it.at, it)).collect();
    open_loop(testbed, schedule, |write| phase.write_and_read(write), patience).await;
    let requests = phase.requests.lock();
    Linearizability::check(&requests, names, point.promises_linearizability(), phase.now())
}

fn key_name(key: usize) -> Vec<u8> {
    format!("history{key}").into_bytes()
}

struct Phase<'a, B> {
    clients: &'a Clients<'a, B>,
    start: Time,
    requests: Mutex<Vec<Request>>,
}

impl<B: Testbed> Phase<'_, B> {
    fn now(&self) -> Duration {
        self.clients.testbed.now().since(self.start)
    }

    /// Adds a request to the history, and returns its index.
    fn record(&self, request: Request) -> usize {
        let mut requests = self.requests.lock();
        requests.push(request);
        requests.len() - 1
    }

    async fn write_and_read(&self, write: HistoryWrite) -> Option<()> {
        let HistoryWrite { number, node, key, reads, .. } = write;
        let (testbed, value) = (self.clients.testbed, value_of_write(0, number, VALUE_HEAD_BYTES));
        let (access, ended) = (Access::Write(number), Err(Unanswered::Unknown));
        let (began, clock_error) = (self.now(), Duration::ZERO);
        let index = self.record(Request { node, key, access, began, ended, clock_error });
        let written = testbed.set(node, &key_name(key), &value).await;
        if let Ok(written) = written {
            self.clients.await_copies(node, written).await;
        }
        self.requests.lock()[index].ended = written.map(|_| self.now());
        let written = written.ok()?;
        join_all(reads.into_iter().map(|(node, delay)| self.read(node, key, delay, written))).await;
        Some(())
    }

    /// Reads a key `delay` after the acknowledgement of `written`. A read without an answer proves nothing, and is left out.
    async fn read(&self, node: usize, key: usize, delay: Duration, written: Written) -> Option<()> {
        let Clients { testbed, point, .. } = *self.clients;
        testbed.sleep(delay).await;
        let began = self.now();
        if point.conditions.guarantee == Some(Guarantee::Session) {
            testbed.wait_visible(node, written).await;
        }
        let value = match point.conditions.read_at {
            Some(ReadAt::Local) => testbed.get_locally(node, &key_name(key)).await?,
            _ => testbed.get(node, &key_name(key)).await?,
        };
        // A value without a number stands for one that nobody wrote.
        let access = Access::Read(value.map(|it| write_number(&it).unwrap_or(usize::MAX)));
        let (ended, clock_error) = (Ok(self.now()), Duration::ZERO);
        self.record(Request { node, key, access, began, ended, clock_error });
        Some(())
    }
}
