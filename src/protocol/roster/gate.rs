//! The gate: who is let in, and who gives way.
//!
//! When a link comes up, both sides greet: each says which life it lives, what it holds, and how the
//! other stands with it. From a peer only what it sends *after* it was told that it is cleared is
//! worth anything; until then it sends nothing, and nothing is taken. A peer is cleared when
//! - its life is not over: it has not been retired, and no later one is known;
//! - it holds all up to where tombstones were collected here (the *horizon*), or begins anew;
//! - its entry, with its present origin, is in the roster.
//!
//! So a node gives writes only to members, and whoever gets any is known to whoever gave them. A
//! node that fills itself anew gives nothing, and gets everything.
//!
//! What a message says counts only under the sender's present origin. A late message of an earlier
//! life is passed over.
//!
//! # Who gives way
//! Of two nodes of which neither holds up to the other's horizon (both sides of a partition have
//! retired the other), one has to begin anew: the one whose roster has fewer active members, or at
//! a tie the one with the higher first id. Members of one side agree on both, so that all give way
//! in the same direction. Where even these are equal, because one of the two has begun anew beside a
//! node that knew nothing, the one gives way that has collected less.

use super::super::boundary::{Lane, Output};
use super::super::cell::Write;
use super::super::config::Strategy;
use super::super::digest::Digest;
use super::super::event::{Distrust, Misdeed};
use super::super::id::{NodeId, Origin};
use super::super::message::Message;
use super::super::shard::Shard;
use super::super::stamp::{Epoch, Stamp};
use super::super::strong::Posture;
use super::super::time::Time;
use super::{Greet, INCARNATION_MAX, ROSTER_KEY, Standing};

/// How many peers that are not cleared are asked to greet in one interval: as many as a push goes to.
const UNCLEARED_ASKED_MAX: usize = 16;

/// How often the pause between two such questions to one peer is doubled: to about a minute, if
/// rounds come every second.
const ASK_DOUBLINGS_MAX: u32 = 6;

/// How often an entry is written anew for a peer whose counter is equal to its own: it may have lost to another's,
/// and the next one as well if somebody retires this node meanwhile. A peer without room knows none of them.
const EVEN_MAX: u8 = 4;

impl Shard {
    /// Meets a peer with which a link has come up.
    pub(in crate::protocol) fn meet(&mut self, now: Time, peer: NodeId, output: &mut Output) {
        self.roster.away.remove(&peer);
        if self.roster.own.is_none()
            && self.roster.active(self.config.node) != Some(self.config.origin)
        {
            self.enroll_self(now, output);
        }
        self.greet(now, peer, true, output);
    }

    /// Greets everybody, and wants to be greeted.
    pub(in crate::protocol) fn greet_all(&mut self, now: Time, output: &mut Output) {
        let peers: Vec<_> = self.peers.ids().collect();
        peers.into_iter().for_each(|peer| self.greet(now, peer, true, output));
    }

    /// Greets a peer.
    pub(in crate::protocol) fn greet(
        &mut self,
        now: Time,
        peer: NodeId,
        asks: bool,
        output: &mut Output,
    ) {
        let life = self.roster.lives.get(&peer);
        let origin = life.and_then(|life| life.origin);
        let yours = life.map_or(0, |life| life.incarnation.max(life.over));
        let rank = self.rank();
        let filling = self.fill.is_some();
        let Some(link) = self.peers.live_mut(peer) else { return };
        let you = origin.map(|origin| (origin, link.standing));
        link.told = you.map(|(origin, standing)| (origin, standing, filling));
        if asks {
            (link.asked, link.asked_in_vain) = (Some(now), link.asked_in_vain.saturating_add(1));
        }
        self.roster.greetings += 1;
        let knows = self.knows(peer);
        let direct = self.posture() == Posture::Direct;
        let entry = self.roster.own.and_then(|dot| Some((dot, self.store.cell(dot)?)));
        let entry = entry.map(|(dot, (stamp, cell))| Write::new(stamp, dot.seq, vec![cell]));
        let greet = Greet {
            number: self.roster.greetings,
            incarnation: self.config.incarnation,
            digest: Digest(self.vector.to_send()),
            lamport: self.lamport,
            filling,
            rank,
            entry,
            you,
            yours,
            knows,
            direct,
            start: self.start(),
            asks,
        };
        self.sender().send(peer, Lane::Push, Message::Greet(Box::new(greet)), output);
    }

    /// Asks a peer to greet, unless that has just been done.
    pub(in crate::protocol) fn ask_greeting(
        &mut self,
        now: Time,
        peer: NodeId,
        output: &mut Output,
    ) {
        let Some(link) = self.peers.live(peer) else { return };
        if link.asked.is_none_or(|asked| now.since(asked) >= self.config.interval) {
            self.greet(now, peer, true, output);
        }
    }

    /// Asks some peers that are not cleared both ways to greet: a greeting was lost.
    pub(in crate::protocol) fn ask_uncleared(&mut self, now: Time, output: &mut Output) {
        let interval = self.config.interval;
        let due = |peer: &NodeId| {
            self.peers.live(*peer).is_some_and(|link| {
                let pause = interval * (1 << link.asked_in_vain.min(ASK_DOUBLINGS_MAX));
                !(link.takes && link.gives) && link.asked.is_none_or(|at| now.since(at) >= pause)
            })
        };
        let mut peers: Vec<_> = self.peers.ids().filter(due).collect();
        peers.sort_by_key(|peer| self.peers.live(*peer).and_then(|link| link.asked));
        peers.truncate(UNCLEARED_ASKED_MAX);
        peers.into_iter().for_each(|peer| self.greet(now, peer, true, output));
    }

    /// Takes no notice of a message that does not count.
    pub(in crate::protocol) fn pass_over(
        &mut self,
        now: Time,
        peer: NodeId,
        origin: Origin,
        output: &mut Output,
    ) {
        self.counters.messages_gated += 1;
        let late = self.roster.lives.get(&peer).is_some_and(|life| life.origin.is_some())
            && !self.roster.is_life(peer, origin);
        let cleared = self.peers.live(peer).is_some_and(|link| link.takes && link.gives);
        if !late && !cleared {
            self.ask_greeting(now, peer, output);
        }
    }

    pub(in crate::protocol) fn receive_greet(
        &mut self,
        now: Time,
        peer: NodeId,
        (origin, epoch): (Origin, Epoch),
        mut greet: Greet,
        output: &mut Output,
    ) {
        if !self.config.roster || self.peers.live(peer).is_none() {
            return;
        }
        if !self.meet_generation(now, (peer, epoch), &greet, output) {
            self.close(peer, output);
            if greet.asks {
                self.greet(now, peer, false, output);
            }
            return;
        }
        if greet.yours > self.config.incarnation && greet.yours <= INCARNATION_MAX {
            // The directory is an old copy: nobody takes this life for the present one.
            self.renew(now, greet.yours, output);
            return;
        }
        let meets = match greet.knows.take() {
            Some(knows) => self.receive_knows(now, (peer, epoch), *knows, output),
            None => self.reach_epoch(epoch, output),
        };
        if !meets {
            return;
        }
        if greet.filling {
            // It will have other cells than those that were compared.
            self.repair.agrees(peer);
        }
        if greet.direct {
            self.config.hesitates = None;
        }
        self.hear_of_start(peer, greet.start, output);
        let Some(new_life) = self.roster.meet(peer, origin, &greet) else {
            self.counters.messages_gated += 1;
            if self.roster.is_older(peer, greet.incarnation) {
                self.ask_greeting(now, peer, output);
            }
            return;
        };
        let (theirs, ours) = (greet.lamport, self.lamport);
        if self.is_runaway(theirs) {
            return self.quarantine(peer, Misdeed::Runaway { theirs, ours }, output);
        }
        self.lamport = ours.max(theirs);
        if new_life {
            self.close(peer, output);
        }
        let Digest(held) = greet.digest;
        if self.judge_claim(&held).is_err() {
            return self.rebuild(now, Distrust::Amnesia, output);
        }
        let row = self.roster.rows.get(&peer).filter(|row| row.origin == origin);
        let covered = held.covers(&self.horizon) && row.is_none_or(|row| held.covers(&row.vector));
        #[cfg(test)]
        let covered = covered || self.is_careless(super::super::shard::Careless::OpensTheGate);
        let over = self.roster.is_over(peer, greet.incarnation);
        if !over && (covered || greet.filling) {
            self.take_entry(peer, origin, greet.entry, output);
        }
        self.read_clocks(now);
        let standing = match () {
            () if self.roster.is_over(peer, greet.incarnation) => Standing::Retired,
            () if !covered && !greet.filling => Standing::Behind,
            () if self.roster.active(peer) == Some(origin) => Standing::Active,
            () => Standing::Unknown,
        };
        if standing == Standing::Active && !greet.filling {
            self.backlog.observe(peer, &held, &self.vector);
        } else {
            self.backlog.forget(peer);
        }
        let mut answers = greet.asks;
        let said = greet.you.filter(|(you, _)| *you == self.config.origin).map(|(_, said)| said);
        match said {
            Some(Standing::Unknown) => {
                let own = self.roster.own.and_then(|dot| self.store.stamp(dot));
                // One of an earlier epoch loses to what others have written of this node since.
                let is_late = |stamp: Stamp| (stamp.epoch, stamp.lamport) < (self.epoch, theirs);
                // And so may one with the same counter as theirs.
                let is_even = own.is_some_and(|it| (it.epoch, it.lamport) == (self.epoch, theirs));
                let tries = is_even
                    && self.peers.live_mut(peer).is_some_and(|link| {
                        link.even = link.even.saturating_add(1);
                        link.even <= EVEN_MAX
                    });
                // Who leaves is unknown to all who have heard of it: to say it anew each time would leave gaps, as
                // they take nothing else, and nobody could confirm that they have all of it.
                let leaves = self.leaving && own.is_some();
                if !leaves && (own.is_none_or(is_late) || tries) {
                    self.enroll_self(now, output);
                    answers = true;
                }
            }
            Some(Standing::Retired) => {
                self.renew(now, 0, output);
                return;
            }
            Some(Standing::Behind)
                if self.fill.is_none()
                    && (held.covers(&self.horizon) || self.rank() < greet.rank) =>
            {
                self.rebuild(now, Distrust::Behind, output);
                if let Some(fill) = &mut self.fill {
                    fill.fenced(peer, greet.rank.collected);
                }
                return;
            }
            _ => {}
        }
        let filling = self.fill.is_some();
        let Some(link) = self.peers.live_mut(peer) else { return };
        (link.standing, link.filling) = (standing, greet.filling);
        (link.start, link.collected) = (greet.start, greet.rank.collected);
        let before = (link.takes, link.gives);
        let cleared = standing == Standing::Active;
        link.takes = cleared && !greet.filling;
        // What a node holds by its vector may be lost, if its records have a hole.
        link.gives = cleared && !filling && !self.doubted && said == Some(Standing::Active);
        let now_is = (link.takes, link.gives);
        if now_is == (true, true) || new_life {
            link.asked_in_vain = 0;
        }
        answers |= link.told != Some((origin, standing, filling));
        if before != now_is {
            self.pushes.reroute();
            let (takes, gives) = now_is;
            self.exchanges.drop_directions(peer, !takes, !gives);
        }
        if answers {
            self.greet(now, peer, false, output);
        }
        if self.doubted && cleared {
            return self.rebuild(now, Distrust::Asked, output);
        }
        if filling {
            self.seek_donor(now, output);
        } else if now_is == (true, true) && before != now_is {
            // If a round moves writes both ways, one of the two suffices.
            if self.config.strategy != Strategy::PushPull || self.config.node < peer {
                self.open_round(now, peer, output);
            }
        }
    }

    /// Takes a peer's own entry out of its greeting.
    fn take_entry(
        &mut self,
        peer: NodeId,
        origin: Origin,
        entry: Option<Write>,
        output: &mut Output,
    ) {
        let Some(entry) = entry else { return };
        let is_it = match &entry.cells[..] {
            [cell] => &*cell.key == ROSTER_KEY && cell.field.as_bytes() == peer.to_bytes(),
            _ => false,
        };
        if !is_it || entry.stamp.origin != origin || self.judge(&entry).is_err() {
            return;
        }
        self.lamport = self.lamport.max(entry.stamp.lamport);
        self.merge(entry, output);
    }

    /// Neither takes from a peer nor gives to it until it is cleared again.
    pub(super) fn close(&mut self, peer: NodeId, output: &mut Output) {
        self.give_up(|other, _| other == peer, output);
        self.exchanges.forget(peer);
        self.pushes.reroute();
        if let Some(link) = self.peers.live_mut(peer) {
            (link.takes, link.gives) = (false, false);
            (link.standing, link.reported) = (Standing::Unknown, None);
        }
    }

    /// Closes all links until they are cleared again.
    pub(in crate::protocol) fn close_all(&mut self, output: &mut Output) {
        let peers: Vec<_> = self.peers.ids().collect();
        peers.into_iter().for_each(|peer| self.close(peer, output));
    }
}
