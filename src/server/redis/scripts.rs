//! The script cache, which the nodes of a cluster share.
//!
//! A node *announces* `SCRIPT LOAD` and `SCRIPT FLUSH` to all linked peers. A node that was away misses such
//! announcements, so it *looks up* a script at its peers when a client names one that it lacks.
//!
//! A node that missed a flush must not bring the old scripts back. So every entry has the time at which it was cached,
//! and every request and response carries the time of the last flush that its sender knows of. The receiver drops the
//! entries from before that flush.
//!
//! Nothing is stored on disk. Replication does not depend on the cache, because a request to run a script carries the
//! script itself to the replicas.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use async_lock::Semaphore;
use async_std::channel;
use async_std::future::timeout;

use crate::lock::Mutex;
use crate::protocol::command::script::Script;
use crate::protocol::model::replica_state::{ServiceState, Wait};
use crate::server::host::wall;
use crate::server::replica::Replica;
use crate::server::rpc;
use crate::server::rpc::scripts::{CacheTime, Entry, Message, PEER_TIME, Sha};
use crate::task;

/// The most memory for scripts that came with `SCRIPT LOAD`, and as much again for those of `EVAL`.
const CACHE_BYTES_MAX: usize = 32 << 20;

/// For this long after the first Redis listener has opened, a lookup waits for links to come up. It retries every
/// `STARTUP_RETRY_INTERVAL` meanwhile.
const STARTUP_PERIOD: Duration = Duration::from_secs(3);
const STARTUP_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The most announcements in flight, and likewise the most lookups. It must stay well below the 64 requests that a peer
/// serves at once.
const EXCHANGES_MAX: usize = 8;

/// Once a response has reached this size, no further script is added to it. The peer that asked then asks again for the
/// rest.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// A node's scripts.
pub(crate) struct Scripts {
    home: Arc<Replica>,
    cache: Mutex<Cache>,
    /// When the first Redis listener opened.
    listening_since: OnceLock<Instant>,
    announcements: Semaphore,
    lookups: Semaphore,
}

/// The cached scripts. Those of `EVAL` have their own pool, so that generated scripts cannot displace an application's.
#[derive(Default)]
struct Cache {
    loaded: ScriptPool,
    evaluated: ScriptPool,
    /// The time of the last known flush.
    flushed_at: CacheTime,
    /// The time of the newest entry that this cache has seen.
    newest_entry_at: CacheTime,
}

/// A pool of scripts that evicts the oldest when it is full.
#[derive(Default)]
struct ScriptPool {
    by_sha: BTreeMap<Sha, Entry>,
    by_age: VecDeque<Sha>,
    bytes: usize,
}

impl ScriptPool {
    fn insert(&mut self, entry: Entry) {
        let sha = Sha::of(&entry.script);
        if let Some(existing) = self.by_sha.get_mut(&sha) {
            existing.cached = existing.cached.max(entry.cached);
            return;
        }
        self.bytes += entry.script.bytes();
        self.by_age.push_back(sha.clone());
        self.by_sha.insert(sha, entry);
        while let Some(oldest) = self.by_age.pop_front_if(|_| self.bytes > CACHE_BYTES_MAX) {
            self.bytes -= self.by_sha.remove(&oldest).map_or(0, |it| it.script.bytes());
        }
    }

    /// Drops the scripts that were cached up to `flushed_at`.
    fn drop_until(&mut self, flushed_at: CacheTime) {
        self.by_sha.retain(|_, entry| entry.cached > flushed_at);
        self.by_age.retain(|sha| self.by_sha.contains_key(sha));
        self.bytes = self.by_sha.values().map(|entry| entry.script.bytes()).sum();
    }
}

impl Cache {
    fn get(&self, sha: &Sha) -> Option<&Entry> {
        self.loaded.by_sha.get(sha).or_else(|| self.evaluated.by_sha.get(sha))
    }

    /// Returns the time for a new load or flush. It is the wall clock, raised if necessary, because another node's
    /// clock may be ahead. A new load must be later than the last flush, or that flush would drop it. A new flush must
    /// be no earlier than any entry, or that entry would survive it.
    fn next_time(&self) -> CacheTime {
        CacheTime(wall().0.max(self.flushed_at.0.saturating_add(1))).max(self.newest_entry_at)
    }

    /// Applies a flush if it is news, and adds the entries that are newer than the last flush.
    fn merge(&mut self, flushed_at: CacheTime, entries: impl IntoIterator<Item = Entry>) {
        if flushed_at > self.flushed_at {
            self.flushed_at = flushed_at;
            self.loaded.drop_until(flushed_at);
            self.evaluated.drop_until(flushed_at);
        }
        for entry in entries.into_iter().filter(|entry| entry.cached > self.flushed_at) {
            self.newest_entry_at = self.newest_entry_at.max(entry.cached);
            let pool = if entry.is_loaded { &mut self.loaded } else { &mut self.evaluated };
            pool.insert(entry);
        }
    }
}

impl Scripts {
    pub(super) fn new(home: Arc<Replica>) -> Self {
        Self {
            home,
            cache: Mutex::default(),
            listening_since: OnceLock::new(),
            announcements: Semaphore::new(EXCHANGES_MAX),
            lookups: Semaphore::new(EXCHANGES_MAX),
        }
    }

    /// Records that clients can connect from now on, which starts the `STARTUP_PERIOD`.
    pub(crate) fn mark_listening(&self) {
        self.listening_since.get_or_init(Instant::now);
    }

    fn is_starting(&self) -> bool {
        self.listening_since
            .get()
            .is_some_and(|listening_since| listening_since.elapsed() < STARTUP_PERIOD)
    }

    /// Returns how many scripts this node has cached.
    pub(crate) fn count(&self) -> usize {
        let Cache { loaded, evaluated, .. } = &*self.cache.lock();
        let others = evaluated.by_sha.keys().filter(|sha| !loaded.by_sha.contains_key(*sha));
        loaded.by_sha.len() + others.count()
    }

    pub(crate) fn get(&self, sha: &Sha) -> Option<Arc<Script>> {
        self.cache.lock().get(sha).map(|entry| Arc::clone(&entry.script))
    }

    /// Caches a script at this node. `is_loaded` says that it came with `SCRIPT LOAD`. Returns the message for
    /// `announce`.
    pub(crate) fn insert(&self, script: Arc<Script>, is_loaded: bool) -> Message {
        let mut cache = self.cache.lock();
        let (flushed_at, entry) =
            (cache.flushed_at, Entry { script, cached: cache.next_time(), is_loaded });
        cache.merge(flushed_at, [entry.clone()]);
        Message { flushed: flushed_at, entries: vec![entry], wanted: Vec::new() }
    }

    /// Empties this node's cache. Returns the message for [`Self::announce`].
    pub(crate) fn flush(&self) -> Message {
        let mut cache = self.cache.lock();
        let flushed_at = cache.next_time();
        cache.merge(flushed_at, []);
        Message { flushed: flushed_at, ..Message::default() }
    }

    /// Merges a peer's request or response into the cache. Returns the response to a request.
    pub(crate) fn receive(&self, message: Message) -> Message {
        let (mut cache, mut bytes) = (self.cache.lock(), 0);
        cache.merge(message.flushed, message.entries);
        let found = message.wanted.iter().filter_map(|sha| cache.get(sha)).take_while(|entry| {
            let has_room = bytes < RESPONSE_BYTES_MAX;
            bytes += entry.script.bytes();
            has_room
        });
        Message { flushed: cache.flushed_at, entries: found.cloned().collect(), wanted: Vec::new() }
    }

    /// Builds a request for the `shas` that are not cached.
    fn request_for_missing(&self, shas: &[Sha]) -> Message {
        let cache = self.cache.lock();
        let wanted = shas.iter().filter(|sha| cache.get(sha).is_none()).cloned().collect();
        Message { flushed: cache.flushed_at, entries: Vec::new(), wanted }
    }

    /// Whether a peer may have a script that this node lacks, so that a lookup is worthwhile.
    pub(crate) fn may_find_at_peers(&self) -> bool {
        self.is_starting() || !self.home.host.net().peer_ids().is_empty()
    }

    /// Sends a load or a flush to all linked peers, and waits for them for at most [`PEER_TIME`].
    pub(crate) async fn announce(self: Arc<Self>, message: Message) {
        let announce = async {
            let _permit = self.announcements.acquire().await;
            let responses = self.send_to_peers(&message);
            while responses.recv().await.is_ok() {}
        };
        let _ = timeout(PEER_TIME, announce).await;
    }

    /// Fetches scripts from the linked peers. Returns once all are here, all peers have responded, or time is up.
    pub(crate) async fn fetch(self: Arc<Self>, shas: Vec<Sha>) {
        loop {
            let is_last_attempt = !self.expects_links();
            self.fetch_from_linked(&shas).await;
            if is_last_attempt || self.request_for_missing(&shas).wanted.is_empty() {
                return;
            }
            task::sleep(STARTUP_RETRY_INTERVAL).await;
        }
    }

    /// Whether the node has just started, and either has not learned the mode or lacks a link to some member.
    fn expects_links(&self) -> bool {
        self.is_starting() && {
            let member_count = self.home.lock().shard().member_levels().count();
            matches!(
                self.home.state().service,
                ServiceState::Wait(Wait::UnknownMode | Wait::FirstPeer)
            ) || self.home.host.net().peer_addresses().len() < member_count
        }
    }

    /// Asks the linked peers for the missing scripts, for at most `PEER_TIME`. A response has a size limit, so it asks
    /// again as long as the last request brought some script.
    async fn fetch_from_linked(self: &Arc<Self>, shas: &[Sha]) {
        let mut missing_before = usize::MAX;
        let fetch = async {
            let _permit = self.lookups.acquire().await;
            // Continue while some scripts are missing, but fewer than before the last request.
            while let request = self.request_for_missing(shas)
                && (1..missing_before).contains(&request.wanted.len())
            {
                missing_before = request.wanted.len();
                let responses = self.send_to_peers(&request);
                while responses.recv().await.is_ok()
                    && !self.request_for_missing(shas).wanted.is_empty()
                {}
            }
        };
        let _ = timeout(PEER_TIME, fetch).await;
    }

    /// Sends a request to each peer. The channel yields once for each response that has been merged.
    fn send_to_peers(self: &Arc<Self>, request: &Message) -> channel::Receiver<()> {
        let peers = self.home.host.net().peer_ids();
        let (done, responses) = channel::bounded(peers.len().max(1));
        for peer in peers {
            let (scripts, done) = (Arc::clone(self), done.clone());
            let request = rpc::Request::Scripts(request.clone());
            task::spawn(async move {
                if let Some(rpc::Response::Scripts(response)) =
                    scripts.home.host.call(peer, request).await
                {
                    scripts.receive(response);
                    // The caller may have what it needs already and be gone, so a failed send is ignored.
                    let _ = done.try_send(());
                }
            });
        }
        responses
    }
}
