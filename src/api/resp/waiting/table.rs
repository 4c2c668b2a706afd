//! The per-key queues of blocked clients (*waiters*). The table decides which attempts and commands may run next, and
//! does no I/O.
//!
//! Redis serves a key's waiters, oldest first, right after the write that gave them something. Here that takes separate
//! requests, so the table delays other commands on the key meanwhile. The parent module has the full rules.
//!
//! - An *attempt* executes a waiter's command once. A *round* is a group of attempts that are sent together. It is
//!   unrelated to a gossip round.
//! - A key is *fed* if a write may have given its waiters something to pop or read.
//! - A waiter is *due* if it is new or a replica has woken it. Its client then expects the result of an attempt, even
//!   if that finds nothing.
//! - A command is *held* if it is delayed until earlier waiters have been served.
//!
//! Suppose that 100 clients wait in `BLPOP k`, and one element is pushed. Trying all of them would waste 99 attempts,
//! so a round tries only the oldest 8. That number is the round's *width*. If the round serves all 8, there may be more
//! elements, and a round of width 16 follows.
//!
//! Now suppose that waiter 50 is due. If `k` is fed, or a write to it is unanswered, any element belongs to the waiters
//! before it. So the round passes over waiter 50, which stays due. Otherwise the round tries waiters 1 to 8 and also
//! waiter 50, out of turn. A push during that round could give waiter 50 an element ahead of waiters 9 to 49, so
//! commands on `k` are held until the round ends.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use async_std::channel::Sender;

use super::AttemptResult;
use super::blocked::BlockingCommand;
use crate::api::resp::completions::ConnectionId;
use crate::protocol::command::direct::blocking::wrong_destination;
use crate::protocol::wire::outcome::Outcome;

/// The initial width of a round: how many waiters of each class it tries.
const WIDTH_MIN: usize = 8;

/// After this many consecutive rounds have passed over a due waiter, even appends are held until that waiter has had
/// its attempt.
const PASSED_OVER_MAX: u8 = 4;

/// A key's stored name, which includes its database.
pub(super) type StoredKeyName = Arc<[u8]>;

/// The position of a waiter in the order of arrival.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct ArrivalNumber(u64);

/// How a waiter uses a key. Waiters that pop or read for a group compete within their class: if one finds nothing, the
/// later ones find nothing either.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum WaiterClass {
    /// Pops from the head of a list.
    ListHead,
    /// Pops from the tail of a list.
    ListTail,
    /// Pops from a sorted set.
    SortedSet,
    /// Reads a stream for the consumer group with this name.
    Group(StoredKeyName),
    /// `XREAD` consumes nothing, and each reader has its own position.
    StreamReader,
    /// `BLMOVE` will push to this key.
    Destination,
}

/// Where a command appends, if it does nothing else. Such a command may often run before the waiters are served,
/// because it does not change what they get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Append {
    ListHead,
    ListTail,
    Stream,
}

/// One blocked client.
#[derive(Debug)]
struct Waiter {
    command: Arc<BlockingCommand>,
    keys: Vec<(StoredKeyName, WaiterClass)>,
    results: Sender<AttemptResult>,
    /// Whether the waiter expects the result of an attempt, because it is new or was woken.
    is_due: bool,
    /// Whether the waiter has not had an attempt yet.
    is_new: bool,
    /// Whether the waiter has an attempt in a round that has not ended.
    is_in_flight: bool,
    /// Whether to remove the waiter once its attempt in flight has ended.
    is_leaving: bool,
}

/// The waiters of one key.
#[derive(Debug, Default)]
struct WaitQueue {
    /// The key's waiters by class, oldest first.
    waiters_by_class: BTreeMap<WaiterClass, BTreeSet<ArrivalNumber>>,
    /// The due waiters that pop from or read the key.
    due_waiters: BTreeSet<ArrivalNumber>,
    /// The number of unanswered writes that may feed the key.
    unanswered_writes: usize,
    /// Whether the key has been fed since the last round began.
    is_fed: bool,
    /// The round in flight that includes this key.
    round: Option<RoundInFlight>,
    /// Whether the key is in `WaitTable::scheduled_keys`.
    is_scheduled: bool,
    /// How often the width has doubled: once for each consecutive round that has served every waiter that it tried.
    width_doublings: u32,
    /// How many consecutive rounds have passed over a due waiter.
    rounds_passed_over: u8,
    /// Whether the round in flight tries a due waiter but not all waiters before it. That is fair only while the key is
    /// not written, so commands on the key are held meanwhile.
    tries_waiter_out_of_turn: bool,
    /// The connections whose next command is held, ordered by their arrival cutoff (see `hold_if_needed`) and then by
    /// client id.
    held_connections: BTreeMap<(ArrivalNumber, u64), ConnectionId>,
}

/// What a key's queue remembers of its round in flight.
#[derive(Clone, Copy, Debug)]
struct RoundInFlight {
    /// Whether the key had been fed when the round began.
    was_fed: bool,
}

/// Attempts that are executed together, oldest first.
#[derive(Debug, Default)]
pub(super) struct AttemptRound {
    /// Each waiter's command, and whether the waiter was due.
    attempts: BTreeMap<ArrivalNumber, (Arc<BlockingCommand>, bool)>,
    /// The waiters that have not had an attempt before.
    first_attempts: BTreeSet<ArrivalNumber>,
    /// The waiters whose attempts were dropped because they have disconnected.
    disconnected: Vec<ArrivalNumber>,
    /// All keys of the round's waiters. No other round may include them until this one has ended.
    keys: BTreeSet<StoredKeyName>,
    /// For each class with more waiters than the round's width: the key, and the last waiter within the width. If that
    /// waiter is served, a wider round follows.
    last_within_width: Vec<(StoredKeyName, ArrivalNumber)>,
    /// The keys at which the round tries a due waiter but not all waiters before it.
    out_of_turn_keys: BTreeSet<StoredKeyName>,
}

/// All waiters of one listener, and the queue of each key that they use.
#[derive(Debug, Default)]
pub(super) struct WaitTable {
    waiters: BTreeMap<ArrivalNumber, Waiter>,
    queues: foldhash::HashMap<StoredKeyName, WaitQueue>,
    /// The keys that need a round, in FIFO order.
    scheduled_keys: VecDeque<StoredKeyName>,
    next_arrival: ArrivalNumber,
    /// Connections that should try their command again.
    pub(super) connections_to_resume: Vec<ConnectionId>,
}

impl AttemptRound {
    /// Drops the attempts of disconnected clients, which would pop elements that nobody receives. A first attempt is
    /// always made, like any other command that has been received.
    pub(super) fn drop_disconnected(&mut self) {
        let disconnected = self.attempts.extract_if(.., |number, (command, _)| {
            !self.first_attempts.contains(number) && command.handle.is_disconnected()
        });
        self.disconnected.extend(disconnected.map(|(number, _)| number));
    }

    pub(super) fn commands(&self) -> impl Iterator<Item = &BlockingCommand> {
        self.attempts.values().map(|(command, _)| &**command)
    }
}

impl Waiter {
    /// Returns the keys that the waiter pops from or reads.
    fn source_keys(&self) -> impl Iterator<Item = &StoredKeyName> {
        let sources = self.keys.iter().filter(|(_, class)| *class != WaiterClass::Destination);
        sources.map(|(name, _)| name)
    }

    /// Returns the key that the waiter's `BLMOVE` pushes to, if any.
    fn destination_keys(&self) -> impl Iterator<Item = &StoredKeyName> {
        let destinations = self.keys.iter().filter(|(_, class)| *class == WaiterClass::Destination);
        destinations.map(|(name, _)| name)
    }
}

impl WaitQueue {
    /// Returns the waiters that pop from or read the key, by class.
    fn source_waiters(&self) -> impl Iterator<Item = (&WaiterClass, &BTreeSet<ArrivalNumber>)> {
        self.waiters_by_class.iter().filter(|(class, _)| **class != WaiterClass::Destination)
    }

    /// Whether a command on this key must wait for the waiters with numbers below `arrival_cutoff`. `append` says where
    /// the command appends, if that is all it does.
    fn must_hold_command(&self, arrival_cutoff: ArrivalNumber, append: Option<Append>) -> bool {
        // An append does not change what a waiter gets if that waiter takes from the other end.
        let commutes_with = |class: &WaiterClass| {
            matches!(
                (append, class),
                (Some(Append::ListTail), WaiterClass::ListHead)
                    | (Some(Append::ListHead), WaiterClass::ListTail)
                    | (Some(Append::Stream), WaiterClass::Group(_) | WaiterClass::StreamReader)
            )
        };
        // Even such an append must wait if other commands are held, or if a due waiter keeps being passed over. A
        // steady stream of appends would otherwise keep the key fed for ever, and starve those commands or that waiter.
        // It must also wait while a round tries a waiter out of turn.
        let may_overtake = self.held_connections.is_empty()
            && !self.tries_waiter_out_of_turn
            && self.rounds_passed_over < PASSED_OVER_MAX
            && self.waiters_by_class.keys().all(commutes_with);
        let is_serving_waiters = self.unanswered_writes > 0
            || self.is_fed
            || self.round.is_some_and(|round| round.was_fed)
            || self.tries_waiter_out_of_turn;
        let mut oldest_per_class = self.waiters_by_class.values().filter_map(BTreeSet::first);
        is_serving_waiters
            && oldest_per_class.any(|number| *number < arrival_cutoff)
            && !may_overtake
    }
}

impl WaitTable {
    /// Returns the arrival number that the next waiter will get.
    pub(super) fn next_arrival(&self) -> ArrivalNumber {
        self.next_arrival
    }

    pub(super) fn key_names(&self) -> Vec<StoredKeyName> {
        self.queues.keys().cloned().collect()
    }

    /// Adds a waiter, whose first attempt is due.
    pub(super) fn add_waiter(
        &mut self,
        command: Arc<BlockingCommand>,
        keys: Vec<(StoredKeyName, WaiterClass)>,
        results: Sender<AttemptResult>,
    ) -> ArrivalNumber {
        let number = self.next_arrival;
        self.next_arrival.0 += 1;
        for (name, class) in &keys {
            let queue = self.queues.entry(name.clone()).or_default();
            queue.waiters_by_class.entry(class.clone()).or_default().insert(number);
        }
        let waiter = Waiter {
            command,
            keys,
            results,
            is_due: false,
            is_new: true,
            is_in_flight: false,
            is_leaving: false,
        };
        self.waiters.insert(number, waiter);
        self.make_due(number);
        number
    }

    /// Schedules an attempt, because a replica has reported that this waiter's command would succeed.
    pub(super) fn wake(&mut self, number: ArrivalNumber) {
        let names = self.make_due(number);
        self.mark_fed(names);
    }

    /// Removes a waiter, or marks it for removal if its attempt is in flight.
    pub(super) fn remove_after_attempt(&mut self, number: ArrivalNumber) {
        match self.waiters.get_mut(&number) {
            Some(waiter) if waiter.is_in_flight => waiter.is_leaving = true,
            _ => self.remove(number),
        }
    }

    /// Holds a command on this key if waiters with numbers below `arrival_cutoff` must be served first. The cutoff is
    /// what `next_arrival` returned when the connection was first held, so later waiters do not delay it. Returns
    /// whether the command is held, in which case `connection` is resumed later.
    pub(super) fn hold_if_needed(
        &mut self,
        name: &[u8],
        arrival_cutoff: ArrivalNumber,
        connection: ConnectionId,
        append: Option<Append>,
    ) -> bool {
        let queue = self
            .queues
            .get_mut(name)
            .filter(|queue| queue.must_hold_command(arrival_cutoff, append));
        queue
            .map(|queue| {
                queue.held_connections.insert((arrival_cutoff, connection.client_id), connection)
            })
            .is_some()
    }

    /// Records that a write to these keys has been sent, so that later commands on them are held. Returns the keys to
    /// pass to [`Self::end_write`]: those with waiters, and the keys to which those waiters' `BLMOVE`s would push.
    pub(super) fn begin_write(&mut self, mut names: Vec<StoredKeyName>) -> Vec<StoredKeyName> {
        names.retain(|name| {
            self.queues.get(name).is_some_and(|it| it.source_waiters().next().is_some())
        });
        let names = self.with_destinations(names);
        for name in &names {
            self.queues.entry(name.clone()).or_default().unanswered_writes += 1;
        }
        names
    }

    /// Records that a write has been answered, and schedules rounds for the keys that it may have fed.
    pub(super) fn end_write(&mut self, names: Vec<StoredKeyName>) {
        for name in &names {
            self.queues.entry(name.clone()).and_modify(|queue| queue.unanswered_writes -= 1);
        }
        self.mark_fed(names);
    }

    /// Starts and returns all rounds that are ready. A key is in at most one round at a time.
    pub(super) fn begin_rounds(&mut self) -> Vec<AttemptRound> {
        let (mut rounds, mut postponed) = (Vec::new(), VecDeque::new());
        // A round may need several keys, one of which is still in another round. It is then postponed, and reserves all
        // its keys. Otherwise later rounds could keep taking one of them, and starve it.
        let mut reserved_keys = BTreeSet::new();
        while let Some(name) = self.scheduled_keys.pop_front() {
            let Some(queue) = self.queues.get_mut(&name) else { continue };
            // Due waiters do not start a round during a write, because the end of the write starts one anyway.
            let needs_round =
                queue.is_fed || (!queue.due_waiters.is_empty() && queue.unanswered_writes == 0);
            // Drop the key from `scheduled_keys`. It is scheduled again when its current round or write ends.
            if queue.round.is_some() || !needs_round {
                queue.is_scheduled = false;
                continue;
            }
            if reserved_keys.contains(&name) {
                postponed.push_back(name);
                continue;
            }
            let round = self.plan_round(&name);
            let is_taken = |name| reserved_keys.contains(name) || self.queues[name].round.is_some();
            if round.keys.iter().any(is_taken) {
                reserved_keys.extend(round.keys);
                postponed.push_back(name);
                continue;
            }
            self.queues.entry(name).and_modify(|queue| queue.is_scheduled = false);
            let round = self.begin_round(round);
            if round.attempts.is_empty() {
                self.end_round(round, Vec::new())
            } else {
                rounds.push(round)
            }
        }
        self.scheduled_keys = postponed;
        rounds
    }

    /// Applies the outcomes of a round's attempts, and resumes the connections held at its keys.
    pub(super) fn end_round(&mut self, round: AttemptRound, outcomes: Vec<Outcome>) {
        round.disconnected.into_iter().for_each(|number| self.remove(number));
        let mut fed_keys = Vec::new();
        for ((number, (_, was_due)), outcome) in round.attempts.into_iter().zip(outcomes) {
            fed_keys.extend(self.end_attempt(number, was_due, outcome));
        }
        // If the last waiter within the width was served, the key may have elements for more waiters. It then counts as
        // fed, and gets a wider round.
        let served_to_width = round
            .last_within_width
            .into_iter()
            .filter(|(_, number)| !self.waiters.contains_key(number));
        let keys_with_more: BTreeSet<StoredKeyName> =
            served_to_width.map(|(name, _)| name).collect();
        for name in round.keys {
            let Some(queue) = self.queues.get_mut(&name) else { continue };
            let may_have_more = keys_with_more.contains(&name);
            (queue.round, queue.tries_waiter_out_of_turn) = (None, false);
            queue.width_doublings =
                if may_have_more { queue.width_doublings.saturating_add(1) } else { 0 };
            self.connections_to_resume
                .extend(std::mem::take(&mut queue.held_connections).into_values());
            self.schedule_or_remove(&name);
        }
        fed_keys.extend(keys_with_more);
        self.mark_fed(fed_keys);
    }

    /// Applies the outcome of one attempt. Returns the keys that the attempt may have pushed to.
    fn end_attempt(
        &mut self,
        number: ArrivalNumber,
        was_due: bool,
        mut outcome: Outcome,
    ) -> Vec<StoredKeyName> {
        let Some(waiter) = self.waiters.get_mut(&number) else { return Vec::new() };
        waiter.is_in_flight = false;
        // `blocked` is set if the attempt found nothing.
        let blocked = outcome.effects.take().and_then(|effects| effects.blocked);
        // An error normally means that the attempt found no element. There are two exceptions: the error may leave open
        // whether the attempt wrote, and a `BLMOVE` reports a destination of the wrong type only after it has found an
        // element to move.
        let may_have_found_element = |outcome: &Outcome| {
            !outcome.is_error()
                || outcome.may_have_written()
                || outcome.answer == Ok(wrong_destination())
        };
        // The sends below fail only if the client has disconnected.
        match blocked {
            // Only a due waiter is told that nothing was found. Any other is still parked at its replica, which will
            // wake it.
            Some(blocked) if was_due => {
                let timeout = blocked.timeout;
                waiter.command = Arc::new(waiter.command.with_resolved_arguments(blocked));
                let _ = waiter
                    .results
                    .try_send(AttemptResult::Blocked(waiter.command.clone(), timeout));
            }
            // A successful attempt ends the wait. An error does so only if the waiter was due, or if there may have
            // been an element for it. Otherwise, as when the key has been set to another type, the waiter keeps
            // waiting.
            None if was_due || may_have_found_element(&outcome) => {
                let _ = waiter.results.try_send(AttemptResult::Done(outcome));
                let destinations = waiter.destination_keys().cloned().collect();
                self.remove(number);
                return destinations;
            }
            _ => {}
        }
        if waiter.is_leaving {
            self.remove(number);
        }
        Vec::new()
    }

    /// Plans the round for `first_key`: its oldest waiters and its due waiters. A waiter may use several keys, so the
    /// round grows transitively to those keys and their waiters.
    fn plan_round(&self, first_key: &StoredKeyName) -> AttemptRound {
        let (mut round, mut worklist) = (AttemptRound::default(), vec![first_key.clone()]);
        while let Some(name) = worklist.pop() {
            if !round.keys.insert(name.clone()) {
                continue;
            }
            let (queue, mut numbers) = (&self.queues[&name], Vec::<ArrivalNumber>::new());
            for (class, class_waiters) in queue.source_waiters() {
                let width = match class {
                    // Readers consume nothing, so a write may serve all of them. Without a write, only the due ones are
                    // tried.
                    WaiterClass::StreamReader if queue.is_fed => usize::MAX,
                    WaiterClass::StreamReader => continue,
                    _ => WIDTH_MIN.saturating_mul(2_usize.saturating_pow(queue.width_doublings)),
                };
                numbers.extend(class_waiters.iter().take(width));
                if let Some(last) = numbers.last().filter(|_| class_waiters.len() > width) {
                    round.last_within_width.push((name.clone(), *last));
                }
            }
            // Also try the due waiters beyond the width, but only if no write may have fed the key. Otherwise they
            // could take elements that belong to the waiters before them.
            if !queue.is_fed && queue.unanswered_writes == 0 {
                // This key's entries are at the end of `last_within_width`.
                let mut last_within_width_here =
                    round.last_within_width.iter().rev().take_while(|(key, _)| *key == name);
                let has_due_beyond_width =
                    last_within_width_here.any(|(_, last)| queue.due_waiters.last() > Some(last));
                if has_due_beyond_width {
                    round.out_of_turn_keys.insert(name.clone());
                }
                numbers.extend(&queue.due_waiters);
            }
            for number in numbers {
                let waiter = &self.waiters[&number];
                if round.attempts.insert(number, (waiter.command.clone(), waiter.is_due)).is_none()
                {
                    worklist.extend(waiter.keys.iter().map(|(name, _)| name.clone()));
                }
            }
        }
        round
    }

    /// Marks a planned round as in flight.
    fn begin_round(&mut self, mut round: AttemptRound) -> AttemptRound {
        for number in round.attempts.keys() {
            let Some(waiter) = self.waiters.get_mut(number) else { continue };
            if waiter.is_new {
                round.first_attempts.insert(*number);
            }
            (waiter.is_due, waiter.is_new, waiter.is_in_flight) = (false, false, true);
            for name in waiter.source_keys() {
                self.queues.get_mut(name).map(|queue| queue.due_waiters.remove(number));
            }
        }
        for name in &round.keys {
            let Some(queue) = self.queues.get_mut(name) else { continue };
            queue.round = Some(RoundInFlight { was_fed: std::mem::take(&mut queue.is_fed) });
            queue.tries_waiter_out_of_turn = round.out_of_turn_keys.contains(name);
            queue.rounds_passed_over = if queue.due_waiters.is_empty() {
                0
            } else {
                queue.rounds_passed_over.saturating_add(1)
            };
        }
        round
    }

    /// Marks a waiter as due, and returns the keys that it waits on.
    fn make_due(&mut self, number: ArrivalNumber) -> Vec<StoredKeyName> {
        let Some(waiter) = self.waiters.get_mut(&number) else { return Vec::new() };
        waiter.is_due = true;
        let names: Vec<StoredKeyName> = waiter.source_keys().cloned().collect();
        for name in &names {
            self.queues.get_mut(name).map(|queue| queue.due_waiters.insert(number));
            self.schedule_or_remove(name);
        }
        names
    }

    /// Marks these keys and their waiters' destinations as fed, and schedules rounds for them.
    fn mark_fed(&mut self, names: Vec<StoredKeyName>) {
        for name in self.with_destinations(names) {
            self.queues.entry(name.clone()).and_modify(|queue| queue.is_fed = true);
            self.schedule_or_remove(&name);
        }
    }

    /// Adds to a list of keys those that their waiters may feed in turn. For example, a push to `a` serves `BLMOVE a
    /// b`, which pushes to `b`, whose waiters may push to `c`. Only the oldest `WIDTH_MIN` waiters of each class are
    /// followed. Keys without a queue are left out.
    fn with_destinations(&self, mut worklist: Vec<StoredKeyName>) -> Vec<StoredKeyName> {
        let mut all = BTreeSet::new();
        while let Some(name) = worklist.pop() {
            let Some(queue) = self.queues.get(&name).filter(|_| all.insert(name.clone())) else {
                continue;
            };
            let oldest =
                queue.source_waiters().flat_map(|(_, numbers)| numbers.iter().take(WIDTH_MIN));
            worklist
                .extend(oldest.flat_map(|number| self.waiters[number].destination_keys()).cloned());
        }
        all.into_iter().collect()
    }

    fn remove(&mut self, number: ArrivalNumber) {
        let Some(waiter) = self.waiters.remove(&number) else { return };
        for (name, class) in &waiter.keys {
            let Some(queue) = self.queues.get_mut(name) else { continue };
            queue.due_waiters.remove(&number);
            let has_emptied_class = queue
                .waiters_by_class
                .get_mut(class)
                .is_some_and(|waiters| waiters.remove(&number) && waiters.is_empty());
            if has_emptied_class {
                queue.waiters_by_class.remove(class);
            }
            self.schedule_or_remove(name);
        }
    }

    /// Schedules a key if it needs a round. If the key has no waiters left, resumes its held connections, and deletes
    /// its queue unless a write or round still refers to it.
    fn schedule_or_remove(&mut self, name: &StoredKeyName) {
        let Some(queue) = self.queues.get_mut(name) else { return };
        if queue.waiters_by_class.is_empty() {
            self.connections_to_resume
                .extend(std::mem::take(&mut queue.held_connections).into_values());
            if queue.unanswered_writes == 0 && queue.round.is_none() {
                self.queues.remove(name);
            }
        } else if (queue.is_fed || !queue.due_waiters.is_empty())
            && !std::mem::replace(&mut queue.is_scheduled, true)
        {
            self.scheduled_keys.push_back(name.clone());
        }
    }
}
