//! The ports, directory and name that a node has without flags.

/// The port of HTTP unless told otherwise.
pub(super) const HTTP_PORT: u16 = 7402;

/// The port of the Redis protocol unless told otherwise.
pub(super) const RESP_PORT: u16 = 7401;

/// The data directory unless told otherwise.
pub(super) const DATA_DIRECTORY: &str = "quorumor-data";

pub(super) fn machine_name() -> String {
    let host = gethostname::gethostname();
    let name = host.to_string_lossy();
    let name = name.trim();
    if name.is_empty() { "node".to_owned() } else { name.to_owned() }
}
