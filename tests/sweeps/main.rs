//! The protocol in virtual time, over many seeds. These tests need an optimised build, but no result depends on timing.

mod detection;
mod replay;
mod returns;
mod scenarios;
