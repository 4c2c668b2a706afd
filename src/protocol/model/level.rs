//! The wire levels that this build speaks, and those at which the meaning of stored data changes. `docs/formats.md` has
//! the rules for adding one.
//!
//! A log entry, a strong epoch and a fold each record the level at which they were made, and keep it. Every replica must
//! derive the same cells from them, however much later it does so.

/// The lowest level of this build, which is that of the previous release.
pub(crate) const LEVEL_MIN: u8 = 31;

/// The highest level of this build.
pub(crate) const LEVEL_MAX: u8 = 32;

/// The level of stored data that names none.
pub(crate) const LEVEL_FIRST: u8 = 21;

/// From this level, a script in the log is metered, and runs alike on all platforms.
pub(crate) const LEVEL_METERED_SCRIPTS: u8 = 22;

/// From this level, a script in the log is also charged for the work that Lua does inside tables.
pub(crate) const LEVEL_SAMPLED_TABLES: u8 = 23;

/// From this level, an increment in the log may write a count instead of a string.
pub(crate) const LEVEL_LOGGED_COUNTS: u8 = 23;

/// From this level, the log writes cells with which late writes can merge. Strong epochs and folds record their level.
pub(crate) const LEVEL_LATE_WRITES: u8 = 24;

/// From this level, an asynchronous flush affects the new keys of only its own database.
pub(crate) const LEVEL_FLUSH_PER_DATABASE: u8 = 25;

/// From this level, commands choose their cells by the `MergeRules` for deletes, TTLs and counts.
pub(crate) const LEVEL_MERGE_RULES: u8 = 31;
