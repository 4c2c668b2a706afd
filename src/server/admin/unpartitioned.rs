//! The procedures of a cluster without `--shards`, which concern the home replica alone.

use super::backup::RestoreError;
use super::backup::write::write;
use crate::protocol::cluster::readiness::Readiness;
use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::restore::{BackedUp, Restored};
use crate::protocol::model::replica_state::Wait;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::members::{LeaveError, Members};
use super::mode::{StrongStatus, SwitchReport};
use super::partitioned::counts::ShardCounts;
use super::recover::{self, RecoverError, RecoverOptions, RecoveryReport};
use super::{Admin, ProcedureFuture, Procedures, drain};
use crate::protocol::strong::SwitchOrder;
use crate::server::replica::advice;
use crate::server::replica::list::Replicas;
use crate::server::replica::queries::Agreement;

/// Administers a node whose home replica holds all keys.
pub(crate) struct SingleShard {
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) members: Members,
}

impl Procedures for SingleShard {
    fn mode_status(&self) -> StrongStatus {
        StrongStatus::of(self.replicas.home.lock().shard())
    }

    fn warning(&self) -> Option<String> {
        advice::warning(self.replicas.home.lock().shard())
    }

    fn waits_to_begin(&self) -> Option<String> {
        let guard = self.replicas.home.lock();
        let shard = guard.shard();
        let strong_start = shard.awaits_strong().then(|| advice::waits(shard)).flatten();
        strong_start.or_else(|| shard.pending_referral().map(|_| Wait::FirstPeer.to_string()))
    }

    fn shard_counts(&self) -> ShardCounts {
        ShardCounts { total: 1, held: 1, ..ShardCounts::default() }
    }

    fn check_startup<'a>(&'a self, admin: &'a Admin) -> ProcedureFuture<'a, Readiness> {
        Box::pin(std::future::ready(super::ready::check_unpartitioned_startup(admin)))
    }

    fn agreement(&self, deadline: Instant) -> ProcedureFuture<'_, Agreement> {
        Box::pin(self.replicas.home.agreement(deadline))
    }

    fn switch<'a>(&'a self, order: &'a SwitchOrder) -> ProcedureFuture<'a, SwitchReport> {
        Box::pin(async move {
            let outcome = self.replicas.home.switch(order).await;
            let report = SwitchReport::of(&self.members, order.to, outcome);
            match order.to {
                Mode::Strong => {
                    report.with_voters(self.replicas.home.lock().shard(), &order.without)
                }
                Mode::Eventual => report,
            }
        })
    }

    fn leave(&self, within: Duration) -> ProcedureFuture<'_, Result<(), LeaveError>> {
        Box::pin(self.members.leave(within))
    }

    fn drain(&self, deadline: Instant) -> ProcedureFuture<'_, ()> {
        Box::pin(async move {
            let handover = drain::drain_home(&self.members, deadline).await;
            let home = &self.members.home;
            drain::log_unconfirmed(home, &[(Arc::clone(home), handover)]);
        })
    }

    fn restore<'a>(
        &'a self,
        _: &'a Arc<Admin>,
        cells: Vec<BackedUp>,
        counts: &'a mut Restored,
    ) -> ProcedureFuture<'a, Result<(), RestoreError>> {
        Box::pin(async { write(&self.replicas.home, &mut cells.into(), counts).await })
    }

    fn recover(
        &self,
        options: RecoverOptions,
    ) -> ProcedureFuture<'_, Result<RecoveryReport, RecoverError>> {
        Box::pin(recover::recover_single_shard(&self.replicas, options))
    }
}
