//! Formats the result of `quorumor link test` as a table and a summary.

use crate::lab::format::{listed, number, short, wrapped};
use crate::lab::results::network::{LOSS_DIFFERENCE, Member, Network, is_longer};
use crate::lab::table;
use crate::text::{counted, printable};

/// The maximum number of pairs or names that are listed. Beyond it, the text gives their count.
const NAMES_LISTED_MAX: usize = 8;

/// A member counts as slow only if the fastest member's rate exceeds its own by this factor.
const SLOW_RATE_FACTOR: f64 = 2.0;

/// With a shared medium, the slowest member must also be slower than the medium by this factor. Otherwise the medium
/// explains its rate.
const BELOW_MEDIUM_FACTOR: f64 = 3.0;

/// The members whose rate is within this factor of the lowest are named as the slow ones.
const NEAR_SLOWEST_FACTOR: f64 = 1.5;

/// One MB in kilobits. Divided by a rate in Mbit/s, it gives the transfer time in ms.
const KILOBITS_PER_MB: f64 = 8e3;

impl Network {
    pub(super) const COLUMNS: [&str; 4] =
        ["Round trip (ms)", "Loss (%)", "Sends (Mbit/s)", "Receives (Mbit/s)"];

    /// The note below the table on how its figures were measured.
    pub(super) const METHOD: &str = "Round trip and loss are medians over a member's links. Rates are measured against the \
        fastest member, and its own against several at once. They leave out headers.";

    /// Formats the table and the remarks for a terminal that is `columns` characters wide.
    pub(crate) fn text(&self, columns: usize) -> String {
        let lines = self
            .remarks()
            .into_iter()
            .chain([self.weakest()])
            .map(|it| wrapped(&it, "  ", columns));
        format!(
            "{}{}\n{}",
            table::compact(&Self::COLUMNS, &self.rows(), columns),
            wrapped(Self::METHOD, "", columns),
            String::from_iter(lines)
        )
    }

    /// Returns each member's name, and its cell for each of `COLUMNS`.
    pub(super) fn rows(&self) -> Vec<(String, Vec<String>)> {
        let cells = |member: &Member| {
            let rate = |mbit| {
                let sign = if member.link_rate(mbit) == mbit { "" } else { ">" };
                format!("{sign}{}", number(mbit))
            };
            vec![
                short(member.round_trip_ms),
                format!("{:.1}", member.loss_percent),
                rate(member.sends_mbit),
                rate(member.receives_mbit),
            ]
        };
        self.members.iter().map(|member| (printable(&member.name), cells(member))).collect()
    }

    /// Returns remarks on outlier pairs, on a shared medium such as Wi-Fi, and on anything that was not measured.
    pub(super) fn remarks(&self) -> Vec<String> {
        let outliers = self.outlier_pairs();
        let mut remarks = Vec::from_iter(outliers.iter().take(NAMES_LISTED_MAX).map(|pair| {
            format!(
                "The pair {} differs: {} ms, {:.1} % loss.",
                pair.names.join(" and "),
                short(pair.path.round_trip_ms),
                pair.path.loss_percent
            )
        }));
        remarks.extend(
            (outliers.len() > NAMES_LISTED_MAX)
                .then(|| format!("{} pairs differ in all; --json has each.", outliers.len())),
        );
        remarks.extend(self.medium_mbit.map(|rate| {
            format!(
                "Transfers of {} slow each other, as on Wi-Fi with {} Mbit/s for all.",
                self.names_where(|it| it.wireless),
                short(rate)
            )
        }));
        let unsure = self.names_where(|it| self.unsure_of_medium.contains(&it.name));
        remarks.extend((!unsure.is_empty()).then(|| {
            format!("Unsure: {unsure} may share a medium. The transfers were too erratic to tell.")
        }));
        let far = self.names_where(|member| {
            [member.sends_mbit, member.receives_mbit].iter().any(|it| member.link_rate(*it) != *it)
        });
        remarks.extend((!far.is_empty()).then(|| {
            format!(
                "Unsure: the links of {far} may be faster, since the round trip limits a transfer."
            )
        }));
        remarks.extend(self.unmeasured.iter().map(|it| format!("Not measured: {it}")));
        remarks.iter().map(|it| printable(it)).collect()
    }

    /// Names the network's weakest part in one sentence. In order of precedence, that is packet loss, a slow member, a
    /// shared medium, one bad link, or a long round trip.
    pub(super) fn weakest(&self) -> String {
        let range = |metric: fn(&Member) -> f64| {
            [f64::min, f64::max].map(|pick| self.members.iter().map(metric).fold(f64::NAN, pick))
        };
        // A rate that is not known is NaN, which `min` and `max` ignore.
        let rate = |member: &Member| {
            let known = |mbit| member.link_rate(mbit).unwrap_or(f64::NAN);
            known(member.sends_mbit).min(known(member.receives_mbit))
        };
        let [_, loss_max] = range(|it| it.loss_percent);
        let [rate_min, rate_max] = range(rate);
        let [round_trip_min, round_trip_max] = range(|it| it.round_trip_ms);
        // One link is bad if it loses many packets, or if its round trip is significantly longer than every member's
        // median.
        let bad_pair = self.outlier_pairs().into_iter().find(|pair| {
            pair.path.loss_percent >= LOSS_DIFFERENCE
                || is_longer(pair.path.round_trip_ms, round_trip_max)
        });
        let has_slow_member = rate_max > SLOW_RATE_FACTOR * rate_min
            && self.medium_mbit.is_none_or(|medium| rate_min < medium / BELOW_MEDIUM_FACTOR);
        let weakest_part = if loss_max >= LOSS_DIFFERENCE {
            format!(
                "the loss at {}: up to {loss_max:.0} % of the packets",
                self.names_where(|it| it.loss_percent > loss_max / 2.0)
            )
        } else if has_slow_member {
            format!(
                "the rate of {}: down to {} Mbit/s, so 1 MB takes {} ms",
                self.names_where(|it| rate(it) < NEAR_SLOWEST_FACTOR * rate_min),
                short(rate_min),
                short(KILOBITS_PER_MB / rate_min)
            )
        } else if let Some(medium) = self.medium_mbit {
            format!("the shared medium of {} Mbit/s", short(medium))
        } else if let Some(pair) = bad_pair {
            format!("the link between {}", printable(&pair.names.join(" and ")))
        } else if is_longer(round_trip_max, round_trip_min) {
            format!(
                "the round trip of {}: up to {} ms",
                self.names_where(|it| !is_longer(round_trip_max, it.round_trip_ms)),
                short(round_trip_max)
            )
        } else {
            let rate = if rate_min.is_nan() {
                String::new()
            } else {
                format!(", and rates of at least {} Mbit/s", short(rate_min))
            };
            return format!(
                "No measured member is clearly the weakest: they have round trips of up to {} ms{rate}.",
                short(round_trip_max)
            );
        };
        format!("The weakest part is {weakest_part}.")
    }

    /// Lists the members that pass `filter` by name, or counts them if there are too many.
    fn names_where(&self, filter: impl Fn(&Member) -> bool) -> String {
        let names = Vec::from_iter(
            self.members.iter().filter(|it| filter(it)).map(|it| printable(&it.name)),
        );
        if names.len() > NAMES_LISTED_MAX {
            counted(names.len(), "member")
        } else {
            listed(names, "and")
        }
    }
}
