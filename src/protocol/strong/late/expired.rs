//! When a member returns after missing a switch to strong mode, deletes the expired keys that only it has.
//!
//! Say that member A writes key K with a TTL while it is away. These are late writes. K expires, and meanwhile the
//! cluster creates another key named K. If A simply merged the cluster's cells, the old K's content and TTL would mix
//! with the new K.
//!
//! So A first writes an *end marker* for K, the tombstone that records an expiry and removes the key's older cells. The
//! marker's stamp is just above that of A's last write to K, as if A had deleted K right after that write.

use crate::protocol::lifecycle::backdate::backdate;
use crate::protocol::model::cell::{CellWrite, Content, Key, Write};
use crate::protocol::model::fold::CausalContext;
use crate::protocol::model::id::Origin;
use crate::protocol::model::role;
use crate::protocol::model::stamp::Stamp;
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::Replicated;
use crate::protocol::store::index::KeyId;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::ledger::Ledger;
use crate::protocol::write::WritePath;

/// Writes an end marker for each expired key that has only late writes. The markers become late writes too. It must run
/// before any cell of a peer is merged.
///
/// `seen_by_peer` has the dots that the peer has received. These do not count as late: another member may have brought
/// them to the cluster, which may then have extended the key's TTL.
pub(crate) fn delete_expired(
    writer: &mut WritePath<'_>,
    ledger: &Ledger,
    seen_by_peer: CausalContext<'_>,
    output: &mut Output,
) {
    let (state, store) = (&*writer.state, writer.state.store());
    let Some(mut late_dots) = store.withheld_late_dots().cloned() else { return };
    // List all keys that have expired by now, from the earliest possible (deadline, key ID).
    let expired = store.expiring_from((0, KeyId(0)), state.wall());
    let mut keys: Vec<_> = expired.filter_map(|(_, slot)| store.key_by_id(slot)).collect();
    keys.sort_unstable();
    let end_markers = keys
        .into_iter()
        .filter_map(|key| end_marker_for(state, ledger, &late_dots, seen_by_peer, key))
        .collect();
    // Stamp each marker just above the key's last write, so that it loses to anything that others wrote later.
    for (stamp, dot, cell) in backdate(state, end_markers) {
        writer.state.raise_lamport(stamp.lamport);
        writer.merge(Write::new(stamp, dot.seq, [cell]), output);
        late_dots.insert(dot);
    }
    writer.state.store_mut().set_late(Some(late_dots));
}

/// Returns the stamp of an expired key's last write, and an end marker for the key. Returns `None` if a live cell of
/// the key is not late or is known to the peer. Also returns `None` if the marker could not be merged as a late write
/// (`is_late`, `Ledger::can_merge_late_cell`), for example because it is too large, or the key's last write is from a
/// strong epoch.
fn end_marker_for(
    state: &Replicated,
    ledger: &Ledger,
    late_dots: &VersionVector,
    seen_by_peer: CausalContext<'_>,
    key: Key,
) -> Option<(Stamp, CellWrite)> {
    let (store, now) = (state.store(), state.wall());
    if !store
        .live_dots(&key)
        .into_iter()
        .all(|dot| late_dots.contains(dot) && !seen_by_peer.contains(dot))
    {
        return None;
    }
    let last_stamp =
        store.dots_of_key(&key).into_iter().filter_map(|dot| store.stamp(dot)).max()?;
    let field = role::end_marker_field(
        store.reader().read_key(&key, now, |visible| visible.end_marker_time()),
    );
    let content = Content::Tombstone;
    // Look up the dots that the marker supersedes. For a tombstone, `prepare_write_at` ignores the writer's origin.
    let (key, superseded_dots) =
        store.reader().prepare_write_at(&key, &field, &content, Origin(0), now);
    let marker = CellWrite { key, field, content, seen: superseded_dots };
    (super::is_late(ledger, last_stamp, &marker) && ledger.can_merge_late_cell(last_stamp, &marker))
        .then_some((last_stamp, marker))
}
