//! The routing table of the HTTP proxy: from host and path to replicas, and from host to certificate.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hyper::http::uri::Authority;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;

use crate::net::overlay::plan::Ingress;
use crate::net::overlay::pools::Pools;

#[derive(Debug, Default)]
pub(super) struct Routes {
    /// Exact paths come first, and then the longest prefix.
    hosts: HashMap<String, Vec<Target>>,
    /// By host, with the PEM that it was read from.
    certificates: HashMap<String, (Pem, Arc<CertifiedKey>)>,
    pub(super) https_port: u16,
    pub(super) acme_thumbprint: Option<String>,
}

#[derive(Clone)]
struct Pem(String);

impl std::fmt::Debug for Pem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("<redacted>")
    }
}

#[derive(Debug)]
pub(super) struct Target {
    path: String,
    is_exact: bool,
    pub(super) requires_tls: bool,
    pub(super) is_forbidden: bool,
    pub(super) is_held: bool,
    replicas: Vec<Authority>,
    turn: AtomicUsize,
}

impl Target {
    /// All replicas, starting with the one whose turn it is.
    pub(super) fn replicas(&self) -> impl Iterator<Item = &Authority> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed) % self.replicas.len().max(1);
        self.replicas[turn..].iter().chain(&self.replicas[..turn])
    }

    /// Whether a request that was held can go on.
    pub(super) fn is_open(&self) -> bool {
        !self.is_held && !self.replicas.is_empty()
    }

    fn covers(&self, path: &str) -> bool {
        if self.is_exact {
            return path == self.path;
        }
        let prefix = self.path.trim_end_matches('/');
        let rest = path.strip_prefix(prefix).filter(|it| it.is_empty() || it.starts_with('/'));
        rest.is_some_and(|rest| prefix.is_empty() || !has_parent_segment(rest))
    }
}

/// Whether a replica could resolve the path to one outside its route, as in `/api/../admin`.
fn has_parent_segment(path: &str) -> bool {
    let plain = path.to_ascii_lowercase().replace("%2e", ".");
    let plain = plain.replace("%2f", "/").replace("%5c", "/");
    plain.split(['/', '\\', ';']).any(|segment| segment == "..")
}

impl Routes {
    /// Certificates that `before` has are not parsed again. Returns warnings too.
    pub(super) fn new(ingress: &Ingress, pools: &Pools, before: &Self) -> (Self, Vec<String>) {
        let (https_port, acme_thumbprint) = (ingress.https_port, ingress.acme_thumbprint.clone());
        let (mut all, mut warnings) =
            (Self { https_port, acme_thumbprint, ..Self::default() }, Vec::new());
        for route in &ingress.routes {
            let authority = |address: &Ipv4Addr| format!("{address}:{}", route.port).parse().ok();
            let targets = all.hosts.entry(route.host.clone()).or_default();
            targets.push(Target {
                path: route.path.clone(),
                is_exact: route.is_exact,
                requires_tls: route.requires_tls,
                is_forbidden: route.is_forbidden,
                is_held: ingress.held.contains(&route.service),
                replicas: pools
                    .get(&route.service)
                    .into_iter()
                    .flatten()
                    .filter_map(authority)
                    .collect(),
                turn: AtomicUsize::new(0),
            });
            targets.sort_by_key(|target| std::cmp::Reverse((target.is_exact, target.path.len())));
            let Some(pem) =
                route.certificate.as_ref().filter(|_| !all.certificates.contains_key(&route.host))
            else {
                continue;
            };
            let working = before.certificates.get(&route.host);
            let known = working.filter(|it| it.0.0 == *pem);
            let parsed = known.map_or_else(|| parse(pem), |it| Ok(Arc::clone(&it.1)));
            let fault = parsed
                .as_ref()
                .map_or_else(|why| Some(why.clone()), |key| defect(key, &route.host));
            let kept = working.filter(|(_, key)| {
                parsed.is_err() || (fault.is_some() && defect(key, &route.host).is_none())
            });
            let served = kept.cloned().or_else(|| Some((Pem(pem.clone()), parsed.ok()?)));
            all.certificates.extend(served.map(|served| (route.host.clone(), served)));
            warnings.extend(fault.map(|why| {
                let meanwhile = if kept.is_some() { ", so the previous one is served" } else { "" };
                format!(
                    "the certificate of {} is not valid: {why}{meanwhile}; fix: store a valid chain \
                     and its private key as PEM in the route's secret",
                    route.host
                )
            }));
        }
        (all, warnings)
    }

    /// `host` is in lower case.
    pub(super) fn target(&self, host: &str, path: &str) -> Option<&Target> {
        lookup(host, |host| self.hosts.get(host)?.iter().find(|it| it.covers(path)))
    }

    pub(super) fn certificate(&self, host: &str) -> Option<&Arc<CertifiedKey>> {
        lookup(host, |host| self.certificates.get(host).map(|it| &it.1))
    }
}

/// Tries the host itself, then its wildcard, then the catch-all.
fn lookup<T>(host: &str, find: impl Fn(&str) -> Option<T>) -> Option<T> {
    find(host).or_else(|| find(&format!("*.{}", host.split_once('.')?.1))).or_else(|| find("*"))
}

/// Checks that the text holds a certificate chain and its private key.
pub fn check_certificate(pem: &str) -> Result<(), String> {
    parse(pem).map(drop)
}

fn parse(pem: &str) -> Result<Arc<CertifiedKey>, String> {
    let chain: Result<_, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let chain = chain.map_err(|error| error.to_string())?;
    let key =
        PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_none| "it has no private key")?;
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    CertifiedKey::from_der(chain, key, &provider).map(Arc::new).map_err(|error| error.to_string())
}

/// Why clients would reject a certificate for this host.
fn defect(key: &CertifiedKey, host: &str) -> Option<String> {
    let leaf = key.cert.first()?;
    let (_, parsed) = x509_parser::parse_x509_certificate(leaf).ok()?;
    if parsed.validity().not_after < x509_parser::time::ASN1Time::now() {
        return Some("it has expired".to_owned());
    }
    // Some clients accept a certificate that has only a common name.
    parsed.subject_alternative_name().ok()??;
    let name = ServerName::try_from(host.replacen("*.", "any.", 1)).ok()?;
    let fits =
        rustls::client::verify_server_name(&ParsedCertificate::try_from(leaf).ok()?, &name).is_ok();
    (!fits).then(|| "it is for other names".to_owned())
}

/// Chooses a certificate by the server name that the client sends.
#[derive(Debug)]
pub(super) struct Certificates(pub(super) watch::Receiver<Arc<Routes>>);

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let host = hello.server_name().unwrap_or_default().to_ascii_lowercase();
        self.0.borrow().certificate(&host).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::overlay::HttpRoute;

    #[test]
    fn a_bad_certificate_leaves_the_working_one_in_place() {
        let key = rcgen::KeyPair::generate().expect("generated");
        let issue = |name: &str, until| {
            let mut params = rcgen::CertificateParams::new([name.to_owned()]).expect("valid");
            params.not_after = rcgen::date_time_ymd(until, 1, 1);
            params.self_signed(&key).expect("signed").pem()
        };
        let update = |pem: &str, before: &Routes| {
            let route = HttpRoute {
                host: "a.b".to_owned(),
                path: "/".to_owned(),
                is_exact: false,
                service: Ipv4Addr::LOCALHOST,
                port: 80,
                requires_tls: true,
                is_forbidden: false,
                certificate: Some(pem.to_owned()),
            };
            let ingress = Ingress { routes: vec![route], ..Ingress::default() };
            let (routes, warnings) = Routes::new(&ingress, &Pools::new(), before);
            (routes.certificates["a.b"].0.0.clone(), warnings.len(), routes)
        };
        let whole = |name, until| issue(name, until) + &key.serialize_pem();
        let working = whole("a.b", 4000);
        let (.., mut routes) = update(&working, &Routes::default());
        for bad in [issue("a.b", 4000), whole("a.b", 2001), whole("c.d", 4000)] {
            let (served, warnings, next) = update(&bad, &routes);
            assert_eq!((&served, warnings), (&working, 1));
            routes = next;
        }
        let renewed = whole("a.b", 4001);
        let (served, warnings, _) = update(&renewed, &routes);
        assert_eq!((served, warnings), (renewed, 0));
    }

    #[test]
    fn the_most_specific_host_and_the_longest_whole_path_win() {
        let service = Ipv4Addr::new(10, 76, 0, 1);
        let all =
            [("a.b", "/"), ("a.b", "/api"), ("*.b", "/"), ("*", "/x"), ("a.b", "/$"), ("b", "/y$")];
        let route = |(port, (host, path)): (u16, (&str, &str))| HttpRoute {
            host: host.to_owned(),
            path: path.trim_end_matches('$').to_owned(),
            is_exact: path.ends_with('$'),
            service,
            port,
            requires_tls: false,
            is_forbidden: false,
            certificate: None,
        };
        let ingress = Ingress { routes: (1..).zip(all).map(route).collect(), ..Ingress::default() };
        let (routes, _) =
            Routes::new(&ingress, &[(service, vec![service])].into(), &Routes::default());
        for (host, path, port) in [
            ("a.b", "/apis", Some(1)),
            ("a.b", "/api", Some(2)),
            ("a.b", "/api/v1", Some(2)),
            ("a.b", "/api/../x", Some(1)),
            ("b", "/x/.%2E%2fy", None),
            ("c.b", "/api", Some(3)),
            ("d.c.b", "/x/y", Some(4)),
            ("b", "/", None),
            ("a.b", "/", Some(5)),
            ("b", "/y", Some(6)),
            ("b", "/y/", None),
        ] {
            let found = routes.target(host, path).and_then(|it| it.replicas().next()?.port_u16());
            assert_eq!(found, port, "{host}{path}");
        }
    }
}
