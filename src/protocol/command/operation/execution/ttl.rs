//! Sets and removes TTLs. Of a key's deadline cells the longest is visible (`role::deadline`), so a change writes this
//! origin's cell, and removes those of others that would hide it.

use smallvec::SmallVec;

use super::Execution;
use crate::protocol::command::change::REPLACED;
use crate::protocol::model::cell::{Content, Field};
use crate::protocol::model::role::{self, Role};
use crate::protocol::model::stamp::Dot;

/// A renewal leaves the shorter TTLs of other origins in place, so that clients behind a load balancer cause no
/// tombstones. But it removes them all once there are this many.
const OTHER_DEADLINES_MAX: usize = 8;

impl Execution<'_> {
    /// Sets the expiry time of an existing key, in milliseconds since 1970. A time in the past deletes the key.
    pub(in crate::protocol::command) fn expire(&mut self, key: &[u8], deadline: u64) {
        if deadline <= self.now.0 {
            self.put(key, Field::whole_key(), Content::Tombstone);
        } else {
            self.change_ttl(key, Some(deadline));
        }
    }

    /// Sets the expiry time of a key that this task has just created or replaced.
    pub(in crate::protocol::command) fn expire_new_key(&mut self, key: &[u8], deadline: u64) {
        let field = if self.rules.has_own_deadlines {
            role::deadline_field(self.origin())
        } else {
            role::shared_deadline_field()
        };
        self.put(key, field, role::deadline_value(Some(deadline)));
    }

    /// Gives a string that was just replaced its former deadline. The cell repeats the string's event, and so causes no
    /// `expire`.
    pub(in crate::protocol::command) fn keep_ttl_of_string(&mut self, key: &[u8], deadline: u64) {
        let event = self.event_hints.map(|(event, _)| event).filter(|it| !it.is_empty());
        self.with_events((event.unwrap_or("set"), ""), |cx| cx.expire_new_key(key, deadline));
    }

    /// Removes a key's TTL at a client's request. Returns whether it had one.
    pub(in crate::protocol::command) fn persist(&mut self, key: &[u8]) -> bool {
        let had_ttl = self.read(key, |view| view.deadline().is_some());
        if had_ttl {
            self.record_ttl_change();
            self.change_ttl(key, None);
        }
        had_ttl
    }

    /// Cancels the TTLs that this node has seen, even if the key has just lost its last element.
    pub(in crate::protocol::command) fn remove_any_ttl(&mut self, key: &[u8]) {
        // Without staging, the key still looks as before the removal. With staging it already looks absent, and only
        // the leftover TTL remains.
        if self.may_have_concurrent_writes() || self.kind(key).is_some() {
            self.remove_deadlines(key);
        }
    }

    /// Removes all live deadline cells of a key.
    pub(super) fn remove_deadlines(&mut self, key: &[u8]) {
        let cells: SmallVec<[_; 1]> = self.read(key, |view| view.all_deadlines().collect());
        cells.into_iter().for_each(|(field, dot, _)| self.remove_deadline(key, field, dot));
    }

    fn remove_deadline(&mut self, key: &[u8], field: Field, dot: Dot) {
        // The removal of an origin's deadline must say which version it removes.
        let removed = role::owner_of_add(Role::Deadline, &field).map(|_| dot);
        self.put_replacing(key, field, Content::Tombstone, removed);
    }

    /// Gives an existing key this deadline, or none.
    fn change_ttl(&mut self, key: &[u8], deadline: Option<u64>) {
        let (own_field, mut others) = (role::deadline_field(self.origin()), Vec::new());
        // A key with an origin's deadline shows that the cluster has reached the level, even if this task has not.
        let mut has_owners = self.rules.has_own_deadlines;
        self.read(key, |view| {
            for (field, dot, other_deadline) in view.all_deadlines() {
                has_owners |= *field != role::SHARED_DEADLINE;
                if field != own_field {
                    others.push((field, dot, other_deadline));
                }
            }
        });
        if !has_owners {
            let content = deadline.map_or(Content::Tombstone, |_| role::deadline_value(deadline));
            return self.put(key, role::shared_deadline_field(), content);
        }
        // A deadline that has passed belongs to an origin that has stopped renewing, and goes too.
        let may_stay = deadline
            .filter(|_| others.len() < OTHER_DEADLINES_MAX)
            .map(|deadline| self.now.0 + 1..=deadline);
        for (field, dot, other_deadline) in others {
            if !may_stay.as_ref().zip(other_deadline).is_some_and(|(span, it)| span.contains(&it)) {
                self.with_events(("", REPLACED), |cx| cx.remove_deadline(key, field, dot));
            }
        }
        self.put(key, own_field, role::deadline_value(deadline));
    }
}
