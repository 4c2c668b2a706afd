//! A client that replays prepared requests and only counts the replies, so that it needs little CPU.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use crate::servers::Server;

pub(crate) const CONNECTIONS: usize = 50;
pub(crate) const PIPELINE: usize = 16;
/// How often two sides take turns, so that a change in the machine's speed affects both.
const TURNS: usize = 6;

/// Commands that are sent in one write.
#[derive(Default)]
pub(crate) struct Batch {
    bytes: Vec<u8>,
    commands: usize,
}

pub(crate) struct Client(Vec<BufReader<TcpStream>>);

/// Encodes requests, `pipeline` to a batch. Spaces separate arguments, and `;` a request's commands.
pub(crate) fn prepare(pipeline: usize, requests: impl Iterator<Item = String>) -> Vec<Batch> {
    let mut batches = Vec::new();
    for (at, request) in requests.enumerate() {
        batches.resize_with(at / pipeline + 1, Batch::default);
        let batch = &mut batches[at / pipeline];
        for command in request.split(';') {
            write!(batch.bytes, "*{}\r\n", command.split(' ').count()).unwrap();
            for argument in command.split(' ') {
                write!(batch.bytes, "${}\r\n{argument}\r\n", argument.len()).unwrap();
            }
            batch.commands += 1;
        }
    }
    batches
}

/// Gives all of `work` to sides 0 and 1, a slice at a time and in alternating order.
pub(crate) fn alternate<T>(work: &[T], mut perform: impl FnMut(usize, &[T])) {
    for (turn, slice) in work.chunks(work.len().div_ceil(TURNS)).enumerate() {
        perform(turn % 2, slice);
        perform(1 - turn % 2, slice);
    }
}

/// Replays the batches at two clusters, and returns the CPU microseconds of each node.
/// So many `connections` are spread over the first `entries` nodes.
pub(crate) fn cpu_costs(
    sides: [&[Server]; 2],
    (entries, connections): (usize, usize),
    batches: &[Batch],
) -> [Vec<f64>; 2] {
    let mut clients = sides.map(|it| Client::connect(&it[..entries.min(it.len())], connections));
    let before = sides.map(|it| it.iter().map(Server::thread_times).collect::<Vec<_>>());
    alternate(batches, |side, slice| clients[side].replay(slice));
    [0, 1].map(|side| {
        sides[side].iter().zip(&before[side]).map(|(it, old)| it.cpu_micros_since(old)).collect()
    })
}

impl Client {
    /// Spreads connections over the servers, and waits until each is served.
    pub(crate) fn connect(servers: &[Server], connections: usize) -> Self {
        let connect = |it: &Server| BufReader::with_capacity(1 << 16, it.connect().unwrap());
        let mut client = Self(servers.iter().cycle().take(connections).map(connect).collect());
        client.replay(&prepare(1, (0..connections).map(|_| "PING".to_owned())));
        client
    }

    /// Keeps one batch in flight on each connection. Panics on an error reply.
    pub(crate) fn replay(&mut self, batches: &[Batch]) {
        let (connections, mut line) = (self.0.len(), Vec::new());
        for at in 0..batches.len() + connections {
            let stream = &mut self.0[at % connections];
            if let Some(sent) = at.checked_sub(connections) {
                skip_replies(stream, batches[sent].commands, &mut line);
            }
            if let Some(batch) = batches.get(at) {
                stream.get_mut().write_all(&batch.bytes).unwrap();
            }
        }
    }
}

/// Counts lines, which is enough because no value in this bench contains a line break.
fn skip_replies(stream: &mut impl BufRead, mut pending: usize, line: &mut Vec<u8>) {
    while pending > 0 {
        line.clear();
        stream.read_until(b'\n', line).expect("a reply");
        pending -= 1;
        match line.as_slice() {
            [b'+' | b':', ..] | [b'$', b'-', ..] => {}
            [b'$', ..] => _ = stream.skip_until(b'\n').expect("a value"),
            [b'*', length @ .., b'\r', b'\n'] => {
                pending += str::from_utf8(length).unwrap().parse::<usize>().unwrap();
            }
            [] => panic!("the server closed a connection"),
            _ => panic!("the server replied {}", String::from_utf8_lossy(line)),
        }
    }
}
