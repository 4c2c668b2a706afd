//! The guided steps: scripted demonstrations on the real cluster. A step reports every write, and states its conclusion
//! only if its observations support it.
//!
//! A step asks the class with `predict`, and `announce`s each action before performing it. It ends with `conclude`,
//! which takes the indexes of the choices that came true.
//!
//! A *local* cluster runs all its peers in this process. On a LAN each peer is a laptop, and this process can neither
//! stop the others nor read from them across a *cut*, a network partition.

use std::time::{Duration, Instant};

use quorumor::Mode;
use quorumor::server::{Peer, PeerError, Presence};
use serde::{Deserialize, Serialize};

use super::guide::Line::{Action, Conclusion, Manual, Observation};
use super::script::{Script, error_sentence, format_duration, format_elapsed, quote_comment};
use super::{Error, control, lessons, store};

#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Step {
    Stale,
    Concurrent,
    Heal,
    Strong,
    Log,
    Primary,
    CatchUp,
    FlipFlop,
    Layouts,
    Determinism,
    Reset,
}

/// The steps with their titles, in the order of the lesson.
pub(super) const ALL: [(Step, &str); 11] = [
    (Step::Stale, "1. A stale read"),
    (Step::Concurrent, "2. Across a cut"),
    (Step::Heal, "3. Healing"),
    (Step::Strong, "4. Strong mode"),
    (Step::Log, "5. The log"),
    (Step::Primary, "6. Lose the primary"),
    (Step::CatchUp, "7. Catch up"),
    (Step::FlipFlop, "8. Flip-flop failures"),
    (Step::Layouts, "9. Split or copy?"),
    (Step::Determinism, "10. A random draw"),
    (Step::Reset, "Reset"),
];

/// A one-way delay long enough for viewers to follow a message.
const SLOW_DELAY: Duration = Duration::from_secs(1);

/// The one-way delay at which the two modes are timed.
const MODE_TIMING_DELAY: Duration = Duration::from_millis(100);

/// How many comments a stopped replica misses.
const MISSED_COMMENTS: usize = 3;

pub(super) async fn run(script: &Script, step: Step) -> Result<(), Error> {
    if let Some(instructions) = manual_instructions(script, step) {
        script.add_line(Manual(instructions.to_owned()));
        return Ok(());
    }
    match step {
        Step::Stale => stale_read(script).await,
        Step::Concurrent => write_across_cut(script).await,
        Step::Heal => heal_cut(script).await,
        Step::Strong => compare_strong_mode(script).await,
        Step::Log => trace_log_entry(script).await,
        Step::Primary => lose_primary(script).await,
        Step::CatchUp => catch_up(script).await,
        Step::FlipFlop => alternate_failures(script).await,
        Step::Layouts => lessons::layouts(script).await,
        Step::Determinism => lessons::determinism(script).await,
        Step::Reset => reset(script).await,
    }
}

/// Returns manual instructions if this process cannot carry out the step, as on a LAN of laptops.
fn manual_instructions(script: &Script, step: Step) -> Option<&'static str> {
    match step {
        _ if script.cluster().is_local() => None,
        Step::Layouts | Step::Determinism | Step::Reset => None,
        Step::Primary => Some(
            "This page cannot stop another laptop. Choose Strong and post a comment. Press Ctrl-C on \
             the laptop marked “primary”, then comment at another one: the majority keeps serving.",
        ),
        Step::CatchUp => Some(
            "This page cannot stop another laptop. Choose Strong, press Ctrl-C on one laptop and \
             post several comments. Run the same command there again and watch its column.",
        ),
        Step::FlipFlop => Some(
            "This page cannot stop another laptop. With three laptops in strong mode, stop the \
             first and comment. Stop the second, restart the first, and see which comment it shows.",
        ),
        _ if script.cluster().allows_faults() => None,
        _ => Some(
            "This step changes links. Restart the laptops with --allow-faults, or cut one off by \
             hand: turn off its network, comment on both sides, and turn it on again.",
        ),
    }
}

/// Shows a stale read: a replica behind a slow link answers before a new comment has reached it.
async fn stale_read(script: &Script) -> Result<(), Error> {
    script.prepare(Mode::Eventual).await?;
    let [a, b, _] = script.pick_three_peers()?;
    script.add_line(Action(format!(
        "Delay the links of {} by {}.",
        b.name,
        format_duration(SLOW_DELAY)
    )));
    // On a LAN the read itself travels over this laptop's link to `b`, which must stay fast. So delay only the link
    // between `a` and `b` there.
    let is_slow = |x, y| {
        if script.cluster().is_local() {
            [x, y].contains(&b.id)
        } else {
            [x, y].contains(&b.id) && [x, y].contains(&a.id)
        }
    };
    control::change_links(script.cluster(), is_slow, |fault| fault.latency = SLOW_DELAY).await?;
    let question =
        format!("You comment at {}, then read at {} at once. What do you get?", a.name, b.name);
    let prediction = script
        .predict(&question, &["The new comment", "What was there before", "An error"])
        .await?;
    script
        .announce(format!("Comment at {} and read at {}. Watch the push travel.", a.name, b.name))
        .await?;
    let text = format!("Breaking news no. {}", script.run_id);
    let written_at = Instant::now();
    let written = script.write_comment(&a, &text).await?;
    if script.read_matches(&b, &written).await? {
        let conclusion = "This time the comment arrived before the read. Run the step again, and \
                          keep its delay, to see a stale read.";
        script.conclude(prediction, &[0], conclusion);
        return Ok(());
    }
    let check_arrived =
        || async { script.read_comment(&b).await.ok()?.filter(|comment| comment.text == text) };
    script.wait_for("the comment to arrive", check_arrived).await?;
    script.add_line(Observation(format!(
        "{} has it {} after the write.",
        b.name,
        format_elapsed(written_at)
    )));
    let conclusion = format!(
        "That read was stale: {} replied to the writer before {} had the comment.",
        a.name, b.name
    );
    script.conclude(prediction, &[1], &conclusion);
    Ok(())
}

/// Shows that both sides of a cut accept comments in eventual mode, and then differ.
async fn write_across_cut(script: &Script) -> Result<(), Error> {
    script.prepare(Mode::Eventual).await?;
    let [a, _, c] = script.pick_three_peers()?;
    let question = format!("{} loses its links. What does it do with a new comment?", c.name);
    let prediction = script
        .predict(&question, &["It accepts it", "It refuses it", "It waits for the others"])
        .await?;
    script.announce(format!("Cut {} off from the others.", c.name)).await?;
    control::set_cut_off(script.cluster(), c.id, true).await?;
    if !script.cluster().is_local() {
        script.write_comment(&c, "Hello from behind the cut").await?;
        script.add_line(Manual(
            "This page cannot reach the other side now. Comment on another laptop, compare the two \
             sequence numbers, then run Healing."
                .to_owned(),
        ));
        return Ok(());
    }
    script.announce(format!("Comment twice at {}.", a.name)).await?;
    script.write_comment(&a, "Nice picture!").await?;
    let majority = script.write_comment(&a, "Where was it taken?").await?;
    script.announce(format!("Comment at {}, behind the cut.", c.name)).await?;
    let minority = script.write_comment(&c, "I wrote last. Will I win?").await?;
    script.require_read(&a, &majority).await?;
    script.require_read(&c, &minority).await?;
    let conclusion = format!(
        "Both sides stayed available, and now they differ: Lamport {} against Lamport {}.",
        majority.stamp.lamport.0, minority.stamp.lamport.0
    );
    script.conclude(prediction, &[0], &conclusion);
    Ok(())
}

/// Heals the cut, and explains which of the competing comments has won.
async fn heal_cut(script: &Script) -> Result<(), Error> {
    let cluster = script.cluster();
    if !cluster.links().await.iter().any(|link| link.fault.cut) {
        script.add_line(Action("No link is cut, so run step 2 first.".to_owned()));
        write_across_cut(script).await?;
        if !cluster.is_local() {
            return Ok(());
        }
    }
    let choices =
        ["The one written last", "The one with the higher number", "Each side keeps its own"];
    let prediction = script.predict("Which comment remains after healing?", &choices).await?;
    script.announce("Heal all links. Watch the gaps in the version vectors.".to_owned()).await?;
    // Collect the stamps before healing, while a replica still holds the comment that will lose.
    let mut held = store::held_comments(cluster, &script.profile).await;
    let started = Instant::now();
    script.remove_faults().await?;
    let check_agreement = || async {
        let mut profiles = Vec::new();
        for peer in script.reachable_peers() {
            profiles.push(store::read(cluster, peer.id, &script.profile).await.ok()?);
        }
        let (count, last) = (profiles.len(), profiles.pop()?);
        (count > 1 && profiles.iter().all(|it| *it == last)).then_some((count, last.comment))
    };
    let (count, comment) = script.wait_for("the replicas to agree", check_agreement).await?;
    let (shown, took) = (quote_comment(comment.as_ref()), format_elapsed(started));
    script.add_line(Observation(format!("After {took}, all {count} replicas show {shown}.")));

    held.extend(store::held_comments(cluster, &script.profile).await);
    let winner = comment.and_then(|comment| held.remove(&comment.id));
    let is_last = winner
        .as_ref()
        .is_some_and(|winner| held.values().all(|other| other.written_us <= winner.written_us));
    let loser = held.into_values().map(|it| it.version).max_by_key(|it| it.stamp);
    let converged = |reason: &str| format!("The replicas converged. {reason}");
    let Some((winner, loser)) = winner.map(|it| it.version).zip(loser) else {
        script.add_line(Conclusion(converged("No competing comment was seen from here.")));
        return Ok(());
    };
    // Odd epochs are strong. Comments from a strong epoch, or from two different epochs, did not compete.
    if winner.stamp.epoch != loser.stamp.epoch || winner.stamp.epoch.0 % 2 == 1 {
        let reason = "The replica that was cut off received the writes that it had missed.";
        script.add_line(Conclusion(converged(reason)));
        return Ok(());
    }
    let is_higher = winner.stamp.lamport > loser.stamp.lamport;
    let rule = if is_higher { "the higher number wins" } else { "the writer's id broke the tie" };
    let order = if !cluster.is_local() {
        // The machines' clocks may differ, so this does not claim an order.
        ". Which was written last plays no part"
    } else if is_last {
        ". It was also written last, which plays no part"
    } else {
        ", although it was not written last"
    };
    let came_true = Vec::from_iter(is_last.then_some(0).into_iter().chain(is_higher.then_some(1)));
    let reason = format!("{winner} replaced {loser}: {rule}{order}.");
    script.conclude(prediction, &came_true, &converged(&reason));
    Ok(())
}

/// Times a comment in both modes, and shows that in strong mode a replica that is cut off refuses comments.
async fn compare_strong_mode(script: &Script) -> Result<(), Error> {
    script.prepare(Mode::Eventual).await?;
    let ([a, b, c], cluster) = (script.pick_three_peers()?, script.cluster());
    let question = "In strong mode, a replica is cut off. What does it do with a new comment?";
    let prediction = script.predict(question, &["It accepts it", "It refuses it"]).await?;
    script
        .announce(format!(
            "Delay the links by {}, and comment in eventual mode.",
            format_duration(MODE_TIMING_DELAY)
        ))
        .await?;
    control::set_delay(cluster, MODE_TIMING_DELAY).await?;
    let eventual = script.write_comment(&c, "Written in eventual mode").await?;
    script.announce("Switch to strong mode, comment again, and read elsewhere.".to_owned()).await?;
    script.switch_mode(Mode::Strong).await?;
    let strong = script.write_comment(&c, "Written in strong mode").await?;
    script.require_read(&a, &strong).await?;

    // Avoid cutting off the primary, whose loss a later step shows. On a LAN there is no choice: the peer must be this
    // laptop, `c`, because this process cannot read from any other behind a cut.
    let is_primary = script.strong_status(&c)?.primary == Some(c.id.to_string());
    let cut_peer = if is_primary && cluster.is_local() { b } else { c };
    script
        .announce(format!("Cut {} off, wait until it notices, and comment there.", cut_peer.name))
        .await?;
    control::set_cut_off(cluster, cut_peer.id, true).await?;
    let check_noticed =
        || async { (!script.strong_status(&cut_peer).ok()?.reaches_voters).then_some(()) };
    script.wait_for("the failure detector", check_noticed).await?;
    let started = Instant::now();
    let refusal = match script.write_comment(&cut_peer, "Anybody there?").await {
        Err(
            error @ Error::Store(
                quorumor::Error::Unavailable(_) | quorumor::Error::OutcomeUnknown(_),
            ),
        ) => error_sentence(&error),
        Err(error) => return Err(error),
        Ok(_) => return Err(unexpected("The replica behind the cut accepted a comment.")),
    };
    script.add_line(Observation(format!(
        "{} refuses after {}: {refusal}",
        cut_peer.name,
        format_elapsed(started)
    )));
    let missed_comment = if cluster.is_local() {
        Some(script.write_comment(&a, "The majority goes on").await?)
    } else {
        None
    };
    script.announce(format!("Reconnect {}, and read there.", cut_peer.name)).await?;
    control::set_cut_off(cluster, cut_peer.id, false).await?;
    match missed_comment {
        Some(missed) => script.require_read(&cut_peer, &missed).await?,
        // Another laptop may have commented meanwhile, so report the read without requiring a value.
        None => drop(script.read_matches(&cut_peer, &strong).await?),
    }
    script.conclude(
        prediction,
        &[1],
        &format!(
            "No read was stale: {} refused until it had the newest comment. The price is time: a \
         comment took {} in strong mode and {} in eventual mode.",
            cut_peer.name,
            format_duration(strong.latency),
            format_duration(eventual.latency)
        ),
    );
    Ok(())
}

/// Slows the links so that the class can follow one log entry, and counts the round trips until the reply.
async fn trace_log_entry(script: &Script) -> Result<(), Error> {
    let [primary, ..] = prepare_strong(script).await?;
    script.add_line(Action(format!("Delay the links by {}.", format_duration(SLOW_DELAY))));
    control::set_delay(script.cluster(), SLOW_DELAY).await?;
    let question = format!("You comment at {}, the primary. When does it reply?", primary.name);
    let choices = ["At once", "After one round trip", "After two round trips or more"];
    let prediction = script.predict(&question, &choices).await?;
    script
        .announce(format!("Comment at {}. Follow proposal, vote and decision.", primary.name))
        .await?;
    let delay = delay_for_counting(script).await?;
    // Messages that were sent with an earlier delay must not hold up the comment.
    if delay != SLOW_DELAY {
        script.read_comment(&primary).await?;
    }
    let written =
        script.write_comment(&primary, &format!("Log entry of run {}", script.run_id)).await?;
    let round_trips = (written.latency.as_secs_f64() / (2.0 * delay.as_secs_f64())).round();
    let nodes = script.cluster().nodes();
    let applied_slots = || nodes.iter().filter_map(|node| node.status().strong.applied);
    let slot = applied_slots().max().unwrap_or(0);
    let check_all_applied = || async { applied_slots().all(|it| it >= slot).then_some(()) };
    script.wait_for("the backups", check_all_applied).await?;
    let conclusion = format!(
        "Round trips until the reply: {round_trips}. The primary proposes the comment for a slot, a \
         majority's votes commit it, and the decision lets the backups apply it. Replay it with ◀."
    );
    // The choices are for 0, 1, and 2 or more round trips, so the count is also the index.
    script.conclude(prediction, &[(round_trips as usize).min(2)], &conclusion);
    Ok(())
}

/// Returns the links' delay, which a viewer may have changed. Restores the step's own if time could not show the round
/// trips.
async fn delay_for_counting(script: &Script) -> Result<Duration, Error> {
    let delay = control::common_delay(script.cluster()).await;
    if let Some(delay) = delay.filter(|it| *it >= MODE_TIMING_DELAY) {
        return Ok(delay);
    }
    let time = format_duration(SLOW_DELAY);
    script.add_line(Action(format!("Delay the links by {time} again, to count round trips.")));
    control::set_delay(script.cluster(), SLOW_DELAY).await?;
    Ok(SLOW_DELAY)
}

/// Stops the primary, and shows that the other two replicas keep its comment and go on serving.
async fn lose_primary(script: &Script) -> Result<(), Error> {
    let [old_primary, b, c] = prepare_strong(script).await?;
    let before = script.write_comment(&old_primary, "Before the failure").await?;
    let choices =
        ["It is lost", "It is there, and new comments work", "It is there, but nobody can comment"];
    let prediction =
        script.predict("The primary fails. What happens to that comment?", &choices).await?;
    announce_and_stop(script, &old_primary, "the primary").await?;
    script.require_read(&b, &before).await?;
    script
        .announce(format!("Comment at {}, and wait until the log names a new primary.", b.name))
        .await?;
    let after = script.write_comment(&b, "After the failure").await?;
    script.require_read(&c, &after).await?;
    // The backups take over proposing at once, but the log names a new primary only after a few dozen slots.
    let successor = || async {
        let id = script.strong_status(&b).ok()?.primary?;
        [&b, &c].into_iter().find(|peer| peer.id.to_string() == id)
    };
    let new_primary = script.wait_for("a new primary", successor).await?;
    script.conclude(prediction, &[1], &format!(
        "The majority kept serving and lost no acknowledged comment. {} took over from {}. The empty \
         slots in the log are that handover.",
        new_primary.name,
        old_primary.name
    ));
    Ok(())
}

/// Stops a backup, and shows that on its return it applies every log slot that it missed.
async fn catch_up(script: &Script) -> Result<(), Error> {
    let [primary, _, backup] = prepare_strong(script).await?;
    let applied_slot = |peer| script.strong_status(peer).map(|status| status.applied.unwrap_or(0));
    let question =
        format!("A backup misses {MISSED_COMMENTS} comments, then returns. What does it get?");
    let choices =
        ["Only the last comment", "Nothing until the next write", "Every log slot that it missed"];
    let prediction = script.predict(&question, &choices).await?;
    announce_and_stop(script, &backup, "a backup").await?;
    script.announce(format!("Write {MISSED_COMMENTS} comments at {}.", primary.name)).await?;
    for number in 1..MISSED_COMMENTS {
        script.write_comment(&primary, &format!("Comment {number} of {MISSED_COMMENTS}")).await?;
    }
    let last = script
        .write_comment(&primary, &format!("Comment {MISSED_COMMENTS} of {MISSED_COMMENTS}"))
        .await?;
    let (backup_slot, primary_slot) = (applied_slot(&backup)?, applied_slot(&primary)?);
    script.add_line(Observation(format!(
        "{} has applied the log up to slot {primary_slot}, {} up to slot {backup_slot}.",
        primary.name, backup.name
    )));
    script.announce(format!("Start {} again. Watch its log.", backup.name)).await?;
    script.cluster().start(backup.id)?;
    let started = Instant::now();
    let check_caught_up =
        || async { applied_slot(&backup).ok().filter(|slot| *slot >= primary_slot) };
    let slot = script.wait_for("the backup to catch up", check_caught_up).await?;
    script.add_line(Observation(format!(
        "{} is at slot {slot} after {}.",
        backup.name,
        format_elapsed(started)
    )));
    script.require_read(&backup, &last).await?;
    script.conclude(
        prediction,
        &[2],
        &format!(
            "{} caught up on the {} log slots that it had missed, and serves the latest comment.",
            backup.name,
            primary_slot.saturating_sub(backup_slot)
        ),
    );
    Ok(())
}

/// Stops two replicas in turn, and shows that each reads the other's comment, because all majorities overlap.
async fn alternate_failures(script: &Script) -> Result<(), Error> {
    script.prepare(Mode::Strong).await?;
    let [a, b, c] = script.pick_three_peers()?;
    let question = format!(
        "{} and {} are never up together. Can each read the other's comment?",
        a.name, b.name
    );
    let prediction = script.predict(&question, &["Yes", "No"]).await?;
    announce_and_stop(script, &a, "the first failure").await?;
    for (away, writer, text) in [(&a, &b, "Flip"), (&b, &a, "Flop")] {
        let written = script.write_comment(writer, text).await?;
        script
            .announce(format!("Stop {0}, then start {1} and read there.", writer.name, away.name))
            .await?;
        // Stop before starting, so that the returning replica never links with the writer.
        script.cluster().stop(writer.id)?;
        script.cluster().start(away.id)?;
        script.require_read(away, &written).await?;
    }
    script.conclude(
        prediction,
        &[0],
        &format!(
            "{} and {} were never up together, yet each read the other's comment: both majorities \
         include {}. With only f+1 = 2 replicas, nobody would have had it.",
            a.name, b.name, c.name
        ),
    );
    Ok(())
}

async fn reset(script: &Script) -> Result<(), Error> {
    script.prepare(Mode::Eventual).await?;
    let node = script.cluster().nodes().first().ok_or(PeerError::Unreachable)?;
    store::reset(script.cluster(), node.id(), &script.profile).await?;
    let unreachable_count =
        script.cluster().peers().iter().filter(|it| it.presence != Presence::Up).count();
    script.add_line(Conclusion(match unreachable_count {
        0 => "The profile has its first post again, and no comment.".to_owned(),
        _ => format!(
            "The profile is reset. Replicas that are still unreachable: {unreachable_count}."
        ),
    }));
    Ok(())
}

/// Prepares strong mode and returns three replicas. The primary comes first, if it is among them.
async fn prepare_strong(script: &Script) -> Result<[Peer; 3], Error> {
    script.prepare(Mode::Strong).await?;
    let mut peers = script.pick_three_peers()?;
    // A read brings the replica up to date, so that it knows the current primary.
    let known_primary = || async {
        script.read_comment(&peers[0]).await.ok()?;
        script.strong_status(&peers[0]).ok()?.primary
    };
    let primary = script.wait_for("a primary", known_primary).await?;
    peers.sort_by_key(|peer| peer.id.to_string() != primary);
    Ok(peers)
}

/// Announces and stops a peer. `role` describes it to the class.
async fn announce_and_stop(script: &Script, peer: &Peer, role: &str) -> Result<(), Error> {
    script.announce(format!("Stop {}, {role}.", peer.name)).await?;
    Ok(script.cluster().stop(peer.id)?)
}

/// Returns the error for an observation that does not support the step's conclusion.
pub(super) fn unexpected(what: &str) -> Error {
    Error::Unavailable(format!("{what} Run the step again."))
}
