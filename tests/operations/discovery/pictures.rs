//! Five peers at 20 Mbit/s post and read 3 MB pictures beside comments, through switches, a return and a failover.
//! No client of a healthy peer gets an error.
//!
//! The replicated peers run `quorumor facetwit`. It refuses shards, so the partitioned ones run `quorumor node`, and
//! get FaceTwit's keys from a Redis client. Every client runs on its peer's machine.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop at once")]

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use data_encoding::{BASE64, HEXLOWER};
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use super::unlinked::lan;
use super::{World, ip};
use crate::common::{PATIENCE, eventually, finish, succeed};

const NAMES: [&str; 5] = ["ada", "bob", "cyd", "dan", "eve"];
const LINK: &str = "qdisc add dev eth0 root tbf rate 20mbit burst 32k latency 50ms";
const PICTURE_BYTES: usize = 3_000_000;

/// Between two comments at a peer, and between two polls. Each starts a process.
const PAUSE: Duration = Duration::from_millis(250);

/// How far a post is ahead of the event that interrupts it. One copy takes 1.2 s.
const HEAD_START: Duration = Duration::from_millis(600);

struct Post {
    profile: &'static str,
    picture: Vec<u8>,
    hash: String,
}

impl Post {
    /// A PNG whose last chunk of pixels is random bytes. The server stores such a chunk without decoding it.
    fn new(profile: &'static str) -> Self {
        let sea = include_bytes!("../../../src/facetwit/assets/sea.png");
        let (pixels, end) = sea.split_at(sea.len() - 12);
        let mut picture = [pixels, &(PICTURE_BYTES as u32).to_be_bytes(), b"IDAT"].concat();
        // The 4 further bytes stand for the chunk's checksum.
        picture.resize_with(picture.len() + PICTURE_BYTES + 4, || fastrand::u8(..));
        picture.extend(end);
        Self { profile, hash: HEXLOWER.encode(digest(&SHA256, &picture).as_ref()), picture }
    }

    fn key(&self) -> String {
        format!("facetwit:post:{}", self.profile)
    }
}

struct Group {
    world: World,
    is_partitioned: bool,
    /// The node ids by name.
    ids: BTreeMap<&'static str, String>,
}

impl Group {
    fn start(is_partitioned: bool) -> Self {
        let mut world = lan(&NAMES);
        for name in NAMES {
            ip(&world.namespace(name), "link set eth0 gso_max_segs 1");
            succeed(world.on(name, Path::new("tc")).args(LINK.split(' ')));
            if is_partitioned {
                world.start(name, "secret", &["--shards=4", "--replicas=3"]);
            } else {
                let (mut command, secret) = (world.quorumor(name), world.secret("secret"));
                command.args([
                    "facetwit",
                    "--name",
                    name,
                    "--data",
                    name,
                    "--secret-file",
                    &secret,
                ]);
                world.spawn(name, &mut command);
                eventually("the page", || world.said(name).contains(":7403/").then_some(()));
            }
        }
        world.meet(&NAMES);
        let ids =
            NAMES.map(|it| (it, world.status(it)["node"].as_str().unwrap().to_owned())).into();
        let group = Self { world, is_partitioned, ids };
        group.await_rest();
        group
    }

    /// Sends a request to a local port of the machine, and reads until the peer closes the connection.
    fn exchange(&self, at: &str, port: u16, request: &[u8]) -> Vec<u8> {
        let script = format!("exec 3<>/dev/tcp/127.0.0.1/{port} && cat >&3 && exec cat <&3");
        let mut command = self.world.on(at, Path::new("timeout"));
        command.args([&PATIENCE.as_secs().to_string(), "bash", "-c", &script]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(request).unwrap();
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success(), "no reply at {at} to {}", start_of(request));
        output.stdout
    }

    /// Returns the status and the body.
    fn http(&self, at: &str, port: u16, line: &str, body: &[u8]) -> (u16, Vec<u8>) {
        let head = format!(
            "{line} HTTP/1.0\r\nHost: localhost\r\nX-FaceTwit: 1\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        let response = self.exchange(at, port, &[head.as_bytes(), body].concat());
        let end = response.windows(4).position(|it| it == b"\r\n\r\n").expect("a response");
        (
            start_of(&response).split(' ').nth(1).unwrap().parse().unwrap(),
            response[end + 4..].to_vec(),
        )
    }

    /// Returns a reply that is no error, without its last line end.
    fn redis(&self, at: &str, command: &redis::Cmd) -> Vec<u8> {
        let request = [&command.get_packed_command(), &b"QUIT\r\n"[..]].concat();
        let reply = self.exchange(at, 7401, &request);
        assert!(!reply.starts_with(b"-"), "at {at}: {}", start_of(&reply));
        reply.strip_suffix(b"\r\n+OK\r\n").expect("both replies").to_vec()
    }

    /// Stores a `post` or a `comment`.
    fn write(&self, at: &str, kind: &str, profile: &str, picture: &[u8]) {
        let line = json!({
            "do": kind, "peer": self.ids[at], "profile": profile, "note": "Look", "author": at, "text": "Nice",
        });
        let body = [line.to_string().as_bytes(), picture].join(&b'\n');
        if self.is_partitioned {
            let key = format!("facetwit:{kind}:{profile}");
            assert_eq!(self.redis(at, redis::cmd("SET").arg(key).arg(body)), b"+OK");
        } else {
            let (status, text) = self.http(at, 7403, "POST /command", &body);
            assert_eq!(status, 200, "a {kind} at {at}: {}", start_of(&text));
        }
    }

    fn post(&self, at: &str, post: &Post) {
        self.write(at, "post", post.profile, &post.picture);
    }

    fn post_during(&self, at: &str, post: &Post, event: impl FnOnce()) {
        thread::scope(|scope| {
            scope.spawn(|| self.post(at, post));
            thread::sleep(HEAD_START);
            event();
        });
    }

    /// Whether the peer serves the picture. The only other valid reply is that there is none.
    fn shows(&self, at: &str, post: &Post) -> bool {
        let (is_absent, reply) = if self.is_partitioned {
            let reply = self.redis(at, redis::cmd("GET").arg(post.key()));
            (reply == b"$-1", reply)
        } else {
            let profile = HEXLOWER.encode(post.profile.as_bytes());
            let line = format!("GET /picture/{}/{profile}/{}", self.ids[at], post.hash);
            let (status, body) = self.http(at, 7403, &line, b"");
            (status == 404, body)
        };
        assert!(is_absent || reply.ends_with(&post.picture), "at {at}: {}", start_of(&reply));
        !is_absent
    }

    fn assert_shown(&self, peers: &[&str], post: &Post) {
        at_once(peers, |at| assert!(self.shows(at, post), "{at} lacks {:?}", post.profile));
    }

    fn await_shown(&self, peers: &[&str], post: &Post) {
        at_once(peers, |at| poll(&format!("{:?} at {at}", post.profile), || self.shows(at, post)));
    }

    /// Waits for the post with `watch`, and finds it with `keys`. Only with shards do these fetch it over a link.
    fn assert_followed(&self, peers: &[&str], post: &Post) {
        let key = if self.is_partitioned { post.key() } else { return };
        at_once(peers, |at| {
            for line in ["watch --initial --once --json", "keys --values --json"] {
                let done = finish(self.world.quorumor(at).args(line.split(' ')).arg(&key));
                assert!(done.status.success(), "{line} at {at}: {}", done.stderr);
                let entry: Value = serde_json::from_str(&done.stdout).unwrap();
                let value = BASE64.decode(entry["value"]["base64"].as_str().unwrap().as_bytes());
                assert!(value.unwrap().ends_with(&post.picture), "{line} at {at}");
            }
        });
    }

    /// Runs a step while a client at each `healthy` peer writes comments.
    fn step(&self, name: &str, healthy: &[&str], step: impl FnOnce() + Send) {
        let began = Instant::now();
        eprintln!("{name}");
        thread::scope(|scope| {
            let step = scope.spawn(step);
            at_once(healthy, |at| {
                for number in (0_u32..).take_while(|_| !step.is_finished()) {
                    self.write(at, "comment", &format!("{at}-{number}"), b"");
                    thread::sleep(PAUSE);
                }
            });
        });
        eprintln!("  took {:.1?}", began.elapsed());
    }

    fn switch(&self, at: &str, mode: &str) {
        succeed(self.world.quorumor(at).args(["mode", mode]));
    }

    fn get(&self, at: &str, path: &str) -> Value {
        serde_json::from_slice(&self.http(at, 7402, &format!("GET {path}"), b"").1).unwrap()
    }

    /// Waits until all peers are ready at the highest wire level, and no replica moves.
    fn await_rest(&self) {
        at_once(&NAMES, |at| {
            poll(&format!("{at} to be at rest"), || {
                let (wire, shards) = (&self.get(at, "/status")["wire"], self.get(at, "/shards"));
                let mut replicas = wire["shards"].as_array().into_iter().flatten().chain([wire]);
                let has_all = shards["nodes"].as_array().is_some_and(|it| it.len() == NAMES.len());
                replicas.all(|it| it["level"] == wire["max"])
                    && (!self.is_partitioned || (has_all && shards["at_rest"] == true))
                    && self.http(at, 7402, "GET /ready", b"").0 == 200
            });
        });
    }

    /// The primary of the post's shard, and the other peers. In eventual mode it is some peer that stores the post.
    fn primary(&self, post: &Post) -> (&'static str, Vec<&'static str>) {
        let [at, .., last] = NAMES;
        let primary = eventually("a primary", || {
            let status = self.get(at, "/status");
            let shard = if self.is_partitioned {
                let slot = self.world.ask(at, &format!("CLUSTER KEYSLOT {}", post.key()));
                let (slot, shards) = (slot[1..].parse().unwrap(), self.get(at, "/shards"));
                let holds = |it: &&Value| it["slots"][1].as_u64() >= Some(slot);
                shards["shards"].as_array()?.iter().find(holds)?.clone()
            } else if status["consistency"] == "strong" {
                status["strong"].clone()
            } else {
                return Some(last);
            };
            NAMES.into_iter().find(|name| shard["primary"] == self.ids[name])
        });
        (primary, NAMES.into_iter().filter(|name| *name != primary).collect())
    }
}

fn start_of(bytes: &[u8]) -> String {
    bytes[..bytes.len().min(300)].escape_ascii().to_string()
}

fn at_once(peers: &[&str], action: impl Fn(&str) + Sync) {
    thread::scope(|scope| {
        for at in peers {
            scope.spawn(|| action(at));
        }
    });
}

fn poll(what: &str, holds: impl Fn() -> bool) {
    eventually(what, || {
        if holds() {
            return Some(());
        }
        thread::sleep(PAUSE);
        None
    });
}

/// Each switch begins while a picture is on its way.
fn toggle(group: &Group) {
    group.step("a switch to strong mode", &NAMES, || {
        let post = Post::new("eventual");
        group.post("ada", &post);
        group.switch("bob", "strong");
        group.assert_shown(&NAMES, &post);
    });
    group.step("a switch to eventual mode", &NAMES, || {
        let post = Post::new("strong");
        let (primary, others) = group.primary(&post);
        group.post_during(primary, &post, || group.switch(others[0], "eventual"));
        group.assert_followed(&NAMES, &post);
        group.await_shown(&NAMES, &post);
    });
}

/// A laptop posts offline, misses a switch to strong mode, and brings its picture as a late write.
fn leave_and_return(group: &Group) {
    let post = Post::new("offline");
    let (laptop, others) = group.primary(&post);
    group.world.lan.plug(laptop, None);
    group.post(laptop, &post);
    // In eventual mode, a write that is forwarded to a peer as it leaves has an unknown outcome.
    group.world.meet(&others);
    group.step("a switch without the laptop", &others, || {
        // It is refused while the members disagree on who is up.
        poll("the switch", || {
            let mut command = group.world.quorumor(others[0]);
            finish(command.args(["mode", "strong", "--without", laptop])).status.success()
        });
    });
    group.step("the laptop's return", &others, || {
        assert!(!group.shows(others[0], &post));
        group.world.lan.plug(laptop, Some("lan"));
        group.await_shown(&others, &post);
        group.await_rest();
        group.assert_shown(&[laptop], &post);
    });
}

/// The primary is killed while another peer's picture is on its way.
fn fail_over(group: &Group) {
    let post = Post::new("failover");
    let (primary, others) = group.primary(&post);
    group.step("a failover", &others, || {
        group.post_during(others[0], &post, || {
            succeed(
                Command::new("kill").args(["-KILL", &group.world.process(primary).to_string()]),
            );
        });
        group.assert_shown(&others, &post);
        group.assert_followed(&others, &post);
    });
}

fn share_pictures(is_partitioned: bool) {
    let group = Group::start(is_partitioned);
    toggle(&group);
    leave_and_return(&group);
    fail_over(&group);
}

#[test]
fn replicated() {
    share_pictures(false);
}

#[test]
fn partitioned() {
    share_pictures(true);
}
