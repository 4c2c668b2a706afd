//! What a guest has observed at the addresses where it found no invitation.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};

use super::CONNECT_TIME;

/// What happened at one address, from the most telling to the least.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Miss {
    OtherCode,
    Interrupted,
    /// An inviter of 0.8.0 or earlier also does this if it has another code.
    HungUp,
    OtherProgram,
    Closed,
    Silent,
    Unreachable(String),
    OwnAddress,
}

/// The last result at each address that was tried. It prints a line for each kind of result.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Misses(pub(crate) BTreeMap<SocketAddr, Miss>);

impl Miss {
    pub(super) fn of_connect(error: &io::Error, mut address: SocketAddr) -> Self {
        address.set_port(0);
        match error.kind() {
            ErrorKind::ConnectionRefused if UdpSocket::bind(address).is_ok() => Self::OwnAddress,
            ErrorKind::ConnectionRefused => Self::Closed,
            ErrorKind::TimedOut => Self::Silent,
            _ => Self::Unreachable(error.to_string()),
        }
    }

    pub(super) fn of_exchange(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::InvalidData | ErrorKind::TimedOut => Self::OtherProgram,
            _ => Self::HungUp,
        }
    }
}

impl fmt::Display for Miss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::OtherCode => "the inviter there has another code; use the one that it shows now",
            Self::Interrupted => "the inviter hung up before it judged the code; ask for a new invitation",
            Self::HungUp => "connected, but it hung up; it is another program, or an older inviter with another code",
            Self::OtherProgram => "connected, but no inviter answered; name the member's peer port, 7400 by default",
            Self::Closed => "connection refused; a member listens on its peer port, 7400 by default, only while it invites",
            Self::Silent => {
                return write!(f, "no answer in {} s; the address is wrong, the machine is off, or a firewall or NAT is in the way", CONNECT_TIME.as_secs());
            }
            Self::Unreachable(error) => return write!(f, "{error}; check the address, the network and the firewalls"),
            Self::OwnAddress => "that is this machine, where no invitation is open",
        })
    }
}

impl fmt::Display for Misses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (address, miss) in &self.0 {
            groups.entry(miss).or_default().push(address.to_string());
        }
        groups.iter().try_for_each(|(miss, all)| writeln!(f, "  TCP {}: {miss}", all.join(", ")))
    }
}
