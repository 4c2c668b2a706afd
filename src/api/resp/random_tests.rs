//! Checks that random commands produce well-formed writes. `tests/clients/exact` compares their replies with those of
//! Redis.

#[path = "../../../tests/common/random_commands.rs"]
pub(super) mod random_commands;

use super::command;
use super::parse::tests::first_request;
use super::reply::{Protocol, Replies};
use crate::protocol::command::context::Context;
use crate::protocol::command::operation::{Keys, Mode, Moment, Operation};
use crate::protocol::command::parse::Call;
use crate::protocol::command::task::{Step, Task};
use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::{Epoch, Lamport, Stamp};
use crate::protocol::model::time::WallTime;
use crate::protocol::store::Store;

/// A store that applies commands one at a time, as the replicated log would.
struct SequentialStore {
    store: Store,
    lamport: u64,
}

impl SequentialStore {
    /// Parses and applies one request at the wall time `now`, in milliseconds, and checks that it gets a complete
    /// reply.
    fn execute(&mut self, request: &[u8], now: u64) {
        let request = first_request(request);
        let arguments = request.arguments();
        let mut replies = Replies::new(Vec::new(), Protocol::Resp2);
        match command::find(arguments) {
            Err(refusal) => refusal.write(arguments, &mut replies),
            Ok(command) => {
                let call = Call { command, arguments };
                match call.step(WallTime(now), None).unwrap() {
                    Err(error) => replies.error(error.text(command.name)),
                    Ok(step) => {
                        // The `DENYOOM` flag must agree with the step, except for a command with invalid arguments,
                        // which writes nothing.
                        let has_invalid_arguments =
                            matches!(step, Step::Operation(Operation::Keys(Keys::Faulty { .. })));
                        let may_grow =
                            command.flags.has(command::Flags::DENYOOM) && !has_invalid_arguments;
                        assert_eq!(step.may_grow(), may_grow, "{step:?}");
                        self.apply(&Task::new(Context::default(), step), now, &mut replies);
                    }
                }
            }
        }
        assert!(replies.into_buffer().ends_with(b"\r\n"));
    }

    /// Executes a task after a round trip through the log's encoding, checks the cells that it writes, and merges them.
    fn apply(&mut self, task: &Task<'_>, now: u64, replies: &mut Replies) {
        let is_memory_full = false;
        let bytes = task.encode(is_memory_full);
        let task = Task::decode(&bytes).unwrap();
        let moment = Moment { wall: WallTime(now), seed: self.lamport };
        let executed = task.execute(&self.store, moment, Mode::Strong, Origin(1), is_memory_full);
        assert!(task.step.is_write() || executed.cells.is_empty(), "{task:?}");
        let first_seq = self.lamport + 1;
        self.lamport += executed.cells.len() as u64;
        let lamport = Lamport(self.lamport);
        let stamp = Stamp { epoch: Epoch(0), lamport, origin: Origin(1) };
        let mut cell_names: Vec<_> =
            executed.cells.iter().map(|cell| (cell.key.clone(), cell.field.clone())).collect();
        cell_names.sort();
        cell_names.dedup();
        assert_eq!(cell_names.len(), executed.cells.len(), "each cell once: {task:?}");
        for (seq, cell) in (first_seq..).zip(executed.cells) {
            self.store.merge(stamp, seq, cell);
            self.store.clear_displaced();
        }
        // Tombstones may be collected at any time, so collect them now and then: the checks must pass either way.
        if self.lamport.is_multiple_of(3) {
            self.store.collect_everything();
        }
        executed.answer.write(replies);
    }
}

#[test]
fn commands_write_each_cell_once_and_only_as_their_flags_say() {
    for seed in 0..40 {
        let mut store = SequentialStore { store: Store::new(1), lamport: 0 };
        for (.., arguments) in random_commands::commands(seed) {
            store.execute(&random_commands::request(&arguments.join(" ")), 1_800_000_000_000);
        }
    }
}
