//! The settings of a node: one struct, read from flags, from `QUORUMOR_*` variables and from the file that `--config`
//! names, so that a name means the same everywhere.
//!
//! An unset field means the default, and the accessors apply it. An *instance* is one of several nodes on a machine
//! (`--instance N`), with its own directory and default ports.

mod file;
pub(super) mod parse;
pub(super) mod tls;

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use bytesize::ByteSize;
use clap::{Args, ValueEnum};
use serde::Deserialize;

use self::parse::Listen;
use super::Exit;
use super::defaults::{DATA_DIRECTORY, HTTP_PORT, RESP_PORT, machine_name};
use super::instance::Instance;
use super::node::prepare::InvalidSetting;
use crate::embed::PEER_PORT;
use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::eviction::EvictionPolicy;
use crate::protocol::model::config::{Durability, Strategy};
use crate::protocol::state::clock::Clock;
use crate::protocol::strong::VOTERS_MAX;
use crate::server::Layout;
use crate::server::config::guard_record::named_file;
use crate::server::requests::policy::ConditionalWrites;
use crate::text::{self, SMALL_FILE_BYTES_MAX};

/// The settings of a node, in a file or on the command line.
#[derive(Debug, Default, Clone, Args, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Settings {
    /// Runs the Nth node of this machine: DIR-N, the name HOST-N, and ports 7410 to 7412 for N = 2. The
    /// instances in one folder form a cluster [default: 1].
    #[arg(long, value_name = "N", env = "QUORUMOR_INSTANCE")]
    #[serde(deserialize_with = "file::value")]
    pub(super) instance: Option<Instance>,

    /// The directory of instance 1, if `data` is another instance's.
    #[arg(skip)]
    #[serde(skip)]
    pub(super) first_data: Option<PathBuf>,

    /// Whether `data` was given, and not merely derived from the default for an instance.
    #[arg(skip)]
    #[serde(skip)]
    pub(super) is_data_given: bool,

    /// The node's display name [default: the host name].
    #[arg(long, env = "QUORUMOR_NAME")]
    pub(super) name: Option<String>,

    /// The cluster's name; peers with another cluster name are rejected [default: quorumor].
    #[arg(long, env = "QUORUMOR_CLUSTER")]
    pub(super) cluster: Option<String>,

    /// QUIC (UDP) address for peers: HOST:PORT, HOST or PORT [default: 0.0.0.0:7400 with a secret,
    /// otherwise 127.0.0.1:7400].
    #[arg(long, value_name = "ADDR", env = "QUORUMOR_LISTEN")]
    #[serde(deserialize_with = "file::value")]
    pub(super) listen: Option<Listen>,

    /// The address that other peers should dial, if a port mapping or NAT hides --listen.
    #[arg(long, value_name = "HOST:PORT", env = "QUORUMOR_ADVERTISE")]
    #[serde(deserialize_with = "file::value")]
    pub(super) advertise: Option<PeerAddress>,

    /// Address for Redis clients: HOST:PORT, HOST or PORT [default: 127.0.0.1:7401].
    #[arg(long, value_name = "ADDR", env = "QUORUMOR_RESP", value_parser = parse::resp)]
    #[serde(deserialize_with = "file::resp")]
    pub(super) resp: Option<SocketAddr>,

    /// Address of the HTTP API: HOST:PORT, HOST or PORT [default: 127.0.0.1:7402].
    #[arg(long, value_name = "ADDR", env = "QUORUMOR_HTTP", value_parser = parse::http)]
    #[serde(deserialize_with = "file::http")]
    pub(super) http: Option<SocketAddr>,

    /// Peers to dial, as HOST or HOST:PORT, comma-separated or repeated. One reachable peer is
    /// enough; the list may include this node.
    #[arg(long, value_name = "ADDR", value_delimiter = ',', env = "QUORUMOR_PEER",
          value_parser = peer_or_none)]
    #[serde(deserialize_with = "file::peers")]
    pub(super) peer: Vec<Option<PeerAddress>>,

    /// The cluster's secret, from `quorumor keygen` [default: the one that --create or --join has stored].
    #[arg(long, value_name = "FILE", env = "QUORUMOR_SECRET_FILE", value_parser = parse::path())]
    #[serde(deserialize_with = "file::path")]
    pub(super) secret_file: Option<PathBuf>,

    /// A second secret to accept during a rotation: restart every node with both secrets, then
    /// every node with only the new one.
    #[arg(long, value_name = "FILE", env = "QUORUMOR_SECOND_SECRET_FILE", value_parser = parse::path())]
    #[serde(deserialize_with = "file::path")]
    pub(super) second_secret_file: Option<PathBuf>,

    /// LAN discovery by multicast DNS [default: auto].
    #[arg(
        long,
        value_enum,
        ignore_case = true,
        value_name = "AUTO|OFF",
        env = "QUORUMOR_DISCOVERY"
    )]
    #[serde(deserialize_with = "file::choice")]
    pub(super) discovery: Option<LookOnLan>,

    /// The data directory; created if missing [default: quorumor-data].
    #[arg(long, value_name = "DIR", env = "QUORUMOR_DATA", value_parser = parse::path())]
    #[serde(deserialize_with = "file::path")]
    pub(super) data: Option<PathBuf>,

    /// When writes are synced to disk: always (before the reply), interval (within
    /// --sync-interval), none (memory only) [default: always].
    #[arg(long, value_name = "WHEN", env = "QUORUMOR_DURABILITY")]
    #[serde(deserialize_with = "file::value")]
    pub(super) durability: Option<Durability>,

    /// How soon peers' writes are synced, and with --durability interval all writes [default: 1s].
    #[arg(long, value_name = "TIME", env = "QUORUMOR_SYNC_INTERVAL")]
    #[serde(deserialize_with = "file::value")]
    pub(super) sync_interval: Option<Interval>,

    /// Starts with the readable part of a damaged data directory and fetches the rest from peers.
    #[arg(long)]
    pub(super) salvage: bool,

    /// Links with peers even if the data directory comes from another cluster. Each side can then
    /// overwrite and delete the other's keys. Needed for one start only.
    #[arg(long)]
    pub(super) merge: bool,

    /// Lets the dashboard and `quorumor link` cut and slow this node's links. For teaching and tests.
    #[arg(long, env = "QUORUMOR_ALLOW_FAULTS", value_parser = clap::builder::BoolishValueParser::new())]
    pub(super) allow_faults: bool,

    /// Memory limit for keys and values, at least 1MB; above it, writes that add data are rejected
    /// [default: 0, no limit].
    ///
    /// Here 512mb is 512 × 1000² bytes and 512MiB is 512 × 1024². `CONFIG SET maxmemory` follows
    /// Redis, where 512mb means 512MiB.
    #[arg(long, value_name = "SIZE", env = "QUORUMOR_MAX_MEMORY", value_parser = parse::memory_limit)]
    #[serde(deserialize_with = "file::memory_limit")]
    pub(super) max_memory: Option<ByteSize>,

    /// How much memory to spend on deletes, expired keys and counts that retired members have missed; 0 forgets
    /// them at once [default: 64MiB, or a tenth of --max-memory if that is less].
    #[arg(long, value_name = "SIZE", env = "QUORUMOR_BACKLOG_SIZE", value_parser = parse::size)]
    #[serde(deserialize_with = "file::size")]
    pub(super) backlog_size: Option<ByteSize>,

    /// Which keys to delete near `--max-memory`: noeviction, allkeys-lru, allkeys-random, volatile-lru,
    /// volatile-random or volatile-ttl [default: noeviction].
    #[arg(long, value_name = "POLICY", env = "QUORUMOR_MAXMEMORY_POLICY")]
    #[serde(deserialize_with = "file::value")]
    pub(super) maxmemory_policy: Option<EvictionPolicy>,

    /// What eventual mode does with SET NX, pops and other writes that depend on the current value: refuse, or
    /// local to decide on this node's view, so that two nodes may both succeed [default: refuse].
    #[arg(long, value_name = "refuse|local", env = "QUORUMOR_CONDITIONAL_WRITES")]
    #[serde(deserialize_with = "file::value")]
    pub(super) conditional_writes: Option<ConditionalWrites>,

    /// Largest value in eventual mode; 0 selects the default [default and maximum: 64MiB]. Strong
    /// mode has a fixed limit of 16MiB per request.
    #[arg(long, value_name = "SIZE", env = "QUORUMOR_MAX_VALUE", value_parser = parse::size)]
    #[serde(deserialize_with = "file::size")]
    pub(super) max_value: Option<ByteSize>,

    /// Maximum number of Redis client connections [default: 10000].
    #[arg(long, value_name = "N", env = "QUORUMOR_MAX_CLIENTS")]
    #[serde(deserialize_with = "file::value")]
    pub(super) max_clients: Option<NonZeroUsize>,

    /// Threads that serve Redis clients. Reads and writes to different shards run in parallel [default: 1].
    #[arg(long, value_name = "N", env = "QUORUMOR_THREADS", value_parser = parse::threads)]
    #[serde(deserialize_with = "file::threads")]
    pub(super) threads: Option<usize>,

    /// The consistency mode: eventual or strong [default: the cluster's mode; eventual for a new one].
    ///
    /// One node with `strong` is enough for a cluster of 3 or more that has never been in strong mode. Later switches
    /// take a majority of the members that restart with the other value, or `quorumor mode`.
    #[arg(long, value_name = "MODE", env = "QUORUMOR_CONSISTENCY")]
    #[serde(deserialize_with = "file::value", alias = "mode")]
    pub(super) consistency: Option<Mode>,

    /// Divide the keys into this many shards, up to 256; fixed when the cluster is created [default:
    /// every node holds everything].
    #[arg(long, env = "QUORUMOR_SHARDS", value_name = "N")]
    #[serde(deserialize_with = "file::value")]
    pub(super) shards: Option<usize>,

    /// With --shards: how many nodes hold each shard [default: 3].
    #[arg(long, env = "QUORUMOR_REPLICAS", value_name = "R")]
    #[serde(deserialize_with = "file::value")]
    pub(super) replicas: Option<usize>,

    /// Number of voters in strong mode, up to 9; an even number is rounded down. A majority must be
    /// up. Applies when strong mode first starts; change it later with `quorumor mode strong
    /// --voters` [default: begin with 3, grow to 5].
    #[arg(long, value_name = "N", env = "QUORUMOR_VOTERS")]
    #[serde(deserialize_with = "file::value")]
    pub(super) voters: Option<Voters>,

    /// How writes are stamped in eventual mode: lamport (after a partition the busier side wins) or hybrid
    /// (the later write wins) [default: lamport].
    #[arg(long, env = "QUORUMOR_CLOCK")]
    #[serde(deserialize_with = "file::value")]
    pub(super) clock: Option<Clock>,

    /// Hold the cluster at this wire level, so that an upgrade can be rolled back [default: the highest
    /// that all members speak].
    #[arg(long, env = "QUORUMOR_WIRE_LEVEL", value_name = "LEVEL")]
    #[serde(deserialize_with = "file::value")]
    pub(super) wire_level: Option<u8>,

    /// For tests: store data by the rules of this wire level, and link only with nodes that do the same.
    #[arg(long, hide = true)]
    #[serde(skip)]
    pub(super) simulated_wire_level: Option<u8>,

    /// Anti-entropy strategy: push, pull or push-pull [default: push-pull].
    #[arg(long, env = "QUORUMOR_STRATEGY")]
    #[serde(deserialize_with = "file::value")]
    pub(super) strategy: Option<Strategy>,

    /// Whether eventual mode pushes each write at once. With off, only anti-entropy rounds carry it [default: on].
    #[arg(long, value_enum, ignore_case = true, value_name = "on|off", env = "QUORUMOR_EAGER")]
    #[serde(deserialize_with = "file::choice")]
    pub(super) eager: Option<OnOff>,

    /// Time between anti-entropy rounds, such as 100ms [default: 1s].
    #[arg(long, value_name = "TIME", env = "QUORUMOR_INTERVAL")]
    #[serde(deserialize_with = "file::value")]
    pub(super) interval: Option<Interval>,

    /// Maximum number of peers that receive a write directly; the rest get it through relays
    /// [default: 16].
    #[arg(long, value_name = "N", env = "QUORUMOR_FANOUT")]
    #[serde(deserialize_with = "file::value")]
    pub(super) fanout: Option<Fanout>,

    /// A file with the password for Redis clients, backups and administration, and for peers if there is no secret.
    /// The data directory remembers the path; `none` removes the password.
    #[arg(long, value_name = "FILE", env = "QUORUMOR_REQUIREPASS_FILE", value_parser = parse::path())]
    #[serde(deserialize_with = "file::path")]
    pub(super) requirepass_file: Option<PathBuf>,

    /// A PEM certificate chain. With it, the Redis listener accepts only TLS. The data directory remembers the
    /// paths of the TLS files; `none` removes TLS.
    #[arg(long, value_name = "FILE", env = "QUORUMOR_TLS_CERT_FILE", value_parser = parse::path())]
    #[serde(deserialize_with = "file::path")]
    pub(super) tls_cert_file: Option<PathBuf>,

    /// The certificate's private key, in PEM.
    #[arg(long, value_name = "FILE", env = "QUORUMOR_TLS_KEY_FILE", value_parser = parse::path())]
    #[serde(deserialize_with = "file::path")]
    pub(super) tls_key_file: Option<PathBuf>,

    /// PEM authorities; Redis clients must then present a certificate from one of them, and HTTP administration the
    /// password or the data directory's http.token. `none` removes that.
    #[arg(long, value_name = "FILE", env = "QUORUMOR_TLS_CA_CERT_FILE", value_parser = parse::path())]
    #[serde(deserialize_with = "file::path")]
    pub(super) tls_ca_cert_file: Option<PathBuf>,

    /// Who must send the password for backups and administration over HTTP [default: always].
    #[arg(
        long,
        value_enum,
        ignore_case = true,
        value_name = "REMOTE|ALWAYS",
        env = "QUORUMOR_HTTP_AUTH"
    )]
    #[serde(deserialize_with = "file::choice")]
    pub(super) http_auth: Option<HttpAuth>,

    /// Whether clients from other machines are refused while there is no password [default: yes].
    #[arg(
        long,
        value_enum,
        ignore_case = true,
        value_name = "YES|NO",
        env = "QUORUMOR_PROTECTED_MODE"
    )]
    #[serde(deserialize_with = "file::choice")]
    pub(super) protected_mode: Option<YesNo>,

    /// Network profile to emulate on peer links: lan, wifi, wan, … or a .toml file.
    #[arg(long, value_name = "NAME|FILE", env = "QUORUMOR_PROFILE")]
    pub(super) profile: Option<String>,

    /// A file that receives the bound addresses as JSON once all listeners are open.
    #[arg(long, value_name = "FILE", env = "QUORUMOR_READY_FILE", value_parser = parse::path())]
    #[serde(deserialize_with = "file::path")]
    pub(super) ready_file: Option<PathBuf>,
}

/// Whether to look for peers on the LAN.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LookOnLan {
    /// When there is a secret and other machines can reach this one.
    #[value(aliases = ["on", "yes", "true"])]
    Auto,
    /// Never.
    #[value(aliases = ["no", "false"])]
    Off,
}

/// Who must send the password to the admin routes of the HTTP API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum HttpAuth {
    /// Only other machines, so every account on this one can read and change the data.
    Remote,
    /// This machine too.
    Always,
}

/// Yes or no.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum YesNo {
    /// Yes.
    #[value(aliases = ["on", "true"])]
    Yes,
    /// No.
    #[value(aliases = ["off", "false"])]
    No,
}

/// On or off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum OnOff {
    #[value(aliases = ["yes", "true"])]
    On,
    #[value(aliases = ["no", "false"])]
    Off,
}

/// A host, or an address, with or without a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PeerAddress {
    pub(super) host: String,
    pub(super) port: u16,
}

/// A positive length of time, like `1s`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Interval(pub Duration);

/// A positive number of peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "usize")]
pub(crate) struct Fanout(pub usize);

impl TryFrom<usize> for Fanout {
    type Error = &'static str;

    fn try_from(peers: usize) -> Result<Self, Self::Error> {
        match peers {
            0 => Err("the fan-out must be at least 1"),
            _ => Ok(Self(peers)),
        }
    }
}

impl FromStr for Fanout {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let peers: usize =
            text.parse().map_err(|_| format!("{text:?} is not a number of peers"))?;
        Ok(Self::try_from(peers)?)
    }
}

/// How many members vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "usize")]
pub(crate) struct Voters(pub usize);

impl TryFrom<usize> for Voters {
    type Error = String;

    fn try_from(voters: usize) -> Result<Self, Self::Error> {
        match voters {
            1..=VOTERS_MAX => Ok(Self(voters)),
            _ => Err(format!("{voters} voters: expected 1 to {VOTERS_MAX}")),
        }
    }
}

impl FromStr for Voters {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let voters: usize =
            text.parse().map_err(|_| format!("{text:?} is not a number of voters"))?;
        Self::try_from(voters)
    }
}

impl FromStr for Interval {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match parse::duration(text) {
            Ok(time) if time >= Duration::from_millis(1) => Ok(Self(time)),
            Ok(_) => Err(format!("{text:?} is too short: at least 1ms")),
            Err(error) => Err(format!("{text:?} is not a time: {error}")),
        }
    }
}

impl FromStr for PeerAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.trim().contains(char::is_whitespace) {
            return Err(format!("{text:?} has a space: separate several peers with commas"));
        } else if let Some(port) = parse::port_only(text)? {
            return Err(format!("{text:?} has no host: use HOST:{port}, such as localhost:{port}"));
        }
        parse::host_and_port(text, PEER_PORT).map(|(host, port)| Self { host, port })
    }
}

/// Parses a peer address. An empty value, as from an empty environment variable, means no peer.
fn peer_or_none(text: &str) -> Result<Option<PeerAddress>, String> {
    match text.trim() {
        "" => Ok(None),
        text => text.parse().map(Some),
    }
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&text::address(&self.host, self.port))
    }
}

/// Implements `Deserialize` through `FromStr`, so that the configuration file accepts the same text as the flag.
macro_rules! deserialize_as_text {
    ($type:ty) => {
        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}
deserialize_as_text!(Interval);
deserialize_as_text!(PeerAddress);

impl Settings {
    /// Fills unset flags from the `--config` file, and points `data` at this instance's directory.
    pub(super) fn with_config_file(self, config: Option<&Path>) -> Result<Self, Exit> {
        let merged = self.or(config.map(Self::read).transpose()?.unwrap_or_default());
        let merged = Self { is_data_given: merged.data.is_some(), ..merged };
        Ok(match merged.data_directory().filter(|_| merged.instance() != Instance::FIRST) {
            Some(first) => {
                let (data, first_data) =
                    (Some(merged.instance().directory(first)), Some(first.to_owned()));
                Self { data, first_data, ..merged }
            }
            None => merged,
        })
    }

    pub(super) fn instance(&self) -> Instance {
        self.instance.unwrap_or_default()
    }

    /// The data directory of instance 1.
    pub(super) fn first_directory(&self) -> &Path {
        self.first_data.as_deref().or(self.data.as_deref()).unwrap_or(Path::new(DATA_DIRECTORY))
    }

    /// The node's name. The default is the host name, with this instance's suffix.
    pub(super) fn name(&self) -> String {
        self.name.clone().unwrap_or_else(|| machine_name() + &self.instance().suffix())
    }

    /// If `address` has the `default` port, offsets that port for this instance. Any other port is kept.
    fn with_instance_port(&self, mut address: SocketAddr, default: u16) -> SocketAddr {
        address.set_port(self.instance().port(address.port(), default));
        address
    }

    /// Whether the node looks for peers by mDNS, which needs a secret and an address on the LAN.
    pub(super) fn has_discovery(&self) -> bool {
        self.discovery != Some(LookOnLan::Off)
            && self.secret_file.is_some()
            && !self.listen().ip().is_loopback()
    }

    /// The QUIC address. The default host is loopback unless a secret authenticates peers.
    pub(super) fn listen(&self) -> SocketAddr {
        self.listen_with(self.secret_file.is_some())
    }

    /// The QUIC address that the node would use if it had a secret, as it will after a join.
    pub(super) fn listen_with_secret(&self) -> SocketAddr {
        self.listen_with(true)
    }

    /// The QUIC address that the node would use with or without a secret.
    pub(super) fn listen_with(&self, has_secret: bool) -> SocketAddr {
        let address = match self.listen.unwrap_or(Listen::Port(PEER_PORT)) {
            // This machine's own name resolves to loopback here, but peers reach it at a LAN address. So listen on all
            // addresses.
            Listen::OwnName(address) if has_secret => {
                (Ipv4Addr::UNSPECIFIED, address.port()).into()
            }
            Listen::Address(address) | Listen::OwnName(address) => address,
            Listen::Port(port) if has_secret => (Ipv4Addr::UNSPECIFIED, port).into(),
            Listen::Port(port) => (Ipv4Addr::LOCALHOST, port).into(),
        };
        self.with_instance_port(address, PEER_PORT)
    }

    pub(super) fn resp(&self) -> SocketAddr {
        self.with_instance_port(
            self.resp.unwrap_or((Ipv4Addr::LOCALHOST, RESP_PORT).into()),
            RESP_PORT,
        )
    }

    pub(super) fn http(&self) -> SocketAddr {
        self.with_instance_port(
            self.http.unwrap_or((Ipv4Addr::LOCALHOST, HTTP_PORT).into()),
            HTTP_PORT,
        )
    }

    /// The password file, unless there is none or the user has removed it.
    pub(super) fn password_file(&self) -> Option<&Path> {
        named_file(self.requirepass_file.as_deref())
    }

    /// The TLS certificate, its key and the clients' authorities, without those that the user has removed.
    pub(super) fn tls_files(&self) -> [Option<&Path>; 3] {
        [&self.tls_cert_file, &self.tls_key_file, &self.tls_ca_cert_file]
            .map(|it| named_file(it.as_deref()))
    }

    /// The data directory, unless the node runs in memory.
    pub(super) fn data_directory(&self) -> Option<&Path> {
        (self.durability != Some(Durability::None))
            .then(|| self.data.as_deref().unwrap_or(Path::new(DATA_DIRECTORY)))
    }

    /// Returns the settings that must be the same at all members, as (name, value), if they are set. `--shards` and
    /// `--replicas`, the layout, are not included.
    pub(super) fn shared_settings(&self) -> Vec<(&'static str, String)> {
        let all = [
            ("cluster", self.cluster.clone()),
            ("conditional-writes", self.conditional_writes.map(|it| it.to_string())),
            ("clock", self.clock.map(|clock| clock.to_string())),
            ("voters", self.voters.map(|voters| voters.0.to_string())),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }

    /// Returns the shared settings and `layout` as TOML.
    pub(super) fn shared_toml(&self, layout: Option<Layout>) -> String {
        crate::embed::joined::shared_toml(self.shared_settings(), layout)
    }

    /// Reads settings from a TOML file.
    pub(super) fn read(path: &Path) -> Result<Self, InvalidSetting> {
        let name = path.display();
        let text = text::read(path, SMALL_FILE_BYTES_MAX)
            .map_err(|error| InvalidSetting::usage(format!("cannot read {name}: {error}")))?;
        toml::from_str(&text).map_err(|error| InvalidSetting::usage(format!("{name}: {error}")))
    }

    /// Fills each unset setting from `fallback`, such as the settings of a file.
    pub(super) fn or(self, fallback: Self) -> Self {
        Self {
            instance: self.instance.or(fallback.instance),
            first_data: self.first_data,
            is_data_given: self.is_data_given,
            name: self.name.or(fallback.name),
            cluster: self.cluster.or(fallback.cluster),
            listen: self.listen.or(fallback.listen),
            advertise: self.advertise.or(fallback.advertise),
            resp: self.resp.or(fallback.resp),
            http: self.http.or(fallback.http),
            peer: if self.peer.iter().any(Option::is_some) { self.peer } else { fallback.peer },
            secret_file: self.secret_file.or(fallback.secret_file),
            second_secret_file: self.second_secret_file.or(fallback.second_secret_file),
            discovery: self.discovery.or(fallback.discovery),
            data: self.data.or(fallback.data),
            durability: self.durability.or(fallback.durability),
            sync_interval: self.sync_interval.or(fallback.sync_interval),
            salvage: self.salvage || fallback.salvage,
            merge: self.merge || fallback.merge,
            allow_faults: self.allow_faults || fallback.allow_faults,
            max_memory: self.max_memory.or(fallback.max_memory),
            backlog_size: self.backlog_size.or(fallback.backlog_size),
            maxmemory_policy: self.maxmemory_policy.or(fallback.maxmemory_policy),
            conditional_writes: self.conditional_writes.or(fallback.conditional_writes),
            max_value: self.max_value.or(fallback.max_value),
            max_clients: self.max_clients.or(fallback.max_clients),
            threads: self.threads.or(fallback.threads),
            consistency: self.consistency.or(fallback.consistency),
            shards: self.shards.or(fallback.shards),
            replicas: self.replicas.or(fallback.replicas),
            voters: self.voters.or(fallback.voters),
            clock: self.clock.or(fallback.clock),
            wire_level: self.wire_level.or(fallback.wire_level),
            simulated_wire_level: self.simulated_wire_level,
            strategy: self.strategy.or(fallback.strategy),
            eager: self.eager.or(fallback.eager),
            interval: self.interval.or(fallback.interval),
            fanout: self.fanout.or(fallback.fanout),
            requirepass_file: self.requirepass_file.or(fallback.requirepass_file),
            tls_cert_file: self.tls_cert_file.or(fallback.tls_cert_file),
            tls_key_file: self.tls_key_file.or(fallback.tls_key_file),
            tls_ca_cert_file: self.tls_ca_cert_file.or(fallback.tls_ca_cert_file),
            http_auth: self.http_auth.or(fallback.http_auth),
            protected_mode: self.protected_mode.or(fallback.protected_mode),
            profile: self.profile.or(fallback.profile),
            ready_file: self.ready_file.or(fallback.ready_file),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(text: &str) -> Result<(String, u16), String> {
        text.parse::<PeerAddress>().map(|peer| (peer.host, peer.port))
    }

    #[test]
    fn a_peer_is_a_host_with_or_without_a_port() {
        for (text, host, port) in [
            ("10.0.0.1", "10.0.0.1", 7400),
            ("10.0.0.1:9", "10.0.0.1", 9),
            ("ada.lan", "ada.lan", 7400),
            ("ada:8", "ada", 8),
            ("::1", "::1", 7400),
            ("[::1]", "::1", 7400),
            ("[::1]:7", "::1", 7),
        ] {
            assert_eq!(peer(text), Ok((host.to_owned(), port)), "{text}");
        }
        for text in ["", ":7400", "ada:", "ada:x", "a b", "ada:99999"] {
            assert!(peer(text).is_err(), "{text}");
        }
    }

    #[test]
    fn flags_override_the_file_and_invalid_entries_are_refused() {
        let file = "name = 'ada'\npeer = ['10.0.0.1', 'b:1']\ninterval = '50ms'\nfanout = 3\neager = false";
        let file: Settings = toml::from_str(file).unwrap();
        let flags = Settings { name: Some("eve".to_owned()), ..Settings::default() };
        let both = flags.or(file);
        assert_eq!((both.name.as_deref(), both.peer.len()), (Some("eve"), 2));
        assert_eq!((both.fanout, both.eager), (Some(Fanout(3)), Some(OnOff::Off)));
        assert_eq!(both.interval, Some(Interval(Duration::from_millis(50))));
        for wrong in [
            "names = 'ada'",
            "interval = '0s'",
            "peer = [':']",
            "fanout = 0",
            "voters = 10",
            "strategy = 'shove'",
            "eager = 'later'",
        ] {
            assert!(toml::from_str::<Settings>(wrong).is_err(), "{wrong}");
        }
    }
}
