//! The Redis clients of `compare --peak`. They are closed-loop: a connection sends its next pipeline once the previous
//! one is answered. To leave the CPU to the nodes, they replay requests that were encoded in advance, and skip the
//! values in replies.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use crate::lab::plan::peak::Pipeline;

/// A node that does not reply for this long counts as failed. It is well above the 5 s after which a node without a
/// quorum refuses a held request.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(15);

/// One client thread's connections to each node, by node number. A node's connections are used in turn.
pub(super) struct Client(Vec<VecDeque<Connection>>);

/// A blocking connection with at most one pipeline in flight.
pub(super) struct Connection {
    stream: BufReader<TcpStream>,
    /// The number of replies that have not been read yet.
    unanswered_count: usize,
    /// The first line of the last reply.
    last_reply_line: String,
}

impl Client {
    /// Opens this many `connections` to each of the `nodes`.
    pub(super) fn connect(nodes: &[SocketAddr], connections: usize) -> Result<Self, String> {
        let open = |(node, address): (usize, &SocketAddr)| {
            (0..connections)
                .map(|_| Connection::open(*address).map_err(describe_error(node)))
                .collect()
        };
        nodes.iter().enumerate().map(open).collect::<Result<_, _>>().map(Self)
    }

    /// Sends the pipelines, keeping one in flight on each connection. Returns the numbers of reads and of writes, once
    /// all have succeeded.
    pub(super) fn replay<'a>(
        &mut self,
        pipelines: impl Iterator<Item = &'a Pipeline>,
    ) -> Result<(usize, usize), String> {
        let (mut reads, mut writes) = (0, 0);
        for pipeline in pipelines {
            let connections = &mut self.0[pipeline.node];
            connections.rotate_left(1);
            let sent = connections[0].send(&pipeline.bytes(), pipeline.reads + pipeline.writes);
            sent.map_err(describe_error(pipeline.node))?;
            reads += pipeline.reads;
            writes += pipeline.writes;
        }
        for (node, connections) in self.0.iter_mut().enumerate() {
            connections
                .iter_mut()
                .try_for_each(Connection::await_replies)
                .map_err(describe_error(node))?;
        }
        Ok((reads, writes))
    }
}

impl Connection {
    pub(super) fn open(address: SocketAddr) -> io::Result<Self> {
        Ok(Self {
            stream: BufReader::new(connect(address)?),
            unanswered_count: 0,
            last_reply_line: String::new(),
        })
    }

    /// Times the convergence of one write: sets `key`, and returns the time until `peers` other replicas had confirmed
    /// it. Returns `None` if `deadline` came first.
    pub(super) fn time_convergence(
        &mut self,
        key: &str,
        peers: usize,
        deadline: Instant,
    ) -> io::Result<Option<Duration>> {
        let issued_at = Instant::now();
        let limit = deadline.saturating_duration_since(issued_at);
        self.stream.get_ref().set_read_timeout(Some(limit + REPLY_TIMEOUT))?;
        // A `WAIT` timeout of 0 would mean no timeout.
        let requests = format!("SET {key} 1\r\nWAIT {peers} {}\r\n", limit.as_millis().max(1));
        self.send(requests.as_bytes(), 2)?;
        self.await_replies()?;
        Ok((self.last_reply_line == format!(":{peers}\r\n")).then(|| issued_at.elapsed()))
    }

    /// Waits for the replies to the previous pipeline, then sends the next, which has this many `requests`.
    fn send(&mut self, bytes: &[u8], requests: usize) -> io::Result<()> {
        self.await_replies()?;
        self.unanswered_count = requests;
        self.stream.get_mut().write_all(bytes)
    }

    /// Reads all outstanding replies, and fails on an error reply. Every key exists, so a nil reply is an error too.
    fn await_replies(&mut self) -> io::Result<()> {
        for _ in 0..std::mem::take(&mut self.unanswered_count) {
            self.last_reply_line.clear();
            self.stream.read_line(&mut self.last_reply_line)?;
            let line = self.last_reply_line.trim_ascii_end();
            match line.strip_prefix('$').map(str::parse::<usize>) {
                Some(Ok(length)) => self.skip(length.saturating_add("\r\n".len()))?,
                None if line.starts_with(['+', ':']) => {}
                None if line.is_empty() => return Err(io::ErrorKind::UnexpectedEof.into()),
                _ => return Err(io::Error::other(format!("it replied {line}"))),
            }
        }
        Ok(())
    }

    fn skip(&mut self, mut bytes: usize) -> io::Result<()> {
        while bytes > 0 {
            match self.stream.fill_buf().map(|buffer| buffer.len().min(bytes)) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(available) => {
                    self.stream.consume(available);
                    bytes -= available;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

pub(super) fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, REPLY_TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
    Ok(stream)
}

/// Returns the name of the node with this number: `n1` for node 0.
pub(super) fn node_name(node: usize) -> String {
    format!("n{}", node + 1)
}

/// Returns a function that turns an error into a message that names the node.
pub(super) fn describe_error(node: usize) -> impl Fn(io::Error) -> String {
    move |error| match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
            format!("{} did not answer for {REPLY_TIMEOUT:?}", node_name(node))
        }
        _ => format!("a request to {} failed: {error}", node_name(node)),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Shutdown, TcpListener};

    use super::*;

    /// Runs a client against a server that sends `replies` and nothing more.
    fn with_mock_server<T>(replies: &str, run: impl FnOnce(Client) -> T) -> T {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client::connect(&[listener.local_addr().unwrap()], 1).unwrap();
        let mut server = listener.accept().unwrap().0;
        server.write_all(replies.as_bytes()).unwrap();
        server.shutdown(Shutdown::Write).unwrap();
        run(client)
    }

    /// Two pipelines of three requests get five good replies, and then `last`. The value in the second reply looks like
    /// an error line, so it must be skipped by its length.
    #[test]
    fn requests_count_only_if_all_succeed() {
        let mut pipeline = Pipeline::default();
        (pipeline.reads, pipeline.writes) = (1, 2);
        let replay = |last: &str| {
            let replies = format!("+OK\r\n$4\r\n\r\n-x\r\n+OK\r\n+OK\r\n+OK\r\n{last}");
            with_mock_server(&replies, |mut client| client.replay([&pipeline; 2].into_iter()))
        };
        assert_eq!(replay("$0\r\n\r\n"), Ok((2, 4)));
        assert_eq!(
            replay("-NOQUORUM\r\n").unwrap_err(),
            "a request to n1 failed: it replied -NOQUORUM"
        );
        for last in ["$-1\r\n", "$5\r\nab", ""] {
            assert!(replay(last).is_err(), "{last:?}");
        }
    }

    #[test]
    fn a_probe_has_a_time_only_if_every_peer_confirms() {
        let probe = |replies| {
            with_mock_server(replies, |mut client| {
                let connection = &mut client.0[0][0];
                connection.time_convergence("a", 2, Instant::now()).unwrap()
            })
        };
        assert!(probe("+OK\r\n:2\r\n").is_some());
        assert_eq!(probe("+OK\r\n:1\r\n"), None);
    }
}
