//! Certificate verification that also accepts a trusted self-signed certificate.
//!
//! `openssl req -x509` marks its certificate as a CA, and webpki refuses a CA as a server
//! certificate. Go and OpenSSL accept one that is itself in the trust store, and so does this.
//! Its validity period, its names and the handshake signature are still checked.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use super::RegistryError;
use crate::http::Trust;

/// Trusts the host's authorities and those in `files` and `pem`. Errors name `host`. Blocks.
pub(super) fn client_config(
    files: &[PathBuf],
    pem: &str,
    host: &str,
) -> Result<ClientConfig, RegistryError> {
    let mut trust = Trust::host();
    trust.add_valid(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect());
    for path in files {
        let bad = |source| RegistryError::Authorities { path: path.clone(), source };
        let certificates = CertificateDer::pem_file_iter(path)
            .and_then(Iterator::collect::<Result<Vec<_>, _>>)
            .map_err(|error| bad(io::Error::other(error)))?;
        if trust.add_valid(certificates) == 0 {
            return Err(bad(io::Error::other("it holds no certificate")));
        }
    }
    if trust.roots.is_empty() {
        return Err(RegistryError::NoAuthorities { host: host.to_owned() });
    }
    let failed = |source| RegistryError::Tls { host: host.to_owned(), source };
    let mut config = trust.client_config().map_err(|error| failed(io::Error::other(error)))?;
    let provider = Arc::clone(config.crypto_provider());
    let standard = WebPkiServerVerifier::builder_with_provider(Arc::new(trust.roots), provider)
        .build()
        .map_err(|error| failed(io::Error::other(error)))?;
    let verifier = Verifier { standard, trusted: trust.certificates };
    config.dangerous().set_certificate_verifier(Arc::new(verifier));
    Ok(config)
}

#[derive(Debug)]
struct Verifier {
    standard: Arc<WebPkiServerVerifier>,
    /// The certificates of the trust store.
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
        match self.standard.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            // webpki checks the validity period before the CA flag. A test holds it to that.
            Err(error) if is_ca_as_server(&error) => {
                if !self.trusted.iter().any(|trusted| trusted[..] == certificate[..]) {
                    return Err(CertificateError::UnknownIssuer.into());
                }
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}

fn is_ca_as_server(error: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(other)) = error else { return false };
    matches!(other.0.downcast_ref::<webpki::Error>(), Some(webpki::Error::CaUsedAsEndEntity))
}
