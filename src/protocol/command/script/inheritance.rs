//! Charges for chains of `__index` and `__newindex` tables, which Lua follows inside one instruction. From wire level 23.
//!
//! A script can change a metatable at any time, so the tables that last got one are sampled while it runs.

use mlua::{Table, Value};

/// Lua follows no longer chain. `tables.lua` remembers as many tables.
const LINKS_MAX: usize = 100;

/// A chain this long costs nothing extra.
const FREE_LINKS: usize = 10;

/// The ticks between two samples.
const SAMPLE_TICKS: usize = 4;

/// The longest chain that one run has made.
pub(super) struct Inheritance {
    /// `sampled` of `tables.lua`.
    tables: Table,
    ticks: usize,
    longest: usize,
}

impl Inheritance {
    pub(super) fn new(tables: Table) -> Self {
        Self { tables, ticks: 0, longest: 0 }
    }

    /// Returns the work that each instruction of this tick may have hidden.
    pub(super) fn tick(&mut self) -> usize {
        self.ticks += 1;
        if self.ticks.is_multiple_of(SAMPLE_TICKS)
            && let Ok(Value::Table(table)) =
                self.tables.raw_get(self.ticks / SAMPLE_TICKS % LINKS_MAX + 1)
        {
            self.longest =
                self.longest.max(links(&table, "__index")).max(links(&table, "__newindex"));
        }
        self.longest.saturating_sub(FREE_LINKS)
    }
}

/// 0 for a cycle: following one raises an error, which has its own charge.
fn links(table: &Table, event: &str) -> usize {
    let parent = |it: &Table| it.metatable()?.raw_get::<Value>(event).ok()?.as_table().cloned();
    let links = std::iter::successors(parent(table), parent).take(LINKS_MAX + 1).count();
    if links > LINKS_MAX { 0 } else { links }
}
