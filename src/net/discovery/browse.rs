//! A one-off mDNS search for nodes on the LAN, which announces nothing.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use async_io::Async;
use futures_lite::future;

use super::message::{self, Heard, PACKET_BYTES_MAX, Tag};
use super::sockets::{self, Via};
use super::{FOUND_MAX, address_of, interfaces, is_own};
use crate::net::socket::pause;
use crate::task;

/// How long to wait for answers after each query. The queries together span more than the 1 s for which a node stays
/// silent after an answer.
const QUESTION_INTERVAL: Duration = Duration::from_millis(600);
const QUESTIONS: usize = 3;

/// Returns the addresses that a node listening at `listen` would discover, each with whether it announces one of
/// `tags`.
pub(in crate::net) async fn browse(listen: SocketAddr, tags: &[Tag]) -> BTreeMap<SocketAddr, bool> {
    let mut cards = interfaces().unwrap_or_default();
    cards.retain(|card| listen.ip().is_unspecified() || card.addresses.contains(&listen.ip()));
    let ways = cards.iter().flat_map(|card| card.ways().into_iter().map(|via| (card.index, via)));
    let spawn = |(index, via)| task::spawn(ask(index, via, listen, tags.to_vec()));
    let mut found = BTreeMap::new();
    for answers in ways.map(spawn).collect::<Vec<_>>() {
        for (address, is_ours) in answers.await {
            *found.entry(address).or_default() |= is_ours;
        }
    }
    found.retain(|address, _| !is_own(*address, listen, &cards));
    found
}

/// Queries on one interface. An interface that cannot multicast yields nothing; `Interface::probe` reports why.
async fn ask(
    index: u32,
    via: Via,
    listen: SocketAddr,
    tags: Vec<Tag>,
) -> BTreeMap<SocketAddr, bool> {
    let mut found = BTreeMap::new();
    let Ok(socket) = sockets::open(index, via).and_then(Async::new) else { return found };
    let questions = async {
        for _ in 0..QUESTIONS {
            socket.get_ref().send_to(&message::question(), sockets::group(index, via)).ok();
            pause(QUESTION_INTERVAL).await;
        }
    };
    let answers = async {
        let mut buffer = [0; PACKET_BYTES_MAX];
        loop {
            // Windows reports a packet that is longer than the buffer as an error.
            if let Ok((length, from)) = socket.recv_from(&mut buffer).await
                && let Some(Heard::Nodes(nodes)) = buffer.get(..length).and_then(message::read)
            {
                for node in nodes {
                    let address = address_of(&node, from, index, listen);
                    if let Some(address) = address.filter(|_| found.len() < FOUND_MAX) {
                        *found.entry(address).or_default() |= tags.contains(&node.tag);
                    }
                }
            }
            // Yield, so that a packet flood cannot starve the future that ends the search.
            future::yield_now().await;
        }
    };
    future::or(questions, answers).await;
    found
}
