//! Records the writes to one key, and checks the key's replies and final contents against the `model` of the merge
//! rules.
//!
//! A *view* is the set of writes that a replica had seen. Given a view, the model predicts a command's reply. The
//! comparison is exact until the key has an orphan, or a replica *forgets* state that an absent member's writes have to
//! merge with (the member is *past the backlog*). From then on the key only has to satisfy the weaker `bounds`.
//!
//! Requests on a key do not overlap. Strong mode is therefore linearizable if each reply follows from a set of writes
//! that includes all that earlier strong requests saw or made. A late write may enter that set at any time, as another
//! client's write would, but must do so before its own node's next request.

use std::collections::BTreeSet;

use super::bounds;
use super::command::{Action, Contents};
use super::model::{Effect, Ranks, Request};
use crate::protocol::id::Origin;
use crate::protocol::stamp::{Dot, Epoch, Lamport, Stamp};
use crate::protocol::time::WallTime;

/// The stamp with which the model runs a request that wrote nothing. It is above all real stamps.
const LAST_STAMP: Stamp = Stamp { epoch: Epoch(u32::MAX), lamport: Lamport(0), origin: Origin(0) };

/// The writes to one key. A write is identified by its index in `writes`.
#[derive(Default)]
pub(super) struct KeyHistory {
    pub(super) writes: Vec<Write>,
    /// The order of the key's list elements, as the cluster chose it.
    pub(super) ranks: Ranks,
    /// The writes that every later request in strong mode must see.
    committed: BTreeSet<usize>,
    /// Whether a replica forgot a delete, an expiry or a count before it received a write that had to merge with it.
    pub(super) has_forgotten_state: bool,
    /// The stamps of the orphans seen at any replica, all of which `justifies_orphan` allowed.
    pub(super) orphans: BTreeSet<Stamp>,
}

/// What a replica had seen of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct View {
    pub(super) node: usize,
    pub(super) is_strong: bool,
    /// The writes that the replica held, as indexes into `KeyHistory::writes`.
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
    /// Whether a replica still lacked this write after it had stopped keeping tombstones for the absent writer.
    pub(super) is_past_backlog: bool,
    /// Whether the write has a cell that replaces an expired key. No such cell is needed once all members have
    /// confirmed the expiry. `add` sets this to `true`, and the oracle then corrects it from the journaled cells of a
    /// client's write. It matters only if there is an `expiry_delete`.
    pub(super) replaces_expired: bool,
    /// The effect that deletes the old key, if this write found it expired.
    expiry_delete: Option<Effect>,
    predicted_replies: Vec<String>,
    /// What the write changes in the model.
    effects: Vec<Effect>,
}

impl KeyHistory {
    /// Whether the key must match the model exactly, rather than only the weaker `bounds`.
    pub(super) fn is_exact(&self) -> bool {
        !self.has_forgotten_state && self.orphans.is_empty()
    }

    /// Returns the writes of which a replica `holds` at least one dot. One is enough, because a write's other cells may
    /// have been superseded in transit.
    pub(super) fn writes_held(&self, holds: impl Fn(Dot) -> bool) -> BTreeSet<usize> {
        self.writes_where(|write| write.dots.iter().any(|dot| holds(*dot)))
    }

    /// Adds a write that a replica has just made. While the check is exact, it fails if the stamp is too low, or if the
    /// model says that the call writes nothing.
    pub(super) fn add(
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

    /// Adds the delete that a join writes for a key that expired while its node was disconnected. Its stamp must be
    /// just above the writes in `view`, so that it deletes nothing that others have written since.
    pub(super) fn add_expiry_delete(
        &mut self,
        view: View,
        wall: WallTime,
        stamp: Stamp,
        dots: Vec<Dot>,
    ) -> Result<(), String> {
        let last = view.seen.iter().map(|index| self.writes[*index].stamp).max();
        let is_just_above =
            |last: Stamp| (stamp.epoch, stamp.lamport.0) == (last.epoch, last.lamport.0 + 1);
        if !last.is_some_and(is_just_above) {
            return Err(format!(
                "the expiry's delete has the stamp {stamp}, after writes up to {last:?}"
            ));
        }
        self.add(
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

    /// Checks and stores the replies to the latest client write. `is_never_late` says that the writer takes part in
    /// every mode switch, so every later request in strong mode must see the write.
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
            self.committed.extend(&view.seen);
        }
        self.committed.extend((view.is_strong || is_never_late).then_some(index));
        self.writes[index].replies = Some(replies);
        Ok(())
    }

    /// Checks the replies to a call that wrote nothing. The replica that ran the call is not known, so the replies must
    /// match any one of `views`.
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
                self.model_request(&seen, LAST_STAMP, call.wall).run(&call.actions);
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
        // If the call saw a write in every view that explains the replies, later strong requests must see that write
        // too.
        let is_certain =
            |index: &&usize| matching.iter().all(|it| it.is_strong && it.seen.contains(index));
        self.committed.extend(first.seen.iter().filter(is_certain));
        Ok(())
    }

    /// Checks a replica of a converged cluster. It must show every acknowledged write, and the unacknowledged ones that
    /// it has `seen`.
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
        let request = self.model_request(&seen, LAST_STAMP, wall);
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

    /// Whether the key may have an orphan. That takes an increment and a member past the backlog, because a join then
    /// cannot tell which part of a count is new.
    pub(super) fn justifies_orphan(&self) -> bool {
        self.writes.iter().any(Write::increments)
            && (self.has_forgotten_state || self.writes.iter().any(|it| it.is_past_backlog))
    }

    /// Returns the writes that a call must reflect. In strong mode these include the committed writes and those of the
    /// client's own node, whether or not the replica has them.
    fn required_writes(&self, call: &Call, view: &View) -> BTreeSet<usize> {
        let mut required = view.seen.clone();
        if view.is_strong && self.is_exact() {
            required.extend(&self.committed);
            required.extend(self.writes_where(|write| {
                write.replies.is_some()
                    && write.call.client_node == call.client_node
                    && write.view.node == call.client_node
            }));
        }
        required
    }

    fn writes_where(&self, test: impl Fn(&Write) -> bool) -> BTreeSet<usize> {
        (0..self.writes.len()).filter(|index| test(&self.writes[*index])).collect()
    }

    /// Prepares a request to the model, at a replica that holds the writes in `seen`.
    fn model_request(&self, seen: &BTreeSet<usize>, stamp: Stamp, wall: WallTime) -> Request<'_> {
        // The replica may hold write B but lack write A, which B had seen. Suppose that A recreated the key after all
        // members had confirmed its expiry. That expiry is final, so the old contents are gone even without A. So apply
        // A's `expiry_delete`.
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
        Request { seen, ranks: &self.ranks, stamp, wall }
    }
}

impl Write {
    /// Whether the write removes anything, so that it leaves a tombstone.
    pub(super) fn deletes(&self) -> bool {
        self.effects.iter().any(Effect::is_delete)
    }

    pub(super) fn increments(&self) -> bool {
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
