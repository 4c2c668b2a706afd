//! What is large is encoded and decoded aside, on threads that nobody waits for.
//!
//! A value of 60 MiB takes some thirty milliseconds for each time that it is copied. On the thread that
//! serves clients or on that of the links, all others would wait for that, heartbeats as well. What must stay
//! true:
//! - a large message travels on the stream of its exchange. What that exchange says next is sent after it: the
//!   last message ends the stream;
//! - what is worked on at a time is bounded, since beyond [`ASIDE_BYTES_MAX`] whoever brings more does the work
//!   itself, which holds up the peer that sends it.

use std::collections::{HashMap, VecDeque};
use std::marker;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::Host;
use crate::lock::Mutex;
use crate::net::{Lane as Link, URGENT_EXCHANGE};
use crate::protocol::boundary::{Lane, Send};
use crate::protocol::id::NodeId;
use crate::protocol::message::RoundId;
use crate::task;

/// Messages longer than this are large: it takes a millisecond to copy one.
pub(in crate::server) const LARGE_BYTES: usize = 1 << 20;

/// The most bytes of messages that are worked on aside: a few of the largest.
const ASIDE_BYTES_MAX: usize = 256 << 20;

/// What is being worked on.
#[derive(Default)]
pub(super) struct Aside {
    bytes: AtomicUsize,
    /// Exchanges of which a large message is worked on, with what follows it.
    lines: Mutex<HashMap<Line, VecDeque<Send>>>,
}

/// An exchange with a peer.
type Line = (NodeId, RoundId);

impl Host {
    /// Sends a message; later, if it is large or follows one that is. To be called for one message at a time.
    pub(in crate::server) fn send_aside(self: &Arc<Self>, send: Send) {
        let (Lane::Exchange { round, .. }, [peer]) = (send.lane, &send.to[..]) else {
            return self.send_one(send);
        };
        let (line, bytes) = ((*peer, round), send.bytes());
        // As long as there is a line, there are bytes.
        if bytes <= LARGE_BYTES && self.aside.bytes.load(Ordering::Acquire) == 0 {
            return self.send_one(send);
        }
        let mut lines = self.aside.lines.lock();
        if let Some(followers) = lines.get_mut(&line) {
            return followers.push_back(send);
        }
        if bytes <= LARGE_BYTES {
            drop(lines);
            return self.send_one(send);
        }
        lines.insert(line, VecDeque::new());
        drop(lines);
        self.aside(bytes, move |host| host.send_line(line, send));
    }

    /// Sends a message and those that have come to follow it.
    fn send_line(&self, line: Line, first: Send) {
        let mut next = Some(first);
        while let Some(send) = next {
            self.send_one(send);
            let mut lines = self.aside.lines.lock();
            next = lines.get_mut(&line).and_then(VecDeque::pop_front);
            if next.is_none() {
                lines.remove(&line);
            }
        }
    }

    /// Whether a received frame should be decoded by [`Self::aside`].
    pub(in crate::server) fn is_large(lane: Link, bytes: usize) -> bool {
        matches!(lane, Link::Exchange { id, .. } if bytes > LARGE_BYTES && id != URGENT_EXCHANGE)
    }

    /// Does `work` on a message of `bytes` on another thread, or here if too much is in progress.
    pub(in crate::server) fn aside(
        self: &Arc<Self>,
        bytes: usize,
        work: impl FnOnce(&Self) + marker::Send + 'static,
    ) {
        let before = self.aside.bytes.fetch_add(bytes, Ordering::AcqRel);
        let host = Arc::clone(self);
        let done = move || {
            work(&host);
            host.aside.bytes.fetch_sub(bytes, Ordering::AcqRel);
        };
        match before + bytes <= ASIDE_BYTES_MAX {
            true => drop(task::spawn_blocking(done)),
            false => done(),
        }
    }
}
