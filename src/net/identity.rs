//! Cluster authentication and node identity: one shared secret, and one key pair per node.
//!
//! Every node of a cluster holds the same 32-byte [`Secret`]. From it each derives the same certificate authority
//! (HKDF, then Ed25519), and with that authority signs a small certificate for its own key. Links are mutual TLS 1.3
//! with this authority as the only root, so a peer that completes a handshake holds the secret. A node's id is the hash
//! of its public key, read from the connection's certificate and never from a message. The secret therefore lets a node
//! join, but not impersonate another member.
//!
//! While the secret is being rotated, a node holds the old and the new secret. It trusts both authorities, and issues
//! its certificate from a random intermediate key that both have signed, so two nodes link if they share any secret.
//! One authority must never sign the other. Anyone who has only the old secret could present that certificate, and
//! would be accepted by nodes that trust only the new one.
//!
//! Invariants:
//! - A secret never appears in `Debug` output, logs or errors.
//! - A secret file that others can read is refused rather than repaired, because the secret may already have leaked and
//!   the owner should know.
//! - Certificates are valid from 1970 and never expire. A small computer without a clock battery starts in 1970, and an
//!   expiry would add no protection, since any holder of the secret can sign a new certificate. To revoke access,
//!   rotate the secret.
//! - Session resumption and 0-RTT are disabled, so every connection presents its certificate and nothing can be
//!   replayed.
//!
//! Not implemented: wiping secrets from memory (it takes `unsafe` or one more dependency, and the process holds derived
//! keys as long as it runs anyway), and per-node secrets.
//!
//! Sources: RFC 5869 (HKDF), RFC 8018 (PBKDF2), RFC 8410 (Ed25519 in PKCS#8), RFC 8446 (TLS 1.3),
//! RFC 9001 (QUIC-TLS).

use std::fmt;
use std::fs;
use std::io::Write;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use ring::{digest, hkdf, pbkdf2};
use rustls::crypto::{CryptoProvider, ring as provider};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::protocol::model::id::NodeId;
use crate::system::{self, advice};
use crate::text::{self, SMALL_FILE_BYTES_MAX};

/// The TLS server name of every node. Peers are identified by their keys; the name exists only because TLS requires
/// one.
pub(super) const SERVER_NAME: &str = "peer.quorumor";
/// The ALPN protocol id. The handshake fails if the peer offers a different one.
const ALPN: &[u8] = b"quorumor/1";
/// The prefix of a secret's text form, which names the format and its version.
const SECRET_PREFIX: &str = "quorumor-secret-1:";
/// The HKDF label for a node's key pair.
const NODE_KEY_LABEL: &[u8] = b"quorumor node key, version 1";
/// The length of the checksum in a secret's text form. It misses one typing error in 4 billion.
const CHECKSUM_BYTES: usize = 4;
/// The iterations of PBKDF2 for a link key. Nodes with different numbers would not link.
const PASSWORD_ROUNDS: NonZeroU32 = NonZeroU32::new(600_000).expect("it is not zero");

/// The secret that the nodes of one cluster share.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    bytes: [u8; 32],
    /// Takes the place of `bytes` for the certificate authority only; see [`Secret::from_password`].
    password_key: Option<[u8; 32]>,
}

/// A node's key pair, stored as the 32-byte seed from which it is derived.
#[derive(Clone)]
pub struct NodeIdentity {
    seed: [u8; 32],
    node_id: NodeId,
}

/// An error in loading or creating a secret, or in setting up TLS.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The secret file could not be read or written.
    #[error("{action} the secret file {}: {source}", path.display())]
    File {
        /// Either "cannot read" or "cannot write".
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// Users other than the owner may read or write the file.
    #[error(
        "the secret file {} is {}; run {}, and if anybody else may have read it, make a new secret",
        path.display(), advice::describe_exposure(*mode), advice::make_private(path)
    )]
    Permissions {
        /// The file.
        path: PathBuf,
        /// Its permission bits; on Windows always 666.
        mode: u32,
    },
    /// The text is not a secret.
    #[error(
        "{place} holds no cluster secret: {problem}; expected one line \
         `{SECRET_PREFIX}<72 hexadecimal digits>` as written by `quorumor keygen`"
    )]
    Malformed {
        /// The file, or "the text".
        place: String,
        /// What is wrong, without showing the text.
        problem: &'static str,
    },
    /// The operating system gave no random bytes.
    #[error("no random bytes from the operating system: {0}")]
    Random(#[from] getrandom::Error),
    /// A certificate could not be made.
    #[error("cannot make a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    /// TLS refused its configuration.
    #[error("cannot set up TLS: {0}")]
    Tls(String),
}

impl Secret {
    /// Generates a secret from the operating system's random source.
    ///
    /// # Errors
    /// [`IdentityError::Random`] when that source fails.
    pub fn generate() -> Result<Self, IdentityError> {
        Ok(Self::from_bytes(random_bytes()?))
    }

    /// Generates a secret for one run of one process. It is never stored, so no other process can join.
    ///
    /// # Errors
    /// [`IdentityError::Random`] when the operating system's random source fails.
    pub fn ephemeral() -> Result<Self, IdentityError> {
        Self::generate()
    }

    /// Returns the well-known secret, for nodes that are reachable only from their own machine.
    pub(crate) fn public() -> Self {
        Self::from_bytes(sha256(b"quorumor without a secret: this machine only"))
    }

    /// Returns the key for the links of a node that has a password but no secret. It takes some tenths of a second,
    /// because anyone who can connect to the node can test guesses against its certificate.
    ///
    /// Only nodes with the same password link. In all else it is the public secret, so a data directory keeps its
    /// cluster ID when its password changes.
    pub(crate) fn from_password(password: &[u8]) -> Self {
        let mut key = [0; 32];
        let salt = b"quorumor link key from a password, version 1";
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, PASSWORD_ROUNDS, salt, password, &mut key);
        Self { password_key: Some(key), ..Self::public() }
    }

    /// Whether this stands in for a missing secret, with or without a password.
    pub(super) fn is_public(&self) -> bool {
        self.bytes == Self::public().bytes
    }

    fn from_bytes(bytes: [u8; 32]) -> Self {
        Self { bytes, password_key: None }
    }

    /// Reads the secret from `path`. Lines that begin with `#` and empty lines are skipped.
    ///
    /// # Errors
    /// When the file cannot be read, when its group or others may read or write it (the error says
    /// how to repair that), or when it holds something else. Nothing is changed.
    pub fn read(path: &Path) -> Result<Self, IdentityError> {
        let bytes = read_private(path)?;
        let place = || format!("the secret file {}", path.display());
        let text = text::decode(&bytes).map_err(|_| IdentityError::Malformed {
            place: place(),
            problem: "it is not text (save it as UTF-8)",
        })?;
        let mut lines =
            text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let secret = parse_secret(lines.next().unwrap_or_default())
            .map_err(|problem| IdentityError::Malformed { place: place(), problem })?;
        match lines.next() {
            None => Ok(secret),
            Some(_) => Err(IdentityError::Malformed {
                place: place(),
                problem: "there is more than one line",
            }),
        }
    }

    /// Writes the secret to a new file that only its owner may read, and makes it durable.
    ///
    /// # Errors
    /// When the file exists already (it is left as it is: it may be the only copy of the secret of a
    /// running cluster) or cannot be written.
    pub fn write_new(&self, path: &Path) -> Result<(), IdentityError> {
        let write = || -> std::io::Result<()> {
            let mut file = system::create_secret(path)?;
            file.write_all(self.to_file_text().as_bytes())?;
            system::sync_all(&file)?;
            system::sync_parent(path)
        };
        write().map_err(|source| IdentityError::File {
            action: "cannot write",
            path: path.to_owned(),
            source,
        })
    }

    /// The secret as text, for its file or an invitation's encrypted payload. There is no `Display` on purpose.
    pub fn to_text(&self) -> String {
        let mut bytes = self.bytes.to_vec();
        bytes.extend_from_slice(&checksum(&self.bytes));
        format!("{SECRET_PREFIX}{}", HEX.encode(&bytes))
    }

    /// The contents of a secret file.
    pub(crate) fn to_file_text(&self) -> String {
        format!("# A Quorumor cluster secret: whoever holds it is a member.\n{}\n", self.to_text())
    }

    /// Returns the tag that identifies the cluster in LAN announcements, and serves as its ID in `cluster_id.rs`. It is
    /// derived from the secret and the cluster's name, and reveals neither.
    pub(crate) fn discovery_tag(&self, cluster: &str) -> [u8; 8] {
        let purpose = format!("quorumor discovery tag, version 1: {cluster}");
        let [a, b, c, d, e, f, g, h, ..] = derive_key(&self.bytes, purpose.as_bytes());
        [a, b, c, d, e, f, g, h]
    }

    /// Derives the certificate authority, which is the same for every holder of the secret.
    fn authority(&self) -> Result<Authority, IdentityError> {
        let seed = self.password_key.unwrap_or(self.bytes);
        let key = ed25519_key(&derive_key(&seed, b"quorumor cluster authority, version 1"))?;
        let mut params = rcgen::CertificateParams::new(Vec::<String>::new())?;
        // Each authority has a distinct name, so that another cluster's certificate fails with "unknown issuer" rather
        // than "bad signature".
        let key_hash = HEX.encode(&sha256(rcgen::PublicKeyData::der_bytes(&key))[..8]);
        params.distinguished_name = rcgen::DistinguishedName::new();
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, format!("quorumor cluster {key_hash}"));
        // Allow one intermediate certificate, for a rotation.
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Constrained(1));
        params.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign];
        set_unlimited_validity(&mut params);
        Ok(Authority::self_signed(params, key)?)
    }
}

impl FromStr for Secret {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_secret(text.trim())
            .map_err(|problem| IdentityError::Malformed { place: "the text".to_owned(), problem })
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(hidden)")
    }
}

impl NodeIdentity {
    /// Generates an identity from the operating system's random source.
    ///
    /// # Errors
    /// [`IdentityError::Random`] when that source fails.
    pub fn fresh() -> Result<Self, IdentityError> {
        Self::from_seed(random_bytes()?)
    }

    /// Derives an identity deterministically from `seed`. Anyone who knows the seed can impersonate the node.
    ///
    /// # Errors
    /// [`IdentityError::Certificate`] if the key cannot be created, which does not happen with 32 bytes.
    pub fn from_seed(seed: [u8; 32]) -> Result<Self, IdentityError> {
        let key = ed25519_key(&derive_key(&seed, NODE_KEY_LABEL))?;
        let node_id = node_id_of_key(&rcgen::PublicKeyData::subject_public_key_info(&key));
        Ok(Self { seed, node_id })
    }

    /// Returns the seed, for storing the identity on disk. It is as sensitive as the private key.
    pub fn seed(&self) -> &[u8; 32] {
        &self.seed
    }

    /// The id by which peers know this node.
    pub fn node_id(&self) -> NodeId {
        self.node_id
    }

    /// Derives a node-specific key for `purpose`, which stays the same across restarts.
    pub(super) fn derive_key(&self, purpose: &[u8]) -> [u8; 32] {
        derive_key(&self.seed, purpose)
    }
}

impl fmt::Debug for NodeIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeIdentity({:?})", self.node_id)
    }
}

/// The cluster's certificate authority: its key and the trusted root certificate.
type Authority = rcgen::CertifiedIssuer<'static, rcgen::KeyPair>;

/// A node's TLS client and server configurations, with its certificate and trusted roots.
pub(super) struct TlsConfigs {
    /// For connections that the node dials.
    pub(super) client: rustls::ClientConfig,
    /// For connections that it accepts.
    pub(super) server: rustls::ServerConfig,
}

/// Sets up mutual TLS 1.3 for `identity` in the cluster of `secret`, and of `second_secret` if given. `has_aes` says
/// whether this processor has AES instructions.
pub(super) fn tls_configs(
    secret: &Secret,
    second_secret: Option<&Secret>,
    identity: &NodeIdentity,
    has_aes: bool,
) -> Result<TlsConfigs, IdentityError> {
    let tls_error = |error: &dyn fmt::Display| IdentityError::Tls(error.to_string());
    let authorities = std::iter::once(secret).chain(second_secret).map(Secret::authority);
    let authorities = authorities.collect::<Result<Vec<_>, _>>()?;
    let key = ed25519_key(&identity.derive_key(NODE_KEY_LABEL))?;
    let chain = certificate_chain(&authorities, &key)?;
    let private_key =
        || PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialized_der().to_vec()));

    let mut roots = rustls::RootCertStore::empty();
    for authority in &authorities {
        roots.add(authority.der().clone()).map_err(|error| tls_error(&error))?;
    }
    let roots = Arc::new(roots);
    let provider = crypto_provider(has_aes);

    let verifier = rustls::server::WebPkiClientVerifier::builder_with_provider(
        Arc::clone(&roots),
        Arc::clone(&provider),
    )
    .build()
    .map_err(|error| tls_error(&error))?;
    let mut server = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| tls_error(&error))?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain.clone(), private_key())
        .map_err(|error| tls_error(&error))?;
    server.alpn_protocols = vec![ALPN.to_vec()];
    // This lets the side without AES instructions choose the cipher, whichever of the two dials.
    server.ignore_client_order = !has_aes;
    server.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    server.max_early_data_size = 0;

    let mut client = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| tls_error(&error))?
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, private_key())
        .map_err(|error| tls_error(&error))?;
    client.alpn_protocols = vec![ALPN.to_vec()];
    client.resumption = rustls::client::Resumption::disabled();
    client.enable_early_data = false;
    Ok(TlsConfigs { client, server })
}

/// Returns a client configuration that trusts the cluster's root but presents no certificate.
#[cfg(test)]
pub(super) fn tls_without_certificate(secret: &Secret) -> rustls::ClientConfig {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(secret.authority().unwrap().der().clone()).unwrap();
    let mut client = rustls::ClientConfig::builder_with_provider(crypto_provider(true))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    client.alpn_protocols = vec![ALPN.to_vec()];
    client
}

/// Returns the id of the node that a certificate belongs to.
///
/// # Errors
/// When the bytes are not a certificate, which cannot happen after a successful handshake.
pub(super) fn node_id_of_certificate(der: &CertificateDer<'_>) -> Result<NodeId, webpki::Error> {
    let certificate = webpki::EndEntityCert::try_from(der)?;
    Ok(node_id_of_key(&certificate.subject_public_key_info()))
}

/// Returns ring's cryptography, with the fastest cipher first. That is AES-128 on a processor with AES instructions,
/// and ChaCha20 on others.
fn crypto_provider(has_aes: bool) -> Arc<CryptoProvider> {
    let mut cipher_suites = vec![
        provider::cipher_suite::TLS13_AES_128_GCM_SHA256,
        provider::cipher_suite::TLS13_AES_256_GCM_SHA384,
    ];
    let chacha_index = if has_aes { cipher_suites.len() } else { 0 };
    cipher_suites.insert(chacha_index, provider::cipher_suite::TLS13_CHACHA20_POLY1305_SHA256);
    // rustls deprecates this because ring has no post-quantum key exchange.
    #[allow(deprecated, reason = "the only constructor of the ring provider")]
    let defaults = provider::default_provider();
    // Put X25519 first. The default order depends on the rustls version, and P-384 makes a handshake several times
    // slower.
    let kx_groups = vec![
        provider::kx_group::X25519,
        provider::kx_group::SECP256R1,
        provider::kx_group::SECP384R1,
    ];
    Arc::new(CryptoProvider { cipher_suites, kx_groups, ..defaults })
}

/// Returns the certificates that prove `key` to a peer that trusts any one of `authorities`. With several authorities,
/// a random intermediate key signs the leaf, and each authority signs that key.
fn certificate_chain(
    authorities: &[Authority],
    key: &rcgen::KeyPair,
) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    if let [authority] = authorities {
        return Ok(vec![leaf_certificate(authority, key)?]);
    }
    let mut params = rcgen::CertificateParams::new(Vec::<String>::new())?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(rcgen::DnType::CommonName, "quorumor rotation");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Constrained(0));
    params.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign];
    set_unlimited_validity(&mut params);
    let intermediate = Authority::self_signed(params.clone(), ed25519_key(&random_bytes()?)?)?;
    let mut chain = vec![leaf_certificate(&intermediate, key)?];
    for authority in authorities {
        chain.push(params.signed_by(intermediate.key(), authority)?.der().clone());
    }
    Ok(chain)
}

/// A node's certificate for its own key.
fn leaf_certificate(
    authority: &Authority,
    key: &rcgen::KeyPair,
) -> Result<CertificateDer<'static>, IdentityError> {
    let mut params = rcgen::CertificateParams::new(vec![SERVER_NAME.to_owned()])?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.key_usages = vec![rcgen::KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![
        rcgen::ExtendedKeyUsagePurpose::ServerAuth,
        rcgen::ExtendedKeyUsagePurpose::ClientAuth,
    ];
    set_unlimited_validity(&mut params);
    Ok(params.signed_by(key, authority)?.der().clone())
}

/// Sets the validity from the start of 1970 to the end of 9999, which RFC 5280 (4.1.2.5) defines as "no expiry".
fn set_unlimited_validity(params: &mut rcgen::CertificateParams) {
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    params.not_after = rcgen::date_time_ymd(9999, 12, 31);
}

/// The first 16 bytes of the SHA-256 of a public key in its standard form (SubjectPublicKeyInfo).
fn node_id_of_key(public_key_info: &[u8]) -> NodeId {
    let hash = sha256(public_key_info);
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&hash[..16]);
    NodeId::from_bytes(bytes)
}

/// An Ed25519 key pair from its 32-byte seed, in the form of RFC 8410.
fn ed25519_key(seed: &[u8; 32]) -> Result<rcgen::KeyPair, IdentityError> {
    // The DER bytes that precede the seed in a PKCS#8 private key for Ed25519.
    const PKCS8_V1_PREFIX: [u8; 16] = [
        0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04,
        0x20,
    ];
    let der = [PKCS8_V1_PREFIX.as_slice(), seed].concat();
    let der = PrivatePkcs8KeyDer::from(der);
    Ok(rcgen::KeyPair::from_pkcs8_der_and_sign_algo(&der, &rcgen::PKCS_ED25519)?)
}

/// Derives the key for one purpose from a secret (HKDF-SHA-256).
fn derive_key(secret: &[u8; 32], purpose: &[u8]) -> [u8; 32] {
    let mut key = [0; 32];
    hkdf::Salt::new(hkdf::HKDF_SHA256, b"quorumor")
        .extract(secret)
        .expand(&[purpose], hkdf::HKDF_SHA256)
        .and_then(|okm| okm.fill(&mut key))
        .expect("32 bytes are what one block of HKDF-SHA-256 gives");
    key
}

fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest::digest(&digest::SHA256, bytes).as_ref());
    hash
}

fn checksum(secret: &[u8; 32]) -> [u8; CHECKSUM_BYTES] {
    // Hash a derived value, so that the checksum reveals nothing about the secret itself.
    let hash = sha256(&derive_key(secret, b"quorumor secret checksum, version 1"));
    [hash[0], hash[1], hash[2], hash[3]]
}

fn random_bytes() -> Result<[u8; 32], IdentityError> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}

/// Parses a secret's text form. The error never quotes the text.
fn parse_secret(text: &str) -> Result<Secret, &'static str> {
    let digits = text.strip_prefix(SECRET_PREFIX).ok_or(if text.is_empty() {
        "it is empty"
    } else if text.starts_with("quorumor-secret-") {
        "it is of a version that this program does not know"
    } else {
        "it does not begin with `quorumor-secret-1:`"
    })?;
    let bytes = HEX.decode(digits.as_bytes()).map_err(|_| "it is not hexadecimal")?;
    let (secret, given_checksum) = bytes.split_first_chunk::<32>().ok_or("it is too short")?;
    if given_checksum.len() != CHECKSUM_BYTES {
        return Err("it is of the wrong length");
    }
    if given_checksum != checksum(secret) {
        return Err("its checksum is wrong: a digit was changed or left out");
    }
    Ok(Secret::from_bytes(*secret))
}

/// Reads a short file that holds a secret of any kind.
///
/// # Errors
/// When the file cannot be read, or when other accounts may read or write it.
pub(crate) fn read_private(path: &Path) -> Result<Vec<u8>, IdentityError> {
    let file_error =
        |source| IdentityError::File { action: "cannot read", path: path.to_owned(), source };
    let file = fs::File::open(path).map_err(file_error)?;
    if let Some(mode) = system::exposed_mode(&file).map_err(file_error)? {
        return Err(IdentityError::Permissions { path: path.to_owned(), mode });
    }
    text::read_bounded(file, SMALL_FILE_BYTES_MAX).map_err(file_error)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of different releases must derive the same key. The expected one is from Python's `hashlib`.
    #[test]
    fn a_password_gives_a_fixed_key_and_the_public_cluster_id() {
        let secret = Secret::from_password(b"sesame");
        let expected = "07e8d09612ae9fc58d47ea64aaa76fc7836b9422c308dd1e6ccf4f637dec34e9";
        assert_eq!(HEX.encode(&secret.password_key.unwrap()), expected);
        assert!(secret.is_public());
        assert_eq!(secret.discovery_tag("a"), Secret::public().discovery_tag("a"));
    }

    #[test]
    fn a_secret_round_trips_through_text_and_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cluster.secret");
        let secret = Secret::generate().unwrap();
        assert_eq!(secret.to_text().parse::<Secret>().unwrap(), secret);
        secret.write_new(&path).unwrap();
        assert_eq!(Secret::read(&path).unwrap(), secret);
        let again = Secret::generate().unwrap().write_new(&path).unwrap_err().to_string();
        assert!(again.contains("cannot write"), "{again}");
        assert_eq!(Secret::read(&path).unwrap(), secret, "an existing file is left alone");
    }

    #[cfg(unix)]
    #[test]
    fn a_file_open_to_others_is_refused_with_the_remedy() {
        use std::os::unix::fs::PermissionsExt;
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cluster.secret");
        Secret::generate().unwrap().write_new(&path).unwrap();
        for mode in [0o640, 0o604, 0o620, 0o602, 0o666] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            let error = Secret::read(&path).unwrap_err();
            assert!(matches!(error, IdentityError::Permissions { .. }), "{mode:o}");
            let text = error.to_string();
            assert!(text.contains("chmod 600") && text.contains(&format!("{mode:o}")), "{text}");
        }
        fs::set_permissions(&path, fs::Permissions::from_mode(0o400)).unwrap();
        Secret::read(&path).unwrap();
    }

    /// Each error names the problem, and never quotes the input.
    #[test]
    fn malformed_secrets_are_refused_without_being_shown() {
        let good = Secret::from_bytes([7; 32]).to_text();
        let mut flipped = good.clone();
        flipped.replace_range(30..31, if &good[30..31] == "0" { "1" } else { "0" });
        let cases = [
            (String::new(), "empty"),
            ("correct horse".to_owned(), "begin with"),
            (good.replace("-1:", "-9:"), "version"),
            (good.replace("0707", "zz07"), "hexadecimal"),
            (good[..40].to_owned(), "too short"),
            (format!("{good}00"), "length"),
            (flipped, "checksum"),
        ];
        for (text, expected) in cases {
            let error = text.parse::<Secret>().unwrap_err().to_string();
            assert!(error.contains(expected), "{expected}: {error}");
            assert!(!error.contains("0707") && !error.contains("horse"), "{error}");
        }
        assert_eq!(format!("{:?}", Secret::from_bytes([7; 32])), "Secret(hidden)");
    }

    #[test]
    fn a_missing_file_and_a_second_secret_are_reported() {
        let directory = tempfile::tempdir().unwrap();
        let missing = Secret::read(&directory.path().join("nothing")).unwrap_err().to_string();
        assert!(missing.contains("nothing") && missing.contains("cannot read"), "{missing}");
        let path = directory.path().join("two");
        Secret::generate().unwrap().write_new(&path).unwrap();
        let mut file = fs::OpenOptions::new().append(true).open(&path).unwrap();
        writeln!(file, "{}", Secret::generate().unwrap().to_text()).unwrap();
        let error = Secret::read(&path).unwrap_err().to_string();
        assert!(error.contains("more than one line"), "{error}");
    }

    #[test]
    fn the_seed_determines_the_id_and_the_certificate_carries_it() {
        let identity = NodeIdentity::from_seed([3; 32]).unwrap();
        assert_eq!(NodeIdentity::from_seed([3; 32]).unwrap().node_id(), identity.node_id());
        assert_ne!(NodeIdentity::from_seed([4; 32]).unwrap().node_id(), identity.node_id());
        let authority = Secret::from_bytes([1; 32]).authority().unwrap();
        let key = ed25519_key(&identity.derive_key(NODE_KEY_LABEL)).unwrap();
        let certificate = leaf_certificate(&authority, &key).unwrap();
        assert_eq!(node_id_of_certificate(&certificate).unwrap(), identity.node_id());
        assert!(!format!("{identity:?}").contains("3, 3"));
    }

    #[test]
    fn every_holder_of_a_secret_derives_the_same_authority() {
        let key_of = |secret: &Secret| secret.authority().unwrap().key().serialize_der();
        assert_eq!(key_of(&Secret::from_bytes([1; 32])), key_of(&Secret::from_bytes([1; 32])));
        assert_ne!(key_of(&Secret::from_bytes([1; 32])), key_of(&Secret::from_bytes([2; 32])));
    }

    #[test]
    fn a_link_uses_chacha20_if_either_side_lacks_aes_instructions() {
        use rustls::CipherSuite::{TLS13_AES_128_GCM_SHA256, TLS13_CHACHA20_POLY1305_SHA256};
        let (secret, identity) = (Secret::generate().unwrap(), NodeIdentity::fresh().unwrap());
        let configs = |has_aes| tls_configs(&secret, None, &identity, has_aes).unwrap();
        for (client_has_aes, server_has_aes) in
            [(true, true), (true, false), (false, true), (false, false)]
        {
            let name = SERVER_NAME.try_into().unwrap();
            let client = rustls::ClientConnection::new(configs(client_has_aes).client.into(), name);
            let mut hello = Vec::new();
            client.unwrap().write_tls(&mut hello).unwrap();
            let mut server =
                rustls::ServerConnection::new(configs(server_has_aes).server.into()).unwrap();
            server.read_tls(&mut hello.as_slice()).unwrap();
            server.process_new_packets().unwrap();
            let expected = if client_has_aes && server_has_aes {
                TLS13_AES_128_GCM_SHA256
            } else {
                TLS13_CHACHA20_POLY1305_SHA256
            };
            assert_eq!(server.negotiated_cipher_suite().unwrap().suite(), expected);
        }
    }
}
