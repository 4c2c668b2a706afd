//! A pipelining client, the data sets that it writes, and a bystander that times its own requests.

use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;

use crate::common::bench::Server;
use crate::common::{Client, PATIENCE, Reply};

const CLIENTS: usize = 50;
const PIPELINE: usize = 16;
pub(crate) const SEED: u64 = 1;
const VALUE: [u8; 100] = [b'x'; 100];
const MEMBERS_PER_REQUEST: usize = 100;
const ZIPF_EXPONENT: f64 = 0.99;
const BYSTANDER_PAUSE: Duration = Duration::from_micros(500);

/// Requests that are sent in one write.
#[derive(Default)]
pub(crate) struct Batch {
    bytes: Vec<u8>,
    requests: usize,
}

impl Batch {
    pub(crate) fn set(&mut self, number: usize) {
        self.push(&[b"SET", &name(b"key:", number), &VALUE]);
    }

    pub(crate) fn get(&mut self, number: usize) {
        self.push(&[b"GET", &name(b"key:", number)]);
    }

    /// Reads the replies to the batch and empties it. Returns their number.
    fn await_replies(&mut self, client: &mut Client) -> usize {
        for _ in 0..self.requests {
            let reply = client.reply().expect("a reply");
            assert!(!matches!(reply, Reply::Error(_)), "the load was refused: {reply:?}");
        }
        self.bytes.clear();
        std::mem::take(&mut self.requests)
    }

    fn push(&mut self, words: &[&[u8]]) {
        write!(self.bytes, "*{}\r\n", words.len()).unwrap();
        for word in words {
            write!(self.bytes, "${}\r\n", word.len()).unwrap();
            self.bytes.extend_from_slice(word);
            self.bytes.extend_from_slice(b"\r\n");
        }
        self.requests += 1;
    }
}

/// A key, member or field value of 16 bytes.
fn name(prefix: &[u8; 4], number: usize) -> [u8; 16] {
    let mut name = [0; 16];
    name[..4].copy_from_slice(prefix);
    write!(&mut name[4..], "{number:012}").unwrap();
    name
}

/// Keeps a batch in flight on each connection, until `fill` leaves one empty. Returns requests per second.
fn drive(server: &Server, mut fill: impl FnMut(&mut Batch)) -> f64 {
    let mut clients: Vec<_> =
        (0..CLIENTS).map(|_| (Client::connect(server.redis), Batch::default())).collect();
    let (start, mut answered, mut is_sending) = (Instant::now(), 0, true);
    while is_sending || clients.iter().any(|(_, batch)| batch.requests > 0) {
        for (client, batch) in &mut clients {
            answered += batch.await_replies(client);
            if is_sending {
                fill(batch);
                client.send(&batch.bytes);
                is_sending = batch.requests > 0;
            }
        }
    }
    answered as f64 / start.elapsed().as_secs_f64()
}

/// The schedule of a client that writes at a steady rate.
pub(crate) struct Pace(Instant);

impl Pace {
    pub(crate) fn new() -> Self {
        Self(Instant::now())
    }

    /// Sleeps until the next write is due. A client that is late catches up.
    pub(crate) fn wait(&mut self, interval: Duration) {
        self.0 += interval;
        thread::sleep(self.0.saturating_duration_since(Instant::now()));
    }
}

/// Sets one of 100,000 keys, and waits for the reply.
pub(crate) fn set_random_key(client: &mut Client, rng: &mut Rng) {
    let mut batch = Batch::default();
    batch.set(rng.usize(..100_000));
    client.send(&batch.bytes);
    batch.await_replies(client);
}

/// Runs `work` while one connection sets random keys at a steady rate. Whenever its replies are in, it sends all writes
/// that have become due. Also returns the rate that it has reached.
pub(crate) fn beside<T: Send>(
    server: &Server,
    per_second: f64,
    range: usize,
    work: impl FnOnce() -> T + Send,
) -> (T, f64) {
    let (mut client, mut batch) = (Client::connect(server.redis), Batch::default());
    let (start, mut rng, mut sent) = (Instant::now(), Rng::with_seed(SEED), 0);
    thread::scope(|scope| {
        let worker = scope.spawn(work);
        while !worker.is_finished() {
            let next_at = Duration::from_secs_f64(sent as f64 / per_second);
            thread::sleep(next_at.saturating_sub(start.elapsed()));
            let due = (start.elapsed().as_secs_f64() * per_second) as usize + 1;
            (sent..due).take(CLIENTS * PIPELINE).for_each(|_| batch.set(rng.usize(..range)));
            client.send(&batch.bytes);
            sent += batch.await_replies(&mut client);
        }
        (worker.join().unwrap(), sent as f64 / start.elapsed().as_secs_f64())
    })
}

/// Sends the requests that `add` makes for the numbers below `count`. Returns requests per second.
pub(crate) fn send(server: &Server, count: usize, mut add: impl FnMut(&mut Batch, usize)) -> f64 {
    let mut numbers = 0..count;
    drive(server, |batch| numbers.by_ref().take(PIPELINE).for_each(|number| add(batch, number)))
}

/// Maps the numbers below `count` onto themselves out of order, so that no index is filled in sorted order.
fn scatter(number: usize, count: usize) -> usize {
    const PRIME: u64 = 2_654_435_761;
    (number as u64 * PRIME % count as u64) as usize
}

/// Writes strings with 16-byte keys and 100-byte values.
pub(crate) fn strings(server: &Server, count: usize) -> f64 {
    send(server, count, |batch, number| batch.set(scatter(number, count)))
}

/// Writes hashes of five fields with 16-byte values, one hash per request.
pub(crate) fn hashes(server: &Server, count: usize) -> f64 {
    send(server, count, |batch, number| {
        let (key, value) = (name(b"obj:", scatter(number, count)), name(b"val:", number));
        let mut words: Vec<&[u8]> = vec![b"HSET", &key];
        for field in ["name", "email", "city", "plan", "seen"] {
            words.extend([field.as_bytes(), &value]);
        }
        batch.push(&words);
    })
}

/// Writes 16-byte members to the key `set`.
pub(crate) fn large_set(server: &Server, count: usize) -> f64 {
    large_key(server, count, [b"SADD", b"set"], 1)
}

/// Writes 16-byte fields and values to the key `hash`.
pub(crate) fn large_hash(server: &Server, count: usize) -> f64 {
    large_key(server, count, [b"HSET", b"hash"], 2)
}

fn large_key(server: &Server, count: usize, head: [&[u8]; 2], words_each: usize) -> f64 {
    let mut numbers = 0..count;
    drive(server, |batch| {
        let next = numbers.by_ref().take(MEMBERS_PER_REQUEST);
        let members: Vec<_> = next.map(|number| name(b"mem:", scatter(number, count))).collect();
        if !members.is_empty() {
            let words =
                members.iter().flat_map(|it| std::iter::repeat_n(it.as_slice(), words_each));
            batch.push(&head.into_iter().chain(words).collect::<Vec<_>>());
        }
    })
}

/// Draws `count` numbers below `range` with the Zipf distribution. The same arguments give the same numbers.
pub(crate) fn zipf(range: usize, count: usize) -> Vec<usize> {
    let mut total = 0.0;
    let add = |rank: usize| {
        total += (rank as f64).powf(-ZIPF_EXPONENT);
        total
    };
    let cumulative: Vec<f64> = (1..=range).map(add).collect();
    let mut rng = Rng::with_seed(SEED);
    let draw = |_| {
        let point = rng.f64() * total;
        scatter(cumulative.partition_point(|sum| *sum < point), range)
    };
    (0..count).map(draw).collect()
}

/// Runs `work` while another client alternates SET and GET, and returns that client's longest wait.
/// A request that is refused is repeated, and its wait goes on.
pub(crate) fn longest_wait<T: Send>(
    server: &Server,
    work: impl FnOnce() -> T + Send,
) -> (T, Duration) {
    let mut client = Client::connect(server.redis);
    client.ask(&["PING"]);
    let requests: [&[&str]; 2] = [&["SET", "bystander", "1"], &["GET", "bystander"]];
    thread::scope(|scope| {
        let (worker, mut longest) = (scope.spawn(work), Duration::ZERO);
        for request in requests.into_iter().cycle() {
            let start = Instant::now();
            while let Reply::Error(error) = client.ask(request) {
                assert!(start.elapsed() < PATIENCE, "{request:?}: {error}");
                thread::sleep(BYSTANDER_PAUSE);
            }
            longest = longest.max(start.elapsed());
            if worker.is_finished() {
                break;
            }
            thread::sleep(BYSTANDER_PAUSE);
        }
        (worker.join().unwrap(), longest)
    })
}
