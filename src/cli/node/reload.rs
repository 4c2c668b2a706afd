//! Handles SIGHUP: reloads the TLS files, and names the changed settings that only a restart applies.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use futures_lite::{StreamExt, future};

use super::ServingNode;
use super::prepare::client_tls;
use crate::cli::settings::Settings;
use crate::system::Signals;
use crate::text::{self, SMALL_FILE_BYTES_MAX, printable};

/// The files that a node reads only at its start, and what they said then.
pub(super) struct Sources {
    config: Option<(PathBuf, toml::Table)>,
    /// The setting that names each file, its path and its hash.
    secrets: Vec<(&'static str, PathBuf, Option<blake3::Hash>)>,
}

impl Sources {
    /// Reads the files. It leaves out pipes, which the node has emptied.
    pub(super) fn new(config: Option<PathBuf>, settings: &Settings) -> Self {
        let config = config.filter(|path| path.is_file());
        let secrets = [
            ("secret-file", &settings.secret_file),
            ("second-secret-file", &settings.second_secret_file),
            ("requirepass-file", &settings.requirepass_file),
        ];
        let with_hash = |(name, path): (_, &Option<PathBuf>)| {
            let path = path.as_ref().filter(|path| path.is_file())?;
            Some((name, path.clone(), hash(path)))
        };
        Self {
            config: config.and_then(|path| read_table(&path).ok().map(|table| (path, table))),
            secrets: secrets.into_iter().filter_map(with_hash).collect(),
        }
    }

    /// Returns the names of the settings whose values or files have changed.
    fn changed(&self) -> Result<BTreeSet<String>, String> {
        let secrets = self.secrets.iter().filter(|(_, path, before)| hash(path) != *before);
        let mut names: BTreeSet<_> = secrets.map(|(name, ..)| (*name).to_owned()).collect();
        if let Some((path, before)) = &self.config {
            let now = read_table(path).map_err(|why| format!("{}: {why}", path.display()))?;
            let keys = before.keys().chain(now.keys());
            names.extend(keys.filter(|key| before.get(*key) != now.get(*key)).cloned());
        }
        Ok(names)
    }
}

fn read_table(path: &Path) -> Result<toml::Table, String> {
    let text = text::read(path, SMALL_FILE_BYTES_MAX).map_err(|error| error.to_string())?;
    let table = toml::from_str::<Settings>(&text).and_then(|_| toml::from_str(&text));
    table.map_err(|error| error.message().to_owned())
}

fn hash(path: &Path) -> Option<blake3::Hash> {
    std::fs::read(path).ok().map(|bytes| blake3::hash(&bytes))
}

/// Reloads on each signal. Never completes.
pub(super) async fn on_signals(
    mut signals: Signals,
    serving: &ServingNode,
    settings: &Settings,
    sources: &Sources,
) {
    while signals.next().await.is_some() {
        match (&serving.tls, client_tls(settings)) {
            (Some(tls), Ok(Some(fresh))) => {
                tls.replace(&fresh);
                log::info!("SIGHUP: new connections use the reloaded TLS files");
            }
            (_, Err(invalid)) => {
                log::error!("SIGHUP: {}; the previous TLS files stay in use", invalid.message);
            }
            _ => log::info!("SIGHUP: no TLS files to reload; SIGTERM stops the node"),
        }
        match sources.changed() {
            Ok(names) if names.is_empty() => {}
            Ok(names) => log::warn!(
                "SIGHUP: these settings have changed, and only a restart applies them: {}",
                printable(&Vec::from_iter(names).join(", "))
            ),
            Err(why) => log::error!("SIGHUP: the next start will fail: {}", printable(&why)),
        }
    }
    future::pending().await
}
