//! Creates backdated tombstones, for a delete that must be written after the fact: by a join, or for a key that expired
//! while its node was offline. Such a tombstone carries a past stamp, so it deletes nothing that was written since.

use crate::protocol::model::cell::{CellWrite, Stamped};
use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::state::Replicated;

/// Gives each cell a dot, and a stamp just above the stamp that it is paired with, in the same epoch.
///
/// The stamps of one origin must increase, so this node's own origin cannot write in the past. The dots therefore come
/// from spare origins that no dot has used yet.
pub(crate) fn backdate(state: &Replicated, mut cells: Vec<(Stamp, CellWrite)>) -> Vec<Stamped> {
    let (config, context) = (state.config(), state.causal_context());
    // Spare origins are derived from the bitwise NOT of the incarnation number, which no real incarnation reaches.
    let origins = (0..).map(|attempt| Origin::of(config.node, !config.incarnation ^ attempt));
    let mut unused = origins.filter(|origin| context.last_seq(*origin, u64::MAX) == 0);
    let mut last_dot: Option<Dot> = None;
    cells.sort_by_key(|(stamp, _)| *stamp);
    let stamped = |(stamp, cell): (Stamp, CellWrite)| {
        let lamport = stamp.lamport.after(1)?;
        // A dot's sequence number must not exceed its Lamport counter. If it would, begin another spare origin.
        let next_of_same_origin =
            last_dot.map(|dot| Dot { seq: dot.seq + 1, ..dot }).filter(|dot| dot.seq <= lamport.0);
        let dot = next_of_same_origin.or_else(|| Some(Dot { origin: unused.next()?, seq: 1 }))?;
        last_dot = Some(dot);
        Some((Stamp { lamport, origin: dot.origin, ..stamp }, dot, cell))
    };
    cells.into_iter().filter_map(stamped).collect()
}
