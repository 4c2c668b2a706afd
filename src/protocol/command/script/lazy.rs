//! Lazy lists: array replies to a script, whose strings are created in Lua only when the script reads them.
//!
//! Lua compares each new string with all existing ones whose hashes [collide](super::chains). Converting a reply with
//! 30,000 such strings at once takes 450 million comparisons, which exceeds a script's budget. But a script that
//! iterates over the list needs only one string at a time. So the script gets an empty table, whose metatable fetches
//! each element on access. The sandbox's Lua code in `exact.lua` makes that table look like an ordinary list. An
//! operation that needs the real table *materializes* it first, by filling in all elements.
//!
//! The [meter](super::meter) first runs a script with only an estimate of its work. If that estimate grows too large,
//! as it does with many collisions, the script restarts in an *exact pass*, which charges each operand. Only that pass
//! uses lazy lists.
//!
//! *Work* is what the budget counts. Its unit is about one Lua instruction.

use std::cell::RefCell;
use std::rc::Rc;

use mlua::{Lua, Table, Value};

use super::budget::{Budget, MEMORY_BYTES_MAX};
use super::chains::Strings;
use super::convert;
use crate::protocol::command::operation::Answer;

/// A list is lazy if the collisions among its strings would cost more work than this.
const COLLISION_WORK_MAX: u64 = 100_000;

/// A shorter list is never lazy, so it is not examined for collisions.
const ELEMENTS_MIN: usize = 256;

/// The maximum number of lazy lists that a script has at once. Each uses one of the few thousand references to Lua
/// values that mlua allows.
const LISTS_MAX: usize = 256;

/// The work of examining one element for collisions, and of fetching one.
const ELEMENT_WORK: u64 = 20;

/// The name of the lazy lists' metatable in Lua's registry.
const METATABLE: &str = "lazy";

/// The lists that are not materialized yet.
#[derive(Default)]
pub(super) struct LazyLists(RefCell<Vec<LazyList>>);

struct LazyList {
    table: Table,
    elements: Rc<[Answer]>,
    bytes: usize,
}

impl LazyLists {
    /// Returns the elements of `table`, if it is lazy.
    pub(super) fn elements(&self, table: &Table) -> Option<Rc<[Answer]>> {
        self.0
            .borrow()
            .iter()
            .find(|list| list.table == *table)
            .map(|list| Rc::clone(&list.elements))
    }
}

/// Returns a lazy list of `elements`, if their hashes collide too much. Returns `None` if an ordinary table must be
/// used instead, also when the lazy lists have reached their limit in number or in bytes.
pub(super) fn try_create(
    lua: &Lua,
    budget: &Budget,
    elements: &[Answer],
) -> mlua::Result<Option<Table>> {
    let is_scalar =
        |element: &Answer| matches!(element, Answer::Bulk(_) | Answer::Nil | Answer::Double(_));
    if !budget.is_exact() || elements.len() < ELEMENTS_MIN || !elements.iter().all(is_scalar) {
        return Ok(None);
    }
    budget.charge(ELEMENT_WORK * elements.len() as u64)?;
    let (mut strings, mut work) = (Strings::default(), 0);
    let collides_too_much = elements.iter().any(|element| {
        if let Answer::Bulk(bytes) = element {
            let insertion = strings.add(bytes);
            if insertion.is_new {
                work += insertion.work;
            }
        }
        work > COLLISION_WORK_MAX
    });
    let (mut lists, bytes) = (budget.lazy.0.borrow_mut(), elements.iter().map(Answer::bytes).sum());
    let lazy_bytes: usize = lists.iter().map(|list| list.bytes).sum();
    if !collides_too_much || lists.len() == LISTS_MAX || lazy_bytes + bytes > MEMORY_BYTES_MAX {
        return Ok(None);
    }
    let table = lua.create_table()?;
    table.set_metatable(Some(lua.named_registry_value(METATABLE)?))?;
    lists.push(LazyList { table: table.clone(), elements: elements.into(), bytes });
    Ok(Some(table))
}

/// Materializes `table` as an ordinary table, if it is lazy.
pub(super) fn materialize(lua: &Lua, budget: &Budget, table: &Table) -> mlua::Result<()> {
    let Some(elements) = budget.lazy.elements(table) else { return Ok(()) };
    budget.lazy.0.borrow_mut().retain(|list| list.table != *table);
    table.set_metatable(None)?;
    (1..).zip(&*elements).try_for_each(|(index, element)| {
        table.raw_set(index, create_element(lua, budget, element)?)
    })
}

/// Adds to `native`, the table of Rust functions for the sandbox, what `exact.lua` needs: the metatable of lazy lists
/// (`lazy`), their length (`count`) and `materialize` (`fill`).
pub(super) fn register(lua: &Lua, native: &Table, budget: &Rc<Budget>) -> mlua::Result<()> {
    let (metatable, shared_budget) = (lua.create_table()?, Rc::clone(budget));
    let fetch_element = move |lua: &Lua, (table, key): (Table, Value)| {
        let elements = shared_budget.lazy.elements(&table).unwrap_or_default();
        let index = key.as_usize().and_then(|lua_index| lua_index.checked_sub(1));
        shared_budget.charge(ELEMENT_WORK)?;
        index
            .and_then(|index| elements.get(index))
            .map_or(Ok(Value::Nil), |element| create_element(lua, &shared_budget, element))
    };
    metatable.set("__index", lua.create_function(fetch_element)?)?;
    lua.set_named_registry_value(METATABLE, &metatable)?;
    native.set("lazy", metatable)?;
    let shared_budget = Rc::clone(budget);
    let count = move |_: &Lua, table: Table| {
        Ok(shared_budget.lazy.elements(&table).map(|elements| elements.len()))
    };
    native.set("count", lua.create_function(count)?)?;
    let shared_budget = Rc::clone(budget);
    native.set(
        "fill",
        lua.create_function(move |lua, table: Table| materialize(lua, &shared_budget, &table))?,
    )
}

fn create_element(lua: &Lua, budget: &Budget, element: &Answer) -> mlua::Result<Value> {
    budget.charge_reply(element)?;
    let is_resp3 = false;
    convert::to_lua(lua, element, is_resp3)
}
