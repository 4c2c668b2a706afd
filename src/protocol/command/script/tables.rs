//! Charges for the work that tables hide inside one instruction, from wire level 23. Both kinds are found by sampling.
//!
//! Lua rebuilds a table that has no unused slot, also when removals keep its size the same; `tables.lua` notices that.
//! And a lookup follows a chain of `__index` or `__newindex` tables.

use std::collections::VecDeque;
use std::rc::Rc;

use mlua::{Lua, Table, Value};

use super::budget::Budget;

/// The work per key of a rebuild that was noticed, which stands for several.
const REBUILD_WORK: u64 = 25;

/// Lua follows no longer chain.
const LINKS_MAX: usize = 100;

/// A chain this long costs nothing extra.
const FREE_LINKS: usize = 6;

/// The work of following one link.
const LINK_WORK: usize = 2;

/// The ticks between two samples of a chain.
const SAMPLE_TICKS: usize = 16;

/// The tables that last got a metatable. They are sampled later, as a script can change a metatable at any time.
#[derive(Default)]
pub(super) struct Inheritors {
    tables: VecDeque<Table>,
    ticks: usize,
    longest: usize,
}

/// Adds the functions that `tables.lua` reports with to `native`.
pub(super) fn register(lua: &Lua, native: &Table, budget: &Rc<Budget>) -> mlua::Result<()> {
    let own = Rc::clone(budget);
    let rebuilt =
        move |_: &Lua, table: Table| table.for_each(|_: bool, _: bool| own.charge(REBUILD_WORK));
    native.set("rebuilt", lua.create_function(rebuilt)?)?;
    let own = Rc::clone(budget);
    let note = move |_: &Lua, table: Table| {
        let tables = &mut own.inheritors.borrow_mut().tables;
        tables.truncate(LINKS_MAX);
        tables.push_front(table);
        Ok(())
    };
    native.set("note_inheritor", lua.create_function(note)?)
}

impl Inheritors {
    /// Returns the work that each instruction of this tick may have hidden.
    pub(super) fn tick(&mut self) -> usize {
        self.ticks += 1;
        if self.ticks.is_multiple_of(SAMPLE_TICKS) && !self.tables.is_empty() {
            let table = &self.tables[self.ticks / SAMPLE_TICKS % self.tables.len()];
            for event in ["__index", "__newindex"] {
                let parent =
                    |it: &Table| it.metatable()?.raw_get::<Value>(event).ok()?.as_table().cloned();
                let mut chain = std::iter::successors(parent(table), parent);
                let links = chain.by_ref().take(LINKS_MAX).count();
                // Following a cycle raises an error, which has its own charge.
                if chain.next().is_none() {
                    self.longest = self.longest.max(links);
                }
            }
        }
        LINK_WORK * self.longest.saturating_sub(FREE_LINKS)
    }
}
