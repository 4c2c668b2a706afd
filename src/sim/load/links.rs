//! Builds link profiles for simulated networks of a chosen rate.

use crate::protocol::profile::Profile;

/// A local network. Rates are in Mbit/s.
#[derive(Clone, Copy, Debug)]
pub struct Links {
    rate: u32,
    /// Whether `rate` is that of one medium that all nodes share.
    is_shared: bool,
    /// Whether `rate` is that of each node's *port*: its outgoing network interface.
    has_ports: bool,
    is_wireless: bool,
    /// A node whose links have another rate, and that rate.
    slow: Option<(usize, u32)>,
    /// A node whose port has another rate, and that rate.
    other_port: Option<(usize, u32)>,
}

impl Links {
    /// Each direction between two nodes has this rate.
    pub fn switched(rate: u32) -> Self {
        Self {
            rate,
            is_shared: false,
            has_ports: false,
            is_wireless: false,
            slow: None,
            other_port: None,
        }
    }

    /// All nodes together have this rate.
    pub fn shared(rate: u32) -> Self {
        Self { is_shared: true, ..Self::switched(rate) }
    }

    /// Each node sends at this rate, over all its links.
    pub fn ports(rate: u32) -> Self {
        Self { has_ports: true, ..Self::switched(rate) }
    }

    /// Lets one node send at another rate.
    pub fn with_port(self, node: usize, rate: u32) -> Self {
        Self { other_port: Some((node, rate)), ..self }
    }

    /// Gives the links to and from one node another rate.
    pub fn with_slow(self, node: usize, rate: u32) -> Self {
        Self { slow: Some((node, rate)), ..self }
    }

    /// Adds the delay and the loss of the profile `wifi`.
    pub(super) fn wireless(self) -> Self {
        Self { is_wireless: true, ..self }
    }

    /// Converts the network to a link profile.
    ///
    /// # Panics
    /// If a rate is 0 or above 1 Tbit/s.
    pub fn profile(self) -> Profile {
        let mut text = format!("description = '{self:?}'\n");
        if self.is_shared {
            text += &format!("medium = '{} Mbit/s'\n", self.rate);
        }
        text += &if self.has_ports {
            format!("port = '{} Mbit/s'\n[default]\n", self.rate)
        } else {
            format!("[default]\nbandwidth = '{} Mbit/s'\n", self.rate)
        };
        text += if self.is_wireless {
            "latency = '3ms'\njitter = '2ms'\nloss = '0.5%'\n"
        } else {
            "latency = '250us'\n"
        };
        if let Some((node, rate)) = self.slow {
            text += &format!("[[link]]\nfrom = {node}\nto = '*'\nbandwidth = '{rate} Mbit/s'\n");
        }
        if let Some((node, rate)) = self.other_port {
            text += &format!("[ports]\n{node} = '{rate} Mbit/s'\n");
        }
        Profile::parse("links", &text).expect("the rates are in range")
    }
}
