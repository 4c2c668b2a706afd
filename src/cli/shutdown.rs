//! Signals: SIGINT and SIGTERM end the program in order, and so does SIGHUP unless it reloads something.
//! On Windows, Ctrl-C and a closing console do.

use std::io;

use futures_lite::StreamExt;

use crate::system::{Signal, Signals};
use crate::task;

/// Listens for requests to end, from its making on: none is missed while a node starts.
#[derive(Debug)]
pub struct Shutdown(Signals);

/// Signals cannot be listened for.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen for signals: {0}")]
pub struct ListenError(#[from] io::Error);

impl Shutdown {
    /// Begins to listen.
    ///
    /// # Errors
    /// When the system does not let it.
    pub fn listen() -> Result<Self, ListenError> {
        Ok(Self(Signals::new([Signal::Int, Signal::Term, Signal::Hup])?))
    }

    /// Begins to listen, and returns SIGHUP as a stream of its own.
    pub(super) fn listen_with_reloads() -> Result<(Self, Signals), ListenError> {
        Ok((Self(Signals::new([Signal::Int, Signal::Term])?), Signals::new([Signal::Hup])?))
    }

    /// Waits until somebody asks the program to end. A second request ends it at once.
    pub async fn requested(self) {
        let Self(mut signals) = self;
        if let Some(Ok(signal)) = signals.next().await {
            log::info!("shutting down on signal {signal:?}; send it again to exit immediately");
        }
        task::spawn(async move {
            // A closing terminal sends SIGHUP more than once.
            if signals.any(|signal| !matches!(signal, Ok(Signal::Hup))).await {
                super::terminal::flush();
                std::process::exit(1);
            }
        });
    }
}
