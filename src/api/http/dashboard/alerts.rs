//! Computes the dashboard's alerts: the conditions that it warns of, each with its remedy.
//!
//! Most alerts come from the members' *snapshots*, the reports of their state that the dashboard polls.
//! A member's last snapshot is *live* if the member is up.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;

use super::view::ObservedMember;
use crate::net::UnlinkedPeer;
use crate::protocol::command::operation::Mode;
use crate::protocol::diagnosis::Service;
use crate::protocol::model::id::NodeId;
use crate::server::Node;
use crate::server::Presence;
use crate::server::admin::absence::MemberOrphans;
use crate::server::admin::diagnosis;
use crate::server::rpc::member::Snapshot;

/// How long a divergence must last to be reported. Brief ones are normal, because the snapshots are not simultaneous,
/// and members purge expired keys at slightly different times.
const DIVERGENCE_TIME: Duration = Duration::from_secs(3);

/// The most members or shards that an alert names.
const NAMES_MAX: usize = 5;

/// One warning on the page.
#[derive(Debug, Serialize)]
pub(super) struct Alert {
    /// A fixed name for the condition, such as `no-quorum`.
    pub(super) kind: &'static str,
    pub(super) text: String,
    pub(super) remedy: String,
}

/// Tracks *divergence*: members that hold the same writes but different data.
#[derive(Debug, Default)]
pub(super) struct Divergence {
    /// This node's uptime at the first of the consecutive updates that have found a divergence.
    since: Option<Duration>,
}

impl Divergence {
    /// Updates the tracker. Once there has been a divergence for `DIVERGENCE_TIME`, returns all members of each group
    /// that has one digest but several fingerprints.
    pub(super) fn update(&mut self, members: &[ObservedMember], now: Duration) -> BTreeSet<NodeId> {
        // Members with the same digest of a shard hold the same writes, so their fingerprints must be equal too.
        let mut by_digest = BTreeMap::<_, Vec<_>>::new();
        for (id, snapshot) in
            members.iter().filter_map(|it| Some((it.peer.id, it.live_snapshot()?)))
        {
            for (shard, (digest, fingerprint)) in snapshot.summaries() {
                by_digest.entry((shard, digest)).or_default().push((id, fingerprint));
            }
        }
        by_digest.retain(|_, group| {
            let fingerprints = || group.iter().map(|(_, fingerprint)| fingerprint);
            fingerprints().zip(fingerprints().skip(1)).any(|(one, next)| one != next)
        });
        self.since = (!by_digest.is_empty()).then(|| self.since.unwrap_or(now));
        let has_lasted = self.since.is_some_and(|since| now >= since + DIVERGENCE_TIME);
        by_digest.into_values().flatten().map(|(id, _)| id).filter(|_| has_lasted).collect()
    }
}

/// Returns the current alerts, the most serious first. `is_in_process` says whether all members run in this process.
pub(super) fn collect(
    members: &[ObservedMember],
    is_in_process: bool,
    diverged_members: BTreeSet<NodeId>,
) -> Vec<Alert> {
    let live = || members.iter().filter_map(ObservedMember::live_snapshot);
    let live_names_where = |predicate: &dyn Fn(&Snapshot) -> bool| {
        member_names_where(members, |it| it.live_snapshot().is_some_and(predicate))
    };
    let start_remedy = start_peers_remedy(is_in_process);
    let mut alerts = Vec::new();
    let mut add = |kind, text: String, remedy: String| alerts.push(Alert { kind, text, remedy });

    if let Some(member_names) = live_names_where(&|it| it.mode == Mode::Strong && !it.has_quorum) {
        let text = format!("No quorum at {member_names}: reads and writes there are refused.");
        let last_resort = if live().any(|it| it.has_quorum) {
            ""
        } else {
            " If most voters are lost for good, run `quorumor recover`."
        };
        let remedy = format!("{start_remedy} and heal the links.{last_resort}");
        add("no-quorum", text, remedy);
    }
    if let Some(member_names) =
        member_names_where(members, |it| diverged_members.contains(&it.peer.id))
    {
        let text =
            format!("Divergence: {member_names} hold the same writes but not the same data.");
        let remedy = "The peers repair this when they next gossip. If it persists, take a backup \
                      and replace the peer that differs with an empty one.";
        add("divergence", text, remedy.to_owned());
    }
    if let Some((member_names, reason)) = live_names_where(&|it| it.writes_refused.is_some())
        .zip(live().find_map(|it| it.writes_refused.as_ref()))
    {
        let remedy = "Fix the cause; `quorumor status` at that peer has the details.";
        add(
            "writes-refused",
            format!("Writes are refused at {member_names}: {reason}."),
            remedy.to_owned(),
        );
    }
    if let Some(member_names) = names_outside_largest_group(members) {
        let text =
            format!("Partition: {member_names} cannot exchange writes with the other peers.");
        add("partition", text, "Heal the links. The peers then converge by themselves.".to_owned());
    }
    if let Some(member_names) =
        member_names_where(members, |it| it.peer.presence == Presence::Unreachable)
    {
        let remedy =
            "Start them or heal their links. `quorumor retire NODE` removes a lost member.";
        add("unreachable", format!("No contact with {member_names}."), remedy.to_owned());
    }
    if let Some(member_names) =
        member_names_where(members, |it| live().any(|other| other.blockers.contains(&it.peer.id)))
    {
        let text = format!(
            "Collection is blocked: deleted and expired keys stay in memory until they reach {member_names}."
        );
        let remedy = format!(
            "{start_remedy} and heal the links, or run `quorumor retire NODE` to limit them to --backlog-size."
        );
        add("collection-blocked", text, remedy);
    }
    // `waits` describes what a member holds requests for. Members that wait for the same thing share an alert.
    for awaited in live().filter_map(|it| it.waits.as_ref()).collect::<BTreeSet<_>>() {
        let member_names =
            live_names_where(&|it| it.waits.as_ref() == Some(awaited)).unwrap_or_default();
        let remedy = "`quorumor status` shows the progress.";
        add("waiting", format!("Waiting at {member_names} for {awaited}."), remedy.to_owned());
    }
    alerts
}

/// Returns this node's diagnosis as an alert, if the node refuses requests until an operator acts.
pub(super) fn diagnosis(node: &Node) -> Option<Alert> {
    let diagnosis = (!node.net().is_offline()).then(|| diagnosis::of(node.admin()));
    let diagnosis = diagnosis.filter(|it| it.service == Service::Blocked)?;
    let text = format!("{}: {}", node.name(), diagnosis.situation);
    Some(Alert { kind: "verdict", text, remedy: diagnosis.advice })
}

/// Returns the alert for orphans, if any member has some. `roster_counts` has the other members' orphan counts from the
/// roster, and this node's own count. The snapshots may be more recent, so they are checked too.
pub(super) fn orphans(
    members: &[ObservedMember],
    roster_counts: Vec<MemberOrphans>,
) -> Option<Alert> {
    let has_orphans = |member: &&ObservedMember| {
        member.live_snapshot().is_some_and(|snapshot| snapshot.orphans > 0)
    };
    let from_snapshots = members.iter().filter(has_orphans).map(|member| member.peer.name.clone());
    let member_names: BTreeSet<_> =
        from_snapshots.chain(roster_counts.into_iter().map(|it| it.name)).collect();
    let member_names = join_names(&Vec::from_iter(member_names))?;
    Some(Alert {
        kind: "orphans",
        text: format!(
            "Writes made at {member_names} while away conflict with the cluster's and are set aside."
        ),
        remedy: "List them with `quorumor orphans` at that peer, then put them back with \
                 `quorumor orphans --apply` or discard them."
            .to_owned(),
    })
}

/// Returns one alert for each cause that keeps peers from linking with this node.
pub(super) fn unlinked(peers: Vec<UnlinkedPeer>) -> impl Iterator<Item = Alert> {
    let mut by_cause = BTreeMap::<_, Vec<_>>::new();
    for UnlinkedPeer { address, obstacle, .. } in peers {
        by_cause.entry((obstacle.cause, obstacle.remedy)).or_default().push(address);
    }
    by_cause.into_iter().filter_map(|((cause, remedy), addresses)| {
        let text = format!("No link to {}: {cause}.", join_names(&addresses)?);
        Some(Alert { kind: "unlinked", text, remedy: format!("To fix: {remedy}.") })
    })
}

/// Returns the remedy for peers that are down.
pub(super) fn start_peers_remedy(is_in_process: bool) -> &'static str {
    if is_in_process { "Start the stopped peers" } else { "Start the peers that are down" }
}

/// Names the members that are up but outside the largest group that working links connect.
fn names_outside_largest_group(members: &[ObservedMember]) -> Option<String> {
    let mut ungrouped: BTreeMap<_, _> =
        members.iter().filter_map(|it| Some((it.peer.id, it.live_snapshot()?))).collect();
    // `sent` lists the peers that a member has a link to.
    let sends_to = |from: &Snapshot, to: NodeId| {
        from.sent.iter().any(|(peer, _)| *peer == to)
            && !from.faults.iter().any(|(peer, fault)| *peer == to && fault.cut)
    };
    let mut largest = Vec::new();
    // Find each connected group by a breadth-first search over the links that work in both directions.
    while let Some(first) = ungrouped.pop_first() {
        let (mut group, mut next) = (vec![first], 0);
        while let Some(&(id, snapshot)) = group.get(next) {
            group.extend(ungrouped.extract_if(.., |other_id, other_snapshot| {
                sends_to(snapshot, *other_id) && sends_to(other_snapshot, id)
            }));
            next += 1;
        }
        if group.len() > largest.len() {
            largest = group;
        }
    }
    member_names_where(members, |it| {
        it.live_snapshot().is_some() && largest.iter().all(|(id, _)| *id != it.peer.id)
    })
}

/// Names the members that match, if there are any.
pub(super) fn member_names_where(
    members: &[ObservedMember],
    predicate: impl Fn(&ObservedMember) -> bool,
) -> Option<String> {
    join_names(
        &members
            .iter()
            .filter(|member| predicate(member))
            .map(|member| member.peer.name.clone())
            .collect::<Vec<_>>(),
    )
}

/// Joins the names for display, ending a long list with "and N more". Returns `None` if there are none.
pub(super) fn join_names(names: &[String]) -> Option<String> {
    match names.split_at_checked(NAMES_MAX) {
        _ if names.is_empty() => None,
        Some((shown, rest)) if !rest.is_empty() => {
            Some(format!("{} and {} more", shown.join(", "), rest.len()))
        }
        _ => Some(names.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::view::tests::observed;
    use super::*;
    use crate::server::LinkFault;

    fn linked(to: &[u128]) -> Snapshot {
        Snapshot { sent: to.iter().map(|id| (NodeId(*id), 0)).collect(), ..Snapshot::default() }
    }

    /// If node 1 is cut off only from node 2, node 3 still connects the two. Cutting both of its links isolates it.
    #[test]
    fn a_cut_link_is_a_partition_only_without_an_indirect_path() {
        let cut = LinkFault { cut: true, ..LinkFault::default() };
        let cutting = |from: &[u128]| {
            let faults = from.iter().map(|id| (NodeId(*id), cut)).collect();
            let first = Snapshot { faults, ..linked(&[2, 3]) };
            [observed(1, first), observed(2, linked(&[1, 3])), observed(3, linked(&[1, 2]))]
        };
        assert_eq!(names_outside_largest_group(&cutting(&[2])), None);
        assert_eq!(names_outside_largest_group(&cutting(&[2, 3])).as_deref(), Some("n1"));
    }

    /// The divergence at 0 s has ended at 2 s, and is never reported. The one that begins at 4 s is reported at 7 s.
    #[test]
    fn only_lasting_divergence_is_reported() {
        let mut other = linked(&[1]);
        // Give the second member another fingerprint under the same digest.
        other.summary.1 = rmp_serde::from_slice(&rmp_serde::to_vec(&7_u128).unwrap()).unwrap();
        let (diverged, agreeing) = (
            [observed(1, linked(&[2])), observed(2, other)],
            [observed(1, linked(&[2])), observed(2, linked(&[1]))],
        );
        let mut divergence = Divergence::default();
        let mut kinds = |members: &[ObservedMember], seconds| {
            let alerts =
                collect(members, true, divergence.update(members, Duration::from_secs(seconds)));
            alerts.iter().map(|alert| alert.kind).collect::<Vec<_>>()
        };
        assert!(kinds(&diverged, 0).is_empty() && kinds(&agreeing, 2).is_empty());
        assert!(kinds(&diverged, 4).is_empty());
        assert_eq!(kinds(&diverged, 7), ["divergence"]);
    }
}
