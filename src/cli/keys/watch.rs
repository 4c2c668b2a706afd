//! `quorumor watch`: prints the events of a subscription.
//!
//! With `--initial` the watch is a *mirror*: it begins with the present values, and reconnects if the node goes away. A
//! *gap* is a period in which changes may be missed. After a gap a mirror starts over with a `reset` event, and a plain
//! watch just resumes.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, SystemTime};

use clap::Args;
use serde_json::{Value as Json, json};

use super::connection::Failure;
use super::output::{self, escaped, json_bytes};
use super::subscription::Subscription;
use super::{Options, Selection};
use crate::cli::Exit;
use crate::cli::settings::parse;
use crate::embed::Value;
use crate::server::rpc::watch::{Detail, Event, KeyChange, Query};
use crate::system;
use crate::text::printable;
use crate::text::time::format_system_time;

/// The pause before each attempt to reach the node again.
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(in crate::cli) struct WatchArgs {
    #[command(flatten)]
    selection: Selection,
    /// Begins with the present values, and starts over after a gap or a restart of the node. Whoever applies `reset`,
    /// `set` and `del` in order has the store's data.
    #[arg(long)]
    initial: bool,
    /// Exits after the first change; with --initial, as soon as a key exists.
    #[arg(long)]
    once: bool,
    /// Exits with code 5 if --once has waited this long.
    #[arg(long, value_name = "TIME", requires = "once", value_parser = parse::duration)]
    timeout: Option<Duration>,
    #[command(flatten)]
    options: Options,
}

/// Turns events into lines.
struct Printer {
    args: WatchArgs,
    /// Whether the watch is in a gap; `None` until the watch has begun.
    is_in_gap: Option<bool>,
    /// While this is set, `run` does not exit with success. It is set in a gap, and a mirror's reset clears it.
    may_lack_changes: Arc<AtomicBool>,
}

/// Runs until the watch fails, the output is closed, or `--once` has its event or times out.
pub(super) fn run(args: WatchArgs) -> Exit {
    args.selection.warn_of_pattern();
    let (timeout, is_mirror) = (args.timeout.unwrap_or(Duration::MAX), args.initial);
    let (exit_sender, exit_receiver) = mpsc::channel();
    let may_lack_changes = Arc::<AtomicBool>::default();
    let closed_sender = exit_sender.clone();
    let printer =
        Printer { args, is_in_gap: None, may_lack_changes: Arc::clone(&may_lack_changes) };
    // One thread waits for the output to close, and one prints. The first to finish sends the exit code. Both threads
    // block, and end with the process.
    thread::spawn(move || system::await_closed_output().then(|| closed_sender.send(Exit::Ok)));
    thread::spawn(move || printer.print_events().map_err(|exit| exit_sender.send(exit)));
    match exit_receiver.recv_timeout(timeout) {
        Ok(Exit::Ok) if may_lack_changes.load(Ordering::Relaxed) => Exit::Failed,
        Ok(exit) => exit,
        Err(mpsc::RecvTimeoutError::Disconnected) => Exit::Failed,
        Err(_) if is_mirror => Exit::NotConverged.because(format!("no such key was seen within {timeout:?}")),
        Err(_) => Exit::NotConverged.because(format!(
            "no change was seen within {timeout:?}; with --initial, a key that exists already counts too"
        )),
    }
}

impl Printer {
    /// Prints events until it must stop, and returns the exit code as its error.
    fn print_events(mut self) -> Result<Infallible, Exit> {
        let WatchArgs { selection, initial, options, .. } = &self.args;
        let detail = if *initial { Detail::Mirror } else { Detail::Changes };
        let query =
            Query { database: selection.database, ..Query::new(selection.prefix(), detail) };
        let mut opened = Subscription::open(&options.target, &query);
        // Without a timeout the first connection must succeed, or a mistyped address would be retried forever.
        if self.args.timeout.is_none() {
            opened = Ok(opened?);
        }
        loop {
            opened = match opened
                .and_then(|mut subscription| Ok((subscription.next()?, subscription)))
            {
                Ok((events, subscription)) => {
                    events.into_iter().try_for_each(|event| self.print(event))?;
                    Ok(subscription)
                }
                // A mirror reconnects if the node is unreachable. It also does so after `Failed`, which is the error if
                // the node stops in the middle of the HTTP reply that names its Redis address.
                Err(Failure { exit: Exit::Unreachable | Exit::Failed, reason })
                    if query.is_mirror() =>
                {
                    self.print(Event::Gap(reason))?;
                    thread::sleep(RECONNECT_PAUSE);
                    Subscription::open(&self.args.options.target, &query)
                }
                Err(failure) => return Err(failure.into()),
            };
        }
    }

    fn print(&mut self, event: Event) -> Result<(), Exit> {
        match event {
            Event::Change { change, .. } => self.print_change(&change),
            Event::Value(key, value) => {
                match value.and_then(|(kind, answer)| Some((kind, Value::of(kind, answer)?))) {
                    Some((kind, value)) => self.print_line(
                        "set",
                        || output::entry(&key, kind, &value),
                        || output::json_entry(&key, kind, &value),
                    ),
                    // The key does not exist. `--once` waits for one that does.
                    None if self.args.once => Ok(()),
                    None => {
                        self.print_change(&KeyChange { key, event: "del".to_owned(), value: None })
                    }
                }
            }
            // Report only the start of a gap. The match guard also records that the gap has begun.
            Event::Gap(reason) if !self.replace_in_gap(true) => {
                let text = format!("changes may be missing: {}", printable(&reason));
                if self.args.once {
                    eprintln!("warning: {text}")
                } else {
                    self.may_lack_changes.store(true, Ordering::Relaxed)
                }
                self.print_state("gap", &text, json!({ "reason": reason }))
            }
            Event::Reset => {
                self.replace_in_gap(false);
                self.may_lack_changes.store(false, Ordering::Relaxed);
                self.print_state("reset", "the present keys follow", json!({}))
            }
            Event::Current if self.args.initial => {
                self.print_state("current", "changes follow", json!({}))
            }
            // Report only the end of a gap.
            Event::Current if self.replace_in_gap(false) => {
                self.print_state("resumed", "all changes are shown again", json!({}))
            }
            Event::Gap(_) | Event::Current | Event::Lost => Ok(()),
        }
    }

    /// Records whether the watch is in a gap, and returns whether it was. The first call prints the heading.
    fn replace_in_gap(&mut self, is_in_gap: bool) -> bool {
        self.is_in_gap.replace(is_in_gap).unwrap_or_else(|| {
            let keys = match self.args.selection.prefix() {
                [] => "all keys".to_owned(),
                prefix => format!("keys that start with \"{}\"", escaped(prefix)),
            };
            eprintln!(
                "Watching {keys} in database {}. Ctrl-C stops.",
                self.args.selection.database.index()
            );
            false
        })
    }

    fn print_change(&self, KeyChange { key, event, value }: &KeyChange) -> Result<(), Exit> {
        let text = || {
            escaped(key)
                + &value.as_ref().map(|it| format!(" = {}", escaped(it))).unwrap_or_default()
        };
        self.print_line(
            event,
            text,
            || json!({ "key": json_bytes(key), "value": value.as_ref().map(|it| json_bytes(it)) }),
        )
    }

    /// Prints a change of the watch's state, unless `--once` is set, which prints only a key's event.
    fn print_state(&self, event: &str, meaning: &str, fields: Json) -> Result<(), Exit> {
        if self.args.once {
            Ok(())
        } else {
            self.print_line(event, || format!("({meaning})"), || fields)
        }
    }

    /// Prints one event as text or JSON. With `--once` it then stops the watch, with `Err(Exit::Ok)`.
    fn print_line(
        &self,
        event: &str,
        text: impl FnOnce() -> String,
        fields: impl FnOnce() -> Json,
    ) -> Result<(), Exit> {
        let time = format_system_time(SystemTime::now(), 3);
        if self.args.options.json {
            let mut line = fields();
            (line["time"], line["event"]) = (time.into(), event.into());
            output::json_line(&line)?;
        } else {
            output::line(&format!("{time} {} {}", printable(event), text()))?;
        }
        if self.args.once { Err(Exit::Ok) } else { Ok(()) }
    }
}
