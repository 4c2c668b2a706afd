//! Finds the members that share a *medium*, such as Wi-Fi.
//!
//! One member sends to the hub while the hub sends to another. On a full-duplex switch these transfers do not compete.
//! On a medium, both together are hardly faster than the faster one alone. How they divide that rate says nothing:
//! beside another transfer, one that loses packets gets almost none of it.

use super::{HUB_CANDIDATES, LinkTest};
use crate::lab::results::network::{Member, median};
use crate::lab::results::statistics::rounded;
use crate::lab::run::attached::{AttachError, MemberRpc};
use crate::protocol::model::id::NodeId;

/// The slower transfer adds all of its own rate to the total on a switch, and none on a medium. Less than this fraction
/// counts as a medium.
const ADDED_FRACTION_MAX: f64 = 0.4;

/// How often a doubtful trial is repeated. A verdict needs all repeats to agree.
const REPEATS: usize = 2;

/// A transfer has slowed down if it reaches less than this fraction of its rate alone.
const SLOWED_FRACTION_MAX: f64 = 0.9;

/// A transfer with more than this fraction of the hub's rate may fill the hub's port.
const FILLS_PORT_FRACTION_MIN: f64 = 0.67;

/// Decides whether the hub is wireless too, by comparing two transfers from a wireless member: one to another wireless
/// member, and one to the hub. The first crosses the air twice, to the access point and back. A transfer to a wired hub
/// crosses it once, so the first reaches 0.5 of its rate. With a wireless hub both are equally fast. Above this
/// fraction, the hub may be wireless.
const WIRELESS_HUB_FRACTION_MIN: f64 = 0.75;

/// The highest rate that is tested for a shared medium. Faster transfers may slow each other in the hub's CPU.
const MEDIUM_MBIT_MAX: f64 = 300.0;

/// A member's send and receive rates count as symmetric if the higher is less than this times the lower.
const SYMMETRIC_RATIO_MAX: f64 = 1.5;

/// A member that is slow enough to be tested, with its rates in Mbit/s.
#[derive(Clone, Copy)]
struct Candidate {
    node: NodeId,
    sends: f64,
    receives: f64,
    is_lossy: bool,
}

/// The rates in Mbit/s of two transfers, each alone and both at once, and the rate of the hub.
struct Trial {
    alone: [f64; 2],
    together: [f64; 2],
    hub: f64,
}

impl Trial {
    fn has_slowed(&self, transfer: usize) -> bool {
        self.together[transfer] < SLOWED_FRACTION_MAX * self.alone[transfer]
    }

    fn shows_medium(&self) -> bool {
        let [one, other] = self.alone;
        let (slower, faster) = (one.min(other), one.max(other));
        // Beside a far slower transfer, a small drop of the faster one may be chance.
        let total_max =
            (faster + ADDED_FRACTION_MAX * slower).min(SLOWED_FRACTION_MAX * faster + slower);
        let is_total_limited = self.together.iter().sum::<f64>() < total_max;
        // A transfer that fills the hub's port slows the other by delaying its acknowledgements, and keeps its own rate.
        // That is no sign of a medium.
        let fills_port = |transfer: usize| {
            self.alone[transfer] > FILLS_PORT_FRACTION_MIN * self.hub && !self.has_slowed(transfer)
        };
        is_total_limited && !fills_port(0) && !fills_port(1)
    }
}

impl<R: MemberRpc> LinkTest<'_, R> {
    /// Looks for a shared medium, marks its members as wireless, and returns its rate in Mbit/s. Notes the members
    /// about which the trials leave a doubt.
    pub(super) async fn find_medium(
        &mut self,
        hub: NodeId,
        members: &mut [(NodeId, Member)],
    ) -> Result<Option<f64>, AttachError> {
        let mut doubted = Vec::new();
        let rate = match self.find_by_pairs(hub, members, &mut doubted).await? {
            None => self.find_lossy_medium(hub, members).await?,
            found => found,
        };
        let unsure = members.iter().filter(|(node, member)| {
            // Loss can hide that a member is on the medium that was found.
            let may_be_hidden = member.loss_percent > 0.0 && member.sends_mbit < rate;
            !member.wireless && (doubted.contains(node) || may_be_hidden)
        });
        self.network.unsure_of_medium.extend(unsure.map(|(_, member)| member.name.clone()));
        Ok(rate)
    }

    /// Tests the member with the lowest send rate against each other member in turn. It may just have a slow link of
    /// its own, and share it with no one. The test is then repeated with the median sender.
    async fn find_by_pairs(
        &self,
        hub: NodeId,
        members: &mut [(NodeId, Member)],
        doubted: &mut Vec<NodeId>,
    ) -> Result<Option<f64>, AttachError> {
        let mut candidates = Vec::from_iter(members.iter().filter_map(|(node, member)| {
            let (sends, receives) = member.sends_mbit.zip(member.receives_mbit)?;
            let candidate =
                Candidate { node: *node, sends, receives, is_lossy: member.loss_percent > 0.0 };
            (*node != hub && sends.max(receives) < MEDIUM_MBIT_MAX).then_some(candidate)
        }));
        let hub_member = members.iter().find(|(node, _)| *node == hub);
        let hub_rate = hub_member.and_then(|(_, it)| Some(it.sends_mbit?.min(it.receives_mbit?)));
        let hub_and_rate = (hub, hub_rate.unwrap_or(0.0));
        candidates.sort_by(|one, other| one.sends.total_cmp(&other.sends));
        for sender_index in [0, candidates.len().div_ceil(2)] {
            let Some([sender, faster_senders @ ..]) = candidates.get(sender_index..) else { break };
            // The members that share a medium with the sender, each with the faster of the two rates.
            let mut on_same_medium = Vec::new();
            // The second attempt skips the slowest candidate, which the first has tested against all others.
            for receiver in faster_senders.iter().chain(candidates[..sender_index].iter().skip(1)) {
                let is_sender_slower = sender.sends < receiver.receives;
                match self.share_medium(hub_and_rate, sender, receiver).await? {
                    Some(true) => {
                        on_same_medium.push((receiver.node, sender.sends.max(receiver.receives)));
                    }
                    Some(false) => {}
                    None => doubted.push(if is_sender_slower { sender } else { receiver }.node),
                }
            }
            let Some(rate) = median(on_same_medium.iter().map(|(_, rate)| *rate)) else { continue };

            // The hub is wireless too if all other members are, and if a transfer between two of them is about as fast
            // as one to the hub.
            let (partner, _) = on_same_medium[0];
            let direct_rate = self.total_rate(&[(sender.node, partner)]).await?;
            // `on_same_medium` lists neither the sender nor the hub.
            let all_others_share = on_same_medium.len() + 2 == members.len();
            let is_hub_wireless =
                direct_rate > Some(WIRELESS_HUB_FRACTION_MIN * sender.sends) && all_others_share;
            for (node, member) in members {
                member.wireless = is_hub_wireless
                    || *node == sender.node
                    || on_same_medium.iter().any(|(sharer, _)| *sharer == *node);
            }
            // With a wireless hub, each measured packet has crossed the air twice, so the medium has twice the rate.
            return Ok(Some(if is_hub_wireless { 2.0 * rate } else { rate }));
        }
        Ok(None)
    }

    /// Returns whether two members share a medium, or `None` if the trials cannot tell.
    async fn share_medium(
        &self,
        (hub, hub_rate): (NodeId, f64),
        sender: &Candidate,
        receiver: &Candidate,
    ) -> Result<Option<bool>, AttachError> {
        let is_lossy = sender.is_lossy || receiver.is_lossy;
        let names = [sender, receiver].map(|it| self.names[&it.node].as_str());
        (self.progress)(&format!("{} at once", names.join(" and ")));
        let flows = [(sender.node, hub), (hub, receiver.node)];
        let run_trial = async |alone| {
            let rates = self.run_transfers(&flows, self.transfer_time()).await?;
            log::debug!("{names:?} reach {alone:.1?} Mbit/s alone, and {rates:.1?} at once");
            let trial = rates.try_into().map(|together| Trial { alone, together, hub: hub_rate });
            Ok::<_, AttachError>(trial.ok())
        };
        // A failed transfer is reported elsewhere.
        let Some(first) =
            run_trial([sender.sends, receiver.receives]).await?.filter(Trial::shows_medium)
        else {
            return Ok(Some(false));
        };
        if !is_lossy && first.has_slowed(0) && first.has_slowed(1) {
            return Ok(Some(true));
        }
        let mut confirmed_count = 0;
        for _ in 0..REPEATS {
            let (sends, receives) =
                (self.total_rate(&flows[..1]).await?, self.total_rate(&flows[1..]).await?);
            let Some(alone) = sends.zip(receives) else { return Ok(None) };
            let trial = run_trial(alone.into()).await?;
            confirmed_count += usize::from(trial.is_some_and(|it| it.shows_medium()));
        }
        Ok([0, REPEATS].contains(&confirmed_count).then_some(confirmed_count > 0))
    }

    /// Looks for a medium that loses packets. If there is one, returns its rate in Mbit/s and marks all members but the
    /// hub as wireless.
    ///
    /// Loss slows each transfer so much that two of them may not fill the medium. They then do not slow each other, and
    /// `find_by_pairs` misses it. So this test uses more transfers: the hub sends to several members while they send to
    /// it. If the hub alone sent and received 20 Mbit/s, a full-duplex link now carries 40 in total, but a medium only
    /// about 20.
    async fn find_lossy_medium(
        &self,
        hub: NodeId,
        members: &mut [(NodeId, Member)],
    ) -> Result<Option<f64>, AttachError> {
        let lossy_hub =
            members.iter().find(|(node, member)| *node == hub && member.loss_percent > 0.0);
        let hub_rates =
            lossy_hub.and_then(|(_, member)| member.sends_mbit.zip(member.receives_mbit));
        let Some((sends, receives)) = hub_rates else { return Ok(None) };
        // A medium limits both directions alike.
        let is_slow_and_symmetric =
            sends.max(receives) < MEDIUM_MBIT_MAX.min(SYMMETRIC_RATIO_MAX * sends.min(receives));
        if !is_slow_and_symmetric {
            return Ok(None);
        }
        let partners = members
            .iter()
            .filter(|(node, _)| self.paths.contains_key(&(hub, *node)))
            .take(HUB_CANDIDATES);
        let flows = Vec::from_iter(partners.flat_map(|(node, _)| [(hub, *node), (*node, hub)]));
        let rates = self.run_transfers(&flows, self.transfer_time()).await?;
        let all_succeeded = rates.len() == flows.len();
        let total_rate = rounded(rates.iter().sum());
        let is_medium =
            all_succeeded && total_rate < (1.0 + ADDED_FRACTION_MAX) * sends.midpoint(receives);
        members.iter_mut().for_each(|(node, member)| member.wireless = is_medium && *node != hub);
        Ok(is_medium.then_some(total_rate))
    }
}
