//! A client that appends to one Redis stream and reads it, at random nodes, and the checker `stream`.
//!
//! Only strong mode accepts an append, so no fault may lose an acknowledged one. At the end every replica must have:
//! - each acknowledged entry once, under the ID in its reply, and no refused entry;
//! - increasing IDs, with each entry after all those that were acknowledged before it was sent.
//!
//! In a cluster that never leaves strong mode, each read must be a prefix of the final stream, and include all entries
//! acknowledged before the read.

use std::collections::BTreeMap;
use std::time::Duration;

use super::defect::Defect;
use super::happening::Timer;
use super::plan::wall_at;
use super::records::text;
use super::requests::{ClientReply, Command};
use super::world::World;
use crate::protocol::command::operation::{Answer, Moment};
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::wire::outcome::Token;

pub(super) const KEY: &str = "stream";

/// About how many requests a run makes.
const REQUESTS_PER_RUN: u32 = 20;

/// The first of this client's tokens, which pair replies with requests. All other clients' tokens are lower.
const TOKEN_BASE: u64 = 1 << 61;

/// A stream entry: its ID as (milliseconds, sequence), and its value, which is the number of the request that added it.
type Entry = ((u64, u64), usize);

/// The client, and all requests that it has sent.
#[derive(Debug, Default)]
pub(super) struct StreamClient {
    faults_end_at: Time,
    /// The longest pause between two requests.
    pause_max: Duration,
    /// Indexed by the request's number, which is its token counted from `TOKEN_BASE`.
    requests: Vec<Request>,
}

#[derive(Clone, Debug)]
struct Request {
    is_read: bool,
    sent_at: Time,
    /// The reply, and when it arrived.
    reply: Option<(Time, ClientReply)>,
}

impl StreamClient {
    /// Schedules the first request. Requests continue from the end of the warm-up until the faults end.
    pub(super) fn start(&mut self, world: &mut World) {
        self.faults_end_at = world.faults_end();
        // A pause is random, and on average half of the longest.
        self.pause_max = world.plan().faults_end / REQUESTS_PER_RUN * 2;
        world.set_timer(Time::START + world.plan().warm_up, Timer::Stream);
    }

    /// Sends one request, and sets the timer for the next. If the cluster is always strong, every third request is a
    /// read.
    pub(super) fn send_next(&mut self, world: &mut World) {
        let (now, number) = (world.now(), self.requests.len());
        let next = now + world.random_delay(self.pause_max).max(Duration::from_millis(1));
        if next < self.faults_end_at {
            world.set_timer(next, Timer::Stream);
        }
        let Some(node) = world.random_responsive_node(None) else { return };
        let is_read = world.plan.is_always_strong && number % 3 == 2;
        // An injected bug, to test this checker.
        let limit: &[_] =
            if world.plan.has_defect(Defect::TrimsStreams) { &["MAXLEN", "2"] } else { &[] };
        let command = if is_read {
            read_all_command()
        } else {
            Command::new([&["XADD", KEY], limit, &["*", "n", &number.to_string()]].concat())
        };
        let token = Token(TOKEN_BASE + number as u64);
        self.requests.push(Request { is_read, sent_at: now, reply: None });
        world.with_host(node, |host| host.submit(vec![(token, command)]));
    }

    /// Records a reply. Returns false if the token is not one of this client's.
    pub(super) fn take_reply(&mut self, now: Time, token: Token, reply: &ClientReply) -> bool {
        let request =
            token.0.checked_sub(TOKEN_BASE).and_then(|index| self.requests.get_mut(index as usize));
        let Some(request) = request else { return false };
        request.reply = Some((now, reply.clone()));
        true
    }

    /// Checks a replica of a converged cluster.
    pub(super) fn check(&self, world: &World, replica: &Shard) -> Result<(), String> {
        let (read, moment) = (
            read_all_command().prepare_unwrapped(),
            Moment { wall: wall_at(world.now()), seed: 0 },
        );
        let answer =
            read.task(moment.wall).map(|task| task.read_store(replica.store(), moment).answer);
        let entries = answer.as_ref().and_then(parse_entries);
        let entries = entries.ok_or_else(|| format!("the stream reads as {answer:?}"))?;
        check_entries(&self.requests, &entries, world.plan.is_always_strong)
    }
}

/// Checks the final `entries` of the stream against every request and its reply.
fn check_entries(
    requests: &[Request],
    entries: &[Entry],
    is_always_strong: bool,
) -> Result<(), String> {
    // The position in the stream of each request's entry, by the request's number.
    let mut positions = BTreeMap::new();
    for (position, (id, number)) in entries.iter().enumerate() {
        let is_known_append = requests.get(*number).is_some_and(|request| !request.is_read);
        if !is_known_append || positions.insert(*number, position).is_some() {
            return Err(format!("entry {number} was added more often than it was sent"));
        } else if position > 0 && entries[position - 1].0 >= *id {
            return Err(format!("the ID of entry {number} does not rise"));
        }
    }
    // The least length of the stream at `time`: it includes every entry that was acknowledged before then.
    let length_min_at = |time: Time| {
        let is_acknowledged = |request: &Request| {
            let reply = request.reply.as_ref();
            reply.is_some_and(|(at, reply)| matches!(reply, ClientReply::Answer(..)) && *at < time)
        };
        let acknowledged =
            positions.iter().filter(|(number, _)| is_acknowledged(&requests[**number]));
        acknowledged.map(|(_, position)| position + 1).max().unwrap_or(0)
    };
    for (number, request) in requests.iter().enumerate() {
        let (position, length_min) =
            (positions.get(&number).copied(), length_min_at(request.sent_at));
        let is_valid = match request.reply.as_ref().map(|(_, reply)| reply) {
            // The entry precedes one that was acknowledged before it was sent.
            _ if position.is_some_and(|position| position < length_min) => false,
            None | Some(ClientReply::Unknown) => true,
            Some(ClientReply::Refused(_)) => position.is_none(),
            Some(ClientReply::NeedsStrong) => position.is_none() && !is_always_strong,
            Some(ClientReply::Unexpected(_)) => false,
            Some(ClientReply::Answer(answer, _)) if request.is_read => parse_entries(answer)
                .is_some_and(|read| read.len() >= length_min && entries.starts_with(&read)),
            Some(ClientReply::Answer(answer, _)) => {
                position.is_some_and(|position| parse_id(answer) == Some(entries[position].0))
            }
        };
        if !is_valid {
            return Err(format!("request {number} was {request:?}, but the stream is {entries:?}"));
        }
    }
    Ok(())
}

fn read_all_command() -> Command {
    Command::new(["XRANGE", KEY, "-", "+"])
}

fn parse_entries(answer: &Answer) -> Option<Vec<Entry>> {
    let Answer::Array(entries) = answer else { return None };
    let entry = |entry: &Answer| {
        let Answer::Array(parts) = entry else { return None };
        let [id, Answer::Array(fields)] = &parts[..] else { return None };
        let [_, Answer::Bulk(number)] = &fields[..] else { return None };
        Some((parse_id(id)?, text(number).parse().ok()?))
    };
    entries.iter().map(entry).collect()
}

fn parse_id(answer: &Answer) -> Option<(u64, u64)> {
    let Answer::Bulk(id) = answer else { return None };
    let (milliseconds, sequence) = std::str::from_utf8(id).ok()?.split_once('-')?;
    Some((milliseconds.parse().ok()?, sequence.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_repeated_refused_or_reordered_entry_and_a_stale_read_are_noticed() {
        let request = |is_read, sent_at: u64, reply| {
            let sent_at = Time::START + Duration::from_secs(sent_at);
            Request { is_read, sent_at, reply: Some((sent_at + Duration::from_millis(1), reply)) }
        };
        let append = |sent_at, reply| request(false, sent_at, reply);
        let empty_read =
            |sent_at| request(true, sent_at, ClientReply::Answer(Answer::Array(Vec::new()), None));
        let mut requests = vec![
            append(1, ClientReply::Answer(Answer::bulk("5-0"), None)),
            append(2, ClientReply::Unknown),
            append(3, ClientReply::NeedsStrong),
        ];
        let passes = |requests: &[Request], entries: &[Entry]| {
            check_entries(requests, entries, false).is_ok()
        };
        let first = ((5, 0), 0);
        assert!(passes(&requests, &[first]));
        assert!(passes(&requests, &[first, ((6, 0), 1)]), "an unknown outcome may be a success");
        assert!(!passes(&requests, &[]), "the acknowledged entry is lost");
        assert!(!passes(&requests, &[((4, 0), 0)]), "the ID differs from the reply");
        assert!(!passes(&requests, &[first, ((6, 0), 0)]), "an entry is repeated");
        assert!(!passes(&requests, &[first, ((6, 0), 2)]), "a refused entry is present");
        assert!(!passes(&requests, &[((4, 0), 1), first]), "the entries are reordered");
        assert!(!passes(&requests, &[first, ((4, 0), 1)]), "the IDs fall");
        requests.push(empty_read(0));
        assert!(passes(&requests, &[first]), "the read precedes the first append");
        requests.push(empty_read(4));
        assert!(!passes(&requests, &[first]), "the read is stale");
    }
}
