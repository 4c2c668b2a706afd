//! The comparison that the dashboard offers: the equivalent of `compare --attach --quick --runs 1` in both modes. It
//! runs inside the node, so its requests to the members need no HTTP.

use clap::{Args, FromArgMatches};
use futures_lite::future::{self, Boxed};

use super::Options;
use crate::api::http::Progress;
use crate::lab::output::html;
use crate::lab::output::report::Report;
use crate::lab::results::run::Measurements;
use crate::lab::run::attached::{AttachError, Attached, MemberRpc, Update};
use crate::lab::summary::saved::Comparison;
use crate::protocol::model::id::NodeId;
use crate::server::Node;
use crate::server::rpc::{Request, Responses};

const FLAGS: [&str; 3] = ["--quick", "--runs=1", "--consistency=eventual,strong"];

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
        let config = args.expect("fixed flags").config().expect("fixed flags");
        let report = |update: Update<'_>| match update {
            Update::Notice(sentence) => progress(sentence.to_owned()),
            Update::Run { point, .. } => progress(format!("Measuring {} mode.", point.consistency)),
        };
        let attached = Attached {
            coordinator: node.id(),
            is_local: true,
            config: &config,
            on_update: &report,
        };
        // The report shows a command that repeats it, with a placeholder for this node's address.
        let command = super::attach::command_line(&"HTTP_ADDR", &config);
        let mut measured = Measurements { command, ..Measurements::default() };
        // `future::pending` takes the place of Ctrl-C: nothing interrupts this comparison.
        let result = Box::pin(attached.measure(&node, future::pending(), &mut measured)).await;
        result.map_err(|error| format!("The comparison failed: {error}."))?;
        Ok(html::render(&[Comparison::of(&Report::of(&config, measured, &[], None))]))
    })
}
