//! The registry of connected clients, which the `CLIENT` commands, `INFO` and the module `failover` use.
//!
//! Each connection shares a [`ClientHandle`] with the registry. To keep commands on keys cheap, the connection records
//! them in its handle once per batch, not once per command. Another thread can close a connection through its handle.
//! That shuts the socket down, which the event loop's poll reports like any other socket event. Windows reports
//! nothing, so the closing thread also sends `Completion::ConnectionsKilled`.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use async_std::channel::Sender;
use event_listener::Event as Signal;
use mio::net::TcpStream;

use super::command::argument_excerpt;
use super::parse::{Arguments, integer};
use super::reply::{Protocol, Replies};
use crate::lock::Mutex;
use crate::net::wait;
use crate::protocol::command::operation::Answer;
use crate::protocol::model::database::Database;

/// The maximum length of a client's name or library name. It exceeds what any library sends, yet 10,000 names take only
/// megabytes. Redis has no limit.
pub(crate) const NAME_BYTES_MAX: usize = 256;

/// A thread-safe handle to one connected client: its socket, and the state that `CLIENT LIST` shows.
#[derive(Debug)]
pub struct ClientHandle {
    id: u64,
    peer_address: SocketAddr,
    local_address: SocketAddr,
    connected_at: Instant,
    stream: TcpStream,
    /// Set by `close`.
    is_closing: AtomicBool,
    /// Set once the connection has ended and the registry has removed it.
    is_unregistered: AtomicBool,
    /// Notified when `is_closing` or `is_unregistered` is set.
    close_signal: Signal,
    /// Whether the client has closed its side.
    has_hung_up: AtomicBool,
    /// The index of the selected database.
    database: AtomicU8,
    /// Whether the client is blocked, as in `WAIT` or `BLPOP`.
    is_blocked: AtomicBool,
    /// The number of commands queued since `MULTI`, plus 1; 0 outside a transaction.
    queued_plus_one: AtomicUsize,
    /// Set by `READONLY`: reads are served from the local replica even in strong mode.
    reads_locally: AtomicBool,
    /// Sends `CLIENT UNBLOCK` requests to the running blocking command or `WAIT`. Cleared when that command ends or the
    /// connection closes.
    unblock_sender: Mutex<Option<Sender<Unblock>>>,
    /// The numbers of subscribed channels, patterns and shard channels.
    subscription_counts: [AtomicUsize; 3],
    info: Mutex<ClientInfo>,
}

/// A `CLIENT UNBLOCK` request, which one client (the caller) sends to the waiting command of another.
#[derive(Debug)]
pub(super) struct Unblock {
    /// Whether the wait ends with an `UNBLOCKED` error rather than like a timeout.
    pub(super) with_error: bool,
    /// A message on this channel makes the caller's reply 1. Dropping it without a message makes the reply 0.
    pub(super) confirmation: Sender<()>,
}

/// The mutable details of a client that `CLIENT LIST` shows.
#[derive(Debug, Clone)]
struct ClientInfo {
    name: String,
    library: String,
    library_version: String,
    protocol: Protocol,
    last_command: &'static str,
    last_active_at: Instant,
}

impl ClientHandle {
    /// Returns the connection's id, which the listener never reuses.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The address that the client has connected to.
    pub(super) fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// The address that the client has connected from.
    pub(super) fn peer_address(&self) -> SocketAddr {
        self.peer_address
    }

    pub(super) fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// Returns the name that the client has set; empty if none.
    pub fn name(&self) -> String {
        self.info.lock().name.clone()
    }

    /// Sets the client's name.
    pub(crate) fn rename(&self, name: &str) {
        name.clone_into(&mut self.info.lock().name);
    }

    /// Records the name of the client's library.
    pub(crate) fn use_library(&self, library: &str) {
        library.clone_into(&mut self.info.lock().library);
    }

    /// Records the version of the client's library.
    pub(crate) fn use_library_version(&self, version: &str) {
        version.clone_into(&mut self.info.lock().library_version);
    }

    /// Records the client's last command, its time and the protocol version in use.
    pub(crate) fn active(&self, command: &'static str, protocol: Protocol, now: Instant) {
        let mut info = self.info.lock();
        info.last_command = command;
        info.protocol = protocol;
        info.last_active_at = now;
    }

    /// Records the numbers of subscribed channels, patterns and shard channels.
    pub(super) fn set_subscription_counts(&self, counts: [usize; 3]) {
        for (stored, count) in self.subscription_counts.iter().zip(counts) {
            stored.store(count, Ordering::Relaxed);
        }
    }

    /// Sets whether the client's reads are served from the local replica.
    pub(super) fn set_reads_locally(&self, locally: bool) {
        self.reads_locally.store(locally, Ordering::Relaxed);
    }

    /// Whether the client's reads are served from the local replica even in strong mode.
    pub(super) fn reads_locally(&self) -> bool {
        self.reads_locally.load(Ordering::Relaxed)
    }

    /// The selected database.
    #[inline]
    pub(super) fn database(&self) -> Database {
        Database::try_from(i64::from(self.database.load(Ordering::Relaxed))).unwrap_or_default()
    }

    pub(super) fn select(&self, database: Database) {
        self.database.store(database.index() as u8, Ordering::Relaxed);
    }

    /// Records that the client has closed its side of the connection.
    pub(super) fn mark_hung_up(&self) {
        self.has_hung_up.store(true, Ordering::Relaxed);
    }

    /// Whether the client has disconnected, so that its blocking command must not pop an element. This also checks the
    /// socket, because a busy event loop may not have noticed the disconnect yet.
    pub(super) fn is_disconnected(&self) -> bool {
        self.is_closing()
            || self.has_hung_up.load(Ordering::Relaxed)
            || crate::system::has_hung_up(&self.stream)
    }

    /// Records whether the client is blocked.
    pub(super) fn set_blocked(&self, is_blocked: bool) {
        self.is_blocked.store(is_blocked, Ordering::Relaxed);
    }

    /// Records the number of queued commands, or `None` outside a transaction.
    pub(super) fn set_queued_count(&self, queued: Option<usize>) {
        self.queued_plus_one.store(queued.map_or(0, |count| count + 1), Ordering::Relaxed);
    }

    /// Routes `CLIENT UNBLOCK` requests to `sender`. If the connection is already closing, drops `sender` instead,
    /// which interrupts the wait at once.
    pub(super) fn begin_wait(&self, sender: Sender<Unblock>) {
        let mut unblock_sender = self.unblock_sender.lock();
        *unblock_sender = (!self.is_closing()).then_some(sender);
    }

    pub(super) fn end_wait(&self) {
        self.set_blocked(false);
        self.unblock_sender.lock().take();
    }

    /// Passes a `CLIENT UNBLOCK` request to the client's waiting command. Returns `false` if no command is waiting.
    pub(super) fn unblock(&self, request: Unblock) -> bool {
        let unblock_sender = self.unblock_sender.lock();
        unblock_sender.as_ref().is_some_and(|sender| sender.try_send(request).is_ok())
    }

    /// Whether the client is blocked. A client that has hung up stays registered briefly, but does not count as
    /// blocked.
    fn is_blocked(&self) -> bool {
        self.is_blocked.load(Ordering::Relaxed) && !self.has_hung_up.load(Ordering::Relaxed)
    }

    fn subscription_counts(&self) -> [usize; 3] {
        self.subscription_counts.each_ref().map(|count| count.load(Ordering::Relaxed))
    }

    /// Whether the client matches a `TYPE` filter.
    fn has_type(&self, client_type: ClientType) -> bool {
        let is_subscriber = self.subscription_counts() != [0; 3];
        match client_type {
            ClientType::Normal => !is_subscriber,
            ClientType::Subscriber => is_subscriber,
            ClientType::Replica => false,
        }
    }

    /// Closes the connection. Any thread may call this.
    pub fn close(&self) {
        // Shut down only once, because each shutdown causes another poll event.
        if self.is_closing.swap(true, Ordering::AcqRel) {
            return;
        }
        // Dropping the sender interrupts a waiting command.
        self.unblock_sender.lock().take();
        self.close_signal.notify(usize::MAX);
        // An error means that the client has already disconnected.
        let _ = self.stream.shutdown(Shutdown::Both);
    }

    /// Completes once `close` has been called.
    pub(super) async fn closed(&self) {
        wait::until(&self.close_signal, || self.is_closing()).await;
    }

    /// Completes when the connection has ended and none of its requests is in flight.
    pub(super) async fn unregistered(&self) {
        wait::until(&self.close_signal, || self.is_unregistered.load(Ordering::Acquire)).await;
    }

    /// Whether `close` has been called.
    pub(crate) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Acquire)
    }

    /// Appends the client's line of `CLIENT LIST` to `text`.
    fn describe(&self, now: Instant, text: &mut String) {
        let info = self.info.lock().clone();
        let age = now.saturating_duration_since(self.connected_at).as_secs();
        let idle = now.saturating_duration_since(info.last_active_at).as_secs();
        let [channels, patterns, shard_channels] = self.subscription_counts();
        let version = match info.protocol {
            Protocol::Resp2 => 2,
            Protocol::Resp3 => 3,
        };
        let (queued_plus_one, database) =
            (self.queued_plus_one.load(Ordering::Relaxed), self.database());
        let flags = [
            (queued_plus_one > 0, 'x'),
            (self.has_type(ClientType::Subscriber), 'P'),
            (self.is_blocked(), 'b'),
            (self.reads_locally(), 'r'),
        ];
        let flags: String =
            flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).collect();
        // Writing to a string cannot fail.
        let _ = writeln!(
            text,
            "id={} addr={} laddr={} name={} age={age} idle={idle} flags={} db={database} sub={channels} psub={patterns} ssub={shard_channels} \
             multi={} cmd={} user=default redir=-1 resp={version} lib-name={} lib-ver={}",
            self.id,
            self.peer_address,
            self.local_address,
            info.name,
            if flags.is_empty() { "N" } else { &flags },
            queued_plus_one as i64 - 1,
            info.last_command,
            info.library,
            info.library_version,
        );
    }
}

/// The registry of a listener's connected clients.
#[derive(Debug, Default)]
pub struct Clients {
    handles: Mutex<BTreeMap<u64, Arc<ClientHandle>>>,
    last_id: AtomicU64,
    pub(super) referrals: Referrals,
}

impl Clients {
    /// Registers a new connection. Returns the stream as the error if `clients_max` clients are already connected.
    pub(super) fn register(
        &self,
        stream: TcpStream,
        peer_address: SocketAddr,
        clients_max: usize,
    ) -> Result<Arc<ClientHandle>, TcpStream> {
        let local_address = stream.local_addr().unwrap_or(peer_address);
        let now = Instant::now();
        let mut handles = self.handles.lock();
        if handles.len() >= clients_max {
            return Err(stream);
        }
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let info = ClientInfo {
            name: String::new(),
            library: String::new(),
            library_version: String::new(),
            protocol: Protocol::Resp2,
            last_command: "NULL",
            last_active_at: now,
        };
        let handle = Arc::new(ClientHandle {
            id,
            peer_address,
            local_address,
            connected_at: now,
            stream,
            is_closing: AtomicBool::new(false),
            is_unregistered: AtomicBool::new(false),
            close_signal: Signal::new(),
            has_hung_up: AtomicBool::new(false),
            database: AtomicU8::new(0),
            is_blocked: AtomicBool::new(false),
            queued_plus_one: AtomicUsize::new(0),
            reads_locally: AtomicBool::new(false),
            unblock_sender: Mutex::default(),
            subscription_counts: Default::default(),
            info: Mutex::new(info),
        });
        handles.insert(id, Arc::clone(&handle));
        Ok(handle)
    }

    /// Unregisters a connection that has ended.
    pub fn leave(&self, handle: &ClientHandle) {
        self.handles.lock().remove(&handle.id);
        handle.is_unregistered.store(true, Ordering::Release);
        handle.close_signal.notify(usize::MAX);
    }

    pub(super) fn find(&self, id: u64) -> Option<Arc<ClientHandle>> {
        self.handles.lock().get(&id).cloned()
    }

    /// Closes the connections that `predicate` selects, and returns their number.
    pub(super) fn close_where(&self, predicate: impl Fn(&ClientHandle) -> bool) -> usize {
        self.handles
            .lock()
            .values()
            .filter(|handle| predicate(handle))
            .map(|handle| handle.close())
            .count()
    }

    /// Returns the number of connected clients.
    pub fn count(&self) -> usize {
        self.handles.lock().len()
    }

    /// Returns the address of the client that has been connected longest.
    pub(super) fn oldest_address(&self) -> Option<SocketAddr> {
        self.handles.lock().values().next().map(|handle| handle.peer_address)
    }

    /// Returns the number of blocked clients.
    pub(crate) fn blocked(&self) -> usize {
        self.handles.lock().values().filter(|handle| handle.is_blocked()).count()
    }

    /// Answers `CLIENT INFO`.
    pub(crate) fn reply_one(&self, handle: &ClientHandle, replies: &mut Replies) {
        let mut text = String::new();
        handle.describe(Instant::now(), &mut text);
        replies.verbatim(&text);
    }

    /// Answers `CLIENT LIST [TYPE type] [ID id ...]`; `filters` are what follows `LIST`.
    pub(crate) fn reply_list(&self, filters: Arguments<'_>, replies: &mut Replies) {
        let keyword = filters.at(0).to_ascii_lowercase();
        let wanted: Box<dyn Fn(&ClientHandle) -> bool> = match (keyword.as_slice(), filters.len()) {
            (_, 0) => Box::new(|_| true),
            (b"type", 2) => match parse_client_type(filters.at(1)) {
                Ok(wanted) => Box::new(move |handle| handle.has_type(wanted)),
                Err(error) => return replies.error(error),
            },
            (b"id", 2..) => {
                let ids = filters.skip(1).iter().map(integer).collect::<Option<Vec<i64>>>();
                let Some(ids) = ids else { return replies.error("ERR Invalid client ID") };
                Box::new(move |handle| i64::try_from(handle.id).is_ok_and(|id| ids.contains(&id)))
            }
            _ => return replies.error("ERR syntax error"),
        };
        let now = Instant::now();
        let mut text = String::new();
        let handles = self.handles.lock();
        handles
            .values()
            .filter(|handle| wanted(handle))
            .for_each(|handle| handle.describe(now, &mut text));
        replies.verbatim(&text);
    }

    /// Answers `CLIENT KILL`; `arguments` are what follows `KILL`. Returns whether the calling client matched too, in
    /// which case it must be closed after its reply.
    pub fn kill(
        &self,
        arguments: Arguments<'_>,
        caller: &ClientHandle,
        replies: &mut Replies,
    ) -> bool {
        let outcome = self.close_matching(arguments, caller);
        outcome.answer.write(replies);
        outcome.includes_caller
    }

    /// Closes the connections that match the arguments of `CLIENT KILL`, except the caller's, which must get its reply
    /// first.
    pub(super) fn close_matching(
        &self,
        arguments: Arguments<'_>,
        caller: &ClientHandle,
    ) -> KillOutcome {
        // The old form, `CLIENT KILL ip:port`, replies with `OK` or an error instead of a count.
        let is_old_form = arguments.len() == 1;
        let filter = if is_old_form {
            Ok(KillFilter { address: Some(arguments.at(0)), ..KillFilter::default() })
        } else {
            KillFilter::parse(arguments)
        };
        let mut closed_others = Vec::new();
        if let Ok(filter) = &filter {
            closed_others.extend(
                self.handles.lock().values().filter(|it| filter.matches(it, caller)).cloned(),
            );
        }
        let match_count = closed_others.len();
        closed_others.retain(|handle| handle.id != caller.id);
        closed_others.iter().for_each(|handle| handle.close());
        // `Answer::Misread` is an error reply with the given text.
        let answer = match filter {
            Err(error) => Answer::Misread(error.into()),
            Ok(_) if !is_old_form => Answer::Integer(match_count as i64),
            Ok(_) if match_count == 0 => Answer::Misread("ERR No such client".into()),
            Ok(_) => Answer::Ok,
        };
        KillOutcome { answer, includes_caller: closed_others.len() < match_count, closed_others }
    }
}

/// The result of `CLIENT KILL`.
pub(super) struct KillOutcome {
    pub(super) answer: Answer,
    /// The connections that were closed.
    pub(super) closed_others: Vec<Arc<ClientHandle>>,
    /// Whether the calling client matched too.
    pub(super) includes_caller: bool,
}

/// The filters of `CLIENT KILL`.
#[derive(Debug, Default)]
struct KillFilter<'a> {
    id: Option<i64>,
    client_type: Option<ClientType>,
    address: Option<&'a [u8]>,
    local_address: Option<&'a [u8]>,
    skip_me: bool,
}

impl<'a> KillFilter<'a> {
    /// Parses filter and value pairs, or returns the error for the client.
    fn parse(arguments: Arguments<'a>) -> Result<Self, String> {
        let mut filter = KillFilter { skip_me: true, ..KillFilter::default() };
        if !arguments.len().is_multiple_of(2) {
            return Err("ERR syntax error".to_owned());
        }
        for index in (0..arguments.len()).step_by(2) {
            let value = arguments.at(index + 1);
            match arguments.at(index).to_ascii_lowercase().as_slice() {
                b"id" => {
                    let id = integer(value).filter(|&id| id > 0);
                    filter.id = Some(id.ok_or("ERR client-id should be greater than 0")?);
                }
                b"type" => filter.client_type = Some(parse_client_type(value)?),
                b"addr" => filter.address = Some(value),
                b"laddr" => filter.local_address = Some(value),
                b"user" if value == b"default" => {}
                b"user" => return Err(format!("ERR No such user '{}'", argument_excerpt(value))),
                b"skipme" if value.eq_ignore_ascii_case(b"yes") => filter.skip_me = true,
                b"skipme" if value.eq_ignore_ascii_case(b"no") => filter.skip_me = false,
                _ => return Err("ERR syntax error".to_owned()),
            }
        }
        Ok(filter)
    }

    fn matches(&self, handle: &ClientHandle, caller: &ClientHandle) -> bool {
        let matches_address = |wanted: Option<&[u8]>, address: SocketAddr| {
            wanted.is_none_or(|wanted| wanted == address.to_string().as_bytes())
        };
        self.client_type.is_none_or(|wanted| handle.has_type(wanted))
            && self.id.is_none_or(|id| i64::try_from(handle.id) == Ok(id))
            && matches_address(self.address, handle.peer_address)
            && matches_address(self.local_address, handle.local_address)
            && !(self.skip_me && handle.id == caller.id)
    }
}

/// The client types of Redis' `TYPE` filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientType {
    Normal,
    Subscriber,
    /// A Redis replica or master. Neither ever connects to this listener.
    Replica,
}

/// Parses the value of a `TYPE` filter.
fn parse_client_type(name: &[u8]) -> Result<ClientType, String> {
    match name.to_ascii_lowercase().as_slice() {
        b"normal" => Ok(ClientType::Normal),
        b"pubsub" => Ok(ClientType::Subscriber),
        b"master" | b"replica" | b"slave" => Ok(ClientType::Replica),
        _ => Err(format!("ERR Unknown client type '{}'", argument_excerpt(name))),
    }
}

/// Returns `name` as text if it is a valid client name: short, printable and without spaces, so that it cannot break a
/// line of `CLIENT LIST`.
pub(crate) fn valid_name(name: &[u8]) -> Option<&str> {
    let fits = name.len() <= NAME_BYTES_MAX && name.iter().all(u8::is_ascii_graphic);
    fits.then(|| std::str::from_utf8(name).ok()).flatten()
}

/// The listener's addresses at which this node has *referred* a Sentinel client to itself, by reporting itself as the
/// master. When the node stops being the master, `failover` disconnects the clients at these addresses, so that they
/// look for the new one.
///
/// An address maps to `true` if a client has been referred there since `failover` last disconnected its clients.
#[derive(Debug, Default, Clone)]
pub(super) struct Referrals(pub(super) Arc<Mutex<BTreeMap<SocketAddr, bool>>>);

impl Referrals {
    /// Records that a Sentinel client was sent to the listener's address `local_address`.
    pub(super) fn add(&self, local_address: SocketAddr) {
        self.0.lock().insert(local_address, true);
    }
}
