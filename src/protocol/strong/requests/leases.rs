//! Delays the reply to a write that has set a relative TTL, until the voters' clocks confirm the TTL's *start*, the
//! time from which it counts.
//!
//! The voter that proposes an entry chooses the start from *readings*: the times that the voters' clocks showed when it
//! last asked them. Suppose that its machine has since been paused for 3 s, with its clocks stopped. The start is then
//! 3 s too early, so a lock with a TTL of 10 s would expire after 7 s, while its holder still relies on it.
//!
//! The proposer therefore asks for new readings when it proposes the entry, and normally has them by the time that it
//! applies it. If they are further past the start than the elapsed time on its own clock explains, it had been paused.
//! The write has then taken effect with too short a TTL, and its client gets `UNKNOWN`.
//!
//! A *call*, a request as encoded for the log, may get into the log twice, for example through two voters. Only the
//! first copy sets the TTL, and the *repeat* gets its cached outcome, with the start that the first proposer chose.
//! That start is checked against the time at which the client's node received the request.

use std::collections::VecDeque;

use super::{REQUEST_TIMEOUT, ROUND_TRIPS_MAX, RequestContext, Requester, Requests};
use crate::protocol::model::doubt;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::wire::outcome::{Outcome, Refusal};

/// A TTL start that needs confirmation, and the time at which this voter proposed the call's entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TtlStartCheck {
    pub(crate) start: WallTime,
    pub(crate) proposed_at: Time,
    /// Whether the call is a repeat, so that an earlier copy of it has set the TTL.
    pub(crate) is_repeat: bool,
}

/// The replies that wait, in the order of the log.
pub(super) type UnconfirmedReplies = VecDeque<UnconfirmedReply>;

/// An outcome that waits for its TTL start to be confirmed. Without a `ttl_check`, it only waits for the outcomes
/// before it.
#[derive(Debug)]
pub(super) struct UnconfirmedReply {
    requester: Requester,
    outcome: Outcome,
    ttl_check: Option<TtlStartCheck>,
    applied_at: Time,
}

impl Requests {
    /// Delivers the outcome of a call that was applied `now`, once any `ttl_check` has passed.
    pub(crate) fn answer_applied(
        &mut self,
        now: Time,
        requester: Requester,
        outcome: Outcome,
        ttl_check: Option<TtlStartCheck>,
    ) {
        // A reply that publishes pub/sub messages waits behind earlier unconfirmed replies, so that the messages keep
        // the order of the log.
        if ttl_check.is_some() || outcome.effects.is_some() && !self.unconfirmed_replies.is_empty()
        {
            self.unconfirmed_replies.push_back(UnconfirmedReply {
                requester,
                outcome,
                ttl_check,
                applied_at: now,
            });
        } else {
            self.answer(requester, outcome);
        }
    }

    /// Delivers the waiting replies in order: the outcome if the clocks confirm its TTL start, and `UNKNOWN` if they
    /// refute it or the deadline has passed. Stops at the first reply that needs more readings, and requests them.
    pub(crate) fn confirm_ttl_starts(&mut self, cx: &mut RequestContext<'_>) {
        let now = cx.state.now();
        let mut cached_voters_time: Option<((Time, Time), _)> = None;
        while let Some(reply) = self.unconfirmed_replies.pop_front() {
            let UnconfirmedReply { requester, ttl_check, applied_at, .. } = reply;
            let Some((ttl_check, arrived_at)) = ttl_check.zip(requester.arrived_at()) else {
                self.answer(requester, reply.outcome);
                continue;
            };
            // The calls of one entry share the readings, so compute the voters' time once per entry.
            let entry_times = (ttl_check.proposed_at, applied_at);
            cached_voters_time.take_if(|(cached_times, _)| *cached_times != entry_times);
            let (_, voters_time) = *cached_voters_time.get_or_insert_with(|| {
                (
                    entry_times,
                    cx.log.time.majority_time_for_check(
                        cx.state,
                        cx.peers,
                        cx.hard_state,
                        entry_times,
                    ),
                )
            });
            // The start is confirmed if the voters' time is at most an *age* after it. Unless the call is a repeat,
            // this voter chose the start when it proposed the entry, so the age counts from the proposal. Counting from
            // the request's arrival would add its time in the queue, and a pause of about that length would go
            // unnoticed.
            let is_confirmed = voters_time.is_some_and(|time| {
                if ttl_check.is_repeat {
                    time.confirms_repeat(ttl_check.start, now.since(arrived_at))
                } else {
                    time.confirms(ttl_check.start, now.since(ttl_check.proposed_at))
                }
            });
            if is_confirmed {
                self.answer(requester, reply.outcome);
                continue;
            }
            let deadline = doubt::deadline(arrived_at, applied_at)
                .unwrap_or(applied_at + REQUEST_TIMEOUT)
                + cx.peers.request_slack.times(ROUND_TRIPS_MAX, now);
            let may_get_more_readings = voters_time.is_none_or(|time| time.expects_more_readings);
            if may_get_more_readings && now < deadline {
                self.unconfirmed_replies.push_front(reply);
                return cx.log.repeat_reading_requests(
                    cx.state,
                    cx.peers,
                    cx.hard_state,
                    applied_at,
                    cx.output,
                );
            }
            self.answer(requester, Outcome::failed(Refusal::Unknown));
        }
    }
}
