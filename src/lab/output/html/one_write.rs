//! Draws one recorded write in each mode, as space-time diagrams: a lane per peer, and an arrow per message.
//!
//! Eventual and strong mode share a time axis. A write that rounds carry mostly waits, so its diagram has an axis of its
//! own. If most messages would be slivers on an axis, the long periods in which nothing happens are shortened.

use super::axis::{Axis, tick};
use super::chart::{Mark, Pen};
use super::panel::{LANES_MAX, Panel};
use super::{Figure, capitalized};
use crate::lab::format::short;
use crate::lab::results::explanation::{Arrow, RecordedRead, RecordedWrite};
use crate::lab::summary::row::Row;
use crate::protocol::shard::narration::Kind;
use crate::text::{counted, printable};

/// A message is a sliver if it takes less than this fraction of the axis.
const SLIVER: f64 = 0.04;

/// A shortened period is drawn as long as this many short messages.
const PAUSE_IN_MESSAGES: f64 = 2.5;

/// Returns the figure for the rows that have a typical write, if possible from the same backup. `rows` has at most one row for
/// each of eventual mode, strong mode and rounds alone.
pub(super) fn figure(rows: &[(&Row, String)]) -> Option<Figure> {
    let recorded = rows.iter().filter_map(|(row, label)| {
        let writes = &row.explanation()?.writes;
        let writes = Vec::from_iter(writes.iter().filter(|write| illustrates(write, row)));
        (!writes.is_empty()).then_some((row.runs[0].relies_on_rounds(), label, writes))
    });
    let mut recorded = Vec::from_iter(recorded);
    recorded.sort_by_key(|(is_by_rounds, ..)| *is_by_rounds);
    let writer_of = |write: &RecordedWrite| write.peers[write.writer].name.clone();
    let from_backup = |writes: &[&RecordedWrite], writer: &String| {
        writes.iter().position(|it| it.is_from_backup() && writer_of(it) == *writer)
    };
    // The writer whose writes have the most reads, and among those the first.
    let writers = recorded.first()?.2.iter().rev().filter_map(|write| {
        let writer = writer_of(write);
        let has_read = |(.., all): &(_, _, Vec<&RecordedWrite>)| {
            Some(usize::from(all[from_backup(all, &writer)?].read.is_some()))
        };
        Some((recorded.iter().map(has_read).sum::<Option<usize>>()?, writer))
    });
    let writer = writers.max_by_key(|(reads, _)| *reads).map(|(_, writer)| writer);
    let shown = Vec::from_iter(recorded.iter().map(|(is_by_rounds, label, writes)| {
        let index = writer.as_ref().and_then(|writer| from_backup(writes, writer));
        (*is_by_rounds, label.as_str(), writes[index.unwrap_or(0)])
    }));
    let at_writer = writer.map(|name| format!(" at {}", printable(&name))).unwrap_or_default();

    let names = lane_names(&Vec::from_iter(shown.iter().map(|(.., write)| *write)));
    let sharing_axis = shown.iter().filter(|(is_by_rounds, ..)| !is_by_rounds);
    let shared_scale = Scale::of(&Vec::from_iter(sharing_axis.map(|(.., write)| *write)));
    let panels = shown.iter().map(|&(is_by_rounds, label, write)| {
        let own_scale = is_by_rounds.then(|| Scale::of(&[write]));
        draw(write, label, &names, own_scale.as_ref().unwrap_or(&shared_scale))
    });
    let mut caption = format!(
        "A typical write{at_writer}. Each arrow is a recorded message, and a dot shows when a peer has the write. A black bar is a client's wait."
    );
    if shown.iter().any(|(.., it)| it.read.is_some()) {
        caption += " Just after the writer's reply, a reader asks the peer that usually gets the write last.";
        let unread =
            shown.iter().filter(|(is_by_rounds, _, it)| !is_by_rounds && it.read.is_none());
        caption.extend(unread.map(|(_, label, _)| {
            format!(" {} has no reader, as no read followed a typical write.", capitalized(label))
        }));
    }
    caption.extend(shown.iter().any(|(is_by_rounds, ..)| *is_by_rounds).then_some(
        " With rounds only, nothing is pushed, and the arrows are dashed: a digest says what a peer has, and deltas exchange the rest.",
    ));
    let explanations = rows.iter().filter_map(|(row, _)| row.explanation());
    caption.extend(
        explanations.filter_map(|it| it.former_primary.as_deref()).map(|name| {
            format!(" It was made after the primary had moved from {}.", printable(name))
        }),
    );
    let hidden_count = shown[0].2.peers.len().saturating_sub(names.len());
    caption.extend(
        (hidden_count > 0).then(|| format!(" Not drawn: {}.", counted(hidden_count, "more peer"))),
    );
    caption.extend(
        shown.iter().any(|(.., it)| it.is_partial).then_some(" Some messages were not recorded."),
    );
    Some(Figure { title: "One write", caption, svg: Panel::side_by_side(panels.collect()) })
}

/// Whether a write can be drawn for its row. It must take time, unlike one on a simulated network without delay. Its read
/// must not be stale if the row's table has no stale read.
fn illustrates(write: &RecordedWrite, row: &Row) -> bool {
    let has_stale_read = write.read.as_ref().is_some_and(|it| it.is_stale);
    let contradicts_table = has_stale_read && row.stale_reads.is_some_and(|it| it.stale == 0);
    write.is_consistent() && end_of(write) > 0.0 && !contradicts_table
}

/// Returns the peers to draw: the writer, the others in their order, and those that were read. In a large cluster, those on which a
/// write's time depended are chosen first.
fn lane_names<'a>(writes: &[&'a RecordedWrite]) -> Vec<&'a str> {
    let first = writes[0];
    let readers = Vec::from_iter(
        writes.iter().filter_map(|it| Some(it.peers[it.read.as_ref()?.peer].name.as_str())),
    );
    let needed = readers.iter().copied().chain(writes.iter().flat_map(|write| {
        write.critical_peers().into_iter().map(|peer| write.peers[peer].name.as_str())
    }));
    let all = first.peers.iter().map(|peer| peer.name.as_str());
    let mut names = vec![first.peers[first.writer].name.as_str()];
    for name in needed.chain(all.clone()) {
        if names.len() < LANES_MAX && !names.contains(&name) {
            names.push(name);
        }
    }
    names[1..].sort_by_key(|name| (readers.contains(name), all.clone().position(|it| it == *name)));
    names
}

fn end_of(write: &RecordedWrite) -> f64 {
    write.to_all_ms().max(write.reply_ms).max(write.read.as_ref().map_or(0.0, |it| it.reply_ms))
}

fn draw(write: &RecordedWrite, label: &str, names: &[&str], scale: &Scale) -> Panel {
    let replied = match write.reply_ms {
        0.0 => "at once".to_owned(),
        ms => format!("after {} ms", short(ms)),
    };
    let summary = format!("Reply {replied}; on all peers after {} ms", short(write.to_all_ms()));
    // The writing client has the first lane, and the reading one the last.
    let lane = |peer: usize| Some(1 + names.iter().position(|it| *it == write.peers[peer].name)?);
    let y = |peer| Some(-(lane(peer)? as f64));
    let reader = Vec::from_iter(write.read.as_ref().map(|_| "reader"));
    let mut lanes = Axis::lanes(&[&["writer"], names, &reader].concat(), 0.0);
    if let Some(primary) = write.primary.and_then(lane) {
        lanes.ticks[primary].1 += " (primary)";
    }
    let mut panel = Panel::new([capitalized(label), summary], scale.axis(), lanes);
    scale.waits().for_each(|period| panel.shade(period));
    for sync in &write.syncs {
        let Some(y) = y(sync.peer) else { continue };
        panel.add(Mark::Bar(Pen::GREY), [sync.began_ms, sync.ended_ms].map(|ms| (scale.x(ms), y)));
        panel.name_step("disk sync", Pen::GREY, scale.x(sync.began_ms));
    }
    for (index, arrow) in write.arrows().enumerate() {
        let Some((from, to)) = y(arrow.from).zip(y(arrow.to)) else { continue };
        let is_of_read = index >= write.messages.len();
        let (name, pen) =
            if is_of_read { ("asks a majority", Pen::STALE) } else { name_and_pen(arrow, write) };
        let start = (scale.x(arrow.sent_ms), from);
        // A vote that came too late to count may arrive beyond the axis.
        let drawn = (scale.end_ms - arrow.sent_ms) / (arrow.received_ms - arrow.sent_ms);
        let (whole, part) = match arrow.kind {
            // Background traffic is dashed, as rounds are in the diagrams of `lanes`.
            Kind::Digest | Kind::Delta | Kind::Read | Kind::Other if !is_of_read => {
                (Mark::DashedArrow(pen), Mark::Dashed(pen))
            }
            _ => (Mark::Arrow(pen), Mark::Line(pen)),
        };
        if arrow.received_ms <= scale.end_ms {
            panel.add(whole, [start, (scale.x(arrow.received_ms), to)]);
        } else if drawn > 0.0 {
            panel.add(part, [start, (scale.x(scale.end_ms), from + drawn * (to - from))]);
        }
        panel.name_step(name, pen, start.0);
    }
    let reply_x = scale.x(write.reply_ms);
    panel.add(Mark::Bar(Pen::BLACK), [(0.0, 0.0), (reply_x, 0.0)]);
    panel.add(Mark::Arrow(Pen::BLACK), [(0.0, 0.0), (0.0, -1.0)]);
    panel.add(Mark::Arrow(Pen::BLACK), [(reply_x, -1.0), (reply_x, 0.0)]);
    panel.name_step("reply", Pen::BLACK, reply_x);
    if let Some((read, peer_y)) = write.read.as_ref().and_then(|it| Some((it, y(it.peer)?))) {
        draw_read(&mut panel, read, scale, peer_y, -1.0 - names.len() as f64);
    }
    let stores = write.peers.iter().enumerate();
    panel.add(
        Mark::Markers(Pen::BLACK),
        stores.filter_map(|(index, it)| Some((scale.x(it.stored_ms), y(index)?))),
    );
    panel
}

/// `peer_y` and `y` are the lanes of the peer and of its client.
fn draw_read(panel: &mut Panel, read: &RecordedRead, scale: &Scale, peer_y: f64, y: f64) {
    let [sent, replied] = [read.sent_ms, read.reply_ms].map(|ms| scale.x(ms));
    panel.add(Mark::Bar(Pen::BLACK), [(sent, y), (replied, y)]);
    panel.add(Mark::Arrow(Pen::BLACK), [(sent, y), (sent, peer_y)]);
    panel.add(Mark::Arrow(Pen::BLACK), [(replied, peer_y), (replied, y)]);
    let text = if read.is_stale { "gets the old value" } else { "gets the new value" };
    panel.label(text, replied);
}

fn name_and_pen(arrow: &Arrow, write: &RecordedWrite) -> (&'static str, Pen) {
    match arrow.kind {
        Kind::Push => ("push", Pen(0)),
        Kind::Digest => ("digest", Pen(4)),
        Kind::Delta => ("delta", Pen(0)),
        Kind::Forward if Some(arrow.to) == write.primary => ("to primary", Pen(4)),
        Kind::Forward if arrow.to == write.writer => ("result", Pen(5)),
        Kind::Forward => ("to a voter", Pen::GREY),
        Kind::Proposal => ("proposal", Pen(1)),
        Kind::Vote => ("votes", Pen(2)),
        Kind::Decision => ("decision", Pen(3)),
        Kind::Read | Kind::Other => ("gossip", Pen::GREY),
    }
}

/// Maps a write's times to positions on an axis.
struct Scale {
    end_ms: f64,
    /// The waits that are cut out, as (start, end) in ascending order. Each is drawn `wait_width` long.
    waits: Vec<(f64, f64)>,
    wait_width: f64,
}

impl Scale {
    /// Returns a linear scale, unless the shorter messages would be slivers on it.
    fn of(writes: &[&RecordedWrite]) -> Self {
        let end_ms = writes.iter().map(|it| end_of(it)).fold(0.0, f64::max);
        let arrows = || writes.iter().flat_map(|it| it.arrows());
        let mut lengths = Vec::from_iter(arrows().map(|it| it.received_ms - it.sent_ms));
        lengths.sort_by(f64::total_cmp);
        let short_ms = lengths.get(lengths.len() / 4).copied().unwrap_or(0.0);
        let wait_width = PAUSE_IN_MESSAGES * short_ms;
        let mut events = Vec::from_iter(arrows().flat_map(|it| [it.sent_ms, it.received_ms]));
        events.extend(writes.iter().flat_map(|it| [0.0, it.reply_ms, end_of(it)]));
        events.retain(|ms| *ms <= end_ms && 0.0 < short_ms && short_ms < SLIVER * end_ms);
        events.sort_by(f64::total_cmp);
        let pauses = events.windows(2).map(|pair| (pair[0], pair[1]));
        let waits = pauses.filter(|(from, to)| to - from > 2.0 * wait_width).collect();
        Self { end_ms, waits, wait_width }
    }

    fn x(&self, ms: f64) -> f64 {
        let cut = self.waits.iter().map(|(from, to)| {
            ((ms - from) / (to - from)).clamp(0.0, 1.0) * (to - from - self.wait_width)
        });
        ms - cut.sum::<f64>()
    }

    /// Returns the positions of the waits.
    fn waits(&self) -> impl Iterator<Item = (f64, f64)> {
        self.waits.iter().map(|(from, to)| (self.x(*from), self.x(*to)))
    }

    fn axis(&self) -> Axis {
        if self.waits.is_empty() {
            return Axis::linear("Time since the request (ms)", self.end_ms);
        }
        let ends = Vec::from_iter(
            [0.0].into_iter().chain(self.waits.iter().flat_map(|(from, to)| [*from, *to])),
        );
        let axis = Axis::linear("Time (ms); grey periods are shortened", self.x(self.end_ms));
        let mut axis = axis.with_ticks_at(ends.iter().map(|ms| self.x(*ms)).collect());
        for (position, label) in &mut axis.ticks {
            let ms = ends.iter().find(|ms| self.x(**ms) == *position).filter(|ms| **ms > 0.0);
            *label = ms.map_or(tick(0.0).1, |ms| short(*ms));
        }
        axis
    }
}
