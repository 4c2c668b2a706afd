//! Computes a node's diagnosis, logs it when it changes, and puts it into clients' errors.

use std::sync::Weak;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::Admin;
use crate::net::{stalled_for, tick};
use crate::protocol::verdict::{Judge, Service, Verdict};
use crate::protocol::wire::outcome::{Failure, Outcome};
use crate::server::host::wall;

/// How often the diagnosis is computed, and so the maximum age of a diagnosis in an error.
const INTERVAL: Duration = Duration::from_secs(1);

/// The diagnosis in `/status`.
#[derive(Serialize)]
pub(crate) struct VerdictStatus {
    service: Service,
    text: String,
    situation: String,
    advice: String,
}

impl From<Verdict> for VerdictStatus {
    fn from(verdict: Verdict) -> Self {
        let (text, Verdict { service, situation, advice, .. }) = (verdict.to_string(), verdict);
        Self { service, text, situation, advice }
    }
}

/// Computes the current diagnosis. Takes the locks of the replicas, one at a time.
pub(crate) fn of(admin: &Admin) -> Verdict {
    if let Some(time) = stalled_for() {
        return Verdict::stalled(time);
    }
    let (home, overview) = (&admin.replicas.home, admin.procedures.overview());
    let mut judge = Judge::new(home.lock().shard(), overview.as_ref(), admin.host.now());
    for replica in admin.requests.router.serving().iter().filter(|it| it.is_placed) {
        judge.add_replica(replica.lock().shard());
    }
    let limit = home.refuses_writes().map(|why| format!("reads: {why}"));
    let limit = limit.or_else(|| Some(format!("reads and deletes: {}", home.shortage()?)));
    let verdict = judge.conclude(limit.as_deref());
    *admin.outage.lock() = (verdict.service == Service::Blocked).then(|| verdict.to_string());
    verdict
}

/// Replaces the fixed text of a refusal by the last diagnosis, if that explains it. Takes no replica's lock.
#[inline]
pub(crate) fn explain(admin: &Admin, mut outcome: Outcome) -> Outcome {
    if let Err(failure) = &mut outcome.answer
        && let Some(opening) = failure.outage()
        && let Some(verdict) = &*admin.outage.lock()
    {
        *failure = Failure::Reported(format!("{opening} {verdict}"));
    }
    outcome
}

/// Logs each new diagnosis, and alerts the watches, until the node closes.
pub(crate) async fn keep_logged(admin: Weak<Admin>) {
    let (mut last, mut clock) = (None, (Instant::now(), wall()));
    loop {
        tick(INTERVAL).await;
        let Some(admin) = admin.upgrade().filter(|it| !it.host.is_closed()) else { return };
        let verdict = of(&admin);
        admin.replicas.alert_watches(&mut clock, verdict.is_serving());
        let news = Some((verdict.service, verdict.lasting.clone(), verdict.advice.clone()));
        if last != news {
            let level = if verdict.service == Service::Blocked {
                log::Level::Warn
            } else {
                log::Level::Info
            };
            log::log!(level, "{verdict}");
            last = news;
        }
    }
}
