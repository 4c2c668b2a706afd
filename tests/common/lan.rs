//! A virtual LAN: one network namespace holds the bridges, and each other one is a machine.
//!
//! It does not touch the host's network, and its names are unique, so tests can run in parallel.
//! It needs root and `ip` (package iproute2).

use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use super::needs::{privileged, tool};
use super::succeed;

/// The bridge that a network card is plugged into, and the card's address.
pub(crate) type Plug<'a> = (&'a str, &'a str);

/// A switch and its machines. Their namespaces are deleted on drop.
pub(crate) struct Lan {
    prefix: String,
    namespaces: Vec<String>,
}

impl Lan {
    /// Creates the namespace `switch` with these bridges.
    pub(crate) fn new(bridges: &[&str]) -> Self {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("quorumor-{}-{number}", std::process::id());
        let mut lan = Self { prefix, namespaces: Vec::new() };
        let switch = lan.namespace("switch");
        privileged(tool("ip").args(["netns", "add", &switch]));
        lan.namespaces.push(switch.clone());
        for bridge in bridges {
            ip(&switch, &format!("link add {bridge} type bridge"));
            // A new port must forward packets at once.
            ip(&switch, &format!("link set {bridge} type bridge forward_delay 0"));
            ip(&switch, &format!("link set {bridge} up"));
        }
        lan
    }

    pub(crate) fn namespace(&self, machine: &str) -> String {
        format!("{}-{machine}", self.prefix)
    }

    /// Adds a machine with a network card for each plug.
    pub(crate) fn add_machine(&mut self, name: &str, plugs: &[Plug<'_>]) {
        let (own, switch) = (self.namespace(name), self.namespace("switch"));
        succeed(Command::new("ip").args(["netns", "add", &own]));
        self.namespaces.push(own.clone());
        ip(&own, "link set lo up");
        for (card, (bridge, address)) in plugs.iter().enumerate() {
            let port = format!("{name}-{card}");
            ip(&own, &format!("link add eth{card} type veth peer name {port} netns {switch}"));
            ip(&switch, &format!("link set {port} master {bridge}"));
            ip(&switch, &format!("link set {port} up"));
            ip(&own, &format!("addr add {address} dev eth{card}"));
            ip(&own, &format!("link set eth{card} up"));
        }
    }

    /// Plugs a machine's first cable into a bridge, or unplugs it.
    pub(crate) fn plug(&self, machine: &str, bridge: Option<&str>) {
        let to = bridge.map_or("nomaster".to_owned(), |bridge| format!("master {bridge}"));
        ip(&self.namespace("switch"), &format!("link set {machine}-0 {to}"));
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        for namespace in &self.namespaces {
            // Deleting a namespace also deletes its cables.
            let _ = Command::new("ip").args(["netns", "del", namespace]).status();
        }
    }
}

/// Runs an `ip` command in a namespace.
pub(crate) fn ip(namespace: &str, command: &str) {
    succeed(Command::new("ip").args(["-n", namespace]).args(command.split(' ')));
}
