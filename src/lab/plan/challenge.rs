//! Defines the exercises that `compare --challenge` grades a user's program on, with their clusters, loads and limits.
//!
//! They are the broadcast exercises 3a to 3e of Gossip Glomers (<https://fly.io/dist-sys/>), whose own test harness is
//! Maelstrom.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::protocol::profile::Profile;

/// A fixed partition schedule, so that all programs face the same cuts. Maelstrom cuts at random, and sometimes hardly
/// at all.
const PARTITIONS: &str = r#"
[[partition]]
groups = ["even", "odd"]
start = "2s"
end = "8s"

[[partition]]
groups = ["0", "1-"]
start = "12s"
end = "20s"
"#;

/// The parameters of one exercise.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Challenge {
    pub(in crate::lab) name: &'static str,
    pub(in crate::lab) nodes: usize,
    /// Operations per second. Each is a broadcast or a read, with equal chance.
    pub(in crate::lab) rate: u32,
    /// The one-way latency between two nodes.
    pub(in crate::lab) latency_ms: u32,
    pub(in crate::lab) has_partitions: bool,
    /// How long the clients issue operations.
    pub(in crate::lab) load_duration: Duration,
    /// Counts from the end of the load. Each node then gets one final read.
    pub(in crate::lab) pause_before_final_read: Duration,
    /// The efficiency limits, which only 3d and 3e have.
    pub(in crate::lab) limits: Option<Limits>,
}

/// The limits that a solution must stay below. `median_ms` and `max_ms` limit for how long reads go on missing a value
/// that was broadcast.
#[derive(Debug, Clone, Copy, serde::Serialize)]
pub(in crate::lab) struct Limits {
    pub(in crate::lab) messages_per_operation: u64,
    pub(in crate::lab) median_ms: u64,
    pub(in crate::lab) max_ms: u64,
}

/// Exercise 3b, from which the others are derived.
const BASIC_EXERCISE: Challenge = Challenge {
    name: "3b",
    nodes: 5,
    rate: 10,
    latency_ms: 0,
    has_partitions: false,
    load_duration: Duration::from_secs(20),
    pause_before_final_read: Duration::from_secs(10),
    limits: None,
};

const fn efficiency_exercise(name: &'static str, limits: Limits) -> Challenge {
    Challenge {
        name,
        nodes: 25,
        rate: 100,
        latency_ms: 100,
        limits: Some(limits),
        ..BASIC_EXERCISE
    }
}

const ALL: [Challenge; 5] = [
    Challenge { name: "3a", nodes: 1, ..BASIC_EXERCISE },
    BASIC_EXERCISE,
    Challenge { name: "3c", has_partitions: true, ..BASIC_EXERCISE },
    efficiency_exercise("3d", Limits { messages_per_operation: 30, median_ms: 400, max_ms: 600 }),
    efficiency_exercise(
        "3e",
        Limits { messages_per_operation: 20, median_ms: 1_000, max_ms: 2_000 },
    ),
];

impl Challenge {
    /// Returns how long grading one program takes, excluding process start-up.
    pub(crate) fn duration(&self) -> Duration {
        self.load_duration
            + self.pause_before_final_read
            + self.run_with_partitions().map_or(Duration::ZERO, |it| it.duration())
    }

    /// Returns the additional run of an exercise with limits, which checks that the solution still survives partitions.
    pub(in crate::lab) fn run_with_partitions(&self) -> Option<Self> {
        self.limits.map(|_| Self { has_partitions: true, limits: None, ..*self })
    }

    /// Returns the exercise's network as a profile.
    pub(crate) fn profile(&self) -> Profile {
        let text = format!(
            "description = 'Gossip Glomers'\nnodes = {}\n[default]\nlatency = '{}ms'\n{}",
            self.nodes,
            self.latency_ms,
            if self.has_partitions { PARTITIONS } else { "" }
        );
        Profile::parse(self.name, &text).expect("a test parses every challenge's profile")
    }
}

impl FromStr for Challenge {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = ALL.into_iter().find(|it| it.name.eq_ignore_ascii_case(text.trim()));
        found.ok_or("expected 3a, 3b, 3c, 3d or 3e")
    }
}

impl fmt::Display for Challenge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_cut_in_3c_and_in_second_runs_and_heal_as_the_load_ends() {
        assert_eq!(ALL.map(|it| it.duration().as_secs()), [30, 30, 30, 60, 60]);
        for second in ALL.iter().filter_map(Challenge::run_with_partitions) {
            assert_eq!(second.profile().quiet_from(), Some(second.load_duration), "{second}");
        }
        for challenge in ALL {
            let profile = challenge.profile();
            let healed =
                if challenge.name == "3c" { challenge.load_duration } else { Duration::ZERO };
            assert_eq!(profile.quiet_from(), Some(healed), "{challenge}");
            let latency = Duration::from_millis(challenge.latency_ms.into());
            assert_eq!(profile.default_link().latency, latency, "{challenge}");
        }
    }
}
