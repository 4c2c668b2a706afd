//! Stores a data directory's layout (its numbers of shards and replicas), and recovers from the loss of that file.
//!
//! With `--salvage` the node's flags replace a lost file. Such a layout is *assumed*. It is checked against the
//! recovered records before anything is written, because wrong numbers would discard replicas or look for keys in the
//! wrong shards.

use std::path::Path;

use crate::msgpack;
use crate::net::NetError;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::cluster::table::StoredTable;
use crate::protocol::model::time::WallTime;
use crate::protocol::shard::Shard;
use crate::server::config::error::StartError;
use crate::storage::{self, Directory, StorageError};

/// The file that stores the layout. Only a partitioned node has it.
const LAYOUT_BLOB: &str = "layout";

/// How many keys of each replica are checked against a layout that comes only from the flags.
const SAMPLE_KEYS: usize = 256;

/// A directory's layout.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResolvedLayout {
    /// `None` if the node is not partitioned.
    pub(super) layout: Option<Layout>,
    /// Whether no stored layout was found, so that `layout` comes from the flags.
    is_assumed: bool,
}

/// Checks a directory's layout as a start with the `wanted` layout would. Changes nothing.
pub(crate) fn examine_layout(
    path: &Path,
    wanted: Option<Layout>,
) -> Result<Option<Layout>, StartError> {
    let salvage = false;
    Ok(resolve(path, wanted, salvage)?.layout)
}

impl ResolvedLayout {
    /// Determines a directory's layout. A new directory gets the `wanted` one.
    pub(super) fn for_directory(
        directory: &Directory,
        wanted: Option<Layout>,
        salvage: bool,
    ) -> Result<Self, StartError> {
        let mut resolved = resolve(directory.path(), wanted, salvage)?;
        if !directory.has_journal()? {
            resolved.save_if_assumed(directory)?;
            resolved.is_assumed = false;
        }
        Ok(resolved)
    }

    /// Returns the error for records of a shard that this layout does not have.
    pub(super) fn mismatch_error(self) -> StartError {
        match self.layout {
            Some(layout) => layout_error(
                "flags",
                layout,
                "the data directory was created with another number of shards. Pass the numbers that the \
                 cluster was created with",
            ),
            None => lost_file_error(),
        }
    }

    /// Checks an assumed layout against the recovered shards, and then writes it. Also fails if there is no layout
    /// although the placement table lists this node.
    pub(super) fn confirm<'a>(
        self,
        directory: &Directory,
        home: &Shard,
        data_shards: impl ExactSizeIterator<Item = &'a Shard>,
    ) -> Result<(), StartError> {
        let table = StoredTable::read(home).unwrap_or_default().table;
        let is_partitioned = data_shards.len() > 0 || !table.nodes.is_empty();
        let layout = match self.layout {
            None if table.nodes.contains_key(&home.config().node) => return Err(lost_file_error()),
            Some(layout) if self.is_assumed => layout,
            _ => return Ok(()),
        };
        if !is_partitioned {
            return Err(unpartitioned_error(layout));
        }
        let mut fits = table.shards.is_empty() || table.shards.len() == layout.shards();
        for shard in data_shards {
            // At time 0 no key counts as expired.
            shard.store().scan(0, SAMPLE_KEYS, WallTime(0), |key, _| {
                fits &= layout.shard_of(key) == shard.config().shard;
            });
        }
        if !fits {
            return Err(self.mismatch_error());
        }
        log::warn!("{LAYOUT_BLOB}.blob was missing or damaged, and is written again with {layout}");
        self.save_if_assumed(directory)
    }

    fn save_if_assumed(self, directory: &Directory) -> Result<(), StartError> {
        let Some(layout) = self.layout.filter(|_| self.is_assumed) else { return Ok(()) };
        let bytes = msgpack::encode(&layout);
        Ok(directory.write_blob(LAYOUT_BLOB, &bytes)?)
    }
}

/// Reads the stored layout, and compares it with the `wanted` one from the flags. Writes nothing.
fn resolve(
    path: &Path,
    wanted: Option<Layout>,
    salvage: bool,
) -> Result<ResolvedLayout, StartError> {
    let stored = match storage::read_blob(path, LAYOUT_BLOB) {
        Err(StorageError::Damaged { .. }) if salvage && wanted.is_some() => None,
        Err(StorageError::Damaged { .. }) => return Err(lost_file_error()),
        found => match found? {
            Some(bytes) => Some(msgpack::decode(&bytes).map_err(|_| lost_file_error())?),
            None => None,
        },
    };
    match (stored, wanted) {
        (Some(stored), Some(wanted)) if stored != wanted => Err(layout_error(
            "data directory created with",
            stored,
            "the node was given other numbers. Start it with these, or give a new cluster a directory of its own \
             with --data DIR; `quorumor backup` and `quorumor restore` copy the old data into it",
        )),
        // The directory was in use without a layout.
        (None, Some(wanted)) if !salvage && storage::has_journal(path)? => {
            Err(unpartitioned_error(wanted))
        }
        _ => Ok(ResolvedLayout { layout: stored.or(wanted), is_assumed: stored.is_none() }),
    }
}

/// Returns the error for a directory that was created without a layout, but is started with one.
fn unpartitioned_error(wanted: Layout) -> StartError {
    layout_error(
        "flags",
        wanted,
        "the data directory was created without them. Give a new, partitioned cluster a directory of its own with \
         --data DIR; `quorumor backup` and `quorumor restore` copy the old data into it. If it was partitioned and has lost \
         its layout.blob, add --salvage",
    )
}

fn lost_file_error() -> StartError {
    layout_error(
        "data directory's file",
        format_args!("{LAYOUT_BLOB}.blob"),
        "it is missing or damaged, and the directory belongs to a partitioned cluster. Start the node once with \
         --salvage and the cluster's --shards and --replicas",
    )
}

/// Builds an error that reads as `what`, its `value` and the `problem`. It is that of a rejected setting.
fn layout_error(
    what: &'static str,
    value: impl std::fmt::Display,
    problem: &'static str,
) -> StartError {
    NetError::Name { what, value: value.to_string(), problem }.into()
}
