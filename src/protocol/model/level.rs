//! The wire levels of the releases. `docs/formats.md` lists all that each level adds, and has the rules for adding one.

/// The level of 0.2.0, the first that was negotiated. A member whose roster entry names no level speaks only this one.
pub(crate) const LEVEL_FIRST: u8 = 21;

/// The level of 0.3.0. It adds folds, and scripts that run alike on all platforms.
pub(crate) const LEVEL_22: u8 = 22;

/// The level of 0.4.0. It adds the backlog for retired members, and relayed links.
pub(crate) const LEVEL_23: u8 = 23;

/// The level of 0.5.0. It adds tickets for forwarded writes, and merges late writes through the log.
pub(crate) const LEVEL_24: u8 = 24;

/// The level of 0.6.0. It adds transfers of large values, and feeds for watches.
pub(crate) const LEVEL_25: u8 = 25;

/// The level of 0.7.0. It adds queries for conflict records, bundles of consensus messages, and a separate database for
/// the keys that `compare --attach` writes.
pub(crate) const LEVEL_26: u8 = 26;

/// The level of 0.8.0. It adds the frames with which the receivers of a large value exchange its stripes.
pub(crate) const LEVEL_27: u8 = 27;

/// The level of 0.9.0. It adds terms and cutoffs, requests for the voters' clocks, and measurements of a link's loss
/// and rate.
pub(crate) const LEVEL_28: u8 = 28;

/// The level of 0.10.0. It adds requests for a cutoff, the age of a repeated request, and confirmation of lost packets.
pub(crate) const LEVEL_29: u8 = 29;

/// The level of 0.11.0. It adds the traces of `compare --attach`.
pub(crate) const LEVEL_30: u8 = 30;

/// The level of 0.12.0. It adds capped starts of TTLs, the query for a member's clients, and the `MergeRules` for
/// deletes, TTLs and counts.
pub(crate) const LEVEL_31: u8 = 31;

/// The highest level of this build.
pub(crate) const LEVEL_MAX: u8 = LEVEL_31;
