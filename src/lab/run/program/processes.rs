//! Runs one process per node of a user's program. Exchanges lines over its standard input and output, and keeps the
//! tail of its standard error.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::process::Stdio;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use async_io::Timer;
use async_process::{Child, ChildStdin, Command};
use futures_lite::io::BufReader;
use futures_lite::{AsyncBufReadExt, AsyncRead, AsyncWrite, StreamExt, future, stream};
use futures_util::stream::SelectAll;

use crate::system::ProcessGroup;
use crate::text::printable;

/// How many bytes at the end of a node's standard error are kept.
const LOG_BYTES_MAX: usize = 2_048;
/// How many lines of that are shown after a failure.
const LOG_LINES_MAX: usize = 12;
/// How much of a line of output is shown in a message.
const SHOWN_BYTES_MAX: usize = 200;

/// The capacity that a node's input buffer keeps once it has been written out.
const INPUT_CAPACITY_KEPT: usize = 1 << 16;

/// How long a node that has failed may take to finish its standard error and exit.
const EXIT_GRACE: Duration = Duration::from_millis(300);

/// What a node did wrong.
pub(super) struct Failure {
    pub(super) node: usize,
    /// Continues a sentence that begins with the node's name.
    pub(super) problem: String,
}

/// The beginning of a line whose newline has yet to come. The stream that reads it shares it with `explain`.
type PartialLine = std::sync::Arc<crate::lock::Mutex<Vec<u8>>>;

/// The merged output of all nodes, as (node number, bytes).
type OutputStreams = SelectAll<stream::Boxed<(usize, Vec<u8>)>>;

/// The processes of all nodes, by node number.
pub(super) struct Processes {
    // Declared first and so dropped first: the processes are killed before they see their pipes close.
    _group: ProcessGroup,
    by_node: Vec<Process>,
    /// The lines of standard output. Each ends with its newline, unless it was cut off at `line_bytes_max` or the
    /// output ended within it. An item without any bytes means that a node's output has ended.
    lines: OutputStreams,
    /// The chunks of standard error.
    logs: OutputStreams,
    line_bytes_max: usize,
}

/// One node's process.
struct Process {
    child: Child,
    input: ChildStdin,
    /// The input that the pipe has not accepted yet.
    unwritten: VecDeque<u8>,
    /// The end of its standard error.
    log: Vec<u8>,
    line_count: u64,
    /// The beginning of the last line that it printed.
    last_line: Vec<u8>,
    partial_line: PartialLine,
    last_line_at: Instant,
}

impl Processes {
    /// Runs `command` in a shell, once for each node. A node fails if a line of its output reaches `line_bytes_max`.
    pub(super) fn start(command: &str, nodes: usize, line_bytes_max: usize) -> io::Result<Self> {
        let (group, mut by_node) = (ProcessGroup::new()?, Vec::new());
        let (mut lines, mut logs) = (OutputStreams::new(), OutputStreams::new());
        for node in 0..nodes {
            let mut shell = Command::from(group.shell(command));
            shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
            let mut child = shell.kill_on_drop(true).spawn()?;
            group.adopt(child.id())?;
            let partial_line = PartialLine::default();
            lines.push(lines_of(
                node,
                child.stdout.take().expect("a pipe"),
                partial_line.clone(),
                line_bytes_max,
            ));
            logs.push(chunks_of(node, child.stderr.take().expect("a pipe")));
            let input = child.stdin.take().expect("a pipe");
            by_node.push(Process {
                child,
                input,
                unwritten: VecDeque::new(),
                log: Vec::new(),
                line_count: 0,
                last_line: Vec::new(),
                partial_line,
                last_line_at: Instant::now(),
            });
        }
        Ok(Self { _group: group, by_node, lines, logs, line_bytes_max })
    }

    /// Queues a line. [`Self::next_line`] writes it.
    pub(super) fn send(&mut self, node: usize, line: &str) {
        self.by_node[node].unwritten.extend(line.as_bytes());
    }

    /// Returns the bytes of input that wait to be written to the nodes.
    pub(super) fn queued_bytes(&self) -> usize {
        self.by_node.iter().map(|it| it.unwritten.len()).sum()
    }

    /// For how long the node has printed no line.
    pub(super) fn silent_for(&self, node: usize) -> Duration {
        self.by_node[node].last_line_at.elapsed()
    }

    /// The node that has printed the most lines.
    pub(super) fn most_verbose_node(&self) -> usize {
        (0..self.by_node.len()).max_by_key(|node| self.by_node[*node].line_count).unwrap_or(0)
    }

    /// Returns the next line of any node, with that node's number. While it waits, it writes queued input and reads the
    /// standard errors. Dropping the future loses nothing.
    pub(super) async fn next_line(&mut self) -> Result<(usize, Vec<u8>), Failure> {
        let next = poll_fn(|context| {
            self.by_node.iter_mut().for_each(|process| process.write_input(context));
            self.read_log(context);
            self.lines.poll_next(context)
        });
        let (node, line) = next.await.unwrap_or_default();
        if line.is_empty() {
            return Err(Failure {
                node,
                problem: "ended early. A node must run until its input ends".to_owned(),
            });
        }
        self.by_node[node].line_count += 1;
        self.by_node[node].last_line_at = Instant::now();
        // Keep one byte more than is shown, so that `excerpt` can tell that the line was longer.
        line[..line.len().min(SHOWN_BYTES_MAX + 1)].clone_into(&mut self.by_node[node].last_line);
        if line.len() >= self.line_bytes_max {
            let problem = format!(
                "printed a line of over {} bytes. End each message with a newline",
                line.len()
            );
            return Err(Failure { node, problem });
        }
        Ok((node, line))
    }

    /// Reads at most one chunk of standard error, so that a node that logs endlessly blocks nothing else.
    fn read_log(&mut self, context: &mut Context<'_>) {
        if let Poll::Ready(Some((node, chunk))) = self.logs.poll_next(context) {
            let log = &mut self.by_node[node].log;
            log.extend(chunk);
            log.drain(..log.len().saturating_sub(LOG_BYTES_MAX));
            context.waker().wake_by_ref();
        }
    }

    /// Builds the error message for a failure, with the node's exit status, last line and standard error.
    pub(super) async fn explain(&mut self, Failure { node, problem }: Failure) -> String {
        let keep_reading_logs = poll_fn(|context| {
            self.read_log(context);
            Poll::Pending
        });
        future::or(Timer::after(EXIT_GRACE), keep_reading_logs).await;
        let Process { child, log, line_count, last_line, partial_line, .. } =
            &mut self.by_node[node];
        let mut text = vec![format!("n{node} {problem}.")];
        text.extend(
            child.try_status().ok().flatten().map(|status| format!("It ended with {status}.")),
        );
        text.push(match line_count {
            0 => "It has printed no line.".to_owned(),
            _ => format!("Line {line_count} of its output, the last: {}", excerpt(last_line)),
        });
        let partial_line = excerpt(&partial_line.lock());
        text.extend((!partial_line.is_empty()).then(|| {
            format!(
                "Its output ends without a newline, which must follow each message: {partial_line}"
            )
        }));
        let log = String::from_utf8_lossy(log);
        text.push(format!(
            "Its standard error {}",
            if log.is_empty() { "is empty." } else { "ends with:" }
        ));
        let skipped = log.lines().count().saturating_sub(LOG_LINES_MAX);
        text.extend(log.lines().skip(skipped).map(|line| format!("  {}", printable(line))));
        text.join("\n")
    }
}

impl Process {
    /// Writes as much queued input as the pipe accepts without blocking.
    fn write_input(&mut self, context: &mut Context<'_>) {
        while !self.unwritten.is_empty() {
            match Pin::new(&mut self.input).poll_write(context, self.unwritten.as_slices().0) {
                Poll::Pending => return,
                Poll::Ready(Ok(written @ 1..)) => drop(self.unwritten.drain(..written)),
                // Ignore a write error. It is reported later, as the end of the node's output or as a timeout.
                Poll::Ready(_) => self.unwritten.clear(),
            }
        }
        self.unwritten.shrink_to(INPUT_CAPACITY_KEPT);
    }
}

/// Returns the beginning of a program's text, safe to print.
pub(super) fn excerpt(text: &[u8]) -> String {
    let shown = String::from_utf8_lossy(&text[..text.len().min(SHOWN_BYTES_MAX)]);
    printable(shown.trim_end()) + if text.len() > SHOWN_BYTES_MAX { "..." } else { "" }
}

/// Returns the stream of lines in a node's `pipe`. A line is cut off at `bytes_max`. At the end of the pipe the stream
/// yields any partial line, and then empty items for ever.
fn lines_of(
    node: usize,
    pipe: impl AsyncRead + Unpin + Send + 'static,
    partial_line: PartialLine,
    bytes_max: usize,
) -> stream::Boxed<(usize, Vec<u8>)> {
    Box::pin(stream::unfold(
        (BufReader::new(pipe), partial_line),
        move |(mut reader, partial_line)| async move {
            loop {
                let chunk = reader.fill_buf().await.unwrap_or_default();
                let mut line = partial_line.lock();
                let length = memchr::memchr(b'\n', chunk)
                    .map_or(chunk.len(), |newline| newline + 1)
                    .min(bytes_max - line.len());
                line.extend(&chunk[..length]);
                reader.consume(length);
                if length == 0 || line.ends_with(b"\n") || line.len() == bytes_max {
                    return Some((
                        (node, std::mem::take(&mut *line)),
                        (reader, partial_line.clone()),
                    ));
                }
            }
        },
    ))
}

/// Returns the stream of whatever can be read from a node's `pipe`.
fn chunks_of(
    node: usize,
    pipe: impl AsyncRead + Unpin + Send + 'static,
) -> stream::Boxed<(usize, Vec<u8>)> {
    Box::pin(stream::unfold(BufReader::new(pipe), move |mut reader| async move {
        let chunk = reader.fill_buf().await.ok().filter(|it| !it.is_empty())?.to_vec();
        reader.consume(chunk.len());
        Some(((node, chunk), reader))
    }))
}
