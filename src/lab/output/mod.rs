//! Prints the results of `compare` and `link test` as tables, JSON, CSV, HTML, SVG or a TOML network profile.

pub(crate) mod brief;
pub(crate) mod challenge;
pub(super) mod csv;
pub(crate) mod export;
pub(crate) mod html;
mod layouts;
mod network;
mod peak;
mod profile;
pub(crate) mod report;
