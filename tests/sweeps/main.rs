//! The protocol in virtual time, over many seeds. These tests need an optimised build, but no result depends on timing.

mod backlog;
mod batching;
mod detection;
mod failover;
mod first_screen;
mod grid;
mod laptops;
mod pictures;
mod primary;
mod replay;
mod returns;
mod scenarios;
mod scripted;
mod sentences;
mod source;
mod stripes;

/// The program's allocator, with which simulations run faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
