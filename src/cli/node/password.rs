//! Chooses a node's password file, and keeps that choice in the data directory.
//!
//! The first of these decides: `--requirepass-file`, the directory's record, and the record of another instance in the
//! folder. `--requirepass-file none` is recorded too, so that the node does not take a sibling's password again.

use std::net::SocketAddr;
use std::path::Path;

use super::prepare::InvalidSetting;
use super::siblings;
use crate::cli::Exit;
use crate::cli::settings::Settings;
use crate::embed::password::{PasswordRecord, PlainPassword, read_password};
use crate::server::Node;

const REMEDY: &str =
    "Pass --requirepass-file FILE, or remove the password with --requirepass-file none";

/// Fills an unset `--requirepass-file` from the data directory or a sibling. Fails if that file cannot be used.
pub(in crate::cli) fn with_remembered(settings: Settings) -> Result<Settings, InvalidSetting> {
    if settings.requirepass_file.is_some() {
        return Ok(settings);
    }
    let own_directory = settings.data_directory().map(Path::to_owned);
    let directories = own_directory.iter().cloned().chain(siblings::related_directories(&settings));
    for data in directories {
        let refuse = |why: String| {
            let message = format!("{} was used with a password: {why}. {REMEDY}", data.display());
            InvalidSetting::new(Exit::Refused, message)
        };
        match PasswordRecord::read(&data).map_err(refuse)?.map(|record| record.file) {
            Some(Some(file)) => {
                read_password(&file).map_err(|error| refuse(error.to_string()))?;
                return Ok(Settings { requirepass_file: Some(file), ..settings });
            }
            Some(None) if own_directory.as_ref() == Some(&data) => break,
            _ => {}
        }
    }
    Ok(settings)
}

/// Reads the node's password, if it has one.
pub(in crate::cli) fn read(settings: &Settings) -> Result<Option<PlainPassword>, InvalidSetting> {
    let password = settings.password_file().map(read_password).transpose();
    password.map_err(|error| InvalidSetting::new(error.exit(), error))
}

/// Records `--requirepass-file` in the node's data directory, with the addresses at which it serves clients.
pub(super) fn remember(
    node: &Node,
    settings: &Settings,
    password: Option<&PlainPassword>,
    listeners: &[SocketAddr],
) -> Result<(), Exit> {
    let Some(durable) =
        node.home().durable.as_ref().filter(|_| settings.requirepass_file.is_some())
    else {
        return Ok(());
    };
    let directory = durable.journal.directory();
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
