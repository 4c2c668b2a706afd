//! `SLOWLOG`: the latest commands that took longer than a threshold.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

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

/// Appends the *excerpt* of a command to `excerpt`: its shortened arguments, each preceded by one byte with its length.
#[inline]
pub(super) fn write_excerpt(command: &Command, arguments: Arguments<'_>, excerpt: &mut Vec<u8>) {
    let mut push = |text: &[u8], note: &[u8]| {
        excerpt.push((text.len() + note.len()) as u8);
        excerpt.extend_from_slice(text);
        excerpt.extend_from_slice(note);
    };
    let count = arguments.len();
    // If arguments are left out, the last of the `ARGUMENTS_MAX` is a note that says how many.
    let shown = if count > ARGUMENTS_MAX { ARGUMENTS_MAX - 1 } else { count };
    for argument in redacted(command, arguments).take(shown) {
        match argument.split_at_checked(ARGUMENT_BYTES_MAX) {
            Some((head, rest)) if !rest.is_empty() => {
                let mut digits = itoa::Buffer::new();
                push(
                    head,
                    ["... (", digits.format(rest.len()), " more bytes)"].concat().as_bytes(),
                );
            }
            _ => push(argument, &[]),
        }
    }
    if shown < count {
        push(&[], format!("... ({} more arguments)", count - shown).as_bytes());
    }
}

fn arguments_of(mut excerpt: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = excerpt.split_off_first()?;
        excerpt.split_off(..usize::from(*length))
    })
}

#[derive(Debug)]
struct Entry {
    id: usize,
    unix_seconds: u64,
    took: Duration,
    excerpt: Vec<u8>,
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
    pub(super) fn add(&self, client: &ClientHandle, took: Duration, excerpt: Vec<u8>) {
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
            replies.array(arguments_of(&entry.excerpt).count());
            arguments_of(&entry.excerpt).for_each(|argument| replies.bulk(argument));
            replies.bulk(entry.address.to_string());
            replies.bulk(&entry.client_name);
        }
    }
}
