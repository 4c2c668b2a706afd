//! The scenario `deadlines`, in which keys expire.
//!
//! The values of such keys depend on clocks, so the oracle does not model them. The checkers require that no node
//! reports corruption because a peer has purged different keys, that all nodes converge, and that every expired key is
//! purged in the end.

use std::time::Duration;

use super::{Draft, MS};
use crate::protocol::config::Durability;
use crate::sim::plan::{Act, ClientRequest};

/// The longest TTL.
pub(in crate::sim) const ENDING_MAX: Duration = Duration::from_secs(20);

/// Sets and removes TTLs on hashes and rewrites them, under faults of every kind. The run is long enough for expired
/// keys to be purged.
pub(super) fn deadlines(draft: &mut Draft) {
    draft.nodes(2..6);
    draft.plan.settings.interval = MS * [100, 200, 500, 1_000][draft.random.usize(..4)];
    draft.plan.settings.retire_after = MS * [20_000, 1_000_000][draft.random.usize(..2)];
    draft.plan.detection = MS * draft.random.u32(100..3_000);
    draft.plan.faults_end = MS * draft.random.u32(80_000..200_000);
    draft.plan.settings.durability =
        [Durability::None, Durability::Interval, Durability::Always][draft.random.usize(..3)];
    draft.link.loss = [0.0, 0.05, 0.2][draft.random.usize(..3)];
    draft.link.duplicate = [0.0, 0.2][draft.random.usize(..2)];
    draft.link.reorder = [0.0, 0.3][draft.random.usize(..2)];
    let (writes, keys) = (draft.random.usize(1..40), draft.random.usize(2..20));
    draft.load(writes, keys, 5, 0.2, 0.5);
    let requests = draft.random.usize(50..300);
    draft.ending_load(requests, keys);
    let times: Vec<usize> = (0..5).map(|_| [0, 0, 1, 4][draft.random.usize(..4)]).collect();
    draft.crashes(times[0]);
    draft.restarts(times[1]);
    draft.splits(times[2], false);
    draft.flaps(5 * times[3]);
    draft.pauses(times[4]);
    for _ in 0..draft.random.usize(..3) {
        draft.rebuild();
    }
}

impl Draft {
    /// Adds requests that write hashes, and set or remove their TTLs.
    pub(super) fn ending_load(&mut self, requests: usize, keys: usize) {
        for number in 0..requests {
            let (at, node) = (self.instant(), self.any_node());
            let key = format!("ending{}", self.random.usize(..keys)).into_bytes();
            let note = ClientRequest::Note(key.clone(), format!("f{number}").into_bytes());
            let after = ENDING_MAX.mul_f64(self.random.f64());
            let requests = match self.random.usize(..8) {
                0 | 1 => vec![note],
                2 => vec![ClientRequest::Expire(key, None)],
                3 | 4 => vec![ClientRequest::Expire(key, Some(after))],
                _ => vec![note, ClientRequest::Expire(key, Some(after))],
            };
            self.act(at, Act::Ask { node, requests });
        }
    }
}
