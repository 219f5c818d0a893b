//! What admin-only jobs use. Changing or joining it would give a deployer their access. Pure.
//!
//! A job that shares a volume or a network namespace with such a job is admin-only too, and so is
//! a Service or an Ingress that leads to one.

use std::collections::BTreeMap;

use gossip_core::id::JobId;
use gossip_core::namespace::covers;
use runtime::image::Reference;
use starling_api::frameworks::document::KINDS;

use super::Need;
use super::users::User;
use crate::access::Principal;

/// Each value is the reason.
#[derive(Debug, Default)]
pub(super) struct Protection {
    jobs: BTreeMap<JobId, String>,
    used: BTreeMap<Need, String>,
}

impl Protection {
    /// `why_admin_only` looks at one user alone.
    pub(super) fn of(
        users: &[User<'_>],
        caller: &Principal,
        why_admin_only: impl Fn(&User<'_>) -> Option<String>,
    ) -> Self {
        let (mut protection, mut others) = (Self::default(), Vec::new());
        for user in users {
            match why_admin_only(user) {
                Some(why) => protection.add(user, caller, why),
                None => others.push(user),
            }
        }
        let mut before = users.len();
        while std::mem::replace(&mut before, others.len()) > others.len() {
            others.retain(|user| {
                let shared = user.needs.iter().find_map(|need| protection.shares_sandbox(need));
                shared.map(|why| protection.add(user, caller, why)).is_none()
            });
        }
        protection
    }

    fn add(&mut self, user: &User<'_>, caller: &Principal, why: String) {
        let is_document = user.job.is_none()
            && user.needs.iter().any(|need| matches!(need, Need::Selects(_) | Need::Service(_)));
        let name = if is_document {
            "a job behind it".to_owned()
        } else if caller.sees(user.namespace) {
            user.describe()
        } else {
            "a job of another namespace".to_owned()
        };
        self.jobs.extend(user.job.map(|job| (job, why)));
        for need in &user.needs {
            self.used.entry(key(need)).or_insert_with(|| name.clone());
        }
    }

    pub(super) fn jobs(&self) -> &BTreeMap<JobId, String> {
        &self.jobs
    }

    /// A document has its own object among its needs.
    pub(super) fn covers(&self, user: &User<'_>) -> bool {
        match user.job {
            Some(job) => self.jobs.contains_key(&job),
            None => user.needs.iter().all(|need| self.used.contains_key(&key(need))),
        }
    }

    pub(super) fn images(&self) -> impl Iterator<Item = &Reference> {
        self.used
            .keys()
            .filter_map(|need| if let Need::Image(name) = need { name.as_ref() } else { None })
    }

    /// Why only an admin may change this.
    pub(super) fn uses(&self, need: &Need) -> Option<String> {
        let overlaps = |other: &Need| matches!((need, other), (Need::Route { host, .. }, Need::Route { host: other, .. }) if host != "*" && (covers(host, other) || covers(other, host)));
        let routes = self.used.iter().take_while(|_| matches!(need, Need::Route { .. }));
        let user = self
            .used
            .get(&key(need))
            .or_else(|| Some({ routes }.find(|(other, _)| overlaps(other))?.1))?;
        let what = match need {
            // The keys of documents are internal.
            Need::Object(name) if KINDS.iter().any(|kind| kind.as_str() == name.kind) => {
                if name.name.contains('/') { name.name.clone() } else { "it".to_owned() }
            }
            Need::Network(name) | Need::Object(name) | Need::Volume(name) => name.to_string(),
            Need::Image(Some(name)) => format!("the image {}", name.familiar()),
            Need::Port(port) => port.to_string(),
            Need::Route { host, .. } => format!("the host {host}"),
            Need::Name(_, name) => format!("the name {name}"),
            Need::Joins(_, name) => {
                format!("the network namespace of {name}")
            }
            _ => "its storage".to_owned(),
        };
        Some(format!("{what} is used by {user}, which only admins may change"))
    }

    /// Why a job with this need would be inside the sandbox of an admin-only job.
    pub(super) fn shares_sandbox(&self, need: &Need) -> Option<String> {
        match need {
            Need::Volume(_) | Need::Storage(_) => self.uses(need),
            Need::Selects(origin) => self
                .used
                .get(&Need::Storage(*origin))
                .map(|user| format!("it selects {user}, which only admins may change")),
            Need::Service(name) => self.uses(&Need::Object(name.clone())),
            Need::Joins(namespace, name) => {
                self.uses(&Need::Name(namespace.clone(), name.clone())).or_else(|| self.uses(need))
            }
            Need::Name(namespace, name) => self.uses(&Need::Joins(namespace.clone(), name.clone())),
            _ => None,
        }
    }
}

/// All routes of a host count as one, except those of the catch-all.
fn key(need: &Need) -> Need {
    match need {
        Need::Route { host, path, .. } => Need::Route {
            host: host.clone(),
            path: if host == "*" { path.clone() } else { String::new() },
            tls: false,
            is_proxied: true,
        },
        other => other.clone(),
    }
}
