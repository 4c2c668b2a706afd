//! Chooses a node's password file and TLS files, and keeps that choice in the data directory.
//!
//! For each, the first of these decides: its flag, the directory's record, and the record of another instance in the
//! folder. `none` is recorded too, so that the node does not take a sibling's file again.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use super::prepare::InvalidSetting;
use super::siblings;
use crate::cli::Exit;
use crate::cli::settings::Settings;
use crate::embed::password::{PasswordRecord, PlainPassword, read_password};
use crate::net::{GuardPolicy, Guards};
use crate::server::Node;
use crate::server::config::guard_record::{GuardRecord, NONE, named_file};

/// Fills the unset guards from the data directory or a sibling. Fails if the directory would lose a guard by that.
pub(in crate::cli) fn with_remembered(settings: Settings) -> Result<Settings, InvalidSetting> {
    let own = settings.data_directory();
    let siblings = siblings::related_directories(&settings);
    let mut filled = settings.clone();
    if settings.tls_cert_file.as_deref() == Some(Path::new(NONE)) {
        (filled.tls_key_file, filled.tls_ca_cert_file) = (Some(NONE.into()), Some(NONE.into()));
    }
    for data in own.into_iter().chain(siblings.iter().map(PathBuf::as_path)) {
        let refuse = |guards: Guards, why: &str| {
            let (data, advice) = (data.display(), guards.advice());
            let message = format!("{data} was used with {guards}{why}. Pass {advice}");
            InvalidSetting::new(Exit::Refused, message)
        };
        let undecided = policy(&filled).undecided;
        if undecided == Guards::default() {
            break;
        }
        let record =
            GuardRecord::read(data).map_err(|why| refuse(undecided, &format!(": {why}")))?;
        // A sibling's `none` is its own choice.
        let is_own = Some(data) == own;
        let usable = |file: Option<PathBuf>| file.filter(|it| is_own || it != Path::new(NONE));
        if undecided.password {
            let refuse =
                |why| refuse(Guards { password: true, ..Guards::default() }, &format!(": {why}"));
            let stored = PasswordRecord::read(data).map_err(refuse)?;
            // A program may have set a password since the operator removed one.
            let removed = (!record.required.password).then(|| NONE.into());
            filled.requirepass_file = usable(stored.and_then(|it| it.file.or(removed)));
            filled
                .password_file()
                .map(read_password)
                .transpose()
                .map_err(|it| refuse(it.to_string()))?;
        }
        filled.tls_cert_file = filled.tls_cert_file.or(usable(record.tls_cert_file));
        filled.tls_key_file = filled.tls_key_file.or(usable(record.tls_key_file));
        filled.tls_ca_cert_file = filled.tls_ca_cert_file.or(usable(record.tls_ca_cert_file));
        if let Some(missing) =
            record.required.shared_with(policy(&filled).undecided).filter(|_| is_own)
        {
            return Err(refuse(missing, ", and this node would serve its data without"));
        }
    }
    Ok(filled)
}

/// Returns the guards that `settings` give a node, and those that they leave open.
pub(in crate::cli) fn policy(settings: &Settings) -> GuardPolicy {
    let guards = |is_member: fn(Option<&Path>) -> bool| Guards {
        password: is_member(settings.requirepass_file.as_deref()),
        tls: is_member(settings.tls_cert_file.as_deref()),
        client_certificates: is_member(settings.tls_ca_cert_file.as_deref()),
    };
    GuardPolicy {
        active: guards(|it| named_file(it).is_some()),
        undecided: guards(|it| it.is_none()),
    }
}

/// Returns what the data directory remembers of `settings`, apart from the password file.
pub(super) fn record(settings: &Settings) -> GuardRecord {
    let stored = |setting: &Option<PathBuf>| {
        let absolute = named_file(setting.as_deref()).and_then(|it| std::path::absolute(it).ok());
        absolute.or_else(|| setting.clone())
    };
    GuardRecord {
        required: policy(settings).active,
        tls_cert_file: stored(&settings.tls_cert_file),
        tls_key_file: stored(&settings.tls_key_file),
        tls_ca_cert_file: stored(&settings.tls_ca_cert_file),
    }
}

/// Reads the node's password, if it has one.
pub(in crate::cli) fn password(
    settings: &Settings,
) -> Result<Option<PlainPassword>, InvalidSetting> {
    let password = settings.password_file().map(read_password).transpose();
    password.map_err(|error| InvalidSetting::new(error.exit(), error))
}

/// Records `--requirepass-file` in the node's data directory, with the addresses at which it serves clients.
pub(super) fn remember_password(
    node: &Node,
    settings: &Settings,
    password: Option<&PlainPassword>,
    listeners: &[SocketAddr],
) -> Result<(), Exit> {
    let Some(directory) = node.directory().filter(|_| settings.requirepass_file.is_some()) else {
        return Ok(());
    };
    let record = match settings.password_file().zip(password) {
        Some((file, password)) => {
            PasswordRecord::new(directory.path(), file, &password.0, listeners)
        }
        None => Ok(PasswordRecord::default()),
    };
    record.map_err(|error| error.to_string()).and_then(|it| it.write(directory)).map_err(|why| {
        Exit::Failed.because(format!("cannot record the password file for later starts: {why}"))
    })
}
