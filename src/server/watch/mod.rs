//! Follows the keys of all shards from one node, for `quorumor watch`, `Db::watch` and `Db::mirror`.
//!
//! For each shard, a watch reads the changes of one replica, so a key's events keep their order. A *source* delivers
//! the changes of one or more such replicas at the same node. A local source is a `Feed`. For a source at a peer, the
//! peer runs the feed (`leases`), and this node polls it (`remote`). Replicas apply writes at different times, so
//! events may be missed when a shard gets another source. The watch reports that as a *gap*.
//!
//! A *mirror* is a watch that follows current values rather than single changes. It begins by *listing* the existing
//! keys with their values, and starts over after any gap. Events are produced on demand, so a slow reader costs only
//! its bounded queues.

mod feed;
pub(crate) mod leases;
mod remote;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_lite::stream::{self, Boxed};
use futures_lite::{StreamExt, future};

use self::feed::Feed;
use super::admin::{Admin, diagnosis};
use super::rpc::watch::{Batch, Event, Query, Status};
use crate::protocol::cluster::layout::hash_tag;
use crate::protocol::command::operation::{Argument, Keys, Operation};
use crate::protocol::model::id::ShardId;
use crate::task;

/// The most watches at a listener.
pub(crate) const WATCHES_MAX: usize = 1_024;

/// The pause before a shard gets a new source.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

const LOST_REASON: &str = "more changes came than were read, or a replica has resynced";

/// Starts a watch. The stream never ends, and its items are never empty. It reports the local replicas' changes from
/// this call on. A mirror opens its sources only when it is first polled, and then lists the existing keys.
pub(crate) fn start(admin: &Arc<Admin>, query: Query) -> Boxed<Vec<Event>> {
    let (admin, sources) = (Arc::clone(admin), VecDeque::new());
    let mut watch = Watch { admin, query, sources, phase: Phase::Starting, events: Vec::new() };
    if !watch.query.is_mirror() {
        watch.open_sources(watch.watched_shards());
    }
    stream::unfold(watch, async |mut watch| Some((watch.next_events().await, watch))).boxed()
}

struct Watch {
    admin: Arc<Admin>,
    query: Query,
    /// The sources, in round-robin order. A mirror has none before it starts or starts over.
    sources: VecDeque<Source>,
    phase: Phase,
    /// The events that the reader has not taken yet.
    events: Vec<Event>,
}

/// The state that was last reported to the reader.
#[derive(PartialEq, Eq)]
enum Phase {
    /// Some source is still opening or listing.
    Starting,
    /// All sources report their changes.
    Current,
    /// Events may be missing.
    Gap,
}

struct Source {
    shards: Vec<ShardId>,
    /// The source's events, in batches that also report its status. When this stream ends, the shards get new sources.
    batches: Boxed<Batch>,
    status: Status,
    /// Whether the source began later than the watch, and the reader has yet to be told so with `Event::Lost`.
    has_unreported_late_start: bool,
}

impl Watch {
    async fn next_events(&mut self) -> Vec<Event> {
        while self.events.is_empty() {
            if self.query.is_mirror() {
                // A local listing is always ready, so without this yield it would block the reader's executor.
                future::yield_now().await;
            }
            if !self.sources.is_empty() {
                self.handle_next_batch().await;
            } else if let Err(reason) = self.start_mirror().await {
                self.report_gap(reason);
            }
        }
        std::mem::take(&mut self.events)
    }

    /// Starts or restarts a mirror. `Event::Reset` makes the reader discard its values, so it is sent only once every
    /// shard has a source that can list them again.
    async fn start_mirror(&mut self) -> Result<(), String> {
        if self.phase == Phase::Gap {
            task::sleep(RETRY_PAUSE).await;
        }
        // The listing should include all acknowledged writes. In strong mode, a voter applies those before it answers a
        // read. So first make a cheap read of the watched shards: `TYPE` if the prefix has a hash tag, which selects
        // one shard, and otherwise `DBSIZE`, which goes to all.
        let prefix = Argument(&self.query.prefix);
        let read = if hash_tag(&prefix).is_some() { Keys::Type(prefix) } else { Keys::Size };
        let outcome = self.admin.requests.execute(Operation::Keys(read)).await;
        diagnosis::explain(&self.admin, outcome)
            .into_checked_answer()
            .map_err(|error| error.to_string())?;
        self.open_sources(self.watched_shards());
        // A source's first batch has no values. It says whether its replicas may be missing writes.
        for source in &mut self.sources {
            let batch = source.batches.next().await.ok_or(LOST_REASON)?;
            gap_reason(&batch).map_or(Ok(()), Err)?;
        }
        self.phase = Phase::Starting;
        self.events.push(Event::Reset);
        Ok(())
    }

    /// Handles the next batch of any source.
    async fn handle_next_batch(&mut self) {
        let (index, batch) = future::poll_fn(|context| {
            let polls = self.sources.iter_mut().map(|it| it.batches.poll_next(context)).enumerate();
            polls
                .map(|(index, poll)| poll.map(|batch| (index, batch)))
                .find(Poll::is_ready)
                .unwrap_or(Poll::Pending)
        })
        .await;
        let mut source = self.sources.remove(index).expect("it was just polled");
        // A source whose stream has ended is replaced.
        let Some(batch) = batch else { return self.open_sources(source.shards) };
        let gap_reason = gap_reason(&batch);
        match batch.status {
            Status::Ended(_) => {
                // Replace the stream with an empty one that ends after `RETRY_PAUSE`, so that the shards get new
                // sources then.
                source.batches =
                    stream::once_future(task::sleep(RETRY_PAUSE)).filter_map(|()| None).boxed();
            }
            _ if std::mem::take(&mut source.has_unreported_late_start) => {
                self.events.push(Event::Lost)
            }
            _ => {}
        }
        self.events.extend(batch.events);
        self.sources.push_back(Source { status: batch.status, ..source });
        gap_reason.into_iter().for_each(|reason| self.report_gap(reason));
        let is_live =
            !self.sources.is_empty() && self.sources.iter().all(|it| it.status == Status::Live);
        if is_live && std::mem::replace(&mut self.phase, Phase::Current) != Phase::Current {
            self.events.push(Event::Current);
        }
    }

    /// Tells the reader about a gap, unless it knows already. A mirror drops its sources, to start over.
    fn report_gap(&mut self, reason: String) {
        if std::mem::replace(&mut self.phase, Phase::Gap) != Phase::Gap {
            self.events.push(Event::Gap(reason));
        }
        if self.query.is_mirror() {
            self.sources.clear();
        }
    }

    /// Returns the shards that can hold matching keys. A complete hash tag in the prefix selects one shard.
    fn watched_shards(&self) -> Vec<ShardId> {
        let (layout, prefix) = (self.admin.host.effective_layout(), &self.query.prefix);
        hash_tag(prefix).map_or_else(|| layout.ids().collect(), |_| vec![layout.shard_of(prefix)])
    }

    /// Opens sources for these shards, one per node: this node for the shards that it serves, and otherwise the node
    /// that answers its requests for the shard.
    fn open_sources(&mut self, shards: Vec<ShardId>) {
        let (Admin { host, requests, .. }, mut by_node) =
            (&*self.admin, BTreeMap::<_, Vec<_>>::new());
        for shard in shards {
            let this_node = requests.router.serves(shard).then_some(host.id);
            by_node
                .entry(this_node.or_else(|| requests.router.target(shard)))
                .or_default()
                .push(shard);
        }
        for (node, shards) in by_node {
            let (query, is_local) = (self.query.clone(), node == Some(host.id));
            // A feed at a peer, or one that replaces an earlier source, misses the changes from before it opens. That
            // does not matter to a mirror, which lists the current values.
            let has_unreported_late_start =
                !query.is_mirror() && (!is_local || self.phase != Phase::Starting);
            let batches = match node {
                None => {
                    stream::once(Batch::ended(format!("shard {} has no live replica", shards[0])))
                        .boxed()
                }
                Some(_) if is_local => {
                    let feed = Feed::open(&self.admin, query, shards.clone());
                    stream::unfold(feed, async |mut feed| Some((feed.next().await, feed))).boxed()
                }
                Some(peer) => remote::follow(Arc::clone(host), peer, query, shards.clone()).boxed(),
            };
            self.sources.push_back(Source {
                shards,
                batches,
                status: Status::Opening,
                has_unreported_late_start,
            });
        }
    }
}

/// Returns the reason if a batch indicates a gap.
fn gap_reason(batch: &Batch) -> Option<String> {
    match &batch.status {
        Status::Stalled(reason) | Status::Ended(reason) => Some(reason.clone()),
        _ => batch.has_lost_changes().then(|| LOST_REASON.to_owned()),
    }
}
