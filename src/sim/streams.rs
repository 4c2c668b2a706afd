//! A client that appends to one stream and reads it, at any node, and the checker `stream`.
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
use super::requests::{Command, Told};
use super::world::World;
use crate::protocol::operation::{Answer, Moment};
use crate::protocol::shard::Shard;
use crate::protocol::time::Time;
use crate::protocol::wire::outcome::Token;

pub(super) const KEY: &str = "stream";

/// About how many requests a run makes.
const REQUESTS: u32 = 20;

/// Where this client's tokens begin; all others are lower.
const TOKENS: u64 = 1 << 61;

/// An entry's ID, and its value: the number of the request that added it.
type Entry = ((u64, u64), usize);

#[derive(Debug, Default)]
pub(super) struct Streams {
    until: Time,
    pause_max: Duration,
    requests: Vec<Request>,
}

#[derive(Clone, Debug)]
struct Request {
    is_read: bool,
    asked: Time,
    reply: Option<(Time, Told)>,
}

impl Streams {
    /// Makes requests from the start of the load until the faults end.
    pub(super) fn start(&mut self, world: &mut World) {
        (self.until, self.pause_max) = (world.faults_end(), world.plan().faults_end / REQUESTS * 2);
        world.set_timer(Time::START + world.plan().warm_up, Timer::Stream);
    }

    pub(super) fn send_next(&mut self, world: &mut World) {
        let (now, number) = (world.now(), self.requests.len());
        let next = now + world.up_to(self.pause_max).max(Duration::from_millis(1));
        if next < self.until {
            world.set_timer(next, Timer::Stream);
        }
        let Some(node) = world.any_node(None) else { return };
        let is_read = world.setup.is_always_strong && number % 3 == 2;
        let limit: &[_] =
            if world.setup.has(Defect::TrimsStreams) { &["MAXLEN", "2"] } else { &[] };
        let command = match is_read {
            true => read_all(),
            false => {
                Command::new([&["XADD", KEY], limit, &["*", "n", &number.to_string()]].concat())
            }
        };
        let token = Token(TOKENS + number as u64);
        self.requests.push(Request { is_read, asked: now, reply: None });
        world.with_host(node, |host| host.submit(vec![(token, command)]));
    }

    /// Records a reply. Returns false if it is another client's.
    pub(super) fn takes(&mut self, now: Time, token: Token, told: &Told) -> bool {
        let own = token.0.checked_sub(TOKENS).and_then(|it| self.requests.get_mut(it as usize));
        own.map(|request| request.reply = Some((now, told.clone()))).is_some()
    }

    /// Checks a replica of a converged cluster.
    pub(super) fn check(&self, world: &World, replica: &Shard) -> Result<(), String> {
        let (read, moment) = (read_all().plain(), Moment { wall: wall_at(world.now()), dice: 0 });
        let answer =
            read.task(moment.wall).map(|task| task.read_store(replica.store(), moment).answer);
        let entries = answer.as_ref().and_then(entries_of);
        let entries = entries.ok_or_else(|| format!("the stream reads as {answer:?}"))?;
        check(&self.requests, &entries, world.setup.is_always_strong)
    }
}

fn check(requests: &[Request], entries: &[Entry], is_always_strong: bool) -> Result<(), String> {
    let mut places = BTreeMap::new();
    for (place, (id, number)) in entries.iter().enumerate() {
        let is_sent = requests.get(*number).is_some_and(|request| !request.is_read);
        if !is_sent || places.insert(*number, place).is_some() {
            return Err(format!("entry {number} was added more often than it was sent"));
        } else if place > 0 && entries[place - 1].0 >= *id {
            return Err(format!("the ID of entry {number} does not rise"));
        }
    }
    // How long the stream must be for a request that is sent at `asked`.
    let length_at = |asked: Time| {
        let is_done =
            |it: &Request| matches!(&it.reply, Some((at, Told::Answer(..))) if *at < asked);
        let done = places.iter().filter(|(number, _)| is_done(&requests[**number]));
        done.map(|(_, place)| place + 1).max().unwrap_or(0)
    };
    for (number, request) in requests.iter().enumerate() {
        let (place, least) = (places.get(&number).copied(), length_at(request.asked));
        let is_right = match request.reply.as_ref().map(|(_, told)| told) {
            _ if place.is_some_and(|place| place < least) => false,
            None | Some(Told::Unknown) => true,
            Some(Told::Refused(_)) => place.is_none(),
            Some(Told::NeedsStrong) => place.is_none() && !is_always_strong,
            Some(Told::Nonsense(_)) => false,
            Some(Told::Answer(answer, _)) if request.is_read => {
                entries_of(answer).is_some_and(|it| it.len() >= least && entries.starts_with(&it))
            }
            Some(Told::Answer(answer, _)) => {
                place.is_some_and(|it| id_of(answer) == Some(entries[it].0))
            }
        };
        if !is_right {
            return Err(format!("request {number} was {request:?}, but the stream is {entries:?}"));
        }
    }
    Ok(())
}

fn read_all() -> Command {
    Command::new(["XRANGE", KEY, "-", "+"])
}

fn entries_of(answer: &Answer) -> Option<Vec<Entry>> {
    let Answer::Array(entries) = answer else { return None };
    let entry = |entry: &Answer| {
        let Answer::Array(parts) = entry else { return None };
        let [id, Answer::Array(fields)] = &parts[..] else { return None };
        let [_, Answer::Bulk(number)] = &fields[..] else { return None };
        Some((id_of(id)?, text(number).parse().ok()?))
    };
    entries.iter().map(entry).collect()
}

fn id_of(answer: &Answer) -> Option<(u64, u64)> {
    let Answer::Bulk(id) = answer else { return None };
    let (milliseconds, sequence) = std::str::from_utf8(id).ok()?.split_once('-')?;
    Some((milliseconds.parse().ok()?, sequence.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_repeated_refused_or_reordered_entry_and_a_stale_read_are_noticed() {
        let request = |is_read, asked: u64, told| {
            let asked = Time::START + Duration::from_secs(asked);
            Request { is_read, asked, reply: Some((asked + Duration::from_millis(1), told)) }
        };
        let added = |asked, id: &str| request(false, asked, Told::Answer(Answer::bulk(id), None));
        let mut requests = vec![
            added(1, "5-0"),
            request(false, 2, Told::Unknown),
            request(false, 3, Told::NeedsStrong),
        ];
        let holds =
            |requests: &[Request], entries: &[Entry]| check(requests, entries, false).is_ok();
        let first = ((5, 0), 0);
        assert!(holds(&requests, &[first]) && holds(&requests, &[first, ((6, 0), 1)]));
        assert!(!holds(&requests, &[]) && !holds(&requests, &[((4, 0), 0)]));
        assert!(
            !holds(&requests, &[first, ((6, 0), 0)]) && !holds(&requests, &[first, ((6, 0), 2)])
        );
        assert!(
            !holds(&requests, &[((4, 0), 1), first]) && !holds(&requests, &[first, ((4, 0), 1)])
        );
        requests.push(request(true, 0, Told::Answer(Answer::Array(Vec::new()), None)));
        assert!(holds(&requests, &[first]));
        requests.push(request(true, 4, Told::Answer(Answer::Array(Vec::new()), None)));
        assert!(!holds(&requests, &[first]));
    }
}
