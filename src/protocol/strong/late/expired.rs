//! Deletes the keys that expired while their member was away and missed a switch to strong mode.
//!
//! The member's *late writes* are those that missed the switch. A key that holds only late writes, and has expired when
//! its member returns, counts as deleted right after its last write. Otherwise its content and its TTL would merge with
//! a key that others have created under the same name. The deletion is an *end marker*, the cell that records an
//! expiry.

use crate::protocol::lifecycle::backdate::backdate;
use crate::protocol::model::cell::{CellWrite, Content, Key, Write};
use crate::protocol::model::fold::Context;
use crate::protocol::model::id::Origin;
use crate::protocol::model::role;
use crate::protocol::model::stamp::Stamp;
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::Replicated;
use crate::protocol::store::index::Slot;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::ledger::Ledger;
use crate::protocol::write::WritePath;

/// Writes an end marker for each such key, as one more late write. It must run before any cell of a peer is merged.
///
/// The dots in `seen_by_peer` do not count as late: another member may have delivered the key, and the cluster may have
/// extended its TTL.
pub(crate) fn delete_expired(
    writer: &mut WritePath<'_>,
    ledger: &Ledger,
    seen_by_peer: Context<'_>,
    output: &mut Output,
) {
    let (state, store) = (&*writer.state, writer.state.store());
    let Some(mut late) = store.late().cloned() else { return };
    // A `Slot` is a key's index in the store. This starts at the earliest deadline.
    let expired = store.expiring_from((0, Slot(0)), state.wall());
    let mut keys: Vec<_> = expired.filter_map(|(_, slot)| store.key_at(slot)).collect();
    keys.sort_unstable();
    let end_markers = keys
        .into_iter()
        .filter_map(|key| end_marker_for(state, ledger, &late, seen_by_peer, key))
        .collect();
    // Stamp each marker just above the key's last write, so that it loses to anything that others wrote later.
    for (stamp, dot, cell) in backdate(state, end_markers) {
        writer.state.raise_lamport(stamp.lamport);
        writer.merge(Write::new(stamp, dot.seq, [cell]), output);
        late.insert(dot);
    }
    writer.state.store_mut().set_late(Some(late));
}

/// Returns the stamp of an expired key's last write and its end marker, if all its live cells are late.
fn end_marker_for(
    state: &Replicated,
    ledger: &Ledger,
    late: &VersionVector,
    seen_by_peer: Context<'_>,
    key: Key,
) -> Option<(Stamp, CellWrite)> {
    let (store, now) = (state.store(), state.wall());
    if !store
        .live_dots(&key)
        .into_iter()
        .all(|dot| late.contains(dot) && !seen_by_peer.contains(dot))
    {
        return None;
    }
    let last_stamp = store.dots_at(&key).into_iter().filter_map(|dot| store.stamp(dot)).max()?;
    let field = role::end_marker_field(
        store.reader().read_key(&key, now, |visible| visible.end_marker_time()),
    );
    let content = Content::Tombstone;
    // The writer's origin does not matter for a tombstone.
    let (key, superseded_dots) = store.reader().prepare_for(&key, &field, &content, Origin(0), now);
    let marker = CellWrite { key, field, content, seen: superseded_dots };
    (super::is_late(ledger, last_stamp, &marker) && ledger.can_merge(last_stamp, &marker))
        .then_some((last_stamp, marker))
}
