//! Re-exports async-std's tasks. The spawn functions box their argument, so that the executor's code is compiled once
//! per result type instead of once per future.

use std::pin::Pin;

pub(crate) use async_std::task::*;

/// Runs a future on the executor.
pub(crate) fn spawn<T: Send + 'static>(
    future: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    let future: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(future);
    async_std::task::spawn(future)
}

/// Runs blocking work on the thread pool.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    async_std::task::spawn_blocking(work)
}
