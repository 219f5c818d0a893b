//! What a task's spec says about its Marathon app: the ports and the restart delay.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::TaskSpec;
use crate::container::{NetworkSpec, PortSpec};
use crate::health::HealthTest;
use crate::pool::{self, Items};

/// A replica of a Marathon app, which expects its ports in Marathon's variables.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarathonTask {
    /// The names of its ports, in order. A name may be empty.
    pub ports: Vec<String>,
    /// The index of the port that the health check probes, if the node chooses that port.
    pub checked_port: Option<usize>,
    /// Its ports, unless they are just those that its container publishes or its node chooses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub layout: Vec<AppPort>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff: Option<Backoff>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppPort {
    pub host: HostPort,
    /// Where the task listens. 0 stands for the host's port.
    pub container: u16,
    pub tcp: bool,
    pub udp: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HostPort {
    Chosen,
    Fixed(u16),
    Unpublished,
}

impl AppPort {
    /// One for each protocol, if the host's port is known.
    pub fn mappings(self) -> impl Iterator<Item = PortSpec> {
        let protocols = [self.tcp.then_some(false), self.udp.then_some(true)].into_iter().flatten();
        protocols.filter_map(move |udp| {
            Some(PortSpec {
                host_ip: None,
                host: self.on_host()?,
                container: self.inside(),
                udp,
                count: 1,
            })
        })
    }

    pub fn on_host(self) -> Option<u16> {
        if let HostPort::Fixed(port) = self.host { Some(port) } else { None }
    }

    fn inside(self) -> u16 {
        self.on_host().filter(|_| self.container == 0).unwrap_or(self.container)
    }
}

/// The delay before a failed task starts again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    pub first_ms: u32,
    pub factor_milli: u32,
    pub max_ms: u32,
}

impl Backoff {
    /// `streak` counts the earlier failures in a row.
    pub fn after(self, streak: u32) -> Duration {
        let growth = (f64::from(self.factor_milli) / 1000.0).powf(streak.into());
        Duration::from_millis(((f64::from(self.first_ms) * growth) as u64).min(self.max_ms.into()))
    }
}

impl TaskSpec {
    pub(super) fn app_ports(&self) -> &[AppPort] {
        self.marathon.as_ref().map_or(&[], |app| &app.layout)
    }

    /// The ports of its node that its app's layout names.
    pub fn fixed_app_ports(&self) -> impl Iterator<Item = PortSpec> {
        self.app_ports().iter().flat_map(|port| port.mappings())
    }

    /// The ports of a replica that has these items, in the order of the app's definition.
    pub fn app_ports_with(&self, items: &Items) -> Vec<AppPort> {
        let mut chosen =
            items.get(&pool::ports().0).into_iter().flatten().flat_map(|port| port.parse());
        let single = |host, container, udp: bool| AppPort {
            host: HostPort::Fixed(host),
            container,
            tcp: !udp,
            udp,
        };
        let mut all = self.app_ports().to_vec();
        if !all.is_empty() {
            for port in all.iter_mut().filter(|port| port.host == HostPort::Chosen) {
                port.host = chosen.next().map_or(HostPort::Chosen, HostPort::Fixed);
            }
        } else if self.ports().is_empty() {
            all.extend(chosen.map(|host| single(host, 0, false)));
        } else {
            all.extend(
                self.ports_with(items)
                    .iter()
                    .map(|port| single(port.host, port.container, port.udp)),
            );
        }
        all
    }

    /// What its app's layout adds to the published ports.
    pub(super) fn published_app_ports(&self, items: &Items) -> Vec<PortSpec> {
        let is_bridged = self.run.container().is_some_and(|own| own.network == NetworkSpec::Bridge);
        if self.app_ports().is_empty() || !is_bridged {
            return Vec::new();
        }
        self.app_ports_with(items).into_iter().flat_map(AppPort::mappings).collect()
    }

    /// Sets the variables for its ports, and the ports of its checks.
    pub(super) fn give_marathon_ports(&mut self, items: &Items) {
        let Some(app) = &self.marathon else { return };
        let ports = self.app_ports_with(items);
        let mut set = |name: String, value: String| _ = self.env.entry(name).or_insert(value);
        for (index, port) in ports.iter().enumerate() {
            let name = app.ports.get(index).filter(|name| !name.is_empty());
            let names = [format!("PORT{index}"), format!("PORT_{}", port.inside())]
                .into_iter()
                .chain(name.map(|name| format!("PORT_{}", name.to_uppercase())));
            names.for_each(|name| set(name, port.on_host().unwrap_or(port.container).to_string()));
        }
        let published: Vec<_> =
            ports.iter().filter_map(|port| Some(port.on_host()?.to_string())).collect();
        published.iter().take(1).for_each(|first| set("PORT".to_owned(), first.clone()));
        set("PORTS".to_owned(), published.join(","));

        if let Some(index) = app.checked_port
            && let Some(check) = &mut self.health
        {
            check.test =
                check.test.take().map(|test| HealthTest::AtPort { index, test: test.into() });
        }
        let inside: Vec<_> = ports.into_iter().map(AppPort::inside).collect();
        for check in self.health.iter_mut().chain(self.readiness.as_deref_mut()) {
            check.test.iter_mut().for_each(|test| test.resolve_ports(&inside));
        }
    }
}
