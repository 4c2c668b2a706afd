//! Clients of either store: each has a connection, and asks again as soon as it is answered.
//!
//! They share the processors with the servers, so a client program for each store would be measured along with it. These
//! are one loop that speaks just enough of both protocols, and stops at any answer that is not a success.
//!
//! Sources: RFC 9113 (HTTP/2) and RFC 7541 (its headers), which carry etcd's gRPC.

use std::io::{ErrorKind, Read, Write};
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use crate::cluster::Cluster;
use crate::common::PATIENCE;

const VALUE: &[u8] = &[b'v'; 100];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Put,
    Get,
}

pub(crate) struct Clients {
    poll: Poll,
    clients: Vec<Client>,
}

struct Client {
    stream: TcpStream,
    /// None if it speaks the Redis protocol.
    grpc: Option<Grpc>,
    input: Vec<u8>,
    output: Vec<u8>,
    asked: Instant,
}

impl Clients {
    /// So many clients, at one member after the other from `first` on.
    pub(crate) fn connect(cluster: &Cluster, first: usize, count: usize) -> Self {
        let poll = Poll::new().unwrap();
        let connect = |at: usize| {
            let stream = std::net::TcpStream::connect(cluster.door(first + at)).unwrap();
            stream.set_nodelay(true).and_then(|()| stream.set_nonblocking(true)).unwrap();
            let mut stream = TcpStream::from_std(stream);
            poll.registry().register(&mut stream, Token(at), Interest::READABLE).unwrap();
            let grpc = matches!(cluster, Cluster::Etcd(_)).then(Grpc::default);
            Client { stream, grpc, input: Vec::new(), output: Vec::new(), asked: Instant::now() }
        };
        let clients = (0..count).map(connect).collect();
        Self { poll, clients }
    }

    /// Makes a request for each of the keys; how long each took.
    pub(crate) fn ask(
        &mut self,
        kind: Kind,
        mut keys: impl Iterator<Item = usize>,
    ) -> Vec<Duration> {
        let (mut times, mut asked) = (Vec::new(), 0);
        for (client, key) in self.clients.iter_mut().zip(&mut keys) {
            client.ask(kind, key);
            client.flush();
            asked += 1;
        }
        let mut events = Events::with_capacity(self.clients.len());
        while times.len() < asked {
            self.poll.poll(&mut events, Some(PATIENCE)).unwrap();
            assert!(!events.is_empty(), "no answer within {PATIENCE:?}");
            for event in &events {
                let client = &mut self.clients[event.token().0];
                if client.is_answered(kind) {
                    times.push(client.asked.elapsed());
                    if let Some(key) = keys.next() {
                        client.ask(kind, key);
                        asked += 1;
                    }
                }
                client.flush();
            }
        }
        times
    }
}

impl Client {
    fn ask(&mut self, kind: Kind, key: usize) {
        self.asked = Instant::now();
        let key = format!("key:{key:012}");
        let (command, method, words): (_, _, &[&[u8]]) = match kind {
            Kind::Put => ("*3\r\n$3\r\nSET\r\n", "/etcdserverpb.KV/Put", &[key.as_bytes(), VALUE]),
            Kind::Get => ("*2\r\n$3\r\nGET\r\n", "/etcdserverpb.KV/Range", &[key.as_bytes()]),
        };
        if let Some(grpc) = &mut self.grpc {
            return grpc.call(method, words, &mut self.output);
        }
        self.output.extend(command.as_bytes());
        for word in words {
            write!(self.output, "${}\r\n", word.len()).unwrap();
            self.output.extend(*word);
            self.output.extend(b"\r\n");
        }
    }

    fn flush(&mut self) {
        self.stream.write_all(&self.output).expect("a socket has room for one request");
        self.output.clear();
    }

    /// Reads what has come, which is far less than the buffer takes.
    fn is_answered(&mut self, kind: Kind) -> bool {
        let mut buffer = [0; 2048];
        match self.stream.read(&mut buffer) {
            Ok(count @ 1..) => self.input.extend(&buffer[..count]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            ended => panic!("a connection has ended: {ended:?}"),
        }
        if let Some(grpc) = &mut self.grpc {
            return grpc.is_answered(kind, &mut self.input, &mut self.output);
        }
        let (head, rest): (&[u8], _) = match kind {
            Kind::Put => (b"+OK\r\n", 0),
            Kind::Get => (b"$100\r\n", VALUE.len() + 2),
        };
        let is_success = self.input.starts_with(head) || head.starts_with(&self.input);
        assert!(is_success, "answered {}", self.input.escape_ascii());
        let is_whole = self.input.len() == head.len() + rest;
        if is_whole {
            self.input.clear();
        }
        is_whole
    }
}

// Kinds of frames of HTTP/2, and their flags.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// A connection on which one and the same method is called, one call at a time.
#[derive(Default)]
struct Grpc {
    calls: u32,
    /// How long the answer is so far; a call that fails has none.
    answer_bytes: usize,
}

impl Grpc {
    /// Calls with fields that are numbered from 1. All lengths here have seven bits.
    fn call(&mut self, method: &str, fields: &[&[u8]], output: &mut Vec<u8>) {
        let headers = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", method),
            (":authority", "localhost"),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
        ];
        let mut block = Vec::new();
        if self.calls == 0 {
            output.extend(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
            frame(SETTINGS, 0, 0, &[], output);
            frame(WINDOW_UPDATE, 0, 0, &(1u32 << 30).to_be_bytes(), output);
            for (name, value) in headers {
                // Spelled out, to be remembered.
                block.extend([0x40, name.len() as u8].into_iter().chain(name.bytes()));
                block.extend([value.len() as u8].into_iter().chain(value.bytes()));
            }
        } else {
            // What was remembered last has the number 62.
            block.extend((0..headers.len() as u8).rev().map(|back| 0x80 | (62 + back)));
        }
        let mut message = vec![0; 5];
        for (number, field) in (1u8..).zip(fields) {
            message.extend([number << 3 | 2, field.len() as u8]);
            message.extend(*field);
        }
        message[4] = message.len() as u8 - 5;
        let stream = 2 * self.calls + 1;
        frame(HEADERS, END_HEADERS, stream, &block, output);
        frame(DATA, END_STREAM, stream, &message, output);
        (self.calls, self.answer_bytes) = (self.calls + 1, 0);
    }

    /// Takes the whole frames out of what has come.
    fn is_answered(&mut self, kind: Kind, input: &mut Vec<u8>, output: &mut Vec<u8>) -> bool {
        let mut is_answered = false;
        while let Some((&[high, middle, low, of, flags, ..], rest)) = input.split_first_chunk::<9>()
            && let Some(body) = rest.get(..u32::from_be_bytes([0, high, middle, low]) as usize)
        {
            match of {
                DATA => self.answer_bytes += body.len(),
                HEADERS if flags & END_STREAM != 0 => {
                    let least = if kind == Kind::Get { VALUE.len() } else { 1 };
                    assert!(self.answer_bytes >= least, "a call of etcd has failed");
                    is_answered = true;
                }
                SETTINGS if flags & ACK == 0 => frame(SETTINGS, ACK, 0, &[], output),
                PING if flags & ACK == 0 => frame(PING, ACK, 0, body, output),
                _ => {}
            }
            input.drain(..9 + body.len());
        }
        is_answered
    }
}

fn frame(kind: u8, flags: u8, stream: u32, body: &[u8], output: &mut Vec<u8>) {
    output.extend(&(body.len() as u32).to_be_bytes()[1..]);
    output.extend([kind, flags]);
    output.extend(stream.to_be_bytes());
    output.extend(body);
}
