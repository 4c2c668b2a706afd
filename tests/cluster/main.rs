//! A first use on loopback: the client commands, ordinary mistakes and the examples.

#[path = "../common/mod.rs"]
mod common;
mod embed;
mod empty;
mod examples;
#[cfg(unix)]
mod files;
#[macro_use]
#[path = "../common/harness.rs"]
#[allow(dead_code, reason = "each test binary uses a part of this")]
mod harness;
mod keys;
mod manual;
mod mistakes;
mod password;
#[cfg(unix)]
mod released;
mod replicas;
mod replies;
mod settings;
mod threads;
mod voters;
mod waits;
mod watch;
#[path = "../common/web.rs"]
#[allow(dead_code, reason = "only its server is used here")]
mod web;
