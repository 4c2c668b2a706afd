//! Writes to stdout and stderr on dedicated threads, so that a paused terminal or a full pipe cannot block a node.
//!
//! Log output always goes through these threads' queues. A long-running command calls `make_output_nonblocking`, after
//! which `exit::print` and `eprintln!` do too. A full queue drops its oldest lines, so that it keeps a process's final
//! messages.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::lock::{Condvar, Mutex};
use crate::text::counted;

/// The capacity of a queue: about 10,000 log lines.
const QUEUE_BYTES_MAX: usize = 1 << 20;

/// How long an exit waits for a blocked output.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a panicking thread waits for its message to be written. It must wait, because an abort may follow, but only
/// briefly, because the thread may also go on serving.
const PANIC_FLUSH_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) static STDOUT: Stream = Stream::new(|bytes| {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush())
});
pub(super) static STDERR: Stream = Stream::new(|bytes| io::stderr().write_all(bytes));

static IS_NONBLOCKING: AtomicBool = AtomicBool::new(false);

/// An output behind a bounded queue.
pub(super) struct Stream {
    /// Performs the blocking write.
    sink: fn(&[u8]) -> io::Result<()>,
    queue: Mutex<Queue>,
    /// Notified when a text is queued, and when the queue has been written out.
    changed: Condvar,
    /// Whether the output thread could be started. The first `push` tries that.
    has_thread: OnceLock<bool>,
}

struct Queue {
    texts: VecDeque<Vec<u8>>,
    bytes: usize,
    /// The lines that were dropped since the last text was written.
    dropped_lines: usize,
    /// Whether the output thread is writing a text that it has taken from `texts`.
    is_writing: bool,
}

/// Calls [`flush`] when it is dropped, also by a panic.
pub(super) struct FlushOnDrop;

/// Routes all further output and panic messages through the queues, so that they never block.
pub(super) fn make_output_nonblocking() {
    IS_NONBLOCKING.store(true, Ordering::Relaxed);
    std::panic::set_hook(Box::new(|panic| {
        let (thread, backtrace) = (thread::current(), Backtrace::capture());
        let mut text = format!("thread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>"));
        if backtrace.status() == BacktraceStatus::Captured {
            text += &backtrace.to_string();
        }
        STDERR.push(text.as_bytes());
        STDERR.await_written(Instant::now() + PANIC_FLUSH_TIMEOUT);
    }));
}

/// Waits a bounded time for the queued output.
pub(super) fn flush() {
    let deadline = Instant::now() + FLUSH_TIMEOUT;
    STDOUT.await_written(deadline);
    STDERR.await_written(deadline);
}

/// Implements this crate's `eprintln!`.
#[cfg(not(test))]
pub(crate) fn error_line(line: std::fmt::Arguments<'_>) {
    // There is nowhere left to report a failure.
    let _ = STDERR.print(&format!("{line}\n"));
}

impl Stream {
    const fn new(sink: fn(&[u8]) -> io::Result<()>) -> Self {
        let queue = Queue { texts: VecDeque::new(), bytes: 0, dropped_lines: 0, is_writing: false };
        Self {
            sink,
            queue: Mutex::new(queue),
            changed: Condvar::new(),
            has_thread: OnceLock::new(),
        }
    }

    /// Writes at once, or queues the text after [`make_output_nonblocking`].
    pub(super) fn print(&'static self, text: &str) -> io::Result<()> {
        if !IS_NONBLOCKING.load(Ordering::Relaxed) {
            return (self.sink)(text.as_bytes());
        }
        self.push(text.as_bytes());
        Ok(())
    }

    /// Queues a text, and drops the oldest ones if the queue is full.
    fn push(&'static self, text: &[u8]) {
        let spawn = || {
            thread::Builder::new().name("output".to_owned()).spawn(|| self.write_queued_forever())
        };
        if !*self.has_thread.get_or_init(|| spawn().is_ok()) {
            // Write directly, so that a process that cannot start threads can still report that.
            return drop((self.sink)(text));
        }
        let mut queue = self.queue.lock();
        queue.bytes += text.len();
        while queue.bytes > QUEUE_BYTES_MAX
            && let Some(oldest) = queue.texts.pop_front()
        {
            queue.bytes -= oldest.len();
            queue.dropped_lines += memchr::memchr_iter(b'\n', &oldest).count();
        }
        queue.texts.push_back(text.to_vec());
        self.changed.notify_all();
    }

    /// The output thread's loop. It writes without holding the lock, so that `push` never blocks.
    fn write_queued_forever(&self) {
        let mut queue = self.queue.lock();
        loop {
            let next = queue.pop();
            queue.is_writing = next.is_some();
            if let Some(text) = next {
                drop(queue);
                // Ignore errors: a node keeps running after its terminal has closed.
                let _ = (self.sink)(&text);
                queue = self.queue.lock();
            } else {
                self.changed.notify_all();
                queue = self.changed.wait(queue);
            }
        }
    }

    fn await_written(&self, deadline: Instant) {
        let mut queue = self.queue.lock();
        while (queue.is_writing || !queue.texts.is_empty()) && Instant::now() < deadline {
            queue = self.changed.wait_until(queue, deadline);
        }
    }
}

impl Queue {
    /// Removes the oldest text. If lines were dropped before it, prefixes a notice with their count.
    fn pop(&mut self) -> Option<Vec<u8>> {
        let mut text = self.texts.pop_front()?;
        self.bytes -= text.len();
        if self.dropped_lines > 0 {
            let lines = counted(std::mem::take(&mut self.dropped_lines), "line");
            text.splice(
                ..0,
                format!("quorumor: dropped {lines} while this output was blocked\n").bytes(),
            );
        }
        Some(text)
    }
}

/// The target of `env_logger`, which writes each record in one call.
impl Write for &'static Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.push(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        flush();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Holding the lock of `WRITTEN` blocks the output thread, while 3,000 lines of 1 KiB overflow the queue of 1 MiB.
    #[test]
    fn a_blocked_output_keeps_the_newest_lines_and_counts_the_others() {
        static WRITTEN: Mutex<Vec<u8>> = Mutex::new(Vec::new());
        static STREAM: Stream = Stream::new(|bytes| WRITTEN.lock().write_all(bytes));
        let blocked = WRITTEN.lock();
        (0..3_000).for_each(|number| STREAM.push(format!("{number:01023}\n").as_bytes()));
        STREAM.await_written(Instant::now() + Duration::from_millis(10));
        drop(blocked);
        STREAM.await_written(Instant::now() + Duration::from_secs(60));

        // Each number must appear in order, or be covered by a notice of dropped lines.
        let (text, mut next) = (String::from_utf8(WRITTEN.lock().clone()).unwrap(), 0);
        for line in text.lines() {
            next += match line.strip_prefix("quorumor: dropped ") {
                Some(rest) => rest.split(' ').next().unwrap().parse().unwrap(),
                None => usize::from(line.parse() == Ok(next)),
            };
        }
        assert!(next == 3_000 && text.ends_with("2999\n"), "{next}");
        assert!(text.len().abs_diff(QUEUE_BYTES_MAX) < 2_048, "{}", text.len());
    }
}
