//! The wire levels of the releases. `docs/formats.md` has the rules for adding one.

/// The level of 0.2.0, the first that was negotiated. A member that has declared nothing speaks only this.
pub(crate) const LEVEL_FIRST: u8 = 21;

/// The level of 0.3.0.
pub(crate) const LEVEL_22: u8 = 22;

/// The level of 0.4.0.
pub(crate) const LEVEL_23: u8 = 23;

/// The level of 0.5.0.
pub(crate) const LEVEL_24: u8 = 24;

/// The level of 0.6.0.
pub(crate) const LEVEL_25: u8 = 25;

/// The level of 0.7.0.
pub(crate) const LEVEL_26: u8 = 26;

/// The level of 0.8.0.
pub(crate) const LEVEL_27: u8 = 27;

/// The level of 0.9.0.
pub(crate) const LEVEL_28: u8 = 28;

/// The level of 0.10.0.
pub(crate) const LEVEL_29: u8 = 29;

/// The highest level of this build.
pub(crate) const LEVEL_MAX: u8 = LEVEL_29;
