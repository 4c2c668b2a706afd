//! The protocol and the simulator as a crate root of their own, which compiles much faster than the library.
//!
//! It runs their unit tests. See `docs/development.md`.

#![allow(dead_code, unused_imports, reason = "the server and the lab use the rest")]
#![allow(unreachable_pub, unfulfilled_lint_expectations, reason = "`api` exports these items")]

#[path = "../src/lock.rs"]
mod lock;
#[path = "../src/msgpack/mod.rs"]
mod msgpack;
#[path = "../src/protocol/mod.rs"]
pub mod protocol;
#[path = "../src/sim/mod.rs"]
pub mod sim;
#[path = "../src/text/mod.rs"]
mod text;

/// The program's allocator, with which simulations run faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
