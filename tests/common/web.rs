//! A `quorumor` process that serves pages, and requests as a browser would send them.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Child;

use serde_json::Value;
use tempfile::NamedTempFile;

use crate::common::{eventually, quorumor};

/// Killed when it is dropped.
pub(crate) struct Server {
    pub(crate) child: Child,
    /// The first address that it has printed.
    pub(crate) address: SocketAddr,
    output: NamedTempFile,
}

impl Server {
    pub(crate) fn start(folder: &Path, arguments: &str) -> Self {
        let output = NamedTempFile::new().expect("a file");
        let file = || File::options().append(true).open(output.path()).expect("the file");
        let mut command = quorumor();
        command.env_remove("QUORUMOR_LOG").current_dir(folder).args(arguments.split(' '));
        let child = command.stdout(file()).stderr(file()).spawn().expect("the program starts");
        let mut server = Self { child, address: ([0; 4], 0).into(), output };
        server.address = server
            .word_after("http://")
            .trim_end_matches(|it: char| !it.is_ascii_digit())
            .parse()
            .expect("an address");
        server
    }

    pub(crate) fn output(&self) -> String {
        fs::read_to_string(self.output.path()).expect("UTF-8")
    }

    /// Waits until `start` is printed, and returns the word behind it.
    pub(crate) fn word_after(&self, start: &str) -> String {
        let word = |output: String| {
            Some(output.split_once(start)?.1.split_once([' ', '\n', ','])?.0.to_owned())
        };
        eventually(start, || word(self.output()))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Sends `line`, such as `GET /`, and returns the status and the unread body.
pub(crate) fn open(
    address: SocketAddr,
    line: &str,
    token: &str,
    body: &str,
) -> (u16, BufReader<TcpStream>) {
    let mut stream = TcpStream::connect(address).expect("the listener is open");
    let request = format!(
        "{line} HTTP/1.0\r\nHost: localhost\r\nX-FaceTwit: 1\r\nX-Quorumor: 1\r\n\
         Authorization: Bearer {token}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).expect("the request is sent");
    let mut reader = BufReader::new(stream);
    let lines = (&mut reader).lines().map(|line| line.expect("a response"));
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    (head[0].split(' ').nth(1).and_then(|it| it.parse().ok()).expect("a status"), reader)
}

/// The status, and the body as JSON or else as a string.
pub(crate) fn call(address: SocketAddr, line: &str, token: &str, body: &str) -> (u16, Value) {
    let ((status, mut reader), mut text) = (open(address, line, token, body), String::new());
    reader.read_to_string(&mut text).expect("UTF-8");
    (status, serde_json::from_str(&text).unwrap_or(Value::String(text)))
}

/// The server-sent events of one name, until the stream ends.
pub(crate) fn events(
    address: SocketAddr,
    path: &str,
    name: &str,
) -> impl Iterator<Item = Value> + use<> {
    let (status, reader) = open(address, &format!("GET {path}"), "", "");
    assert_eq!(status, 200, "{path}");
    let (mut lines, wanted) = (reader.lines().map_while(Result::ok), format!("event: {name}"));
    std::iter::from_fn(move || {
        lines.find(|line| *line == wanted)?;
        serde_json::from_str(lines.next()?.strip_prefix("data: ")?).ok()
    })
}
