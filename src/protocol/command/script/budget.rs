//! The limits of a script, and the errors that end it. A *run* here is one attempt to execute a script in one
//! interpreter.
//!
//! Every voter runs a script, and all must stop it at the same point, so nothing here depends on a clock. A script is
//! limited by its *work*, in units of about one Lua instruction. The work is the sum of three counts:
//!
//! - *Instructions.* Lua calls `Budget::tick` after every few hundred instructions. That interval is a *tick*.
//! - *Charges* are for work whose size is known, such as a library call or a Redis command. From wire level 22, the
//!   [meter](super::meter) also charges for work inside single instructions, such as hash collisions.
//! - *Surcharges* are upper bounds on work that cannot be measured. For example, one instruction can copy or compare
//!   a string of 10 MB, and Lua does not report that. So once the script has made a large allocation, each further
//!   instruction costs extra, in proportion to that allocation. Heap growth, table traversals, chains of metatables
//!   and garbage collections are surcharged too.
//!
//! A script may be run more than once, for two reasons (`runtime` does that):
//!
//! - It normally starts in a reused interpreter, which is faster than creating one. But that interpreter's heap
//!   differs between replicas, and most surcharges depend on the heap. So such a run, a *trial*, has much lower
//!   limits. If it exceeds them, the script starts again in a fresh interpreter, where the real limits apply.
//! - The meter has three modes, called *passes*. At wire level 21 it is off (`Pass::Unmetered`). Otherwise it at first
//!   only estimates the work inside instructions (`Pass::Estimated`). If its estimate is too high, the script starts
//!   again, and the meter measures that work (`Pass::Exact`).

use std::cell::{Cell, RefCell};

use mlua::{Error, Lua, LuaString};

use super::inheritance::Inheritance;
use super::lazy::LazyLists;
use super::meter::{Meter, Pass};
use crate::protocol::command::operation::{Answer, score};

/// The work that a script may do: about half a second.
pub(super) const WORK_MAX: u64 = 100_000_000;

/// The instructions that the sandbox may spend on *sampling*, in addition to `WORK_MAX`.
///
/// A single assignment to a table can make Lua rehash the whole table, which counts as one instruction. To detect that,
/// `tables.lua` inspects the table after some of a script's assignments. If it finds a rehash, it makes the script pay
/// for it: it runs an idle loop over the table's keys, which uses two instructions of this allowance per key.
const SAMPLING_INSTRUCTIONS_MAX: u64 = 30_000_000;

/// The memory that a script may use.
pub(super) const MEMORY_BYTES_MAX: usize = 64 << 20;

/// How many instructions are counted for one tick.
pub(super) const TICK_INSTRUCTIONS: u32 = 200;

/// Garbage is collected when the heap first reaches this size, and then whenever it has grown by half.
const FIRST_COLLECTION_BYTES: usize = 24 << 20;

/// Allocating or copying this many bytes costs one unit.
pub(super) const BYTES_PER_UNIT: usize = 16;

/// Each instruction is surcharged one unit per this many bytes of the largest allocation so far. After an allocation of
/// 1 MiB, that is 32 units. Metered passes use a multiple of this value; see `tick`.
const SURCHARGE_BYTES_PER_UNIT: usize = 32 << 10;

/// Traversing this many bytes of a table's empty slots costs one unit.
const TRAVERSED_BYTES_PER_UNIT: usize = 512;

/// The instructions that a script needs to empty `TRAVERSED_BYTES_PER_UNIT` bytes of a table's slots.
const INSTRUCTIONS_PER_TRAVERSED_UNIT: u64 = 160;

/// The work of converting an element of a reply to a Lua value, unless it is a string.
const REPLY_ELEMENT_WORK: u64 = 10;

/// Lua values that are built from up to this many input bytes take less than 1 MB, so `build_within_limit` checks their
/// memory only afterwards.
const UNGUARDED_BYTES_MAX: usize = 4 << 10;

// The limits of a trial. A run within them stays below every limit of a fresh interpreter and below its first garbage
// collection, so both give the same result. The assertion below checks that. Its sum is the most work that a fresh
// interpreter could count for such a run: the instructions with their highest surcharge, the charges, the traversals
// and the heap's growth.

/// How much a trial may allocate.
pub(super) const TRIAL_BYTES_MAX: usize = 512 << 10;
/// The maximum heap size of a reused interpreter.
pub(super) const REUSED_HEAP_BYTES_MAX: usize = 8 << 20;
const TRIAL_INSTRUCTIONS_MAX: u64 = 200_000;
const TRIAL_CHARGES_MAX: u64 = 20_000_000;
/// The surcharges that a trial may incur for traversing tables.
const TRIAL_TRAVERSAL_WORK_MAX: u64 = 20_000_000;

const _: () = assert!(
    TRIAL_INSTRUCTIONS_MAX * (1 + (REUSED_HEAP_BYTES_MAX / SURCHARGE_BYTES_PER_UNIT) as u64)
        + TRIAL_CHARGES_MAX
        + TRIAL_TRAVERSAL_WORK_MAX
        + ((REUSED_HEAP_BYTES_MAX / BYTES_PER_UNIT) as u64)
        < WORK_MAX
        && 2 * REUSED_HEAP_BYTES_MAX < FIRST_COLLECTION_BYTES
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
    /// The meter's estimate is too high. No client sees this error, because the script restarts in an exact pass.
    #[error("ERR the script exceeded its estimate")]
    Estimate,
    /// Eventual mode refuses one of the script's commands. Clients get the text that was given to `Budget::refuse`.
    #[error("NEEDSSTRONG")]
    NeedsStrong,
}

/// An error that a script can catch, and whose text begins with its own Redis error code, such as `WRONGTYPE`. The text
/// is passed on unchanged.
#[derive(Debug, thiserror::Error)]
#[error("{}", String::from_utf8_lossy(.0))]
pub(super) struct CodedError(pub(super) Vec<u8>);

/// Creates a library function's error, prefixed with the script's position as in Lua.
pub(super) fn library_error(lua: &Lua, text: impl AsRef<[u8]>) -> Error {
    let position = script_line(lua).map(|line| format!("user_script:{line}: ")).unwrap_or_default();
    Error::runtime(position + &String::from_utf8_lossy(text.as_ref()))
}

/// Returns the current line number of the running script.
pub(super) fn script_line(lua: &Lua) -> Option<usize> {
    let line = |frame: &mlua::debug::Debug<'_>| {
        frame
            .current_line()
            .filter(|_| frame.source().source.is_some_and(|name| name == "@user_script"))
    };
    // The innermost frames may belong to the sandbox's wrappers, so search the first few for the script's own.
    (0..8).map_while(|level| lua.inspect_stack(level, line)).flatten().next()
}

/// Runs `build`, which creates Lua values from `bytes` bytes of input and runs no script, and enforces the
/// interpreter's memory limit on it.
///
/// Under a memory limit mlua wraps each string and table write in a protected call, which creates more garbage than the
/// value itself. A small input cannot take much memory, so for such an input this lifts the limit, and checks it once
/// afterwards.
pub(super) fn build_within_limit<T>(
    lua: &Lua,
    bytes: usize,
    build: impl FnOnce() -> mlua::Result<T>,
) -> mlua::Result<T> {
    if bytes > UNGUARDED_BYTES_MAX {
        return build();
    }
    // A limit of zero means none.
    let limit = lua.set_memory_limit(0)?;
    let built = build();
    lua.set_memory_limit(limit)?;
    let is_exceeded = limit > 0 && lua.used_memory() > limit;
    if is_exceeded { Err(Error::MemoryError("not enough memory".to_owned())) } else { built }
}

/// Tracks the work and memory of the current run.
#[derive(Default)]
pub(super) struct Budget {
    pass: Pass,
    /// Whether the sandbox samples tables for rehashes (see `SAMPLING_INSTRUCTIONS_MAX`), as it does from wire level
    /// 23.
    pub(super) samples_tables: bool,
    /// Whether the sandbox's sampling code is running, rather than the script.
    pub(super) is_sampling: Cell<bool>,
    /// The instructions that sampling has used.
    sampling_instructions: Cell<u64>,
    /// Measures chains of metatables, which Lua follows inside one instruction. Present only with `samples_tables`. A
    /// trial is never charged for them; see `tick`.
    pub(super) metatable_chains: RefCell<Option<Inheritance>>,
    meter: RefCell<Meter>,
    /// The lists of this run whose elements are created only on access.
    pub(super) lazy: LazyLists,
    /// The length of the longest list in any command's reply.
    longest_list_len: Cell<usize>,
    /// Whether this run is in a reused interpreter, and so has the lower limits.
    is_trial: Cell<bool>,
    instructions: Cell<u64>,
    charges: Cell<u64>,
    /// Work whose amount may differ between a reused and a fresh interpreter. It counts towards `WORK_MAX` only in a
    /// fresh one.
    surcharges: Cell<u64>,
    /// The most bytes allocated within one tick, or the length of the longest string given to the script if that is
    /// more. It is an estimate of the largest value that one instruction can work on.
    largest_allocation_bytes: Cell<usize>,
    /// The heap size from which the next tick measures growth.
    heap_bytes_at_last_tick: Cell<usize>,
    /// The heap size at which garbage is collected next.
    next_collection_bytes: Cell<usize>,
    abort_reason: Cell<Option<Abort>>,
    /// The error text for `Abort::NeedsStrong`.
    refusal: Cell<String>,
}

impl Budget {
    pub(super) fn new(pass: Pass, samples_tables: bool) -> Self {
        Self { pass, samples_tables, ..Self::default() }
    }

    /// Returns after how many real instructions Lua must call `tick`.
    ///
    /// To sample tables, the script is rewritten with extra calls (`instrument`), which add up to a quarter to its
    /// instructions. The script should not pay for those. So a tick is then a quarter longer, but still counts as
    /// `TICK_INSTRUCTIONS`.
    pub(super) fn tick_length(&self) -> u32 {
        TICK_INSTRUCTIONS + u32::from(self.samples_tables) * TICK_INSTRUCTIONS / 4
    }

    pub(super) fn is_metered(&self) -> bool {
        self.pass != Pass::Unmetered
    }

    pub(super) fn is_exact(&self) -> bool {
        self.pass == Pass::Exact
    }

    /// Resets the budget for a new run.
    pub(super) fn start(&self, is_trial: bool) {
        self.is_trial.set(is_trial);
        self.is_sampling.set(false);
        [&self.instructions, &self.sampling_instructions, &self.charges, &self.surcharges]
            .into_iter()
            .for_each(|count| count.set(0));
        self.meter.replace(Meter::new(self.pass));
        self.longest_list_len.set(0);
        self.next_collection_bytes.set(FIRST_COLLECTION_BYTES);
        self.abort_reason.set(None);
    }

    /// Records the state just before the script's first instruction: the interpreter's heap size, and the length of the
    /// script's longest argument.
    pub(super) fn record_baseline(&self, heap_bytes: usize, longest_argument: usize) {
        self.largest_allocation_bytes.set(longest_argument);
        self.heap_bytes_at_last_tick.set(heap_bytes);
    }

    /// Returns the part of the work so far that is the same in every interpreter.
    pub(super) fn reproducible_work(&self) -> u64 {
        self.instructions.get().saturating_add(self.charges.get())
    }

    /// Returns how much more work may be charged.
    pub(super) fn remaining_work(&self) -> u64 {
        if self.is_trial.get() {
            TRIAL_CHARGES_MAX.saturating_sub(self.charges.get())
        } else {
            WORK_MAX.saturating_sub(self.reproducible_work().saturating_add(self.surcharges.get()))
        }
    }

    /// Returns why the run was stopped, if it was.
    pub(super) fn abort_reason(&self) -> Option<Abort> {
        self.abort_reason.get()
    }

    /// Stops the script: records the reason, unless there is an earlier one, and returns the error to raise.
    pub(super) fn abort(&self, reason: Abort) -> Error {
        self.abort_reason.set(self.abort_reason.get().or(Some(reason)));
        Error::external(reason)
    }

    /// Stops the script because eventual mode refuses a command, and returns the error to raise.
    pub(super) fn refuse(&self, text: String) -> Error {
        self.refusal.set(text);
        self.abort(Abort::NeedsStrong)
    }

    /// Takes the text that was given to `refuse`.
    pub(super) fn take_refusal(&self) -> String {
        self.refusal.take()
    }

    /// Adds `work` to the charges. Fails if the budget is used up or the run was stopped, so `charge(0)` only checks
    /// that.
    pub(super) fn charge(&self, work: u64) -> mlua::Result<()> {
        self.charges.set(self.charges.get().saturating_add(work));
        match self.abort_reason.get() {
            None if self.remaining_work() > 0 => Ok(()),
            reason => Err(self.abort(reason.unwrap_or(Abort::Work))),
        }
    }

    pub(super) fn charge_bytes(&self, bytes: usize) -> mlua::Result<()> {
        self.charge((bytes / BYTES_PER_UNIT) as u64)
    }

    /// Charges the work that `measure` returns, unless the run is unmetered. Also stops an estimated pass whose
    /// estimate has grown too large.
    pub(super) fn charge_metered(
        &self,
        measure: impl FnOnce(&mut Meter) -> u64,
    ) -> mlua::Result<()> {
        if !self.is_metered() {
            return Ok(());
        }
        let mut meter = self.meter.borrow_mut();
        self.charge(measure(&mut meter))?;
        if meter.needs_exact_pass() { Err(self.abort(Abort::Estimate)) } else { Ok(()) }
    }

    /// Creates a Lua string, and charges for its hash collisions.
    pub(super) fn create_string(&self, lua: &Lua, bytes: &[u8]) -> mlua::Result<LuaString> {
        self.charge_metered(|meter| meter.record_string(bytes))?;
        lua.create_string(bytes)
    }

    /// Charges for converting a command's reply to Lua values.
    pub(super) fn charge_reply(&self, answer: &Answer) -> mlua::Result<()> {
        match answer {
            _ if !self.is_metered() => Ok(()),
            Answer::Bulk(bytes) | Answer::Misread(bytes) => {
                self.charge_metered(|meter| meter.record_string(bytes))
            }
            Answer::Double(number) => {
                self.charge_metered(|meter| meter.record_string(score(*number).as_bytes()))
            }
            Answer::Array(all) | Answer::Set(all) | Answer::Map(all) | Answer::Pairs(all) => {
                self.longest_list_len.set(self.longest_list_len.get().max(all.len()));
                self.charge(REPLY_ELEMENT_WORK)?;
                all.iter().try_for_each(|part| self.charge_reply(part))
            }
            _ => self.charge(REPLY_ELEMENT_WORK),
        }
    }

    /// Adds a surcharge for the empty slots that a table traversal may visit.
    ///
    /// A table keeps its slots when a script removes its keys. A later traversal skips those empty slots inside one
    /// instruction, and Lua does not report how many there are. Two things limit their number: how many the script
    /// could have emptied with its instructions so far, and how many its largest table could have. The surcharge is the
    /// lower of the two. A trial uses only the first, because it does not measure allocations.
    pub(super) fn charge_traversal(&self) -> mlua::Result<()> {
        if !self.is_metered() {
            return Ok(());
        }
        let bound_by_instructions = self.instructions.get() / INSTRUCTIONS_PER_TRAVERSED_UNIT;
        // `largest_allocation_bytes` leaves out the tables that were built from commands' replies (`build_values`).
        // Account for the longest of those at 4 bytes per element.
        let largest_table_bytes =
            self.largest_allocation_bytes.get().max(4 * self.longest_list_len.get());
        let bound_by_size = (largest_table_bytes / TRAVERSED_BYTES_PER_UNIT) as u64;
        let work = if self.is_trial.get() {
            bound_by_instructions
        } else {
            bound_by_instructions.min(bound_by_size)
        };
        self.surcharges.set(self.surcharges.get() + work);
        if self.is_trial.get() && self.surcharges.get() > TRIAL_TRAVERSAL_WORK_MAX {
            return Err(self.abort(Abort::Work));
        }
        self.charge(0)
    }

    /// Runs `build`, which creates Lua values for the script from `bytes` bytes of input, such as a command's reply.
    ///
    /// The next tick does not count their memory as heap growth. Otherwise a reply with many small strings would look
    /// like one large allocation, and make all later instructions expensive. Only the longest string among them counts
    /// towards `largest_allocation_bytes`.
    pub(super) fn build_values<T>(
        &self,
        lua: &Lua,
        bytes: usize,
        longest_string_bytes: usize,
        build: impl FnOnce() -> mlua::Result<T>,
    ) -> mlua::Result<T> {
        let before = lua.used_memory();
        let built = build_within_limit(lua, bytes, build);
        self.heap_bytes_at_last_tick
            .set(self.heap_bytes_at_last_tick.get() + lua.used_memory().saturating_sub(before));
        self.largest_allocation_bytes
            .set(self.largest_allocation_bytes.get().max(longest_string_bytes));
        built
    }

    /// Accounts for the instructions since the last call, and fails if a limit is exceeded. If the tick falls into the
    /// sandbox's sampling code, it counts only towards the allowance for sampling. In a fresh interpreter this also
    /// adds the surcharges, and collects garbage when that is due.
    pub(super) fn tick(&self, lua: &Lua) -> mlua::Result<()> {
        if self.is_sampling.get() {
            self.sampling_instructions
                .set(self.sampling_instructions.get() + u64::from(self.tick_length()));
            let limit = if self.is_trial.get() {
                TRIAL_INSTRUCTIONS_MAX
            } else {
                SAMPLING_INSTRUCTIONS_MAX
            };
            return if self.sampling_instructions.get() > limit {
                Err(self.abort(Abort::Work))
            } else {
                Ok(())
            };
        }
        self.instructions.set(self.instructions.get() + u64::from(TICK_INSTRUCTIONS));
        // Let the meter update its estimate. That is charged no work, but may end an estimated pass.
        self.charge_metered(|meter| {
            meter.tick();
            0
        })?;
        if self.is_trial.get() {
            let is_over = self.instructions.get() > TRIAL_INSTRUCTIONS_MAX;
            return if is_over { Err(self.abort(Abort::Work)) } else { Ok(()) };
        }
        let heap_bytes = lua.used_memory();
        let growth_bytes = heap_bytes.saturating_sub(self.heap_bytes_at_last_tick.get());
        self.largest_allocation_bytes.set(self.largest_allocation_bytes.get().max(growth_bytes));
        // The surcharge per instruction is lower in a metered pass, for two reasons: the meter charges for long strings
        // itself, and the script's calls that report to the meter already count as instructions.
        let surcharge_bytes_per_unit = match self.pass {
            Pass::Unmetered => SURCHARGE_BYTES_PER_UNIT,
            Pass::Estimated => 2 * SURCHARGE_BYTES_PER_UNIT,
            Pass::Exact => 8 * SURCHARGE_BYTES_PER_UNIT,
        };
        let surcharge_per_instruction =
            self.largest_allocation_bytes.get() / surcharge_bytes_per_unit;
        let mut surcharge =
            growth_bytes / BYTES_PER_UNIT + surcharge_per_instruction * TICK_INSTRUCTIONS as usize;
        // One replica may finish a script in a trial, while another has to repeat it in a fresh interpreter, and both
        // must get the same result. A trial does not track chains of metatables. So charge for them only after more
        // instructions than any trial may execute.
        if self.instructions.get() > TRIAL_INSTRUCTIONS_MAX
            && let Some(chains) = &mut *self.metatable_chains.borrow_mut()
        {
            surcharge += chains.tick() * self.tick_length() as usize;
        }
        // Strings with colliding hashes slow down the creation of further ones. An early collection frees those that
        // are garbage.
        let has_many_collisions =
            self.meter.borrow().wants_gc((heap_bytes / BYTES_PER_UNIT) as u64);
        if heap_bytes >= self.next_collection_bytes.get() || has_many_collisions {
            // Garbage must be collected only here, at points that are the same at every replica. But a full collection
            // restarts Lua's automatic collector, so `gc_stop` follows each one. There may be two: `forget_collected`
            // removes the freed strings from the meter's list of colliding strings, and may collect again. Its cost,
            // `forgetting_work`, is charged in advance.
            self.charge_metered(|meter| meter.forgetting_work())?;
            lua.gc_collect()?;
            lua.gc_stop();
            self.meter.borrow_mut().forget_collected(lua)?;
            lua.gc_stop();
            self.next_collection_bytes.set(FIRST_COLLECTION_BYTES.max(lua.used_memory() / 2 * 3));
            surcharge += heap_bytes / BYTES_PER_UNIT;
        }
        self.heap_bytes_at_last_tick.set(lua.used_memory());
        self.surcharges.set(self.surcharges.get() + surcharge as u64);
        self.charge(0)
    }
}
