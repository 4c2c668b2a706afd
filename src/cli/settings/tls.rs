//! Turns the `--tls-*` settings of `node` and `dev` into the Redis listener's TLS configuration.

use std::path::Path;

use crate::api::resp::tls::Tls;

/// Loads the files; `None` if no file is named.
pub(in crate::cli) fn load(
    certificate: Option<&Path>,
    key: Option<&Path>,
    client_ca: Option<&Path>,
) -> Result<Option<Tls>, String> {
    match (certificate, key, client_ca) {
        (None, None, None) => Ok(None),
        (Some(certificate), Some(key), _) => {
            Tls::load(certificate, key, client_ca).map(Some).map_err(|error| error.to_string())
        }
        _ => Err("TLS needs both --tls-cert-file FILE and --tls-key-file FILE".to_owned()),
    }
}

/// How to start `redis-cli` for a listener with these settings, without the port.
pub(in crate::cli) fn redis_cli(
    certificate: Option<&Path>,
    client_ca: Option<&Path>,
) -> &'static str {
    match (certificate, client_ca) {
        (None, _) => "redis-cli",
        (Some(_), None) => "redis-cli --tls --cacert CA_FILE",
        (Some(_), Some(_)) => "redis-cli --tls --cacert CA_FILE --cert FILE --key FILE",
    }
}
