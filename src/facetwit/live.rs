//! Streams the server-sent events that keep a FaceTwit page up to date.
//!
//! Each replica is read by its own task, so a replica that waits for a quorum does not delay the others.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_std::channel::{self, Sender};
use async_std::future::timeout;
use async_std::task;
use bytes::Bytes;
use futures_lite::StreamExt;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use parking_lot::Mutex;
use quorumor::server::{Link, Presence};
use quorumor::types::NodeId;
use serde_json::{Value, json};

use super::{App, control, script, steps, store, text};

/// The pause between two reads of a replica, and between two overviews.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The pause between two queries for lost comments, and the longest wait for a peer that may just have been unplugged.
const LOSSES_INTERVAL: Duration = Duration::from_secs(1);
const LOSSES_TIME_MAX: Duration = Duration::from_secs(10);

/// A stream ends before the listener would close its connection. The browser then opens the next.
const STREAM_TIME_MAX: Duration = Duration::from_secs(110);

/// The tasks pause when this many events wait for a slow browser.
const QUEUED_EVENTS_MAX: usize = 16;

/// Starts the stream for one profile. Dropping it ends the tasks that feed it.
pub(super) fn event_stream(app: Arc<App>, profile: String) -> UnsyncBoxBody<Bytes, io::Error> {
    let (events, receiver) = channel::bounded(QUEUED_EVENTS_MAX);
    task::spawn(Arc::new(Viewer { app, profile, events, links: Mutex::default() }).run());
    StreamBody::new(receiver.map(|event| Ok(Frame::data(event)))).boxed_unsync()
}

/// One open page, shared by the tasks that feed its stream.
struct Viewer {
    app: Arc<App>,
    profile: String,
    events: Sender<Bytes>,
    /// The latest link faults. On a LAN, the query for them waits for any peer that has just been cut off. A separate
    /// task therefore polls them, so that the overviews are not delayed.
    links: Mutex<Vec<Link>>,
}

impl Viewer {
    /// Sends overviews, and starts the tasks that send the other events. Closing `events` at the end stops them all.
    async fn run(self: Arc<Self>) {
        if let Err(reason) = text::check_name("profile name", &self.profile) {
            self.send("invalid", json!(reason)).await;
            return;
        }
        task::spawn(Arc::clone(&self).poll_links());
        task::spawn(Arc::clone(&self).poll_stamps());
        task::spawn(Arc::clone(&self).poll_losses());
        let (started, mut polled_peers) = (Instant::now(), Vec::new());
        while started.elapsed() < STREAM_TIME_MAX && !self.app.cluster.peers().is_empty() {
            let overview = overview(&self.app, &self.links.lock());
            if !self.send("overview", overview).await {
                break;
            }
            for peer in self.app.cluster.peers() {
                if !polled_peers.contains(&peer.id) {
                    polled_peers.push(peer.id);
                    task::spawn(Arc::clone(&self).poll_replica(peer.id));
                }
            }
            task::sleep(POLL_INTERVAL).await;
        }
        self.events.close();
    }

    /// Keeps reading the profile at one replica, and sends each result with its latency.
    async fn poll_replica(self: Arc<Self>, peer: NodeId) {
        while !self.events.is_closed() {
            let started = Instant::now();
            let read = store::read(&self.app.cluster, peer, &self.profile).await;
            let ms = started.elapsed().as_secs_f64() * 1e3;
            let mut event = match read {
                Ok(profile) => json!(profile),
                Err(error) => json!({ "refusal": script::error_sentence(&error) }),
            };
            (event["peer"], event["ms"]) = (json!(peer.to_string()), json!(ms));
            self.send("read", event).await;
            task::sleep(POLL_INTERVAL).await;
        }
    }

    /// Keeps sending the stamps of the replicas' comments, by comment id: the Lamport counter as a `sequences` event,
    /// and the whole stamp as a `stamps` event.
    async fn poll_stamps(self: Arc<Self>) {
        while !self.events.is_closed() {
            let held = store::held_comments(&self.app.cluster, &self.profile).await;
            // The counters are strings, because a hybrid clock's value does not fit a JavaScript number.
            let counters = held.iter().map(|(id, it)| (id, it.version.stamp.lamport.0.to_string()));
            let texts = held.iter().map(|(id, it)| (id, it.version.to_string()));
            let (counters, texts) = (BTreeMap::from_iter(counters), BTreeMap::from_iter(texts));
            self.send("sequences", json!(counters)).await;
            self.send("stamps", json!(texts)).await;
            task::sleep(POLL_INTERVAL).await;
        }
    }

    /// Keeps sending the comments that have lost against the newest one.
    async fn poll_losses(self: Arc<Self>) {
        while !self.events.is_closed() {
            let losses = store::lost_comments(&self.app.cluster, &self.profile);
            if let Ok(Some((winner, lost))) = timeout(LOSSES_TIME_MAX, losses).await {
                let lost = Vec::from_iter(lost.iter().map(|(comment, version)| {
                    json!({ "author": comment.author, "text": comment.text, "stamp": version.to_string() })
                }));
                self.send("losses", json!({ "winner": winner, "lost": lost })).await;
            }
            task::sleep(LOSSES_INTERVAL).await;
        }
    }

    async fn poll_links(self: Arc<Self>) {
        while !self.events.is_closed() {
            let links = self.app.cluster.links().await;
            *self.links.lock() = links;
            task::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether the browser still listens.
    async fn send(&self, name: &str, data: Value) -> bool {
        self.events
            .send(format!("retry: 250\nevent: {name}\ndata: {data}\n\n").into())
            .await
            .is_ok()
    }
}

/// Returns the *overview* that the page shows: the mode, the peers, the guided steps and the report of the latest one.
pub(super) fn overview(App { cluster, page_config, guide, .. }: &App, links: &[Link]) -> Value {
    let status = control::status(cluster, links);
    let mode = status.as_ref().map(|status| status.mode.as_str());
    let primary = status.as_ref().and_then(|status| status.primary.clone());
    let peers = cluster.peers().into_iter().map(|peer| {
        let is_primary = peer.presence == Presence::Up && primary == Some(peer.id.to_string());
        json!({
            "id": peer.id.to_string(),
            "name": peer.name,
            "presence": peer.presence,
            "primary": is_primary && mode == Some("strong"),
            "cut": control::is_cut_off(cluster, links, peer.id),
            "local": control::local_node(cluster, peer.id).is_some(),
        })
    });
    let step = |(id, title)| json!({ "id": id, "title": title, "done": guide.has_finished(id) });
    let mut overview = page_config.clone();
    overview["mode"] = json!(mode);
    overview["lan"] = json!(!cluster.is_local());
    overview["delay"] =
        json!(links.iter().map(|it| it.fault.latency.as_millis()).max().unwrap_or(0));
    overview["peers"] = peers.collect();
    overview["steps"] = steps::ALL.into_iter().map(step).collect();
    overview["run"] = guide.report_json();
    overview
}
