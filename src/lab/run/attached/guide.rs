//! Tells the person at the cable which machines are away, and when to bring them back.
//!
//! The guide knows only whom the *coordinator* hears. If that is none of several peers, the coordinator itself counts as
//! cut off. Peers are numbers, as in the `Session`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::session::COORDINATOR;
use crate::lab::format::listed;

/// The peers that one cable takes away go missing at different polls. So a loss is announced once it has stopped growing.
const SETTLING_TIME: Duration = Duration::from_millis(300);

/// The time from the announcement of a loss to the request to end it. A loss takes 1.5 s to notice, so it lasts about 5 s.
const HOLD_TIME: Duration = Duration::from_secs(3);

const REMINDER_INTERVAL: Duration = Duration::from_secs(15);

/// The time that the user is given to bring a machine back. The run waits a little longer (`OUTAGE_MAX`).
const RETURN_TIME_MAX: Duration = Duration::from_secs(60);

/// What the user has to do in a run.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Duty {
    Nothing,
    /// Unplug machines, and plug them in again.
    Cut,
    /// Unplug or stop one machine, and bring it back.
    Failure,
}

/// The peers that are not well at one poll.
#[derive(Default)]
pub(super) struct Missing {
    /// Those without a working link to the coordinator.
    pub(super) unlinked: BTreeSet<usize>,
    /// Those of `unlinked` from which no packet arrives. The others are plugged in, and wait for a dial.
    pub(super) unheard: BTreeSet<usize>,
    /// Those that are `unlinked`, or have not caught up since.
    pub(super) behind: BTreeSet<usize>,
}

/// The guide of one run.
pub(super) struct Guide {
    duty: Duty,
    names: Vec<String>,
    /// How many peers besides the coordinator take part.
    other_count: usize,
    /// The unlinked peers at the last poll, and when one was last added.
    unlinked: (BTreeSet<usize>, Instant),
    /// The peers whose loss was announced, and whose return was not.
    announced: BTreeSet<usize>,
    /// Whether they were announced as the loss of the coordinator.
    is_coordinator_cut_off: bool,
    /// When the latest loss was announced.
    announced_at: Option<Instant>,
    /// When the next request to the user is due.
    request_at: Instant,
    has_requested_return: bool,
}

impl Duty {
    /// Returns the request to cause an outage. The `coordinator` must stay reachable for this process, and so may be
    /// unplugged only if it `is_local`. `first_cut` names the machines that were away in the comparison's first run.
    pub(super) fn request(self, coordinator: &str, is_local: bool, first_cut: &str) -> String {
        let action = match (self, is_local) {
            (Self::Cut, _) if !first_cut.is_empty() => {
                format!("unplug {first_cut} again, as in the first run")
            }
            (Self::Cut, true) => "unplug one or more machines".to_owned(),
            (Self::Cut, false) => {
                format!("unplug one or more machines other than {coordinator} and this one")
            }
            (_, true) => format!("unplug one machine, or stop one other than {coordinator}"),
            (_, false) => format!("unplug or stop one machine other than {coordinator}"),
        };
        format!("Now {action}, and wait for the next step.")
    }
}

impl Guide {
    pub(super) fn new(duty: Duty, names: Vec<String>, other_count: usize, now: Instant) -> Self {
        Self {
            duty,
            names,
            other_count,
            unlinked: (BTreeSet::new(), now),
            announced: BTreeSet::new(),
            is_coordinator_cut_off: false,
            announced_at: None,
            request_at: now + 2 * REMINDER_INTERVAL,
            has_requested_return: false,
        }
    }

    /// Takes the result of a poll, and returns the sentences that are due.
    pub(super) fn observe(&mut self, missing: &Missing, now: Instant) -> Vec<String> {
        let mut sentences = self.announce_returns(&missing.behind);
        sentences.extend(self.announce_losses(&missing.unlinked, now));
        if self.duty != Duty::Nothing && now >= self.request_at {
            sentences.extend(self.request(&missing.unheard, now));
        }
        sentences
    }

    fn is_everybody(&self, peers: &BTreeSet<usize>) -> bool {
        self.other_count > 1 && peers.len() == self.other_count
    }

    fn announce_losses(&mut self, unlinked: &BTreeSet<usize>, now: Instant) -> Vec<String> {
        let (known, grown_at) = &self.unlinked;
        let grown_at = if unlinked.is_subset(known) { *grown_at } else { now };
        self.unlinked = (unlinked.clone(), grown_at);
        let lost = unlinked - &self.announced;
        if lost.is_empty() || now < grown_at + SETTLING_TIME {
            return Vec::new();
        }
        self.announced.extend(&lost);
        (self.announced_at, self.request_at) = (Some(now), now + HOLD_TIME);
        self.has_requested_return = false;
        self.is_coordinator_cut_off = self.is_everybody(unlinked);
        if self.is_coordinator_cut_off {
            return vec![format!("{} is cut off from all others.", self.names[COORDINATOR])];
        }
        lost.iter().map(|peer| format!("{} has dropped out.", self.names[*peer])).collect()
    }

    fn announce_returns(&mut self, behind: &BTreeSet<usize>) -> Vec<String> {
        let mut returned = &self.announced - behind;
        self.announced.retain(|peer| behind.contains(peer));
        if self.is_coordinator_cut_off {
            self.is_coordinator_cut_off = !self.announced.is_empty();
            returned = BTreeSet::from_iter(self.announced.is_empty().then_some(COORDINATOR));
        }
        returned
            .iter()
            .map(|it| format!("{} is back, and has caught up.", self.names[*it]))
            .collect()
    }

    fn request(&mut self, unheard: &BTreeSet<usize>, now: Instant) -> Option<String> {
        self.request_at = now + REMINDER_INTERVAL;
        let Some(announced_at) = self.announced_at else {
            return Some("Still waiting for a machine to drop out.".to_owned());
        };
        let names = listed(unheard.iter().map(|peer| self.names[*peer].clone()), "and");
        let action = match self.duty {
            _ if unheard.is_empty() => return None,
            // The coordinator cannot tell whether its own cable is out, or all the others.
            Duty::Cut if unheard.len() == self.other_count => {
                "plug every cable in again".to_owned()
            }
            _ if self.is_everybody(unheard) => format!("bring {} back", self.names[COORDINATOR]),
            Duty::Cut => format!("plug {names} in again"),
            _ => format!("bring {names} back"),
        };
        if !std::mem::replace(&mut self.has_requested_return, true) {
            return Some(format!("Now {action}."));
        }
        let left = RETURN_TIME_MAX.checked_sub(now - announced_at)?;
        Some(format!("Still waiting: {action} within {} s.", left.as_secs()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls ten times a second for 70 s. Each of bob and cyd is unheard in a period, in tenths of a second, has its link
    /// 1 s later, and has caught up after another. Returns the sentences with their times.
    fn transcript(duty: Duty, periods: [std::ops::Range<u32>; 2]) -> Vec<String> {
        let (start, names) = (Instant::now(), ["ada", "bob", "cyd"].map(str::to_owned));
        let mut guide = Guide::new(duty, names.into(), 2, start);
        let sentences = (0..700).flat_map(|tick| {
            let [unheard, unlinked, behind] = [0, 10, 20].map(|longer| {
                let peers = (1..).zip(&periods).filter(|(_, it)| !it.is_empty());
                let peers = peers.filter(|(_, it)| (it.start..it.end + longer).contains(&tick));
                peers.map(|(peer, _)| peer).collect()
            });
            let now = start + tick * Duration::from_millis(100);
            let due = guide.observe(&Missing { unlinked, unheard, behind }, now);
            due.into_iter().map(move |sentence| format!("{tick} {sentence}"))
        });
        sentences.collect()
    }

    #[test]
    fn the_user_is_asked_to_plug_in_and_reminded_until_packets_arrive() {
        assert_eq!(
            transcript(Duty::Cut, [0..0, 310..640]),
            [
                "300 Still waiting for a machine to drop out.",
                "313 cyd has dropped out.",
                "343 Now plug cyd in again.",
                "493 Still waiting: plug cyd in again within 42 s.",
                "660 cyd is back, and has caught up.",
            ]
        );
    }

    #[test]
    fn no_cable_is_named_if_all_the_others_may_be_out() {
        assert_eq!(transcript(Duty::Cut, [10..60, 12..70])[1], "45 Now plug every cable in again.");
    }

    #[test]
    fn the_loss_of_all_peers_at_different_polls_is_the_coordinator_s() {
        assert_eq!(
            transcript(Duty::Failure, [10..60, 12..70]),
            [
                "15 ada is cut off from all others.",
                "45 Now bring ada back.",
                "90 ada is back, and has caught up.",
            ]
        );
    }

    #[test]
    fn a_user_without_a_duty_is_asked_for_nothing() {
        assert_eq!(transcript(Duty::Nothing, [400..999, 0..0]), ["403 bob has dropped out."]);
    }
}
