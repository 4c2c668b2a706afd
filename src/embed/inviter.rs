//! Serves an embedded node's invitation in the background.

use std::time::Duration;

use async_lock::{Mutex, MutexGuard};

use super::error::Error;
use super::joined::{CODE_LIFETIME_MAX, InvitationPayload};
use super::replica::MemberHandle;
use crate::net::invitation::{Code, GUESSES_MAX, Invitation, InvitationEnd};
use crate::task::{self, JoinHandle};

/// Runs a node's invitations. Only one can be open at a time, because it occupies the TCP port.
#[derive(Debug)]
pub(super) struct Inviter {
    /// The settings that all members must share, as TOML.
    settings: String,
    has_password: bool,
    /// The task that serves the latest invitation.
    serving: Mutex<Option<JoinHandle<()>>>,
}

impl Inviter {
    pub(super) fn new(settings: String, has_password: bool) -> Self {
        Self { settings, has_password, serving: Mutex::default() }
    }

    /// Replaces the open invitation by one for up to `machines` machines, and returns its code.
    pub(super) async fn invite(
        &self,
        member: &MemberHandle,
        machines: usize,
        lifetime: Duration,
    ) -> Result<String, Error> {
        let Some(secret) = &member.node.config().secret else {
            return Err(Error::Invalid(
                "the node has no secret: start it with `create`, `join` or `secret_file`".into(),
            ));
        };
        if machines == 0 || lifetime.is_zero() || lifetime > CODE_LIFETIME_MAX {
            return Err(Error::Invalid(
                "invite at least 1 machine, for more than 0 s and at most 2 h".into(),
            ));
        }
        let mut serving = self.end().await;
        let address = member.node.address();
        member.check_running()?;
        let code = Code::generate().map_err(|why| Error::Unavailable(why.to_string()))?;
        let invitation = Invitation::open(address, code, lifetime).await.map_err(|why| {
            Error::Unavailable(format!(
                "cannot listen on TCP {address}: {why}; free that port, or set `listen`"
            ))
        })?;
        let payload = InvitationPayload::encode(secret, &self.settings, self.has_password);
        *serving = Some(task::spawn(async move {
            let served = invitation.serve(&payload, machines, |(name, address)| match name {
                Some(name) => log::info!("admitted {name:?} at {}", address.ip()),
                None => log::warn!("a wrong code from {}", address.ip()),
            });
            if served.await == InvitationEnd::TooManyGuesses {
                log::warn!("the code is void after {GUESSES_MAX} wrong guesses");
            }
        }));
        Ok(code.to_string())
    }

    /// Cancels the open invitation and frees its port. No new one can open while the returned guard is held.
    pub(super) async fn end(&self) -> MutexGuard<'_, Option<JoinHandle<()>>> {
        let mut serving = self.serving.lock().await;
        if let Some(task) = serving.take() {
            task.cancel().await;
        }
        serving
    }
}
