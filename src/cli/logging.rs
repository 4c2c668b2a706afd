//! Starts `env_logger`. If several nodes run in one process, it keeps them from each printing the same line.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use log::{Level, Log, Metadata, Record};

use super::terminal::STDERR;
use crate::lock::Mutex;

/// A line that repeats the previous one within this time is dropped.
const REPEAT_TIME: Duration = Duration::from_secs(2);

/// Drops repeated lines, except at the debug and trace levels.
struct DedupLogger {
    logger: env_logger::Logger,
    /// The previous line, and when it was printed.
    last: Mutex<Option<(Instant, String)>>,
}

/// Installs the logger, with the filter in `QUORUMOR_LOG` or else `default`. With `has_many_peers`, it drops repeated
/// lines.
pub(super) fn start(default: &str, has_many_peers: bool) {
    let filter = env_logger::Env::new().filter_or("QUORUMOR_LOG", default);
    let style = if has_colours() { "always" } else { "never" };
    let mut builder = env_logger::Builder::from_env(filter.default_write_style_or(style));
    builder.format_target(false).target(env_logger::Target::Pipe(Box::new(&STDERR)));
    if !has_many_peers {
        return builder.init();
    }
    let logger = builder.build();
    log::set_max_level(logger.filter());
    log::set_boxed_logger(Box::new(DedupLogger { logger, last: Mutex::default() }))
        .expect("the first logger");
}

/// Whether to use colours. `env_logger` cannot detect the terminal itself, because it writes to an output queue.
fn has_colours() -> bool {
    let is_capable = io::stderr().is_terminal()
        && anstyle_query::windows::enable_ansi_colors()
            .unwrap_or_else(anstyle_query::term_supports_color);
    !anstyle_query::no_color()
        && (anstyle_query::clicolor_force()
            || is_capable && anstyle_query::clicolor() != Some(false))
}

impl Log for DedupLogger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.logger.enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        if record.level() <= Level::Info && self.logger.matches(record) {
            let (line, mut last) = (record.args().to_string(), self.last.lock());
            let is_repeat = last.as_ref().is_some_and(|(printed_at, previous)| {
                *previous == line && printed_at.elapsed() < REPEAT_TIME
            });
            if is_repeat {
                return;
            }
            *last = Some((Instant::now(), line));
        }
        self.logger.log(record);
    }

    fn flush(&self) {
        self.logger.flush();
    }
}
