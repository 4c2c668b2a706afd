//! Behaviour that must hold in both layouts and both modes, on real processes.
//!
//! A rule is a function of a [`harness::Setup`]. `everywhere!` makes four tests of it.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop at once")]

#[path = "../common/mod.rs"]
mod common;
#[macro_use]
#[path = "../common/harness.rs"]
mod harness;

mod basics;
mod scripts;
mod transactions;
