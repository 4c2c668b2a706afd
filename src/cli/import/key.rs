//! A source key's type and size, and the commands that read and write each type.

use redis::Cmd;

use super::connection::{Error, command};
use crate::protocol::model::slot::slot_of;

/// The most elements in one read or write.
pub(super) const PAGE_ELEMENTS_MAX: usize = 500;

/// The target size of one read, and the size at which a write is split.
pub(super) const PAGE_BYTES: usize = 1 << 20;

/// The element size assumed if the source refuses `MEMORY USAGE`.
const ELEMENT_BYTES_ASSUMED: usize = 1024;

/// The largest value that a node accepts. A longer one makes it close the connection.
const VALUE_BYTES_MAX: usize = 64 << 20;

/// Rejects an oversized value before it is sent, because losing the connection would abort the whole import.
pub(super) fn check_size(bytes: usize) -> Result<(), Error> {
    if bytes > VALUE_BYTES_MAX {
        Err(Error::Unsupported(format!("a value has {bytes} bytes; the limit is 64 MiB")))
    } else {
        Ok(())
    }
}

/// The types that a cluster can hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    String,
    Hash,
    List,
    Set,
    SortedSet,
    Stream,
}

impl Kind {
    /// Parses a `TYPE` reply; `None` if the key is gone.
    pub(super) fn parse(name: &str) -> Result<Option<Self>, Error> {
        Ok(Some(match name {
            "none" => return Ok(None),
            "string" => Self::String,
            "hash" => Self::Hash,
            "list" => Self::List,
            "set" => Self::Set,
            "zset" => Self::SortedSet,
            "stream" => Self::Stream,
            other => return Err(Error::Unsupported(format!("type {other} is not supported"))),
        }))
    }

    /// The command that counts a string's bytes or a collection's elements.
    pub(super) fn length_command(self, key: &[u8]) -> Cmd {
        let name = match self {
            Self::String => "STRLEN",
            Self::Hash => "HLEN",
            Self::List => "LLEN",
            Self::Set => "SCARD",
            Self::SortedSet => "ZCARD",
            Self::Stream => "XLEN",
        };
        command(name, key)
    }
}

/// A key of the source.
pub(super) struct Key {
    pub(super) name: Vec<u8>,
    /// The temporary name under which the key is built at the target, if any.
    draft_name: Option<Vec<u8>>,
    pub(super) kind: Kind,
    /// Bytes of a string, elements of a collection.
    pub(super) length: usize,
    /// The size in bytes: exact for a string, otherwise an estimate.
    pub(super) bytes: usize,
}

impl Key {
    /// `memory_usage` is the source's reply to `MEMORY USAGE`, if it gave one.
    pub(super) fn new(
        name: Vec<u8>,
        kind: Kind,
        length: usize,
        memory_usage: Option<usize>,
    ) -> Self {
        let bytes = match kind {
            Kind::String => length,
            _ => memory_usage.unwrap_or(length.saturating_mul(ELEMENT_BYTES_ASSUMED)),
        };
        Self { name, draft_name: None, kind, length, bytes }
    }

    /// Returns this key as a *draft*, which is built under a temporary name and then renamed. The name begins with
    /// `prefix` and hashes to the same slot, so that the rename stays within one shard.
    pub(super) fn with_draft_name(&self, prefix: &str) -> Self {
        let hash_slot = slot_of(&self.name);
        let mut names = (0_u32..).map(|number| format!("{prefix}:{number}").into_bytes());
        Self {
            name: self.name.clone(),
            draft_name: names.find(|it| slot_of(it) == hash_slot),
            ..*self
        }
    }

    pub(super) fn is_draft(&self) -> bool {
        self.draft_name.is_some()
    }

    /// Returns the name to write to at the target: the temporary name if there is one.
    pub(super) fn target_name(&self) -> &[u8] {
        self.draft_name.as_ref().unwrap_or(&self.name)
    }

    /// How many elements to read at a time.
    pub(super) fn elements_per_page(&self) -> usize {
        let element_bytes = (self.bytes / self.length.max(1)).max(1);
        (PAGE_BYTES / element_bytes).clamp(1, PAGE_ELEMENTS_MAX)
    }

    /// The command that reads the whole value as a flat array, unless the key needs paging.
    pub(super) fn read_whole_command(&self) -> Option<Cmd> {
        let name = &self.name;
        match self.kind {
            Kind::String => Some(command("GET", name)),
            Kind::Stream => None,
            _ if self.length > PAGE_ELEMENTS_MAX || self.bytes > PAGE_BYTES => None,
            Kind::Hash => Some(command("HGETALL", name)),
            Kind::List => Some(command("LRANGE", (name, 0, -1))),
            Kind::Set => Some(command("SMEMBERS", name)),
            Kind::SortedSet => Some(command("ZRANGE", (name, 0, -1, "WITHSCORES"))),
        }
    }

    /// Returns the commands that add elements to a hash, list, set or sorted set, one per page. `items` is a flat array
    /// as Redis returns it, in which each field or member is followed by its value or score.
    pub(super) fn add_commands(&self, items: &[Vec<u8>]) -> Result<Vec<Cmd>, Error> {
        let (name, items_per_element) = match self.kind {
            Kind::Hash => ("HSET", 2),
            Kind::SortedSet => ("ZADD", 2),
            Kind::Set => ("SADD", 1),
            _ => ("RPUSH", 1),
        };
        let mut commands = Vec::new();
        let mut elements = items.chunks_exact(items_per_element).peekable();
        while elements.peek().is_some() {
            let mut write = command(name, self.target_name());
            let mut bytes = 0;
            for element in elements.by_ref().take(PAGE_ELEMENTS_MAX) {
                match (self.kind, element) {
                    (Kind::SortedSet, [member, score]) => write.arg(score).arg(member),
                    _ => write.arg(element),
                };
                let element_bytes = element.iter().map(Vec::len).sum();
                check_size(element_bytes)?;
                bytes += element_bytes;
                if bytes >= PAGE_BYTES {
                    break;
                }
            }
            commands.push(write);
        }
        Ok(commands)
    }
}
