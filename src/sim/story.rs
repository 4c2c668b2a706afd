//! A `Story` is the readable trace of a simulated run, which `quorumor simulate --trace` prints.
//!
//! Each event has one line that starts with its virtual time, and its effects are indented below. Nodes are called
//! `n1`, `n2`, …, and the origin of a node's second incarnation is `n2/2`. A wake-up that sends no message and emits no
//! protocol event is left out.
//!
//! A `Happening` is an event of the simulation, and an `Act` is a fault or command from the run's plan.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::check::Violation;
use super::happening::{Happening, Timer};
use super::network::Sending;
use super::plan::{Act, ClientRequest, Delivery, Wires};
use super::world::{Sent, World};
use crate::protocol::command::operation::Answer;
use crate::protocol::model::cell::{self, Content};
use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::Stamp;
use crate::protocol::model::time::Time;
use crate::protocol::wire::boundary::Reply;
use crate::protocol::wire::event::{Conflict, Event};
use crate::protocol::wire::message::Message;
use crate::protocol::wire::outcome::Failure;

/// The maximum number of a message's writes, or of a request's keys, that are listed.
const LISTED_MAX: usize = 3;

/// How many bytes of a value are shown.
const VALUE_BYTES_SHOWN: usize = 16;

/// The trace of a run so far.
#[derive(Debug, Default)]
pub struct Story {
    text: String,
    /// The name under which each origin is printed.
    origin_names: BTreeMap<Origin, String>,
    /// How many incarnations each node has had.
    incarnations: BTreeMap<usize, usize>,
}

impl Story {
    /// Returns the trace as lines of text.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Writes a line that starts with the virtual time.
    pub(super) fn write_line(&mut self, now: Time, sentence: &str) {
        // Writing to a string cannot fail.
        let _ = writeln!(self.text, "{:>15}  {sentence}", now.to_string());
    }

    /// Writes an indented line without a time.
    fn write_detail_line(&mut self, sentence: &str) {
        let _ = writeln!(self.text, "{:>15}    {sentence}", "");
    }

    /// Writes the run's settings.
    pub(super) fn write_settings(&mut self, world: &World) {
        let plan = world.plan();
        let settings = &plan.settings;
        let eager = if settings.eager { "with eager pushes" } else { "without eager pushes" };
        let sentence = format!(
            "{} nodes: {} rounds every {:?} {eager}, fan-out {}, chunks of {} bytes",
            world.plan.initial_members,
            settings.strategy,
            settings.interval,
            settings.fanout,
            settings.delta_bytes_max,
        );
        self.write_line(world.now(), &sentence);
        let links = match &plan.wires {
            Wires::Uniform(link) => link.to_string(),
            Wires::Profile(profile) => format!("as profile {} says", profile.name()),
        };
        let loss_handling = match plan.delivery {
            Delivery::Lossy => "lost messages are not resent",
            Delivery::Reliable => "lost messages are resent",
        };
        self.write_line(world.now(), &format!("links: {links}; {loss_handling}"));
        let plan = &world.plan;
        let layout = plan.layout.map(|layout| format!("{layout} ")).unwrap_or_default();
        let (durability, level, sync) = (settings.durability, plan.level, plan.sync_time_max);
        let flags = format!("{layout}--durability {durability} --wire-level {level}");
        self.write_line(world.now(), &format!("flags: {flags}; syncs within {sync:?}"));
        self.name_new_origins(world);
    }

    /// Writes the last line: the violation that a checker found, or that the run has passed.
    pub(super) fn write_result(&mut self, world: &World, violation: Option<&Violation>) {
        let sentence = match violation {
            Some(violation) => format!("BROKEN {violation}"),
            None => "the end: all replicas have converged and are idle".to_owned(),
        };
        self.write_line(world.now(), &sentence);
    }

    /// Gives a name to each running node's origin that has none yet.
    fn name_new_origins(&mut self, world: &World) {
        for (node, shard) in world.shards() {
            let origin = shard.config().origin;
            if self.origin_names.contains_key(&origin) {
                continue;
            }
            let incarnations = self.incarnations.entry(node).or_default();
            *incarnations += 1;
            let name = match *incarnations {
                1 => format!("n{}", node + 1),
                incarnation => format!("n{}/{incarnation}", node + 1),
            };
            self.origin_names.insert(origin, name);
        }
    }

    fn format_stamp(&self, stamp: Stamp) -> String {
        let raw_origin = stamp.origin.to_string();
        let name = self.origin_names.get(&stamp.origin).unwrap_or(&raw_origin);
        stamp.written_at(name)
    }

    /// Returns the line that announces an event, or `None` if it gets none. Call it before the event is performed. In a
    /// partitioned cluster only the plan's acts get a heading, because that cluster's checker writes its own lines.
    pub(super) fn heading(&self, world: &World, happening: &Happening) -> Option<String> {
        if world.plan.layout.is_some() && !matches!(happening, Happening::Act(_)) {
            return None;
        }
        let name = |node: usize| format!("n{}", node + 1);
        Some(match happening {
            Happening::Requests { node, requests } => {
                let listed: Vec<_> = requests
                    .iter()
                    .take(LISTED_MAX)
                    .map(|(_, request)| describe_request(request))
                    .collect();
                let more = if requests.len() > LISTED_MAX { ", and more" } else { "" };
                format!("a client asks {} to {}{more}", name(*node), listed.join(", to "))
            }
            Happening::Message { from, to, envelope } => {
                let what = self.describe_message(&envelope.message);
                format!("{} gets from {}: {what}", name(*to), name(*from))
            }
            Happening::PeerUp { node, peer } => {
                format!("{} is connected to {}", name(*node), name(*peer))
            }
            Happening::PeerDown { node, peer } => {
                format!("{} has lost its connection to {}", name(*node), name(*peer))
            }
            Happening::Wake { node } => format!("{} wakes", name(*node)),
            Happening::Synced { node, .. } => format!("{} has synced", name(*node)),
            Happening::Act(act) => describe_act(world, act),
            Happening::Timer(Timer::Guarantee) => "a client may lock, mark or read".to_owned(),
            Happening::Timer(Timer::Pipeline(_)) => "a client sends a pipeline".to_owned(),
            Happening::Timer(Timer::Stream) => "a client uses the stream".to_owned(),
            Happening::Timer(_) | Happening::Routed { .. } => return None,
        })
    }

    /// Writes `heading`, and under it the effects of the event that was just performed: messages, replies and protocol
    /// events.
    pub(super) fn write_step(&mut self, world: &World, heading: String) {
        self.name_new_origins(world);
        let output = world.output();
        let is_idle_wake_up =
            world.sent().is_empty() && output.events.is_empty() && heading.ends_with("wakes");
        if is_idle_wake_up {
            return;
        }
        self.write_line(world.now(), &heading);
        self.write_sent(world.sent());
        for (_, reply) in &output.reply {
            let sentence = match reply {
                Reply::Written(stamp) => format!("done as {}", self.format_stamp(*stamp)),
                Reply::Nothing => "nothing to be done".to_owned(),
                Reply::NoSuchMember => "refused: no such member".to_owned(),
                Reply::Begun => "has begun".to_owned(),
                Reply::Failed(failure) => describe_failure(failure),
                Reply::Switched(outcome) => format!("tells the client: {outcome:?}"),
                Reply::Answer { covers: true, .. } => "tells the client: yes, it has".to_owned(),
                Reply::Answer { covers: false, .. } => "tells the client: not yet".to_owned(),
            };
            self.write_detail_line(&sentence);
        }
        for (token, outcome) in &output.outcomes {
            let is_plain_write = world.effects.plain_writes.contains(token)
                && matches!(outcome.answer, Ok(Answer::Ok | Answer::Integer(_)));
            let stamp = outcome.last_write().map(|(stamp, _)| self.format_stamp(stamp));
            self.write_detail_line(&match (&outcome.answer, stamp) {
                (Err(failure), _) => describe_failure(failure),
                (Ok(_), Some(stamp)) if is_plain_write => format!("done as {stamp}"),
                (Ok(_), None) if is_plain_write => "nothing to be done".to_owned(),
                (Ok(answer), Some(stamp)) => format!("done as {stamp}, answered {answer:?}"),
                (Ok(answer), None) => format!("answered {answer:?}"),
            });
        }
        for event in &output.events {
            if let Some(sentence) = self.describe_event(world, event) {
                self.write_detail_line(&sentence);
            }
        }
    }

    fn write_sent(&mut self, sent: &[Sent]) {
        // List all receivers of a message on one line.
        for group in sent.chunk_by(Sent::is_same_message) {
            let first = &group[0];
            let what = self.describe_message(first.message());
            let to: Vec<_> = group.iter().map(describe_sending).collect();
            self.write_detail_line(&format!(
                "sends {what} ({} bytes) to {}",
                first.bytes(),
                to.join(", ")
            ));
        }
    }

    fn describe_message(&self, message: &Message) -> String {
        match message {
            Message::Push { writes, relay } => {
                let relay = if relay.is_some() { ", to be passed on" } else { "" };
                format!("a push of {}{relay}", self.describe_writes(writes))
            }
            // A round's opening always has the hash of the sender's version vector, and may have the vector itself
            // (`digest`).
            Message::Open { digest, wish: direction, .. } => {
                let digest = if digest.is_some() { " and the digest" } else { "" };
                let direction = describe_direction(direction.take, direction.give);
                format!("the opening of a round to {direction}, with the hash{digest}")
            }
            Message::Digest { wish: direction, .. } => {
                format!("a digest, to {}", describe_direction(direction.take, direction.give))
            }
            Message::Delta { chunk, digest, .. } => {
                let digest = if digest.is_some() { ", with a digest" } else { "" };
                // Only a delta's last chunk has `captured`, the sender's state when the delta began.
                let last = if chunk.captured.is_some() { ", the last" } else { "" };
                let writes = self.describe_writes(&chunk.writes);
                format!("part {} of a delta{last}: {writes}{digest}", chunk.number + 1)
            }
            Message::Credit { .. } => "credit for one more part".to_owned(),
            Message::Decline { .. } => {
                "a request to stop the delta, which another peer is sending".to_owned()
            }
            Message::Ask { .. } => "the question whether it has a write".to_owned(),
            Message::Answer { covers: true, .. } => "the answer that it has it".to_owned(),
            Message::Answer { covers: false, .. } => "the answer that it lacks it".to_owned(),
            Message::Handshake(handshake) => {
                let resyncing = if handshake.wants_full_copy { ", resyncing" } else { "" };
                // `you` has the sender's decision on whether it accepts the receiver's data, and `entry` is the
                // sender's own roster entry.
                let receiver_clearance = handshake.you.map(|(_, clearance)| clearance);
                let asks = if handshake.asks { ", asking for one" } else { "" };
                let entry = handshake.entry.as_ref().map(|entry| self.format_stamp(entry.stamp));
                format!(
                    "handshake {} of incarnation {} at {}{resyncing}, entry {entry:?}: you are {receiver_clearance:?}{asks}",
                    handshake.number, handshake.incarnation, handshake.lamport.0
                )
            }
            Message::Report { vector, wants } => {
                let vector = if vector.is_some() { " what it holds" } else { "" };
                let wants = if wants.is_some() { " and wants to know more" } else { "" };
                format!("a report:{vector}{wants}")
            }
            Message::Strong(strong) => strong.to_string(),
            Message::Members { members } => format!("the addresses of {} members", members.len()),
            Message::Publish { messages } => format!("{} published messages", messages.len()),
        }
    }

    fn describe_writes(&self, writes: &[cell::Write]) -> String {
        let mut parts: Vec<String> = Vec::new();
        for write in writes.iter().take(LISTED_MAX) {
            let cells: Vec<_> = write
                .cells
                .iter()
                .take(LISTED_MAX)
                .map(|cell| format!("{} {}", cell.key, describe_content(&cell.content)))
                .collect();
            let more = if write.cells.len() > LISTED_MAX { ", …" } else { "" };
            parts.push(format!("{} ({}{more})", self.format_stamp(write.stamp), cells.join(", ")));
        }
        match writes.len() {
            0 => "no writes".to_owned(),
            count if count > LISTED_MAX => format!("{count} writes: {}, …", parts.join(", ")),
            _ => parts.join(", "),
        }
    }

    /// Returns the line for a protocol event, or `None` for an event that the trace leaves out.
    fn describe_event(&self, world: &World, event: &Event) -> Option<String> {
        let name = |id| format!("n{}", world.node(id) + 1);
        Some(match event {
            Event::Visible { key, stamp, .. } => {
                format!("{key} shows {} from now on", self.format_stamp(*stamp))
            }
            Event::Conflict(Conflict { key, winner, loser }) => format!(
                "LOST UPDATE: {} of {key} yields to {}; neither writer knew of the other",
                self.format_stamp(*loser),
                self.format_stamp(*winner)
            ),
            Event::RoundOpened { .. } => return None,
            Event::Changed { key, change } => format!("{key}: {}", change.name),
            Event::DeltaReceived { peer, writes, .. } => {
                format!("has all of the delta from {}: {writes} writes were missing", name(*peer))
            }
            Event::DeltaProgress(progress) => format!(
                "has {} cells of the delta from {}, of about {}",
                progress.brought.cells,
                name(progress.from),
                progress.expected.cells
            ),
            Event::Repaired { peer, cells } => {
                format!("has compared everything with {}: {cells} cells repaired", name(*peer))
            }
            Event::DeltaAbandoned { peer, .. } => format!("gives up a delta with {}", name(*peer)),
            Event::Damage { peer, .. } => {
                format!("DAMAGE: {} holds the same writes but other cells", name(*peer))
            }
            Event::Strong(event) => format!("{event:?}"),
            Event::Enrolled { node, state, dot } => {
                format!("writes {dot}: {} is {state:?} in the roster", name(*node))
            }
            Event::Collected { count } => format!("collects {count} tombstones"),
            Event::Unlisted { node } => format!("has no room in its roster for {}", name(*node)),
            // The node has written its expiry watermark: the time up to which it treats TTLs as expired.
            Event::WatermarkWritten { dot } => {
                format!("writes {dot}: by when deadlines have passed")
            }
            Event::Expired { count } => format!("forgets {count} keys that have expired"),
            Event::Renewed { .. } => "continues as a new origin".to_owned(),
            Event::FullCopyRequested { why } => format!("RESYNCS: {why}"),
            Event::SourceAbandoned => "asks another peer for a copy".to_owned(),
            Event::Joined { kept } => {
                format!("has joined a copy, and keeps {kept} cells of its own")
            }
            Event::Notice(_) => return None,
            Event::Quarantined { peer, why } => format!("QUARANTINE of {}: {why}", name(*peer)),
        })
    }
}

/// Returns a message's receiver, and what the network does to the message.
fn describe_sending(sent: &Sent) -> String {
    let to = format!("n{}", sent.to + 1);
    match sent.sending {
        Sending::Arrives(_, None) => to,
        Sending::Arrives(_, Some(_)) => format!("{to} (twice)"),
        Sending::Delayed => format!("{to} (packets lost, to be sent again)"),
        Sending::Lost(reason) => format!("{to} (never arrives: {reason})"),
        Sending::Unconnected => format!("{to} (never arrives: no connection)"),
    }
}

/// Describes whether the sender of a round's message wants to `take` the peer's writes, `give` its own, or both.
fn describe_direction(take: bool, give: bool) -> &'static str {
    match (take, give) {
        (true, true) => "take and give",
        (true, false) => "take",
        (false, true) => "give",
        (false, false) => "compare",
    }
}

fn describe_content(content: &Content) -> String {
    match content {
        Content::Tombstone => "deleted".to_owned(),
        Content::Value(value) if value.len() <= VALUE_BYTES_SHOWN => {
            format!("= {}", value.escape_ascii())
        }
        Content::Value(value) => {
            let start = value.get(..VALUE_BYTES_SHOWN).unwrap_or_default();
            format!("= {}…", start.escape_ascii())
        }
    }
}

fn describe_request(request: &ClientRequest) -> String {
    let keys: Vec<_> =
        request.keys().take(LISTED_MAX).map(|key| key.escape_ascii().to_string()).collect();
    let more = if request.keys().count() > LISTED_MAX { ", …" } else { "" };
    match request {
        ClientRequest::Set(_, value) => {
            let value = describe_content(&Content::from(&value[..]));
            format!("set {} {value}", keys.join(", "))
        }
        ClientRequest::SetAll(_) => format!("set {}{more} at once", keys.join(", ")),
        ClientRequest::Delete(_) => format!("delete {}{more}", keys.join(", ")),
        ClientRequest::Ask(peer) => format!("ask n{} whether it has all of that", peer + 1),
        ClientRequest::Get(_) => format!("get {}", keys.join(", ")),
        ClientRequest::SetAbsent(_, value) => {
            let value = describe_content(&Content::from(&value[..]));
            format!("set {} {value} if absent", keys.join(", "))
        }
        ClientRequest::Increment(_) => format!("increment {}", keys.join(", ")),
        ClientRequest::Note(_, field) => {
            format!("set the field {} of {}", field.escape_ascii(), keys.join(", "))
        }
        ClientRequest::Expire(_, Some(after)) => format!("expire {} in {after:?}", keys.join(", ")),
        ClientRequest::Expire(_, None) => format!("remove the TTL of {}", keys.join(", ")),
        ClientRequest::Switch { to, without } => format!("switch to {to} without {without:?}"),
    }
}

fn describe_act(world: &World, act: &Act) -> String {
    let names = |nodes: &[usize]| -> String {
        let names: Vec<_> = nodes.iter().map(|node| format!("n{}", node + 1)).collect();
        names.join(", ")
    };
    match act {
        Act::Ask { .. } => "a client asks".to_owned(),
        Act::Cut { from, to, one_way: true } => {
            format!("what {} says no longer reaches {}", names(from), names(to))
        }
        Act::Cut { from, to, one_way: false } => {
            format!("the links between {} and {} are cut", names(from), names(to))
        }
        Act::Heal => "all cut links are restored".to_owned(),
        Act::Pause(node) => format!("n{} freezes", node + 1),
        Act::Resume(node) => format!("n{} goes on", node + 1),
        Act::Crash(node) => match world.host(*node) {
            Some(host) => {
                let cells: usize = host.data_shards().map(|(_, it)| it.store().cells()).sum();
                format!("n{} dies with {cells} cells", node + 1)
            }
            None => format!("n{} is dead already", node + 1),
        },
        Act::End(node) => format!("n{} shuts down cleanly", node + 1),
        Act::Restart(node) => match world.shard(*node) {
            Some(_) => format!("n{} is up already", node + 1),
            None if world.has_disks() => {
                format!("n{} starts with {} frames of records", node + 1, world.frames(*node))
            }
            None => format!("n{} starts, empty, as a new origin", node + 1),
        },
        Act::SlowDisk(node) => format!("the disk of n{} is slow from now on", node + 1),
        Act::Copy(node) => format!("somebody copies the disk of n{}", node + 1),
        Act::Wipe(node) => format!("the disk of n{} is replaced by an empty one", node + 1),
        Act::BringBack(node) => format!("the disk of n{} is replaced by the copy", node + 1),
        Act::Retire { node, member } => format!("n{} is to retire n{}", node + 1, member + 1),
        Act::Leave(node) => format!("n{} is to leave", node + 1),
        Act::FinishLeave(node) => format!("n{} goes, or stays if its vote is needed", node + 1),
        Act::Resync(node) => format!("n{} is told to resync", node + 1),
        Act::Tell { node, counter, value } => {
            let value = value.escape_ascii();
            format!("n{} receives a delayed write of {value} with counter {counter}", node + 1)
        }
        Act::FaultsEnd => "the faults end: all links and nodes are up".to_owned(),
    }
}

fn describe_failure(failure: &Failure) -> String {
    match failure.clone().without_details() {
        Failure::Unwritable(_) => "refused: nothing becomes durable".to_owned(),
        failure => format!("refused: {failure}"),
    }
}
