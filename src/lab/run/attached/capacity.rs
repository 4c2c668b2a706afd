//! Checks that the probe keys of a comparison fit into every peer. Otherwise they would evict users' keys, or make the
//! node refuse users' writes.

use super::run::READ_KEYS;
use super::session::{ByPeer, Session};
use super::{AttachError, MemberRpc};
use crate::lab::format::bytes;
use crate::lab::plan::config::CompareConfig;
use crate::server::rpc::probe::{Capacity, Command, Outcome};

/// What a probe key takes besides its value, with its name and its tombstone.
const KEY_BYTES: usize = 250;

/// On a disk, strong mode keeps a value in the store and in two records of the log.
const STRONG_COPIES: usize = 3;

/// What each peer can take.
pub(super) struct Capacities(ByPeer<Capacity>);

impl Capacities {
    pub(super) async fn read<R: MemberRpc>(session: &Session<'_, R>) -> Result<Self, AttachError> {
        let mut all = ByPeer::new();
        for (peer, (outcome, _)) in session.request_all(|_| Command::Capacity).await? {
            if let Outcome::Capacity(capacity) = outcome {
                all.insert(peer, capacity);
            }
        }
        Ok(Self(all))
    }

    pub(super) fn allow_faults(&self) -> bool {
        !self.0.is_empty() && self.0.values().all(|it| it.allows_faults)
    }

    /// Refuses a workload that does not fit. `has_strong` says whether any of it runs in strong mode.
    pub(super) fn check(
        &self,
        config: &CompareConfig,
        has_strong: bool,
        names: &[String],
    ) -> Result<(), AttachError> {
        // The reads of a run have keys of their own.
        let keys = config.keys.min(config.writes.saturating_mul(config.runs))
            + READ_KEYS.min(config.writes);
        let copies = if has_strong { STRONG_COPIES } else { 1 };
        // For each limit: the bytes that it leaves for a key, the peer, and its name and remedy.
        let limits = self.0.iter().flat_map(|(peer, it)| {
            let on_disk = it.disk_bytes.map(|free| free / (keys + copies - 1));
            [
                (it.memory_bytes.map(|free| free / keys), ("memory", "raise its --max-memory")),
                (on_disk, ("disk", "free space there")),
            ]
            .into_iter()
            .filter_map(|(per_key, words)| Some((per_key?, *peer, words)))
        });
        let Some((per_key, peer, (place, remedy))) =
            limits.min().filter(|(per_key, ..)| *per_key < config.value_bytes + KEY_BYTES)
        else {
            return Ok(());
        };
        let smaller = match per_key.checked_sub(KEY_BYTES).filter(|it| *it > 0) {
            Some(fits) => format!("use --values {}, or ", round_down(fits)),
            None => String::new(),
        };
        Err(AttachError::Refused(format!(
            "the test writes need {}, but {} has room for {} in its {place}: {smaller}{remedy}. Nothing was changed",
            bytes((keys * (config.value_bytes + KEY_BYTES)) as f64),
            names[peer],
            bytes((keys * per_key) as f64),
        )))
    }
}

/// Keeps the first digit of a positive number.
fn round_down(number: usize) -> usize {
    number - number % 10usize.pow(number.ilog10())
}
