//! `--instance N`: selects one of several nodes on the same machine.
//!
//! Instance 1 is the node without the flag. Instance N has `-N` after its directory and its default name, and default
//! ports that are 10 × (N − 1) higher.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::Args;

/// The distance between the ports of consecutive instances.
pub(super) const PORT_STEP: u16 = 10;

const INSTANCES_MAX: u8 = 99;

/// A node's number on its machine, from 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Instance(u8);

/// The flag of the commands that talk to a node.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(super) struct InstanceFlag {
    /// Asks the node with this --instance.
    #[arg(long, value_name = "N", env = "QUORUMOR_INSTANCE")]
    instance: Option<Instance>,
}

impl InstanceFlag {
    pub(super) fn get(self) -> Instance {
        self.instance.unwrap_or_default()
    }
}

impl Instance {
    pub(super) const FIRST: Self = Self(1);

    pub(super) fn all() -> impl Iterator<Item = Self> {
        (1..=INSTANCES_MAX).map(Self)
    }

    /// Returns this instance's default port, given that of the first instance.
    pub(super) fn default_port(self, first_port: u16) -> u16 {
        self.port(first_port, first_port)
    }

    /// Offsets `port` for this instance if it is the `default`. Any other port was chosen by the user and is kept.
    pub(super) fn port(self, port: u16, default: u16) -> u16 {
        if port == default { port + PORT_STEP * u16::from(self.0 - 1) } else { port }
    }

    /// Returns the suffix of this instance's name and directory; empty for the first instance.
    pub(super) fn suffix(self) -> String {
        if self == Self::FIRST { String::new() } else { format!("-{self}") }
    }

    /// Returns this instance's data directory, given that of the first instance.
    pub(super) fn directory(self, first: &Path) -> PathBuf {
        if self == Self::FIRST { first.to_owned() } else { numbered(first, self.0.into()) }
    }
}

/// Appends a number to a path: `DATA` and 2 give `DATA-2`.
pub(super) fn numbered(data: &Path, number: u32) -> PathBuf {
    // Drop a trailing slash, and resolve `.` to the directory's name.
    let base = std::path::absolute(data).ok().filter(|_| data.file_name().is_none());
    let base: PathBuf = base.as_deref().unwrap_or(data).components().collect();
    let mut name = base.into_os_string();
    name.push(format!("-{number}"));
    name.into()
}

impl Default for Instance {
    fn default() -> Self {
        Self::FIRST
    }
}

impl FromStr for Instance {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = text.trim().parse().ok().filter(|it| (1..=INSTANCES_MAX).contains(it));
        number.map(Self).ok_or_else(|| format!("expected a number from 1 to {INSTANCES_MAX}"))
    }
}

impl fmt::Display for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_moves_only_default_ports() {
        let third: Instance = "3".parse().unwrap();
        assert_eq!([7402, 8080, 0].map(|it| third.port(it, 7402)), [7422, 8080, 0]);
        assert_eq!(Instance::FIRST.port(7402, 7402), 7402);
        assert_eq!(third.directory(Path::new("data/")), Path::new("data-3"));
        assert_eq!(Instance::FIRST.directory(Path::new("data")), Path::new("data"));
        assert!(["0", "100", "-1", "two", ""].iter().all(|it| it.parse::<Instance>().is_err()));
    }
}
