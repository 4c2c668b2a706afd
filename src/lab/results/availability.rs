//! The share of keys that a cluster still serves after f nodes fail at once.
//!
//! The mean over all sets of f nodes is computed exactly, because the number of a shard's members among f random nodes
//! has a hypergeometric distribution. The worst set is found by trying all sets, or greedily if there are too many.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

/// The most sets of failed nodes that are tried for one f. It covers every f in a cluster of 16 nodes.
const SETS_MAX: f64 = 20_000.0;

/// What remains available after a number of failures.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Availability {
    /// How many nodes fail.
    pub failures: usize,
    /// The percentage of keys that is served, averaged over all sets of failed nodes.
    pub mean_percent: f64,
    /// The percentage that is served when `worst_nodes` fail.
    pub worst_percent: f64,
    /// The worst set that was found, as node numbers from 0.
    pub worst_nodes: Vec<usize>,
    /// Whether it is certain that no set is worse.
    pub worst_is_exact: bool,
}

/// A shard serves its `keys` while `needed_count` of its `members` are up.
pub(in crate::lab) struct Quorum<'a> {
    pub(in crate::lab) members: &'a [usize],
    pub(in crate::lab) needed_count: usize,
    pub(in crate::lab) keys: usize,
}

/// Computes the availability after `failures` nodes fail. Returns `None` if there are no keys, or fewer `nodes` than
/// `failures`.
pub(in crate::lab) fn after_failures(
    shards: &[Quorum<'_>],
    nodes: usize,
    failures: usize,
) -> Option<Availability> {
    let total_keys = keys_served(shards, &vec![false; nodes]);
    if total_keys == 0 || failures > nodes {
        return None;
    }
    let tries_all = binomial(nodes, failures) <= SETS_MAX;
    let failed = if tries_all {
        let (_, worst_set) = worst_exhaustive(shards, &mut vec![false; nodes], 0, failures);
        worst_set
    } else {
        worst_greedy(shards, nodes, failures)
    };
    let worst_keys = keys_served(shards, &failed);
    // The greedy result is the true worst case if no key is left, if no shard can be stopped, or if each shard has one
    // copy.
    let is_greedy_exact = worst_keys == 0
        || shards.iter().all(|shard| shard.members.len() - shard.needed_count >= failures)
        || shards.iter().all(|shard| shard.members.len() == 1);
    let expected_keys =
        |shard: &Quorum<'_>| shard.keys as f64 * shard.survival_probability(nodes, failures);
    let mean: f64 = shards.iter().map(expected_keys).sum();
    // Round to six decimal places, so that floating-point error does not show.
    let percent = |keys: f64| (1e8 * keys / total_keys as f64).round() / 1e6;
    Some(Availability {
        failures,
        mean_percent: percent(mean),
        worst_percent: percent(worst_keys as f64),
        worst_nodes: (0..nodes).filter(|node| failed[*node]).collect(),
        worst_is_exact: tries_all || is_greedy_exact,
    })
}

impl Quorum<'_> {
    /// How many more members must fail to stop the shard; 0 if it has stopped. `failed` has a flag for each node.
    fn failures_to_stop(&self, failed: &[bool]) -> usize {
        let up = self.members.iter().filter(|node| !failed[**node]).count();
        (up + 1).saturating_sub(self.needed_count)
    }

    /// The probability that the shard survives when `failures` random nodes fail.
    fn survival_probability(&self, nodes: usize, failures: usize) -> f64 {
        let size = self.members.len();
        let sets = |failed_members| {
            binomial(size, failed_members) * binomial(nodes - size, failures - failed_members)
        };
        (0..=failures.min(size - self.needed_count)).map(sets).sum::<f64>()
            / binomial(nodes, failures)
    }
}

fn keys_served(shards: &[Quorum<'_>], failed: &[bool]) -> usize {
    shards.iter().filter(|shard| shard.failures_to_stop(failed) > 0).map(|shard| shard.keys).sum()
}

/// Tries every way to fail `failures_left` further nodes, numbered `first_node` or higher. Returns the fewest keys that
/// are then served, and the flags of that set of failed nodes.
fn worst_exhaustive(
    shards: &[Quorum<'_>],
    failed: &mut [bool],
    first_node: usize,
    failures_left: usize,
) -> (usize, Vec<bool>) {
    if failures_left == 0 {
        return (keys_served(shards, failed), failed.to_vec());
    }
    let candidates = (first_node..=failed.len() - failures_left).map(|node| {
        failed[node] = true;
        let worst = worst_exhaustive(shards, failed, node + 1, failures_left - 1);
        failed[node] = false;
        worst
    });
    candidates.min().expect("at least `failures_left` nodes are left")
}

/// Greedily fails one node at a time, each from the shard that would lose the most keys per failure still needed to
/// stop it.
fn worst_greedy(shards: &[Quorum<'_>], nodes: usize, failures: usize) -> Vec<bool> {
    let mut failed = vec![false; nodes];
    for failures_left in (1..=failures).rev() {
        // For each node: the keys of its shards that the remaining failures can still stop.
        let mut keys_at_risk = vec![0; nodes];
        for shard in shards
            .iter()
            .filter(|shard| (1..=failures_left).contains(&shard.failures_to_stop(&failed)))
        {
            shard.members.iter().for_each(|node| keys_at_risk[*node] += shard.keys);
        }
        // A shard that can still be stopped scores its keys divided by the failures that would stop it, and nominates
        // its live member with the most keys at risk. A shard with one copy scores all keys at risk on its node,
        // because that failure loses them together. If all shards have one copy, the fullest nodes thus fail first,
        // which is the worst case.
        let score = |shard: &Quorum<'_>| {
            let failures_to_stop = Some(shard.failures_to_stop(&failed))
                .filter(|it| (1..=failures_left).contains(it))?;
            let up = shard.members.iter().filter(|node| !failed[**node]);
            let node = *up.max_by_key(|node| keys_at_risk[**node])?;
            let keys = if shard.members.len() == 1 { keys_at_risk[node] } else { shard.keys };
            Some((keys.div_ceil(failures_to_stop), Reverse(failures_to_stop), node))
        };
        let best = shards.iter().filter_map(score).max().map(|(.., node)| node);
        let node = best.or_else(|| failed.iter().position(|has_failed| !has_failed));
        failed[node.expect("no more failures than nodes")] = true;
    }
    failed
}

/// Returns the number of ways to choose `count` out of `total` items.
fn binomial(total: usize, count: usize) -> f64 {
    if count <= total {
        (0..count).fold(1.0, |ways, chosen| ways * (total - chosen) as f64 / (chosen + 1) as f64)
    } else {
        0.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the mean and the worst percentage of keys served, and whether the worst is exact.
    fn percents(shards: &[Quorum<'_>], nodes: usize, failures: usize) -> (f64, f64, bool) {
        let found = after_failures(shards, nodes, failures).unwrap();
        assert_eq!(found.worst_nodes.len(), failures);
        (found.mean_percent, found.worst_percent, found.worst_is_exact)
    }

    /// There are 6 ways in which 2 of 4 nodes can fail. Each shard loses its majority in 3 of them, so on average half
    /// of the keys are served. If nodes 1 and 2 fail, both shards stop.
    #[test]
    fn the_availability_of_majorities_matches_a_count_by_hand() {
        let shards = [
            Quorum { members: &[0, 1, 2], needed_count: 2, keys: 30 },
            Quorum { members: &[1, 2, 3], needed_count: 2, keys: 10 },
        ];
        assert_eq!(percents(&shards, 4, 1), (100.0, 100.0, true));
        assert_eq!(percents(&shards, 4, 2), (50.0, 0.0, true));
        assert_eq!(after_failures(&shards, 4, 2).unwrap().worst_nodes, [1, 2]);
        assert_eq!(after_failures(&shards, 4, 5), None);
        assert_eq!(after_failures(&[], 4, 1), None);
    }

    /// Node 1 has the largest shard, of 40 keys. But node 0 has two shards of 30 keys, so its failure is worse.
    #[test]
    fn the_greedy_search_is_exact_for_single_copies() {
        let shards = [(&[0], 30), (&[0], 30), (&[1], 40)].map(|(members, keys)| Quorum {
            members,
            needed_count: 1,
            keys,
        });
        assert_eq!(keys_served(&shards, &worst_greedy(&shards, 100, 1)), 40);
        assert_eq!(percents(&shards, 100, 50), (50.0, 0.0, true));
    }

    /// There are too many sets of 4 among 100 nodes to try them all. Four failures can stop one shard, and the greedy
    /// search picks the larger.
    #[test]
    fn a_greedy_worst_case_is_marked_as_inexact() {
        let shards = [(&[0, 1, 2], 25), (&[3, 4, 5], 75)].map(|(members, keys)| Quorum {
            members,
            needed_count: 1,
            keys,
        });
        let (_, worst, is_exact) = percents(&shards, 100, 4);
        assert_eq!((worst, is_exact), (25.0, false));
    }
}
