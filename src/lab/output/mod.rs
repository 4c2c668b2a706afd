//! Prints a summary as a table, JSON, CSV, HTML or SVG.

pub(crate) mod brief;
pub(crate) mod challenge;
pub(super) mod csv;
pub(crate) mod export;
pub(super) mod format;
pub(crate) mod html;
pub(super) mod method;
pub mod report;
pub(super) mod table;
