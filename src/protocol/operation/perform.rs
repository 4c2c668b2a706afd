//! A node's own clients: their operations become writes of that node.

use super::{Answer, End, Executed, Mode, Moment, Operation, Word, execute, push_elements};
use crate::protocol::boundary::{Output, Reply};
use crate::protocol::shard::Shard;
use crate::protocol::time::Time;

impl Shard {
    /// Executes a client's operation and writes what comes of it.
    pub(in crate::protocol) fn operate(
        &mut self,
        now: Time,
        operation: &Operation<'_>,
        moment: Moment,
        output: &mut Output,
    ) -> Reply {
        let origin = self.config.origin;
        let moment = Moment { wall: self.judged_at(moment.wall), ..moment };
        let Executed { cells, answer, .. } =
            execute(&self.store, operation, moment, Mode::Eventual, origin.into());
        let reply = match operation.may_grow() {
            true => self.write(now, cells, 0, output),
            false => self.write_though_full(now, cells, 0, output),
        };
        answered(reply, answer)
    }

    /// Pushes elements to a list that were asked for one by one; see
    /// [`Request::Push`](crate::protocol::boundary::Request::Push).
    pub(in crate::protocol) fn push_elements(
        &mut self,
        now: Time,
        (key, elements, end): (Word<'_>, &[Word<'_>], End),
        moment: Moment,
        output: &mut Output,
    ) -> Reply {
        let moment = Moment { wall: self.judged_at(moment.wall), ..moment };
        let push = (key, elements, end);
        let executed = push_elements(&self.store, push, moment, self.config.origin);
        let Some(Executed { cells, answer, .. }) = executed else { return Reply::Nothing };
        answered(self.write_apart(now, cells, output), answer)
    }
}

/// What a client is told of an operation whose cells were written, or refused.
fn answered(reply: Reply, answer: Answer) -> Reply {
    match reply {
        Reply::Written { stamp, dot, .. } => {
            Reply::Operated { answer, written: Some((stamp, dot)) }
        }
        Reply::Nothing => Reply::Operated { answer, written: None },
        refused => refused,
    }
}
