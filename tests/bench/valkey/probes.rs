//! Two ways to time single writes until the last peer has them.

use std::io::{IoSliceMut, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use fastrand::Rng;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt, sockopt};
use nix::sys::time::{TimeVal, TimeValLike};

use crate::cluster::Cluster;
use crate::common::{Client, PATIENCE, Reply};
use crate::load::{Pace, SEED, set_random_key};

const SUBSCRIBE: &[u8] = b"SUBSCRIBE __keyspace@0__:probe\r\n";
const SUBSCRIBED: &[u8] = b"*3\r\n$9\r\nsubscribe\r\n$20\r\n__keyspace@0__:probe\r\n:1\r\n";
const NOTIFICATION: &[u8] = b"*3\r\n$7\r\nmessage\r\n$20\r\n__keyspace@0__:probe\r\n$3\r\nset\r\n";

/// The times of one write, from just before it was sent.
pub(crate) struct Probe {
    pub(crate) replied: Duration,
    pub(crate) everywhere: Duration,
}

/// What the probing client writes besides its probes.
#[derive(Clone, Copy)]
pub(crate) enum Company {
    None,
    /// So many writes, one after the other, just before each probe.
    Burst(usize),
    /// Single writes at this interval, of which the probe is one.
    Steady(Duration),
}

/// Times writes by the peers' keyspace notifications. They are read only after the gap that follows the write, so
/// observing takes no CPU time from it.
pub(crate) fn notified(cluster: &Cluster, gap: Duration, count: usize) -> Vec<Probe> {
    notified_in(Company::None, cluster, gap, count)
}

pub(crate) fn notified_in(
    company: Company,
    cluster: &Cluster,
    gap: Duration,
    count: usize,
) -> Vec<Probe> {
    let peers = &cluster.servers[1..];
    let notify = |events: &str| {
        for peer in peers {
            let request = ["CONFIG", "SET", "notify-keyspace-events", events];
            assert_eq!(Client::connect(peer.redis).ask(&request).text(), "OK");
        }
    };
    notify("K$");
    let subscribers: Vec<_> = peers.iter().map(|it| subscribe(it.redis)).collect();
    let (mut writer, mut rng) = (Client::connect(cluster.written().redis), Rng::with_seed(SEED));
    let mut pace = Pace::new();
    let probe = |_| {
        let request = set(&random_value());
        match company {
            Company::None => {}
            Company::Burst(count) => (0..count).for_each(|_| set_random_key(&mut writer, &mut rng)),
            Company::Steady(interval) => pace.wait(interval),
        }
        let sent = SystemTime::now();
        writer.send(&request);
        assert_eq!(writer.reply().unwrap().text(), "OK");
        let replied = sent.elapsed().unwrap();
        let gap = jittered(gap, &mut rng);
        if let Company::Steady(interval) = company {
            for _ in 1..gap.as_micros() / interval.as_micros() {
                pace.wait(interval);
                set_random_key(&mut writer, &mut rng);
            }
        } else {
            thread::sleep(gap);
        }
        let last = subscribers.iter().map(next_arrival).max().expect("a peer");
        Probe { replied, everywhere: last.duration_since(sent).unwrap() }
    };
    // The first write follows the set-up, and not a gap.
    let probes = (0..=count).map(probe).collect::<Vec<_>>().split_off(1);
    notify("");
    probes
}

/// Times writes by asking all peers that still lack the value, again and again, from this thread.
pub(crate) fn polled(cluster: &Cluster, gap: Duration, count: usize) -> Vec<Probe> {
    let mut clients: Vec<_> = cluster.servers.iter().map(|it| Client::connect(it.redis)).collect();
    let ((writer, readers), mut rng) = (clients.split_first_mut().unwrap(), Rng::with_seed(SEED));
    let probe = |_| {
        thread::sleep(jittered(gap, &mut rng));
        let value = random_value();
        let (request, expected) = (set(&value), Reply::Bulk(value));
        let mut lacking: Vec<_> = readers.iter_mut().collect();
        let sent = Instant::now();
        writer.send(&request);
        assert_eq!(writer.reply().unwrap().text(), "OK");
        let replied = sent.elapsed();
        while !lacking.is_empty() {
            assert!(sent.elapsed() < PATIENCE, "a write has not arrived");
            lacking.iter_mut().for_each(|it| it.send(b"GET probe\r\n"));
            lacking.retain_mut(|it| it.reply().unwrap() != expected);
        }
        Probe { replied, everywhere: sent.elapsed() }
    };
    (0..count).map(probe).collect()
}

/// Varies a gap by up to a quarter, so that writes do not fall in step with a store's timers.
pub(crate) fn jittered(gap: Duration, rng: &mut Rng) -> Duration {
    gap.mul_f64(0.75 + rng.f64() / 2.0)
}

fn random_value() -> String {
    std::iter::repeat_with(fastrand::alphanumeric).take(100).collect()
}

fn set(value: &str) -> Vec<u8> {
    format!("*3\r\n$3\r\nSET\r\n$5\r\nprobe\r\n${}\r\n{value}\r\n", value.len()).into_bytes()
}

fn subscribe(address: SocketAddr) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    setsockopt(&stream, sockopt::ReceiveTimestamp, &true).unwrap();
    stream.write_all(SUBSCRIBE).unwrap();
    let mut reply = [0; SUBSCRIBED.len()];
    stream.read_exact(&mut reply).unwrap();
    assert_eq!(reply, SUBSCRIBED);
    stream
}

/// Reads a notification, and returns when the kernel received it.
fn next_arrival(stream: &TcpStream) -> SystemTime {
    let (mut bytes, mut control) = ([0; NOTIFICATION.len()], nix::cmsg_space!(TimeVal));
    let mut buffers = [IoSliceMut::new(&mut bytes)];
    let received =
        recvmsg::<()>(stream.as_raw_fd(), &mut buffers, Some(&mut control), MsgFlags::MSG_WAITALL);
    let Some(ControlMessageOwned::ScmTimestamp(time)) = received.unwrap().cmsgs().unwrap().next()
    else {
        panic!("the kernel gave no timestamp");
    };
    assert_eq!(bytes, NOTIFICATION);
    SystemTime::UNIX_EPOCH + Duration::from_micros(time.num_microseconds().unsigned_abs())
}
