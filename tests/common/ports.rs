//! Free ports for programs that cannot choose their own.
//!
//! A port is unused between the moment a test picks it and the moment its program listens, and again while that program
//! is down. So no two test processes may pick from the same ports. Each claims whole blocks, by listening on a block's
//! first port until it exits.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::sync::Mutex;

/// These lie below the ports that systems assign to outgoing connections.
const FIRST_PORT: u16 = 10_000;
const BLOCK_COUNT: u32 = 200;
const BLOCK_PORTS: u16 = 100;

/// The blocks that this process has claimed, each with the ports that it has not given out yet.
static BLOCKS: Mutex<Vec<(TcpListener, Range<u16>)>> = Mutex::new(Vec::new());

/// Returns a port that no other test gets while this process runs, and on which no other program listens.
pub(crate) fn free_port() -> u16 {
    let mut blocks = BLOCKS.lock().expect("an earlier call has found a port");
    loop {
        let unused = blocks.last_mut().map(|(_, ports)| ports);
        if let Some(port) = unused.and_then(|ports| ports.find(|port| listen(*port).is_some())) {
            return port;
        }
        blocks.push(claim_block());
    }
}

fn claim_block() -> (TcpListener, Range<u16>) {
    // Each process starts at another block, so that ports are not reused as soon as a test has ended.
    let claim = |attempt: u32| {
        let block = std::process::id().wrapping_add(attempt) % BLOCK_COUNT;
        let first = FIRST_PORT + block as u16 * BLOCK_PORTS;
        Some((listen(first)?, first + 1..first + BLOCK_PORTS))
    };
    (0..BLOCK_COUNT).find_map(claim).expect("a block of ports is free")
}

fn listen(port: u16) -> Option<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()
}
