//! Computes a node's diagnosis, logs it when it changes, and puts it into clients' errors.
//!
//! The diagnosis is a sentence that says whether the node serves, and if not, why and what to do. `protocol::diagnosis`
//! phrases it.

use std::sync::Weak;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::Admin;
use crate::net::{lacks_guard, stalled_for, tick};
use crate::protocol::diagnosis::{Diagnoser, Diagnosis, Service};
use crate::protocol::model::replica_state::{ServiceState, Wait};
use crate::protocol::wire::outcome::{Failure, Outcome, Refusal};
use crate::server::host::wall;

/// How often the diagnosis is computed, and so about the maximum age of a diagnosis in an error.
const INTERVAL: Duration = Duration::from_secs(1);

/// The diagnosis in `/status`.
#[derive(Serialize)]
pub(crate) struct DiagnosisStatus {
    service: Service,
    /// `situation` and `advice` together.
    text: String,
    situation: String,
    advice: String,
}

impl From<Diagnosis> for DiagnosisStatus {
    fn from(diagnosis: Diagnosis) -> Self {
        let (text, Diagnosis { service, situation, advice, .. }) =
            (diagnosis.to_string(), diagnosis);
        Self { service, text, situation, advice }
    }
}

/// Computes the current diagnosis. Takes the locks of the replicas, one at a time.
///
/// Also updates the text that `explain` puts into errors: the diagnosis if an operator has to act, and otherwise none.
/// While the network thread is stalled, that text is left as it was.
pub(crate) fn of(admin: &Admin) -> Diagnosis {
    // If the network thread is stalled, any other problem is likely to be a consequence of that.
    if let Some(time) = stalled_for() {
        return Diagnosis::stalled(time);
    }
    let (home, overview) = (&admin.replicas.home, admin.procedures.overview());
    let mut diagnoser = Diagnoser::new(home.lock().shard(), overview.as_ref(), admin.host.now());
    // Add the data shards of a partitioned cluster. An unpartitioned node has only `home`.
    for replica in admin.requests.router.serving().iter().filter(|it| it.is_data_shard) {
        diagnoser.add_replica(replica.lock().shard());
    }
    // What the node is limited to, and why. The text follows "Serving only".
    let restriction = home.write_refusal().map(|why| format!("reads: {why}"));
    let restriction =
        restriction.or_else(|| Some(format!("reads and deletes: {}", home.shortage_refusal()?)));
    let diagnosis =
        missing_guard(admin).unwrap_or_else(|| diagnoser.conclude(restriction.as_deref()));
    *admin.outage_text.lock() =
        (diagnosis.service == Service::Blocked).then(|| diagnosis.to_string());
    diagnosis
}

/// Returns the diagnosis of a node that waits for its first peer, and that a peer has refused for lack of a guard.
pub(super) fn missing_guard(admin: &Admin) -> Option<Diagnosis> {
    if admin.replicas.home.state().service != ServiceState::Wait(Wait::FirstPeer) {
        return None;
    }
    let mut failures = admin.host.net().unlinked().into_iter().map(|it| it.obstacle);
    let failure = failures.find(|it| lacks_guard(&it.cause, &admin.host.config.name))?;
    let situation =
        format!("Not serving: this node is empty, and cannot link ({}).", failure.cause);
    Some(Diagnosis {
        service: Service::Blocked,
        stable_situation: situation.clone(),
        situation,
        action: None,
        advice: "Restart it with those flags.".to_owned(),
    })
}

/// If a request failed because of the cluster's state and an operator has to act, puts the last diagnosis in place of
/// the error's generic text. Takes no replica's lock.
#[inline]
pub(crate) fn explain(admin: &Admin, mut outcome: Outcome) -> Outcome {
    if let Err(failure) = &mut outcome.answer {
        explain_failure(admin, failure);
    }
    outcome
}

/// Returns the failure of a request that has waited in vain for the node's first peer, before it reached the shard.
pub(crate) fn first_peer_failure(admin: &Admin) -> Failure {
    let mut failure = Failure::WaitTimedOut(Refusal::NoQuorum, Wait::FirstPeer);
    explain_failure(admin, &mut failure);
    failure
}

fn explain_failure(admin: &Admin, failure: &mut Failure) {
    if let Some(error_start) = failure.outage_prefix()
        && let Some(diagnosis) = &*admin.outage_text.lock()
    {
        *failure = Failure::Text(format!("{error_start} {diagnosis}"));
    }
}

/// Computes the diagnosis every second and logs it when it changes, until the node closes. Also tells key watches of an
/// outage or a jump of the wall clock, which no write would announce.
pub(crate) async fn publish_periodically(admin: Weak<Admin>) {
    let (mut last_logged, mut clock_reading) = (None, (Instant::now(), wall()));
    loop {
        tick(INTERVAL).await;
        let Some(admin) = admin.upgrade().filter(|it| !it.host.is_closed()) else { return };
        let diagnosis = of(&admin);
        admin.replicas.alert_watches(&mut clock_reading, diagnosis.is_serving());
        // Compare `stable_situation`. The full text has details that change with every write, and would flood the log.
        let current =
            Some((diagnosis.service, diagnosis.stable_situation.clone(), diagnosis.advice.clone()));
        if last_logged != current {
            let level = if diagnosis.service == Service::Blocked {
                log::Level::Warn
            } else {
                log::Level::Info
            };
            log::log!(level, "{diagnosis}");
            last_logged = current;
        }
    }
}
