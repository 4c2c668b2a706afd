//! The per-key queues of blocked clients (*waiters*). The table decides which attempts and commands may run next, and
//! does no I/O.
//!
//! An *attempt* executes a waiter's command once, and a *round* is a group of attempts that are sent together. A key is
//! *fed* if a write may have given its waiters something. A waiter is *due* if it is new or was woken, and so expects
//! the result of an attempt. A command is *held* while earlier waiters must be served first. The parent module explains
//! the ordering rules.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use async_std::channel::Sender;

use super::Attempted;
use crate::api::resp::blocked::Blocking;
use crate::api::resp::completions::Key;
use crate::protocol::command::direct::blocking::wrong_destination;
use crate::protocol::wire::outcome::Outcome;

/// How many waiters of each class a round tries at first. The number doubles for as long as all of them are served.
const WIDTH_MIN: usize = 8;

/// After this many consecutive rounds have left out a due waiter, pushes are held until that waiter has had its
/// attempt.
const PASSED_OVER_MAX: u8 = 4;

/// A key's stored name, which includes its database.
pub(super) type Name = Arc<[u8]>;

/// The position of a waiter in the order of arrival.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Turn(u64);

/// How a waiter uses a key. If a consuming waiter finds nothing, later waiters of its class find nothing either.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Class {
    ListHead,
    ListTail,
    Sorted,
    Group(Name),
    /// `XREAD` consumes nothing, and each reader has its own position.
    Reader,
    /// `BLMOVE` will push to this key.
    Destination,
}

/// A write that only appends, and so may give the same result whether the waiters are served before or after it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Append {
    ListHead,
    ListTail,
    Stream,
}

#[derive(Debug)]
struct Waiter {
    client: Arc<Blocking>,
    keys: Vec<(Name, Class)>,
    outcomes: Sender<Attempted>,
    /// Whether the waiter expects the result of an attempt, because it is new or was woken.
    is_due: bool,
    is_new: bool,
    is_trying: bool,
    /// Whether to remove the waiter once its attempt in flight has ended.
    is_leaving: bool,
}

/// The waiters of one key.
#[derive(Debug, Default)]
struct Line {
    classes: BTreeMap<Class, BTreeSet<Turn>>,
    due: BTreeSet<Turn>,
    /// The number of unanswered writes that may feed the key.
    writes: usize,
    /// Whether the key has been fed since the last round began.
    is_fed: bool,
    /// `Some` while a round is in flight, with whether the key had been fed when it began.
    round: Option<bool>,
    is_pending: bool,
    /// How many consecutive rounds have served every waiter that they tried.
    doublings: u32,
    /// How many rounds in a row have left out a due waiter.
    passed_over: u8,
    /// Whether the round in flight skips waiters, which is fair only while the key is not written.
    is_skipping: bool,
    /// The connections whose next command is held, by arrival number and client id.
    held: BTreeMap<(Turn, u64), Key>,
}

/// Attempts that are executed together, oldest first.
#[derive(Debug, Default)]
pub(super) struct Round {
    /// Each waiter's command, and whether the waiter was due.
    attempts: BTreeMap<Turn, (Arc<Blocking>, bool)>,
    /// The waiters that have not had an attempt before.
    new: BTreeSet<Turn>,
    /// The waiters whose attempts were dropped because they have disconnected.
    gone: Vec<Turn>,
    keys: BTreeSet<Name>,
    /// For each class with more waiters than the round takes: the key and the last waiter taken.
    edges: Vec<(Name, Turn)>,
    /// The keys at which the round tries a due waiter while skipping some earlier waiters.
    skipping: BTreeSet<Name>,
}

#[derive(Debug, Default)]
pub(super) struct Table {
    waiters: BTreeMap<Turn, Waiter>,
    lines: foldhash::HashMap<Name, Line>,
    /// The keys that need a round, in FIFO order.
    pending: VecDeque<Name>,
    next: Turn,
    /// Connections that should try their command again.
    pub(super) resumed: Vec<Key>,
}

impl Round {
    /// Drops the attempts of disconnected clients. A first attempt is always made, like any other command that has been
    /// received.
    pub(super) fn leave_out_gone(&mut self) {
        let gone = self
            .attempts
            .extract_if(.., |turn, (client, _)| !self.new.contains(turn) && client.card.has_gone());
        self.gone.extend(gone.map(|(turn, _)| turn));
    }

    pub(super) fn clients(&self) -> impl Iterator<Item = &Blocking> {
        self.attempts.values().map(|(client, _)| &**client)
    }
}

impl Waiter {
    /// Returns the waiter's `BLMOVE` destinations, or else the keys that it waits on.
    fn keys(&self, is_destination: bool) -> impl Iterator<Item = &Name> {
        let fits =
            move |(_, class): &&(Name, Class)| (*class == Class::Destination) == is_destination;
        self.keys.iter().filter(fits).map(|(name, _)| name)
    }
}

impl Line {
    /// Returns the waiters that pop from or read the key, by class.
    fn sources(&self) -> impl Iterator<Item = (&Class, &BTreeSet<Turn>)> {
        self.classes.iter().filter(|(class, _)| **class != Class::Destination)
    }

    /// Whether a command on this key must wait for the waiters that came before `arrival`.
    fn holds_back(&self, arrival: Turn, append: Option<Append>) -> bool {
        let commutes = |class: &Class| {
            matches!(
                (append, class),
                (Some(Append::ListTail), Class::ListHead)
                    | (Some(Append::ListHead), Class::ListTail)
                    | (Some(Append::Stream), Class::Group(_) | Class::Reader)
            )
        };
        // Appends queue behind held commands and due waiters, which a steady stream of appends would otherwise starve.
        let may_pass = self.held.is_empty()
            && !self.is_skipping
            && self.passed_over < PASSED_OVER_MAX
            && self.classes.keys().all(commutes);
        (self.writes > 0 || self.is_fed || self.round == Some(true) || self.is_skipping)
            && self.classes.values().filter_map(BTreeSet::first).any(|turn| *turn < arrival)
            && !may_pass
    }
}

impl Table {
    /// Returns the arrival number that the next waiter will get.
    pub(super) fn next_turn(&self) -> Turn {
        self.next
    }

    pub(super) fn names(&self) -> Vec<Name> {
        self.lines.keys().cloned().collect()
    }

    /// Adds a waiter, whose first attempt is due.
    pub(super) fn join(
        &mut self,
        client: Arc<Blocking>,
        keys: Vec<(Name, Class)>,
        outcomes: Sender<Attempted>,
    ) -> Turn {
        let turn = self.next;
        self.next.0 += 1;
        for (name, class) in &keys {
            let line = self.lines.entry(name.clone()).or_default();
            line.classes.entry(class.clone()).or_default().insert(turn);
        }
        let (is_due, is_new, is_trying, is_leaving) = (false, true, false, false);
        let waiter = Waiter { client, keys, outcomes, is_due, is_new, is_trying, is_leaving };
        self.waiters.insert(turn, waiter);
        self.make_due(turn);
        turn
    }

    /// Schedules an attempt, because a replica has reported that this waiter's command would succeed.
    pub(super) fn wake(&mut self, turn: Turn) {
        let names = self.make_due(turn);
        self.feed(names);
    }

    /// Removes a waiter, or marks it for removal if its attempt is in flight.
    pub(super) fn leave(&mut self, turn: Turn) {
        match self.waiters.get_mut(&turn) {
            Some(waiter) if waiter.is_trying => waiter.is_leaving = true,
            _ => self.remove(turn),
        }
    }

    /// Holds a command on this key if it has to wait for waiters from before `arrival`. Returns whether it is held, in
    /// which case `client` is resumed later.
    pub(super) fn hold(
        &mut self,
        name: &[u8],
        arrival: Turn,
        client: Key,
        append: Option<Append>,
    ) -> bool {
        let line = self.lines.get_mut(name).filter(|line| line.holds_back(arrival, append));
        line.map(|line| line.held.insert((arrival, client.id), client)).is_some()
    }

    /// Records a write that may feed these keys. Returns the keys to pass to [`Self::end_write`].
    pub(super) fn begin_write(&mut self, mut names: Vec<Name>) -> Vec<Name> {
        names.retain(|name| self.lines.get(name).is_some_and(|it| it.sources().next().is_some()));
        let names = self.with_destinations(names);
        for name in &names {
            self.lines.entry(name.clone()).or_default().writes += 1;
        }
        names
    }

    pub(super) fn end_write(&mut self, names: Vec<Name>) {
        for name in &names {
            self.lines.entry(name.clone()).and_modify(|line| line.writes -= 1);
        }
        self.feed(names);
    }

    /// Starts and returns all rounds that are ready. A key is in at most one round at a time.
    pub(super) fn begin_rounds(&mut self) -> Vec<Round> {
        let (mut rounds, mut postponed) = (Vec::new(), VecDeque::new());
        // A round that waits for one of its keys reserves the others, so that later rounds cannot starve it.
        let mut reserved = BTreeSet::new();
        while let Some(name) = self.pending.pop_front() {
            let Some(line) = self.lines.get_mut(&name) else { continue };
            // The key becomes pending again when its current round or write ends.
            if line.round.is_some() || !line.is_fed && (line.due.is_empty() || line.writes > 0) {
                line.is_pending = false;
                continue;
            }
            if reserved.contains(&name) {
                postponed.push_back(name);
                continue;
            }
            let round = self.plan(&name);
            let is_taken = |name| reserved.contains(name) || self.lines[name].round.is_some();
            if round.keys.iter().any(is_taken) {
                reserved.extend(round.keys);
                postponed.push_back(name);
                continue;
            }
            self.lines.entry(name).and_modify(|line| line.is_pending = false);
            let round = self.begin(round);
            match round.attempts.is_empty() {
                true => self.end_round(round, Vec::new()),
                false => rounds.push(round),
            }
        }
        self.pending = postponed;
        rounds
    }

    /// Applies the outcomes of a round's attempts, and resumes the connections held at its keys.
    pub(super) fn end_round(&mut self, round: Round, replies: Vec<Outcome>) {
        round.gone.into_iter().for_each(|turn| self.remove(turn));
        let mut fed = Vec::new();
        for ((turn, (_, was_due)), reply) in round.attempts.into_iter().zip(replies) {
            fed.extend(self.end_attempt(turn, was_due, reply));
        }
        let served = round.edges.into_iter().filter(|(_, turn)| !self.waiters.contains_key(turn));
        let unfinished: BTreeSet<Name> = served.map(|(name, _)| name).collect();
        for name in round.keys {
            let Some(line) = self.lines.get_mut(&name) else { continue };
            let may_have_more = unfinished.contains(&name);
            (line.round, line.is_skipping) = (None, false);
            line.doublings = if may_have_more { line.doublings.saturating_add(1) } else { 0 };
            self.resumed.extend(std::mem::take(&mut line.held).into_values());
            self.review(&name);
        }
        fed.extend(unfinished);
        self.feed(fed);
    }

    /// Applies the outcome of one attempt. Returns the keys that the attempt may have pushed to.
    fn end_attempt(&mut self, turn: Turn, was_due: bool, mut reply: Outcome) -> Vec<Name> {
        let Some(waiter) = self.waiters.get_mut(&turn) else { return Vec::new() };
        waiter.is_trying = false;
        let blocked = reply.effects.take().and_then(|effects| effects.blocked);
        // The sends below fail only if the client has disconnected.
        match blocked {
            Some(blocked) if was_due => {
                let timeout = blocked.timeout;
                waiter.client = Arc::new(waiter.client.resolved(blocked));
                let _ =
                    waiter.outcomes.try_send(Attempted::Blocked(waiter.client.clone(), timeout));
            }
            // A waiter that was not woken gets an error only if there was an element for it.
            None if was_due
                || !reply.is_error()
                || reply.may_have_written()
                || reply.answer == Ok(wrong_destination()) =>
            {
                let _ = waiter.outcomes.try_send(Attempted::Done(reply));
                let destinations = waiter.keys(true).cloned().collect();
                self.remove(turn);
                return destinations;
            }
            _ => {}
        }
        if waiter.is_leaving {
            self.remove(turn);
        }
        Vec::new()
    }

    /// Plans the round for a key: its first waiters and its due waiters, and transitively the same for those waiters'
    /// other keys.
    fn plan(&self, first: &Name) -> Round {
        let (mut round, mut open) = (Round::default(), vec![first.clone()]);
        while let Some(name) = open.pop() {
            if !round.keys.insert(name.clone()) {
                continue;
            }
            let (line, mut turns) = (&self.lines[&name], Vec::<Turn>::new());
            for (class, all) in line.sources() {
                let width = match class {
                    Class::Reader if line.is_fed => usize::MAX,
                    Class::Reader => continue,
                    _ => WIDTH_MIN.saturating_mul(2_usize.saturating_pow(line.doublings)),
                };
                turns.extend(all.iter().take(width));
                round.edges.extend(
                    turns.last().filter(|_| all.len() > width).map(|it| (name.clone(), *it)),
                );
            }
            // Include due waiters from further back only if the key is not being fed. Otherwise they could take
            // elements that belong to the waiters before them.
            if !line.is_fed && line.writes == 0 {
                let mut edges = round.edges.iter().rev().take_while(|(of, _)| *of == name);
                if edges.any(|(_, edge)| line.due.last() > Some(edge)) {
                    round.skipping.insert(name.clone());
                }
                turns.extend(&line.due);
            }
            for turn in turns {
                let waiter = &self.waiters[&turn];
                if round.attempts.insert(turn, (waiter.client.clone(), waiter.is_due)).is_none() {
                    open.extend(waiter.keys.iter().map(|(name, _)| name.clone()));
                }
            }
        }
        round
    }

    /// Marks a planned round as in flight.
    fn begin(&mut self, mut round: Round) -> Round {
        for turn in round.attempts.keys() {
            let Some(waiter) = self.waiters.get_mut(turn) else { continue };
            if waiter.is_new {
                round.new.insert(*turn);
            }
            (waiter.is_due, waiter.is_new, waiter.is_trying) = (false, false, true);
            for name in waiter.keys(false) {
                self.lines.get_mut(name).map(|line| line.due.remove(turn));
            }
        }
        for name in &round.keys {
            let Some(line) = self.lines.get_mut(name) else { continue };
            line.round = Some(std::mem::take(&mut line.is_fed));
            line.is_skipping = round.skipping.contains(name);
            line.passed_over =
                if line.due.is_empty() { 0 } else { line.passed_over.saturating_add(1) };
        }
        round
    }

    /// Marks a waiter as due, and returns the keys that it waits on.
    fn make_due(&mut self, turn: Turn) -> Vec<Name> {
        let Some(waiter) = self.waiters.get_mut(&turn) else { return Vec::new() };
        waiter.is_due = true;
        let names: Vec<Name> = waiter.keys(false).cloned().collect();
        for name in &names {
            self.lines.get_mut(name).map(|line| line.due.insert(turn));
            self.review(name);
        }
        names
    }

    fn feed(&mut self, names: Vec<Name>) {
        for name in self.with_destinations(names) {
            self.lines.entry(name.clone()).and_modify(|line| line.is_fed = true);
            self.review(&name);
        }
    }

    /// Extends a list of keys, transitively, by the destinations to which their first waiters would move an element.
    fn with_destinations(&self, mut open: Vec<Name>) -> Vec<Name> {
        let mut all = BTreeSet::new();
        while let Some(name) = open.pop() {
            let Some(line) = self.lines.get(&name).filter(|_| all.insert(name.clone())) else {
                continue;
            };
            let first = line.sources().flat_map(|(_, turns)| turns.iter().take(WIDTH_MIN));
            open.extend(first.flat_map(|turn| self.waiters[turn].keys(true)).cloned());
        }
        all.into_iter().collect()
    }

    fn remove(&mut self, turn: Turn) {
        let Some(waiter) = self.waiters.remove(&turn) else { return };
        for (name, class) in &waiter.keys {
            let Some(line) = self.lines.get_mut(name) else { continue };
            line.due.remove(&turn);
            if line.classes.get_mut(class).is_some_and(|it| it.remove(&turn) && it.is_empty()) {
                line.classes.remove(class);
            }
            self.review(name);
        }
    }

    /// Marks a key as pending if it needs a round, or deletes its queue if that is unused.
    fn review(&mut self, name: &Name) {
        let Some(line) = self.lines.get_mut(name) else { return };
        if line.classes.is_empty() {
            self.resumed.extend(std::mem::take(&mut line.held).into_values());
            if line.writes == 0 && line.round.is_none() {
                self.lines.remove(name);
            }
        } else if (line.is_fed || !line.due.is_empty())
            && !std::mem::replace(&mut line.is_pending, true)
        {
            self.pending.push_back(name.clone());
        }
    }
}
