//! Fault triggers (`Turn`s): acts that run when a switch to strong mode reaches a given step.
//!
//! An *act* is a fault or a command in a run's plan. Acts have fixed times and nodes, but the time and the participants
//! of a switch's step are not known in advance. A trigger's acts therefore use delays, and node numbers relative to one
//! participant. For example, a trigger can crash the switch's driver 1 ms after the second member is fenced. The acts
//! are added to the plan when the trigger fires.

use std::time::Duration;

use super::plan::{Act, ClientRequest};
use super::world::World;
use crate::protocol::shard::Shard;
use crate::protocol::strong::StrongMessage;

pub use super::plan::Turn;

pub use super::plan::{Step, Whom};

impl World {
    /// Counts an arriving message of strong mode for the triggers that wait for its step. Fires and removes those that
    /// have reached their count.
    pub(super) fn fire_triggers(&mut self, from: usize, to: usize, message: &StrongMessage) {
        if self.plan.turns.is_empty() {
            return;
        }
        let Some((step, driver_sends)) = Step::of(message) else { return };
        let (driver, member) = if driver_sends { (from, to) } else { (to, from) };
        let mut triggers = std::mem::take(&mut self.plan.turns);
        triggers.retain_mut(|trigger| {
            if trigger.step != step {
                return true;
            }
            trigger.count -= 1;
            if trigger.count > 0 {
                return true;
            }
            let node_zero = match trigger.whom {
                Whom::Driver => driver,
                Whom::Member => member,
                Whom::Primary => {
                    let status = self.shard(driver).map(Shard::strong_status);
                    let primary = status.and_then(|status| status.primary);
                    primary.map_or(driver, |id| self.node(id))
                }
            };
            self.schedule_triggered(node_zero, std::mem::take(&mut trigger.acts));
            false
        });
        self.plan.turns = triggers;
    }

    /// Adds a trigger's acts to the plan, with `node_zero` in the place of node 0. Adds none unless all of them run
    /// before the faults end, so that no fault is left without its repair.
    fn schedule_triggered(&mut self, node_zero: usize, acts: Vec<(Duration, Act)>) {
        let longest_delay = acts.iter().map(|(after, _)| *after).max().unwrap_or_default();
        if self.now + longest_delay < self.faults_end() {
            for (after, act) in acts {
                self.add_act(self.now + after, act.rotated(node_zero, self.plan.nodes));
            }
        }
    }
}

impl Act {
    /// Rotates the act's node numbers, so that node 0 becomes `node_zero`.
    fn rotated(mut self, node_zero: usize, nodes: usize) -> Self {
        let rotate = |node: &mut usize| *node = (*node + node_zero) % nodes;
        match &mut self {
            Self::Ask { node, requests } => {
                rotate(node);
                for request in requests {
                    match request {
                        ClientRequest::Ask(peer) => rotate(peer),
                        ClientRequest::Switch { without, .. } => {
                            without.iter_mut().for_each(rotate)
                        }
                        _ => {}
                    }
                }
            }
            Self::Cut { from, to, .. } => from.iter_mut().chain(to).for_each(rotate),
            Self::Retire { node, member } => {
                rotate(node);
                rotate(member);
            }
            Self::Pause(node)
            | Self::Resume(node)
            | Self::Crash(node)
            | Self::End(node)
            | Self::Restart(node)
            | Self::SlowDisk(node)
            | Self::Copy(node)
            | Self::BringBack(node)
            | Self::Wipe(node)
            | Self::Leave(node)
            | Self::FinishLeave(node)
            | Self::Resync(node)
            | Self::Tell { node, .. } => rotate(node),
            Self::Heal | Self::FaultsEnd => {}
        }
        self
    }
}
