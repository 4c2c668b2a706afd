//! The code of a script stands once in a log entry, however many of the entry's calls run it.
//!
//! A call with empty code means that of the last call before it with the same digest.

use std::collections::BTreeMap;

use crate::protocol::command::operation::Argument;
use crate::protocol::command::task::{Step, Task};

/// The scripts that the calls of one entry have carried so far.
#[derive(Default)]
pub(crate) struct SharedCode<'a>(BTreeMap<&'a str, Argument<'a>>);

impl<'a> SharedCode<'a> {
    /// The next encoded call without its code, if an earlier one carries that.
    pub(crate) fn omit(&mut self, encoded: &'a [u8]) -> Option<Vec<u8>> {
        if !Task::is_tagged(encoded) {
            return None;
        }
        let mut task = Task::decode(encoded).ok()?;
        let Step::Script(invocation) = &mut task.step else { return None };
        let code = std::mem::replace(&mut invocation.code, Argument(&[]));
        (self.0.insert(invocation.sha, code) == Some(code))
            .then(|| task.encode(task.context.is_full))
    }

    /// Gives the next decoded call its code back. False if no earlier one carries it.
    pub(crate) fn restore(&mut self, task: &mut Task<'a>) -> bool {
        let Step::Script(invocation) = &mut task.step else { return true };
        let known = self.0.entry(invocation.sha).or_insert(invocation.code);
        if invocation.code.is_empty() {
            invocation.code = *known;
        }
        *known = invocation.code;
        !invocation.code.is_empty()
    }
}
