//! What tests of the real program share: nodes as processes, waiting, a small client.
//!
//! A [`NodeProcess`] is the program itself, in a folder of its own, on ports that the system chose,
//! so that any number of tests run side by side. It is killed with SIGKILL when it goes out of scope,
//! whatever happened, and its output is printed when the test has failed. Nothing here waits a fixed
//! time: [`eventually`] asks until it is told or the deadline has passed, and then says what it
//! waited for.
//!
//! The client is a few lines rather than the library's own decoder: a fault in that decoder must not
//! hide itself.

#![allow(dead_code, reason = "each test binary uses a part of this")]

pub(crate) mod bench;
#[cfg(unix)]
pub(crate) mod fixtures;
pub(crate) mod fleet;
pub(crate) mod lan;
pub(crate) mod needs;
pub(crate) mod ports;
pub(crate) mod random_commands;
pub(crate) mod rerun;
#[cfg(unix)]
pub(crate) mod script;
pub(crate) mod servers;
pub(crate) mod watch;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

pub(crate) use ports::free_port;
#[cfg(unix)]
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

/// How long anything may take on a machine that is busy with other tests. A test that passes takes
/// milliseconds; only one that fails waits this long.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// The path of the program under test.
pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_quorumor");

/// How long to pause between two looks at the same condition.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// The first `text` block of a page of the manual that follows the words `after`.
pub(crate) fn quoted(page: &str, after: &str) -> String {
    let text =
        fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(page)).expect("a page");
    let block = || text.split_once(after)?.1.split_once("```text\n")?.1.split("```").next();
    block().unwrap_or_else(|| panic!("{page} quotes nothing after {after:?}")).to_owned()
}

/// Asks until there is an answer; panics with what was awaited when [`PATIENCE`] is over.
pub(crate) fn eventually<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(began.elapsed() < PATIENCE, "waited {PATIENCE:?} in vain for {what}");
        // Asking often starts a process, so a long wait at the shortest interval would occupy a core.
        thread::sleep((began.elapsed() / 10).clamp(LOOK_INTERVAL, 20 * LOOK_INTERVAL));
    }
}

/// Waits until a process has written the lines that it has queued: its output threads then sleep. Needs Linux's `/proc`.
pub(crate) fn await_output(process: u32) {
    let is_writing = |thread: fs::DirEntry| {
        let state = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        state.contains("(output) R") || state.contains("(output) D")
    };
    let threads = || fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    eventually("the queued output", || (!threads().any(is_writing)).then_some(()));
}

/// The seed of a test's random choices, which it prints. It is fixed unless `QUORUMOR_TEST_SEED` names another.
pub(crate) fn seed() -> u64 {
    let seed = std::env::var("QUORUMOR_TEST_SEED").map_or(1, |it| it.parse().expect("a number"));
    eprintln!("QUORUMOR_TEST_SEED={seed}");
    seed
}

/// The program under test.
pub(crate) fn quorumor() -> Command {
    without_settings(PROGRAM.as_ref())
}

/// Hides the settings of whoever runs the tests, except the number of threads: any suite can run with several.
pub(crate) fn remove_settings(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("QUORUMOR_") && name != "QUORUMOR_THREADS" {
            command.env_remove(name);
        }
    }
    // The tests must not find the data directory that the user used last.
    command.envs(
        ["XDG_STATE_HOME", "LOCALAPPDATA"].map(|name| (name, Path::new(PROGRAM).join("none"))),
    );
}

fn without_settings(program: &Path) -> Command {
    let mut command = Command::new(program);
    remove_settings(&mut command);
    command.stdin(Stdio::null());
    command
}

/// A standard input that holds a short text, and then ends.
pub(crate) fn input(text: &str) -> Stdio {
    let (reader, mut writer) = std::io::pipe().expect("a pipe");
    writer.write_all(text.as_bytes()).expect("room in the pipe");
    reader.into()
}

/// What a finished program left behind.
pub(crate) struct Finished {
    pub(crate) status: ExitStatus,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// Runs a command to its end; kills it and panics when [`PATIENCE`] is over.
pub(crate) fn finish(command: &mut Command) -> Finished {
    let spelled = format!("{command:?}");
    let mut child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap_or_else(|error| panic!("{spelled}: {error}"));
    let stdout = read_aside(child.stdout.take().expect("piped"));
    let stderr = read_aside(child.stderr.take().expect("piped"));
    let deadline = Instant::now() + PATIENCE;
    let status = loop {
        if let Some(status) = child.try_wait().expect("a child of ours") {
            break status;
        }
        if Instant::now() > deadline {
            child.kill().expect("a child of ours");
            panic!("{spelled}: did not end within {PATIENCE:?}");
        }
        thread::sleep(LOOK_INTERVAL);
    };
    let text = |bytes: thread::JoinHandle<Vec<u8>>| {
        String::from_utf8_lossy(&bytes.join().expect("reading does not panic")).into_owned()
    };
    Finished { status, stdout: text(stdout), stderr: text(stderr) }
}

/// Reads a pipe to its end on a thread, so that a full pipe never stops the program.
fn read_aside(mut pipe: impl Read + Send + 'static) -> thread::JoinHandle<Vec<u8>> {
    thread::spawn(move || {
        let mut bytes = Vec::new();
        // A pipe that breaks off ends the text; what came is kept.
        let _ = pipe.read_to_end(&mut bytes);
        bytes
    })
}

/// Runs a command and answers what it printed; panics with everything it said if it failed.
pub(crate) fn succeed(command: &mut Command) -> String {
    let spelled = format!("{command:?}");
    let Finished { status, stdout, stderr } = finish(command);
    assert!(status.success(), "{spelled}: {status}\n{stdout}\n{stderr}");
    stdout
}

/// What a server answers over HTTP, head included.
pub(crate) fn http_get(server: SocketAddr, path: &str) -> String {
    let mut stream = TcpStream::connect(server).expect("an open door");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout above zero");
    let request = format!("GET {path} HTTP/1.1\r\nHost: {server}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("an open connection");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("text");
    text
}

/// How a node is started, each time.
#[derive(Clone, Default)]
pub(crate) struct Launch {
    pub(crate) name: String,
    /// A program that starts it, with arguments; none: it is started straight.
    pub(crate) through: Vec<String>,
    /// Arguments beyond the name.
    pub(crate) arguments: Vec<String>,
    pub(crate) environment: Vec<(String, String)>,
}

impl Launch {
    /// A node on loopback ports that the system chooses, with the given peers and `more` arguments.
    pub(crate) fn on_loopback(name: &str, peers: &[SocketAddr], more: &[&str]) -> Self {
        let mut arguments = vec!["--listen", "127.0.0.1:0"];
        arguments.extend(["--resp", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
        arguments.extend(more);
        let mut arguments: Vec<_> = arguments.into_iter().map(str::to_owned).collect();
        arguments.extend(peers.iter().map(|peer| format!("--peer={peer}")));
        Self { name: name.to_owned(), arguments, ..Self::default() }
    }

    /// Runs another build in place of [`PROGRAM`].
    pub(crate) fn with_program(self, program: &str) -> Self {
        // The shell gets the path of this build as its first argument, and drops it.
        let through = ["sh", "-c", r#"shift; exec "$0" "$@""#, program];
        Self { through: through.map(str::to_owned).into(), ..self }
    }

    /// The command that runs `program` with default settings, wrapped in `through`.
    fn command(&self, program: &Path) -> Command {
        let program = without_settings(program);
        match self.through.split_first() {
            Some((first, rest)) => {
                let mut command = Command::new(first);
                command.args(rest).arg(program.get_program()).stdin(Stdio::null());
                for (name, value) in program.get_envs() {
                    match value {
                        Some(value) => command.env(name, value),
                        None => command.env_remove(name),
                    };
                }
                command
            }
            None => program,
        }
    }

    /// Starts it in `folder`; what it prints is added to the file `output` there, and the file
    /// `ready` tells when its doors are open.
    fn spawn(&self, program: &Path, folder: &Path, more: &[&str]) -> Child {
        let output = fs::File::options().create(true).append(true).open(folder.join("output"));
        let output = output.expect("a file of our own");
        let mut command = self.command(program);
        command.args(["node", "--name", &self.name]).args(&self.arguments).args(more);
        command.arg("--ready-file").arg(folder.join("ready")).current_dir(folder);
        command.env("RUST_LOG", "info").envs(self.environment.iter().cloned());
        command.stdout(output.try_clone().expect("an open file")).stderr(output);
        command.spawn().expect("the program was built")
    }
}

/// A node as a process of its own.
pub(crate) struct NodeProcess {
    child: Child,
    folder: tempfile::TempDir,
    launch: Launch,
    /// The program that the next start runs.
    pub(crate) program: PathBuf,
    /// Where it takes peers.
    pub(crate) listen: SocketAddr,
    /// Where it speaks the Redis protocol.
    pub(crate) resp: SocketAddr,
    /// Where it speaks HTTP.
    pub(crate) http: SocketAddr,
}

impl NodeProcess {
    /// Starts a node on loopback that knows the given peers, and waits until its doors are open.
    pub(crate) fn start(name: &str, peers: &[SocketAddr]) -> Self {
        Self::start_with(name, peers, &[])
    }

    /// The same, with more arguments.
    pub(crate) fn start_with(name: &str, peers: &[SocketAddr], more: &[&str]) -> Self {
        Self::launch(Launch::on_loopback(name, peers, more))
    }

    /// Starts a node just so, and waits until its doors are open.
    pub(crate) fn launch(launch: Launch) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let program = PathBuf::from(PROGRAM);
        let child = launch.spawn(&program, folder.path(), &[]);
        let nowhere = SocketAddr::from(([127, 0, 0, 1], 0));
        let mut node =
            Self { child, folder, launch, program, listen: nowhere, resp: nowhere, http: nowhere };
        node.wait_until_ready();
        node
    }

    /// A command with the same wrapper as this node, for example to run in its network namespace.
    pub(crate) fn command_beside(&self, program: &str) -> Command {
        self.launch.command(program.as_ref())
    }

    /// A node that was never started.
    pub(crate) fn prepare(launch: Launch) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let nowhere = SocketAddr::from(([127, 0, 0, 1], 0));
        // A program that does nothing and is over.
        let child = quorumor().arg("--version").stdout(Stdio::null()).spawn();
        let child = child.expect("the program was built");
        let program = PathBuf::from(PROGRAM);
        Self { child, folder, launch, program, listen: nowhere, resp: nowhere, http: nowhere }
    }

    /// Starts it again, in the same folder and with the same arguments and then `more`, after it was
    /// killed or has ended.
    pub(crate) fn start_again(&mut self, more: &[&str]) {
        // It stays behind after a kill.
        let _ = fs::remove_file(self.folder.path().join("ready"));
        self.child = self.launch.spawn(&self.program, self.folder.path(), more);
        self.wait_until_ready();
    }

    /// Leaves an argument out of later starts.
    pub(crate) fn remove_argument(&mut self, argument: &str) {
        self.launch.arguments.retain(|it| it != argument);
    }

    /// Starts it again as it was, and waits for it to refuse that; answers what it printed this time.
    pub(crate) fn start_in_vain(&mut self) -> (ExitStatus, String) {
        let before = self.output().len();
        self.child = self.launch.spawn(&self.program, self.folder.path(), &[]);
        let status =
            eventually("a node to give up", || self.child.try_wait().expect("a child of ours"));
        (status, self.output().split_off(before))
    }

    /// Starts it again as it was and waits for nothing.
    pub(crate) fn start_unawaited(&mut self) {
        // It stays behind after a kill.
        let _ = fs::remove_file(self.folder.path().join("ready"));
        self.child = self.launch.spawn(&self.program, self.folder.path(), &[]);
    }

    /// How it ended, if it has.
    pub(crate) fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child of ours")
    }

    /// Ends it in order, and waits for that. Windows has no signal for one process, so there it is killed.
    pub(crate) fn end(&mut self) {
        #[cfg(unix)]
        self.end_with(Signal::TERM);
        #[cfg(windows)]
        self.kill();
    }

    /// Ends it as Ctrl-C does, and waits for that.
    #[cfg(unix)]
    pub(crate) fn interrupt(&mut self) {
        self.end_with(Signal::INT);
    }

    /// Waits until a `STOP` has taken effect: on a busy machine, threads run on for milliseconds.
    #[cfg(unix)]
    pub(crate) fn signal(&self, signal: Signal) {
        use rustix::process::{WaitId, WaitIdOptions, waitid};
        let pid = Pid::from_child(&self.child);
        kill_process(pid, signal).expect("a child of ours");
        if signal == Signal::STOP {
            let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            waitid(WaitId::Pid(pid), options).expect("a child of ours");
        }
    }

    #[cfg(unix)]
    fn end_with(&mut self, signal: Signal) {
        self.signal(signal);
        let status = eventually("a node to end in order", || {
            self.child.try_wait().expect("a child of ours")
        });
        assert!(status.success(), "{} ended with {status}", self.launch.name);
    }

    /// Waits until its doors are open.
    pub(crate) fn wait_until_ready(&mut self) {
        let ready = self.folder.path().join("ready");
        let text = eventually("a node to open its doors", || {
            if let Some(status) = self.child.try_wait().expect("a child of ours") {
                let name = &self.launch.name;
                panic!("{name} ended with {status} before it was ready\n{}", self.output());
            }
            fs::read_to_string(&ready).ok()
        });
        let told: serde_json::Value = serde_json::from_str(&text)
            .unwrap_or_else(|error| panic!("the ready file says {text:?}: {error}"));
        let address = |door: &str| {
            let spelled = told.get(door).and_then(serde_json::Value::as_str).unwrap_or_default();
            spelled.parse().unwrap_or_else(|error| panic!("{door} of {text}: {error}"))
        };
        (self.listen, self.resp, self.http) = (address("listen"), address("resp"), address("http"));
    }

    /// Its name.
    pub(crate) fn name(&self) -> &str {
        &self.launch.name
    }

    /// What the node has printed so far.
    pub(crate) fn output(&self) -> String {
        await_output(self.id());
        fs::read_to_string(self.folder.path().join("output")).unwrap_or_default()
    }

    /// The folder that the node was started in.
    pub(crate) fn folder(&self) -> PathBuf {
        self.folder.path().to_path_buf()
    }

    /// Ends the node as a power cut would.
    pub(crate) fn kill(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        self.child.wait().expect("a child of ours");
    }

    /// The number of its process.
    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Pauses it during `action`. A copy of its directory needs that: `cp` fails on a file that is renamed meanwhile.
    #[cfg(unix)]
    pub(crate) fn while_paused<T>(&self, action: impl FnOnce() -> T) -> T {
        self.signal(Signal::STOP);
        // The parent hears of a stop only when all threads have stopped.
        let change = waitpid(Some(Pid::from_child(&self.child)), WaitOptions::UNTRACED);
        assert!(matches!(change, Ok(Some((_, status))) if status.stopped()), "{change:?}");
        let result = action();
        self.signal(Signal::CONT);
        result
    }

    /// What it answers over HTTP, head included.
    pub(crate) fn get(&self, path: &str) -> String {
        http_get(self.http, path)
    }

    /// What it says about itself.
    pub(crate) fn status(&self) -> serde_json::Value {
        let text = self.get("/status");
        let body = text.split_once("\r\n\r\n").map(|(_, body)| body).unwrap_or_default();
        serde_json::from_str(body).unwrap_or_else(|error| panic!("the status is {text:?}: {error}"))
    }

    /// Waits until `/ready` succeeds.
    pub(crate) fn await_ready(&self) {
        let what = format!("{} to be ready", self.name());
        eventually(&what, || self.get("/ready").starts_with("HTTP/1.1 200").then_some(()));
    }

    /// Whether the node still runs.
    pub(crate) fn is_alive(&mut self) -> bool {
        self.child.try_wait().expect("a child of ours").is_none()
    }

    /// A connection to its Redis door.
    pub(crate) fn client(&self) -> Client {
        Client::connect(self.resp)
    }

    /// Sends one request on a connection of its own.
    pub(crate) fn ask(&self, request: &[&str]) -> Reply {
        self.client().ask(request)
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            eprintln!("--- what {} printed:\n{}", self.launch.name, self.output());
        }
    }
}

/// The disk of a node that hangs: no sync comes back until this is dropped.
pub(crate) struct HungDisk {
    tracer: Child,
}

impl HungDisk {
    /// Holds up every sync of a node from now on.
    pub(crate) fn of(node: &NodeProcess) -> Self {
        let id = node.id().to_string();
        let mut strace = needs::tool("strace");
        strace.args(["-f", "-q", "-o", "/dev/null", "-p", &id, "--trace=fsync,fdatasync,pwritev2"]);
        strace.arg("--inject=fsync,fdatasync,pwritev2:delay_enter=3600000000");
        let tracer = strace.stdin(Stdio::null()).stderr(Stdio::null()).spawn();
        let mut hung = Self { tracer: tracer.expect("strace starts") };
        let is_traced = |thread: io::Result<fs::DirEntry>| {
            let status = thread.and_then(|it| fs::read_to_string(it.path().join("status")));
            // A thread that is gone syncs nothing.
            status.is_ok_and(|text| !text.contains("TracerPid:\t0\n"))
        };
        eventually("strace to hold a node", || {
            let ended = hung.tracer.try_wait().expect("a child of ours");
            assert!(ended.is_none(), "strace cannot attach to the node; {}", needs::RUN_AS_ROOT);
            let threads = fs::read_dir(format!("/proc/{id}/task")).ok()?;
            threads.into_iter().all(is_traced).then_some(())
        });
        hung
    }
}

impl Drop for HungDisk {
    fn drop(&mut self) {
        // It lets go in order.
        let _ = Command::new("kill").args(["-INT", &self.tracer.id().to_string()]).output();
        let _ = self.tracer.wait();
    }
}

/// Starts so many nodes, each of which knows the first, and waits until each can write and all read it.
pub(crate) fn cluster(size: usize) -> Vec<NodeProcess> {
    let mut nodes: Vec<NodeProcess> = Vec::new();
    for index in 0..size {
        let peers: Vec<SocketAddr> = nodes.first().map(|first| first.listen).into_iter().collect();
        nodes.push(NodeProcess::start(&format!("node-{index}"), &peers));
    }
    for writer in &nodes {
        let key = format!("hello-from-{}", writer.name());
        assert_eq!(writer.ask(&["SET", &key, "yes"]), Reply::Simple("OK".into()));
        for reader in &nodes {
            eventually(&format!("{key} to reach {}", reader.name()), || {
                (reader.ask(&["GET", &key]) == Reply::Bulk("yes".into())).then_some(())
            });
        }
        assert_eq!(writer.ask(&["DEL", &key]), Reply::Integer(1));
    }
    for node in &nodes {
        eventually("the greetings to be gone", || {
            (node.ask(&["DBSIZE"]) == Reply::Integer(0)).then_some(())
        });
    }
    nodes
}

/// A reply of the Redis protocol, version 2.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reply {
    Simple(String),
    Error(String),
    Integer(i64),
    Bulk(String),
    Nothing,
    List(Vec<Reply>),
}

impl Reply {
    /// The reply as text, with a space between the elements of a list.
    pub(crate) fn text(self) -> String {
        match self {
            Self::Simple(text) | Self::Error(text) | Self::Bulk(text) => text,
            Self::Integer(number) => number.to_string(),
            Self::Nothing => "nil".to_owned(),
            Self::List(all) => all.into_iter().map(Self::text).collect::<Vec<_>>().join(" "),
        }
    }
}

/// A connection that speaks the Redis protocol, version 2.
pub(crate) struct Client {
    stream: BufReader<TcpStream>,
}

impl Client {
    /// Connects; a reply that takes longer than [`PATIENCE`] is a failure.
    pub(crate) fn connect(address: SocketAddr) -> Self {
        Self::try_connect(address).expect("an open door")
    }

    /// Connects, if somebody is there.
    ///
    /// # Errors
    /// When nobody is.
    pub(crate) fn try_connect(address: SocketAddr) -> io::Result<Self> {
        Self::connect_within(address, PATIENCE)
    }

    /// Connects, if somebody is there within a time, which is also how long it waits for each reply.
    ///
    /// # Errors
    /// When nobody is.
    pub(crate) fn connect_within(address: SocketAddr, patience: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, patience)?;
        stream.set_read_timeout(Some(patience)).expect("a timeout above zero");
        Ok(Self { stream: BufReader::new(stream) })
    }

    /// Sends a request and reads its reply.
    pub(crate) fn ask(&mut self, request: &[&str]) -> Reply {
        self.try_ask(request).expect("a reply")
    }

    /// Sends a request and reads its reply, if the node stays that long.
    ///
    /// # Errors
    /// When it closes the connection, or says nothing for [`PATIENCE`].
    pub(crate) fn try_ask(&mut self, request: &[&str]) -> io::Result<Reply> {
        let mut bytes = format!("*{}\r\n", request.len());
        for word in request {
            bytes.push_str(&format!("${}\r\n{word}\r\n", word.len()));
        }
        self.try_send(bytes.as_bytes())?;
        self.reply()
    }

    /// Sends bytes as they are, if the connection still is.
    ///
    /// # Errors
    /// When it is not.
    pub(crate) fn try_send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }

    /// Sends bytes as they are.
    pub(crate) fn send(&mut self, bytes: &[u8]) {
        self.stream.get_mut().write_all(bytes).expect("an open connection");
    }

    /// Reads one reply.
    ///
    /// # Errors
    /// When the node closes the connection, or says nothing for [`PATIENCE`].
    pub(crate) fn reply(&mut self) -> io::Result<Reply> {
        let mut line = String::new();
        self.stream.read_line(&mut line)?;
        // Half a number is a number as well.
        if !line.ends_with('\n') {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let line = line.trim_end();
        let rest = line.get(1..).unwrap_or_default().to_owned();
        let number = || rest.parse::<i64>().unwrap_or_else(|_| panic!("a number in {line:?}"));
        Ok(match line.as_bytes().first() {
            Some(b'+') => Reply::Simple(rest),
            Some(b'-') => Reply::Error(rest),
            Some(b':') => Reply::Integer(number()),
            Some(b'$' | b'*') if number() < 0 => Reply::Nothing,
            Some(b'$') => {
                let length = usize::try_from(number()).expect("judged above");
                let mut bytes = vec![0; length + 2];
                self.stream.read_exact(&mut bytes)?;
                bytes.truncate(length);
                Reply::Bulk(String::from_utf8(bytes).expect("the tests write text"))
            }
            Some(b'*') => {
                let replies: io::Result<Vec<Reply>> = (0..number()).map(|_| self.reply()).collect();
                Reply::List(replies?)
            }
            _ => panic!("{line:?} begins no reply"),
        })
    }
}

/// The commands of a node in this process.
pub(crate) fn client_of(node: &quorumor::server::Node) -> quorumor::Client {
    let cluster = quorumor::server::Cluster::of(node.clone());
    quorumor::Client::at(&cluster, node.id()).expect("the node is its cluster's member")
}
