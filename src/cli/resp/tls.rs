//! The TLS settings of the command line's Redis client.
//!
//! `openssl req -x509` marks its self-signed certificate as a certificate authority, and webpki refuses an authority's
//! certificate as a server's own. OpenSSL's clients accept such a certificate if they were told to trust it, and so
//! does `Verifier`.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

use crate::api::resp::tls::{read_certificates, read_key};
use crate::text;

/// The largest CA file: several times a system's whole trust store.
const CA_FILE_BYTES_MAX: u64 = 4 << 20;

/// The DER of the object identifiers `extKeyUsage` and `serverAuth` (RFC 5280, section 4.2.1.12).
const EXTENDED_KEY_USAGE: &[u8] = b"\x06\x03\x55\x1d\x25";
const SERVER_AUTHENTICATION: &[u8] = b"\x06\x08\x2b\x06\x01\x05\x05\x07\x03\x01";

/// A configuration that trusts the certificates in `ca_file`, or else the system's. `identity` names the files of
/// a client certificate and its key.
pub(in crate::cli) fn client_config(
    ca_file: Option<&Path>,
    identity: Option<(&Path, &Path)>,
) -> Result<Arc<ClientConfig>, String> {
    let trust_source = ca_file.map_or("the system's trust store".into(), Path::to_string_lossy);
    let unusable = |why: &dyn std::fmt::Display| format!("{trust_source}: {why}");
    let trusted = match ca_file {
        None => rustls_native_certs::load_native_certs().certs,
        Some(path) => {
            let pem = text::read(path, CA_FILE_BYTES_MAX).map_err(|why| unusable(&why))?;
            let certificates = CertificateDer::pem_slice_iter(pem.as_ref());
            certificates.collect::<Result<_, _>>().map_err(|why| unusable(&why))?
        }
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    #[allow(deprecated, reason = "the only constructor of the ring provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let webpki_verifier =
        WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(&provider))
            .build()
            .map_err(|_| unusable(&"found no PEM certificate to trust"))?;
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { webpki_verifier, trusted }));
    let Some((certificate, key)) = identity else { return Ok(config.with_no_client_auth().into()) };
    let chain = read_certificates("certificate", certificate).map_err(|why| why.to_string())?;
    let private_key = read_key(key).map_err(|why| why.to_string())?;
    config.with_client_auth_cert(chain, private_key).map(Arc::new).map_err(|why| {
        format!("cannot use {} as the key of {}: {why}", key.display(), certificate.display())
    })
}

/// Accepts what webpki accepts, and an authority's certificate that is itself one of the trusted ones.
#[derive(Debug)]
struct Verifier {
    webpki_verifier: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.webpki_verifier.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            Err(Error::InvalidCertificate(CertificateError::Other(cause)))
                if matches!(cause.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity)) => {}
            result => return result,
        }
        // webpki has checked the dates by now, but neither the issuer, the purpose nor the name.
        if !self.trusted.iter().any(|trusted| trusted == certificate) {
            return Err(CertificateError::UnknownIssuer.into());
        }
        // If the certificate restricts its purposes, they must include server authentication. A byte search is enough
        // in place of parsing, since the user has chosen to trust this very certificate.
        let contains_oid = |identifier| memchr::memmem::find(certificate, identifier).is_some();
        if contains_oid(EXTENDED_KEY_USAGE) && !contains_oid(SERVER_AUTHENTICATION) {
            return Err(CertificateError::InvalidPurpose.into());
        }
        verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki_verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki_verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki_verifier.supported_verify_schemes()
    }
}
