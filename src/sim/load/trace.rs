//! The trace of a load simulation: the steps of its script, and details such as large messages.

use std::io::Write;

use crate::protocol::model::time::Time;
use crate::protocol::wire::event::Event;
use crate::sim::story::Story;
use crate::sim::world::World;

/// Requests and messages below this size are not traced.
pub(super) const BYTES_MIN: usize = 10_000;

/// How many of the last lines a failure report includes with their details.
const RECENT_LINES: usize = 30;

/// How many bytes of a message's `Debug` text are traced.
const HEAD_BYTES: usize = 60;

#[derive(Default)]
pub(super) struct Trace {
    /// Details are indented.
    lines: Vec<(Time, String)>,
}

impl Trace {
    /// Adds a step of the script. A failure report includes all of these.
    pub(super) fn step(&mut self, now: Time, line: String) {
        self.lines.push((now, line));
    }

    /// Adds a detail. A failure report includes only the recent ones.
    pub(super) fn detail(&mut self, now: Time, line: &str) {
        self.lines.push((now, format!("  {line}")));
    }

    /// Records the notable events and large messages that a node's last input has produced.
    pub(super) fn observe(&mut self, world: &World, node: usize) {
        for (event, (_, shard)) in world.output().events.iter().zip(&world.effects.event_sources) {
            if let Event::Strong(_) | Event::FullCopyRequested { .. } | Event::Joined { .. } = event
            {
                self.detail(world.now(), &format!("node {node}, shard {shard}: {event:?}"));
            }
        }
        for sent in world.sent().iter().filter(|it| it.bytes() >= BYTES_MIN) {
            // Formatting stops when the buffer is full, so a large value is never formatted.
            let mut head = [b' '; HEAD_BYTES];
            _ = write!(&mut head[..], "{:?}", sent.message());
            let (to, bytes, head) = (sent.to, sent.bytes(), String::from_utf8_lossy(&head));
            self.detail(world.now(), &format!("{node} -> {to}: {bytes} bytes, {head}"));
        }
    }

    /// Returns the text for a failure report: all steps, and the last details.
    pub(super) fn summary(&self) -> String {
        let recent = self.lines.len().saturating_sub(RECENT_LINES);
        let (old, recent) = self.lines.split_at(recent);
        let shown = old.iter().filter(|(_, line)| !line.starts_with(' ')).chain(recent);
        shown.map(|(at, line)| format!("\n  {at} {line}")).collect()
    }

    pub(super) fn write_to(&self, story: &mut Story) {
        self.lines.iter().for_each(|(at, line)| story.write_line(*at, line));
    }
}
