//! Prints a summary as a table, JSON, CSV, HTML or SVG.

pub(crate) mod brief;
pub(crate) mod challenge;
pub(super) mod csv;
pub(crate) mod export;
pub(crate) mod html;
mod layouts;
mod network;
mod peak;
mod profile;
pub mod report;
