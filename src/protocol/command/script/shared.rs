//! Deduplicates script code within a log entry, so that several calls of one script carry its code once. A call inside
//! a transaction always carries its own code.
//!
//! The proposer calls `omit` for each task of the entry, which leaves later calls of a script with empty code. A
//! replica calls `restore` for each task, which gives such a call the code of the last earlier call with the same SHA-1
//! digest.

use std::collections::BTreeMap;

use crate::protocol::command::operation::Argument;
use crate::protocol::command::task::{Step, Task};

/// The code of the scripts seen so far in one log entry, by SHA-1 digest.
#[derive(Default)]
pub(crate) struct SharedCode<'a>(BTreeMap<&'a str, Argument<'a>>);

impl<'a> SharedCode<'a> {
    /// Re-encodes the entry's next task without its script code. Returns `None` unless an earlier task carries the same
    /// code.
    pub(crate) fn omit(&mut self, encoded: &'a [u8]) -> Option<Vec<u8>> {
        // A plain operation is encoded without the task's leading tag byte. It is never a script, so skip decoding it.
        if !Task::is_tagged(encoded) {
            return None;
        }
        let mut task = Task::decode(encoded).ok()?;
        let Step::Script(invocation) = &mut task.step else { return None };
        let code = std::mem::replace(&mut invocation.code, Argument(&[]));
        let is_repeated = self.0.insert(invocation.sha, code) == Some(code);
        // `is_full` says whether the node that accepted the script was out of memory. Keep it as it was encoded.
        is_repeated.then(|| task.encode(task.context.is_full))
    }

    /// Restores the omitted code of the entry's next decoded task. Returns false if no earlier task carries that code.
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
