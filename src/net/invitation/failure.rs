//! Classifies why a joining machine found no invitation at each address that it tried, and explains the likeliest
//! cause. The *inviter* is the member that has opened an invitation; it listens on TCP.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};

use super::CONNECT_TIMEOUT;
use crate::net::LinkFailure;
use crate::system::advice::{LAN_DENIED_CAUSE, LAN_DENIED_REMEDY, is_lan_denial};

/// The failure at one address. Variants are ordered from the most informative to the least, so the smallest is reported
/// as the likeliest cause.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum InviterFailure {
    /// An inviter answered, but its code has another public part (the first 4 digits).
    OtherCode,
    /// An inviter answered, but the connection failed before it accepted or rejected the code.
    Interrupted,
    /// This machine refuses to send there, as macOS does without its Local Network permission.
    Denied,
    /// The remote end closed the connection. An inviter of 0.8.0 or earlier also does this if it has another code.
    HungUp,
    /// Something accepted the connection, but does not speak the invitation protocol.
    OtherProgram,
    ConnectionRefused,
    TimedOut,
    /// Connecting failed with this other error.
    Unreachable(String),
    /// The connection was refused, and the address belongs to this machine.
    OwnAddress,
}

/// The last failure at each address that was tried.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct InviterFailures(pub(crate) BTreeMap<SocketAddr, InviterFailure>);

impl InviterFailure {
    pub(super) fn from_connect_error(error: &io::Error, mut address: SocketAddr) -> Self {
        if is_denied(error, address) {
            return Self::Denied;
        }
        // An address belongs to this machine if a socket can be bound to it, on any free port.
        address.set_port(0);
        match error.kind() {
            ErrorKind::ConnectionRefused if UdpSocket::bind(address).is_ok() => Self::OwnAddress,
            ErrorKind::ConnectionRefused => Self::ConnectionRefused,
            ErrorKind::TimedOut => Self::TimedOut,
            _ => Self::Unreachable(error.to_string()),
        }
    }

    /// Classifies an error that occurred after the connection was established.
    pub(super) fn from_exchange_error(error: &io::Error, address: SocketAddr) -> Self {
        match error.kind() {
            _ if is_denied(error, address) => Self::Denied,
            ErrorKind::InvalidData | ErrorKind::TimedOut => Self::OtherProgram,
            _ => Self::HungUp,
        }
    }

    /// Whether an inviter has answered.
    pub(crate) fn reached_inviter(&self) -> bool {
        matches!(self, Self::OtherCode | Self::Interrupted)
    }
}

impl InviterFailures {
    /// Formats the likeliest cause with one suggested action, and then a line for each kind of failure.
    /// `invite_command` and `peer_option` are the caller's names for the command that invites and for the option that
    /// sets a peer's address.
    pub(crate) fn explain(&self, invite_command: &str, peer_option: &str) -> String {
        let mut addresses_by_failure = BTreeMap::<_, Vec<_>>::new();
        for (address, failure) in &self.0 {
            addresses_by_failure.entry(failure).or_default().push(*address);
        }
        let is_blocked = |failure: &InviterFailure| {
            matches!(failure, InviterFailure::TimedOut | InviterFailure::Unreachable(_))
        };
        let blocked_port = self
            .0
            .iter()
            .find(|(_, failure)| is_blocked(failure))
            .map(|(address, _)| address.port());
        let likeliest = self.0.values().min();
        let expired_advice = format!(
            "the code is probably used up or has expired. Run {invite_command} on a member"
        );
        let peer_advice =
            format!("Run {invite_command} on a member, and name its address with {peer_option}");
        let summary = match (likeliest, blocked_port) {
            (None, _) => format!("no member was found. {peer_advice}"),
            (Some(InviterFailure::Denied), _) => {
                format!("{LAN_DENIED_CAUSE}. To fix: {LAN_DENIED_REMEDY}")
            }
            (Some(InviterFailure::HungUp | InviterFailure::OtherProgram), _) => {
                format!("another program has that port. {peer_advice}")
            }
            (Some(InviterFailure::TimedOut | InviterFailure::Unreachable(_)), Some(port)) => {
                format!(
                    "a firewall or a wrong address is in the way. Open TCP port {port} on the member that invites"
                )
            }
            // The member that refused the connection may not be the inviter, so also mention the blocked port.
            (Some(InviterFailure::ConnectionRefused), Some(port)) => {
                format!(
                    "{expired_advice}; if one still shows this code, open TCP port {port} there"
                )
            }
            _ => format!("{expired_advice} for a new one"),
        };
        let mut text = format!("found no invitation: {summary}.");
        for (failure, addresses) in addresses_by_failure {
            let addresses = Vec::from_iter(addresses.iter().map(ToString::to_string));
            text += &format!("\n  TCP {}: {failure}", addresses.join(", "));
        }
        if likeliest.is_none_or(is_blocked) {
            text += "\nA member in WSL or a virtual machine needs mirrored or bridged networking.";
        }
        text
    }
}

impl fmt::Display for InviterFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::OtherCode => "the inviter there has another code; use the one that it shows now",
            Self::Interrupted => "the inviter hung up before it judged the code",
            Self::Denied => "no packet could be sent",
            Self::HungUp => "connected, but it hung up; it is another program, or an older inviter with another code",
            Self::OtherProgram => "connected, but no inviter answered; name the member's peer port, 7400 by default",
            Self::ConnectionRefused => "connection refused; a member listens on its peer port, 7400 by default, only while it invites",
            Self::TimedOut => {
                return write!(f, "no answer in {} s; the address is wrong, the machine is off, or a firewall or NAT is in the way", CONNECT_TIMEOUT.as_secs());
            }
            Self::Unreachable(error) => return write!(f, "{error}; check the address, the network and the firewalls"),
            Self::OwnAddress => "that is this machine, where no invitation is open",
        })
    }
}

/// Whether this machine refuses to send to `address`. TCP reports a missing host with the same error as such a denial,
/// so a test datagram decides.
fn is_denied(error: &io::Error, address: SocketAddr) -> bool {
    is_lan_denial(error) && LinkFailure::lan_denial(Ipv4Addr::UNSPECIFIED.into(), address).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_has_the_likeliest_cause_and_one_action() {
        let unreachable = InviterFailure::Unreachable("no route".to_owned());
        for (failures, action) in [
            (vec![], "with PEER"),
            (vec![InviterFailure::ConnectionRefused], "expired. Run INVITE"),
            (vec![InviterFailure::OwnAddress], "expired. Run INVITE"),
            (vec![InviterFailure::TimedOut, InviterFailure::Interrupted], "expired. Run INVITE"),
            (vec![InviterFailure::OwnAddress, InviterFailure::TimedOut], "Open TCP port 7401"),
            (vec![InviterFailure::OwnAddress, InviterFailure::Denied], "Local Network"),
            (vec![unreachable], "Open TCP port 7400"),
            (
                vec![
                    InviterFailure::ConnectionRefused,
                    InviterFailure::ConnectionRefused,
                    InviterFailure::TimedOut,
                ],
                "open TCP port 7402",
            ),
            (vec![InviterFailure::ConnectionRefused, InviterFailure::OtherProgram], "with PEER"),
        ] {
            let addresses = (7400..).map(|port| SocketAddr::from(([10, 0, 0, 1], port)));
            let failures = InviterFailures(addresses.zip(failures).collect());
            let text = failures.explain("INVITE", "PEER");
            let (first, rest) = text.split_once('\n').unwrap();
            assert!(first.contains(action) && !first.contains("10.0.0.1"), "{text}");
            assert!(failures.0.keys().all(|it| rest.contains(&it.to_string())), "{text}");
        }
    }
}
