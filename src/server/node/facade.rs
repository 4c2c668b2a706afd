//! The methods that programs call on a node. Each passes the call to the part that it concerns.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Node;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::change::Changes;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::store::Reader;
use crate::protocol::wire::message::Published;
use crate::server::admin::backup::{Backup, BackupRefused, BeginBackupError, Restore};
use crate::server::admin::levels::WireStatus;
use crate::server::admin::members::{LeaveError, MemberError, MemberStatus};
use crate::server::admin::mode::{self, AbsentMember, SwitchOptions, SwitchReport};
use crate::server::admin::orphans::{self, OrphanStatus};
use crate::server::admin::partitioned::status::ShardsStatus;
use crate::server::admin::ready;
use crate::server::admin::status::{self, Security, Status};
use crate::server::config::NodeConfig;
use crate::server::host::counters::MessageCount;
use crate::server::host::listeners::Listener;
use crate::server::host::stopping::GaveWay;
use crate::server::host::wall;
use crate::server::measure::clients;
use crate::server::replica::guard::ShardGuard;
use crate::server::replica::queries::Agreement;
use crate::storage::Stopped;

impl Node {
    /// Returns the node's id.
    pub fn id(&self) -> NodeId {
        self.host().id
    }

    /// Returns the node's name.
    pub fn name(&self) -> &str {
        &self.config().name
    }

    /// Returns the node's configuration.
    #[doc(hidden)]
    pub fn config(&self) -> &NodeConfig {
        &self.host().config
    }

    /// Returns how the cluster is partitioned, or `None` if every node holds everything.
    #[inline]
    pub fn layout(&self) -> Option<Layout> {
        self.host().layout
    }

    /// Returns the address at which the node listens for peers.
    pub fn address(&self) -> SocketAddr {
        self.net().local_address()
    }

    /// Returns the time on the node's monotonic clock.
    #[doc(hidden)]
    pub fn now(&self) -> Time {
        self.host().now()
    }

    /// Looks for a member at `address`, for as long as the node runs.
    pub fn dial(&self, address: SocketAddr) {
        self.net().dial(address);
    }

    /// Looks for members at a host name or IP address. A name is resolved again as long as the node
    /// runs, at least every 5 seconds while one of its addresses has no link.
    pub fn dial_host(&self, host: &str, port: u16) {
        self.net().dial_host(host, port);
    }

    /// Returns how many messages and bytes the node has sent, by kind.
    pub fn sent(&self) -> Vec<MessageCount> {
        self.host().sent.counts()
    }

    /// Returns the string at `key` in this node's memory.
    ///
    /// **The result may be stale, even in strong mode**, and keys may be missing while the node loads. A partitioned
    /// node finds only the keys of its own replicas. [`Client::get`](crate::Client::get) follows the cluster's mode.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<Vec<u8>> {
        let (key, now) = (key.as_ref(), wall());
        let replica = self.replicas().of_key(key)?;
        // `read` also passes a limit on the work to do without the shard's lock. Ignore it, because exceeding it would
        // take that lock for a large value, and a listener's callback may call this while it already has the lock.
        replica.read(key, |reader, _| reader.string(key, now, |value| value.map(<[u8]>::to_vec)))
    }

    /// Reads at one instant, so that no write is seen in part. `read` may be called more than once.
    ///
    /// **The read is local and may be stale, even in strong mode.** See [`Node::get`]. A partitioned node reads its
    /// control shard, which has no user keys.
    #[inline]
    pub fn read<T>(&self, mut read: impl FnMut(&Reader) -> T) -> T {
        let home = self.home();
        // Try without the lock first. `undivided` returns `None` if a write of several cells overlapped with the read.
        home.reader.undivided(&mut read).unwrap_or_else(|| {
            let _guard = home.lock();
            read(&home.reader)
        })
    }

    /// Returns the time against which TTLs are checked, for the methods of [`Reader`].
    pub fn wall(&self) -> WallTime {
        wall()
    }

    /// Whether the node is closed. Local reads still work then.
    pub fn is_closed(&self) -> bool {
        self.host().is_closed()
    }

    /// Returns the consistency mode.
    ///
    /// An unpartitioned node also reports strong mode while it delays requests, as during a switch. A partitioned
    /// cluster counts as strong from the start of a switch to strong mode until all shards have left it again.
    pub fn mode(&self) -> Mode {
        self.router().mode()
    }

    /// The node's status.
    ///
    /// A partitioned node reports the sum of its own replicas, and no primary or voters, which differ by
    /// shard: see [`Node::shards_status`].
    pub fn status(&self) -> Status {
        status::of(self.admin())
    }

    /// How the node authenticates peers.
    pub fn security(&self) -> Security {
        Security::of(self.config())
    }

    /// The wire levels of this node, the other members and the cluster.
    pub fn wire_status(&self) -> WireStatus {
        WireStatus::of(self.replicas())
    }

    /// Where the shards are and what the cluster waits for; `None` if it is not partitioned.
    ///
    /// Sends one request to each linked node, and waits about 2 s for one that does not answer.
    pub async fn shards_status(&self) -> Option<ShardsStatus> {
        Some(self.admin().procedures.partitioned()?.status().await)
    }

    /// Polls the live peers until all hold the same data, or until `deadline`. Returns the last result.
    ///
    /// A partitioned cluster agrees when the live replicas of every shard do. The hashes in the result then combine all
    /// shards.
    pub async fn agreement(&self, deadline: Instant) -> Agreement {
        self.admin().procedures.agreement(deadline).await
    }

    /// Returns why this node is not ready, or `None` if it serves correctly and the next node may be restarted.
    ///
    /// In strong mode this performs a linearizable read. Links to a majority would not prove a quorum, because those
    /// voters may have lost their votes. A node that only waits for other members to start counts as ready. Otherwise a
    /// tool that starts each node once the previous one is ready would never start them.
    ///
    /// A partitioned node's readiness depends on its own replicas. After a start it also waits until missing copies are
    /// restored.
    pub async fn unready(&self) -> Option<String> {
        ready::unready_reason(self.admin()).await
    }

    /// Whether this node is catching up with a peer that is far ahead, or resyncing.
    ///
    /// Local reads may miss keys meanwhile. Redis clients wait briefly and then get `-LOADING`, while the library's own
    /// methods keep working on the data that has arrived.
    ///
    /// A partitioned node is loading while one of its serving replicas is. A replica that is still being moved to the
    /// node does not count.
    pub fn is_loading(&self) -> bool {
        self.router().serving().iter().any(|it| it.state().is_behind() || it.is_resyncing())
    }

    /// Waits until this node halts because it cannot read the replicated log, and returns the reason and the remedy. A
    /// halted node keeps its data and refuses requests. The caller should close it.
    pub async fn halted(&self) -> String {
        ready::wait_for_halt(self.replicas()).await
    }

    /// Returns why clients' writes are refused now, if they are. If disk space is merely short, deletes still work.
    pub fn refuses_writes(&self) -> Option<String> {
        self.home().growth_refusal()
    }

    /// Waits until this node's writes so far are durable. Returns at once without a data directory.
    ///
    /// # Errors
    /// If the journal has stopped, temporarily or permanently; the error says why.
    pub async fn synced(&self) -> Result<(), Stopped> {
        self.home().sync_and_wait().await
    }

    /// Returns a warning about the voters or the redundancy of shards, if one applies.
    pub fn warning(&self) -> Option<String> {
        self.admin().procedures.warning()
    }

    /// Whether strong mode is stuck on a member that has left or was retired. That member still counts as a voter, and
    /// too few voters are up to remove it.
    #[doc(hidden)]
    pub fn needs_who_is_gone(&self) -> bool {
        ready::is_blocked_by_departed_voter(self.admin())
    }

    /// If this node serves no client because a new cluster still waits for members, describes what is missing and what
    /// to do. An unpartitioned cluster waits like that when it starts in strong mode, and a partitioned one until it
    /// has formed. So does an empty node until it reaches one of its configured peers.
    pub fn waits_to_begin(&self) -> Option<String> {
        self.admin().procedures.waits_to_begin()
    }

    /// Returns the cluster's members: this node first, the others by id.
    pub fn members(&self) -> Vec<MemberStatus> {
        self.admin().members.list()
    }

    /// Finds the member with this name or id prefix.
    ///
    /// # Errors
    /// If no member matches, or more than one.
    pub fn member(&self, wanted: &str) -> Result<MemberStatus, MemberError> {
        self.admin().members.find(wanted)
    }

    /// Retires the member with this name or id prefix.
    ///
    /// # Errors
    /// If no member matches, more than one does, the member is up or is this node, or this node takes no writes now.
    pub fn retire(&self, wanted: &str) -> Result<MemberStatus, MemberError> {
        self.admin().members.retire(wanted)
    }

    /// Leaves the cluster: stops accepting writes, and waits until peers hold all of this node's writes and no longer
    /// need its vote. [`Node::left`] then completes, and the node's owner should close it.
    ///
    /// # Errors
    /// If no peer is up, the other voters would have no quorum, or the writes or the vote are not taken over in time.
    /// The node then stays a member.
    ///
    /// A partitioned node first moves all its replicas away, so `within` must allow for copying them. It returns
    /// [`LeaveError::Alone`] if fewer nodes would remain than a shard has replicas.
    pub async fn leave(&self, within: Duration) -> Result<(), LeaveError> {
        self.admin().procedures.leave(within).await
    }

    /// Waits until the node has left the cluster and is to be closed.
    pub async fn left(&self) {
        self.host().stopping.left().await;
    }

    /// Waits until this node stops as a duplicate: an older node turns out to have the same identity. This node then
    /// refuses writes, and the caller should close it.
    pub async fn gave_way(&self) -> GaveWay {
        self.host().stopping.stopped_as_duplicate(self.config()).await
    }

    /// Hands the writes that only this node has over to a linked peer, for at most `within`. Call it before
    /// [`Node::close`], after clients have stopped writing. It waits while data is being transferred, and logs what no
    /// peer has confirmed.
    ///
    /// A node without a data directory loses everything when it stops. So it also hands its vote over if it is one of
    /// fewer than three voters. In a partitioned cluster, it moves a shard's only copy to another node, if there is
    /// one.
    ///
    /// A node that has handed everything over announces its stop. The others then no longer count it when they need a
    /// majority of the members. This does not change the quorum of strong mode's voters.
    pub async fn drain(&self, within: Duration) {
        self.admin().procedures.drain(Instant::now() + within).await;
    }

    /// Switches the whole cluster's mode. For a switch to strong mode, all members that are not left out must be
    /// reachable.
    ///
    /// # Errors
    /// If an entry of `options.without` matches no member, or several. Nothing was changed.
    pub async fn switch_mode(
        &self,
        to: Mode,
        options: &SwitchOptions,
    ) -> Result<SwitchReport, MemberError> {
        let mut report = mode::switch(self.admin(), to, options).await?;
        if to == Mode::Eventual
            && matches!(report.outcome, "done" | "possible")
            && let Some(caution) = clients::switch_caution(self.admin()).await
        {
            report.text += &format!(". {caution}");
        }
        Ok(report)
    }

    /// After a switch was refused as `unreachable`, returns the members to leave out so that another attempt can
    /// succeed. The list includes those that `options` left out already.
    ///
    /// It is empty for any other outcome. It is also empty if this node sees one of the unreachable members as up,
    /// because only members that are down can be left out.
    pub fn absent_members(
        &self,
        options: &SwitchOptions,
        report: &SwitchReport,
    ) -> Vec<AbsentMember> {
        mode::absent_members(&self.admin().members, options, report)
    }

    /// Returns the orphans (writes that were set aside) of all this node's replicas. They are read lazily.
    pub fn orphans(&self) -> impl Iterator<Item = OrphanStatus> + Send + use<> {
        orphans::list(self.replicas()).map(|(orphan, _)| orphan)
    }

    /// Discards all orphans if there are exactly `count`, and returns whether it did. The caller passes the number that
    /// it has listed, so that an orphan that has appeared since is not discarded unseen.
    pub fn dismiss_orphans(&self, count: usize) -> bool {
        orphans::dismiss(self.replicas(), count)
    }

    /// Begins a backup of all data that this node stores. In a partitioned cluster, the backup has all shards.
    ///
    /// # Errors
    /// When this node knows that its copy is partial, when it has no quorum in strong mode, or when the system gives no random numbers.
    pub fn backup(&self) -> Result<Backup, BackupRefused> {
        let (only_own_replicas, has_damaged_shard) = (false, false);
        Ok(self.begin_backup(only_own_replicas, has_damaged_shard)?)
    }

    /// Like [`Node::backup`]. With `only_own_replicas`, it reads this node's replicas even if they are damaged or
    /// stale.
    pub(crate) fn begin_backup(
        &self,
        only_own_replicas: bool,
        has_damaged_shard: bool,
    ) -> Result<Backup, BeginBackupError> {
        Backup::begin(self.admin(), only_own_replicas, has_damaged_shard, Arc::clone(&self.0) as _)
    }

    /// Begins to restore a backup into this node, by the rules of `protocol::lifecycle::restore`.
    pub fn restore(&self) -> Restore {
        Restore::begin(self.admin(), Arc::clone(&self.0) as _)
    }

    /// Subscribes to published messages and, after [`Node::hear_changes`], to local changes of keys.
    ///
    /// The callbacks run on any thread, under a lock, and must not block.
    #[doc(hidden)]
    pub fn listen(
        &self,
        published: impl Fn(Vec<Published>) + Send + Sync + 'static,
        changed: impl Fn(Changes) + Send + Sync + 'static,
    ) -> Arc<Listener> {
        self.host().listeners.add(Box::new(published), Box::new(changed))
    }

    /// Turns a listener's notifications of key changes on or off.
    #[doc(hidden)]
    pub fn hear_changes(&self, listener: &Listener, enabled: bool) {
        listener.set_wants_changes(enabled);
        self.replicas().update_change_events(enabled);
    }

    /// Publishes messages to all peers, and to all local listeners other than `except`.
    ///
    /// A message longer than `PUBLISHED_BYTES_MAX` is delivered only
    /// locally.
    #[doc(hidden)]
    pub fn publish(&self, messages: Vec<Published>, except: Option<&Arc<Listener>>) {
        self.requests().publish(&messages, except);
    }
}

#[doc(hidden)]
impl Node {
    /// Locks the home shard: the only one, or the control shard.
    pub fn enter(&self) -> ShardGuard<'_> {
        self.home().lock()
    }
}
