//! Lists the keys with a prefix, in bounded pages.

use futures_lite::future;

use super::client::{Client, string, strings, tuple};
use super::error::Error;
use crate::protocol::operation::{Argument, Keys, Operation, SCANNED_MAX};

/// The keys that begin with a prefix, in no particular order. Returned by [`Client::scan`].
///
/// A scan walks all keys and is not a snapshot. A key that exists throughout is returned exactly once,
/// whichever replicas serve the pages.
#[derive(Debug)]
pub struct Scan {
    client: Client,
    pattern: Vec<u8>,
    /// `None` after the last page.
    cursor: Option<u64>,
}

impl Scan {
    pub(super) fn new(client: Client, prefix: &[u8]) -> Self {
        let escaped = prefix.iter().flat_map(|byte| [b'\\', *byte]);
        Self { client, pattern: escaped.chain([b'*']).collect(), cursor: Some(0) }
    }

    /// Returns the next 1 to 1,000 keys, or `None` at the end. After an error, the next call retries
    /// the same page.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Vec<u8>>>, Error> {
        while let Some(cursor) = self.cursor {
            let pattern = Some(Argument(&self.pattern));
            let scan = Keys::Scan { cursor, count: SCANNED_MAX as u64, pattern, kind: None };
            let [next, keys] = tuple(self.client.execute(&Operation::Keys(scan)).await?)?;
            let next = String::from_utf8_lossy(&string(next)?).parse::<u64>();
            let (next, keys) = (next.map_err(|_| Error::malformed())?, strings(keys)?);
            self.cursor = (next != 0).then_some(next);
            if !keys.is_empty() {
                return Ok(Some(keys));
            }
            // A local page is ready at once, and a rare prefix would block the caller's executor.
            future::yield_now().await;
        }
        Ok(None)
    }
}
