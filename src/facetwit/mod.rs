//! FaceTwit, a small social site for teaching replication, and the example of embedding Quorumor.
//!
//! A profile has one post (a picture and a note) and shows its most recent comment. The page shows it as each replica
//! serves it. The code uses only the crate's public API; `tests/operations/facetwit.rs` compiles it outside the crate
//! to keep it so.
//!
//! - `store`: the data model and all reads and writes. Start here.
//! - `text`, `picture`: input validation. `metadata`: removes a picture's location and the like.
//! - `control`: faults and the consistency mode.
//! - `steps`, `lessons`: the guided steps, which are scripted demonstrations. `script`: runs a step. `guide`: its
//!   report and prompts.
//! - `listener`, `http`, `routes`, `live`: HTTP connections, responses, requests, and the event stream.

mod control;
mod guide;
pub(crate) mod http;
mod lessons;
pub(crate) mod listener;
mod live;
mod metadata;
pub(crate) mod picture;
pub(crate) mod routes;
mod script;
mod steps;
pub(crate) mod store;
pub(crate) mod text;

use std::sync::Arc;

use quorumor::server::{AbsentMember, Cluster};
use serde_json::Value;

use listener::Permits;

/// The profile that the page opens with.
const DEMO_PROFILE: &str = "demo";

/// How many pictures may be in transfer at once, in each direction.
const TRANSFERS_MAX: usize = 6;

/// The state shared by all requests.
#[derive(Debug)]
pub(crate) struct App {
    cluster: Cluster,
    /// Added to every overview: where the dashboard is, and which room of a class this is.
    page_config: Value,
    guide: guide::Guide,
    /// One permit, held by the guided step or page control that is changing the cluster.
    control: Permits,
    uploads: Permits,
    downloads: Permits,
}

/// Why a request failed. Each text is meant for the user.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Picture(#[from] picture::PictureError),
    #[error(transparent)]
    Peer(#[from] quorumor::server::PeerError),
    #[error(transparent)]
    Store(#[from] quorumor::Error),
    #[error("{0}")]
    Unavailable(String),
    /// A switch to strong mode cannot proceed until these members return or are left out.
    #[error(
        "Cannot switch to strong: some replicas are down or cut off. Reconnect and start them first."
    )]
    Absent(Vec<AbsentMember>),
}

impl App {
    /// Starts FaceTwit on `cluster`. `page_config` is a JSON object that is passed to the page.
    pub(crate) async fn start(cluster: Cluster, page_config: Value) -> Arc<Self> {
        // Only a local cluster resets the demo profile. On a LAN, every laptop that starts would overwrite the class's
        // post.
        if cluster.is_local()
            && let Some(node) = cluster.nodes().first()
            && let Err(error) = store::reset(&cluster, node.id(), DEMO_PROFILE).await
        {
            log::warn!("facetwit: cannot create the demo profile: {error}");
        }
        Arc::new(Self {
            cluster,
            page_config,
            guide: guide::Guide::default(),
            control: Permits::new(1),
            uploads: Permits::new(TRANSFERS_MAX),
            downloads: Permits::new(TRANSFERS_MAX),
        })
    }

    /// The mode, the peers and the latest step, as the page gets them.
    pub(crate) async fn overview(&self) -> Value {
        live::overview(self, &self.cluster.links().await)
    }

    /// Ends the step in progress and closes the cluster, which ends the event streams.
    pub(crate) async fn close(&self) {
        self.guide.clear();
        self.cluster.close().await;
    }
}
