//! The rules for both layouts and modes that need other programs or an optimised build. `tests/rules` has the rest.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop at once")]

mod blocking;
mod discovery;
mod failures;
mod flush;
mod import;
mod links;
mod long;
mod machine;
mod memory;
mod scan;
mod tools;
