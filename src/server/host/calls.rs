//! Calls between servers: sends the requests of `rpc`, and pairs them with their responses.
//!
//! Frames travel on the authenticated QUIC links, on a stream that is reserved for them (`CALLS_EXCHANGE`), and are not
//! counted as protocol traffic. A request is delivered at most once. Each call yields the four timestamps of NTP (RFC
//! 5905, section 8) on the two nodes' monotonic clocks.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_std::channel::{self, Sender};
use async_std::future::timeout;
use futures_lite::future::Boxed;
use serde::{Deserialize, Serialize};

use super::Host;
use crate::lock::Mutex;
use crate::msgpack;
use crate::net::{Lane, Sent};
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::wire::framing::CALLS_EXCHANGE;
use crate::server::rpc::member::{Command, CommandResult, PeerError, TimedResult};
use crate::server::rpc::{Request, Response, Responses, Sampling, Timing, one_way_delay};
use crate::task;

/// Requests beyond this many in progress are dropped, and their callers time out.
const SERVING_MAX: usize = 64;

/// A frame of `CALLS_EXCHANGE`. A response repeats its request's `id` and `sent`, the time of sending on the caller's clock.
/// `callee` is when the request arrived and when the response left, on the callee's clock. `Sampling` is a one-way
/// message of `replica::convergence`.
#[derive(Serialize, Deserialize)]
enum Frame {
    Request { id: u64, sent: Duration, request: Request },
    Response { id: u64, sent: Duration, callee: (Duration, Duration), response: Response },
    Sampling(ShardId, Sampling),
}

/// Passes a response to the call that waits for it.
type Waiter = Sender<(Response, Timing)>;

/// Answers a request; `None` once the node is gone.
type RequestHandler = Box<dyn Fn(Request) -> Option<Boxed<Response>> + Send + Sync>;

/// A node's calls in progress, in both directions.
#[derive(Default)]
pub(super) struct Calls {
    /// This node's calls that have no response yet, by callee and call id.
    waiting: Mutex<HashMap<(NodeId, u64), Waiter>>,
    /// How many requests of peers are being served.
    serving_count: AtomicUsize,
    handler: OnceLock<RequestHandler>,
}

impl Host {
    /// Starts serving peers' requests with `handler`. Requests that arrive before this call are dropped.
    pub(crate) fn serve_with(&self, handler: RequestHandler) {
        self.calls.handler.get_or_init(|| handler);
    }

    /// Sends the requests concurrently and waits for all. A request may address this node.
    pub(crate) async fn call_all(self: &Arc<Self>, requests: Vec<(NodeId, Request)>) -> Responses {
        let spawn = |(peer, request)| task::spawn(Arc::clone(self).call_and_wait(peer, request));
        let calls: Vec<_> = requests.into_iter().map(spawn).collect();
        let mut each = Vec::new();
        for call in calls {
            each.push(call.await);
        }
        Responses { each, now: self.uptime() }
    }

    /// Sends one request, and returns its response if it arrives in time.
    pub(crate) async fn call(self: &Arc<Self>, peer: NodeId, request: Request) -> Option<Response> {
        Some(self.call_all(vec![(peer, request)]).await.each.pop()??.0)
    }

    /// Runs a command on a member, at its replica of `shard` if one is given.
    pub(crate) async fn command(
        self: &Arc<Self>,
        peer: NodeId,
        shard: Option<ShardId>,
        command: Command,
    ) -> CommandResult {
        self.timed_command(peer, shard, command).await.result
    }

    /// Like `command`, and also estimates the interval, on this node's clock, in which the member ran the command.
    pub(crate) async fn timed_command(
        self: &Arc<Self>,
        peer: NodeId,
        shard: Option<ShardId>,
        command: Command,
    ) -> TimedResult {
        let request = match shard {
            Some(shard) => Request::Shard(shard, command),
            None => Request::Cluster(command),
        };
        let response = self.call_all(vec![(peer, request)]).await.each.pop().flatten();
        let Some((Response::Cluster(result), Timing { caller, callee })) = response else {
            return TimedResult::failed(PeerError::Unreachable);
        };
        // The time that the caller waited, minus the time that the callee worked, was spent on the network. Take the
        // one-way share of it off each end of the caller's interval.
        let duration_of = |(start, end): (Duration, Duration)| end.saturating_sub(start);
        let transit = one_way_delay(
            duration_of(caller).saturating_sub(duration_of(callee)),
            self.round_trip(peer),
        );
        let served = self.clock_zero + caller.0 + transit..self.clock_zero + caller.1 - transit;
        TimedResult { result, served_during: served }
    }

    /// Returns the round trip of the link to `peer`, if there is one; zero for this node. It is the measured time, but
    /// at least the delay that an injected link fault adds.
    pub(crate) fn round_trip(&self, peer: NodeId) -> Option<Duration> {
        if peer == self.id {
            return Some(Duration::ZERO);
        }
        let fault_delay = self.net.get()?.announced_fault_delay(peer)?;
        Some(fault_delay.max(self.transfers.round_trip(peer)?))
    }

    /// Makes one call. It must run as its own task, so that it is never cancelled before it removes its waiter.
    async fn call_and_wait(
        self: Arc<Self>,
        peer: NodeId,
        request: Request,
    ) -> Option<(Response, Timing)> {
        let (time_limit, sent_at) = (request.time_limit(), self.uptime());
        if peer == self.id {
            let served = task::spawn(self.calls.handler.get()?(request)?);
            let response = timeout(time_limit, served).await.ok()?;
            let span = (sent_at, self.uptime());
            return Some((response, Timing { caller: span, callee: span }));
        }
        let (id, (waiter, response)) = (fastrand::u64(..), channel::bounded(1));
        self.calls.waiting.lock().insert((peer, id), waiter);
        let response = if self.send_rpc(peer, &Frame::Request { id, sent: sent_at, request }) {
            timeout(time_limit, response.recv()).await.ok().and_then(Result::ok)
        } else {
            None
        };
        self.calls.waiting.lock().remove(&(peer, id));
        response
    }

    /// Handles a frame of `CALLS_EXCHANGE` without blocking the link's thread. If the frame is a message of convergence
    /// sampling, returns it with its shard, and the caller passes it to that shard's replica.
    pub(crate) fn receive_rpc(
        self: &Arc<Self>,
        peer: NodeId,
        bytes: &[u8],
    ) -> Option<(ShardId, Sampling)> {
        let (calls, handler, arrived_at) = (&self.calls, self.calls.handler.get()?, self.uptime());
        match msgpack::decode(bytes) {
            Ok(Frame::Request { .. })
                if calls.serving_count.load(Ordering::Relaxed) >= SERVING_MAX => {}
            Ok(Frame::Request { id, sent: sent_at, request }) => {
                let (host, response) = (Arc::clone(self), handler(request)?);
                calls.serving_count.fetch_add(1, Ordering::Relaxed);
                task::spawn(async move {
                    let response = response.await;
                    let callee = (arrived_at, host.uptime());
                    host.send_rpc(peer, &Frame::Response { id, sent: sent_at, callee, response });
                    host.calls.serving_count.fetch_sub(1, Ordering::Relaxed);
                });
            }
            Ok(Frame::Response { id, sent: sent_at, callee, response }) => {
                let waiter = calls.waiting.lock().remove(&(peer, id))?;
                // The caller may have just timed out, so a failed send is ignored.
                let _ =
                    waiter.try_send((response, Timing { caller: (sent_at, arrived_at), callee }));
            }
            Ok(Frame::Sampling(shard, message)) => return Some((shard, message)),
            Err(error) => log::debug!("dropped an RPC frame from {peer:?}: {error}"),
        }
        None
    }

    /// Sends a one-way message of convergence sampling. Returns whether it was queued.
    pub(crate) fn send_sampling(&self, peer: NodeId, shard: ShardId, message: Sampling) -> bool {
        self.send_rpc(peer, &Frame::Sampling(shard, message))
    }

    /// Returns whether the frame was queued.
    fn send_rpc(&self, peer: NodeId, frame: &Frame) -> bool {
        let bytes = msgpack::encode(frame);
        let lane = Lane::Exchange { id: CALLS_EXCHANGE, last: false };
        self.net.get().is_some_and(|net| net.send(peer, lane, bytes.into()) == Sent::Queued)
    }
}
