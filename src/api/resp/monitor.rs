//! `MONITOR`: streams the commands of this listener's clients.
//!
//! Lines accumulate during an iteration of the event loop, which then delivers them like pub/sub messages, under the
//! same output limits. Without a monitor, the cost per command is one relaxed atomic load.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use super::clients::ClientHandle;
use super::command::{Command, Flags};
use super::completions::{Completion, ConnectionId};
use super::parse::Arguments;
use super::redact::redacted;
use super::reply::Replies;
use super::threads::Threads;
use crate::lock::Mutex;

/// A command is cut off after about this many bytes, so that one large value does not disconnect every monitor.
const COMMAND_BYTES_MAX: usize = 1 << 20;

/// The clients of a listener that run `MONITOR`.
#[derive(Debug, Default)]
pub(super) struct Monitors {
    /// Whether there is any such client. It can be read without the lock.
    is_active: AtomicBool,
    state: Mutex<MonitorState>,
}

#[derive(Debug, Default)]
struct MonitorState {
    clients: Vec<ConnectionId>,
    /// The encoded lines that the clients have not been sent yet.
    lines: Replies,
}

impl Monitors {
    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Starts or stops monitoring by a client.
    pub(super) fn set_monitoring(&self, client: ConnectionId, is_monitoring: bool) {
        let MonitorState { clients, lines } = &mut *self.state.lock();
        clients.retain(|it| *it != client);
        clients.extend(is_monitoring.then_some(client));
        if clients.is_empty() {
            *lines = Replies::default();
        }
        self.is_active.store(!clients.is_empty(), Ordering::Relaxed);
    }

    /// Adds a line for a command that [`quote`] has formatted.
    pub(super) fn add_line(&self, client: &ClientHandle, quoted: &str) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let (seconds, micros) = (now.as_secs(), now.subsec_micros());
        let (database, address) = (client.database(), client.peer_address());
        let mut state = self.state.lock();
        state.lines.simple(&format!("{seconds}.{micros:06} [{database} {address}]{quoted}"));
    }

    /// Passes the gathered lines to the event loops.
    pub(super) fn send(&self, threads: &Threads) {
        let Some(mut state) = self.is_active().then(|| self.state.lock()) else { return };
        let lines = std::mem::take(&mut state.lines);
        if !lines.is_empty() {
            threads.broadcast(|| {
                let mut copy = Box::<Replies>::default();
                copy.append(&lines);
                Completion::MonitorLines(state.clients.clone(), copy)
            });
        }
    }
}

/// Formats a call's arguments, each quoted and preceded by a space. Returns `None` for an administrative command, as
/// Redis hides those.
pub(super) fn quote(command: &Command, arguments: Arguments<'_>) -> Option<String> {
    if command.flags.has(Flags::ADMIN) {
        return None;
    }
    let mut text = String::new();
    for argument in redacted(command, arguments) {
        text.push_str(" \"");
        for byte in argument.iter().copied() {
            match byte {
                _ if text.len() > COMMAND_BYTES_MAX => break,
                // Redis escapes these three bytes differently from `escape_ascii`: bell, backspace and the single
                // quote.
                0x07 => text.push_str("\\a"),
                0x08 => text.push_str("\\b"),
                b'\'' => text.push('\''),
                _ => text.extend(byte.escape_ascii().map(char::from)),
            }
        }
        if text.len() > COMMAND_BYTES_MAX {
            return Some(text + "... (truncated)\"");
        }
        text.push('"');
    }
    Some(text)
}
