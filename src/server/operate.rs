//! Operations of clients, and the moment at which they are executed: all that a shard does not own.

use std::sync::Arc;
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use super::entered::Entered;
use super::node::Node;
use super::partition::{Sender, Writes};
use crate::protocol::boundary::{Reply, Request, Token};
use crate::protocol::command::task::Task;
use crate::protocol::operation::{
    self, Answer, End, Expiry, Keys, Mode, Moment, Operation, Refused, Text, When, Word,
};
use crate::protocol::stamp::{Dot, Stamp};
use crate::protocol::store::Reader;
use crate::protocol::store::prefetch::Glimpse;
use crate::protocol::strong::{Posture, Refusal};
use crate::protocol::time::WallTime;

/// How often a read is tried past the shard while writes of several cells are merged.
const READ_ATTEMPTS: usize = 8;

/// Why a write was not done; the text says so where it may have been.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WriteError {
    /// The store does not do it.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The cluster does not do it now, or it is not known whether it did.
    #[error(transparent)]
    Unanswered(#[from] Refusal),
    /// The node cannot make anything durable now, or reaches no replica of the key's shard; the text says why.
    #[error("writes are refused, reads continue: {0}")]
    Unwritable(String),
    /// The node has used up its sequence numbers, and writes no more.
    #[error("this node has used up its sequence numbers and refuses writes")]
    Exhausted,
}

/// Why [`Node::perform`] failed. Its text is the error that Redis clients get.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PerformError {
    #[error(transparent)]
    Refused(WriteError),
    /// An error of a partitioned cluster, such as `CLUSTERDOWN` or `CROSSSLOT`.
    #[error("{0}")]
    Routing(String),
}

impl Node {
    /// Reads at one instant, so that nobody sees part of a write: past the shard, or within it if writes of several
    /// cells come in between again and again. `read` may be called more than once.
    ///
    /// **The read is local and may be stale, even in strong mode.** See [`Node::get`].
    #[inline]
    pub fn read<T>(&self, mut read: impl FnMut(&Reader) -> T) -> T {
        let reader = &self.replica().reader;
        for _ in 0..READ_ATTEMPTS {
            if let Some(found) = reader.undivided(&mut read) {
                return found;
            }
            // Whoever merges may need this processor.
            thread::yield_now();
        }
        let _inside = self.replica().inside();
        read(reader)
    }

    /// Loads what these requests will read into the processor's cache.
    #[inline]
    pub(crate) fn prefetch(&self, group: &[Glimpse<'_>]) {
        self.replica().reader.prefetch(group);
    }

    /// The string at `key` in this node's memory.
    ///
    /// **The result may be stale, even in strong mode**, and keys may be missing while the node loads.
    /// A partitioned node finds only the keys of its own replicas.
    /// [`Client::get`](crate::Client::get) follows the cluster's mode.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<Vec<u8>> {
        let (key, now) = (key.as_ref(), self.wall());
        let read = |node: &Self| {
            node.read(|reader| reader.string(key, now, |value| value.map(<[u8]>::to_vec)))
        };
        match self.partition().and(self.layout()) {
            Some(layout) => read(&self.at_shard(layout.shard_of(key))?),
            None => read(self),
        }
    }

    /// Sets the string at `key`, in either mode, as [`Node::execute`] does; answers the name of the write, for
    /// [`Node::wait`].
    ///
    /// # Errors
    ///
    /// [`WriteError`], if it was not done or may not have been.
    pub async fn set(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Option<Dot>, WriteError> {
        let (key, value) = (Word(key.as_ref()), Word(value.as_ref()));
        let (expiry, when) = (Expiry::None, When::Always);
        self.write(&Operation::Text(Text::Set { key, value, expiry, when, get: false })).await
    }

    /// Deletes `key`, in either mode; answers the name of the write, `None` if there was nothing to delete.
    ///
    /// # Errors
    ///
    /// [`WriteError`], if it was not done or may not have been.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Option<Dot>, WriteError> {
        self.write(&Operation::Keys(Keys::Delete(vec![Word(key.as_ref())]))).await
    }

    async fn write(&self, operation: &Operation<'_>) -> Result<Option<Dot>, WriteError> {
        match self.perform(operation).await {
            Ok((_, written)) => Ok(written.map(|(_, dot)| dot)),
            Err(PerformError::Refused(error)) => Err(error),
            Err(PerformError::Routing(text)) => Err(WriteError::Unwritable(text)),
        }
    }

    /// Like [`Node::execute`], with every refusal as an error. Returns the answer and what was written.
    pub(crate) async fn perform(
        &self,
        operation: &Operation<'_>,
    ) -> Result<(Answer, Option<(Stamp, Dot)>), PerformError> {
        self.perform_for(None, operation).await
    }

    /// Like [`Node::perform`]. A partitioned node notes what was written in `writes`.
    pub(crate) async fn perform_for(
        &self,
        writes: Option<&Arc<Writes>>,
        operation: &Operation<'_>,
    ) -> Result<(Answer, Option<(Stamp, Dot)>), PerformError> {
        let result = match self.execute_for(writes, operation).await {
            Reply::Operated { answer: Answer::Misread(text), written: None } => {
                return Err(PerformError::Routing(String::from_utf8_lossy(&text).into_owned()));
            }
            // It wrote, but its reply was too long to forward.
            Reply::Operated { answer: Answer::Misread(_), .. } => Err(Refusal::Unknown.into()),
            Reply::Operated { answer: Answer::Refused(why), .. } => Err(why.into()),
            Reply::Operated { answer, written, .. } => Ok((answer, written)),
            Reply::Refused(why) => Err(why.into()),
            Reply::Reserved => Err(Refused::Reserved.into()),
            Reply::TooLarge => Err(Refused::TooLong.into()),
            Reply::OutOfMemory => Err(Refusal::OutOfMemory.into()),
            Reply::Unwritable => {
                Err(WriteError::Unwritable(self.refuses_writes().unwrap_or_default()))
            }
            _ => Err(WriteError::Exhausted),
        };
        result.map_err(PerformError::Refused)
    }

    /// The time as people count it, by which deadlines are judged.
    pub fn wall(&self) -> WallTime {
        wall()
    }

    /// The present moment, for an operation.
    pub fn moment(&self) -> Moment {
        Moment { wall: self.wall(), dice: self.dice() }
    }

    /// A random number, for an operation.
    pub fn dice(&self) -> u64 {
        fastrand::u64(..)
    }

    /// How writes are ordered.
    ///
    /// A partitioned cluster counts as strong from the start of a switch to strong mode until all shards
    /// have left it again.
    pub fn mode(&self) -> Mode {
        if let Some(partition) = self.partition() {
            return partition.mode();
        }
        match self.is_direct() {
            true => Mode::Eventual,
            false => Mode::Strong,
        }
    }

    /// Whether requests are answered at once, by this node alone: in eventual mode, unless a switch is
    /// under way.
    pub fn is_direct(&self) -> bool {
        self.replica().has_posture(Posture::Direct)
    }

    /// Executes an operation in either mode.
    ///
    /// In strong mode the answer is that of the replicated log: what it wrote is durable at a majority
    /// of the voters, and what it read is not older than anything acknowledged before. A
    /// [`Reply::Refused`] says whether it may have happened.
    ///
    /// A partitioned node sends it to the shards of its keys. If that fails, the answer is an
    /// [`Answer::Misread`] with the error that Redis clients get.
    pub async fn execute(&self, operation: &Operation<'_>) -> Reply {
        self.execute_for(None, operation).await
    }

    /// Like [`Node::execute`]. A partitioned node notes what was written in `writes`.
    pub(crate) async fn execute_for(
        &self,
        writes: Option<&Arc<Writes>>,
        operation: &Operation<'_>,
    ) -> Reply {
        self.submit(Sender { id: 0, writes, accepts_stale: false }, &operation.clone().into()).await
    }

    /// Executes a task in either mode.
    pub(crate) async fn submit(&self, sender: Sender<'_>, task: &Task<'_>) -> Reply {
        if let Some(mut requests) = self.requests() {
            let submit = move |token| {
                let reply = requests.add(sender, token, task);
                requests.submit();
                reply
            };
            return self.await_reply(submit).await;
        }
        let moment = self.moment();
        self.inquire(|entered, token| entered.submit(token, task, moment, false)).await
    }
}

/// The time as people count it.
pub(super) fn wall() -> WallTime {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

impl Entered<'_> {
    /// Asks for an operation, whose answer goes to whoever waits for the token, unless it is there at
    /// once.
    pub fn operate_later(
        &mut self,
        token: Token,
        operation: &Operation<'_>,
        moment: Moment,
    ) -> Option<Reply> {
        if operation.is_write() && !self.takes_writes() {
            return Some(Reply::Unwritable);
        }
        self.begin(token, Request::Operate { operation, moment })
    }

    /// The same for one that only reads, behind all that was asked for since the shard was entered.
    pub fn operate_in_order(
        &mut self,
        token: Token,
        operation: &Operation<'_>,
        moment: Moment,
    ) -> Option<Reply> {
        self.begin(token, Request::OperateInOrder { operation, moment })
    }

    /// Answers an operation that only reads by what is here, however old that is.
    pub fn look(&self, operation: &Operation<'_>, moment: Moment) -> Answer {
        operation::look(self.shard().store(), operation, moment)
    }

    /// Pushes elements to a list that were asked for one by one; see [`Request::Push`].
    pub fn push(
        &mut self,
        key: Word<'_>,
        elements: &[Word<'_>],
        end: End,
        moment: Moment,
    ) -> Reply {
        self.request(Request::Push { key, elements, end, moment })
    }

    /// Executes a client's operation.
    pub fn operate(&mut self, operation: &Operation<'_>, moment: Moment) -> Reply {
        self.request(Request::Operate { operation, moment })
    }
}
