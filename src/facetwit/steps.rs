//! The guided steps. A step states its conclusion only if its observations support it.

use std::time::{Duration, Instant};

use async_std::task;
use quorumor::Mode;
use quorumor::server::{Peer, PeerError, Presence};
use serde::{Deserialize, Serialize};

use super::script::Line::{Action, Conclusion, Manual, Observation};
use super::script::{Script, duration, explain, quote, since};
use super::{Error, control, store};

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Step {
    Stale,
    Concurrent,
    Heal,
    Strong,
    Primary,
    CatchUp,
    FlipFlop,
    Reset,
}

/// The steps with their titles, in the order of the lab.
pub(super) const ALL: [(Step, &str); 8] = [
    (Step::Stale, "1. A stale read"),
    (Step::Concurrent, "2. Across a cut"),
    (Step::Heal, "3. Healing"),
    (Step::Strong, "4. Strong mode"),
    (Step::Primary, "5. Lose the primary"),
    (Step::CatchUp, "6. Catch up"),
    (Step::FlipFlop, "7. Flip-flop failures"),
    (Step::Reset, "Reset"),
];

/// The one-way delay that makes a stale read visible.
const STALE_DELAY: Duration = Duration::from_millis(400);

/// The one-way delay at which the two modes are timed.
const STRONG_DELAY: Duration = Duration::from_millis(100);

/// How many comments a stopped replica misses.
const MISSED: usize = 20;

/// How long a state stays on the page before a step moves on.
const PAUSE: Duration = Duration::from_millis(1200);

pub(super) async fn run(script: &Script, step: Step) -> Result<(), Error> {
    if let Some(instructions) = by_hand(script, step) {
        script.say(Manual(instructions.to_owned()));
        return Ok(());
    }
    match step {
        Step::Stale => stale(script).await,
        Step::Concurrent => concurrent(script).await,
        Step::Heal => heal(script).await,
        Step::Strong => strong(script).await,
        Step::Primary => primary(script).await,
        Step::CatchUp => catch_up(script).await,
        Step::FlipFlop => flip_flop(script).await,
        Step::Reset => reset(script).await,
    }
}

/// What a class on a LAN does in place of a step that this process cannot carry out.
fn by_hand(script: &Script, step: Step) -> Option<&'static str> {
    match step {
        _ if script.cluster().is_local() => None,
        Step::Reset => None,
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

async fn stale(script: &Script) -> Result<(), Error> {
    script.prepare(Mode::Eventual).await?;
    let [a, b, _] = script.cast()?;
    script.say(Action(format!("Delay the links of {} by {}.", b.name, duration(STALE_DELAY))));
    // On a LAN the read itself travels over this laptop's link, which must stay fast.
    let is_slow = |x, y| match script.cluster().is_local() {
        true => [x, y].contains(&b.id),
        false => [x, y].contains(&b.id) && [x, y].contains(&a.id),
    };
    control::change_links(script.cluster(), is_slow, |fault| fault.latency = STALE_DELAY).await?;
    let text = format!("Breaking news no. {}", script.id);
    let written = script.comment(&a, &text).await?;
    let acknowledged = Instant::now();
    if script.shows(&b, &written).await? {
        return Err(unexpected("The comment arrived before the read, so the read was not stale."));
    }
    let arrived = || async { script.read(&b).await.ok()?.filter(|comment| comment.text == text) };
    script.until("the comment to arrive", arrived).await?;
    script.say(Observation(format!("{} has it {} later.", b.name, since(acknowledged))));
    script.say(Conclusion(format!(
        "That read was stale: {} replied to the writer before {} had the comment.",
        a.name, b.name
    )));
    Ok(())
}

async fn concurrent(script: &Script) -> Result<(), Error> {
    script.prepare(Mode::Eventual).await?;
    let [a, _, c] = script.cast()?;
    script.say(Action(format!("Cut {} off from the others.", c.name)));
    control::cut(script.cluster(), c.id, true).await?;
    if !script.cluster().is_local() {
        script.comment(&c, "Hello from behind the cut").await?;
        script.say(Manual(
            "This page cannot reach the other side now. Comment on another laptop, compare the two \
             sequence numbers, then run Healing."
                .to_owned(),
        ));
        return Ok(());
    }
    script.comment(&a, "Nice picture!").await?;
    let majority = script.comment(&a, "Where was it taken?").await?;
    let minority = script.comment(&c, "I wrote last. Will I win?").await?;
    script.must_show(&a, &majority).await?;
    script.must_show(&c, &minority).await?;
    script.say(Conclusion(format!(
        "Both sides stayed available, and now they differ: seq {} against seq {}. Which comment \
         will remain after healing?",
        majority.stamp.lamport.0, minority.stamp.lamport.0
    )));
    Ok(())
}

async fn heal(script: &Script) -> Result<(), Error> {
    let cluster = script.cluster();
    if !cluster.links().await.iter().any(|link| link.fault.cut) {
        script.say(Action("No link is cut, so run step 2 first.".to_owned()));
        concurrent(script).await?;
        if !cluster.is_local() {
            return Ok(());
        }
        task::sleep(PAUSE).await;
    }
    let mut stamps = store::stamps(cluster, &script.profile).await;
    script.say(Action("Heal all links.".to_owned()));
    let started = Instant::now();
    script.repair().await?;
    let agreed = || async {
        let mut profiles = Vec::new();
        for peer in script.reachable() {
            profiles.push(store::read(cluster, peer.id, &script.profile).await.ok()?);
        }
        let (count, last) = (profiles.len(), profiles.pop()?);
        (count > 1 && profiles.iter().all(|it| *it == last)).then_some((count, last.comment))
    };
    let (count, comment) = script.until("the replicas to agree", agreed).await?;
    let (shown, took) = (quote(comment.as_ref()), since(started));
    script.say(Observation(format!("After {took}, all {count} replicas show {shown}.")));

    stamps.extend(store::stamps(cluster, &script.profile).await);
    let winner = comment.and_then(|comment| stamps.remove(&comment.id));
    let reason = match (winner, stamps.into_values().max()) {
        (Some(won), Some(lost)) if won.epoch != lost.epoch || won.epoch.0 % 2 == 1 => {
            "The replica that was cut off received the writes that it had missed.".to_owned()
        }
        (Some(won), Some(lost)) if won.lamport == lost.lamport => {
            format!("Both comments had seq {}, so the writer's id broke the tie.", won.lamport.0)
        }
        (Some(won), Some(lost)) => format!(
            "Seq {} replaced seq {}: the higher number wins, whichever was written later.",
            won.lamport.0, lost.lamport.0
        ),
        _ => "No competing comment was seen from here.".to_owned(),
    };
    script.say(Conclusion(format!("The replicas converged. {reason}")));
    Ok(())
}

async fn strong(script: &Script) -> Result<(), Error> {
    script.prepare(Mode::Eventual).await?;
    let ([a, _, c], cluster) = (script.cast()?, script.cluster());
    script.say(Action(format!("Delay the links by {}.", duration(STRONG_DELAY))));
    control::delay(cluster, STRONG_DELAY).await?;
    let eventual = script.comment(&c, "Written in eventual mode").await?;
    script.say(Action("Switch to strong mode.".to_owned()));
    script.switch(Mode::Strong).await?;
    let strong = script.comment(&c, "Written in strong mode").await?;
    script.must_show(&a, &strong).await?;

    script.say(Action(format!("Cut {} off and wait until it notices.", c.name)));
    control::cut(cluster, c.id, true).await?;
    let noticed = || async { (!script.status(&c).ok()?.reaches_voters).then_some(()) };
    script.until("the failure detector", noticed).await?;
    if cluster.is_local() {
        script.comment(&a, "The majority goes on").await?;
    }
    let started = Instant::now();
    let refusal = match script.write(&c, "Anybody there?").await {
        Err(
            error @ Error::Store(
                quorumor::Error::Unavailable(_) | quorumor::Error::OutcomeUnknown(_),
            ),
        ) => explain(&error),
        Err(error) => return Err(error),
        Ok(_) => return Err(unexpected("The replica behind the cut accepted a comment.")),
    };
    script.say(Observation(format!("{} refuses after {}: {refusal}", c.name, since(started))));
    script.say(Conclusion(format!(
        "A comment took {} in strong mode and {} in eventual mode. The read was not stale, and the \
         minority refuses rather than diverge.",
        duration(strong.took),
        duration(eventual.took)
    )));
    Ok(())
}

async fn primary(script: &Script) -> Result<(), Error> {
    let [old, b, c] = prepare_strong(script).await?;
    let before = script.comment(&old, "Before the failure").await?;
    stop(script, &old, "the primary")?;
    script.must_show(&b, &before).await?;
    let after = script.comment(&b, "After the failure").await?;
    script.must_show(&c, &after).await?;
    // Backups stand in at once. The log reassigns the role only after some dozens of slots.
    script.say(Action("Keep commenting until the log names a new primary.".to_owned()));
    let first_slot = script.status(&b)?.committed;
    let successor = || async {
        let id = script.status(&b).ok()?.primary?;
        if let Some(peer) = [&b, &c].into_iter().find(|peer| peer.id.to_string() == id) {
            return Some(peer);
        }
        script.write(&b, &after.text).await.ok().and(None)
    };
    let new = script.until("a new primary", successor).await?;
    script.say(Conclusion(format!(
        "The majority kept serving and lost no acknowledged comment. {} took over from {} after {} \
         more log slots.",
        new.name,
        old.name,
        script.status(&b)?.committed.saturating_sub(first_slot)
    )));
    Ok(())
}

async fn catch_up(script: &Script) -> Result<(), Error> {
    let [primary, _, backup] = prepare_strong(script).await?;
    let applied = |peer| script.status(peer).map(|status| status.applied.unwrap_or(0));
    stop(script, &backup, "a backup")?;
    script.say(Action(format!("Write {MISSED} comments at {}.", primary.name)));
    for number in 1..MISSED {
        script.write(&primary, &format!("Comment {number} of {MISSED}")).await?;
    }
    let last = script.comment(&primary, &format!("Comment {MISSED} of {MISSED}")).await?;
    let (from, to) = (applied(&backup)?, applied(&primary)?);
    script.say(Observation(format!(
        "{} has applied the log up to slot {to}, {} up to slot {from}.",
        primary.name, backup.name
    )));
    task::sleep(PAUSE).await;
    start(script, &backup)?;
    let started = Instant::now();
    let caught_up = || async { applied(&backup).ok().filter(|slot| *slot >= to) };
    let slot = script.until("the backup to catch up", caught_up).await?;
    script.say(Observation(format!("{} is at slot {slot} after {}.", backup.name, since(started))));
    script.must_show(&backup, &last).await?;
    script.say(Conclusion(format!(
        "{} caught up on the {} log slots that it had missed, and serves the latest comment.",
        backup.name,
        to.saturating_sub(from)
    )));
    Ok(())
}

async fn flip_flop(script: &Script) -> Result<(), Error> {
    script.prepare(Mode::Strong).await?;
    let [a, b, c] = script.cast()?;
    stop(script, &a, "the first failure")?;
    for (away, writer, text) in [(&a, &b, "Flip"), (&b, &a, "Flop")] {
        let written = script.comment(writer, text).await?;
        task::sleep(PAUSE).await;
        // In this order, the returning replica never meets the writer.
        stop(script, writer, "which took the comment")?;
        start(script, away)?;
        script.must_show(away, &written).await?;
        task::sleep(PAUSE).await;
    }
    script.repair().await?;
    script.say(Conclusion(format!(
        "{} and {} were never up together, yet each read the other's comment: both majorities \
         include {}. With only f+1 = 2 replicas, nobody would have had it.",
        a.name, b.name, c.name
    )));
    Ok(())
}

async fn reset(script: &Script) -> Result<(), Error> {
    script.prepare(Mode::Eventual).await?;
    let node = script.cluster().nodes().first().ok_or(PeerError::Unreachable)?;
    store::reset(script.cluster(), node.id(), &script.profile).await?;
    let away = script.cluster().peers().iter().filter(|it| it.presence != Presence::Up).count();
    script.say(Conclusion(match away {
        0 => "The profile has its first post again, and no comment.".to_owned(),
        _ => format!("The profile is reset. Replicas that are still unreachable: {away}."),
    }));
    Ok(())
}

/// Prepares strong mode and returns the replicas, the primary first.
async fn prepare_strong(script: &Script) -> Result<[Peer; 3], Error> {
    script.prepare(Mode::Strong).await?;
    let mut peers = script.cast()?;
    // After a write, the replica that took it knows who orders the log.
    script.write(&peers[0], "Who is the primary?").await?;
    let known = || async { script.status(&peers[0]).ok()?.primary };
    let primary = script.until("a primary", known).await?;
    peers.sort_by_key(|peer| peer.id.to_string() != primary);
    Ok(peers)
}

fn stop(script: &Script, peer: &Peer, role: &str) -> Result<(), Error> {
    script.say(Action(format!("Stop {}, {role}.", peer.name)));
    Ok(script.cluster().stop(peer.id)?)
}

fn start(script: &Script, peer: &Peer) -> Result<(), Error> {
    script.say(Action(format!("Start {} again.", peer.name)));
    Ok(script.cluster().start(peer.id)?)
}

fn unexpected(what: &str) -> Error {
    Error::Unavailable(format!("{what} Run the step again."))
}
