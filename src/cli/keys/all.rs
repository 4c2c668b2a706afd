//! `quorumor get --all`: prints each replica's copy of a key. The node queries the replicas and compares them.

use std::time::Duration;

use futures_lite::future;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Options, output};
use crate::cli::Exit;
use crate::cli::client::{self, FetchError};
use crate::text::{counted, printable};

/// How long a node waits for a linked member that does not respond.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The widest that a column is padded. Longer entries overflow it.
const COLUMN_CHARS_MAX: usize = 40;

/// The response of `/inspect`.
#[derive(Deserialize)]
struct Comparison {
    agree: bool,
    peers: Vec<Replica>,
}

/// One replica's copy of the key.
#[derive(Deserialize)]
struct Replica {
    name: String,
    /// How this copy compares with the newest one:
    ///
    /// - `same` or `differs`;
    /// - `trailing`: in strong mode, this copy was only behind, because the key keeps changing. A second poll showed
    ///   that it had caught up with the newest copy of the first poll;
    /// - `silent`: the replica did not answer.
    state: String,
    error: Option<String>,
    /// The key's Redis type, or `none`.
    kind: String,
    preview: String,
    truncated: bool,
    /// The key's write with the greatest stamp.
    winner: Option<Winner>,
}

#[derive(Deserialize)]
struct Winner {
    stamp_text: String,
}

pub(super) fn run(key: &[u8], options: &Options) -> Result<(), Exit> {
    let (node, key) = (options.target.http()?, output::json_bytes(key));
    let inspection = async {
        let request = json!({ "key": key }).to_string();
        let body = client::post(node, "/inspect", request.into(), INSPECT_TIMEOUT).await?;
        let response: Value = serde_json::from_slice(&body)?;
        Ok((Comparison::deserialize(&response)?, response))
    };
    let (comparison, mut response) =
        future::block_on(inspection).map_err(|error: FetchError| error.report(node))?;
    let printed = if options.json {
        response["key"] = key;
        output::json_line(&response)
    } else {
        lines(&comparison.peers).iter().try_for_each(|line| output::line(line))
    };
    if !comparison.agree {
        Err(Exit::NotConverged.because(disagreement(&comparison.peers)))
    } else if comparison.peers.iter().all(|it| it.kind == "none") {
        Err(Exit::NotFound.because("no such key at any replica"))
    } else {
        printed
    }
}

/// One line per replica, in columns.
fn lines(replicas: &[Replica]) -> Vec<String> {
    let looks_same = |replica: &Replica| {
        let mut agreeing = replicas.iter().filter(|it| it.state == "same");
        agreeing.any(|it| it.value() == replica.value() && it.stamp() == replica.stamp())
    };
    let row = |replica: &Replica| {
        let remark = match replica.state.as_str() {
            "differs" if looks_same(replica) => "differs in its TTL or in what is not shown",
            "differs" => "differs",
            "trailing" => "is applying newer writes",
            _ => replica.error.as_deref().unwrap_or_default(),
        };
        [replica.name.as_str(), &replica.value(), replica.stamp(), remark].map(printable)
    };
    let rows: Vec<_> = replicas.iter().map(row).collect();
    let [name_width, value_width, stamp_width] = [0, 1, 2].map(|column: usize| {
        let widths = rows.iter().map(|row| row[column].chars().count());
        widths.filter(|width| *width <= COLUMN_CHARS_MAX).max().unwrap_or_default()
    });
    let line = |[name, value, stamp, remark]: &[String; 4]| {
        format!("{name:name_width$}  {value:value_width$}  {stamp:stamp_width$}  {remark}")
            .trim_end()
            .to_owned()
    };
    rows.iter().map(line).collect()
}

/// Counts the replicas that keep the comparison from succeeding, by cause.
fn disagreement(replicas: &[Replica]) -> String {
    if replicas.is_empty() {
        return "no node serves the key's shard yet: see `quorumor shards`".to_owned();
    }
    let parts = [("differs", "differs", "differ"), ("silent", "does not answer", "do not answer")];
    let parts = parts.into_iter().filter_map(|(state, singular, plural)| {
        let count = replicas.iter().filter(|it| it.state == state).count();
        (count > 0).then(|| format!("{count} {}", if count == 1 { singular } else { plural }))
    });
    format!(
        "of {}, {}",
        counted(replicas.len(), "replica"),
        parts.collect::<Vec<_>>().join(" and ")
    )
}

impl Replica {
    fn value(&self) -> String {
        let (preview, more) = (&self.preview, if self.truncated { "…" } else { "" });
        match self.kind.as_str() {
            _ if self.error.is_some() => "(no answer)".to_owned(),
            "none" => "(no such key)".to_owned(),
            "string" => format!("\"{preview}\"{more}"),
            kind if preview.is_empty() => format!("({kind})"),
            kind => format!("({kind}) {preview}{more}"),
        }
    }

    fn stamp(&self) -> &str {
        self.winner.as_ref().map_or("", |it| &it.stamp_text)
    }
}
