//! The certificate of the HTTPS listener: supplied, or generated once and kept.

use std::error::Error;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use starling_agent::event_loop::Options;
use starling_api::types::Complaint;
pub use tokio_rustls::TlsAcceptor;

const CERTIFICATE_FILE: &str = "http-cert.pem";
const KEY_FILE: &str = "http-key.pem";

pub(crate) fn acceptor(
    options: &Options,
    ips: &[IpAddr],
) -> Result<(TlsAcceptor, String), Complaint> {
    let generated = (options.data.join(CERTIFICATE_FILE), options.data.join(KEY_FILE));
    let (chain, key) = options.tcp.http_certificate.as_ref().unwrap_or(&generated);
    let open = || {
        if options.tcp.http_certificate.is_none() && !chain.exists() {
            let all: std::collections::BTreeSet<_> =
                ips.iter().flat_map(|ip| names(&options.name, *ip)).collect();
            generate(all.into_iter().collect(), chain, key)?;
        }
        let chain: Vec<_> = CertificateDer::pem_file_iter(chain)?.collect::<Result<_, _>>()?;
        // The file may hold the key too, so its text is never handed on.
        let pem = chain
            .iter()
            .map(|it| {
                format!(
                    "-----BEGIN CERTIFICATE-----\n{}-----END CERTIFICATE-----\n",
                    data_encoding::BASE64_MIME.encode(it).replace('\r', "")
                )
            })
            .collect();
        Ok::<_, Box<dyn Error>>((acceptor_with(chain, PrivateKeyDer::from_pem_file(key)?)?, pem))
    };
    open().map_err(|error| {
        Complaint::new(
            "certificate",
            format!("cannot use {} and {}", chain.display(), key.display()),
        )
        .because(error)
        .hint("--http-cert takes a PEM certificate chain, and --http-key its unencrypted PEM key")
    })
}

/// `pem` holds a certificate chain and its key.
pub(crate) fn acceptor_from_pem(pem: &str) -> Result<TlsAcceptor, Box<dyn Error>> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>()?;
    Ok(acceptor_with(chain, PrivateKeyDer::from_pem_slice(pem.as_bytes())?)?)
}

fn acceptor_with(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<TlsAcceptor, rustls::Error> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, key)?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

fn names(node: &str, ip: IpAddr) -> Vec<String> {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let ips = if ip.is_unspecified() {
        if_addrs::get_if_addrs().unwrap_or_default().iter().map(if_addrs::Interface::ip).collect()
    } else {
        vec![ip]
    };
    let names = [node, &host, "localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let all: std::collections::BTreeSet<_> =
        names.into_iter().chain(ips.iter().map(IpAddr::to_string)).collect();
    all.into_iter().filter(|it| it.is_ascii()).collect()
}

/// The certificate appears last, so an interrupted run leaves nothing that is used.
fn generate(names: Vec<String>, chain: &Path, key_file: &Path) -> Result<(), Box<dyn Error>> {
    let (key, mut params) = (rcgen::KeyPair::generate()?, rcgen::CertificateParams::new(names)?);
    // Clients that trust several nodes find each certificate by its subject.
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, format!("Starling {:016x}", rand::random::<u64>()));
    let certificate = params.self_signed(&key)?;
    for (path, text, mode) in
        [(key_file, key.serialize_pem(), 0o600), (chain, certificate.pem(), 0o644)]
    {
        let fresh = path.with_extension("new");
        let mut file =
            OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(&fresh)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(fresh, path)?;
    }
    Ok(())
}

/// Admits only clients with a certificate from this CA. Its own certificate is self-signed and
/// not stored.
pub fn acceptor_for_clients_of(ca: &Path, ip: IpAddr) -> Result<TlsAcceptor, Complaint> {
    let open = || {
        let mut roots = rustls::RootCertStore::empty();
        for certificate in CertificateDer::pem_file_iter(ca)? {
            roots.add(certificate?)?;
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let clients = rustls::server::WebPkiClientVerifier::builder_with_provider(
            roots.into(),
            provider.clone(),
        )
        .build()?;
        let key = rcgen::KeyPair::generate()?;
        let own = rcgen::CertificateParams::new([ip.to_string()])?.self_signed(&key)?;
        let builder =
            ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let config = builder.with_client_cert_verifier(clients).with_single_cert(
            vec![own.der().clone()],
            PrivateKeyDer::Pkcs8(key.serialize_der().into()),
        )?;
        Ok::<_, Box<dyn Error>>(TlsAcceptor::from(Arc::new(config)))
    };
    open().map_err(|error| {
        Complaint::new("certificate", format!("cannot use {}", ca.display()))
            .because(error)
            .hint("give a PEM file with the certificate of a CA")
    })
}
