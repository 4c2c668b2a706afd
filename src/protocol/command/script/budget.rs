//! The limits of one run of a script, and the errors that end it.
//!
//! *Work* is measured in the time of about one Lua instruction. Library calls and commands are charged by size.
//! One instruction can copy or compare a long string, so instructions also weigh more once a large allocation
//! was seen. Nothing depends on a clock.

use std::cell::Cell;

use mlua::{Error, Lua};

/// The work that a script may do: about half a second.
pub(super) const WORK_MAX: u64 = 100_000_000;

/// The memory that a script may use.
pub(super) const MEMORY_BYTES_MAX: usize = 64 << 20;

/// How many instructions run between two checks.
pub(super) const TICK_INSTRUCTIONS: u32 = 200;

/// Garbage is collected when the interpreter first holds this much, and then whenever it has grown by half.
const COLLECT_BYTES: usize = 24 << 20;

/// Allocating or copying this many bytes costs one unit.
pub(super) const BYTES_PER_UNIT: usize = 16;

/// An instruction weighs one more for each so many bytes of the largest allocation.
const WEIGHT_BYTES: usize = 32 << 10;

/// Values made from so many bytes take less than 1 MB.
const UNGUARDED_BYTES_MAX: usize = 4 << 10;

/// What a run in a reused interpreter may use, which holds at most [`REUSED_BYTES_MAX`]. A run within these stays
/// below every limit of a fresh interpreter and below its first collection, so both give the same result.
pub(super) const TRIAL_BYTES_MAX: usize = 512 << 10;
pub(super) const REUSED_BYTES_MAX: usize = 8 << 20;
const TRIAL_INSTRUCTIONS_MAX: u64 = 200_000;
const TRIAL_CHARGES_MAX: u64 = 20_000_000;

const _: () = assert!(
    TRIAL_INSTRUCTIONS_MAX * (1 + (REUSED_BYTES_MAX / WEIGHT_BYTES) as u64)
        + TRIAL_CHARGES_MAX
        + ((REUSED_BYTES_MAX / BYTES_PER_UNIT) as u64)
        < WORK_MAX
        && 2 * REUSED_BYTES_MAX < COLLECT_BYTES
);

/// Why a script was stopped. `pcall` cannot catch it, and the script's writes are discarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum Abort {
    #[error(
        "ERR the script exceeded its limit of 100 million steps; nothing was changed. Split its work into several calls"
    )]
    Work,
    #[error(
        "ERR the script exceeded its limit of 64 MiB of memory; nothing was changed. Split its work into several calls"
    )]
    Memory,
}

/// An error that a script can catch. Its text is shown as it is.
#[derive(Debug, thiserror::Error)]
#[error("{}", String::from_utf8_lossy(.0))]
pub(super) struct Fault(pub(super) Vec<u8>);

/// An error of a library function, with the script's position before it as Lua does.
pub(super) fn fault(lua: &Lua, text: impl AsRef<[u8]>) -> Error {
    let position = script_line(lua).map(|line| format!("user_script:{line}: ")).unwrap_or_default();
    Error::runtime(position + &String::from_utf8_lossy(text.as_ref()))
}

/// The line of the script that is running.
pub(super) fn script_line(lua: &Lua) -> Option<usize> {
    let line = |it: &mlua::debug::Debug<'_>| {
        it.current_line().filter(|_| it.source().source.is_some_and(|name| name == "@user_script"))
    };
    (0..8).map_while(|level| lua.inspect_stack(level, line)).flatten().next()
}

/// Runs `build`, which makes values from `bytes` bytes and runs no script.
///
/// Under a memory limit mlua guards each string and table write with a protected call, which makes more garbage than
/// the value itself. A little input cannot take much memory, so the limit is checked once, afterwards.
pub(super) fn bounded<T>(
    lua: &Lua,
    bytes: usize,
    build: impl FnOnce() -> mlua::Result<T>,
) -> mlua::Result<T> {
    if bytes > UNGUARDED_BYTES_MAX {
        return build();
    }
    let limit = lua.set_memory_limit(0)?;
    let built = build();
    lua.set_memory_limit(limit)?;
    match (1..lua.used_memory()).contains(&limit) {
        true => Err(Error::MemoryError("not enough memory".to_owned())),
        false => built,
    }
}

/// The accounts of the current run.
#[derive(Default)]
pub(super) struct Budget {
    is_trial: Cell<bool>,
    instructions: Cell<u64>,
    charges: Cell<u64>,
    /// What depends on the allocator's figures, and so counts only in a fresh interpreter.
    surcharges: Cell<u64>,
    largest: Cell<usize>,
    last_used: Cell<usize>,
    collect_at: Cell<usize>,
    aborted: Cell<Option<Abort>>,
}

impl Budget {
    /// Starts a run in an interpreter that holds `used` bytes.
    pub(super) fn start(&self, is_trial: bool, used: usize, longest_argument: usize) {
        self.is_trial.set(is_trial);
        [&self.instructions, &self.charges, &self.surcharges]
            .into_iter()
            .for_each(|count| count.set(0));
        self.largest.set(longest_argument);
        self.last_used.set(used);
        self.collect_at.set(COLLECT_BYTES);
        self.aborted.set(None);
    }

    /// The work so far that is the same in every interpreter.
    pub(super) fn work(&self) -> u64 {
        self.instructions.get().saturating_add(self.charges.get())
    }

    /// How much more may be charged.
    pub(super) fn left(&self) -> u64 {
        match self.is_trial.get() {
            true => TRIAL_CHARGES_MAX.saturating_sub(self.charges.get()),
            false => WORK_MAX.saturating_sub(self.work().saturating_add(self.surcharges.get())),
        }
    }

    pub(super) fn aborted(&self) -> Option<Abort> {
        self.aborted.get()
    }

    /// Stops the script.
    pub(super) fn abort(&self, why: Abort) -> Error {
        self.aborted.set(self.aborted.get().or(Some(why)));
        Error::external(why)
    }

    pub(super) fn charge(&self, work: u64) -> mlua::Result<()> {
        self.charges.set(self.charges.get().saturating_add(work));
        match self.aborted.get() {
            None if self.left() > 0 => Ok(()),
            why => Err(self.abort(why.unwrap_or(Abort::Work))),
        }
    }

    pub(super) fn charge_bytes(&self, bytes: usize) -> mlua::Result<()> {
        self.charge((bytes / BYTES_PER_UNIT) as u64)
    }

    /// Runs `build`, which makes values from `bytes` bytes, the longest string of `longest`: its tables add no weight.
    pub(super) fn building<T>(
        &self,
        lua: &Lua,
        (bytes, longest): (usize, usize),
        build: impl FnOnce() -> mlua::Result<T>,
    ) -> mlua::Result<T> {
        let before = lua.used_memory();
        let built = bounded(lua, bytes, build);
        self.last_used.set(self.last_used.get() + lua.used_memory().saturating_sub(before));
        self.largest.set(self.largest.get().max(longest));
        built
    }

    /// Accounts for the instructions since the last call.
    pub(super) fn tick(&self, lua: &Lua) -> mlua::Result<()> {
        self.instructions.set(self.instructions.get() + u64::from(TICK_INSTRUCTIONS));
        if self.is_trial.get() {
            let is_over = self.instructions.get() > TRIAL_INSTRUCTIONS_MAX;
            return if is_over { Err(self.abort(Abort::Work)) } else { Ok(()) };
        }
        let used = lua.used_memory();
        let grown = used.saturating_sub(self.last_used.get());
        self.largest.set(self.largest.get().max(grown));
        let mut surcharge =
            grown / BYTES_PER_UNIT + self.largest.get() / WEIGHT_BYTES * TICK_INSTRUCTIONS as usize;
        if used >= self.collect_at.get() {
            lua.gc_collect()?;
            lua.gc_stop();
            self.collect_at.set(COLLECT_BYTES.max(lua.used_memory() / 2 * 3));
            surcharge += used / BYTES_PER_UNIT;
        }
        self.last_used.set(lua.used_memory());
        self.surcharges.set(self.surcharges.get() + surcharge as u64);
        self.charge(0)
    }
}
