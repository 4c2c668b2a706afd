//! An independent model of the merge rules in `docs/merging.md`, for one key. It predicts what the
//! simulated cluster must reply.
//!
//! Each command leaves `Effect`s, which stand for the store's cells. A replica's value of the key is the merge of the
//! effects that it has seen, and a command acts on that value as it would in Redis. The model never collects
//! tombstones, and shares no code with the store.
//!
//! The manual does not say how concurrent pushes to a list are ordered. The model therefore takes the order of the
//! elements from the simulated cluster (`Ranks`). It only checks that a pushed element lands at the requested end of
//! the list that its replica showed.

use std::collections::{BTreeMap, BTreeSet};

use super::command::{Action, NOT_INTEGER, Side, Type, WRONG_TYPE, format_item};
use crate::protocol::model::id::Origin;
use crate::protocol::model::level::LEVEL_MERGE_RULES;
use crate::protocol::model::stamp::{Lamport, Stamp};
use crate::protocol::model::time::WallTime;

/// For each list element, a key that sorts the elements as the simulated cluster does.
pub(super) type Ranks = BTreeMap<String, Vec<u8>>;

/// Orders effects: by stamp, and within a transaction by position.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct EffectOrder(Stamp, usize);

/// One change that a command made to the key.
#[derive(Clone, Debug)]
pub(super) struct Effect {
    order: EffectOrder,
    /// The time up to which the writer knew of the key's expiries: a time at or after the latest expiry that it knew
    /// of, or 0 if it knew of none. A `Change::Recreate` for an expiry up to this time does not discard the effect.
    expired_until: WallTime,
    change: Change,
}

#[derive(Clone, Debug)]
enum Change {
    /// Writes or clears a part. The higher stamp wins.
    Assign(Part, Option<String>),
    /// The total of one writer's increments, of which the first had `first_order`, or was made under a TTL with that
    /// order. A `SET` or `DEL` that is ordered after it discards the whole total.
    Count { first_order: EffectOrder, total: i64 },
    /// Removes a set member, a list element or an origin's expiry. The `EffectOrder` is that of the add that the writer had seen. If the same
    /// part was added again later, the later add survives.
    Retract(Part, EffectOrder),
    /// Marks the first write after the key expired at this time. It discards the earlier effects whose writers did not
    /// know of that expiry, which are the key's old content.
    ///
    /// If nodes A and B both see the key expire and then write to it concurrently, each leaves a `Recreate`. Both knew
    /// of the expiry, so neither discards the other's write.
    Recreate(WallTime),
}

/// A part of a key that merges independently of the others.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Part {
    /// The string. Assigning it replaces all parts with a lower stamp.
    Whole,
    /// The expiry time that one origin has set, which is empty after `PERSIST`. Below wire level 31 all origins assign
    /// the one without an origin.
    Expiry(Option<Origin>),
    /// One origin's increments.
    Count(Origin),
    /// A hash field, or a member of a sorted set.
    Field(Type, String),
    /// A set member, as one origin added it.
    Member(String, Origin),
    /// A list element.
    Element(String),
}

/// One request on one key.
pub(super) struct Request<'a> {
    /// The effects that the replica has seen.
    pub(super) seen_effects: Vec<&'a Effect>,
    pub(super) ranks: &'a Ranks,
    /// Higher than the stamps of all `seen_effects`.
    pub(super) stamp: Stamp,
    pub(super) wall: WallTime,
    /// The cluster's wire level.
    pub(super) level: u8,
    /// Whether the replica has purged the key if it has expired, so that a `DEL` finds nothing of it.
    pub(super) has_purged: bool,
}

/// The key's merged value: each part that is present, with the effect that wrote it.
#[derive(Default)]
struct Value<'a>(BTreeMap<Part, &'a Effect>);

impl Request<'_> {
    /// Runs the actions as one transaction. Returns their replies and effects.
    pub(super) fn run(&self, actions: &[Action]) -> (Vec<String>, Vec<Effect>) {
        let (mut replies, mut effects) = (Vec::new(), Vec::<Effect>::new());
        let mut expired_until =
            self.seen_effects.iter().map(|it| it.expired_until).max().unwrap_or_default();
        let mut was_deleted = false;

        for action in actions {
            let mut value =
                Value::merge(self.seen_effects.iter().copied().chain(&effects).collect());
            let mut changes = Vec::new();
            let may_create_key =
                matches!(action, Action::Increment(_) | Action::Put(..) | Action::Push(..));
            let is_expired = value.expiry().is_some_and(|deadline| deadline <= self.wall);
            let is_absent = is_expired || value.visible_type().is_none();
            match value.expiry() {
                Some(deadline) if is_expired => {
                    // The key has expired, and its old content must never reappear. `Recreate` discards only parts
                    // whose `expired_until` is below `recreate_time`. So that time is the deadline, raised if necessary
                    // to just above every part's `expired_until`.
                    let recreate_time = value
                        .0
                        .values()
                        .map(|effect| WallTime(effect.expired_until.0 + 1))
                        .fold(deadline, WallTime::max);
                    (value, expired_until) = (Value::default(), self.wall.max(recreate_time));
                    changes.extend(
                        (may_create_key || *action == Action::DeleteExpired)
                            .then_some(Change::Recreate(recreate_time)),
                    );
                }
                // Concurrent removals have emptied the key but left its TTL. A new key must not inherit that TTL.
                _ if is_absent => {
                    changes.extend(value.expiries().map(cancel).filter(|_| may_create_key));
                    value = Value::default();
                }
                _ => {}
            }
            // A `DEL` that finds nothing still replaces a key that only looks expired, or that the request then creates.
            was_deleted |= *action == Action::Delete && self.level >= LEVEL_MERGE_RULES;
            let deletes_expired = *action == Action::Delete
                && is_expired
                && !self.has_purged
                && !self.stamp.epoch.is_strong();
            if was_deleted && is_absent && (may_create_key || deletes_expired) {
                changes = vec![Change::Assign(Part::Whole, None)];
            }
            let order = EffectOrder(self.stamp, replies.len());
            replies.push(self.perform(action, &value, order, &mut changes));
            effects.extend(changes.into_iter().map(|change| Effect {
                order,
                expired_until,
                change,
            }));
        }
        (replies, effects)
    }

    /// Runs one action on `value`. Appends what it writes to `changes`, and returns its reply.
    fn perform(
        &self,
        action: &Action,
        value: &Value<'_>,
        order: EffectOrder,
        changes: &mut Vec<Change>,
    ) -> String {
        let (visible_type, writer) = (value.visible_type(), self.stamp.origin);
        if visible_type.zip(action.required_type()).is_some_and(|(actual, needed)| actual != needed)
        {
            return WRONG_TYPE.to_owned();
        }
        let one_or_zero = |is_true: bool| u8::from(is_true).to_string();
        let mut assign_if = |applies: bool, part, new| {
            changes.extend(applies.then_some(Change::Assign(part, new)));
            one_or_zero(applies)
        };
        match action {
            Action::Set(new) => {
                changes.push(Change::Assign(Part::Whole, Some(new.clone())));
                "OK".to_owned()
            }
            Action::Delete => assign_if(visible_type.is_some(), Part::Whole, None),
            Action::Expire(deadline) if *deadline <= self.wall => {
                assign_if(visible_type.is_some(), Part::Whole, None)
            }
            Action::Expire(deadline) if visible_type.is_some() => {
                self.change_ttl(value, Some(*deadline), changes)
            }
            Action::Persist if value.expiry().is_some() => self.change_ttl(value, None, changes),
            Action::Expire(_) | Action::Persist => one_or_zero(false),
            Action::DeleteExpired => String::new(),
            Action::Increment(by) => {
                let Ok(before) = value.string().map_or(Ok(0), |it| it.parse::<i64>()) else {
                    return NOT_INTEGER.to_owned();
                };
                let own_count = value.0.get(&Part::Count(writer)).and_then(|it| it.count());
                let (first_order, total) = own_count.unwrap_or((self.count_start(value, order), 0));
                changes.push(Change::Count { first_order, total: total + by });
                (before + by).to_string()
            }
            Action::Put(key_type, name, new) => {
                let part = match key_type {
                    Type::Set => Part::Member(name.clone(), writer),
                    _ => Part::Field(*key_type, name.clone()),
                };
                changes.push(Change::Assign(part, Some(new.clone())));
                one_or_zero(value.parts(*key_type).all(|(part, _)| part.name() != name))
            }
            Action::Remove(key_type, name) => {
                one_or_zero(self.remove(value, *key_type, name, changes))
            }
            Action::Push(side, element) => {
                changes.push(Change::Assign(Part::Element(element.clone()), Some(String::new())));
                let (list, rank) = (value.items(Type::List, self.ranks), self.ranks.get(element));
                let is_at_that_end = match side {
                    Side::Left => list.first().is_none_or(|it| rank < self.ranks.get(it)),
                    Side::Right => list.last().is_none_or(|it| rank > self.ranks.get(it)),
                };
                // If the cluster has put the element anywhere else, predict a reply that no real one equals. The check
                // then fails, and shows this text.
                let remark = if is_at_that_end { "" } else { ", with the element at that end" };
                format!("{}{remark}", list.len() + 1)
            }
            Action::Pop(side) => {
                let mut list = value.items(Type::List, self.ranks).into_iter();
                let element = if *side == Side::Left { list.next() } else { list.next_back() };
                let Some(element) = element else { return "nil".to_owned() };
                self.remove(value, Type::List, &element, changes);
                element
            }
            Action::Read(Type::String) => value.string().unwrap_or_else(|| "nil".to_owned()),
            Action::Read(key_type) => value.items(*key_type, self.ranks).join(" "),
            Action::ReadType => visible_type.map_or("none", Type::name).to_owned(),
            Action::ReadExpiry if visible_type.is_none() => "-2".to_owned(),
            Action::ReadExpiry => {
                value.expiry().map_or("-1".to_owned(), |deadline| deadline.0.to_string())
            }
        }
    }

    /// Sets or removes the TTL of an existing key, and returns the reply.
    fn change_ttl(
        &self,
        value: &Value<'_>,
        deadline: Option<WallTime>,
        changes: &mut Vec<Change>,
    ) -> String {
        let text = deadline.map(|it| it.0.to_string());
        if self.level < LEVEL_MERGE_RULES {
            changes.push(Change::Assign(Part::Expiry(None), text));
            return "1".to_owned();
        }
        // The TTLs of up to 7 other origins stay if they are shorter, and have not passed.
        let own = Part::Expiry(Some(self.stamp.origin));
        let others = Vec::from_iter(value.expiries().filter(|(part, _)| **part != own));
        let stays = |other: &Effect| {
            others.len() < 8 && other.deadline() > Some(self.wall) && other.deadline() <= deadline
        };
        changes.extend(others.iter().copied().filter(|(_, other)| !stays(other)).map(cancel));
        changes.push(Change::Assign(own, Some(text.unwrap_or_default())));
        "1".to_owned()
    }

    /// Returns how old a new count is: as old as the key's TTL, but not from before this epoch.
    fn count_start(&self, value: &Value<'_>, order: EffectOrder) -> EffectOrder {
        let is_dated = self.level >= LEVEL_MERGE_RULES && !self.stamp.epoch.is_strong();
        let epoch_start =
            EffectOrder(Stamp { lamport: Lamport(0), origin: Origin(0), ..self.stamp }, 0);
        let ttl = value.longest_expiry().filter(|it| is_dated && it.deadline().is_some());
        ttl.map_or(order, |ttl| ttl.order.max(epoch_start))
    }

    /// Removes a field, member or element. Returns whether it existed.
    fn remove(
        &self,
        value: &Value<'_>,
        key_type: Type,
        name: &str,
        changes: &mut Vec<Change>,
    ) -> bool {
        let (removed_parts, remaining_parts): (Vec<_>, Vec<_>) =
            value.parts(key_type).partition(|(part, _)| part.name() == name);
        if removed_parts.is_empty() {
            return false;
        }
        let removal = |(part, effect): (&Part, &Effect)| match part {
            Part::Field(..) => Change::Assign(part.clone(), None),
            _ => Change::Retract(part.clone(), effect.order),
        };
        changes.extend(removed_parts.into_iter().map(removal));
        // Removing the last item removes the TTL too.
        if remaining_parts.is_empty() {
            changes.extend(value.expiries().map(cancel));
        }
        // Concurrent writes may have given the key several types, of which only one is visible. Emptying that one
        // deletes the whole key, so that the others do not appear.
        if remaining_parts.is_empty()
            && value.0.keys().filter_map(Part::key_type).any(|it| it != key_type)
        {
            changes.push(Change::Assign(Part::Whole, None));
        }
        true
    }
}

/// Returns the change that removes an expiry that the writer has seen.
fn cancel((part, effect): (&Part, &Effect)) -> Change {
    match part {
        Part::Expiry(None) => Change::Assign(part.clone(), None),
        _ => Change::Retract(part.clone(), effect.order),
    }
}

impl<'a> Value<'a> {
    /// Applies `effects` in their order, and returns the parts that remain.
    fn merge(mut effects: Vec<&'a Effect>) -> Self {
        effects.sort_by_key(|it| it.order);
        let mut parts = BTreeMap::<Part, &Effect>::new();
        let mut recreations = Vec::new();
        let mut last_whole_assignment = None;
        for effect in effects {
            match &effect.change {
                Change::Assign(part, _) => {
                    last_whole_assignment =
                        last_whole_assignment.max((*part == Part::Whole).then_some(effect.order));
                    parts.insert(part.clone(), effect);
                }
                Change::Count { .. } => {
                    let EffectOrder(stamp, _) = effect.order;
                    parts.insert(Part::Count(stamp.origin), effect);
                }
                Change::Retract(part, add_order) => {
                    if parts.get(part).is_some_and(|it| it.order <= *add_order) {
                        parts.remove(part);
                    }
                }
                Change::Recreate(expiry) => recreations.push((effect.order, *expiry)),
            }
        }
        parts.retain(|_, effect| {
            // A total of increments counts as written at its first increment.
            let first_order = effect.count().map_or(effect.order, |(first_order, _)| first_order);
            let is_cleared = matches!(effect.change, Change::Assign(_, None));
            let is_replaced = Some(first_order) < last_whole_assignment;
            let has_expired = recreations
                .iter()
                .any(|(order, expiry)| first_order < *order && effect.expired_until < *expiry);
            !is_cleared && !is_replaced && !has_expired
        });
        Self(parts)
    }

    fn parts(&self, key_type: Type) -> impl Iterator<Item = (&Part, &Effect)> {
        self.0
            .iter()
            .filter(move |(part, _)| part.key_type() == Some(key_type))
            .map(|(part, it)| (part, *it))
    }

    /// Returns the type of the part with the highest stamp.
    fn visible_type(&self) -> Option<Type> {
        let types = self.0.iter().filter_map(|(part, it)| Some((it.order, part.key_type()?)));
        types.max().map(|(_, key_type)| key_type)
    }

    fn expiries(&self) -> impl Iterator<Item = (&Part, &Effect)> {
        let parts = self.0.iter().map(|(part, effect)| (part, *effect));
        parts.filter(|(part, _)| matches!(part, Part::Expiry(_)))
    }

    /// Returns the TTL change that counts: of those of the latest epoch, a `PERSIST` or else the longest.
    fn longest_expiry(&self) -> Option<&Effect> {
        self.expiries().map(|(_, effect)| effect).max_by_key(|effect| {
            (effect.order.0.epoch, effect.deadline().is_none(), effect.deadline(), effect.order)
        })
    }

    fn expiry(&self) -> Option<WallTime> {
        self.longest_expiry()?.deadline()
    }

    /// Returns the string, with all writers' increments added to it.
    fn string(&self) -> Option<String> {
        let base = self.0.get(&Part::Whole).map(|it| it.value());
        let totals = self.0.values().filter_map(|effect| effect.count()).map(|(_, total)| total);
        match totals.reduce(|one, other| one + other) {
            Some(total) => {
                Some((total + base.and_then(|it| it.parse().ok()).unwrap_or(0)).to_string())
            }
            None => base.map(str::to_owned),
        }
    }

    /// Returns a collection's items, in the order in which a read lists them.
    fn items(&self, key_type: Type, ranks: &Ranks) -> Vec<String> {
        let items: BTreeSet<_> =
            self.parts(key_type).map(|(part, it)| (part.name(), it.value())).collect();
        let mut items = Vec::from_iter(items);
        match key_type {
            // The store sorts a set's members by length first, and then by name.
            Type::Set => items.sort_by_key(|(name, _)| name.len()),
            Type::List => items.sort_by_cached_key(|(name, _)| ranks.get(*name)),
            Type::SortedSet => items.sort_by_key(|(_, score)| score.parse::<i64>().ok()),
            Type::String | Type::Hash => {}
        }
        items.into_iter().map(|(name, value)| format_item(name, value)).collect()
    }
}

impl Effect {
    /// Returns the assigned value, or an empty string.
    fn value(&self) -> &str {
        if let Change::Assign(_, Some(value)) = &self.change { value } else { "" }
    }

    /// Returns the time that a change of the TTL sets.
    fn deadline(&self) -> Option<WallTime> {
        self.value().parse().ok().map(WallTime)
    }

    /// Returns `first_order` and `total` of a `Change::Count`.
    fn count(&self) -> Option<(EffectOrder, i64)> {
        if let Change::Count { first_order, total } = self.change {
            Some((first_order, total))
        } else {
            None
        }
    }

    /// Whether the effect removes something and leaves no value, so that a replica can collect it.
    pub(super) fn is_delete(&self) -> bool {
        matches!(self.change, Change::Assign(_, None) | Change::Retract(..) | Change::Recreate(_))
    }
}

impl Part {
    fn key_type(&self) -> Option<Type> {
        match self {
            Self::Expiry(_) => None,
            Self::Whole | Self::Count(_) => Some(Type::String),
            Self::Field(key_type, _) => Some(*key_type),
            Self::Member(..) => Some(Type::Set),
            Self::Element(_) => Some(Type::List),
        }
    }

    fn name(&self) -> &str {
        match self {
            Self::Field(_, name) | Self::Member(name, _) | Self::Element(name) => name,
            Self::Whole | Self::Expiry(_) | Self::Count(_) => "",
        }
    }
}
