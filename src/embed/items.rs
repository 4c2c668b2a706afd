//! The boxed stream that the public `Scan`, `Entries`, `Watch` and `Mirror` types wrap.

use std::fmt;
use std::task::{Context, Poll};

use futures_lite::stream::Boxed;
use futures_lite::{Stream, StreamExt};

use crate::lock::Mutex;

/// A fused, boxed stream. The mutex is never contended: it makes the public types `Sync`.
pub(super) struct Items<T>(Mutex<Boxed<T>>);

impl<T> Items<T> {
    pub(super) fn new(stream: impl Stream<Item = T> + Send + 'static) -> Self {
        Self(Mutex::new(stream.fuse().boxed()))
    }

    pub(super) fn poll(&self, context: &mut Context<'_>) -> Poll<Option<T>> {
        self.0.lock().poll_next(context)
    }
}

impl<T> fmt::Debug for Items<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}
