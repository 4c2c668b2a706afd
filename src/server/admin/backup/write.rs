//! Writes the cells of a backup into one replica: directly in eventual mode, and through the log in strong mode.

use std::collections::VecDeque;

use super::RestoreError;
use crate::protocol::lifecycle::restore::{BackedUp, RestoreRefused, Restored};
use crate::protocol::strong::event::StrongInput;
use crate::protocol::strong::requests::Requester;
use crate::protocol::strong::{Refusal, RestoreBatch};
use crate::protocol::wire::outcome::{Failure, Outcome};
use crate::server::host::moment;
use crate::server::replica::Replica;
use crate::server::replica::guard::ShardGuard;

/// How many bytes of cells are restored per lock of the shard. That takes under a millisecond.
const BATCH_BYTES: usize = 16 * 1024;

/// Restores cells into a replica, removing them from `cells` and adding the results to `total`. If the replica stops
/// serving, this returns `Ok`, and the remaining cells stay in `cells`.
pub(crate) async fn write(
    replica: &Replica,
    cells: &mut VecDeque<BackedUp>,
    total: &mut Restored,
) -> Result<(), RestoreError> {
    while !cells.is_empty() {
        replica.wait_for_disk().await;
        let restored = {
            let mut guard = replica.lock();
            if !guard.is_serving() {
                break;
            }
            // A restore replaces the keys that have expired, so it depends on this node's clock unless it uses the log.
            let clock_doubt = || guard.shard().clock_doubt().filter(|_| guard.is_direct());
            if let Some(reason) = replica.growth_refusal().or_else(clock_doubt) {
                return Err(RestoreError::Unwritable { reason });
            }
            guard.change(|shard, now, output| shard.restore(now, cells, BATCH_BYTES, total, output))
        };
        match restored {
            // The shard refuses direct writes in strong mode, and while it makes requests wait, as during a switch.
            Err(RestoreRefused::Strong) => restore_through_log(replica, cells, total).await?,
            restored => restored.map_err(RestoreError::Refused)?,
        }
        // Let this node's clients run between batches.
        async_std::task::yield_now().await;
    }
    Ok(())
}

/// Restores the first keys of `cells` through the log, and removes them from `cells`. If strong mode ends before any of
/// them is written, they stay there, and the caller tries again.
///
/// Small keys share one log entry. A large key is split into several *parts*, so a failure may leave it incomplete.
async fn restore_through_log(
    replica: &Replica,
    cells: &mut VecDeque<BackedUp>,
    total: &mut Restored,
) -> Result<(), RestoreError> {
    let value_bytes_max = replica.lock().shard().config().value_bytes_max;
    let mut counts = Restored::default();
    let (parts, cells_taken) = RestoreBatch::next_batches(cells, value_bytes_max, &mut counts)
        .map_err(RestoreError::Refused)?;
    let is_split = parts.len() > 1;
    for mut part in parts {
        // A restore skips keys that already exist. So mark a later part of a key that an earlier part has created, or
        // it would be skipped too.
        part.continues = counts.restored > 0;
        let (key, moment) = (part.first_key(), moment());
        let propose = |guard: &mut ShardGuard<'_>, token| {
            if let Some(why) = replica.growth_refusal() {
                return Some(Outcome::failed(Failure::Text(why)));
            } else if guard.shard().is_full() {
                return Some(Outcome::failed(Refusal::OutOfMemory));
            }
            guard.change(|shard, now, output| {
                let call = StrongInput::Call(Requester::Client(token, now), part.to_call(moment));
                shard.run_strong(now, call, output)
            });
            // No immediate outcome: it arrives from the log, under `token`.
            None
        };
        let outcome = replica.submit_with(propose).await;
        let may_be_partial = part.continues || (is_split && outcome.may_have_written());
        let mut reason = match outcome.answer {
            Ok(answer) => match RestoreBatch::decode_answer(&answer) {
                Some(part_counts) => {
                    counts.add(part_counts);
                    continue;
                }
                // Strong mode ended before this part was applied.
                None if !part.continues => return Ok(()),
                None => "the consistency mode was switched".to_owned(),
            },
            Err(Failure::Refused(Refusal::TooLarge)) => format!(
                "{key} has a value over the 16 MiB limit of strong mode; restore it after \
                 `quorumor mode eventual`"
            ),
            Err(Failure::Refused(Refusal::OutOfMemory)) => RestoreRefused::OutOfMemory.to_string(),
            Err(failure) => failure.to_string(),
        };
        if may_be_partial {
            reason += &format!("; {key} may be incomplete: delete it before you restore again");
        }
        total.add(counts);
        return Err(RestoreError::Unwritable { reason });
    }
    total.add(counts);
    cells.drain(..cells_taken);
    Ok(())
}
