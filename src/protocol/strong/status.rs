//! Read-only queries about the log and the mode.

use super::{Strong, StrongStatus, mode, service, voters};
use crate::protocol::command::operation::Mode;
use crate::protocol::gossip::Gossip;
use crate::protocol::lifecycle::roster::Roster;
use crate::protocol::lifecycle::startup::Startup;
use crate::protocol::model::replica_state::ServiceState;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::strong::context::View;
use crate::protocol::strong::generation::Generations;
use crate::protocol::strong::log::Log;
use crate::protocol::strong::orphans::Orphans;
use crate::protocol::strong::requests::Requests;
use crate::protocol::wire::hard_state::HardState;

impl Strong {
    /// Combines this component's state with the replica's other components, for queries that need both.
    pub(crate) fn view<'a>(
        &'a self,
        state: &'a Replicated,
        gossip: &'a Gossip,
        roster: &'a Roster,
        startup: Option<&'a Startup>,
    ) -> View<'a> {
        View { state, gossip, roster, startup, hard_state: &self.hard_state, log: &self.log }
    }

    pub(crate) fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    pub(crate) fn log(&self) -> &Log {
        &self.log
    }

    pub(crate) fn orphans(&self) -> &Orphans {
        &self.orphans
    }

    pub(crate) fn switch(&self) -> &mode::Switch {
        &self.control.switch
    }

    pub(crate) fn voters(&self) -> &voters::Voters {
        &self.control.voters
    }

    pub(crate) fn generations(&self) -> &Generations {
        &self.control.generations
    }

    pub(crate) fn service(&self, view: View<'_>) -> ServiceState {
        service::state(view, self.switch())
    }

    /// The mode in which the next request will run.
    pub(crate) fn mode(&self, view: View<'_>) -> Mode {
        if self.switch().awaits_strong(view) { Mode::Strong } else { self.hard_state.ledger.mode() }
    }

    /// Whether this member reaches enough voters to serve requests.
    pub(crate) fn reaches_voters(&self, view: View<'_>) -> bool {
        reaches_voters(view, self.service(view), &self.requests)
    }

    /// Whether requests or replies have gathered for the next flush.
    pub(crate) fn needs_flush(&self) -> bool {
        !self.requests.is_idle()
    }

    /// Whether a check that the log has scheduled is due.
    pub(crate) fn is_poll_due(&self, now: Time) -> bool {
        self.log.halted().is_none() && self.log.next_poll().is_some_and(|at| at <= now)
    }

    /// When the next timer is due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.log.deadline().into_iter().chain(self.switch().deadline()).min()
    }

    /// The status of the log and the mode at this member.
    pub(crate) fn status(&self, view: View<'_>) -> StrongStatus {
        let (hard_state, switch, voters) = (&self.hard_state, self.switch(), self.voters());
        let ledger = &hard_state.ledger;
        // How many cells the log has written, and how many of them this member holds.
        let (written, held) = Log::cell_counts(view.state, hard_state);
        let named_primary =
            self.log.named_primary(hard_state).and_then(|it| hard_state.node_of(it));
        StrongStatus {
            mode: self.mode(view),
            epoch: ledger.epoch.0,
            posture: self.service(view).into(),
            switching: mode::is_switching(view, voters),
            waiting_for: switch.waits_for(view, voters),
            is_awaited: switch.is_strong_start_awaited(view, voters),
            missing_to_start: switch.missing_to_start(view, voters),
            primary: named_primary.or_else(|| self.log.primary_node(hard_state)),
            voters: self.log.voter_statuses(view.state, view.gossip.peers(), hard_state),
            voter: hard_state.voter,
            following: hard_state.following,
            applied: self.log.follows(hard_state).then_some(ledger.slot),
            committed: self.log.decided_slot_count(hard_state),
            written,
            held,
            orphans: self.orphans.count(),
        }
    }
}

/// Whether this member reaches enough voters to serve requests. It needs none while it serves locally, one if it
/// forwards requests, and otherwise a quorum, if there is a log. Always false if the cluster was recovered without this
/// member, or while it takes part in a recovery.
pub(super) fn reaches_voters(view: View<'_>, service: ServiceState, requests: &Requests) -> bool {
    match service {
        _ if view.hard_state.is_superseded() || view.is_recovering() => false,
        ServiceState::Local => true,
        ServiceState::Forward => !requests
            .ranked_voters(view.state, view.gossip.peers(), view.hard_state, view.log)
            .is_empty(),
        _ => !view.hard_state.has_group() || view.has_quorum(),
    }
}
