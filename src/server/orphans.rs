//! The writes that a node keeps and that do not count, for whoever looks after them: whole, however long and many
//! they are.

mod apply;

use std::iter;

use data_encoding::BASE64;
use serde::Serialize;

use super::node::Node;
use crate::protocol::change::Told;
use crate::protocol::id::Origin;
use crate::protocol::stamp::Dot;
use crate::protocol::strong::Orphan;

pub(crate) use apply::Apply;

/// How many orphans are taken out of the shard at a time: their bytes are shared and not copied, so that is
/// microseconds.
const SLICE_ORPHANS: usize = 256;

/// Bytes of a client in JSON, from which they can be had exactly.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(untagged)]
pub enum Exact {
    /// What is a text.
    Text(String),
    /// What is none.
    Bytes {
        /// They, in base64.
        base64: String,
    },
}

/// A write of an earlier epoch that does not count: it was not known to the others when the next epoch
/// began.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct OrphanStatus {
    /// The key.
    pub key: Exact,
    /// What it would do to the key, in the words of Redis' keyspace notifications.
    pub change: &'static str,
    /// The field or member within the key, if it is about one.
    pub field: Option<Exact>,
    /// The value, if it has one; of a number what its writer had added.
    pub value: Option<Exact>,
    /// Its place in the order of its epoch.
    pub stamp: String,
    /// Whether the log has made it after all, since its key had not been touched.
    pub adopted: bool,
}

impl Exact {
    /// Control characters beyond tabs and ends of lines make bytes of what could be a text: in JSON each would take six
    /// bytes. What is left takes two at the most.
    fn of(bytes: Vec<u8>) -> Self {
        let is_odd = |byte: &u8| byte.is_ascii_control() && !b"\t\r\n".contains(byte);
        let text = if bytes.iter().any(is_odd) { Err(bytes) } else { text_of(bytes) };
        match text {
            Ok(text) => Self::Text(text),
            Err(bytes) => Self::Bytes { base64: BASE64.encode(&bytes) },
        }
    }
}

fn text_of(bytes: Vec<u8>) -> Result<String, Vec<u8>> {
    String::from_utf8(bytes).map_err(|error| error.into_bytes())
}

impl OrphanStatus {
    fn of(orphan: &Orphan) -> Self {
        let Orphan { stamp, cell, adopted, .. } = orphan;
        let told = Told::of(&cell.field, &cell.content);
        Self {
            key: Exact::of(cell.key.to_vec()),
            change: told.change,
            field: told.name.map(Exact::of),
            value: told.value.map(Exact::of),
            stamp: stamp.to_string(),
            adopted: *adopted,
        }
    }
}

impl Node {
    /// The writes of earlier epochs that this node keeps and that do not count, one after the other as they are
    /// asked for. A partitioned node lists those of all its replicas.
    pub fn orphans(&self) -> impl Iterator<Item = OrphanStatus> + Send + use<> {
        self.data_replicas().into_iter().flat_map(Self::replica_orphans)
    }

    fn replica_orphans(self) -> impl Iterator<Item = OrphanStatus> + Send {
        let mut next = Some(Dot { origin: Origin(0), seq: 0 });
        let slices = iter::from_fn(move || {
            let from = next.take()?;
            let entered = self.enter();
            let mut orphans = entered.shard().orphans_from(from);
            let slice: Vec<Orphan> = orphans.by_ref().take(SLICE_ORPHANS).cloned().collect();
            next = orphans.next().map(|orphan| orphan.dot);
            Some(slice)
        });
        slices.flatten().map(|orphan| OrphanStatus::of(&orphan))
    }

    /// Forgets the writes that do not count, as somebody has looked after so many; says whether it did, as more may
    /// have come since.
    pub fn dismiss_orphans(&self, count: usize) -> bool {
        let replicas = self.data_replicas();
        let counts: Vec<_> =
            replicas.iter().map(|it| it.enter().shard().orphans().count()).collect();
        counts.iter().sum::<usize>() == count
            && replicas.iter().zip(counts).all(|(it, own)| it.enter().dismiss_orphans(own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is a text reads as one; everything else can be had exactly all the same, and neither is much longer in
    /// JSON than it is.
    #[test]
    fn bytes_are_told_exactly() {
        let told = |bytes: &[u8]| serde_json::to_string(&Exact::of(bytes.to_vec())).unwrap();
        assert_eq!(told("grüße\n\"".as_bytes()), r#""grüße\n\"""#);
        assert_eq!(told(b""), r#""""#);
        assert_eq!(told(b"\xff\xfe"), r#"{"base64":"//4="}"#);
        assert_eq!(told(b"a\0"), r#"{"base64":"YQA="}"#);
        for byte in 0..=u8::MAX {
            assert!(told(&[byte; 300]).len() <= 620, "{byte}");
        }
    }
}
