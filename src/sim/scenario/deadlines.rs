//! Keys that end: what they show depends on clocks, so the oracle knows nothing of them. What is looked at
//! is that nobody takes another for damaged whoever has forgotten what, that all agree in the end, and
//! that nothing is left then of what has ended.

use std::time::Duration;

use super::{Draft, MS};
use crate::protocol::config::Durability;
use crate::sim::plan::{Act, ClientRequest};

/// The longest time that a key is given to live.
pub(in crate::sim) const ENDING_MAX: Duration = Duration::from_secs(20);

/// Hashes get deadlines, lose them and are written again, for longer than it takes until they are
/// forgotten, under faults of every kind.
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
    /// Hashes that get deadlines, lose them and are written again.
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
