//! Deliberate bugs in simulated nodes, which show that the checkers can fail.

/// A bug that every node of a run has; see [`Scenario::run_with_defect`](super::partitioned::Scenario::run_with_defect).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Defect {
    /// With `--durability always`, a write is acknowledged before it is synced.
    AcknowledgesUnsynced,
    /// A replica confirms a copy before it is synced.
    ConfirmsUnsynced,
    /// A replica now and then executes a routed batch of tasks twice.
    RepeatsBatches,
    /// A pipeline is executed backwards.
    ReversesPipelines,
    /// A replica executes a routed batch at once, although it lacks writes that the batch's sender has routed to
    /// another replica before.
    IgnoresEarlierWrites,
    /// In strong mode a read is answered without asking the voters.
    ReadsLocally,
    /// A read that fails is answered with nil.
    AnswersNilForErrors,
    /// For some keys, `DEL` replies as usual but does not delete the key.
    SkipsDeletes,
    /// Orphans are dismissed without an operator.
    DiscardsOrphans,
    /// A replica is not deleted after its hand-over.
    KeepsReplicas,
    /// An operator's changes to the placement table are dropped.
    DropsEdits,
    /// A replica does not report that it has yet to become a voter.
    HidesVoters,
    /// The status does not show that two other nodes have no link.
    HidesLinks,
    /// A script's `SET` goes to another key.
    MisdirectsScripts,
    /// A transaction's `SET` goes to another key.
    MisdirectsTransactions,
    /// An append drops a stream's older entries.
    TrimsStreams,
}
