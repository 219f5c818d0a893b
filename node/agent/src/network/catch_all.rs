//! Keeps the `*` route of a confined job from getting requests for other namespaces' hosts. Pure.
//!
//! The proxy tries a host, then its wildcard, then `*`. Such a host therefore gets a route of its own
//! for that path, which has no replicas.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use gossip_core::namespace::covers;
use runtime::net::overlay::HttpRoute;

use super::directory::Entry;
use crate::store::Reader;
use crate::store::admission::{Admission, is_under};

/// Each is a host, and the path of a `*` route that must not serve it.
#[derive(Debug, Default)]
pub(super) struct Exclusions(BTreeSet<(String, String)>);

impl Exclusions {
    pub(super) fn of(reader: Reader<'_>, services: &[Entry]) -> Self {
        let (state, hosts, mut all) = (
            reader.core.state(),
            std::cell::LazyCell::new(|| Admission::route_hosts(reader)),
            Self::default(),
        );
        for entry in services {
            let is_confined = || {
                entry.replicas.iter().any(|replica| {
                    state.spec_of(&replica.job).is_some_and(|(_, spec)| spec.confined)
                })
            };
            for (route, _) in
                entry.routes.iter().filter(|(route, _)| route.host == "*" && is_confined())
            {
                let foreign = hosts.iter().filter(|(host, namespace)| {
                    host != "*" && namespace.as_ref() != Some(&entry.namespace)
                });
                all.0.extend(foreign.map(|(host, _)| (host.clone(), route.path.clone())));
            }
        }
        all
    }

    pub(super) fn apply(&self, routes: &mut Vec<HttpRoute>) {
        let original = routes.clone();
        for (host, path) in &self.0 {
            let is_served = |path: &str| {
                original.iter().any(|route| {
                    !route.is_exact && covers(&route.host, host) && is_under(path, &route.path)
                })
            };
            if is_served(path) {
                continue;
            }
            // The new route would hide the longer paths of the host's wildcard and of other `*` routes.
            let hidden = original.iter().filter(|route| {
                is_under(&route.path, path)
                    && match route.host.as_str() {
                        "*" => {
                            !self.0.contains(&(host.clone(), route.path.clone()))
                                && !is_served(&route.path)
                        }
                        other => {
                            covers(other, host)
                                && !original.iter().any(|own| {
                                    !own.is_exact
                                        && own.host == *host
                                        && is_under(&route.path, &own.path)
                                })
                        }
                    }
            });
            routes.extend(hidden.map(|route| HttpRoute {
                host: host.clone(),
                certificate: None,
                ..route.clone()
            }));
            routes.push(HttpRoute {
                host: host.clone(),
                path: path.clone(),
                is_exact: false,
                service: Ipv4Addr::UNSPECIFIED,
                port: 0,
                requires_tls: false,
                is_forbidden: false,
                certificate: None,
            });
        }
    }
}
