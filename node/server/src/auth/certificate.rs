//! The certificates of the HTTPS listeners: supplied, or issued by the node's own authority.

use std::error::Error;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use starling_agent::event_loop::TcpRequest;
use starling_agent::host::authority::{Authority, Failure, Names, Subject, public_part};
use starling_agent::service::Service;
use starling_api::types::Complaint;
use tokio::sync::Mutex;
pub use tokio_rustls::TlsAcceptor;

const CERTIFICATE_FILE: &str = "http-cert.pem";
const KEY_FILE: &str = "http-key.pem";

/// It is kept because a browser remembers the certificate that its user has accepted.
const ISSUED_FILE: &str = "http-listener.pem";

/// A host may have any number of addresses, so a certificate with more names starts over.
const NAMES_MAX: usize = 256;

pub(crate) struct Certificates {
    /// Presents the configured files as they are.
    fixed: Arc<ServerConfig>,
    /// `None` for a supplied certificate.
    issuer: Option<Issuer>,
}

struct Issuer {
    authority: Authority,
    subject: Subject,
    file: PathBuf,
    issued: Mutex<Issued>,
}

#[derive(Default)]
struct Issued {
    /// The listener's certificate and key.
    pem: String,
    names: Names,
    /// With the cluster's authorities that its chain leads to.
    config: Option<(Vec<String>, Arc<ServerConfig>)>,
}

impl Certificates {
    /// Also returns the certificates of the configured file.
    pub(crate) fn open(
        request: &TcpRequest,
        ips: &[IpAddr],
    ) -> Result<(Arc<Self>, String), Complaint> {
        let generated = (request.data.join(CERTIFICATE_FILE), request.data.join(KEY_FILE));
        let (chain, key) = request.options.http_certificate.as_ref().unwrap_or(&generated);
        let open = || {
            if request.options.http_certificate.is_none() && !chain.exists() {
                let [public, private] = Authority::generate(
                    &ips.iter().flat_map(|ip| names(&request.name, *ip)).collect(),
                )?;
                // The certificate appears last, so an interrupted run leaves nothing that is used.
                save(key, &private, 0o600)?;
                save(chain, &public, 0o644)?;
            }
            let certificates = CertificateDer::pem_file_iter(chain)?.collect::<Result<_, _>>()?;
            let fixed = config_with(certificates, PrivateKeyDer::from_pem_file(key)?)?;
            let public = public_part(&String::from_utf8_lossy(&fs::read(chain)?));
            let issuer = match Subject::of(&public) {
                Ok(subject) if *chain == generated.0 && subject.is_generated() => {
                    let authority = Authority::open(&(public.clone() + &fs::read_to_string(key)?))?;
                    Some(Issuer::new(authority, subject, request.data.join(ISSUED_FILE)))
                }
                _ => None,
            };
            Ok::<_, Failure>((Arc::new(Self { fixed, issuer }), public))
        };
        open().map_err(|error| {
            Complaint::new(
                "certificate",
                format!("cannot use {} and {}", chain.display(), key.display()),
            )
            .because(error)
            .hint(
                "--http-cert takes a PEM certificate chain, and --http-key its unencrypted PEM key",
            )
        })
    }

    /// `pem` holds a certificate chain and its key.
    pub(crate) fn fixed(pem: &str) -> Result<Arc<Self>, Failure> {
        Ok(Arc::new(Self { fixed: config_of(pem)?, issuer: None }))
    }

    /// For a client that has connected to this address, and may have sent a server name.
    pub(crate) async fn config(
        &self,
        service: &Service,
        address: IpAddr,
        name: Option<String>,
    ) -> Arc<ServerConfig> {
        let Some(issuer) = &self.issuer else { return self.fixed.clone() };
        // The certificate of a released version can sign nothing, and its clients trust nothing else.
        if !issuer.subject.is_authority
            && issuer.subject.names.contains(&name.unwrap_or_else(|| address.to_string()))
        {
            return self.fixed.clone();
        }
        issuer.config(service, address).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot issue the listener's certificate");
            self.fixed.clone()
        })
    }
}

impl Issuer {
    fn new(authority: Authority, subject: Subject, file: PathBuf) -> Self {
        let pem = fs::read_to_string(&file).unwrap_or_default();
        let kept = Subject::of(&pem)
            .ok()
            .filter(|kept| kept.issuer == subject.signer() && config_of(&pem).is_ok());
        let issued =
            kept.map(|kept| Issued { pem, names: kept.names, config: None }).unwrap_or_default();
        Self { authority, subject, file, issued: Mutex::new(issued) }
    }

    async fn config(
        &self,
        service: &Service,
        address: IpAddr,
    ) -> Result<Arc<ServerConfig>, Failure> {
        let (trust, mut names) = (service.trust().await?, self.subject.names.clone());
        names.extend(trust.addresses.iter().map(ToString::to_string).chain([address.to_string()]));
        let (mut issued, authorities) = (self.issued.lock().await, trust.usable());
        if !names.is_subset(&issued.names) {
            names.extend(issued.names.iter().filter(|_| issued.names.len() < NAMES_MAX).cloned());
            *issued = Issued { pem: self.authority.issue(&names)?, names, config: None };
            // A full or slow disk must not hold up the handshake.
            let (file, pem) = (self.file.clone(), issued.pem.clone());
            tokio::task::spawn_blocking(move || {
                save(&file, &pem, 0o600).inspect_err(
                    |error| tracing::warn!(%error, "cannot save the listener's certificate"),
                )
            });
        }
        if let Some((_, config)) = issued.config.as_ref().filter(|(known, _)| *known == authorities)
        {
            return Ok(config.clone());
        }
        let config =
            config_of(&(issued.pem.clone() + &service.cross_sign(&trust, &self.authority)?))?;
        issued.config = Some((authorities, config.clone()));
        Ok(config)
    }
}

fn config_of(pem: &str) -> Result<Arc<ServerConfig>, Failure> {
    let chain = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>()?;
    Ok(config_with(chain, PrivateKeyDer::from_pem_slice(pem.as_bytes())?)?)
}

fn config_with(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, key)?;
    Ok(Arc::new(config))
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

fn save(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    // Two saves of one file must not share the temporary file.
    static SAVING: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let _alone = SAVING.lock();
    let fresh = path.with_extension("new");
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(&fresh)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(fresh, path)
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
