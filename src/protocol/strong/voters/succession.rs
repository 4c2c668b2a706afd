//! What comes after a group whose only voter has lost what it knew.
//!
//! With fewer than three members one of them votes. If it comes back without its records, or has to begin
//! anew, nobody could give it another seat: a majority of the voters is that very one. But it knows that it
//! was the only one, so no log can go on without it, and it never speaks under its number again. It founds
//! another group, which *succeeds* the old one.
//!
//! 1. Once every active member can be reached it asks them to write nothing more by themselves and to say what
//!    they hold, as a switch of the mode does. Who knows of other voters, or of a later epoch, says that instead
//!    of consenting.
//! 2. Once all have answered it fetches what it lacks. What all hold together is the base.
//! 3. It begins a later epoch of the same mode under a new charter, which names the groups that it succeeds.
//!    The others take it over as soon as they hear of it.
//!
//! What must stay true:
//! - all active members have been asked, also those that the others have heard of by then; who cannot be
//!   reached holds it up until it is retired;
//! - who knows of another voter does not take the new group over. If all that could be asked were as much out
//!   of date as the founder, there are two clusters, which stay apart and say so;
//! - no stamp and no dot of the old group is used again: the epoch of the new log is beyond any that the old
//!   group can have begun, and its origin follows from the new charter;
//! - what the voter alone had and has not lost is not lost by this: it is there again when it has filled itself;
//! - it asks only once it has forgotten durably that it was the voter.
//!
//! What nobody holds any more is lost: one voter survives no failure of its disk.

use std::collections::BTreeMap;

use super::Voters;
use super::founding::fresh_voter;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::digest::Digest;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::{Epoch, Lamport};
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::strong::LOOK_INTERVAL;
use crate::protocol::strong::context::{Answers, Context, Effect, View, join, note_answer};
use crate::protocol::wire::ledger::{Charter, Ledger, Opened, log_origin};
use crate::protocol::wire::word::{Proposal, StrongEvent, Word};

/// The most groups that a charter names as those before it: a greeting has them all. Who has been away for
/// longer is sent away as a stranger.
const SUCCEEDED_MAX: usize = 64;

/// A succession that is under way here.
#[derive(Debug)]
pub(super) struct Succession {
    proposal: Proposal,
    answers: Answers,
    asked: Option<Time>,
}

impl Succession {
    /// Who has not answered yet.
    fn waits_for(&self) -> Vec<NodeId> {
        let members = self.proposal.members.iter().copied();
        members.filter(|node| !self.answers.contains_key(node)).collect()
    }
}

/// The number of a log that comes after all that a group can have begun of which a member knows this epoch:
/// the next epoch may have begun where only the voter that was lost knew of it.
fn log_after(epoch: Epoch) -> Option<Epoch> {
    epoch.0.checked_add(2).map(|later| Epoch(later | 1))
}

/// The epoch with which a group begins whose log has this number.
fn begins_at(log: Epoch, mode: Mode) -> Option<Epoch> {
    match mode {
        Mode::Strong => Some(log),
        // As if strong mode had begun and ended: what members held by then is the base.
        Mode::Eventual => log.0.checked_add(1).map(Epoch),
    }
}

impl Voters {
    /// For whom a member waits that is bereft.
    pub(super) fn bereft_waits_for(&self, view: View<'_>) -> Vec<NodeId> {
        match &self.succession {
            Some(succession) => succession.waits_for(),
            None if view.is_bereft() => {
                let members = view.members_without(&[]);
                members.into_iter().filter(|node| !view.is_open_to(*node)).collect()
            }
            None => Vec::new(),
        }
    }

    /// Goes on with a succession, or begins one.
    pub(crate) fn look_at_succession(&mut self, cx: &mut Context<'_>) {
        if !cx.view().is_bereft() || cx.roster.is_leaving() {
            self.succession = None;
            self.lacking.clear();
            return;
        }
        let members = cx.view().members_without(&[]);
        let must_fill = cx.state.is_resyncing() || cx.state.is_doubted() && members.len() > 1;
        if must_fill || cx.standing.left_out {
            self.succession = None;
            return self.tell_lacking(cx);
        }
        if !self.proposes_to(cx.view(), &members) && !self.propose_succession(cx, members) {
            return self.tell_lacking(cx);
        }
        let Some(succession) = &mut self.succession else { return };
        let is_due = succession.asked.is_none_or(|at| cx.now.since(at) >= LOOK_INTERVAL);
        let have_all_answered = succession.waits_for().is_empty();
        if have_all_answered {
            let (base, lamport) = join(&succession.answers);
            if cx.state.has_all(&base) {
                return self.succeed(cx, lamport);
            }
        }
        if !is_due {
            return;
        }
        succession.asked = Some(cx.now);
        // Also those that have answered: one may have lost since what it held then.
        let proposal = succession.proposal.clone();
        let own = cx.state.config().node;
        for node in proposal.members.iter().filter(|node| **node != own) {
            // Durably: who is asked must not hear of the old voter again.
            cx.then(Effect::SayDurably(*node, Word::Succeed(proposal.clone())));
        }
        if have_all_answered {
            cx.then(Effect::Fetch(proposal.members));
        }
    }

    /// Says for whom it waits, once.
    fn tell_lacking(&mut self, cx: &mut Context<'_>) {
        let nodes = self.bereft_waits_for(cx.view());
        if self.lacking != nodes {
            self.lacking.clone_from(&nodes);
            if !nodes.is_empty() {
                cx.output.tell_strong(StrongEvent::Bereft { nodes });
            }
        }
    }

    /// Whether the succession that is under way is what these members should be asked for.
    fn proposes_to(&self, view: View<'_>, members: &[NodeId]) -> bool {
        let ledger = &view.standing.ledger;
        self.succession.as_ref().is_some_and(|succession| {
            let Proposal { after, members: asked, .. } = &succession.proposal;
            *after == (ledger.epoch, ledger.slot) && asked == members
        })
    }

    /// Begins a succession, if all members can be reached: who is asked makes no more writes until it has
    /// ended. Says whether it did.
    fn propose_succession(&mut self, cx: &mut Context<'_>, members: Vec<NodeId>) -> bool {
        self.succession = None;
        let ledger = &cx.standing.ledger;
        let (after, mode) = ((ledger.epoch, ledger.slot), ledger.mode());
        let epoch = log_after(ledger.epoch).and_then(|log| begins_at(log, mode));
        let (Some(charter), Some(epoch)) = (&cx.standing.charter, epoch) else {
            return false;
        };
        let group = charter.id;
        if !members.iter().all(|node| cx.view().is_open_to(*node)) {
            return false;
        }
        if cx.standing.voter.is_some() {
            cx.forget_voter(StrongEvent::Unseated);
        }
        cx.be_fenced(epoch, &members);
        let proposal = Proposal { number: cx.state.rng().u64(..), group, after, epoch, members };
        let answers =
            [(cx.state.config().node, (VersionVector::default(), cx.state.lamport()))].into();
        self.succession = Some(Succession { proposal, answers, asked: None });
        true
    }

    /// Begins the new group: all active members write nothing by themselves, and what they hold is here.
    fn succeed(&mut self, cx: &mut Context<'_>, lamport: Lamport) {
        let Some(Succession { proposal: Proposal { epoch, .. }, .. }) = self.succession.take()
        else {
            return;
        };
        let Some(log) = log_after(cx.standing.ledger.epoch) else { return };
        cx.state.reach(lamport);
        begin_log_alone(cx, log, epoch);
    }

    /// A member consents, and tells what it holds. Returns whether that was asked for.
    pub(crate) fn receive_consent(
        &mut self,
        peer: NodeId,
        number: u64,
        held: VersionVector,
        lamport: Lamport,
    ) -> bool {
        let Some(Succession { proposal, answers, .. }) = &mut self.succession else { return false };
        let was_asked = proposal.number == number && proposal.members.contains(&peer);
        if was_asked {
            note_answer(answers, peer, held, lamport);
        }
        was_asked
    }
}

/// Enters `epoch` as the only voter of a new group. Its log has the epoch `log` and starts from
/// what this node holds.
fn begin_log_alone(cx: &mut Context<'_>, log: Epoch, epoch: Epoch) {
    let old = std::mem::take(&mut cx.standing.ledger);
    let before = cx.standing.charter.take();
    let wanted = before.as_ref().map_or(old.wanted, |before| before.wanted);
    let mut id = [0; 16];
    cx.state.rng().fill(&mut id);
    let voter = fresh_voter(cx, &old.seats);
    let voters: BTreeMap<_, _> = [(voter, cx.state.config().node)].into();
    let mut succeeds = before.map_or_else(Vec::new, |it| [it.succeeds, vec![it.id]].concat());
    succeeds.drain(..succeeds.len().saturating_sub(SUCCEEDED_MAX));
    let origin = log_origin(&id, log);
    let base = Digest(cx.state.vector().clone());
    let opened = Opened { epoch: log, base, lamport: cx.state.lamport(), origin, count: 0 };
    let standing = &mut *cx.standing;
    standing.ledger = Ledger {
        epoch,
        opened: Some(opened),
        seats: voters.clone(),
        wanted: old.wanted,
        wall: old.wall,
        replaced: old.replaced,
        ..Ledger::default()
    };
    standing.charter = Some(Charter { id, voters, wanted, succeeds });
    (standing.voter, standing.seated, standing.following) = (Some(voter), true, true);
    standing.guests.clear();
    cx.record_standing();
    cx.output.append.urgent = true;
    cx.output.tell_strong(StrongEvent::Succeeded { epoch });
    cx.then(Effect::EnterEpoch);
    cx.log.poll_now(cx.now);
}

/// A member that was the only voter asks for consent.
pub(crate) fn receive_succeed(cx: &mut Context<'_>, peer: NodeId, proposal: Proposal) {
    let standing = &*cx.standing;
    let ledger = &standing.ledger;
    let takes_part = |node: NodeId| proposal.members.contains(&node);
    let cannot_tell = cx.state.is_resyncing() || cx.state.is_doubted() || standing.left_out;
    if !takes_part(cx.state.config().node) || !takes_part(peer) || cannot_tell {
        return;
    }
    let is_ours = standing.charter.as_ref().is_some_and(|ours| ours.id == proposal.group);
    let knows_more = (ledger.epoch, ledger.slot) > proposal.after
        || !ledger.seats.values().all(|node| *node == peer);
    // It has just been seated, and may hold what was decided with its consent.
    let votes = cx.log.group().is_some_and(|it| it.members().contains(&it.voter()));
    if !is_ours || knows_more || votes || proposal.epoch <= ledger.epoch {
        return cx.then(Effect::AskGreeting(peer));
    }
    if standing.voter.is_some() {
        cx.forget_voter(StrongEvent::Unseated);
    }
    cx.be_fenced(proposal.epoch, &proposal.members);
    let (number, held, lamport) =
        (proposal.number, Digest(cx.state.vector().clone()), cx.state.lamport());
    cx.then(Effect::SayDurably(peer, Word::Consent { number, held, lamport }));
}

/// Whether a group that comes after this member's own may be taken over: its founder was the only voter
/// by all that is known here, so nobody can have gone on without it.
pub(super) fn is_succeeded_by(view: View<'_>, charter: &Charter, epoch: Epoch) -> bool {
    let ours = &view.standing.charter;
    let founder = charter.voters.values().next();
    ours.as_ref().is_some_and(|ours| charter.succeeds.contains(&ours.id))
        && view.standing.ledger.seats.values().all(|node| Some(node) == founder)
        && epoch > view.state.epoch()
}

/// The fence of a succession ends with it, if another member's ledger shows that there are other voters.
pub(super) fn lift_fence(cx: &mut Context<'_>, theirs: &Ledger) {
    let standing = &mut *cx.standing;
    let next = standing.ledger.epoch.0.saturating_add(1);
    let founders: Vec<_> = standing.ledger.seats.values().copied().collect();
    if standing.fenced.0 > next && !theirs.seats.values().all(|node| founders.contains(node)) {
        standing.fenced = Epoch(0);
        standing.fenced_with.clear();
    }
}

/// Ends a recovery: starts the log of the new generation, with this node as the only voter.
pub(crate) fn begin_recovered_log(cx: &mut Context<'_>, mode: Mode) {
    let log = Epoch(cx.state.epoch().0 | 1);
    let epoch = Epoch(log.0.saturating_add(u32::from(mode == Mode::Eventual)));
    let ledger = &mut cx.standing.ledger;
    ledger.wall = ledger.wall.max(cx.state.store().bound());
    begin_log_alone(cx, log, epoch);
}
