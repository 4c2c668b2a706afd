//! Helpers for tests that script a simulated cluster.

use std::fmt;
use std::time::Duration;

use quorumor::protocol::operation::Mode;
use quorumor::protocol::profile::Profile;
use quorumor::server::Layout;
use quorumor::sim::check::Violation;
use quorumor::sim::load::{Cluster, Conditions};

pub(crate) const MS: Duration = Duration::from_millis(1);
pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// A fault that the test harness prints line by line.
pub(crate) struct Broken(Violation);

impl From<Violation> for Broken {
    fn from(violation: Violation) -> Self {
        Self(violation)
    }
}

impl fmt::Debug for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Setup {
    pub(crate) mode: Mode,
    pub(crate) is_partitioned: bool,
}

impl Setup {
    pub(crate) const EVENTUAL: Self = Self { mode: Mode::Eventual, is_partitioned: false };
    pub(crate) const STRONG: Self = Self { mode: Mode::Strong, is_partitioned: false };
    pub(crate) const SHARDS: Self = Self { mode: Mode::Strong, is_partitioned: true };
    pub(crate) const ALL: [Self; 4] = [
        Self::EVENTUAL,
        Self::STRONG,
        Self::SHARDS,
        Self { mode: Mode::Eventual, is_partitioned: true },
    ];

    /// A cluster at rest. If partitioned, it has one shard, which only the voters hold.
    pub(crate) fn start(
        self,
        nodes: usize,
        voters: usize,
        profile: Profile,
    ) -> Result<Cluster, Violation> {
        let mut conditions = Conditions::new(nodes, profile);
        if self.is_partitioned {
            conditions.layout = Some(Layout::new(1, voters).expect("a valid layout"));
        } else {
            conditions.voters = voters;
        }
        let mut cluster = Cluster::new(conditions);
        cluster.form(self.mode)?;
        Ok(cluster)
    }
}

pub(crate) fn builtin(name: &str) -> Profile {
    Profile::builtin(name).expect("a built-in profile")
}

pub(crate) fn profile(text: &str) -> Profile {
    Profile::parse("test", &format!("description = {text:?}\n{text}")).expect("a valid profile")
}

pub(crate) fn median<T: PartialOrd + Copy>(samples: impl IntoIterator<Item = T>) -> T {
    let mut samples = Vec::from_iter(samples);
    samples.sort_by(|one, other| one.partial_cmp(other).expect("numbers"));
    samples[samples.len() / 2]
}
