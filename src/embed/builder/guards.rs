//! Chooses an embedded node's guards: the program's password, and what its data directory remembers.

use std::path::PathBuf;

use super::Builder;
use crate::api::resp::tls::Tls;
use crate::embed::password::{PasswordRecord, read_password};
use crate::net::{GuardPolicy, Guards};
use crate::server::config::guard_record::{GuardRecord, named_file};

/// The guards of one start.
pub(super) struct ChosenGuards {
    /// `None` for a node that gives the data to its program and its peers alone.
    pub(super) policy: Option<GuardPolicy>,
    /// What the data directory is to remember.
    pub(super) record: Option<GuardRecord>,
    pub(super) tls: Option<Tls>,
}

impl Builder {
    /// Fills an unset password from the data directory, and loads its TLS files. Fails if the directory would lose a
    /// guard.
    pub(super) fn choose_guards(&mut self) -> Result<ChosenGuards, String> {
        let data = self.data_dir.as_deref();
        let stored = data.map(GuardRecord::read).transpose()?.unwrap_or_default();
        if self.password.is_none() && !self.is_unguarded {
            let record = data.map(PasswordRecord::read).transpose()?.flatten();
            let password = record.and_then(|it| it.file).as_deref().map(read_password).transpose();
            self.password =
                password.map_err(|error| format!("it was used with a password: {error}"))?;
        }
        let has_listener = self.redis.or(self.http).is_some();
        let file = |setting: &Option<PathBuf>| {
            named_file(setting.as_deref())
                .filter(|_| has_listener && !self.is_unguarded)
                .map(PathBuf::from)
        };
        let client_ca = file(&stored.tls_ca_cert_file);
        let tls = file(&stored.tls_cert_file).zip(file(&stored.tls_key_file));
        let tls = tls.map(|(certificate, key)| Tls::load(&certificate, &key, client_ca.as_deref()));
        let tls = tls.transpose().map_err(|error| format!("it was used with TLS: {error}"))?;
        let active = Guards {
            password: self.password.is_some(),
            tls: tls.is_some(),
            client_certificates: tls.is_some() && client_ca.is_some(),
        };
        // Without a secret, the password guards the links too.
        let lacking = Guards {
            password: !active.password && (has_listener || !self.has_secret()),
            tls: has_listener && !active.tls,
            client_certificates: has_listener && !active.client_certificates,
        };
        if let Some(missing) = stored.required.shared_with(lacking).filter(|_| !self.is_unguarded) {
            return Err(format!(
                "it was used with {missing}, and this node would serve its data without: set `password`, or `unguarded`"
            ));
        }
        // A program cannot set TLS, so its password stands for all guards.
        let is_decided = self.is_unguarded || active != Guards::default();
        let undecided = if is_decided { Guards::default() } else { Guards::ALL };
        let required = if self.is_unguarded { active } else { stored.required.union(active) };
        Ok(ChosenGuards {
            policy: (has_listener || is_decided).then_some(GuardPolicy { active, undecided }),
            record: Some(GuardRecord { required, ..stored }),
            tls,
        })
    }
}
