//! Switching the mode by restarting with a changed `--consistency`.
//!
//! Each node stores its last explicit flag. A changed flag becomes a request in the node's roster entry, and
//! when a majority of the members request a mode, one of them asks for the ordinary switch.
//!
//! A request names the last strong epoch, so any switch ends it for good. `quorumor mode` for the mode that
//! already holds cancels the open requests. Hence only a flag changed after that command can undo it.

use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::roster::Declaration;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::declaration::ModeRequest;
use crate::protocol::wire::notice::Notice;
use crate::protocol::wire::standing::{FlagChange, StoredFlag};

/// What a requested switch waits for.
#[derive(Debug)]
enum Obstacle {
    Contact,
    Restarts(usize),
    Members(Vec<NodeId>),
    Quorum,
}

impl Shard {
    /// Says what a switch requested by flag waits for, and what the operator can do.
    pub(crate) fn flag_waits_for(&self) -> Option<String> {
        let (mode, to) = (self.strong.ledger().mode(), self.other_mode());
        if !self.has_changed_to(to) && self.requesters().is_empty() {
            return None;
        }
        let (what, remedy) = match self.obstacle()? {
            Obstacle::Contact => {
                ("contact with a majority of the members".to_owned(), "start the others".to_owned())
            }
            Obstacle::Restarts(count) => (
                format!(
                    "{count} more member{} to restart with a changed `--consistency {to}`",
                    if count == 1 { "" } else { "s" }
                ),
                format!("`quorumor mode {to}` switches now"),
            ),
            Obstacle::Members(nodes) => {
                let name = |node: &NodeId| match self.roster.member(*node) {
                    Some(member) => format!("{} ({node})", member.name.escape_debug()),
                    None => node.to_string(),
                };
                let names: Vec<_> = nodes.iter().map(name).collect();
                (
                    format!("{} to come up", names.join(", ")),
                    "`quorumor retire NODE` removes a lost member".to_owned(),
                )
            }
            Obstacle::Quorum => (
                "a majority of the voters".to_owned(),
                "start them, or run `quorumor recover` if they are lost".to_owned(),
            ),
        };
        Some(format!(
            "{what} before switching to {to} mode; {remedy}; `quorumor mode {mode}` cancels the switch"
        ))
    }

    /// Whether this node holds requests for a switch that restarting more members would not bring about.
    pub(crate) fn is_flag_blocked(&self) -> bool {
        let lacks_member =
            self.roster.actives().any(|(node, _)| !self.gossip.is_linked(&self.state, node));
        self.flag_awaits_strong() && self.is_flag_pending() && self.has_joined() && lacks_member
    }

    /// Warns of a flag that disagrees with the cluster and will not switch it.
    pub(crate) fn flag_warning(&self) -> Option<String> {
        let (flag, mode) = (self.flag()?, self.strong.ledger().mode());
        let is_ignored = flag != mode && !self.has_changed_to(flag) && !self.awaits_strong();
        (is_ignored && self.knows_mode()).then(|| {
            format!(
                "this node runs with `--consistency {flag}`, but the cluster is in {mode} mode: run \
                 `quorumor mode {flag}` to switch it, or restart this node with `--consistency {mode}`"
            )
        })
    }

    /// Compares the flag of this start with the stored one, and stores it.
    pub(crate) fn store_flag(&mut self, output: &mut Output) {
        let flag = self.flag();
        let stored = match self.strong.standing.flag.clone() {
            Some(stored) if flag.is_none() || flag == stored.mode => stored,
            Some(stored) => StoredFlag { mode: flag, change: FlagChange::Changed, ..stored },
            None => {
                // A directory with data and no stored flag counts as unchanged.
                let is_new = self.state.vector.is_empty() && !self.has_group();
                let change = if is_new { FlagChange::Unknown } else { FlagChange::Settled };
                StoredFlag { mode: flag, change, cancelled: Vec::new(), declined: false }
            }
        };
        self.strong.switch.starting.is_declined |= stored.declined;
        self.record_flag(stored, output);
    }

    /// Compares a new node's flag with that of the member it replaces.
    pub(crate) fn inherit_flag(&mut self, predecessor: Option<NodeId>, output: &mut Output) {
        if self.flag_change() != FlagChange::Unknown {
            return;
        }
        let before = predecessor.and_then(|node| self.roster.declaration(node)).cloned();
        self.update_flag(output, |stored| {
            stored.change = FlagChange::Settled;
            let Some(before) = before else { return };
            stored.mode = stored.mode.or(before.flag);
            stored.change = match stored.mode == before.flag {
                true => before.request.map_or(FlagChange::Settled, FlagChange::Requested),
                false => FlagChange::Changed,
            };
        });
    }

    /// The flag's part of this node's declaration.
    pub(crate) fn flag_declaration(&self) -> Declaration {
        let Some(stored) = &self.strong.standing.flag else { return Declaration::default() };
        let (flag, cancelled) = (stored.mode, stored.cancelled.clone());
        Declaration { site: None, flag, request: self.own_request(), cancelled }
    }

    /// Whether a switch is under way, or the flags ask for one and nothing is in its way.
    pub(crate) fn is_switch_due(&self) -> bool {
        self.is_switching()
            || self.obstacle().is_none()
            || self.is_awaited()
                && self.missing_to_start() == 0
                && self.start_waits_for().is_empty()
    }

    /// Whether this node holds requests because its flag asks for strong mode.
    pub(crate) fn flag_awaits_strong(&self) -> bool {
        self.flag() == Some(Mode::Strong)
            && self.flag_change() != FlagChange::Settled
            && !self.has_log()
    }

    /// Whether [`Self::follow_flag`] has work to do.
    pub(crate) fn is_flag_pending(&self) -> bool {
        self.flag().is_some_and(|flag| self.has_changed_to(flag))
    }

    /// Publishes or ends this node's request, and asks for the switch when it is this node's turn.
    pub(crate) fn follow_flag(&mut self, now: Time, output: &mut Output) {
        if self.launched().is_none() || self.state.is_resyncing || self.roster.is_leaving() {
            return;
        }
        let change = match (self.flag_change(), self.flag()) {
            (FlagChange::Changed, Some(to)) if self.knows_mode() => match to == self.other_mode() {
                true => FlagChange::Requested(ModeRequest {
                    id: self.state.rng.u64(..),
                    to,
                    after: self.last_strong_epoch(),
                }),
                false => FlagChange::Settled,
            },
            (FlagChange::Requested(request), _) if !self.is_open_request(&request) => {
                self.strong.switch.wishes.forget_start();
                FlagChange::Settled
            }
            // A node that began strong mode on its own has no predecessor.
            (FlagChange::Unknown, _)
                if self.has_group() && self.roster.members().next().is_none() =>
            {
                FlagChange::Settled
            }
            (change, _) => change,
        };
        self.update_flag(output, |stored| stored.change = change);
        let published = self.roster.declaration(self.state.config.node);
        let is_enrolled =
            self.roster.active(self.state.config.node) == Some(self.state.config.origin);
        if is_enrolled && published != self.declaration().as_ref() {
            self.enroll_self(now, output);
        }
        self.log_flag_advice();
        let first =
            self.requesters().into_iter().find(|node| self.gossip.is_linked(&self.state, *node));
        if first == Some(self.state.config.node) && self.obstacle().is_none() {
            self.try_switch(now, self.other_mode());
        }
    }

    /// Cancels all open requests, because the operator confirmed the current mode.
    pub(crate) fn cancel_requests(&mut self, now: Time, output: &mut Output) {
        let actives = self.roster.actives().filter_map(|(node, _)| self.roster.declaration(node));
        let cancelled = actives.filter_map(|it| it.request).filter(|it| self.is_current(it));
        let cancelled = cancelled.map(|request| request.id).collect();
        self.update_flag(output, |stored| {
            (stored.change, stored.cancelled) = (FlagChange::Settled, cancelled)
        });
        self.strong.log.poll_now(now);
    }

    /// Remembers across restarts that the cluster is not to start in strong mode.
    pub(crate) fn decline_strong_start(&mut self, output: &mut Output) {
        self.strong.switch.starting.is_declined = true;
        self.update_flag(output, |stored| stored.declined = true);
    }

    fn flag(&self) -> Option<Mode> {
        self.launched()?.flag
    }

    fn flag_change(&self) -> FlagChange {
        self.strong.standing.flag.as_ref().map_or(FlagChange::Settled, |stored| stored.change)
    }

    fn has_changed_to(&self, mode: Mode) -> bool {
        self.flag() == Some(mode)
            && matches!(self.flag_change(), FlagChange::Changed | FlagChange::Requested(_))
    }

    /// A start without the flag suspends the request.
    fn own_request(&self) -> Option<ModeRequest> {
        match self.flag_change() {
            FlagChange::Requested(request) if self.flag().is_some() => Some(request),
            _ => None,
        }
    }

    fn other_mode(&self) -> Mode {
        if self.has_log() { Mode::Eventual } else { Mode::Strong }
    }

    /// The last epoch in which strong mode began.
    pub(crate) fn last_strong_epoch(&self) -> Option<Epoch> {
        self.strong.ledger().opened.as_ref().map(|opened| opened.epoch)
    }

    /// Whether the mode known here is the cluster's, rather than that from before the restart.
    fn knows_mode(&self) -> bool {
        let members = self.members_without(&[]);
        let linked = members.iter().filter(|node| self.is_open_to(**node)).count();
        match members.len() {
            1 => self.has_group() || self.strong.switch.starting.is_declined,
            all => self.has_joined() && 2 * linked > all,
        }
    }

    fn is_current(&self, request: &ModeRequest) -> bool {
        request.to == self.other_mode() && request.after == self.last_strong_epoch()
    }

    fn is_open_request(&self, request: &ModeRequest) -> bool {
        let mut declarations = self.roster.declarations();
        self.is_current(request) && !declarations.any(|it| it.cancelled.contains(&request.id))
    }

    /// The active members with an open request, by id.
    fn requesters(&self) -> Vec<NodeId> {
        let request = |node: NodeId| match node == self.state.config.node {
            true => self.own_request(),
            false => self.roster.declaration(node)?.request,
        };
        let mut members = self.members_without(&[]);
        members.retain(|node| request(*node).is_some_and(|request| self.is_open_request(&request)));
        members
    }

    fn obstacle(&self) -> Option<Obstacle> {
        let mut members = self.members_without(&[]);
        let missing = (members.len() / 2 + 1).saturating_sub(self.requesters().len());
        members.retain(|node| !self.is_open_to(*node));
        if !self.knows_mode() {
            Some(Obstacle::Contact)
        } else if missing > 0 {
            Some(Obstacle::Restarts(missing))
        } else if !self.has_log() && !members.is_empty() {
            Some(Obstacle::Members(members))
        } else {
            (self.has_group() && !self.has_quorum()).then_some(Obstacle::Quorum)
        }
    }

    fn log_flag_advice(&mut self) {
        let holds = if self.flag_awaits_strong() { "holding client requests and " } else { "" };
        let waits = self.flag_waits_for().filter(|_| self.is_flag_pending() && !self.is_awaited());
        let advice =
            waits.map(|what| format!("{holds}waiting for {what}")).or_else(|| self.flag_warning());
        if let Some(advice) = advice.filter(|advice| *advice != self.strong.switch.starting.advice)
        {
            self.strong.switch.starting.advice.clone_from(&advice);
            self.state.notify(Notice::Warning(advice));
        }
    }

    fn update_flag(&mut self, output: &mut Output, update: impl FnOnce(&mut StoredFlag)) {
        if let Some(mut stored) = self.strong.standing.flag.clone() {
            update(&mut stored);
            self.record_flag(stored, output);
        }
    }

    fn record_flag(&mut self, stored: StoredFlag, output: &mut Output) {
        if self.strong.standing.flag.as_ref() != Some(&stored) {
            self.strong.standing.flag = Some(stored);
            self.record_standing(output);
            output.append.urgent = true;
        }
    }
}
