//! Creates backdated tombstones. They carry a past stamp, so they delete nothing that was written since.

use crate::protocol::model::cell::{CellWrite, Stamped};
use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::state::Replicated;

/// Gives each cell a stamp just above the stamp that it is paired with, in the same epoch. The dots come from unused
/// origins, because the stamps of this node's own origin must increase.
pub(crate) fn backdate(state: &Replicated, mut cells: Vec<(Stamp, CellWrite)>) -> Vec<Stamped> {
    let (config, held) = (state.config(), state.context());
    let origins = (0..).map(|attempt| Origin::of(config.node, !config.incarnation ^ attempt));
    let mut unused = origins.filter(|origin| held.last(*origin, u64::MAX) == 0);
    let mut last: Option<Dot> = None;
    cells.sort_by_key(|(stamp, _)| *stamp);
    let stamped = |(stamp, cell): (Stamp, CellWrite)| {
        let lamport = stamp.lamport.after(1)?;
        // A dot's sequence number must not exceed its Lamport counter.
        let next = last.map(|it| Dot { seq: it.seq + 1, ..it }).filter(|it| it.seq <= lamport.0);
        let dot = *last.insert(next.or_else(|| Some(Dot { origin: unused.next()?, seq: 1 }))?);
        Some((Stamp { lamport, origin: dot.origin, ..stamp }, dot, cell))
    };
    cells.into_iter().filter_map(stamped).collect()
}
