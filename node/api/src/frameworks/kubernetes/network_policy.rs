//! Reads and checks NetworkPolicies. Pure.
//!
//! Released versions stored policies without checks or defaults. An invalid rule of such a policy
//! allows nothing.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use gossip_core::label_selector::{LabelSelector, Operator, Requirement};
use gossip_core::spec::JobSpec;
use runtime::net::overlay::PortRange;
use serde_json::Value;

use super::services::named_port;
use super::{UID_LABEL, items, meta};
use crate::frameworks::json::{Bad, Field};

/// The rules of one direction.
const RULES_MAX: usize = 64;
/// The peers of a rule, and its ports.
const ENTRIES_MAX: usize = 128;
/// The exceptions of an `ipBlock`, and the address ranges that a rule amounts to.
const RANGES_MAX: usize = 256;
const PORT_NAME_BYTES_MAX: usize = 15;

/// The names that one direction has in a policy.
#[derive(Clone, Copy)]
struct Direction {
    policy_type: &'static str,
    rules: &'static str,
    peers: &'static str,
}

const INGRESS: Direction = Direction { policy_type: "Ingress", rules: "ingress", peers: "from" };
const EGRESS: Direction = Direction { policy_type: "Egress", rules: "egress", peers: "to" };

impl Direction {
    fn is_isolated(self, spec: &Value) -> bool {
        if items(&spec["policyTypes"]).next().is_none() {
            return self.rules == INGRESS.rules || items(&spec[self.rules]).next().is_some();
        }
        items(&spec["policyTypes"]).any(|listed| listed == self.policy_type)
    }
}

#[derive(Clone, Debug)]
pub struct Policy {
    pub namespace: String,
    pub pods: LabelSelector,
    /// `None` if the policy does not isolate its pods in this direction.
    pub ingress: Option<Vec<Rule>>,
    pub egress: Option<Vec<Rule>>,
}

/// Allows connections that match one of its peers or ranges, and one of its ports.
#[derive(Clone, Debug, Default)]
pub struct Rule {
    pub peers: Vec<Peer>,
    /// All addresses, if the rule names no peer.
    pub ranges: Vec<RangeInclusive<IpAddr>>,
    /// `None` allows every port and protocol.
    pub ports: Option<Vec<PortRange>>,
    /// Each with its IP protocol number.
    named_ports: Vec<(u8, String)>,
}

#[derive(Clone, Debug)]
pub struct Peer {
    /// `None` means the policy's own namespace.
    pub namespaces: Option<LabelSelector>,
    pub pods: LabelSelector,
}

impl Policy {
    /// `None` if its pod selector is invalid.
    pub fn of(object: &Value) -> Option<Self> {
        let spec = Field::root(object).get("spec").ok()?;
        let rules = |direction: Direction| -> Option<Vec<Rule>> {
            let listed = spec.list(direction.rules).unwrap_or_default();
            let valid = listed.iter().filter_map(|rule| Rule::read(rule, direction).ok());
            direction.is_isolated(spec.value).then(|| valid.take(RULES_MAX).collect())
        };
        Some(Self {
            namespace: meta(object, "namespace").to_owned(),
            pods: selector(&spec, "podSelector").ok()?.unwrap_or_default(),
            ingress: rules(INGRESS),
            egress: rules(EGRESS),
        })
    }

    /// Whether it applies to the pods of a job.
    pub fn selects(&self, job: &JobSpec) -> bool {
        job.labels.contains_key(UID_LABEL) && self.selects_pod(&job.namespace, &job.labels)
    }

    pub fn selects_pod(&self, namespace: &str, labels: &BTreeMap<String, String>) -> bool {
        namespace == self.namespace && self.pods.matches(labels)
    }
}

/// Checks a NetworkPolicy and returns its warnings.
pub fn check(object: &Value) -> Result<Vec<String>, Bad> {
    let (spec, mut warnings) = (Field::root(object).get("spec")?, Vec::new());
    spec.allow(&["podSelector", "policyTypes", "ingress", "egress"])?;
    selector(&spec, "podSelector")?;
    for listed in bounded(&spec, "policyTypes", 2)? {
        if ![INGRESS.policy_type, EGRESS.policy_type].contains(&listed.as_text()?) {
            return Err(listed.invalid("use Ingress or Egress"));
        }
    }
    for direction in [INGRESS, EGRESS] {
        let rules = bounded(&spec, direction.rules, RULES_MAX)?;
        for rule in &rules {
            Rule::read(rule, direction)?;
        }
        if !rules.is_empty() && !direction.is_isolated(spec.value) {
            let Direction { rules, policy_type, .. } = direction;
            warnings.push(format!(
                "spec.{rules}: this field has no effect; add {policy_type} to spec.policyTypes"
            ));
        }
    }
    Ok(warnings)
}

impl Rule {
    /// What its named ports mean at a destination pod whose job has these labels.
    pub fn named_ports(&self, job_labels: &BTreeMap<String, String>) -> Vec<PortRange> {
        let resolve = |(protocol, name): &(u8, String)| {
            let port = named_port(job_labels, name)?;
            Some(PortRange { protocol: *protocol, first: port, last: port })
        };
        self.named_ports.iter().filter_map(resolve).collect()
    }

    fn read(field: &Field<'_>, direction: Direction) -> Result<Self, Bad> {
        field.allow(&[direction.peers, "ports"])?;
        let (mut rule, peers) = (Self::default(), bounded(field, direction.peers, ENTRIES_MAX)?);
        if peers.is_empty() {
            rule.ranges = Block::EVERYTHING.map(Block::range).into();
        }
        for peer in peers {
            let block = peer.get("ipBlock")?;
            match (selector(&peer, "namespaceSelector")?, selector(&peer, "podSelector")?) {
                (None, None) if block.is_set() => rule.ranges.extend(ranges(&block)?),
                (None, None) => return Err(peer.invalid("it needs a selector or an ipBlock")),
                _ if block.is_set() => {
                    return Err(peer.invalid("an ipBlock cannot have selectors; use two entries"));
                }
                (namespaces, pods) => {
                    rule.peers.push(Peer { namespaces, pods: pods.unwrap_or_default() });
                }
            }
        }
        if rule.ranges.len() > RANGES_MAX {
            return Err(field.invalid(format!("it has over {RANGES_MAX} address ranges; split it")));
        }
        for port in bounded(field, "ports", ENTRIES_MAX)? {
            rule.add_port(&port)?;
        }
        Ok(rule)
    }

    fn add_port(&mut self, field: &Field<'_>) -> Result<(), Bad> {
        let protocol = match field.text("protocol")?.unwrap_or("TCP") {
            "TCP" => 6,
            "UDP" => 17,
            "SCTP" => 132,
            _ => return Err(field.get("protocol")?.invalid("use TCP, UDP or SCTP")),
        };
        let (port, end) = (field.get("port")?, field.integer::<u16>("endPort")?);
        let ports = self.ports.get_or_insert_default();
        match (port.value, end) {
            (Value::Null, None) => ports.push(PortRange { protocol, first: 0, last: u16::MAX }),
            (Value::String(name), None) if is_port_name(name) => {
                self.named_ports.push((protocol, name.clone()));
            }
            (Value::Number(_), _) => {
                let first = field.integer::<u16>("port")?.unwrap_or(0);
                let last = end.unwrap_or(first);
                if !(1..=last).contains(&first) {
                    return Err(port.invalid("use a number from 1 to 65535, and at most endPort"));
                }
                ports.push(PortRange { protocol, first, last });
            }
            (_, Some(_)) => return Err(port.invalid("use a number, or remove endPort")),
            (_, None) => return Err(port.invalid("use a number or the name of a container port")),
        }
        Ok(())
    }
}

fn is_port_name(name: &str) -> bool {
    name.len() <= PORT_NAME_BYTES_MAX
        && name.bytes().any(|byte| byte.is_ascii_lowercase())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        && !name.split('-').any(str::is_empty)
}

fn bounded<'a>(parent: &Field<'a>, name: &str, limit: usize) -> Result<Vec<Field<'a>>, Bad> {
    let list = parent.list(name)?;
    if list.len() > limit {
        return Err(parent.get(name)?.invalid(format!("use at most {limit} entries")));
    }
    Ok(list)
}

fn selector(parent: &Field<'_>, name: &str) -> Result<Option<LabelSelector>, Bad> {
    let field = parent.get(name)?;
    let selector: Option<LabelSelector> =
        serde_json::from_value(field.value.clone()).map_err(|error| field.invalid(error))?;
    let is_valid = |requirement: &Requirement| match requirement.operator {
        Operator::In | Operator::NotIn => !requirement.values.is_empty(),
        Operator::Exists | Operator::DoesNotExist => requirement.values.is_empty(),
        Operator::Gt | Operator::Lt => false,
    };
    if !selector.iter().flat_map(|selector| &selector.match_expressions).all(is_valid) {
        return Err(field.invalid("use In or NotIn with values, or Exists or DoesNotExist without"));
    }
    Ok(selector)
}

/// Consecutive addresses.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Block {
    is_ipv4: bool,
    first: u128,
    last: u128,
}

impl Block {
    const EVERYTHING: [Self; 2] = [
        Self { is_ipv4: true, first: 0, last: u32::MAX as u128 },
        Self { is_ipv4: false, first: 0, last: u128::MAX },
    ];

    fn parse(cidr: &str) -> Option<Self> {
        let (address, prefix) = cidr.split_once('/')?;
        let (bits, width) = match address.parse::<IpAddr>().ok()? {
            IpAddr::V4(address) => (u128::from(address.to_bits()), Ipv4Addr::BITS),
            IpAddr::V6(address) => (address.to_bits(), Ipv6Addr::BITS),
        };
        let host_bits = width.checked_sub(prefix.parse().ok()?)?;
        let mask = u128::MAX.checked_shl(host_bits).unwrap_or(0);
        Some(Self { is_ipv4: width == Ipv4Addr::BITS, first: bits & mask, last: bits | !mask })
    }

    fn read(field: &Field<'_>) -> Result<Self, Bad> {
        let block = field.value.as_str().and_then(Self::parse);
        block.ok_or_else(|| field.invalid("use a CIDR such as 192.0.2.0/24"))
    }

    fn contains(self, other: Self) -> bool {
        self.is_ipv4 == other.is_ipv4 && self.first <= other.first && other.last <= self.last
    }

    fn without(self, hole: Self) -> impl Iterator<Item = Self> {
        let below = hole.first.checked_sub(1).map(|end| Self { last: end.min(self.last), ..self });
        let above =
            hole.last.checked_add(1).map(|start| Self { first: start.max(self.first), ..self });
        below.into_iter().chain(above).filter(|part| part.first <= part.last)
    }

    fn range(self) -> RangeInclusive<IpAddr> {
        let address = |bits: u128| match u32::try_from(bits) {
            Ok(bits) if self.is_ipv4 => IpAddr::V4(bits.into()),
            _ => IpAddr::V6(bits.into()),
        };
        address(self.first)..=address(self.last)
    }
}

/// The addresses of an `ipBlock`, without its exceptions.
fn ranges(field: &Field<'_>) -> Result<Vec<RangeInclusive<IpAddr>>, Bad> {
    let whole = Block::read(&field.get("cidr")?)?;
    let mut parts = vec![whole];
    for exception in bounded(field, "except", RANGES_MAX)? {
        let hole = Block::read(&exception)?;
        if hole == whole || !whole.contains(hole) {
            return Err(exception.invalid("use a smaller range inside cidr"));
        }
        parts = parts.into_iter().flat_map(|part| part.without(hole)).collect();
    }
    Ok(parts.into_iter().map(Block::range).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn exceptions_are_cut_out_of_a_block() {
        let cut = |cidr: &str, except: &[&str]| {
            let block = json!({ "cidr": cidr, "except": except });
            format!("{:?}", ranges(&Field::root(&block)).expect("valid"))
        };
        assert_eq!(
            cut("0.0.0.0/0", &["10.0.0.0/8", "10.1.0.0/16", "0.0.0.0/32", "128.0.0.0/1"]),
            "[0.0.0.1..=9.255.255.255, 11.0.0.0..=127.255.255.255]"
        );
        assert_eq!(cut("::/0", &["8000::/1"]), format!("[::..=7fff{}]", ":ffff".repeat(7)));
    }

    #[test]
    fn a_stored_policy_gets_default_types_and_loses_invalid_rules() {
        let counts = |spec: Value| {
            let policy = Policy::of(&json!({ "spec": spec })).expect("valid");
            [policy.ingress, policy.egress].map(|rules| rules.as_ref().map(Vec::len))
        };
        assert_eq!(counts(json!({ "egress": [] })), [Some(0), None]);
        assert_eq!(counts(json!({ "egress": [{}, { "to": [{}] }] })), [Some(0), Some(1)]);
        assert_eq!(counts(json!({ "policyTypes": ["Egress"], "ingress": [{}] })), [None, Some(0)]);
    }

    #[test]
    fn invalid_rules_are_refused_and_unused_ones_get_a_warning() {
        for rule in [
            json!({ "ports": [{ "port": 80, "endPort": 79 }] }),
            json!({ "ports": [{ "port": "http", "endPort": 90 }] }),
            json!({ "ports": [{ "port": "80" }] }),
            json!({ "from": [{ "ipBlock": { "cidr": "10.0.0.0/33" } }] }),
            json!({ "from": [{ "ipBlock": { "cidr": "10.0.0.0/8", "except": ["11.0.0.0/9"] } }] }),
            json!({ "from": [{ "ipBlock": { "cidr": "10.0.0.0/8" }, "podSelector": {} }] }),
        ] {
            let checked = check(&json!({ "spec": { "ingress": [rule] } }));
            assert!(matches!(checked, Err(Bad::Invalid(_))), "{rule}");
        }
        let unused = json!({ "spec": { "policyTypes": ["Ingress"], "egress": [{}] } });
        assert!(check(&unused).expect("valid")[0].starts_with("spec.egress:"));
    }
}
