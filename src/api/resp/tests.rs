//! End-to-end tests of the Redis listener over real sockets, and their helpers.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use async_std::task;

use super::listener::RespListener;
use super::settings::{Password, Settings};
use crate::net::NodeIdentity;
use crate::protocol::model::cell::{KEY_BYTES_MAX, VALUE_BYTES_MAX, WRITE_BYTES_MAX};
use crate::server::{Node, NodeConfig};

mod extension_tests;
mod loading_tests;
mod manual_tests;
mod output_tests;
mod pubsub_tests;
mod tools_tests;
mod values_tests;

/// How long a test waits for an expected event.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Starts a node without a data directory, which dials `peers`.
fn start_node(peers: Vec<SocketAddr>) -> Node {
    let mut config = NodeConfig::new("test", NodeIdentity::fresh().unwrap());
    config.peers = peers;
    task::block_on(Node::start(config)).unwrap()
}

fn start_listener_at(node: &Node, settings: Settings) -> RespListener {
    RespListener::open(node.clone(), SocketAddr::from(([127, 0, 0, 1], 0)), settings).unwrap()
}

/// Starts a listener on a new node of its own.
fn start_listener(settings: Settings) -> RespListener {
    start_listener_at(&start_node(Vec::new()), settings)
}

fn start_listener_with_password() -> RespListener {
    start_listener(Settings { password: Some(Password::new(b"secret")), ..Settings::default() })
}

/// A raw TCP client that compares replies byte for byte.
struct Client(TcpStream);

impl Client {
    fn connect(listener: &RespListener) -> Self {
        let stream = TcpStream::connect(listener.address()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(TIMEOUT)).unwrap();
        Self(stream)
    }

    fn send(&mut self, bytes: impl AsRef<[u8]>) -> &mut Self {
        self.0.write_all(bytes.as_ref()).unwrap();
        self
    }

    /// Sends an inline command and asserts the exact reply, including its line ends.
    fn check(&mut self, line: &str, expected: &str) -> &mut Self {
        self.send(format!("{line}\r\n")).expect_reply(expected, line)
    }

    /// Asserts that the next bytes received are exactly `expected`. `context` labels a failure.
    fn expect_reply(&mut self, expected: &str, context: &str) -> &mut Self {
        let mut received = vec![0; expected.len()];
        let result = self.0.read_exact(&mut received);
        let received = String::from_utf8_lossy(&received).into_owned();
        assert!(result.is_ok(), "{context}: {result:?} after {received:?}, expected {expected:?}");
        assert_eq!(received, expected, "{context}");
        self
    }

    /// Sends an inline command and returns its bulk or verbatim string reply.
    fn query(&mut self, line: &str) -> String {
        let head = self.send(format!("{line}\r\n")).read_line();
        let length: usize = head[1..].parse().unwrap_or_else(|_| panic!("{line}: {head}"));
        let mut body = vec![0; length + 2];
        self.0.read_exact(&mut body).unwrap();
        body.truncate(length);
        String::from_utf8(body).unwrap()
    }

    /// Reads one line, without its CRLF.
    fn read_line(&mut self) -> String {
        let mut line = Vec::new();
        while !line.ends_with(b"\r\n") {
            let mut byte = [0];
            self.0.read_exact(&mut byte).unwrap();
            line.push(byte[0]);
        }
        line.truncate(line.len() - 2);
        String::from_utf8(line).unwrap()
    }

    /// Asserts that the server closes the connection without sending more.
    fn assert_closed(&mut self) {
        let mut rest = Vec::new();
        match self.0.read_to_end(&mut rest) {
            Ok(_) => assert_eq!(String::from_utf8_lossy(&rest), ""),
            Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset),
        }
    }
}

/// Polls until the condition holds, and panics on timeout.
fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "{description} did not happen");
        std::thread::yield_now();
    }
}

/// Values can be set, read, counted and deleted, also within one pipeline.
#[test]
fn strings_are_set_read_and_deleted() {
    let listener = start_listener(Settings::default());
    Client::connect(&listener)
        .check("GET k", "$-1\r\n")
        .check("SET k v", "+OK\r\n")
        .check("GET k", "$1\r\nv\r\n")
        .check("set k \"a\\x00\\r\\n\"", "+OK\r\n")
        .check("get k", "$4\r\na\0\r\n\r\n")
        .check("STRLEN k", ":4\r\n")
        .check("MSET a 1 b 2 a 3", "+OK\r\n")
        .check("MGET a b c", "*3\r\n$1\r\n3\r\n$1\r\n2\r\n$-1\r\n")
        .check("EXISTS a a b c", ":3\r\n")
        .check("DBSIZE", ":3\r\n")
        .check("TYPE a", "+string\r\n")
        .check("TYPE c", "+none\r\n")
        .check("TTL a", ":-1\r\n")
        .check("PTTL c", ":-2\r\n")
        .check("DEL a a c", ":1\r\n")
        .check("UNLINK k", ":1\r\n")
        .check("DEL k", ":0\r\n")
        .check("SET p 1\r\nGET p\r\nDEL p\r\nGET p", "+OK\r\n$1\r\n1\r\n:1\r\n$-1\r\n")
        .check("MSET a", "-ERR wrong number of arguments for 'mset' command\r\n")
        .check("MSET a 1 b", "-ERR wrong number of arguments for 'mset' command\r\n")
        .check("MEMORY USAGE nokey", "$-1\r\n")
        .check("MEMORY USAGE b SAMPLES x", "-ERR value is not an integer or out of range\r\n")
        .check("MEMORY USAGE b SAMPLES 0", ":56\r\n");
}

/// `SET` parses its options as Redis does. In eventual mode it refuses those that need strong mode, and says why.
#[test]
fn set_parses_options_and_refuses_conditional_ones() {
    let listener = start_listener(Settings::default());
    let needs_strong_error = |command: &str| {
        format!(
            "-NEEDSSTRONG '{command}' depends on the key's current value, and two peers could decide \
             differently at the same time. It needs strong mode: run `quorumor mode \
             strong`, or accept that risk with `--conditional-writes local`\r\n"
        )
    };
    let syntax = "-ERR syntax error\r\n";
    Client::connect(&listener)
        .check("SET k v KEEPTTL", "+OK\r\n")
        .check("SET k w NX", &needs_strong_error("SET ... NX"))
        .check("SET k w xx", &needs_strong_error("SET ... XX"))
        .check("SET k w GET", &needs_strong_error("SET ... GET"))
        .check("SET k w NX EX 10", &needs_strong_error("SET ... NX"))
        .check("SETNX k w", &needs_strong_error("SETNX"))
        .check("SET e w EX 100", "+OK\r\n")
        .check("TTL e", ":100\r\n")
        .check("SET e w KEEPTTL\r\nTTL e", "+OK\r\n:100\r\n")
        .check("SET e w\r\nTTL e", "+OK\r\n:-1\r\n")
        .check("SET e w pxat 10\r\nGET e", "+OK\r\n$-1\r\n")
        .check("SET k w EX 0", "-ERR invalid expire time in 'set' command\r\n")
        .check("SET k w EX x", "-ERR value is not an integer or out of range\r\n")
        .check("SET k w EX", syntax)
        .check("SET k w EX 1 PX 1", syntax)
        .check("SET k w EX 1 KEEPTTL", syntax)
        .check("SET k w NX XX", syntax)
        .check("SET k w FOO", syntax)
        .check("GET k", "$1\r\nv\r\n");
}

/// `SCAN` and `KEYS` return each key once, apply their filters and reject invalid arguments.
#[test]
fn keys_are_scanned() {
    let listener = start_listener(Settings::default());
    let (long, too_long) = ("x".repeat(4097), "-ERR pattern is longer than 4096 bytes\r\n");
    let mut client = Client::connect(&listener);
    for n in 0..25 {
        client.check(&format!("SET k{n:02} v"), "+OK\r\n");
    }
    client
        .check(
            "SCAN 0 MATCH k1[0-3] COUNT 1000",
            "*2\r\n$1\r\n0\r\n*4\r\n$3\r\nk11\r\n$3\r\nk12\r\n$3\r\nk10\r\n$3\r\nk13\r\n",
        )
        .check("SCAN 0 TYPE list COUNT 100", "*2\r\n$1\r\n0\r\n*0\r\n")
        .check("KEYS k?4", "*3\r\n$3\r\nk04\r\n$3\r\nk14\r\n$3\r\nk24\r\n")
        .check("SCAN x", "-ERR invalid cursor\r\n")
        .check("SCAN -1 MATCH k24 COUNT 100", "*2\r\n$1\r\n0\r\n*1\r\n$3\r\nk24\r\n")
        .check("SCAN 0 COUNT 0", "-ERR syntax error\r\n")
        .check("SCAN 0 COUNT x", "-ERR value is not an integer or out of range\r\n")
        .check("SCAN 0 COUNT", "-ERR syntax error\r\n")
        .check("SCAN 0 FOO bar", "-ERR syntax error\r\n")
        .check(&format!("KEYS {long}"), too_long)
        .check(&format!("SCAN 0 MATCH {long}"), too_long)
        .check(&format!("SSCAN s 0 MATCH {long}"), too_long)
        .check(
            &format!("MULTI\r\nKEYS {long}\r\nSCAN 0 MATCH {long}\r\nEXEC"),
            &format!("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n{too_long}{too_long}"),
        );
}

#[test]
fn basic_commands_reply_as_in_redis() {
    let listener = start_listener(Settings::default());
    Client::connect(&listener)
        .check("PING", "+PONG\r\n")
        .check("ping hello", "$5\r\nhello\r\n")
        .check("PING a b", "-ERR wrong number of arguments for 'ping' command\r\n")
        .check("ECHO x", "$1\r\nx\r\n")
        .check("SELECT 0", "+OK\r\n")
        .check("SELECT 16", "-ERR DB index is out of range\r\n")
        .check("SELECT x", "-ERR value is not an integer or out of range\r\n")
        .check("ROLE", "*3\r\n$6\r\nmaster\r\n:0\r\n*0\r\n")
        .check("MODULE LIST", "*0\r\n")
        .check("WAIT 0 x", "-ERR timeout is not an integer or out of range\r\n")
        .check("WAIT x 0", "-ERR value is not an integer or out of range\r\n")
        .check("WAIT 0 -1", "-ERR timeout is negative\r\n")
        .check("WAIT 1 10", ":0\r\n")
        .check("CONFIG GET save", "*2\r\n$4\r\nsave\r\n$0\r\n\r\n")
        .check(
            "CONFIG GET SAVE append*y",
            "*4\r\n$10\r\nappendonly\r\n$2\r\nno\r\n$4\r\nsave\r\n$0\r\n\r\n",
        )
        .check("CONFIG GET requirepass", "*2\r\n$11\r\nrequirepass\r\n$0\r\n\r\n")
        .check("CONFIG SET save \"\" appendonly no", "+OK\r\n")
        .check(
            "CONFIG SET foo 1",
            "-ERR Unknown option or number of arguments for CONFIG SET - 'foo'\r\n",
        )
        .check(
            "CONFIG SET save 1",
            "-ERR CONFIG SET failed (possibly related to argument 'save') - can't set immutable \
             config; settings are given when the node starts\r\n",
        )
        .check(
            "LCS a b",
            "-ERR 'LCS' is not supported yet by Quorumor; COMMAND LIST lists the supported commands\r\n",
        )
        .check("FOO a", "-ERR unknown command 'FOO', with args beginning with: 'a' \r\n")
        .check("COMMAND GETKEYS GET k", "*1\r\n$1\r\nk\r\n")
        .check("QUIT", "+OK\r\n")
        .assert_closed();
}

/// `HELLO` selects the protocol version of all subsequent replies.
#[test]
fn hello_negotiates_the_protocol_version() {
    let listener = start_listener(Settings::default());
    let hello_tail = |id: &str| {
        format!(
            "$2\r\nid\r\n:{id}\r\n$4\r\nmode\r\n$10\r\nstandalone\r\n$4\r\nrole\r\n$6\r\nmaster\r\n\
             $7\r\nmodules\r\n*0\r\n"
        )
    };
    let hello_head =
        "$6\r\nserver\r\n$8\r\nquorumor\r\n$7\r\nversion\r\n$6\r\n7.0.15\r\n$5\r\nproto\r\n";
    Client::connect(&listener)
        .check("HELLO", &format!("*14\r\n{hello_head}:2\r\n{}", hello_tail("1")))
        .check("HELLO 4", "-NOPROTO unsupported protocol version\r\n")
        .check("HELLO x", "-ERR Protocol version is not an integer or out of range\r\n")
        .check("HELLO 3 foo", "-ERR Syntax error in HELLO option 'foo'\r\n")
        .check("HELLO 3 SETNAME", "-ERR Syntax error in HELLO option 'SETNAME'\r\n")
        .check("GET nokey", "$-1\r\n")
        .check("HELLO 3 SETNAME me", &format!("%7\r\n{hello_head}:3\r\n{}", hello_tail("1")))
        .check("GET nokey", "_\r\n")
        .check("CLIENT GETNAME", "$2\r\nme\r\n")
        .check("CONFIG GET save", "%1\r\n$4\r\nsave\r\n$0\r\n\r\n")
        .check("HELLO", &format!("%7\r\n{hello_head}:3\r\n{}", hello_tail("1")))
        .check("RESET", "+RESET\r\n")
        .check("GET nokey", "$-1\r\n")
        .check("CLIENT GETNAME", "$-1\r\n");
    Client::connect(&listener).check(
        "HELLO 3 AUTH a b",
        "-WRONGPASS invalid username-password pair or user is disabled.\r\n",
    );
}

/// Commands are refused until the client has sent the password.
#[test]
fn commands_require_authentication() {
    let listener = start_listener_with_password();
    let denied = "-NOAUTH Authentication required.\r\n";
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
    Client::connect(&listener)
        .check("GET k", denied)
        .check("PING", denied)
        .check("CLIENT ID", denied)
        .check("LPUSH a b", denied)
        .check("SETNX a b", denied)
        .check("GET", "-ERR wrong number of arguments for 'get' command\r\n")
        .check("HELLO 3", "-NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time\r\n")
        .check("AUTH wrong", wrong)
        .check("AUTH other secret", wrong)
        .check("AUTH default wrong", wrong)
        .check("AUTH a b c", "-ERR syntax error\r\n")
        .check("AUTH secret", "+OK\r\n")
        .check("PING", "+PONG\r\n")
        .check("AUTH default wrong", wrong)
        .check("PING", "+PONG\r\n")
        .check("RESET", "+RESET\r\n")
        .check("PING", denied)
        .check("AUTH default secret", "+OK\r\n")
        .check("PING", "+PONG\r\n");
    let mut client = Client::connect(&listener);
    client.send("HELLO 3 AUTH default secret\r\n").expect_reply("%7\r\n", "HELLO with AUTH");
    assert_eq!(listener.counters().authentication_failures, 4);
    let without_password = start_listener(Settings::default());
    Client::connect(&without_password)
        .check("AUTH x", "-ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?\r\n")
        .check("AUTH default x", "+OK\r\n")
        .check("AUTH other x", wrong);
}

/// An unauthenticated client gets a protocol error for a large request.
#[test]
fn unauthenticated_requests_are_size_limited() {
    let listener = start_listener_with_password();
    let mut client = Client::connect(&listener);
    client
        .send("*11\r\n")
        .expect_reply("-ERR Protocol error: unauthenticated multibulk length\r\n", "count")
        .assert_closed();
    let mut client = Client::connect(&listener);
    client
        .send("*1\r\n$16385\r\n")
        .expect_reply("-ERR Protocol error: unauthenticated bulk length\r\n", "length")
        .assert_closed();
    let mut client = Client::connect(&listener);
    client
        .check("AUTH secret", "+OK\r\n")
        .send(format!("*1\r\n$16385\r\n{}\r\n", "x".repeat(16_385)));
    client.expect_reply("-ERR unknown command 'xxx", "authenticated");
}

/// Malformed input gets an error and closes only its own connection. Earlier requests are answered first.
#[test]
fn malformed_requests_end_the_connection() {
    let listener = start_listener(Settings::default());
    let mut bystander = Client::connect(&listener);
    for (bytes, error) in [
        ("*4294967295\r\n".to_owned(), "invalid multibulk length"),
        ("*1\r\n$4294967295\r\n".to_owned(), "invalid bulk length"),
        ("*1\r\n$-1\r\n".to_owned(), "invalid bulk length"),
        ("*1\r\n".repeat(100_000), "expected '$', got '*'"),
        ("x".repeat(100_000), "too big inline request"),
        ("get \"a\r\n".to_owned(), "unbalanced quotes in request"),
        (format!("*1\r\n$1{}", "0".repeat(70_000)), "too big bulk count string"),
    ] {
        let mut client = Client::connect(&listener);
        let text = format!("+PONG\r\n-ERR Protocol error: {error}\r\n");
        client.send("PING\r\n").send(&bytes).expect_reply(&text, error).assert_closed();
        bystander.check("PING", "+PONG\r\n");
    }
    assert_eq!(listener.counters().protocol_errors, 7);
    let mut browser = Client::connect(&listener);
    browser.send("POST / HTTP/1.1\r\nHost: x\r\n\r\n").assert_closed();
    wait_until("the other clients disconnect", || listener.clients() == 1);
}

/// `CLIENT LIST` shows the connected clients, and `CLIENT KILL` closes those that match.
#[test]
fn clients_are_listed_and_closed() {
    let listener = start_listener(Settings::default());
    let (mut one, mut two) = (Client::connect(&listener), Client::connect(&listener));
    one.check("CLIENT SETNAME first", "+OK\r\n")
        .check(
            "CLIENT SETNAME \"a b\"",
            "-ERR Client names cannot contain spaces, newlines or special characters.\r\n",
        )
        .check("CLIENT SETINFO LIB-NAME lib", "+OK\r\n")
        .check("CLIENT SETINFO lib-ver 1.2", "+OK\r\n")
        .check("CLIENT SETINFO other 1", "-ERR Unrecognized option 'other'\r\n")
        .check(
            "CLIENT SETINFO lib-name \"a b\"",
            "-ERR lib-name cannot contain spaces, newlines or special characters.\r\n",
        )
        .check("CLIENT NO-EVICT on", "+OK\r\n")
        .check("CLIENT NO-TOUCH x", "-ERR syntax error\r\n")
        .check(
            "CLIENT MAINT_NOTIFICATIONS ON",
            "-ERR unknown subcommand 'MAINT_NOTIFICATIONS'. Try CLIENT HELP.\r\n",
        )
        .check("CLIENT ID", ":1\r\n");
    two.check("CLIENT ID", ":2\r\n").check("CLIENT GETNAME", "$-1\r\n");
    let list = two.query("CLIENT LIST");
    assert_eq!(list.lines().count(), 2);
    let first = list.lines().next().unwrap();
    for part in
        ["id=1 ", " name=first ", " cmd=client|id ", " resp=2 ", " lib-name=lib ", " lib-ver=1.2"]
    {
        assert!(first.contains(part), "{part} in {first}");
    }
    assert!(two.query("CLIENT LIST ID 1 7").starts_with("id=1 "));
    one.check("READONLY", "+OK\r\n");
    assert!(two.query("CLIENT LIST ID 1").contains(" flags=r "));
    one.check("READWRITE", "+OK\r\n");
    assert!(two.query("CLIENT LIST ID 1").contains(" flags=N "));
    assert_eq!(two.query("CLIENT LIST TYPE pubsub"), "");
    assert!(two.query("CLIENT INFO").starts_with("id=2 "));
    two.check("CLIENT LIST TYPE x", "-ERR Unknown client type 'x'\r\n")
        .check("CLIENT LIST ID x", "-ERR Invalid client ID\r\n")
        .check("CLIENT LIST foo", "-ERR syntax error\r\n")
        .check("CLIENT KILL 1.2.3.4:5", "-ERR No such client\r\n")
        .check("CLIENT KILL ID x", "-ERR client-id should be greater than 0\r\n")
        .check("CLIENT KILL FOO 1", "-ERR syntax error\r\n")
        .check("CLIENT KILL ID 999", ":0\r\n")
        .check("CLIENT KILL ID 2", ":0\r\n")
        .check("CLIENT KILL ID 1", ":1\r\n");
    one.assert_closed();
    two.check("CLIENT KILL ID 2 SKIPME no", ":1\r\n").assert_closed();
    wait_until("both leave", || listener.clients() == 0);
}

/// `CLIENT REPLY` suppresses replies.
#[test]
fn replies_can_be_switched_off() {
    let listener = start_listener(Settings::default());
    Client::connect(&listener)
        .check("CLIENT REPLY SKIP\r\nPING\r\nPING again", "$5\r\nagain\r\n")
        .check(
            "CLIENT REPLY OFF\r\nPING\r\nFOO\r\nSET k v\r\nCLIENT REPLY SKIP\r\nCLIENT REPLY ON",
            "+OK\r\n",
        )
        .check("GET k", "$1\r\nv\r\n")
        .check("CLIENT REPLY SKIP\r\nWAIT 0 0\r\nPING", "+PONG\r\n")
        .check("CLIENT REPLY x", "-ERR syntax error\r\n");
}

/// `INFO` returns the requested sections and identifies the server.
#[test]
fn info_returns_the_requested_sections() {
    let listener = start_listener(Settings::default());
    let mut client = Client::connect(&listener);
    client.check("SET k v", "+OK\r\n");
    let all = client.query("INFO");
    for heading in
        ["Server", "Clients", "Memory", "Persistence", "Stats", "Replication", "Keyspace", "Gossip"]
    {
        assert!(all.contains(&format!("# {heading}\r\n")), "{heading}");
    }
    for line in [
        "redis_version:7.0.15",
        "server_name:quorumor",
        "loading:0",
        "role:master",
        "connected_clients:1",
        "blocked_clients:0",
        "db0:keys=1,expires=0,avg_ttl=0",
        "writes_local:1",
    ] {
        assert!(all.contains(&format!("{line}\r\n")), "{line} in {all}");
    }
    assert_eq!(client.query("INFO keyspace"), "# Keyspace\r\ndb0:keys=1,expires=0,avg_ttl=0\r\n");
    assert_eq!(client.query("INFO nosuch"), "");
    assert!(client.query("INFO stats").contains("total_commands_processed:4\r\n"));
    client.check("CONFIG RESETSTAT", "+OK\r\n");
    assert!(client.query("INFO stats").contains("total_commands_processed:1\r\n"));
}

/// A client over the limit gets an error.
#[test]
fn clients_are_limited() {
    let listener = start_listener(Settings { clients_max: 2, ..Settings::default() });
    let (mut one, mut two) = (Client::connect(&listener), Client::connect(&listener));
    one.check("PING", "+PONG\r\n");
    two.check("PING", "+PONG\r\n");
    Client::connect(&listener)
        .expect_reply("-ERR max number of clients reached\r\n", "a third")
        .assert_closed();
    drop(two);
    wait_until("one leaves", || listener.clients() == 1);
    Client::connect(&listener).check("PING", "+PONG\r\n");
    assert_eq!(listener.counters().rejected, 1);
}

/// Requests are answered in order, whether they arrive a byte at a time or thousands at once.
#[test]
fn fragmented_and_pipelined_requests_are_answered_in_order() {
    let listener = start_listener(Settings::default());
    let mut client = Client::connect(&listener);
    for byte in b"*2\r\n$4\r\nECHO\r\n$2\r\nhi\r\nPING\r\n" {
        client.send([*byte]);
    }
    client.expect_reply("$2\r\nhi\r\n+PONG\r\n", "byte by byte");
    let count = 20_000;
    let requests: String =
        (0..count).map(|n| format!("SET k{} {n}\r\nGET k{}\r\n", n % 100, n % 100)).collect();
    let expected: String =
        (0..count).map(|n| format!("+OK\r\n${}\r\n{n}\r\n", n.to_string().len())).collect();
    let mut writer = client.0.try_clone().unwrap();
    let writing = std::thread::spawn(move || writer.write_all(requests.as_bytes()).unwrap());
    client.expect_reply(&expected, "a long pipeline");
    writing.join().unwrap();
}

/// A client that never reads neither delays others nor fills memory, because the listener executes nothing more while
/// its replies are unsent, and reads ahead only a share of the memory limit.
#[test]
fn a_client_that_never_reads_gets_backpressure() {
    let listener = start_listener(Settings::default());
    let value = "v".repeat(1 << 20);
    let mut non_reader = Client::connect(&listener);
    non_reader.check("CONFIG SET maxmemory 100mb", "+OK\r\n");
    non_reader
        .check(&format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n{value}", value.len()), "+OK\r\n");
    // Request far more data than both socket buffers hold, and keep sending until the kernel accepts no more.
    non_reader.0.set_nonblocking(true).unwrap();
    let requests = "GET k\r\n".repeat(10_000);
    let mut sent = 0;
    let mut blocked_since = None;
    while blocked_since.is_none_or(|since: Instant| since.elapsed() < Duration::from_millis(200)) {
        match non_reader.0.write(requests.as_bytes()) {
            Ok(count) => {
                sent += count;
                blocked_since = None;
                assert!(
                    sent < 200 << 20,
                    "the listener keeps reading from a client that reads no replies"
                );
            }
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::WouldBlock);
                blocked_since.get_or_insert_with(Instant::now);
                std::thread::yield_now();
            }
        }
    }
    Client::connect(&listener).check("PING", "+PONG\r\n");
    assert!(listener.counters().commands < 10_000);
    drop(non_reader);
    wait_until("the client disconnects", || listener.clients() <= 1);
}

/// A closing listener answers what it has read, closes all connections including waiting ones, and accepts no new ones.
#[test]
fn the_listener_closes_gracefully() {
    let listener = start_listener(Settings::default());
    let address = listener.address();
    let (mut idle, mut waiting) = (Client::connect(&listener), Client::connect(&listener));
    idle.check("PING", "+PONG\r\n");
    waiting.check("SET k v\r\nECHO before\r\nWAIT 1 0", "+OK\r\n$6\r\nbefore\r\n");
    task::block_on(listener.close());
    idle.assert_closed();
    waiting.assert_closed();
    assert!(TcpStream::connect(address).is_err());
}

/// A client in a `WAIT` without a timeout counts as blocked until it disconnects.
#[test]
fn disconnecting_ends_a_wait() {
    let listener = start_listener(Settings::default());
    let (mut waiting, mut other) = (Client::connect(&listener), Client::connect(&listener));
    waiting.check("SET k v\r\nWAIT 1 0", "+OK\r\n");
    wait_until("the client is blocked", || {
        other.query("INFO clients").contains("blocked_clients:1\r\n")
    });
    assert_eq!(other.query("CLIENT LIST").matches(" flags=b ").count(), 1);
    drop(waiting);
    wait_until("no client is blocked", || {
        other.query("INFO clients").contains("blocked_clients:0\r\n")
    });
    drop(other);
    wait_until("the client disconnects", || listener.clients() == 0);
}

/// In strong mode, the thread that delivers a single short answer sends the reply itself (see `shared_loop`). It must
/// then wake the listener thread for the requests that are buffered behind that reply.
#[test]
fn requests_behind_a_direct_reply_are_resumed() {
    let (_nodes, listeners) = pubsub_tests::strong_pair();
    for listener in &listeners {
        let mut client = Client::connect(listener);
        for _ in 0..50 {
            // The `SET` cannot start until `EXISTS` is answered. Both have been read from the socket by then, so no
            // socket event would wake the event loop for it.
            client
                .send("EXISTS none\r\nSET key value\r\n")
                .expect_reply(":0\r\n+OK\r\n", "a read, then a write");
        }
        client
            .send("SET key value\r\nQUIT\r\n")
            .expect_reply("+OK\r\n+OK\r\n", "the replies before closing");
        assert_eq!(client.0.read(&mut [0]).unwrap(), 0);
    }
}
