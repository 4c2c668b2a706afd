//! Signal handling. SIGINT and SIGTERM start a graceful shutdown, and so does SIGHUP unless it is used for reloading.
//! On Windows, Ctrl-C and closing the console start it.

use std::io;

use futures_lite::{StreamExt, future};

use super::Exit;
use crate::system::{Signal, Signals};
use crate::task;

/// Listens for shutdown signals from its creation on, so that none is missed while a node starts.
#[derive(Debug)]
pub(crate) struct Shutdown(Signals);

/// The signal handlers could not be installed.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen for signals: {0}")]
pub(crate) struct ListenError(#[from] io::Error);

impl Shutdown {
    /// Installs the signal handlers.
    ///
    /// # Errors
    /// When the operating system refuses them.
    pub(crate) fn listen() -> Result<Self, ListenError> {
        Ok(Self(Signals::new([Signal::Int, Signal::Term, Signal::Hup])?))
    }

    /// Installs the signal handlers, and returns SIGHUP as a separate stream of reload requests.
    pub(super) fn listen_with_reloads() -> Result<(Self, Signals), ListenError> {
        Ok((Self(Signals::new([Signal::Int, Signal::Term])?), Signals::new([Signal::Hup])?))
    }

    /// Runs a step of the start, which a signal ends. Process 1 of a container gets no signal that it does not handle.
    pub(super) async fn interrupts<T>(
        &mut self,
        step: impl Future<Output = Result<T, Exit>>,
    ) -> Result<T, Exit> {
        let stopped = async {
            self.0.next().await;
            Err(Exit::Failed.because("stopped by a signal before the node had started"))
        };
        future::or(step, stopped).await
    }

    /// Waits for a shutdown signal. A second signal, other than SIGHUP, then exits the process immediately.
    pub(crate) async fn requested(self) {
        let Self(mut signals) = self;
        if let Some(Ok(signal)) = signals.next().await {
            log::info!("shutting down on signal {signal:?}; send it again to exit immediately");
        }
        task::spawn(async move {
            // Ignore further SIGHUPs, because a closing terminal sends more than one.
            if signals.any(|signal| !matches!(signal, Ok(Signal::Hup))).await {
                super::terminal::flush();
                std::process::exit(1);
            }
        });
    }
}
