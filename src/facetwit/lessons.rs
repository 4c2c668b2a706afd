//! The guided steps (scripted demonstrations) that need more than FaceTwit's own cluster. `layouts` starts a second,
//! partitioned cluster, and `determinism` compares the real log with a non-deterministic model.
//!
//! `Script::conclude` takes the indexes of the choices that came true, and compares them with the class's prediction.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use quorumor::operation::{Operation, Sets};
use quorumor::server::{Cluster, Layout, LocalOptions, Peer};
use quorumor::{Client, Mode};

use super::guide::Line::{Action, Model, Table};
use super::script::Script;
use super::steps::unexpected;
use super::{Error, store};

/// How many profiles each peer of the partitioned cluster gets.
const PROFILES_PER_PEER: usize = 2;
/// How many profile names are tried to find those profiles.
const CANDIDATE_NAME_COUNT: usize = 60;

/// The raffle of the determinism step: the key of its set, the tickets, and how many are drawn.
const DRAW_KEY: &str = "facetwit:draw";
const TICKETS: [&str; 10] = ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"];
const DRAWN_COUNT: usize = 5;

/// Compares the loss of a peer in a partitioned and in a replicated cluster.
pub(super) async fn layouts(script: &Script) -> Result<(), Error> {
    script.add_line(Action(
        "Start a second real cluster, which splits the profiles: one copy of each.".into(),
    ));
    let (shards, replicas) = (3, 1);
    let partitioned = start_cluster(Layout::new(shards, replicas).ok()).await?;
    // The step has to stop a peer of the replicated cluster. It uses FaceTwit's own cluster if that runs in this
    // process. On a LAN it cannot stop another laptop's peer, so it starts a second local cluster instead.
    let replicated = if script.cluster().is_local() {
        script.prepare(Mode::Eventual).await.map(|()| script.cluster().clone())
    } else {
        start_cluster(None).await
    };
    let result = match replicated {
        Ok(replicated) => {
            let result = compare_layouts(script, &partitioned, &replicated).await;
            if !script.cluster().is_local() {
                replicated.close().await;
            }
            result
        }
        Err(error) => Err(error),
    };
    partitioned.close().await;
    result
}

/// Starts three peers in this process. Without a layout, each holds all keys.
async fn start_cluster(layout: Option<Layout>) -> Result<Cluster, Error> {
    let mut options = LocalOptions::default();
    (options.names, options.layout) = (["A", "B", "C"].map(str::to_owned).into(), layout);
    let started = Cluster::start_local(options).await;
    started.map_err(|error| Error::Unavailable(format!("Cannot start a cluster: {error}.")))
}

/// Writes the same comments to both clusters, stops one peer in each, and reports which comments can still be read.
async fn compare_layouts(
    script: &Script,
    partitioned: &Cluster,
    replicated: &Cluster,
) -> Result<(), Error> {
    let profiles =
        script.wait_for("the partitioned cluster", || pick_profiles(partitioned)).await?;
    let count = profiles.len();
    for cluster in [partitioned, replicated] {
        let [first, ..] = three_peers(cluster)?;
        for (profile, _) in &profiles {
            let try_comment = || async {
                store::comment(cluster, first.id, profile, "Visitor", "Hello").await.ok()
            };
            script.wait_for("a comment", try_comment).await?;
        }
    }
    script.add_line(Action(format!("Comment on {count} profiles, in both clusters.")));
    let headings = ["Profile", "Split", "Copied"].map(str::to_owned);
    let placements = profiles
        .iter()
        .map(|(name, holder)| vec![name.clone(), format!("on {holder}"), "on A, B, C".to_owned()]);
    script.add_line(Table([headings.to_vec()].into_iter().chain(placements).collect()));
    let question = format!("C fails in both. How many of the {count} profiles can you still read?");
    let choices = ["All, in both", "All if copied, fewer if split", "Fewer, in both"];
    let prediction = script.predict(&question, &choices).await?;
    script.announce("Stop C in both clusters, and read every profile at A.".to_owned()).await?;
    let (in_partitioned, in_replicated) = (
        read_without_last_peer(partitioned, &profiles).await?,
        read_without_last_peer(replicated, &profiles).await?,
    );

    let status_label = |is_read: &bool| if *is_read { "✓ read" } else { "✕ down" }.to_owned();
    let rows = profiles.iter().zip(&in_partitioned).zip(&in_replicated).map(
        |(((name, holder), partitioned), replicated)| {
            vec![
                name.clone(),
                format!("on {holder}: {}", status_label(partitioned)),
                status_label(replicated),
            ]
        },
    );
    script.add_line(Table([headings.to_vec()].into_iter().chain(rows).collect()));
    let [readable_if_split, readable_if_copied] = [in_partitioned, in_replicated]
        .map(|reads| reads.iter().filter(|is_read| **is_read).count());
    if readable_if_split == count || readable_if_copied < count {
        return Err(unexpected("The reads did not depend on the layout."));
    }
    let conclusion = format!(
        "Split, each peer stores a third, and {readable_if_split} of {count} profiles outlive C. Copied, each \
         peer stores everything, and all {count} do. Partitioning adds capacity; replication adds \
         fault tolerance. Large systems do both."
    );
    script.conclude(prediction, &[1], &conclusion);
    Ok(())
}

/// Picks profiles that are spread evenly over the peers, as (profile, name of the peer that holds it). Returns `None`
/// until every peer holds enough.
async fn pick_profiles(cluster: &Cluster) -> Option<Vec<(String, String)>> {
    // Wait until the cluster has formed and no shard is moving.
    cluster.nodes().first()?.shards_status().await.filter(|status| status.at_rest)?;
    let (mut found, peers) = (Vec::<(String, String)>::new(), cluster.peers());
    for profile in (1..=CANDIDATE_NAME_COUNT).map(|number| format!("user{number}")) {
        let holders = store::comment_holders(cluster, &profile).await.ok()?;
        let holder = peers.iter().find(|peer| holders == [peer.id])?;
        if found.iter().filter(|(_, name)| *name == holder.name).count() < PROFILES_PER_PEER {
            found.push((profile, holder.name.clone()));
        }
    }
    found.sort_by(|(_, one_holder), (_, other_holder)| one_holder.cmp(other_holder));
    (found.len() == PROFILES_PER_PEER * peers.len()).then_some(found)
}

/// Stops the last peer, and returns for each profile whether the first peer still serves its comment.
async fn read_without_last_peer(
    cluster: &Cluster,
    profiles: &[(String, String)],
) -> Result<Vec<bool>, Error> {
    let [first, _, last] = three_peers(cluster)?;
    cluster.stop(last.id)?;
    let reads = profiles.iter().map(|(profile, _)| store::read_comment(cluster, first.id, profile));
    Ok(join_all(reads).await.iter().map(|read| matches!(read, Ok(Some(_)))).collect())
}

fn three_peers(cluster: &Cluster) -> Result<[Peer; 3], Error> {
    cluster.peers().try_into().map_err(|_| unexpected("A cluster has lost a peer."))
}

/// Applies one random operation at three replicas: in a model that lets each choose, and in the real log.
pub(super) async fn determinism(script: &Script) -> Result<(), Error> {
    script.prepare(Mode::Strong).await?;
    let (peers, cluster) = (script.pick_three_peers()?, script.cluster());
    let question = format!(
        "Three replicas run the same log entry: “remove {DRAWN_COUNT} of the tickets 0 to 9 at random”. \
         Each rolls its own dice. Do they keep the same tickets?"
    );
    let prediction = script.predict(&question, &["Yes: the log is the same", "No"]).await?;
    script
        .announce("Run the entry in a model, in which each replica rolls its own dice.".to_owned())
        .await?;
    let kept_in_model = peers.each_ref().map(|peer| {
        let mut tickets = TICKETS;
        fastrand::shuffle(&mut tickets);
        let kept = sort_and_join(tickets.into_iter().skip(DRAWN_COUNT));
        script.add_line(Model(format!("{} keeps {kept}.", peer.name)));
        kept
    });
    if kept_in_model.iter().all(|kept| *kept == kept_in_model[0]) {
        return Err(unexpected("By chance, all three drew the same tickets."));
    }

    script
        .announce(
            "On the real cluster, clear the tickets (DEL), add ten (SADD) and draw (SPOP)."
                .to_owned(),
        )
        .await?;
    let (client, key) = (Client::at(cluster, peers[0].id)?, DRAW_KEY.into());
    client.delete(DRAW_KEY).await?;
    client.execute(&Operation::Sets(Sets::Add(key, TICKETS.map(Into::into).into()))).await?;
    client.execute(&Operation::Sets(Sets::Pop(key, Some(DRAWN_COUNT as u64)))).await?;
    // Inspect each replica's own store, because linearizable reads would agree even if the replicas did not.
    let kept_after_draw = || async {
        let inspections = cluster.inspect(DRAW_KEY.as_bytes(), None).await;
        // Returns the stamp of a peer's last write to the set and its remaining tickets, once it has applied a draw.
        let stamp_and_tickets = |peer: &Peer| {
            let (_, inspection) = inspections.iter().find(|(id, _)| *id == peer.id)?;
            let inspection = inspection.as_ref().ok()?;
            let tickets = inspection.preview.split(", ");
            let is_drawn = tickets.clone().count() == TICKETS.len() - DRAWN_COUNT;
            is_drawn
                .then(|| (inspection.winner.as_ref().map(|it| it.stamp), sort_and_join(tickets)))
        };
        let draws: Vec<_> = peers.iter().map(stamp_and_tickets).collect::<Option<_>>()?;
        // A replica that lags may still store the result of an earlier draw. So wait until all have the same stamp.
        let (first_stamp, _) = draws[0];
        let is_one_draw = draws.iter().all(|(stamp, _)| *stamp == first_stamp);
        is_one_draw.then(|| draws.into_iter().map(|(_, kept)| kept).collect::<Vec<_>>())
    };
    let kept_in_cluster =
        script.wait_for("every replica to apply the draw", kept_after_draw).await?;
    let rows = peers
        .iter()
        .zip(kept_in_model)
        .zip(&kept_in_cluster)
        .map(|((peer, model), real)| vec![peer.name.clone(), model, real.clone()]);
    let headings = ["Replica", "Model", "Real cluster"].map(str::to_owned);
    script.add_line(Table([headings.to_vec()].into_iter().chain(rows).collect()));
    if kept_in_cluster.iter().any(|kept| *kept != kept_in_cluster[0]) {
        return Err(unexpected("The real replicas differ."));
    }
    let conclusion = "In the model, one log gave different states: replicated operations must be \
                      deterministic. Quorumor rolls the dice once and stores the seed in the log \
                      entry, so its replicas agree.";
    script.conclude(prediction, &[1], conclusion);
    Ok(())
}

fn sort_and_join<'a>(tickets: impl Iterator<Item = &'a str>) -> String {
    tickets.collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(" ")
}
