//! What a code hands over, and how a data directory keeps it. `Builder` and the command line share this, so each can
//! join the other's cluster and start from the other's directory.
//!
//! The secret is written last, so a directory that has it has the settings too.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use serde::{Deserialize, Serialize};

use crate::net::Secret;
use crate::net::discovery::is_lan_denied;
use crate::net::invitation::{self, Code, Miss, Misses, Refused};
use crate::server::Layout;
use crate::server::admin::cluster_file::ClusterRecord;
use crate::server::host::addresses::is_link_local;
use crate::storage::{self, Directory};
use crate::system;
use crate::system::advice::{DENIED, PERMIT};
use crate::text::{self, SMALL_FILE_BYTES_MAX};

/// The longest lifetime of a code: a lesson.
pub(crate) const CODE_LIFETIME_MAX: Duration = Duration::from_secs(2 * 3600);

/// How often the LAN is asked before giving up. Each takes 2 s.
const SEARCHES: usize = 3;

/// What an inviter hands over, as MessagePack with field names.
#[derive(Serialize, Deserialize)]
pub(crate) struct Terms {
    secret: String,
    /// What every member must be told alike, as TOML.
    settings: String,
}

/// What a guest has obtained.
pub(crate) struct Admission {
    pub(crate) inviter: SocketAddr,
    pub(crate) secret: Secret,
    /// The shared settings and the inviter as a peer, as TOML.
    pub(crate) settings: String,
}

/// Why a code has not worked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error("the inviter has refused the code; compare it with the one that it shows")]
    WrongCode,
    #[error("cannot read the invitation; run the same version of Quorumor as the inviter")]
    Unreadable,
    #[error("{}", .0.explain("`Db::invite` or `quorumor invite`", "`peer`"))]
    NoInviter(Misses),
    #[error("found no invitation: {DENIED}. To fix: {PERMIT}.")]
    Denied,
}

/// A pair of files in the data directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stored(&'static str);

impl Stored {
    /// What a start without flags uses.
    pub(crate) const JOINED: Self = Self("joined");
    /// What `--join --merge` has obtained, until the merge has worked.
    pub(crate) const MERGING: Self = Self("joined.merging");

    pub(crate) fn secret_file(self, data: &Path) -> PathBuf {
        data.join(format!("{}.secret", self.0))
    }

    pub(crate) fn settings_file(self, data: &Path) -> PathBuf {
        data.join(format!("{}.toml", self.0))
    }

    pub(crate) fn write(
        self,
        directory: &Directory,
        secret: &Secret,
        settings: &str,
    ) -> Result<(), String> {
        // It may be absent.
        let _ = fs::remove_file(self.secret_file(directory.path()));
        directory
            .write_text(&format!("{}.toml", self.0), settings)
            .and_then(|()| {
                directory.write_text(&format!("{}.secret", self.0), &secret.to_file_text())
            })
            .map_err(|error| error.to_string())
    }

    pub(crate) fn has_line(self, data: &Path, line: &str) -> bool {
        text::read(&self.settings_file(data), SMALL_FILE_BYTES_MAX)
            .is_ok_and(|it| it.contains(line.trim_end()))
    }
}

impl Terms {
    pub(crate) fn encode(secret: &Secret, settings: &str) -> Vec<u8> {
        let terms = Self { secret: secret.to_text(), settings: settings.to_owned() };
        rmp_serde::to_vec_named(&terms).expect("two strings can be encoded")
    }
}

/// Looks for the inviter at `addresses` and `guesses`, and then on the LAN of a node that listens at `lan`. The error
/// names a guess only if an inviter answered there.
pub(crate) async fn redeem(
    code: Code,
    name: &str,
    mut guesses: Vec<SocketAddr>,
    mut addresses: Vec<SocketAddr>,
    lan: Option<SocketAddr>,
) -> Result<Admission, JoinError> {
    let mut searches = lan.into_iter().cycle().take(SEARCHES);
    let mut misses = Misses::default();
    let (inviter, terms) = loop {
        let tried = [std::mem::take(&mut guesses), addresses.clone()].concat();
        match invitation::redeem(code, name, &tried).await {
            Ok(redeemed) => break redeemed,
            Err(Refused::WrongCode) => return Err(JoinError::WrongCode),
            Err(Refused::NoInviter(Misses(mut more))) => {
                more.retain(|address, miss| addresses.contains(address) || miss.is_of_inviter());
                misses.0.extend(more);
            }
        }
        let Some(listen) = searches.next() else {
            let is_denied =
                !misses.0.values().any(Miss::is_of_inviter) && lan.is_some_and(is_lan_denied);
            return Err(if is_denied { JoinError::Denied } else { JoinError::NoInviter(misses) });
        };
        addresses = invitation::browse(listen).await;
    };
    let Terms { secret, mut settings } =
        crate::msgpack::decode_named(&terms).map_err(|_| JoinError::Unreadable)?;
    if inviter.is_ipv4() || !is_link_local(inviter.ip()) {
        settings =
            format!("peer = [\"{}\"]\n{settings}", SocketAddr::new(inviter.ip(), inviter.port()));
    }
    Ok(Admission { inviter, secret: secret.parse().map_err(|_| JoinError::Unreadable)?, settings })
}

/// The first line of the settings that were obtained with `code`.
pub(crate) fn heading(code: Code) -> String {
    format!("# The settings of the cluster that was joined with {code}.\n")
}

/// Settings by name and a layout, as TOML.
pub(crate) fn shared_toml(settings: Vec<(&str, String)>, layout: Option<Layout>) -> String {
    let layout =
        layout.into_iter().flat_map(|it| [("shards", it.shards()), ("replicas", it.replicas())]);
    let all = settings.into_iter().chain(layout.map(|(name, count)| (name, count.to_string())));
    all.map(|(name, value)| toml_line(name, value)).collect()
}

pub(crate) fn toml_line(name: &str, value: String) -> String {
    // A JSON string is a TOML string too.
    format!("{name} = {}\n", serde_json::Value::String(value))
}

/// Whether the directory's drive can hide a file from other accounts.
pub(crate) fn hides_secret(data: &Path) -> io::Result<bool> {
    let probe = data.join("joined.probe.new");
    let exposed = system::create_secret(&probe).and_then(|file| system::exposed_mode(&file));
    // Otherwise the next start removes it.
    let _ = fs::remove_file(&probe);
    Ok(exposed?.is_none())
}

/// Whether a directory holds data, or knows other members.
pub(crate) fn is_used(data: &Path) -> bool {
    match ClusterRecord::read(data) {
        Some(record) => record.membership.has_data || !record.membership.members.is_empty(),
        // A restored directory has no record, nor has one of an earlier release.
        None => storage::has_journal(data).unwrap_or(false),
    }
}

pub(crate) fn knows_members(data: &Path) -> bool {
    ClusterRecord::read(data).is_some_and(|record| !record.membership.members.is_empty())
}
