//! Server processes that run until dropped, with their memory and CPU time from `/proc`.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

pub(crate) const IN_MEMORY: &str = "--durability none --conditional-writes local";
const PATIENCE: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(3);

pub(crate) struct Server {
    child: Child,
    command: Command,
    folder: PathBuf,
    redis: SocketAddr,
    http: SocketAddr,
    peers: SocketAddr,
}

/// Starts nodes and waits until all serve and no shard moves. In strong mode the first is the primary.
pub(crate) fn cluster(program: &str, size: usize, flags: &str) -> Vec<Server> {
    let mut nodes = Vec::new();
    for _ in 0..size {
        nodes.push(Server::node(program, flags, nodes.first()));
    }
    for node in &nodes {
        poll("a full mesh", || node.info("peers") == (size - 1).to_string());
    }
    if flags.contains("--shards") {
        let is_at_rest = |node: &Server| {
            node.ask("CLUSTER INFO").contains(&format!("cluster_size:{size}\r"))
                && node.page("/shards").contains("\"at_rest\": true")
        };
        poll("the shards to come to rest", || nodes.iter().all(is_at_rest));
    }
    for node in &nodes {
        poll("a first write", || node.ask("SET marker 1") == "+OK");
    }
    if flags.contains("strong") {
        poll("a primary", || {
            nodes.rotate_left(1);
            let own = format!("\"primary\": \"{}\"", nodes[0].info("run_id"));
            nodes[0].page("/status").contains(&own)
        });
    }
    nodes
}

/// Waits until each of the readers has all writes that `writer` has taken in eventual mode.
pub(crate) fn await_writes(writer: &Server, readers: &[Server]) {
    let replies = writer.ask("SET marker 1\r\nQUORUMOR.STAMP");
    let request = format!("QUORUMOR.WAITFOR {} 1000", replies.lines().last().unwrap());
    readers.iter().for_each(|reader| poll("replication", || reader.ask(&request) == ":1"));
}

pub(crate) fn poll(what: &str, mut is_done: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_done() {
        assert!(start.elapsed() < PATIENCE, "waited {PATIENCE:?} in vain for {what}");
        thread::sleep(POLL_INTERVAL);
    }
}

impl Server {
    pub(crate) fn node(program: &str, flags: &str, peer: Option<&Self>) -> Self {
        let peer = peer.map(|it| format!("--peer {}", it.peers)).unwrap_or_default();
        Self::start(program, |redis, http, peers| {
            let addresses = format!("--resp {redis} --http {http} --listen {peers}");
            format!("node --discovery off --name n{} {addresses} {peer} {flags}", redis.port())
        })
    }

    pub(crate) fn valkey(program: &str) -> Self {
        // `--save` without a value turns snapshots off.
        Self::start(program, |redis, _, _| {
            format!("--bind 127.0.0.1 --port {} --save", redis.port())
        })
    }

    /// Kills the process, starts it again in its folder, and returns when that began.
    pub(crate) fn restart(&mut self) -> Instant {
        self.kill();
        let start = Instant::now();
        self.child = self.command.spawn().unwrap();
        self.await_listener();
        start
    }

    pub(crate) fn connect(&self) -> io::Result<TcpStream> {
        connect(self.redis)
    }

    /// The raw replies to inline commands on a new connection; empty if the connection fails.
    pub(crate) fn ask(&self, request: &str) -> String {
        let text = exchange(self.redis, &format!("{request}\r\nQUIT\r\n")).unwrap_or_default();
        text.strip_suffix("\r\n+OK\r\n").unwrap_or(&text).to_owned()
    }

    pub(crate) fn resident_bytes(&self) -> f64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        1024.0 * first_number(status.split_once("VmRSS:").unwrap().1).unwrap()
    }

    /// The nanoseconds that each thread has run.
    pub(crate) fn thread_times(&self) -> HashMap<PathBuf, f64> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.child.id())).unwrap();
        let time = |thread: fs::DirEntry| {
            let text = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            Some((thread.path(), first_number(&text)?))
        };
        threads.flatten().filter_map(time).collect()
    }

    /// Leaves out threads that have exited meanwhile.
    pub(crate) fn cpu_micros_since(&self, before: &HashMap<PathBuf, f64>) -> f64 {
        let spent = |(thread, time)| (time - before.get(&thread).unwrap_or(&0.0)) / 1e3;
        self.thread_times().into_iter().map(spent).sum()
    }

    fn start(
        program: &str,
        arguments: impl FnOnce(SocketAddr, SocketAddr, SocketAddr) -> String,
    ) -> Self {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [redis, http] = listeners.map(|it| it.local_addr().unwrap());
        let peers = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let name = format!("quorumor-growth-{}-{}", std::process::id(), redis.port());
        let folder = std::env::temp_dir().join(name);
        fs::create_dir(&folder).unwrap();

        // A relative path would lead nowhere from the server's folder.
        let path = program.contains('/').then(|| std::path::absolute(program).unwrap());
        let mut command = Command::new(path.unwrap_or_else(|| program.into()));
        command.args(arguments(redis, http, peers).split_whitespace()).current_dir(&folder);
        command.stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(File::create(folder.join("stderr")).unwrap());
        let child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let mut server = Self { child, command, folder, redis, http, peers };
        server.await_listener();
        server
    }

    fn await_listener(&mut self) {
        poll("a server to listen", || {
            assert!(self.child.try_wait().unwrap().is_none(), "{:?} has exited", self.command);
            self.ask("PING") == "+PONG"
        });
    }

    fn info(&self, name: &str) -> String {
        let value = |line: &str| Some(line.strip_prefix(name)?.strip_prefix(':')?.to_owned());
        self.ask("INFO").lines().find_map(value).unwrap_or_default()
    }

    fn page(&self, path: &str) -> String {
        let request = format!("GET {path} HTTP/1.0\r\nHost: {}\r\n\r\n", self.http);
        exchange(self.http, &request).unwrap_or_default()
    }

    fn kill(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            eprint!("{}", fs::read_to_string(self.folder.join("stderr")).unwrap_or_default());
        }
        let _ = fs::remove_dir_all(&self.folder);
    }
}

fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.set_write_timeout(Some(PATIENCE))?;
    Ok(stream)
}

fn exchange(address: SocketAddr, request: &str) -> io::Result<String> {
    let (mut stream, mut response) = (connect(address)?, String::new());
    stream.write_all(request.as_bytes())?;
    stream.read_to_string(&mut response)?;
    Ok(response)
}

fn first_number(text: &str) -> Option<f64> {
    text.split_whitespace().next()?.parse().ok()
}
