//! `quorumor link`: cuts, heals and slows links, and stops and starts `dev` peers.

use std::time::Duration;

use clap::{Args, Subcommand};
use comfy_table::{Table, presets};
use hyper::Method;
use serde_json::{Value, json};

use super::Exit;
use super::client::{self, Endpoint, FetchError};
use super::settings::parse;
use crate::text::printable;

/// The request timeout. It exceeds the time that a node waits for members behind slow or just healed links.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
#[command(mut_args(|arg| arg.global(true)))]
pub(super) struct LinkArgs {
    #[command(subcommand)]
    action: Option<Action>,

    #[command(flatten)]
    node: Endpoint,

    /// Prints JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Lists the faults. This is the default.
    List,
    /// Measures round trip, loss and rate between all members.
    ///
    /// It fills the links for under a second at a time, and stores nothing in the cluster.
    Test {
        /// Write the network as a profile, for `compare --profiles` and `dev --profile`.
        #[arg(long, value_name = "FILE.toml", value_parser = parse::path())]
        save: Option<std::path::PathBuf>,
    },
    /// Drops all packets between two peers, or isolates one peer.
    Cut {
        /// A peer's name, id or id prefix.
        a: String,
        /// The other end [default: every other peer].
        b: Option<String>,
    },
    /// Removes cuts, latency and loss.
    Heal(Ends),
    /// Sets latency and packet loss.
    #[command(group = clap::ArgGroup::new("fault").required(true).multiple(true))]
    Set {
        #[command(flatten)]
        ends: Ends,
        /// Added one-way latency, at most 2s.
        #[arg(long, value_name = "TIME", value_parser = parse::duration, group = "fault")]
        latency: Option<Duration>,
        /// Share of packets lost in each direction, such as 10%.
        #[arg(long, value_name = "PERCENT", value_parser = parse_loss, group = "fault")]
        loss: Option<f64>,
    },
    /// Stops a peer of `quorumor dev`. It keeps its data.
    Stop {
        /// The peer's name, id or id prefix.
        peer: String,
    },
    /// Starts a stopped peer of `quorumor dev`.
    Start {
        /// The peer's name, id or id prefix.
        peer: String,
    },
}

#[derive(Debug, Args)]
struct Ends {
    /// A peer's name, id or id prefix [default: all links].
    a: Option<String>,
    /// The other end [default: every other peer].
    b: Option<String>,
}

impl Action {
    /// Returns the route and body of the action's POST, or `None` if it changes nothing.
    fn request(self) -> Option<(&'static str, Value)> {
        Some(match self {
            Self::List | Self::Test { .. } => return None,
            Self::Cut { a, b } => ("/links", json!({ "a": a, "b": b, "cut": true })),
            Self::Heal(Ends { a: None, .. }) => ("/links/heal", json!({})),
            Self::Heal(Ends { a, b }) => {
                ("/links", json!({ "a": a, "b": b, "cut": false, "latency_ms": 0, "loss": 0 }))
            }
            Self::Set { ends: Ends { a, b }, latency, loss } => {
                let latency = latency.map(|time| time.as_secs_f64() * 1e3);
                ("/links", json!({ "a": a, "b": b, "latency_ms": latency, "loss": loss }))
            }
            Self::Stop { peer } => ("/peers/stop", json!({ "peer": peer })),
            Self::Start { peer } => ("/peers/start", json!({ "peer": peer })),
        })
    }
}

pub(super) async fn run(args: LinkArgs) -> Exit {
    if let Some(Action::Test { save }) = &args.action {
        return super::link_test::run(&args.node, args.json, save.as_deref()).await;
    }
    let faults = send(&args.node, args.action.and_then(Action::request)).await;
    args.node.show(faults, args.json, describe)
}

/// Sends the action's POST, or a GET without one. Either returns the faults that are now in effect.
async fn send(node: &Endpoint, post: Option<(&str, Value)>) -> Result<Value, FetchError> {
    let Some((path, body)) = post else {
        return client::fetch(node, Method::GET, "/links", REQUEST_TIMEOUT).await;
    };
    Ok(serde_json::from_slice(
        &client::post(node, path, body.to_string().into(), REQUEST_TIMEOUT).await?,
    )?)
}

/// Parses a percentage into a fraction. Only 0 may lack the `%` sign, because a bare 0.5 could also mean a fraction.
fn parse_loss(text: &str) -> Result<f64, String> {
    let percent = text.trim().strip_suffix('%').or((text.trim() == "0").then_some("0"));
    match percent.and_then(|number| number.trim().parse::<f64>().ok()) {
        Some(percent) if (0.0..=100.0).contains(&percent) => Ok(percent / 100.0),
        _ => Err("expected a percentage from 0% to 100%, such as 10% or 0.5%".to_owned()),
    }
}

fn describe(faults: &Value) -> String {
    let list = |key: &str| faults[key].as_array().into_iter().flatten();
    let name = |peer: &Value| printable(peer["name"].as_str().unwrap_or_default());
    let mut rows: Vec<_> = list("links")
        .map(|link| {
            let (a, b) = (name(&link["a"]), name(&link["b"]));
            let number = |key: &str| link[key].as_f64().unwrap_or_default();
            [
                format!("{} - {}", (&a).min(&b), (&a).max(&b)),
                if link["cut"] == true { "cut" } else { "open" }.to_owned(),
                format!("{} ms", number("latency_ms")),
                // Show the fraction as a percentage, with up to three decimals.
                format!("{}%", (number("loss") * 1e5).round() / 1e3),
            ]
        })
        .collect();
    rows.sort();
    let mut lines = vec![if rows.is_empty() {
        "no link faults".to_owned()
    } else {
        let mut table = Table::new();
        table.load_preset(presets::NOTHING).set_header(["link", "state", "latency", "loss"]);
        table.add_rows(rows).trim_fmt()
    }];
    for (key, label) in
        [("stopped", "stopped"), ("unreachable", "unreachable, so their own faults are not listed")]
    {
        let names: Vec<_> = list(key).map(name).collect();
        lines.extend((!names.is_empty()).then(|| format!("{label}: {}", names.join(", "))));
    }
    lines.join("\n") + "\n"
}
