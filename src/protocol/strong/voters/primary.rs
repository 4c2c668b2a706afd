//! Chooses the primary, so that it is a voter with a short round trip to a majority.
//!
//! A voter's *cost* is its round trip to the nearest majority. With three voters, that is the round trip to its nearer
//! peer. A voter is *far* if its cost exceeds twice the lowest cost plus 2 ms. In a partitioned cluster, the placement
//! table also gives each shard a *preference*: an order in which its replicas should be primary.
//!
//! In strong mode, voters report changes of their cost to each other, so all rank the voters alike (`rank_voters`). The
//! first voter in that ranking takes over as primary if it is the preferred one, or if the primary has been far for a
//! while. A voter that replaces a lost primary (`log::takeover`) also passes the role to the first in that ranking, if
//! the library would pass it to another lost voter. Each such attempt is a *campaign*. It is no election, and has two
//! steps:
//!
//! 1. The voter proposes an ordinary log entry, which is ignored if a change of the voters is decided first.
//! 2. Right after it has applied that entry, it proposes a reconfiguration to the consensus library. That lists all
//!    voters, with the new primary first.
//!
//! The first step is needed because a reconfiguration cannot be withdrawn. Suppose that voter A proposed the list A, B,
//! C directly, and that D replaced C while this proposal was delayed. The proposal would then bring C back.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::voter_set::propose_voter_changes;
use crate::msgpack;
use crate::protocol::model::estimate::is_clearly_longer;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::strong::context::{Context, View};
use crate::protocol::strong::log::Log;
use crate::protocol::wire::event::Notice;
use crate::protocol::wire::framing::COST_REPORT_PREFIX;
use crate::protocol::wire::ledger::Voter;

/// How often `PrimaryChoice::review` is due. A change of a link, a peer's cost or the preference makes it due at once.
const REVIEW_INTERVAL: Duration = Duration::from_millis(500);

/// How long the primary must be far before another voter campaigns.
const CAMPAIGN_DELAY: Duration = Duration::from_secs(3);

/// The time after which a report or a campaign is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// On slow links a campaign gets more time than `RETRY_INTERVAL`: the links' extra time (`slack`) for this many round
/// trips.
const CAMPAIGN_ROUND_TRIPS: u32 = 3;

/// The bounds of the back-off, which is how long a voter must wait after a won campaign before it starts another.
///
/// The consensus library may demote the winner again, for example because its disk is slow. The voter would then
/// campaign over and over. So the back-off doubles with each further win, until `review` resets it.
const BACKOFF_MIN: Duration = Duration::from_secs(15);
const BACKOFF_MAX: Duration = Duration::from_secs(240);

/// A cost is reported again when it has changed by more than this and by more than a quarter.
const COST_CHANGE_MIN: Duration = Duration::from_millis(1);

/// Reports a voter's cost to another voter. The sender repeats it until a reply confirms it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CostReport {
    /// The sender's cost.
    cost: Option<Duration>,
    /// In a reply, the receiver's cost that is being confirmed.
    confirms: Option<Duration>,
}

/// One voter's knowledge of all voters' costs, and the state of its own campaign.
#[derive(Debug, Default)]
pub(crate) struct PrimaryChoice {
    /// The replicas of a data shard, the preferred primary first. Empty while the shard moves, and in any other shard.
    preference: Vec<NodeId>,
    /// The last reported cost of each voter, including this one.
    costs: BTreeMap<NodeId, Duration>,
    /// This voter's cost as each other voter last confirmed it.
    confirmed_costs: BTreeMap<NodeId, Duration>,
    /// The earliest time to send an unconfirmed cost again.
    next_report_at: Time,
    /// When `review` is next due.
    next_review_at: Time,
    /// Whether a peer has yet to confirm this voter's cost, or this voter is waiting to campaign or campaigning.
    has_pending_work: bool,
    /// Since when this voter has been a better choice than the primary.
    better_since: Option<Time>,
    /// The earliest time of the next campaign. While a campaign runs, this is also the deadline for applying its entry.
    next_campaign_at: Time,
    /// The back-off after the last won campaign, or zero. See `BACKOFF_MIN`.
    backoff: Duration,
    /// Until when a campaign that passes over a lost successor is running.
    failover_campaign_until: Time,
}

impl CostReport {
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        msgpack::decode(bytes.strip_prefix(COST_REPORT_PREFIX)?).ok()
    }
}

impl PrimaryChoice {
    /// Whether [`Self::review`] needs a timer.
    pub(crate) fn has_pending_work(&self) -> bool {
        self.has_pending_work
    }

    /// Whether `review` is due.
    pub(crate) fn is_review_due(&self, now: Time) -> bool {
        self.next_review_at <= now
    }

    /// Sets the shard's preference, the preferred primary first.
    pub(crate) fn set_preference(&mut self, preference: &[NodeId]) {
        if self.preference != preference {
            (self.preference, self.next_review_at) = (preference.to_vec(), Time::START);
        }
    }

    /// Makes `review` due at once, because a cost may have changed.
    pub(crate) fn link_changed(&mut self) {
        self.next_review_at = Time::START;
    }

    pub(crate) fn link_down(&mut self, peer: NodeId) {
        self.costs.remove(&peer);
        self.confirmed_costs.remove(&peer);
        self.link_changed();
    }

    /// Records a peer's report, and confirms it unless it is itself a confirmation.
    pub(crate) fn receive(&mut self, cx: &mut Context<'_>, peer: NodeId, report: CostReport) {
        self.costs.extend(report.cost.map(|it| (peer, it)));
        self.confirmed_costs.extend(report.confirms.map(|it| (peer, it)));
        if report.confirms.is_none() && report.cost.is_some() {
            self.send_report(cx, peer, report.cost);
        }
        self.link_changed();
    }

    /// Returns the voters in order for a reconfiguration. The first becomes the primary, and the others succeed it in
    /// turn.
    ///
    /// The criteria are, in this order:
    /// 1. Reachable voters come first.
    /// 2. Voters that are not far follow the shard's preference, if it has one.
    /// 3. The present primary comes next unless it is far, so that noise in the costs does not replace it.
    /// 4. The rest are sorted by cost.
    pub(super) fn rank_voters(&self, view: View<'_>, now: Time) -> Vec<Voter> {
        let mut voters = Vec::from_iter(&view.hard_state.ledger.voter_set);
        let primary = view.log.primary();
        voters.sort_by_key(|(voter, node)| {
            let is_near = !self.is_far(**node);
            let preference_rank =
                self.preference.iter().position(|it| it == *node).filter(|_| is_near);
            let is_down = is_lost(view, **voter, now);
            let stays_primary =
                is_near && Some(**voter) == primary && self.costs.contains_key(node);
            (
                is_down,
                preference_rank.unwrap_or(usize::MAX),
                !stays_primary,
                self.costs.get(node).unwrap_or(&Duration::MAX),
            )
        });
        voters.into_iter().map(|(voter, _)| *voter).collect()
    }

    /// Reports this voter's cost, and campaigns for primary if that is due.
    pub(crate) fn review(&mut self, cx: &mut Context<'_>) {
        (self.next_review_at, self.has_pending_work) = (cx.now + REVIEW_INTERVAL, false);
        // `better_since` is set again below only if this voter is still the better choice.
        let better_since = self.better_since.take().unwrap_or(cx.now);
        let (own_node, ledger) = (cx.state.config().node, &cx.hard_state.ledger);
        // To be primary, this voter must follow the log, and learn the outcomes of its own proposals. A voter that is
        // joining or leaving may not learn them.
        let can_be_primary = cx.hard_state.is_strong_mode()
            && cx.log.follows(cx.hard_state)
            && cx.log.learns_own_outcomes(cx.hard_state);
        self.costs
            .retain(|node, _| cx.hard_state.is_strong_mode() && ledger.voter_of(*node).is_some());
        self.confirmed_costs.retain(|node, _| can_be_primary && self.costs.contains_key(node));
        let cost = Log::round_trip_to_majority(cx.gossip.peers(), cx.hard_state, |_| true);
        let Some(cost) = cost.filter(|_| can_be_primary) else {
            (self.backoff, self.next_campaign_at) = (Duration::ZERO, Time::START);
            return;
        };
        self.has_pending_work = !self.report_cost(cx, cost);
        let Some(primary) = cx.log.primary_node(cx.hard_state) else { return };
        let is_ranked_first =
            self.rank_voters(cx.view(), cx.now).first() == cx.hard_state.voter.as_ref();
        // Reset the back-off if this voter is no longer the best choice, or if it is still primary two back-offs after
        // it won. (`next_campaign_at` lies one back-off after the win.)
        let has_stayed_primary =
            || primary == own_node && self.next_campaign_at + self.backoff <= cx.now;
        if !is_ranked_first || has_stayed_primary() {
            (self.backoff, self.next_campaign_at) = (Duration::ZERO, Time::START);
        }
        let is_preferred = self.preference.first() == Some(&own_node);
        // The preferred voter campaigns only once its peers have confirmed its cost, so that all compute the same
        // ranking. So far, only a missing confirmation can have set `has_pending_work`.
        let is_better = is_preferred && !self.has_pending_work || self.is_far(primary);
        if primary == own_node || !is_better || !is_ranked_first {
            return;
        }
        (self.better_since, self.has_pending_work) = (Some(better_since), true);
        if (is_preferred || cx.now.since(better_since) >= CAMPAIGN_DELAY)
            && self.next_campaign_at <= cx.now
            && may_campaign(cx.view())
        {
            self.next_campaign_at = begin_campaign(cx);
        }
    }

    /// Campaigns at once if this voter is replacing a lost primary whose successor is lost too.
    ///
    /// Other failovers need no campaign, and each one risks a late reconfiguration.
    pub(crate) fn skip_lost_successor(&mut self, cx: &mut Context<'_>) {
        if self.failover_campaign_until <= cx.now
            && has_lost_successor(cx.view(), cx.now)
            && may_campaign(cx.view())
        {
            self.failover_campaign_until = begin_campaign(cx);
        }
    }

    /// Step 2 of a campaign: reconfigures the log with the first-ranked voter as primary, unless the campaign has timed
    /// out or its reason is gone. Called when the entry of step 1 was decided with no change of the voters since its
    /// proposal.
    pub(super) fn apply_campaign(&mut self, cx: &mut Context<'_>) {
        let ranking = self.rank_voters(cx.view(), cx.now);
        if cx.now < self.failover_campaign_until {
            if has_lost_successor(cx.view(), cx.now) && may_campaign(cx.view()) {
                cx.log.reconfigure(cx.now, &ranking);
            }
            return;
        }
        let is_campaign_current = self.better_since.is_some() && cx.now < self.next_campaign_at;
        if !is_campaign_current
            || !may_campaign(cx.view())
            || ranking.first() != cx.hard_state.voter.as_ref()
        {
            return;
        }
        self.backoff = (2 * self.backoff).clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.next_campaign_at = cx.now + self.backoff;
        if let Some(primary) = cx.log.primary_node(cx.hard_state).filter(|it| self.is_far(*it)) {
            let cost_millis =
                |node: NodeId| self.costs.get(&node).map_or(0.0, |cost| cost.as_secs_f64() * 1e3);
            let [own_millis, primary_millis] = [cx.state.config().node, primary].map(cost_millis);
            cx.state.notify(Notice::Decision(format!(
                "{} takes over as primary: its round trip to a majority is {own_millis:.1} ms, against {primary_millis:.1} ms from {}",
cx.roster.label(cx.state.config().node),
                cx.roster.label(primary)
            )));
        }
        cx.log.reconfigure(cx.now, &ranking);
        cx.log.poll_now(cx.now);
    }

    /// Sends this voter's cost to the linked voters. Returns whether all have confirmed it.
    fn report_cost(&mut self, cx: &mut Context<'_>, cost: Duration) -> bool {
        let reported_cost = self.costs.entry(cx.state.config().node).or_insert(cost);
        if reported_cost.abs_diff(cost) > COST_CHANGE_MIN.max(cost / 4) {
            (*reported_cost, self.next_report_at) = (cost, cx.now);
        }
        let mut peers = Vec::from_iter(cx.hard_state.ledger.voter_set.values().copied());
        peers.retain(|it| cx.gossip.peers().live(*it).is_some());
        // The cost comes from estimates of the round trips, so have the doubtful ones checked with pings. An estimate
        // that may be too low is always checked. One that may be too high is checked only if the cost is high enough to
        // make this voter look far.
        let may_be_far = is_clearly_longer(cost, Duration::ZERO);
        peers.iter().for_each(|it| cx.state.transfers().refine_round_trip(*it, may_be_far));
        let reported_cost = *reported_cost;
        // A far voter keeps pinging, so that it notices when its round trips become shorter.
        if self.is_far(cx.state.config().node) {
            peers.iter().for_each(|it| cx.state.transfers().watch_for_shorter_round_trip(*it));
        }
        peers.retain(|it| self.confirmed_costs.get(it) != Some(&reported_cost));
        if !peers.is_empty() && self.next_report_at <= cx.now {
            self.next_report_at = cx.now + RETRY_INTERVAL;
            peers.iter().for_each(|it| self.send_report(cx, *it, None));
        }
        peers.is_empty()
    }

    /// Sends this voter's cost to `peer`. In a reply, `confirms` is the cost that `peer` has reported.
    fn send_report(&self, cx: &mut Context<'_>, peer: NodeId, confirms: Option<Duration>) {
        let report =
            CostReport { cost: self.costs.get(&cx.state.config().node).copied(), confirms };
        cx.log.send_side_message(
            cx.state,
            cx.hard_state,
            peer,
            (COST_REPORT_PREFIX, &report),
            cx.output,
        );
    }

    /// Whether `node` is far: its cost is clearly higher than the lowest cost.
    fn is_far(&self, node: NodeId) -> bool {
        let costs = self.costs.get(&node).zip(self.costs.values().min());
        costs.is_some_and(|(cost, least)| is_clearly_longer(*cost, *least))
    }
}

/// Step 1 of a campaign. Returns the deadline for applying its entry.
fn begin_campaign(cx: &mut Context<'_>) -> Time {
    // The entry has the form of a change of the voter set, but changes nothing: it adds this voter, which is in the set
    // already.
    let own_vote = cx.hard_state.voter.map(|id| (id, Some(cx.state.config().node)));
    propose_voter_changes(cx, Vec::from_iter(own_vote));
    cx.now + RETRY_INTERVAL + cx.gossip.peers().slack.times(CAMPAIGN_ROUND_TRIPS, cx.now)
}

/// Whether a voter has no link, or does not answer this voter's takeover.
fn is_lost(view: View<'_>, voter: Voter, now: Time) -> bool {
    let node = view.hard_state.node_of(voter);
    !node.is_some_and(|it| view.gossip.is_linked(view.state, it))
        || view.log.is_silent_in_takeover(voter, now)
}

/// Whether this voter is taking over, and the library would pass the primary's role to a lost voter.
fn has_lost_successor(view: View<'_>, now: Time) -> bool {
    view.log.successor_in_takeover().is_some_and(|it| is_lost(view, it, now))
}

/// Whether this voter may campaign. The voter set must not be changing: the library and the ledger list the same
/// voters, and the library has no later configuration. The voters must have a quorum. And this voter must neither be
/// leaving nor giving up its vote (`abstaining`).
fn may_campaign(view: View<'_>) -> bool {
    let (Some(group), ledger) = (view.log.group(), &view.hard_state.ledger) else { return false };
    let mut library_voters = group.latest_voters();
    library_voters.sort_unstable();
    let has_upcoming_change = || group.configurations(ledger.slot).nth(1).is_some();
    library_voters.iter().eq(ledger.voter_set.keys())
        && !has_upcoming_change()
        && !view.roster.is_leaving()
        && !view.roster.abstaining.contains(&view.state.config().node)
        && view.has_quorum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::strong::group::Head;

    /// The byte after the shared prefix tells a report from a message of the library, whatever follows that byte.
    #[test]
    fn a_report_is_never_taken_for_a_message_of_the_library() {
        let costs = [None, Some(Duration::ZERO), Some(Duration::MAX)];
        for (cost, confirms) in costs.into_iter().flat_map(|cost| costs.map(|it| (cost, it))) {
            let report = msgpack::encode(&CostReport { cost, confirms });
            // A later release may append fields, which make a report as long as the library's header.
            let bytes = [COST_REPORT_PREFIX, &report, &[0; 64]].concat();
            assert!(Head::of(&bytes).is_none(), "{cost:?} {confirms:?}");
            let decoded = CostReport::decode(&bytes).unwrap();
            assert_eq!((decoded.cost, decoded.confirms), (cost, confirms));
        }
    }

    /// Releases from 0.9.0 on send and expect these bytes.
    #[test]
    fn a_report_keeps_its_released_form() {
        let report =
            msgpack::encode(&CostReport { cost: Some(Duration::new(1, 2)), confirms: None });
        assert_eq!([COST_REPORT_PREFIX, &report].concat(), b"QP\x01\x92\x92\x01\x02\xc0");
    }
}
