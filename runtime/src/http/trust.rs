//! The certificate authorities that a client trusts.
//!
//! None are built in: they would be as old as the binary, and nobody could remove one.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};

/// A set of trusted certificates.
#[derive(Debug)]
pub struct Trust {
    pub(crate) roots: RootCertStore,
    /// The same certificates, whole. A root store keeps only their names and keys.
    pub(crate) certificates: Vec<CertificateDer<'static>>,
}

impl Trust {
    /// Trusts no server.
    pub fn empty() -> Self {
        Self { roots: RootCertStore::empty(), certificates: Vec::new() }
    }

    /// Trusts those of the host's CAs that can be read. Blocks.
    pub fn host() -> Self {
        let mut trust = Self::empty();
        trust.add_valid(rustls_native_certs::load_native_certs().certs);
        trust
    }

    /// Adds a certificate, which must be valid.
    pub fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), rustls::Error> {
        self.roots.add(certificate.clone())?;
        self.certificates.push(certificate);
        Ok(())
    }

    /// Adds the valid ones, and returns their number.
    pub fn add_valid(&mut self, certificates: Vec<CertificateDer<'static>>) -> usize {
        certificates.into_iter().filter_map(|certificate| self.add(certificate).ok()).count()
    }

    /// A configuration with the standard verification and no client certificate.
    pub fn client_config(&self) -> Result<ClientConfig, rustls::Error> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider);
        let builder = builder.with_safe_default_protocol_versions()?;
        Ok(builder.with_root_certificates(self.roots.clone()).with_no_client_auth())
    }
}
