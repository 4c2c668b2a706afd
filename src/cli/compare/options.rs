//! All flags of `quorumor compare`: [`CompareArgs`], whose fields are fixed, and the later ones.

use std::path::PathBuf;

use clap::Args;

use super::CompareArgs;
use super::layouts::LayoutArgs;
use crate::cli::client::{Credentials, Endpoint, HttpAddress};
use crate::cli::settings::parse;
use crate::protocol::clock::Clock;

// Without its default, `args.consistency` is empty unless the flag was given.
#[derive(Debug, Clone, Args)]
#[command(mut_arg("consistency", |arg| arg.default_value(None).help(CONSISTENCY_HELP)))]
pub(crate) struct Options {
    #[command(flatten)]
    pub(super) args: CompareArgs,

    /// Write a self-contained report with charts to FILE, or to standard output if it is -.
    #[arg(long, value_name = "FILE", value_parser = parse::path())]
    pub(super) html: Option<PathBuf>,

    /// Show every column and definition, as when the output is not a terminal.
    #[arg(long)]
    pub(super) wide: bool,

    /// Clocks that stamp writes: lamport, hybrid. Strong mode runs with the first only.
    #[arg(long, value_name = "LIST", value_delimiter = ',', default_value = "lamport")]
    pub(super) clock: Vec<Clock>,

    #[command(flatten)]
    pub(super) layouts: LayoutArgs,

    /// Measure the running cluster of the node with this HTTP address.
    ///
    /// Measures the current mode and strategy. An explicit --consistency or --strategies switches
    /// the whole cluster, for its clients too, and restores it afterwards.
    #[arg(long, value_name = "HTTP_ADDR")]
    #[arg(conflicts_with_all = ["simulate", "profiles", "nodes", "clock", "interval", "fanout"])]
    attach: Option<HttpAddress>,

    #[command(flatten)]
    credentials: Credentials,
}

const CONSISTENCY_HELP: &str = "Consistency modes: eventual, strong. Strong mode replicates through \
    the log, so it runs with the first strategy only [default: eventual,strong]";

impl From<CompareArgs> for Options {
    fn from(args: CompareArgs) -> Self {
        Self {
            args,
            html: None,
            wide: false,
            clock: vec![Clock::default()],
            layouts: LayoutArgs::default(),
            attach: None,
            credentials: Credentials::default(),
        }
    }
}

impl Options {
    /// The node to attach to, if any.
    pub(super) fn endpoint(&self) -> Option<Endpoint> {
        Some(Endpoint { address: self.attach.clone()?, credentials: self.credentials.clone() })
    }

    /// The files to write; `-` is standard output.
    pub(super) fn outputs(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.args.json, &self.args.csv, &self.html].into_iter().flatten()
    }
}
