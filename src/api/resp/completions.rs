//! What has come to pass elsewhere and lets connections go on: one queue, and one way to wake the
//! listener's thread.
//!
//! Replies may wait for a sync of the journal, for an answer of the shard that comes later, or for
//! peers. Whoever brings that about, on whatever thread, puts a [`Completion`] here and goes on. The
//! listener's thread is woken only if it sleeps, once for everything that has gathered until it looks: a
//! sync that lets a hundred clients go on costs one system call, and none if the thread is busy.
//!
//! While a sync is under way the listener's thread may wait for that alone, however many sockets stir.
//!
//! What must stay true: between looking for the last time and falling asleep nothing is missed. Both
//! sides write their own flag before they read the other's, in one total order (`SeqCst`).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Wake;
use std::time::{Duration, Instant};

use event_listener::{Event, Listener, listener};
use mio::net::TcpStream;
use mio::{Registry, Token as Source, Waker};

use super::notify::Notify;
use super::reply::Replies;
use crate::lock::Mutex;
use crate::protocol::change::Changes;
use crate::protocol::message::Published;
use crate::protocol::operation::Answer;
use crate::protocol::wire::outcome::{Outcome, Token};
use crate::server::Holder;
use crate::system::ClientFile;

/// Names a connection: its event loop, its place there, and its number, which no other connection ever has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Key {
    pub(super) thread: usize,
    pub(super) place: usize,
    pub(super) id: u64,
}

/// Something that a connection may be waiting for.
#[derive(Debug)]
pub(super) enum Completion {
    /// The shard has answered a request.
    Answer(Token, Outcome),
    /// The outbox has messages that must leave before the next answer.
    Publish,
    /// What a client waited for is found out.
    Found(Key, Learned),
    /// A blocking command has ended.
    Unblocked(Key, Outcome),
    /// Blocked clients have had their turn, so these connections may try their held commands again.
    Resumed(Vec<Key>),
    /// A shard is free that connections have found locked.
    Unlocked,
    /// The acceptor has dealt this loop a connection.
    Accepted(Box<(TcpStream, SocketAddr, ClientFile)>),
    /// Lines for the clients that run `MONITOR`.
    Monitored(Vec<Key>, Box<Replies>),
    /// Messages for subscribers.
    Published(Arc<[Published]>),
    /// Messages for these subscribers only.
    Announced(Vec<Key>, Vec<Published>),
    /// These keys have changed, under this setting.
    Changed(Arc<Changes>, Notify),
    /// Connections were closed from outside. On Windows their sockets do not report that.
    Killed,
    /// The listener is to close: in order, or at once.
    Close {
        /// Whether nothing is waited for.
        at_once: bool,
    },
}

impl Completion {
    /// The bytes of messages for subscribers in it.
    fn bytes(&self) -> usize {
        match self {
            Self::Published(messages) => messages.iter().map(Published::bytes).sum(),
            Self::Changed(changes, _) => changes.iter().map(|(key, _)| key.len() + 64).sum(),
            Self::Monitored(_, lines) => lines.len(),
            _ => 0,
        }
    }
}

/// How many bytes of messages for subscribers may wait for the listener's thread; the rest is dropped, as
/// subscribers are promised nothing. As much as may wait for one of them.
const OFFERED_BYTES_MAX: usize = 32 * 1024 * 1024;

/// An answer up to this length is written and sent in less time than it takes to wake a thread.
const SHORT_BYTES_MAX: usize = 4096;

/// The queue.
pub(super) struct Completions {
    queue: Mutex<Vec<Completion>>,
    /// The bytes of messages for subscribers in the queue.
    offered: AtomicUsize,
    /// Whether the journal has changed since the listener's thread looked.
    synced: AtomicBool,
    /// Told when it has.
    sync: Event,
    /// Whether it sleeps for the journal among others.
    for_sync: AtomicBool,
    asleep: AtomicBool,
    waker: Waker,
}

impl Completions {
    /// A queue that wakes a poll with an event from `source`.
    pub(super) fn new(registry: &Registry, source: Source) -> io::Result<Self> {
        Ok(Self {
            queue: Mutex::default(),
            offered: AtomicUsize::new(0),
            synced: AtomicBool::new(false),
            sync: Event::new(),
            for_sync: AtomicBool::new(false),
            asleep: AtomicBool::new(false),
            waker: Waker::new(registry, source)?,
        })
    }

    /// Adds something that has come to pass.
    pub(super) fn push(&self, completion: Completion) {
        self.note(completion);
        self.rouse();
    }

    /// The same for whoever has more to add, and [wakes](Self::rouse) the listener's thread at the end.
    pub(super) fn note(&self, completion: Completion) {
        self.queue.lock().push(completion);
    }

    /// Adds messages for subscribers, if not too many wait already.
    pub(super) fn offer(&self, completion: Completion) {
        let bytes = completion.bytes();
        if self.offered.load(Ordering::Relaxed) + bytes > OFFERED_BYTES_MAX {
            log::debug!(
                "the listener's thread is behind; {bytes} bytes for subscribers are dropped"
            );
            return;
        }
        self.publish(completion);
    }

    /// Adds messages that must not be dropped. The caller bounds them.
    pub(super) fn publish(&self, completion: Completion) {
        self.offered.fetch_add(completion.bytes(), Ordering::Relaxed);
        self.push(completion);
    }

    pub(super) fn is_behind(&self) -> bool {
        self.offered.load(Ordering::Relaxed) > OFFERED_BYTES_MAX / 2
    }

    /// Takes only the messages for subscribers and monitors.
    pub(super) fn take_messages(&self) -> Vec<Completion> {
        if self.offered.load(Ordering::Relaxed) == 0 {
            return Vec::new();
        }
        let taken: Vec<_> = self.queue.lock().extract_if(.., |it| it.bytes() > 0).collect();
        self.offered.fetch_sub(taken.iter().map(Completion::bytes).sum(), Ordering::Relaxed);
        taken
    }

    /// Says that the journal is durable further than before, or has stopped.
    pub(super) fn synced(&self) {
        self.synced.store(true, Ordering::SeqCst);
        self.sync.notify(1);
        if self.for_sync.load(Ordering::SeqCst) {
            self.rouse();
        }
    }

    /// Waits until the journal has changed, whatever else happens; whether it has in time.
    pub(super) fn await_sync(&self, at_most: Duration) -> bool {
        listener!(self.sync => changed);
        self.synced.load(Ordering::SeqCst) || changed.wait_timeout(at_most).is_some()
    }

    /// Takes what has come, if that is one short answer.
    pub(super) fn take_lone_answer(&self) -> Option<(Token, Outcome)> {
        let mut queue = self.queue.lock();
        let [Completion::Answer(_, Outcome { answer: Ok(answer), effects: None, .. })] = &queue[..]
        else {
            return None;
        };
        let is_short = match answer {
            Answer::Bulk(bytes) => bytes.len() <= SHORT_BYTES_MAX,
            _ => {
                matches!(answer, Answer::Ok | Answer::Nil | Answer::Integer(_) | Answer::Double(_))
            }
        };
        match queue.pop_if(|_| is_short)? {
            Completion::Answer(token, reply) => Some((token, reply)),
            _ => None,
        }
    }

    /// Wakes the listener's thread, if it sleeps.
    pub(super) fn rouse(&self) {
        if self.asleep.swap(false, Ordering::SeqCst)
            && let Err(error) = self.waker.wake()
        {
            log::error!("cannot wake the thread that serves Redis clients: {error}");
        }
    }

    /// Says that the listener's thread is about to sleep, and whether something there waits for the journal;
    /// whether it may, because nothing has come.
    pub(super) fn doze(&self, for_sync: bool) -> bool {
        self.for_sync.store(for_sync, Ordering::SeqCst);
        self.asleep.store(true, Ordering::SeqCst);
        let synced = for_sync && self.synced.load(Ordering::SeqCst);
        let nothing = self.queue.lock().is_empty() && !synced;
        if !nothing {
            self.asleep.store(false, Ordering::SeqCst);
        }
        nothing
    }

    /// Says that the listener's thread is awake, and takes what has come: into `taken`, and whether the
    /// journal has changed.
    pub(super) fn take(&self, taken: &mut Vec<Completion>) -> bool {
        self.asleep.store(false, Ordering::SeqCst);
        let synced = self.synced.swap(false, Ordering::SeqCst);
        std::mem::swap(&mut *self.queue.lock(), taken);
        let offered = taken.iter().map(Completion::bytes).sum();
        self.offered.fetch_sub(offered, Ordering::Relaxed);
        synced
    }
}

impl Wake for Completions {
    fn wake(self: Arc<Self>) {
        self.push(Completion::Unlocked);
    }
}

/// What came of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    /// So many peers, or whether this one does.
    Count(usize),
    /// Who holds it.
    Holders(Vec<Holder>),
    /// Nobody knows: somebody has ended the waiting with `CLIENT UNBLOCK`.
    Unblocked,
}

/// A [`Found`] with what that released type cannot hold.
#[derive(Debug)]
pub(super) struct Learned {
    pub(super) found: Found,
    /// When the write arrived at each of [`Found::Holders`].
    pub(super) arrivals: Vec<Option<Instant>>,
}

impl From<Found> for Learned {
    fn from(found: Found) -> Self {
        Self { found, arrivals: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use mio::{Events, Poll};

    use super::*;

    /// Story: whatever is pushed while the other side falls asleep wakes it: nothing is lost, in order.
    #[test]
    fn nothing_is_missed_between_looking_and_sleeping() {
        let mut poll = Poll::new().unwrap();
        let completions = Arc::new(Completions::new(poll.registry(), Source(0)).unwrap());
        let pushing = Arc::clone(&completions);
        let count = 20_000;
        let thread = std::thread::spawn(move || {
            for number in 0..count {
                pushing.push(Completion::Answer(Token(number), Outcome::answered(Answer::Ok)));
                if number % 7 == 0 {
                    pushing.synced();
                    std::thread::yield_now();
                }
            }
        });
        let (mut events, mut taken, mut next) = (Events::with_capacity(4), Vec::new(), 0);
        while next < count {
            if completions.doze(true) {
                // A missed wake shows as a poll that nothing ends.
                poll.poll(&mut events, Some(Duration::from_secs(20))).unwrap();
                assert!(!events.is_empty(), "slept although {next} of {count} came");
            }
            completions.take(&mut taken);
            for completion in taken.drain(..) {
                assert!(matches!(completion, Completion::Answer(Token(token), _) if token == next));
                next += 1;
            }
        }
        thread.join().unwrap();
    }

    /// Only a short answer that has come alone is handed to who stands in; all else stays for the listener's thread.
    #[test]
    fn what_is_not_lone_and_short_stays() {
        let poll = Poll::new().unwrap();
        let completions = Completions::new(poll.registry(), Source(0)).unwrap();
        let long = Answer::Bulk(vec![0; SHORT_BYTES_MAX + 1]);
        for (answers, stay) in [(vec![Answer::Ok], 0), (vec![long], 1), (vec![Answer::Ok; 2], 2)] {
            for answer in answers {
                completions.note(Completion::Answer(Token(0), Outcome::answered(answer)));
            }
            assert_eq!(completions.take_lone_answer().is_some(), stay == 0);
            let mut taken = Vec::new();
            completions.take(&mut taken);
            assert_eq!(taken.len(), stay);
        }
    }

    /// Story: who waits for the journal alone is woken by it and by nothing else, and not for ever.
    #[test]
    fn the_journal_alone_ends_a_rest() {
        let poll = Poll::new().unwrap();
        let completions = Completions::new(poll.registry(), Source(0)).unwrap();
        completions.push(Completion::Answer(Token(0), Outcome::answered(Answer::Ok)));
        assert!(!completions.await_sync(Duration::from_millis(1)));
        std::thread::scope(|scope| {
            for _ in 0..10_000 {
                let journal = scope.spawn(|| completions.synced());
                // A missed call shows as a rest that ends by itself.
                assert!(completions.await_sync(Duration::from_secs(20)));
                assert!(completions.take(&mut Vec::new()));
                journal.join().unwrap();
            }
        });
    }
}
