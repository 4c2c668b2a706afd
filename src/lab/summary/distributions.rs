//! Computes the distribution curves of a `Row` (the repeated runs of one configuration) for the charts of `compare`.
//! All runs that have plot data weigh equally. Each point is a time in ms and a percentage.

use crate::lab::results::plots::Plots;
use crate::lab::results::run::Run;
use crate::lab::results::statistics::Percentiles;
use crate::lab::summary::row::Row;

/// Returns the cumulative distribution of the time from issue to acknowledgement.
pub(in crate::lab) fn acknowledged(row: &Row) -> Vec<(f64, f64)> {
    or_summary_percentiles(cumulative_curve(row, |it| &it.ack_ms, |_| 1.0), row.ack_ms)
}

/// Returns the cumulative distribution of the convergence time. Only acknowledged writes have plot data, so the curve
/// ends at their percentage of all writes.
pub(in crate::lab) fn converged(row: &Row) -> Vec<(f64, f64)> {
    let acked_share = |run: &Run| run.acked as f64 / run.writes.max(1) as f64;
    or_summary_percentiles(
        cumulative_curve(row, |it| &it.issue_to_all_ms, acked_share),
        row.issue_to_all_ms,
    )
}

/// Returns the share of other peers that an acknowledged write has reached, by the time since its issue.
pub(in crate::lab) fn reached(row: &Row) -> Vec<(f64, f64)> {
    cumulative_curve(row, |it| &it.issue_to_peer_ms, |_| 1.0)
}

/// Returns the probability of a stale read, by the time since the acknowledgement.
pub(in crate::lab) fn stale(row: &Row) -> Vec<(f64, f64)> {
    let all_curves = plotted_runs(row).map(|(_, plots)| &plots.stale);
    let curves: Vec<_> = all_curves.filter(|curve| !curve.is_empty()).collect();
    let mut times: Vec<f64> =
        curves.iter().flat_map(|curve| curve.iter().map(|(time, _)| *time)).collect();
    times.sort_by(f64::total_cmp);
    times.dedup();
    let mean = |t: f64| {
        // Each run contributes its last point up to `t`, or its first point if all are later.
        let shares = curves.iter().map(|curve| {
            let index = curve.partition_point(|(time, _)| *time <= t).saturating_sub(1);
            let (_, percent) = curve[index];
            percent
        });
        (t, shares.sum::<f64>() / curves.len() as f64)
    };
    times.into_iter().map(mean).collect()
}

fn plotted_runs(row: &Row) -> impl Iterator<Item = (&Run, &Plots)> {
    row.runs.iter().filter_map(|run| Some((run, run.plots.as_ref()?)))
}

/// Merges the runs' percentiles into one cumulative distribution. `pick` selects a run's percentiles 0 to 100, and
/// `share` returns the fraction of its writes from which they were computed.
fn cumulative_curve(
    row: &Row,
    pick: fn(&Plots) -> &Vec<f64>,
    share: fn(&Run) -> f64,
) -> Vec<(f64, f64)> {
    let runs = plotted_runs(row).count() as f64;
    // Each percentile from 1 on raises its run's curve by `share` percentage points.
    let steps = plotted_runs(row)
        .flat_map(|(run, plots)| pick(plots).iter().skip(1).map(move |time| (*time, share(run))));
    let mut steps: Vec<_> = steps.collect();
    steps.sort_by(|(one, _), (other, _)| one.total_cmp(other));
    // The curve starts at 0 %, at the time of its first step.
    let start = steps.first().map(|(time, _)| (*time, 0.0));
    let mut sum = 0.0;
    let accumulate = |(time, step)| {
        sum += step;
        (time, sum / runs)
    };
    start.into_iter().chain(steps).map(accumulate).collect()
}

/// Returns `curve`, or the summary's four percentiles if the curve is empty because there is no plot data.
fn or_summary_percentiles(curve: Vec<(f64, f64)>, times: Percentiles) -> Vec<(f64, f64)> {
    if !curve.is_empty() {
        return curve;
    }
    let known = [(times.p50, 50.0), (times.p90, 90.0), (times.p99, 99.0), (times.max, 100.0)];
    known.iter().filter_map(|(time, share)| Some((time.median?, *share))).collect()
}
