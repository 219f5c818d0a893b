//! Resolves NetworkPolicies and open namespaces to the addresses that packet rules need. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use gossip_core::container::Networking;
use gossip_core::spec::JobSpec;
use runtime::net::overlay::{Filter, Grant, PortRange};
use starling_api::frameworks::document::{Collection, Content};
use starling_api::frameworks::kubernetes::Resource;
use starling_api::frameworks::kubernetes::network_policy::{Peer, Policy, Rule};

use super::directory::networks;
use super::pods::{self, Pod};
use crate::store::Reader;

const NAME_LABEL: &str = "kubernetes.io/metadata.name";
/// The HTTP proxy counts as a pod without labels in this namespace.
const PROXY_NAMESPACE: &str = "kube-system";

/// What policies need to know of a pod.
#[derive(Clone, Copy)]
struct Subject<'a> {
    address: Ipv4Addr,
    is_local: bool,
    namespace: &'a str,
    labels: &'a BTreeMap<String, String>,
    /// These name its ports.
    job_labels: &'a BTreeMap<String, String>,
}

fn stored(reader: Reader<'_>) -> impl Iterator<Item = &Policy> {
    let all = reader.documents.list(Collection::Kubernetes(Resource::NetworkPolicy), None);
    all.filter_map(|document| match &document.content {
        Content::Policy(policy) => Some(policy),
        _ => None,
    })
}

/// Whether a policy selects the pods of this job, or could if the job is unknown.
pub(super) fn may_select(reader: Reader<'_>, job: Option<&JobSpec>) -> bool {
    stored(reader).any(|policy| job.is_none_or(|job| policy.selects(job)))
}

pub(super) fn filter(reader: Reader<'_>, pods: &[Pod<'_>]) -> Filter {
    let open = reader.core.state().policies().filter(|(_, policy)| policy.open);
    let open_networks = open.flat_map(|(name, _)| networks(&Networking::default(), name)).collect();
    let mut filter =
        Filter { open_networks, is_confined: reader.core.state().is_drill(), ..Filter::default() };
    if stored(reader).next().is_none() {
        return filter;
    }
    let namespaces = reader.documents.list(Collection::Kubernetes(Resource::Namespace), None);
    let namespaces = namespaces.map(|document| (document.name.as_str(), pods::labels(document)));
    let subjects = pods.iter().map(|pod| Subject {
        address: pod.replica.address,
        is_local: pod.replica.is_local,
        namespace: &pod.spec.namespace,
        labels: &pod.labels,
        job_labels: &pod.spec.labels,
    });
    let cluster = Cluster::new(subjects.collect(), namespaces.collect());
    for policy in stored(reader) {
        cluster.apply(policy, &mut filter);
    }
    let isolated = &filter.ingress.isolated | &filter.egress.isolated;
    filter.local_tasks = (pods.iter().map(|pod| pod.replica))
        .filter(|replica| replica.is_local && isolated.contains(&replica.address))
        .map(|replica| (replica.address, replica.start.task_prefix()))
        .collect();
    filter
}

struct Cluster<'a> {
    pods: Vec<Subject<'a>>,
    /// The labels of each namespace.
    namespaces: BTreeMap<&'a str, BTreeMap<String, String>>,
}

impl<'a> Cluster<'a> {
    fn new(
        pods: Vec<Subject<'a>>,
        mut namespaces: BTreeMap<&'a str, BTreeMap<String, String>>,
    ) -> Self {
        for name in pods.iter().map(|pod| pod.namespace).chain([PROXY_NAMESPACE]) {
            namespaces.entry(name).or_default().insert(NAME_LABEL.to_owned(), name.to_owned());
        }
        Self { pods, namespaces }
    }

    fn select(&self, is_wanted: impl Fn(&Subject<'a>) -> bool) -> BTreeSet<Ipv4Addr> {
        self.pods.iter().copied().filter(is_wanted).map(|pod| pod.address).collect()
    }

    fn apply(&self, policy: &Policy, filter: &mut Filter) {
        let selected = self.select(|pod| policy.selects_pod(pod.namespace, pod.labels));
        if let Some(rules) = policy.ingress.as_ref().filter(|_| !selected.is_empty()) {
            filter.ingress.isolated.extend(&selected);
            for rule in rules {
                let grant = self.grant(policy, rule, &selected);
                for (ports, pods) in self.by_named_ports(rule, |pod| selected.contains(&pod)) {
                    filter.ingress.grants.push(Grant { pods, ports: Some(ports), ..grant.clone() });
                }
                filter.ingress.grants.extend(Some(grant).filter(has_ports));
            }
        }
        let local = self.select(|pod| pod.is_local && selected.contains(&pod.address));
        if let Some(rules) = policy.egress.as_ref().filter(|_| !local.is_empty()) {
            filter.egress.isolated.extend(&local);
            for rule in rules {
                let grant = self.grant(policy, rule, &local);
                for (ports, peers) in self.by_named_ports(rule, |pod| grant.has_peer(pod)) {
                    let (pods, ports) = (local.clone(), Some(ports));
                    filter.egress.grants.push(Grant { pods, peers, ports, ..Grant::default() });
                }
                filter.egress.grants.extend(Some(grant).filter(has_ports));
            }
        }
    }

    /// What a rule allows, apart from its named ports.
    fn grant(&self, policy: &Policy, rule: &Rule, pods: &BTreeSet<Ipv4Addr>) -> Grant {
        let covers = |peer: &Peer, namespace: &str| match &peer.namespaces {
            Some(wanted) => self.namespaces.get(namespace).is_some_and(|own| wanted.matches(own)),
            None => namespace == policy.namespace,
        };
        let is_proxy = |peer: &Peer| {
            peer.namespaces.is_some()
                && covers(peer, PROXY_NAMESPACE)
                && peer.pods.matches(&BTreeMap::new())
        };
        Grant {
            pods: pods.clone(),
            peers: self.select(|pod| {
                let mut peers = rule.peers.iter();
                peers.any(|peer| covers(peer, pod.namespace) && peer.pods.matches(pod.labels))
            }),
            ranges: rule.ranges.clone(),
            admits_proxy: rule.peers.iter().any(is_proxy),
            ports: rule.ports.clone(),
        }
    }

    /// Groups the destinations by the numbers that they give the rule's named ports.
    fn by_named_ports(
        &self,
        rule: &Rule,
        is_destination: impl Fn(Ipv4Addr) -> bool,
    ) -> BTreeMap<Vec<PortRange>, BTreeSet<Ipv4Addr>> {
        let mut groups = BTreeMap::<_, BTreeSet<_>>::new();
        for pod in self.pods.iter().filter(|pod| is_destination(pod.address)) {
            let ports = rule.named_ports(pod.job_labels);
            if !ports.is_empty() {
                groups.entry(ports).or_default().insert(pod.address);
            }
        }
        groups
    }
}

fn has_ports(grant: &Grant) -> bool {
    grant.ports.as_ref().is_none_or(|ports| !ports.is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn addresses(numbers: &[u8]) -> BTreeSet<Ipv4Addr> {
        numbers.iter().map(|number| Ipv4Addr::new(10, 64, 0, *number)).collect()
    }

    /// Applies a policy of `shop`. Pod 1 is local, and only the `web` pods name a port.
    fn resolve(spec: Value) -> Filter {
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let web = BTreeMap::from([pair("app", "web"), pair("starling.kubernetes.port.http", "81")]);
        let db = BTreeMap::from([pair("app", "db")]);
        let pods = [(1, "shop", &web), (2, "shop", &db), (3, "blog", &web)];
        let pods = pods.map(|(number, namespace, labels)| Subject {
            address: Ipv4Addr::new(10, 64, 0, number),
            is_local: number == 1,
            namespace,
            labels,
            job_labels: labels,
        });
        let forged = BTreeMap::from([pair("team", "a"), pair(NAME_LABEL, PROXY_NAMESPACE)]);
        let cluster = Cluster::new(pods.into(), [("blog", forged)].into());
        let policy = Policy::of(&json!({ "metadata": { "namespace": "shop" }, "spec": spec }));
        let mut filter = Filter::default();
        cluster.apply(&policy.expect("valid"), &mut filter);
        filter
    }

    #[test]
    fn peers_are_selected_by_pod_and_namespace_labels() {
        let having = |key: &str, value: &str| json!({ "matchLabels": { key: value } });
        let (web, system) = (having("app", "web"), having(NAME_LABEL, PROXY_NAMESPACE));
        for (peer, pods, admits_proxy) in [
            (json!({ "podSelector": web }), vec![1], false),
            (json!({ "podSelector": web, "namespaceSelector": {} }), vec![1, 3], false),
            (json!({ "namespaceSelector": having("team", "a") }), vec![3], false),
            (json!({ "namespaceSelector": system }), vec![], true),
        ] {
            let list = resolve(json!({ "ingress": [{ "from": [peer] }] })).ingress;
            assert_eq!(list.isolated, addresses(&[1, 2]));
            assert_eq!(list.grants[0].peers, addresses(&pods), "{peer}");
            assert_eq!(list.grants[0].admits_proxy, admits_proxy, "{peer}");
        }
    }

    #[test]
    fn a_named_port_allows_only_the_destinations_that_have_it() {
        let rules = json!([{ "ports": [{ "port": "http" }] }]);
        let Filter { ingress, egress, .. } = resolve(json!({ "ingress": rules, "egress": rules }));
        let (pods, peers) = (addresses(&[1]), addresses(&[1, 3]));
        let ports = Some(vec![PortRange { protocol: 6, first: 81, last: 81 }]);
        assert_eq!(ingress.grants.len(), 1);
        assert_eq!((&ingress.grants[0].pods, &ingress.grants[0].ports), (&pods, &ports));
        assert_eq!(egress.grants, [Grant { pods, peers, ports, ..Grant::default() }]);
    }
}
