//! Async helpers that wait for a condition, or run a future until it is interrupted.

use event_listener::Event;
use futures_lite::future;

/// Waits until `condition` returns true. Code that makes it true must notify `changed` afterwards.
pub(crate) async fn until(changed: &Event, condition: impl Fn() -> bool) {
    loop {
        let listener = changed.listen();
        if condition() {
            return;
        }
        listener.await;
    }
}

/// Runs `work` and returns its result, or cancels it and returns `None` if `interruption` completes first.
pub(crate) async fn cancel_on<F: Future>(
    interruption: impl Future<Output = ()>,
    work: F,
) -> Option<F::Output> {
    let interrupted = async {
        interruption.await;
        None
    };
    future::or(async { Some(work.await) }, interrupted).await
}
