//! Redeems an invitation code for a cluster's secret and settings, and stores them in the data directory. `Builder` and
//! the command line share this code, so each can join the other's cluster and start from the other's directory.
//!
//! The secret file is written last, so a directory that has a secret has the settings too.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use serde::{Deserialize, Serialize};

use crate::net::Secret;
use crate::net::discovery::is_lan_denied;
use crate::net::invitation::{self, Code, InviterFailure, InviterFailures, RedeemError};
use crate::protocol::lifecycle::startup::Referral;
use crate::server::Layout;
use crate::server::admin::cluster_file::ClusterRecord;
use crate::server::host::addresses::is_link_local;
use crate::storage::{self, Directory};
use crate::system;
use crate::system::advice::{LAN_DENIED_CAUSE, LAN_DENIED_REMEDY};
use crate::text::{self, SMALL_FILE_BYTES_MAX};

/// The maximum lifetime of a code: the length of a lesson.
pub(crate) const CODE_LIFETIME_MAX: Duration = Duration::from_secs(2 * 3600);

/// How many times the LAN is searched for the inviter. Each search takes about 2 s.
const LAN_SEARCHES_MAX: usize = 3;

/// How the settings file of an invited node begins.
const JOINED_HEADING: &str = "# The settings of the cluster that was joined";

/// How it begins if the secret is that of another instance.
pub(crate) const COPIED_HEADING: &str = "# The settings of another instance in this folder.\n";

/// The payload of an invitation, encoded as MessagePack with field names.
#[derive(Serialize, Deserialize)]
pub(crate) struct InvitationPayload {
    secret: String,
    /// The settings that all members must share, as TOML.
    settings: String,
    /// Whether the inviter guards its data with a password. The password itself stays there.
    has_password: bool,
}

/// The result of redeeming a code.
pub(crate) struct Admission {
    pub(crate) inviter: SocketAddr,
    pub(crate) secret: Secret,
    /// The shared settings and the inviter as a peer, as TOML.
    pub(crate) settings: String,
    /// Whether the inviter has a password. The new node must then not serve the data openly by default.
    pub(crate) has_password: bool,
}

/// Why a code has not worked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error("the inviter has refused the code; compare it with the one that it shows")]
    WrongCode,
    #[error("cannot read the invitation; run the same version of Quorumor as the inviter")]
    Unreadable,
    #[error("{}", .0.explain("`Db::invite` or `quorumor invite`", "`peer`"))]
    NoInviter(InviterFailures),
    #[error("found no invitation: {LAN_DENIED_CAUSE}. To fix: {LAN_DENIED_REMEDY}.")]
    Denied,
}

/// A secret file and a settings file in the data directory, identified by their common stem.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct JoinFiles(&'static str);

impl JoinFiles {
    /// The files that a normal start uses.
    pub(crate) const JOINED: Self = Self("joined");
    /// The files from `--join --merge`. They replace `JOINED` once the merge has succeeded.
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
        // Remove any old secret first, so that it is never paired with the new settings.
        let _ = fs::remove_file(self.secret_file(directory.path()));
        directory
            .write_text(&format!("{}.toml", self.0), settings)
            .and_then(|()| {
                directory.write_text(&format!("{}.secret", self.0), &secret.to_file_text())
            })
            .map_err(|error| error.to_string())
    }

    /// Whether the settings file contains `line`.
    pub(crate) fn has_line(self, data: &Path, line: &str) -> bool {
        text::read(&self.settings_file(data), SMALL_FILE_BYTES_MAX)
            .is_ok_and(|it| it.contains(line.trim_end()))
    }
}

impl InvitationPayload {
    pub(crate) fn encode(secret: &Secret, settings: &str, has_password: bool) -> Vec<u8> {
        let payload =
            Self { secret: secret.to_text(), settings: settings.to_owned(), has_password };
        rmp_serde::to_vec_named(&payload).expect("strings and a flag can be encoded")
    }
}

/// Exchanges `code` for the cluster's secret and settings, at the inviter. `name` is this node's name.
///
/// The first attempt tries `guessed_addresses` and `addresses`. If no inviter is found and `lan_listen_address` is set,
/// searches the LAN up to `LAN_SEARCHES_MAX` times. The error mentions a guessed address only if an inviter answered
/// there.
pub(crate) async fn redeem(
    code: Code,
    name: &str,
    mut guessed_addresses: Vec<SocketAddr>,
    mut addresses: Vec<SocketAddr>,
    lan_listen_address: Option<SocketAddr>,
) -> Result<Admission, JoinError> {
    let mut searches = lan_listen_address.into_iter().cycle().take(LAN_SEARCHES_MAX);
    let mut failures = InviterFailures::default();
    let (inviter, payload) = loop {
        let tried = [std::mem::take(&mut guessed_addresses), addresses.clone()].concat();
        match invitation::redeem(code, name, &tried).await {
            Ok(redeemed) => break redeemed,
            Err(RedeemError::WrongCode) => return Err(JoinError::WrongCode),
            Err(RedeemError::NoInviter(InviterFailures(mut new_failures))) => {
                new_failures.retain(|address, failure| {
                    addresses.contains(address) || failure.reached_inviter()
                });
                failures.0.extend(new_failures);
            }
        }
        let Some(listen) = searches.next() else {
            // The operating system may deny this program access to the LAN, which has its own remedy.
            let is_denied = !failures.0.values().any(InviterFailure::reached_inviter)
                && lan_listen_address.is_some_and(is_lan_denied);
            return Err(if is_denied { JoinError::Denied } else { JoinError::NoInviter(failures) });
        };
        addresses = invitation::browse(listen).await;
    };
    let InvitationPayload { secret, mut settings, has_password } =
        crate::msgpack::decode_named(&payload).map_err(|_| JoinError::Unreadable)?;
    // Name the inviter as a peer, unless its address is IPv6 link-local: that needs a zone, which is not stored.
    if inviter.is_ipv4() || !is_link_local(inviter.ip()) {
        settings =
            format!("peer = [\"{}\"]\n{settings}", SocketAddr::new(inviter.ip(), inviter.port()));
    }
    Ok(Admission {
        inviter,
        secret: secret.parse().map_err(|_| JoinError::Unreadable)?,
        settings,
        has_password,
    })
}

/// Returns the comment line that begins the settings file. It names `code`, so that a restart with the same code
/// recognizes it as already redeemed.
pub(crate) fn code_heading(code: Code) -> String {
    format!("{JOINED_HEADING} with {code}.\n")
}

/// Whether a directory got its secret from an invitation.
pub(crate) fn was_invited(data: &Path) -> bool {
    JoinFiles::JOINED.has_line(data, JOINED_HEADING)
}

/// Returns the referral that a node has from its secret. `discovers` says that it looks for peers on the LAN. Those may
/// have a cluster already, unless this directory has founded it.
pub(crate) fn referral(data: Option<&Path>, discovers: bool) -> Option<Referral> {
    let has_founded = |data: &Path| {
        JoinFiles::JOINED.secret_file(data).exists()
            && !JoinFiles::JOINED.has_line(data, COPIED_HEADING)
    };
    if data.is_some_and(was_invited) {
        Some(Referral::Invitation)
    } else {
        (discovers && !data.is_some_and(has_founded)).then_some(Referral::Peer)
    }
}

/// Formats (name, value) settings and a layout as TOML.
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

/// Whether the file system of `data` can keep other accounts from reading a secret file. It tries that with a test
/// file.
pub(crate) fn can_protect_secret(data: &Path) -> io::Result<bool> {
    let test_file = data.join("joined.probe.new");
    let exposed = system::create_secret(&test_file).and_then(|file| system::exposed_mode(&file));
    // If this fails, the next start removes the file.
    let _ = fs::remove_file(&test_file);
    Ok(exposed?.is_none())
}

/// Whether a directory holds data, or knows other members.
pub(crate) fn is_used(data: &Path) -> bool {
    match ClusterRecord::read(data) {
        Some(record) => record.membership.has_data || !record.membership.members.is_empty(),
        // A restored directory has no cluster record, and neither has one from an earlier release.
        None => storage::has_journal(data).unwrap_or(false),
    }
}

pub(crate) fn knows_members(data: &Path) -> bool {
    ClusterRecord::read(data).is_some_and(|record| !record.membership.members.is_empty())
}
