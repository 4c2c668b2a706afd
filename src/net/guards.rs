//! The ways in which a node keeps clients from its data. Each node has its own, and names them in its hello, so that a
//! new node does not fetch guarded data and serve it openly (`cluster_id.rs`).

use std::fmt;

use serde::{Deserialize, Serialize};

/// A set of guards. It is encoded with field names.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Guards {
    pub(crate) password: bool,
    pub(crate) tls: bool,
    pub(crate) client_certificates: bool,
}

/// The guards of a node that serves clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct GuardPolicy {
    pub(crate) active: Guards,
    /// Those that the node lacks, although its operator has not chosen to do without them.
    pub(crate) undecided: Guards,
}

impl Guards {
    pub(crate) const ALL: Self = Self { password: true, tls: true, client_certificates: true };

    /// Returns the guards that are in both sets, if there are any.
    pub(crate) fn shared_with(self, other: Self) -> Option<Self> {
        Some(self.combine(other, |one, other| one && other)).filter(|it| *it != Self::default())
    }

    pub(crate) fn union(self, other: Self) -> Self {
        self.combine(other, |one, other| one || other)
    }

    /// Says how `quorumor node` gets these guards, or does without.
    pub(crate) fn advice(self) -> String {
        let flags = self.select(["--requirepass-file", "--tls-cert-file", "--tls-ca-cert-file"]);
        format!("`{} FILE`, or `{} none` to do without", flags.join(" FILE "), flags.join(" none "))
    }

    fn combine(self, other: Self, operator: fn(bool, bool) -> bool) -> Self {
        Self {
            password: operator(self.password, other.password),
            tls: operator(self.tls, other.tls),
            client_certificates: operator(self.client_certificates, other.client_certificates),
        }
    }

    fn select(self, texts: [&str; 3]) -> Vec<&str> {
        let texts = texts.into_iter().zip([self.password, self.tls, self.client_certificates]);
        texts.filter_map(|(text, is_member)| is_member.then_some(text)).collect()
    }
}

impl fmt::Display for Guards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.select(["a password", "TLS", "client certificates"]).join(" and "))
    }
}
