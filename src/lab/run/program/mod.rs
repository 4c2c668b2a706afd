//! Measures a user's own node, which speaks the protocol and the broadcast workload of Maelstrom.
//!
//! `clients` makes the requests, `network` carries them and the nodes' messages to the `processes`, and `readings`
//! turns the replies into the per-write records that every other run has.

mod clients;
mod network;
mod processes;
mod readings;

use std::sync::Arc;

use crate::lab::plan::config::{CompareConfig, Configuration, Consistency, Spreading};
use crate::lab::plan::point::Point;
use crate::lab::summary::finished::Run;
use crate::protocol::config::Strategy;
use crate::protocol::profile::Profile;
use clients::Clients;
use network::Network;
use processes::Processes;

/// The longest line of a node. It grows with the writes, since a read returns all of them.
const LINE_BYTES: usize = 1 << 20;
const LINE_BYTES_PER_WRITE: usize = 32;

/// The experiment with a program. Its mode and strategy are placeholders.
pub(in crate::lab) fn point(
    command: &str,
    config: &CompareConfig,
    profile: &Arc<Profile>,
    nodes: usize,
) -> Point {
    let spreading = Spreading { eager: true, strategy: Strategy::PushPull };
    let configuration = Configuration {
        consistency: Consistency::Eventual,
        spreading,
        profile: Arc::clone(profile),
        nodes,
    };
    let mut point = Point::new(config, &configuration);
    point.conditions.program = Some(command.to_owned());
    point
}

/// Makes run number `run`. Dropping the future kills the processes.
pub(crate) async fn measure(command: &str, point: &Point, run: usize) -> Result<Run, String> {
    let (nodes, config) = (point.configuration.nodes, &point.config);
    let mut processes =
        Processes::start(command, nodes, LINE_BYTES + LINE_BYTES_PER_WRITE * config.writes)
            .map_err(|error| format!("cannot start {nodes} processes: {error}"))?;
    match Clients::run(point, run, Network::new(&mut processes, nodes, config.run_seed(run))).await
    {
        Ok(run) => Ok(run),
        Err(failure) => Err(processes.explain(failure).await),
    }
}
