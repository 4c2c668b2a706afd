//! Retracts a member's expiry claim after the clocks were set back.
//!
//! Each member publishes a *claim*, whose parts say how far the purging of expired keys may go (the parent module has
//! the details):
//!
//! - `clock_floor`: a time that the member's clock has reached.
//! - `purgeable`: a time and a set of dots. The member treats a key as expired for good if it expires by that time
//!   and all its cells have such dots.
//! - `agreed`: in the same form, the keys that all members have declared purgeable.
//!
//! Suppose that all clocks were a day ahead, and are then corrected. The claims now have times that lie a day in the
//! future. A client creates a hash with a TTL of one hour. If the claims went on adding new dots, that hash would count
//! as purgeable although it is live, and the next write to it would drop its other fields and its TTL.
//!
//! A member cannot simply withdraw its claim either, because another member may already have relied on it to purge
//! keys. All members must then purge the same keys. So each member
//!
//! 1. lowers its `clock_floor`. No member adds dots to `purgeable` while any floor is far below its `purgeable` time;
//! 2. waits until all members have done so, and have entered into `agreed` the keys that all of them declare
//!    purgeable;
//! 3. purges those keys, and then lowers the times of `purgeable` and `agreed`.

use super::{Expiry, PurgeCursor};
use crate::protocol::gossip::Gossip;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Stamp;
use crate::protocol::model::time::WallTime;
use crate::protocol::state::Replicated;
use crate::protocol::store::claim::{ExpiryWatermarks, Purgeable};
use crate::protocol::store::deadlines::bucket_floor;
use crate::protocol::store::index::KeyId;
use crate::protocol::wire::boundary::Output;

impl Expiry {
    /// Whether this node's claim must be retracted, because it has a time that this node's clock has not reached.
    /// Always false before the first clock reading.
    pub(crate) fn watermarks_are_ahead(&self, state: &Replicated) -> bool {
        let (own_claim, last_reading) = (&self.own_watermarks, state.last_wall_reading());
        let claim_time = own_claim.clock_floor.max(own_claim.purgeable.until);
        WallTime(0) < last_reading && last_reading < claim_time && state.wall() < claim_time
    }

    /// Takes the next step of the retraction, and returns the claim to publish. That is the unchanged claim while this
    /// node waits. `claims` has every member's claim, or is `None` if one is missing.
    pub(crate) fn retract(
        &mut self,
        state: &mut Replicated,
        gossip: &Gossip,
        claims: Option<&[(NodeId, Stamp, ExpiryWatermarks)]>,
        output: &mut Output,
    ) -> ExpiryWatermarks {
        let (wall, mut own_claim) = (state.wall(), self.own_watermarks.clone());
        // Step 1: lower `clock_floor` to the usual value for the corrected clock: now, minus the grace period.
        if own_claim.clock_floor > wall {
            return ExpiryWatermarks {
                clock_floor: bucket_floor(self.grace_cutoff(state)),
                ..own_claim
            };
        }
        // Step 2: wait until the other members have lowered theirs. Then enter the keys that all members declare
        // purgeable into `agreed`, and wait until the others have done that too.
        let all_claims = || claims.into_iter().flatten().map(|(.., claim)| claim);
        let Some(purgeable_by_all) =
            Purgeable::intersection(all_claims().map(|claim| claim.purgeable.clone()))
        else {
            return own_claim;
        };
        if all_claims().any(|claim| claim.clock_floor > wall) {
            return own_claim;
        }
        if purgeable_by_all.until > wall
            && !all_claims().all(|claim| claim.agreed.covers(&purgeable_by_all))
        {
            own_claim.agreed.merge(&purgeable_by_all);
            return own_claim;
        }
        // Step 3: some agreed keys expire after the corrected time, and so look live again. Purge them, a limited
        // number per call. Once none is left, lower `purgeable` and `agreed`.
        //
        // `from` is the position in the TTL index, ordered by (expiry time, store slot), at which those keys begin.
        let from = (bucket_floor(wall).0.saturating_add(1), KeyId(0));
        let is_agreed = |(_, slot)| {
            state.store().key_by_id(slot).is_some_and(|key| state.store().is_agreed_purgeable(&key))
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
