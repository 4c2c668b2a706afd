//! A first use on loopback: the client commands, ordinary mistakes and the examples.

#[path = "../common/mod.rs"]
mod common;
mod embed;
mod examples;
mod keys;
mod mistakes;
#[cfg(unix)]
mod released;
mod waits;
mod watch;
