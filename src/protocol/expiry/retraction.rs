//! Taking claims back after the clocks were set back.
//!
//! A claim made while all clocks were ahead names a time in the future. If it went on gaining dots,
//! live keys would count as purgeable, and a write to one would drop its other fields and its TTL.
//! It cannot simply be dropped either, as another member may have purged keys by it. So a member
//!
//! 1. lowers `judged`, which stops every member's `ripe` from growing;
//! 2. waits until all have done so, and have agreed on what all claim to be purgeable;
//! 3. purges those keys, and then lowers the rest of its claim.

use super::super::boundary::Output;
use super::super::id::NodeId;
use super::super::index::Slot;
use super::super::shard::Shard;
use super::super::stamp::Stamp;
use super::super::store::deadlines::bound_before;
use super::super::time::WallTime;
use super::{Claim, Expiry, Ripe, Slice};

impl Shard {
    /// The latest deadline that an active member claims to be purgeable.
    pub(in crate::protocol) fn purgeable_until(&self) -> WallTime {
        let counts = |node| node == self.config.node || self.roster.active(node).is_some();
        let claims = self.store.claims().into_iter().filter(|(node, ..)| counts(*node));
        claims.map(|(.., claim)| claim.ripe.until).max().unwrap_or_default()
    }

    /// Whether this node's claim names a time that its clock has not reached.
    pub(in crate::protocol) fn claim_is_ahead(&self) -> bool {
        let Expiry { own, wall: heard, .. } = &self.expiry;
        let claimed = own.judged.max(own.ripe.until);
        WallTime(0) < *heard && *heard < claimed && self.wall() < claimed
    }

    /// Takes the next step, and answers what to claim now.
    pub(super) fn retract(
        &mut self,
        claims: Option<&[(NodeId, Stamp, Claim)]>,
        output: &mut Output,
    ) -> Claim {
        let (wall, mut own) = (self.wall(), self.expiry.own.clone());
        if own.judged > wall {
            return Claim { judged: bound_before(self.well_passed()), ..own };
        }
        let all = || claims.into_iter().flatten().map(|(.., claim)| claim);
        let Some(ripe) = Ripe::common(all().map(|claim| claim.ripe.clone())) else { return own };
        if all().any(|claim| claim.judged > wall) {
            return own;
        }
        if ripe.until > wall && !all().all(|claim| claim.agreed.covers(&ripe)) {
            own.agreed.merge(&ripe);
            return own;
        }
        let from = (bound_before(wall).0.saturating_add(1), Slot(0));
        let is_agreed =
            |(_, slot)| self.store.key_at(slot).is_some_and(|key| self.store.is_agreed(&key));
        if own.agreed.until > wall && self.store.ended_from(from, own.agreed.until).any(is_agreed) {
            self.take_out(Slice { agreed: own.agreed.clone(), from }, output);
            return own;
        }
        own.ripe.until = own.ripe.until.min(bound_before(wall));
        own.agreed.until = own.agreed.until.min(own.ripe.until);
        own
    }
}
