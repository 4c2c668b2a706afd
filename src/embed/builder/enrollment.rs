//! Obtains a node's secret and its cluster's settings: from a secret file, from the data directory, from an inviter, or
//! by creating a new cluster.
//!
//! A node that creates or joins a cluster stores both in its data directory, as a secret file and a settings file
//! (`JoinFiles::JOINED`). Later starts resume from those files.

use std::fmt::Display;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::str::FromStr;

use async_std::net::ToSocketAddrs;
use toml::{Table, Value};

use super::{Builder, PEER_PORT};
use crate::embed::error::Error;
use crate::embed::joined::{self, Admission, JoinError, JoinFiles};
use crate::net::Secret;
use crate::net::invitation::Code;
use crate::server::Layout;
use crate::server::admin::cluster_file::ClusterRecord;
use crate::storage::Directory;
use crate::text::{self, SMALL_FILE_BYTES_MAX};

/// The line that marks a settings file as written by a `Builder`. A file without it comes from the command line, and is
/// used only if the program calls `create` or `join`: a program that just opens such a directory must not begin to
/// listen on the LAN.
const BUILDER_MARKER: &str = "# A program that embeds a node starts as this member.\n";

/// How a node without a secret file gets its secret. `Join` holds the code, or its parse error for `start` to report.
#[derive(Clone, Debug)]
pub(super) enum Enrollment {
    Create,
    Join(Result<Code, String>),
}

impl Builder {
    /// Returns `Create` if an earlier start through a `Builder` has stored a secret. `Create` reuses a stored secret,
    /// so the node resumes that cluster.
    pub(super) fn stored_enrollment(&self) -> Option<Enrollment> {
        let data = self.data_dir.as_deref().filter(|_| self.secret_file.is_none())?;
        let is_stored = JoinFiles::JOINED.secret_file(data).exists()
            && JoinFiles::JOINED.has_line(data, BUILDER_MARKER);
        is_stored.then_some(Enrollment::Create)
    }

    /// Returns the secret, and fills in the settings that come with it.
    pub(super) async fn obtain_secret(&mut self) -> Result<Option<Secret>, Error> {
        let given =
            self.secret_file.as_deref().map(Secret::read).transpose().map_err(Error::start)?;
        let code = match self.enrollment.clone() {
            None => return Ok(given),
            Some(Enrollment::Create) => None,
            Some(Enrollment::Join(code)) => Some(code.map_err(Error::Invalid)?),
        };
        let data = self.data_dir.clone();
        // The first line of the settings file names the code that was used.
        let code_line = code.map(joined::code_heading).unwrap_or_default();
        // Resume with a stored secret, unless the program passes a code other than the one that obtained it.
        if let Some(data) = data.as_deref().filter(|it| JoinFiles::JOINED.secret_file(it).exists())
            && (code.is_none() || JoinFiles::JOINED.has_line(data, &code_line))
        {
            return self.resume(data).map(|stored| given.or(Some(stored)));
        }
        // Check the directory first, so that a failure does not use up the code.
        let directory = data
            .as_deref()
            .map(|data| self.open_for_new_secret(data, code.is_some()))
            .transpose()?;
        let (secret, settings) = match code {
            Some(code) => self.redeem(code).await.map(|it| (it.secret, it.settings))?,
            None => {
                let layout = self.requested_layout().map_err(Error::Invalid)?;
                // A directory that has been used keeps its own layout, so store the requested one only in a new
                // directory.
                let is_new = directory.as_ref().is_none_or(|it| !it.has_journal().unwrap_or(true));
                (
                    given.map_or_else(Secret::generate, Ok).map_err(Error::start)?,
                    self.shared_toml(layout.filter(|_| is_new)),
                )
            }
        };
        let adopts_peers = true;
        self.adopt_settings(&settings, adopts_peers)
            .map_err(|_| Error::start(JoinError::Unreadable))?;
        if let Some(directory) = directory {
            let text = code_line
                + BUILDER_MARKER
                + &joined::toml_line("name", self.name.clone())
                + &settings;
            JoinFiles::JOINED.write(&directory, &secret, &text).map_err(Error::start)?;
        }
        Ok(Some(secret))
    }

    /// Returns the settings that all members must share, as TOML.
    pub(super) fn shared_toml(&self, layout: Option<Layout>) -> String {
        let all = [
            ("cluster", self.cluster.clone()),
            ("conditional-writes", self.conditional_writes.map(|it| it.to_string())),
            ("clock", self.clock.map(|it| it.to_string())),
            ("voters", self.voters.map(|it| it.to_string())),
        ];
        joined::shared_toml(
            all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect(),
            layout,
        )
    }

    /// Adopts the settings that are stored in the data directory, and returns the stored secret.
    fn resume(&mut self, data: &Path) -> Result<Secret, Error> {
        let file = JoinFiles::JOINED.settings_file(data);
        let text = text::read(&file, SMALL_FILE_BYTES_MAX).map_err(|why| why.to_string());
        // The stored settings name the inviter as a peer. Use that only while the node knows no other member: without a
        // peer to dial, it would start a cluster of its own.
        let adopted =
            text.and_then(|text| self.adopt_settings(&text, !joined::knows_members(data)));
        adopted.map_err(|why| Error::start(format!("{}: {why}", file.display())))?;
        Secret::read(&JoinFiles::JOINED.secret_file(data)).map_err(Error::start)
    }

    /// Opens the data directory, and checks that a new secret may be stored in it. `is_joining` is false when the node
    /// creates a cluster.
    fn open_for_new_secret(&self, data: &Path, is_joining: bool) -> Result<Directory, Error> {
        let directory = Directory::open(data).map_err(Error::start)?;
        let is_used = joined::is_used(data);
        let problem = if is_joining && is_used && JoinFiles::JOINED.secret_file(data).exists() {
            "already belongs to a cluster: start without the code to stay in it, or join with a new `data_dir`"
        } else if is_joining && is_used && !self.allows_merge {
            "already has data: join with a new `data_dir`, or set `merge` to bring the data along"
        } else if !is_joining
            && self.secret_file.is_none()
            && ClusterRecord::read(data).is_some_and(|it| it.had_secret())
        {
            "belongs to a cluster with a secret: pass that with `secret_file`, or use a new `data_dir`"
        } else if !joined::can_protect_secret(data).map_err(Error::start)? {
            "is on a drive that cannot hide the secret from other accounts: use a `data_dir` in your home folder"
        } else {
            return Ok(directory);
        };
        Err(Error::Invalid(format!("{} {problem}", data.display())))
    }

    /// Exchanges the code for the secret and the settings. Looks for the inviter among the named peers, or else on this
    /// machine and, with discovery, on the LAN.
    async fn redeem(&self, code: Code) -> Result<Admission, Error> {
        let mut peer_addresses = Vec::new();
        for (host, port) in self.parsed_peers().map_err(Error::Invalid)? {
            match (host.as_str(), port).to_socket_addrs().await {
                Ok(found) => peer_addresses.extend(found),
                Err(why) => log::warn!("cannot resolve {host}: {why}"),
            }
        }
        let this_machine =
            self.peers.is_empty().then(|| SocketAddr::from((Ipv4Addr::LOCALHOST, PEER_PORT)));
        let lan = (self.peers.is_empty() && self.has_discovery()).then(|| self.listen_address());
        let admission =
            joined::redeem(code, &self.name, Vec::from_iter(this_machine), peer_addresses, lan)
                .await
                .map_err(Error::start)?;
        let is_open = self.password.is_none() && self.redis.or(self.http).is_some();
        if admission.has_password && is_open && !self.is_unguarded {
            return Err(Error::Invalid(
                "the inviter guards the data with a password: set `password` or `unguarded`, or open no `redis` or `http` listener".to_owned(),
            ));
        }
        Ok(admission)
    }

    /// Fills the settings that the program has not set from `toml`. With `adopts_peers`, that includes the peers.
    fn adopt_settings(&mut self, toml: &str, adopts_peers: bool) -> Result<(), String> {
        let table: Table = toml::from_str(toml).map_err(|why| why.to_string())?;
        set_if_unset(&mut self.cluster, &table, "cluster")?;
        set_if_unset(&mut self.conditional_writes, &table, "conditional-writes")?;
        set_if_unset(&mut self.clock, &table, "clock")?;
        set_if_unset(&mut self.voters, &table, "voters")?;
        set_if_unset(&mut self.shards, &table, "shards")?;
        set_if_unset(&mut self.replicas, &table, "replicas")?;
        if let Some(peers) = table.get("peer").filter(|_| adopts_peers && self.peers.is_empty()) {
            let peers = peers.as_array().map_or(std::slice::from_ref(peers), Vec::as_slice);
            self.peers.extend(peers.iter().filter_map(Value::as_str).map(str::to_owned));
        }
        Ok(())
    }
}

fn set_if_unset<T: FromStr<Err: Display>>(
    setting: &mut Option<T>,
    table: &Table,
    name: &str,
) -> Result<(), String> {
    let text = match table.get(name) {
        None => return Ok(()),
        Some(Value::String(text)) => text.clone(),
        Some(Value::Integer(number)) => number.to_string(),
        Some(_) => return Err(format!("`{name}` must be a string or a whole number")),
    };
    setting.get_or_insert(text.parse().map_err(|why| format!("`{name}`: {why}"))?);
    Ok(())
}
