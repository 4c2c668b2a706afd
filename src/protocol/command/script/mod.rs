//! Lua 5.1 scripts. `Script::compile` checks and prepares a source once, and an `Invocation` is one call of it.
//!
//! In strong mode, a script that may write runs at every voter that follows the log, and all must get the same result.
//! That result may therefore depend only on the script's arguments, the keys and the `Moment`, which is the time and
//! random seed that the proposer chose. These are the other things that could affect it:
//!
//! | What could differ between replicas | Remedy (and where it is) |
//! |---|---|
//! | A table's order and length (`#`), because Lua hashes some keys by their address | Tables and functions cannot be keys (`source`) |
//! | The same two, because they depend on when garbage is collected | Collection runs only at points that the script determines (`budget`) |
//! | Addresses in `tostring` | Objects are numbered in order of appearance (`prelude.lua`) |
//! | Time, random numbers | Both come from the `Moment` (`host`) |
//! | When a script is stopped | Limits count instructions and bytes, not time. A script that exceeds one in a reused interpreter runs again in a fresh one, which decides (`runtime`) |
//! | The time that one instruction takes, as with hash collisions | That work is predicted from the script's values (`meter`), or from samples of its tables (`tables.lua`, `inheritance`) |
//! | Results of the processor and the C library | Our own functions replace them (`portable`), and `self_test_hash` checks that builds agree |
//! | Error texts of dependencies | Replaced with our own (`runtime`, `document`) |
//! | State left by earlier scripts | Globals and libraries are read-only (`prelude.lua`) |
//! | The order of `KEYS` and `SCAN` | Sorted (`host`) |
//!
//! Voters of different releases must agree too. So in strong mode, a script runs with the behaviour of the wire level
//! in its task. Level 21 is that of release 0.2.0. Level 22 adds `meter` and `portable`, and replaces the dependencies'
//! error texts. Level 23 adds the sampling of tables. In eventual mode a script always has all of these.

mod bit;
mod budget;
mod chains;
mod convert;
mod document;
mod format;
mod host;
mod inheritance;
mod instrument;
mod json;
mod lazy;
mod meter;
mod msgpack;
mod pattern;
mod portable;
mod runtime;
mod shared;
mod source;
mod strings;
#[cfg(test)]
mod tests;

use data_encoding::HEXLOWER;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

pub(crate) use shared::SharedCode;

use super::operation::{Answer, Argument, Execution, Mode, Moment};
use super::parse::{Arguments, CommandError, integer};
use crate::protocol::model::id::Origin;
use crate::protocol::model::time::WallTime;
use crate::protocol::store::Store;

/// The maximum size of a script's source.
const SOURCE_BYTES_MAX: usize = 1 << 20;

/// The most work that compiling may take, beyond reading the source. The unit is about one Lua instruction.
const COMPILE_WORK_MAX: u64 = 20_000_000;

/// The compression level of a script's code: zlib's default.
const DEFLATE_LEVEL: u8 = 6;

/// A script whose source has been checked and prepared.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Script {
    sha: String,
    /// The prepared source. It is deflated, because calls carry it through the log.
    #[serde(with = "serde_bytes")]
    code: Vec<u8>,
    /// Whether the script's first line has the flag `no-writes`.
    is_read_only: bool,
    /// Whether that line has the flag `allow-oom`.
    allows_oom: bool,
}

/// One call of a script. It carries the script's code, so that a replica can run it without a script cache.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Invocation<'a> {
    sha: &'a str,
    #[serde(borrow)]
    code: Argument<'a>,
    pub(super) keys: Vec<Argument<'a>>,
    arguments: Vec<Argument<'a>>,
    pub(super) is_read_only: bool,
    pub(super) allows_oom: bool,
}

/// Returns the SHA-1 digest in lowercase hexadecimal.
pub(crate) fn sha1_hex(bytes: &[u8]) -> String {
    HEXLOWER.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes).as_ref())
}

/// Hashes the result, memory and work of `known.lua` in this build. That script has the expressions whose results could
/// differ between platforms, so builds with different hashes must not run the same scripts. Returns 0 if the script
/// fails.
pub(crate) fn self_test_hash() -> u64 {
    let Ok(script) = Script::compile(include_bytes!("known.lua")) else { return 0 };
    let (sha, code, keys, arguments) =
        (&script.sha, Argument(&script.code), Vec::new(), Vec::new());
    let invocation =
        Invocation { sha, code, keys, arguments, is_read_only: true, allows_oom: false };
    let (store, moment) = (Store::new(0), Moment { wall: WallTime(0), seed: 0 });
    let mut cx = Execution::new(store.reader(), Some(&store), moment, Mode::Strong, Origin(0));
    match runtime::run_self_test(&mut cx, &invocation) {
        Some((Answer::Bulk(text), bytes, work)) => {
            XxHash3_64::oneshot(&[text, format!(" {bytes} {work}").into_bytes()].concat())
        }
        _ => 0,
    }
}

impl Script {
    /// Checks and prepares the source of a script.
    pub(crate) fn compile(body: &[u8]) -> Result<Self, CommandError> {
        if body.len() > SOURCE_BYTES_MAX {
            return Err(CommandError::Text(
                "ERR a script is limited to 1 MiB; pass data as arguments",
            ));
        }
        let (flags, lua_source) = source::split_shebang(body)?;
        // `instrument` inserts the calls that measure a script's work, and also estimates the cost of compiling. Use
        // the settings of a script's first attempt to run at the latest wire level.
        let (is_exact, samples_tables) = (false, true);
        if instrument::instrument(lua_source, is_exact, samples_tables).cost.compile_work
            > COMPILE_WORK_MAX
        {
            return Err(CommandError::Text(
                "ERR the script has too many similar constants or chained conditions to compile quickly; pass data as arguments",
            ));
        }
        runtime::check_syntax(lua_source)?;
        let prepared = source::prepare(lua_source)?;
        // The calls that `prepare` and `instrument` insert nest expressions more deeply, which may exceed Lua's limit.
        // So check the result too.
        runtime::check_syntax(&instrument::instrument(&prepared, is_exact, samples_tables).source)?;
        Ok(Self {
            sha: sha1_hex(body),
            code: miniz_oxide::deflate::compress_to_vec(&prepared, DEFLATE_LEVEL),
            is_read_only: flags.contains(&"no-writes"),
            allows_oom: flags.contains(&"allow-oom"),
        })
    }

    pub(crate) fn sha(&self) -> &str {
        &self.sha
    }

    /// Returns the approximate memory size.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + 2 * self.sha.len() + self.code.len()
    }
}

impl<'a> Invocation<'a> {
    /// Parses and checks `numkeys` in `EVAL script numkeys ...`.
    pub(crate) fn key_count(arguments: Arguments<'_>) -> Result<usize, CommandError> {
        match integer(arguments.at(2)).map(usize::try_from) {
            None => Err(CommandError::Text("ERR value is not an integer or out of range")),
            Some(Err(_)) => Err(CommandError::Text("ERR Number of keys can't be negative")),
            Some(Ok(count)) if count > arguments.len() - 3 => {
                Err(CommandError::Text("ERR Number of keys can't be greater than number of args"))
            }
            Some(Ok(count)) => Ok(count),
        }
    }

    /// Builds a call of `script` from the arguments of `EVAL`.
    pub(super) fn new(
        script: &'a Script,
        arguments: Arguments<'a>,
        is_read_only: bool,
    ) -> Result<Self, CommandError> {
        let mut values = arguments.skip(3).iter().map(Argument);
        let keys = values.by_ref().take(Self::key_count(arguments)?).collect();
        Ok(Self {
            sha: &script.sha,
            code: Argument(&script.code),
            keys,
            arguments: values.collect(),
            is_read_only: is_read_only || script.is_read_only,
            allows_oom: script.allows_oom,
        })
    }

    /// Runs the script. As in Redis, writes before an error are kept. A script writes nothing if it exceeds a limit, or
    /// if eventual mode refuses one of its commands.
    pub(super) fn perform(&self, cx: &mut Execution<'_>) -> Answer {
        // A script's `SELECT` and `redis.setresp` must not outlast it.
        let context = cx.context;
        // Let the script's commands see its own earlier writes.
        cx.start_staging();
        let answer = runtime::run(cx, self);
        cx.context = context;
        answer
    }
}
