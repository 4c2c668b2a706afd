//! Records the writes to one key, and checks the key's replies and final contents against `model`, which implements the
//! merge rules independently of the store. `oracle` observes the simulated cluster, and reports each write and reply to
//! this file.
//!
//! A *view* is the set of writes that a replica had seen. Given a view, the model predicts a command's reply. Normally
//! the cluster must match that prediction exactly. Two cases make this impossible, and from then on the key only has to
//! pass the weaker check in `bounds`:
//! - The key has an orphan.
//! - A replica has *forgotten* a tombstone, an expired key or a count: it has dropped that state, although an absent
//!   member's writes still had to merge with it. A member for which such state is no longer kept is *past the backlog*.
//!
//! This file also checks that strong mode is linearizable. The simulated clients send only one request per key at a
//! time, so it is enough that each strong request sees every write that an earlier strong request saw or made. A late
//! write is treated like a concurrent client's: it may become visible at any time. But the next strong request at the
//! node that made it must see it.

use std::collections::BTreeSet;

use super::bounds;
use super::command::{Action, Contents};
use super::model::{Effect, Ranks, Request};
use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::{Dot, Epoch, Lamport, Stamp};
use crate::protocol::model::time::WallTime;

/// The stamp with which the model runs a request that wrote nothing, and so has no stamp of its own. It is above all
/// real stamps.
const HIGHEST_STAMP: Stamp =
    Stamp { epoch: Epoch(u32::MAX), lamport: Lamport(0), origin: Origin(0) };

/// The writes to one key. A write is identified by its index in `writes`.
#[derive(Default)]
pub(super) struct KeyHistory {
    /// The cluster's wire level.
    level: u8,
    pub(super) writes: Vec<Write>,
    /// A sort key for each list element, taken from the cluster's cells. The model does not predict the order of
    /// concurrent pushes.
    pub(super) ranks: Ranks,
    /// The writes that every later request in strong mode must see.
    required_in_strong_mode: BTreeSet<usize>,
    /// Whether a replica forgot a delete, an expiry or a count before it received a write that had to merge with it.
    pub(super) has_forgotten_state: bool,
    /// The stamps of the key's orphans at any replica. The oracle adds one only if `justifies_orphan` is true.
    pub(super) orphans: BTreeSet<Stamp>,
}

/// What a replica had seen of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct View {
    pub(super) node: usize,
    pub(super) is_strong: bool,
    /// The writes that the replica had made or merged, as indexes into `KeyHistory::writes`.
    pub(super) seen: BTreeSet<usize>,
}

/// The part of a client's request that names one key.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) client_node: usize,
    pub(super) actions: Vec<Action>,
    /// The time at which the model runs the actions.
    pub(super) wall: WallTime,
}

/// A call that changed the key, with the model's prediction for it.
pub(super) struct Write {
    pub(super) call: Call,
    /// What the replica that made the write had seen before.
    pub(super) view: View,
    pub(super) stamp: Stamp,
    pub(super) dots: Vec<Dot>,
    /// The reply to each action, or `None` unless the write was acknowledged.
    pub(super) replies: Option<Vec<String>>,
    /// Whether the writer was past the backlog: a replica had stopped keeping tombstones for it, before that replica
    /// got this write.
    pub(super) is_past_backlog: bool,
    /// Whether one of the write's cells deletes the contents that the key had before it expired. A write to an expired
    /// key normally has such a cell, but needs none once all members have confirmed the expiry.
    ///
    /// `add_write` sets this to `true`. For a client's write, the oracle then corrects it from the journaled cells. It
    /// matters only if there is an `expiry_delete`; see `model_request`.
    pub(super) replaces_expired: bool,
    /// If this write found the key expired, the model's effect that deletes the expired contents.
    expiry_delete: Option<Effect>,
    predicted_replies: Vec<String>,
    /// What the write changes in the model.
    effects: Vec<Effect>,
}

impl KeyHistory {
    pub(super) fn at_level(level: u8) -> Self {
        Self { level, ..Self::default() }
    }

    /// Whether the key must match the model exactly, rather than only the weaker `bounds`.
    pub(super) fn is_exact(&self) -> bool {
        !self.has_forgotten_state && self.orphans.is_empty()
    }

    /// Returns the writes that a replica has seen, given which dots it has. One dot of a write is enough, because newer
    /// writes may have replaced the write's other cells before they were sent.
    pub(super) fn seen_writes(&self, has_dot: impl Fn(Dot) -> bool) -> BTreeSet<usize> {
        self.writes_where(|write| write.dots.iter().any(|dot| has_dot(*dot)))
    }

    /// Adds a write that a replica has just made. If the key `is_exact`, this fails in two cases: the stamp is not
    /// above those of all writes that the replica had seen, or the model says that the call writes nothing.
    pub(super) fn add_write(
        &mut self,
        call: Call,
        mut view: View,
        stamp: Stamp,
        dots: Vec<Dot>,
    ) -> Result<(), String> {
        view.seen = self.required_writes(&call, &view);
        let request = self.model_request(&view.seen, stamp, call.wall);
        let (predicted_replies, effects) = request.run(&call.actions);
        let (_, mut expiry_effects) = request.run(&[Action::DeleteExpired]);
        let expiry_delete = expiry_effects.pop();
        let seen_with_higher_stamp =
            view.seen.iter().copied().find(|index| self.writes[*index].stamp >= stamp);
        let has_no_effect = effects.is_empty();
        let (replies, is_past_backlog) = (None, false);
        self.writes.push(Write {
            call,
            view,
            stamp,
            dots,
            replies,
            is_past_backlog,
            replaces_expired: true,
            expiry_delete,
            predicted_replies,
            effects,
        });
        match seen_with_higher_stamp {
            _ if !self.is_exact() => Ok(()),
            Some(index) => {
                Err(format!("the stamp is not above that of write {index}, which it had seen"))
            }
            None if has_no_effect => {
                Err("the command wrote, but changes nothing in the model".to_owned())
            }
            None => Ok(()),
        }
    }

    /// Adds a delete that no client asked for. A returning node writes it during its join, for a key that expired while
    /// the node was disconnected. Its Lamport counter must be exactly one above that of the last write in `view`, so
    /// that it deletes nothing that other nodes have written since.
    pub(super) fn add_expiry_delete(
        &mut self,
        view: View,
        wall: WallTime,
        stamp: Stamp,
        dots: Vec<Dot>,
    ) -> Result<(), String> {
        let last_stamp = view.seen.iter().map(|index| self.writes[*index].stamp).max();
        let is_just_above = |last_stamp: Stamp| {
            (stamp.epoch, stamp.lamport.0) == (last_stamp.epoch, last_stamp.lamport.0 + 1)
        };
        if !last_stamp.is_some_and(is_just_above) {
            return Err(format!(
                "the expiry's delete has the stamp {stamp}, after writes up to {last_stamp:?}"
            ));
        }
        self.add_write(
            Call { client_node: view.node, actions: vec![Action::DeleteExpired], wall },
            view,
            stamp,
            dots,
        )
    }

    /// Returns the index of the latest write that a client made.
    pub(super) fn latest_client_write(&self) -> Option<usize> {
        self.writes.iter().rposition(|it| it.call.actions != [Action::DeleteExpired])
    }

    /// Checks and stores the replies to the latest client write. `is_never_late` says that the writing node takes part
    /// in every mode switch. Every later request in strong mode must then see the write, even if it was made in
    /// eventual mode.
    pub(super) fn acknowledge(
        &mut self,
        replies: Vec<String>,
        is_never_late: bool,
    ) -> Result<(), String> {
        let index = self.latest_client_write().ok_or("no write is known")?;
        let Write { view, predicted_replies, .. } = &self.writes[index];
        if self.is_exact() && replies != *predicted_replies {
            return Err(format!(
                "the reply is {replies:?}; the model has {predicted_replies:?} after {:?}",
                view.seen
            ));
        }
        if view.is_strong {
            self.required_in_strong_mode.extend(&view.seen);
        }
        self.required_in_strong_mode.extend((view.is_strong || is_never_late).then_some(index));
        self.writes[index].replies = Some(replies);
        Ok(())
    }

    /// Checks the replies to a call that wrote nothing. Such a call leaves no journal record, so it is not known which
    /// replica ran it, or when. `views` has all the views that it may have run on, and the replies must match one of
    /// them.
    pub(super) fn check_read(
        &mut self,
        call: &Call,
        views: &[View],
        replies: &[String],
    ) -> Result<(), String> {
        if !self.is_exact() {
            return Ok(());
        }
        let check = |view: &View| {
            let seen = self.required_writes(call, view);
            let (predicted, effects) =
                self.model_request(&seen, HIGHEST_STAMP, call.wall).run(&call.actions);
            match (predicted == replies, effects.is_empty()) {
                (true, true) => Ok(()),
                (true, false) => Err("the model has a write".to_owned()),
                (false, _) => Err(format!("the model has {predicted:?} after {seen:?}")),
            }
        };
        let matching: Vec<_> = views.iter().filter(|view| check(view).is_ok()).collect();
        let Some(first) = matching.first() else {
            let reasons: BTreeSet<_> = views.iter().filter_map(|view| check(view).err()).collect();
            let reasons = Vec::from_iter(reasons).join(", or ");
            return Err(format!("the reply is {replies:?} without a write; {reasons}"));
        };
        // If all matching views are from strong mode and contain a write, the call has certainly seen that write. Later
        // strong requests must then see it too.
        let was_certainly_seen =
            |index: &&usize| matching.iter().all(|it| it.is_strong && it.seen.contains(index));
        self.required_in_strong_mode.extend(first.seen.iter().filter(was_certainly_seen));
        Ok(())
    }

    /// Checks the contents that a replica of a converged cluster returns (`shown`). They must be the merge of all
    /// acknowledged writes, and of the unacknowledged ones that the replica has `seen`.
    pub(super) fn check_contents(
        &self,
        shown: &Contents,
        mut seen: BTreeSet<usize>,
        wall: WallTime,
    ) -> Result<(), String> {
        if !self.is_exact() {
            return bounds::check(self, shown, wall);
        }
        seen.extend(self.writes_where(|it| it.replies.is_some()));
        let request = self.model_request(&seen, HIGHEST_STAMP, wall);
        let expected = Contents::read("key", |line| {
            let (_, action) = Action::parse(line);
            let (replies, _) = request.run(&[action]);
            replies.concat()
        });
        if *shown == expected {
            Ok(())
        } else {
            Err(format!("shows {shown:?}; the model has {expected:?}"))
        }
    }

    /// Whether the key is allowed to have an orphan. That requires a write that increments, and a member past the
    /// backlog. When such a member returns, it may be unable to tell which part of its count the cluster already has,
    /// and so sets the count aside.
    pub(super) fn justifies_orphan(&self) -> bool {
        self.writes.iter().any(Write::has_increment)
            && (self.has_forgotten_state || self.writes.iter().any(|it| it.is_past_backlog))
    }

    /// Returns the writes that a call must see. In eventual mode these are the writes in its view. Strong mode adds
    /// `required_in_strong_mode`, and the acknowledged writes that the client's node has made for its own clients. It
    /// adds them even if the view lacks them, so that a stale replica fails the check.
    fn required_writes(&self, call: &Call, view: &View) -> BTreeSet<usize> {
        let mut required = view.seen.clone();
        if view.is_strong && self.is_exact() {
            required.extend(&self.required_in_strong_mode);
            required.extend(self.writes_where(|write| {
                write.replies.is_some()
                    && write.call.client_node == call.client_node
                    && write.view.node == call.client_node
            }));
        }
        required
    }

    fn writes_where(&self, predicate: impl Fn(&Write) -> bool) -> BTreeSet<usize> {
        (0..self.writes.len()).filter(|index| predicate(&self.writes[*index])).collect()
    }

    /// Prepares a request to the model, at a replica that has seen the writes in `seen`.
    fn model_request(&self, seen: &BTreeSet<usize>, stamp: Stamp, wall: WallTime) -> Request<'_> {
        // A replica can have a write and lack an earlier one. For example, the key expires, and all members confirm
        // that. Write A then recreates the key, and needs no cell that deletes the old contents. Write B follows A, and
        // reaches this replica first. The old contents are gone here too, because the expiry was confirmed. But in the
        // model only A's effects delete them, so add A's `expiry_delete`.
        let missing_predecessors = seen
            .iter()
            .flat_map(|index| self.writes[*index].view.seen.difference(seen))
            .map(|index| &self.writes[*index]);
        let confirmed_expiries =
            missing_predecessors.filter(|it| !it.replaces_expired).flat_map(|it| &it.expiry_delete);
        let seen = seen
            .iter()
            .flat_map(|index| &self.writes[*index].effects)
            .chain(confirmed_expiries)
            .collect();
        // A request that wrote nothing may have found an expired key purged.
        let (ranks, level, has_purged) = (&self.ranks, self.level, stamp == HIGHEST_STAMP);
        Request { seen_effects: seen, ranks, stamp, wall, level, has_purged }
    }
}

impl Write {
    /// Whether the write removes anything.
    pub(super) fn leaves_tombstone(&self) -> bool {
        self.effects.iter().any(Effect::is_delete)
    }

    pub(super) fn has_increment(&self) -> bool {
        self.call.actions.iter().any(|it| matches!(it, Action::Increment(_)))
    }

    /// Returns the expiry times that the write sets.
    pub(super) fn expiries(&self) -> impl Iterator<Item = WallTime> {
        self.call
            .actions
            .iter()
            .filter_map(|it| if let Action::Expire(deadline) = it { Some(*deadline) } else { None })
    }
}
