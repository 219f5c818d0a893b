//! The ports and host names that a limited token cannot take, because others have them. Pure.

use gossip_core::namespace::covers;
use gossip_core::state::State;
use starling_api::types::Complaint;

use super::users::{Activity, User};
use super::{Need, Port};
use crate::error::ServiceError;

pub(super) fn taken(what: impl std::fmt::Display, why: impl ToString) -> ServiceError {
    let complaint = Complaint::new("port_taken", format!("{what} is in use")).because(why);
    ServiceError::conflict(complaint.hint("choose another, or ask an admin"))
}

/// As one namespace sees it.
pub(super) struct Ownership<'a> {
    pub(super) state: &'a State,
    pub(super) users: &'a [User<'a>],
    pub(super) namespace: &'a str,
}

impl Ownership<'_> {
    fn active(&self) -> impl Iterator<Item = &User<'_>> {
        self.users.iter().filter(|user| user.activity == Activity::Active)
    }

    fn own(&self) -> impl Iterator<Item = &Need> {
        self.active().filter(|user| user.namespace == self.namespace).flat_map(|user| &user.needs)
    }

    fn others(&self) -> impl Iterator<Item = &User<'_>> {
        self.users
            .iter()
            .filter(|user| user.namespace != self.namespace && user.activity != Activity::Finished)
    }

    /// The ports on which the proxy listens for these needs.
    fn proxy_ports<'n>(&self, needs: impl Iterator<Item = &'n Need>) -> Vec<Port> {
        let needs = needs.filter(|need| matches!(need, Need::Route { is_proxied: true, .. }));
        let Some(tls) = routes(needs).map(|(.., tls)| tls).max() else { return Vec::new() };
        let settings = self.state.overlay_settings();
        [settings.http_port]
            .into_iter()
            .chain(tls.then_some(settings.https_port))
            .map(|number| Port { number, udp: false })
            .collect()
    }

    /// Returns whether the port is new to the namespace.
    pub(super) fn check_port(&self, port: Port) -> Result<bool, ServiceError> {
        // Namespaces that both have a plain port use it on different nodes.
        let is_shared = self.had(&Need::Port(port))
            && self.others_have(&Need::Port(port))
            && !self.others_have(&Need::Ingress(port));
        if is_shared || self.own().any(|need| *need == Need::Port(port)) {
            return Ok(false);
        }
        if self.proxy_ports(self.others().flat_map(|user| &user.needs)).contains(&port) {
            return Err(taken(port, "the routes of another namespace use it"));
        }
        self.check_unpublished(port).map(|()| true)
    }

    /// For a port that no other namespace may have named, although the namespace may use it as a plain one.
    pub(super) fn check_exclusive(&self, need: &Need, port: Port) -> Result<(), ServiceError> {
        if self.others_have(&Need::Port(port)) && self.own().all(|own| own != need) {
            return Err(taken(port, "another namespace has it"));
        }
        Ok(())
    }

    fn had(&self, need: &Need) -> bool {
        self.users.iter().any(|user| user.namespace == self.namespace && user.needs.contains(need))
    }

    fn others_have(&self, need: &Need) -> bool {
        self.others().any(|user| user.needs.contains(need))
    }

    fn check_unpublished(&self, port: Port) -> Result<(), ServiceError> {
        if self
            .others()
            .any(|user| user.assigned.contains(&port) || user.needs.contains(&Need::Port(port)))
        {
            return Err(taken(port, "another namespace has it"));
        }
        let agent = self.state.nodes().find(|(_, card)| match port.udp {
            true => card.overlay.as_ref().is_some_and(|overlay| overlay.port == port.number),
            false => card.listeners.values().any(|address| address.port() == port.number),
        });
        agent.map_or(Ok(()), |(_, card)| {
            Err(taken(port, format!("the agent of {} listens on it", card.name)))
        })
    }

    /// Returns the ports that the proxy would open for it.
    pub(super) fn check_route(&self, route: &Need) -> Result<Vec<Port>, ServiceError> {
        if let Need::Route { host, path, .. } = route
            && self.is_taken(host, path)
        {
            return Err(taken(
                format!("the route {host}{path}"),
                "it would get requests for a host of another namespace",
            ));
        }
        let open = self.proxy_ports(self.active().flat_map(|user| &user.needs));
        let mut ports = self.proxy_ports([route].into_iter());
        ports.retain(|port| {
            !open.contains(port) && self.own().all(|need| *need != Need::Port(*port))
        });
        ports.iter().try_for_each(|port| self.check_unpublished(*port)).map(|()| ports)
    }

    fn is_taken(&self, host: &str, path: &str) -> bool {
        let theirs: Vec<_> = routes(self.others().flat_map(|user| &user.needs)).collect();
        let policy = self.state.policy(self.namespace);
        if routes(self.own())
            .any(|(own, own_path, _)| own == host && (host != "*" || own_path == path))
        {
            return false;
        }
        if host == "*" {
            // The proxy keeps a `*` route from the named hosts of others.
            return !policy.lists_host(host)
                && theirs.iter().any(|(other, prefix, _)| *other == "*" && is_under(path, prefix));
        }
        // An admin can give out a host under another namespace's wildcard, or the reverse.
        let is_granted = policy.hosts.as_ref().is_some_and(|listed| listed.contains(host));
        let policies = self.state.policies().filter(|(namespace, _)| *namespace != self.namespace);
        let mut listed = policies.flat_map(|(_, policy)| policy.hosts.iter().flatten());
        let overlaps = |other: &str| !is_granted && (covers(other, host) || covers(host, other));
        theirs.iter().any(|(other, ..)| *other == host || overlaps(other))
            // Namespaces whose policies list the same wildcard share it.
            || listed.any(|other| overlaps(other) && !policy.hosts.iter().flatten().any(|own| own == other))
    }
}

pub(super) fn routes<'a>(
    needs: impl Iterator<Item = &'a Need>,
) -> impl Iterator<Item = (&'a str, &'a str, bool)> {
    needs.filter_map(|need| match need {
        Need::Route { host, path, tls, .. } => Some((host.as_str(), path.as_str(), *tls)),
        _ => None,
    })
}

/// Whether a route with this prefix serves the path.
pub(crate) fn is_under(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix.trim_end_matches('/'))
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
