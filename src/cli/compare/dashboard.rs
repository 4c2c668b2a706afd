//! The comparison that the dashboard offers: the equivalent of `compare --attach --quick --runs 1` in both modes. It
//! runs inside the node, so its requests to the members need no HTTP.

use clap::{Args, FromArgMatches};
use futures_lite::future::{self, Boxed};

use super::Options;
use crate::api::http::Progress;
use crate::lab::output::html;
use crate::lab::output::report::Report;
use crate::lab::plan::axes::Axes;
use crate::lab::results::finished::Measurements;
use crate::lab::run::attached::{AttachError, Attached, MemberRpc, Update};
use crate::lab::summary::saved::Comparison;
use crate::protocol::model::id::NodeId;
use crate::server::Node;
use crate::server::rpc::{Request, Responses};

const FLAGS: [&str; 2] = ["--quick", "--runs=1"];

impl MemberRpc for Node {
    async fn call_all(&self, requests: Vec<(NodeId, Request)>) -> Result<Responses, AttachError> {
        Ok(self.host().call_all(requests).await)
    }
}

/// Measures the cluster of `node` and returns the HTML report.
pub(in crate::cli) fn compare(node: Node, progress: Progress) -> Boxed<Result<String, String>> {
    Box::pin(async move {
        // Parse the fixed flags, to get the same defaults as the command line.
        let command = Options::augment_args(clap::Command::new("compare").no_binary_name(true));
        let args = Options::from_arg_matches(&command.get_matches_from(FLAGS));
        let mut config = args.expect("fixed flags").config().expect("fixed flags");
        let report = |update: Update<'_>| match update {
            Update::Notice(sentence) => progress(sentence.to_owned()),
            Update::Run { point, .. } => {
                progress(format!("Measuring {} mode.", point.configuration.consistency))
            }
        };
        // An attached comparison measures only the cluster's current mode, unless the axes list the modes.
        let levels = config.consistency.iter().map(|mode| (*mode).into()).collect();
        let axes = Axes { consistencies: levels, ..Axes::default() };
        let attached = Attached {
            coordinator: node.id(),
            is_local: true,
            config: &config,
            axes: &axes,
            on_update: &report,
        };
        // The report shows a command that repeats it, with a placeholder for this node's address.
        let command = Some(super::attach::command_line(&"HTTP_ADDR", &attached));
        let mut measured = Measurements { command, ..Measurements::default() };
        // `future::pending` takes the place of Ctrl-C: nothing interrupts this comparison.
        let result = Box::pin(attached.measure(&node, future::pending(), &mut measured)).await;
        result.map_err(|error| format!("The comparison failed: {error}."))?;
        config.interval = node.config().interval;
        Ok(html::render(&[Comparison::of(&Report::of(&config, measured, &[], None))]))
    })
}
