//! `SLOWLOG`: the latest commands that took longer than a threshold.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use smallvec::SmallVec;

use super::clients::ClientHandle;
use super::command::{Command, Refusal};
use super::parse::{Arguments, integer};
use super::redact::redacted;
use super::reply::Replies;
use crate::lock::Mutex;

/// How much of a command an entry keeps, as in Redis.
const ARGUMENTS_MAX: usize = 32;
const ARGUMENT_BYTES_MAX: usize = 128;

/// The most entries, whatever `slowlog-max-len` says: about 50 MB at worst.
const ENTRIES_MAX: usize = 10_000;

/// How many entries `SLOWLOG GET` returns without a count.
const SHOWN_DEFAULT: usize = 10;

/// The shortened arguments of a command, each preceded by one byte with its length. A typical command fits inline, and
/// needs no allocation.
#[derive(Debug, Default)]
pub(super) struct Excerpt(SmallVec<[u8; 192]>);

impl Excerpt {
    pub(super) fn of(command: &Command, arguments: Arguments<'_>) -> Self {
        let mut excerpt = Self::default();
        let count = arguments.len();
        // If arguments are left out, the last of the `ARGUMENTS_MAX` is a note that says how many.
        let shown = if count > ARGUMENTS_MAX { ARGUMENTS_MAX - 1 } else { count };
        for argument in redacted(command, arguments).take(shown) {
            match argument.split_at_checked(ARGUMENT_BYTES_MAX) {
                Some((head, rest)) if !rest.is_empty() => {
                    let mut digits = itoa::Buffer::new();
                    let omitted_bytes = digits.format(rest.len()).as_bytes();
                    excerpt.push(&[head, b"... (", omitted_bytes, b" more bytes)"]);
                }
                _ => excerpt.push(&[argument]),
            }
        }
        if shown < count {
            excerpt.push(&[format!("... ({} more arguments)", count - shown).as_bytes()]);
        }
        excerpt
    }

    /// Adds one argument, the concatenation of `parts`. It must be shorter than 256 bytes.
    fn push(&mut self, parts: &[&[u8]]) {
        self.0.push(parts.iter().map(|part| part.len()).sum::<usize>() as u8);
        parts.iter().for_each(|part| self.0.extend_from_slice(part));
    }

    fn arguments(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = self.0.as_slice();
        std::iter::from_fn(move || {
            let (length, tail) = rest.split_first()?;
            let (argument, tail) = tail.split_at_checked(usize::from(*length))?;
            rest = tail;
            Some(argument)
        })
    }
}

#[derive(Debug)]
struct Entry {
    id: usize,
    unix_seconds: u64,
    took: Duration,
    excerpt: Excerpt,
    address: SocketAddr,
    client_name: String,
}

/// The slow log of one listener.
#[derive(Debug)]
pub(super) struct SlowLog {
    /// A command is logged if it takes at least this long. A negative value turns the log off.
    threshold_micros: AtomicI64,
    length_max: AtomicUsize,
    next_id: AtomicUsize,
    /// The newest first.
    entries: Mutex<VecDeque<Entry>>,
}

impl Default for SlowLog {
    /// Redis' defaults.
    fn default() -> Self {
        Self {
            threshold_micros: AtomicI64::new(10_000),
            length_max: AtomicUsize::new(128),
            next_id: AtomicUsize::new(0),
            entries: Mutex::default(),
        }
    }
}

impl SlowLog {
    #[inline]
    pub(super) fn threshold_micros(&self) -> i64 {
        self.threshold_micros.load(Ordering::Relaxed)
    }

    pub(super) fn set_threshold_micros(&self, micros: i64) {
        self.threshold_micros.store(micros, Ordering::Relaxed);
    }

    pub(super) fn length_max(&self) -> usize {
        self.length_max.load(Ordering::Relaxed)
    }

    pub(super) fn set_length_max(&self, length: usize) {
        self.length_max.store(length, Ordering::Relaxed);
        self.entries.lock().truncate(length);
    }

    #[inline]
    pub(super) fn is_slow(&self, took: Duration) -> bool {
        u64::try_from(self.threshold_micros())
            .is_ok_and(|micros| took >= Duration::from_micros(micros))
    }

    #[cold]
    pub(super) fn add(&self, client: &ClientHandle, took: Duration, excerpt: Excerpt) {
        let unix_seconds =
            SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (address, client_name) = (client.peer_address(), client.name());
        let mut entries = self.entries.lock();
        entries.push_front(Entry { id, unix_seconds, took, excerpt, address, client_name });
        entries.truncate(self.length_max().min(ENTRIES_MAX));
    }

    pub(super) fn length(&self) -> usize {
        self.entries.lock().len()
    }

    pub(super) fn reset(&self) {
        *self.entries.lock() = VecDeque::new();
    }

    /// `SLOWLOG GET [count]`.
    pub(super) fn reply(&self, arguments: Arguments<'_>, replies: &mut Replies) {
        let count = match (arguments.len(), integer(arguments.at(2))) {
            (2, _) => SHOWN_DEFAULT,
            (3, Some(count @ -1..)) => usize::try_from(count).unwrap_or(usize::MAX),
            (3, _) => return replies.error("ERR count should be greater than or equal to -1"),
            // `Surplus` is the error for too many arguments.
            _ => return Refusal::Surplus.write(arguments, replies),
        };
        let entries = self.entries.lock();
        replies.array(entries.len().min(count));
        for entry in entries.iter().take(count) {
            replies.array(6);
            replies.count(entry.id);
            replies.integer(entry.unix_seconds.cast_signed());
            replies.integer(i64::try_from(entry.took.as_micros()).unwrap_or(i64::MAX));
            replies.array(entry.excerpt.arguments().count());
            entry.excerpt.arguments().for_each(|argument| replies.bulk(argument));
            replies.bulk(entry.address.to_string());
            replies.bulk(&entry.client_name);
        }
    }
}
