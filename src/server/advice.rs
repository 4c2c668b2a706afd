//! What somebody should know or do about strong mode, in sentences: pages, commands and the log say the same.

use super::mode::called;
use super::node::Node;
use crate::protocol::operation::Mode;
use crate::protocol::shard::Shard;

/// What a node that waits for the first voters adds to their names.
pub(super) const TO_BEGIN: &str = " to begin strong mode; to begin with fewer pass a lower `--voters`, or cancel with `quorumor mode eventual`";

/// Those for whom something waits, in words: so many that are not known yet, and these.
pub(super) fn awaited(missing: usize, names: impl Iterator<Item = String>) -> String {
    let more = match missing {
        0 => None,
        1 => Some("one more member".to_owned()),
        _ => Some(format!("{missing} more members")),
    };
    more.into_iter().chain(names).collect::<Vec<_>>().join(", ")
}

/// For whom a switch of the mode or the beginning of strong mode waits, and what to do.
pub(super) fn waits(shard: &Shard) -> Option<String> {
    let status = shard.strong_status();
    let names = status.waiting_for.iter().map(|node| called(shard, *node));
    let who = awaited(status.missing_to_start, names);
    let retire = match status.waiting_for.is_empty() {
        true => "",
        false => "; `quorumor retire` removes a lost member",
    };
    let begins = match status.is_awaited && status.waiting_for.is_empty() {
        true => TO_BEGIN,
        false => "",
    };
    let switch = (!who.is_empty()).then(|| format!("{who}{begins}{retire}"));
    if status.switching { switch } else { shard.flag_waits_for().or(switch) }
}

/// What somebody should know who relies on the voters.
pub(super) fn warning(shard: &Shard) -> Option<String> {
    if shard.is_superseded() {
        return shard.generation_warning();
    }
    let warnings = [voters_warning(shard), shard.generation_warning()];
    warnings.into_iter().flatten().reduce(|first, second| format!("{first}. Also, {second}"))
}

fn voters_warning(shard: &Shard) -> Option<String> {
    if let Some(node) = shard.recovery_coordinator() {
        return Some(format!(
            "{} is merging the survivors' data; if that node is lost, run `quorumor recover` again",
            called(shard, node)
        ));
    }
    let gone: Vec<_> = shard.votes_of_gone().iter().map(|node| called(shard, *node)).collect();
    let is_strong = shard.mode() == Mode::Strong;
    if !gone.is_empty() {
        let what = if is_strong { "no client is served" } else { "the mode cannot be switched" };
        return Some(format!(
            "{what}, as too few voters are up to remove {} as a voter: start those that are down, \
             or, if they are lost, continue with the survivors by running `quorumor recover`",
            gone.join(", ")
        ));
    }
    let status = shard.strong_status();
    let needs_quorum = (is_strong || status.switching) && !status.voters.is_empty();
    if needs_quorum && !shard.has_working_majority() {
        return Some(
            "no quorum: start the voters that are down. If they or their data are lost for good, \
             `quorumor recover` continues with the survivors"
                .to_owned(),
        );
    }
    (is_strong && shard.has_two_voters()).then(|| {
        "two voters tolerate no failure: start a third member, or run `quorumor mode strong \
         --voters 1` so that the non-voter may fail"
            .to_owned()
    })
}

impl Node {
    /// What somebody should know who takes members out, or relies on those that vote in strong mode.
    pub fn warning(&self) -> Option<String> {
        match self.partition() {
            Some(_) => self.shards_warning(),
            None => warning(self.enter().shard()),
        }
    }

    /// Whether strong mode answers nobody, as too few voters are up to take away the vote of a member that has gone
    /// for good.
    pub fn needs_who_is_gone(&self) -> bool {
        self.serving_here().iter().chain([self]).any(|replica| {
            let entered = replica.enter();
            let shard = entered.shard();
            shard.mode() == Mode::Strong && !shard.votes_of_gone().is_empty()
        })
    }

    /// For whom the beginning of strong mode waits, and what to do, if this node answers no client until then.
    /// In a partitioned cluster: what it waits for before it forms.
    pub fn waits_to_begin(&self) -> Option<String> {
        if self.partition().is_some() {
            return self.waits_to_form();
        }
        let entered = self.enter();
        let shard = entered.shard();
        shard.awaits_strong().then(|| waits(shard)).flatten()
    }
}
