//! Retracts a member's expiry claim after the clocks were set back.
//!
//! A *claim* is a member's published set of expiry watermarks: its `clock_floor`, the keys that it considers
//! `purgeable`, and the keys that it knows all members have `agreed` on. The parent module has the details.
//!
//! A claim that was published while all clocks were ahead has a time in the future. If it kept gaining dots, live keys
//! would count as purgeable, and a write to such a key would drop its other fields and its TTL. The claim cannot simply
//! be dropped either, because another member may have relied on it to purge keys. So a member
//!
//! 1. lowers `clock_floor`, which stops every member's `purgeable` from growing;
//! 2. waits until all members have done so, and have agreed on the keys that all of them declare purgeable;
//! 3. purges those keys, and then lowers the rest of its claim.

use super::{Expiry, PurgeCursor};
use crate::protocol::gossip::Gossip;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Stamp;
use crate::protocol::model::time::WallTime;
use crate::protocol::state::Replicated;
use crate::protocol::store::claim::{ExpiryClaim, Purgeable};
use crate::protocol::store::deadlines::bucket_floor;
use crate::protocol::store::index::Slot;
use crate::protocol::wire::boundary::Output;

impl Expiry {
    /// Whether this node's claim has a time that its clock has not reached. Always false before the first clock
    /// reading.
    pub(crate) fn claim_is_ahead(&self, state: &Replicated) -> bool {
        let (own_claim, last_reading) = (&self.own_claim, state.last_wall_reading());
        let claim_time = own_claim.clock_floor.max(own_claim.purgeable.until);
        WallTime(0) < last_reading && last_reading < claim_time && state.wall() < claim_time
    }

    /// Takes the next step of the retraction, and returns the claim to publish. That is the unchanged claim while this
    /// node waits. `claims` has every member's claim, or is `None` if one is missing.
    pub(crate) fn retract(
        &mut self,
        state: &mut Replicated,
        gossip: &Gossip,
        claims: Option<&[(NodeId, Stamp, ExpiryClaim)]>,
        output: &mut Output,
    ) -> ExpiryClaim {
        let (wall, mut own_claim) = (state.wall(), self.own_claim.clone());
        // Step 1: lower `clock_floor`.
        if own_claim.clock_floor > wall {
            return ExpiryClaim {
                clock_floor: bucket_floor(self.grace_cutoff(state)),
                ..own_claim
            };
        }
        // Step 2: wait for the other members to do so, and agree on the keys that all of them declare purgeable.
        let all_claims = || claims.into_iter().flatten().map(|(.., claim)| claim);
        let Some(purgeable) =
            Purgeable::intersection(all_claims().map(|claim| claim.purgeable.clone()))
        else {
            return own_claim;
        };
        if all_claims().any(|claim| claim.clock_floor > wall) {
            return own_claim;
        }
        if purgeable.until > wall && !all_claims().all(|claim| claim.agreed.covers(&purgeable)) {
            own_claim.agreed.merge(&purgeable);
            return own_claim;
        }
        // Step 3: purge the agreed keys that would look live again by the corrected clock, one slice per call. Then
        // lower `purgeable` and `agreed`.
        let from = (bucket_floor(wall).0.saturating_add(1), Slot(0));
        let is_agreed = |(_, slot)| {
            state.store().key_at(slot).is_some_and(|key| state.store().is_agreed_purgeable(&key))
        };
        if own_claim.agreed.until > wall
            && state.store().expiring_from(from, own_claim.agreed.until).any(is_agreed)
        {
            self.purge_slice(
                state,
                gossip,
                PurgeCursor { agreed: own_claim.agreed.clone(), from },
                output,
            );
            return own_claim;
        }
        own_claim.purgeable.until = own_claim.purgeable.until.min(bucket_floor(wall));
        own_claim.agreed.until = own_claim.agreed.until.min(own_claim.purgeable.until);
        own_claim
    }
}
