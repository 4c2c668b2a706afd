//! Charges a script for chains of `__index` and `__newindex` tables, which Lua follows inside one instruction. Applies
//! from wire level 23.
//!
//! A script can change a metatable at any time, so a chain cannot be measured once when it is built. Instead, the
//! sandbox (`tables.lua`) remembers the tables that most recently got a metatable, and `Inheritance` measures their
//! chains in turn while the script runs. It does so on *ticks*: the checks of the script's limit on work, which run
//! after a fixed number of instructions. Every instruction is charged as if it had followed the longest chain found so
//! far.

use mlua::{Table, Value};

/// The longest chain that Lua follows. Also the number of tables that `tables.lua` remembers.
const LINKS_MAX: usize = 100;

/// A chain of up to this length costs nothing extra.
const FREE_LINKS: usize = 10;

/// One table's chains are measured every this many ticks.
const SAMPLE_TICKS: usize = 4;

/// Tracks the longest metatable chain seen in one run of a script.
pub(super) struct Inheritance {
    /// A ring buffer of the tables that most recently got a metatable, from index 1. `tables.lua` fills it, and calls
    /// it `sampled`.
    tables: Table,
    ticks: usize,
    /// The length of the longest chain so far.
    longest: usize,
}

impl Inheritance {
    pub(super) fn new(tables: Table) -> Self {
        Self { tables, ticks: 0, longest: 0 }
    }

    /// Counts a tick. Returns the extra work to charge for each instruction since the last tick.
    pub(super) fn tick(&mut self) -> usize {
        self.ticks += 1;
        if self.ticks.is_multiple_of(SAMPLE_TICKS)
            && let Ok(Value::Table(table)) =
                self.tables.raw_get(self.ticks / SAMPLE_TICKS % LINKS_MAX + 1)
        {
            self.longest = self
                .longest
                .max(chain_length(&table, "__index"))
                .max(chain_length(&table, "__newindex"));
        }
        self.longest.saturating_sub(FREE_LINKS)
    }
}

/// Returns the length of the chain that starts at `table`. Returns 0 for a cycle or a chain longer than `LINKS_MAX`:
/// Lua raises an error on those, and catching an error is charged separately.
fn chain_length(table: &Table, metamethod: &str) -> usize {
    let parent =
        |child: &Table| child.metatable()?.raw_get::<Value>(metamethod).ok()?.as_table().cloned();
    let chain_length = std::iter::successors(parent(table), parent).take(LINKS_MAX + 1).count();
    if chain_length > LINKS_MAX { 0 } else { chain_length }
}
