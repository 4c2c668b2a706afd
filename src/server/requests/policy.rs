//! The setting `--conditional-writes`.

use std::fmt;
use std::str::FromStr;

/// What eventual mode does with a write that depends on the current value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum ConditionalWrites {
    #[default]
    Refuse,
    /// Evaluate the condition on this node's local data.
    Local,
}

impl FromStr for ConditionalWrites {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.to_ascii_lowercase().as_str() {
            "refuse" => Ok(Self::Refuse),
            "local" => Ok(Self::Local),
            _ => Err("argument(s) must be one of the following: refuse, local"),
        }
    }
}

impl fmt::Display for ConditionalWrites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Local { "local" } else { "refuse" })
    }
}
