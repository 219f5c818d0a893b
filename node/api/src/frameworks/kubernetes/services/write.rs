//! Checks a Service that is being written, and gives it its cluster IP and node ports. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use gossip_core::id::ContentHash;
use serde_json::{Value, json};

use super::number;
use crate::frameworks::json::{Bad, Field, entries, items};
use crate::frameworks::kubernetes::meta;

const NODE_PORTS: RangeInclusive<u16> = 30_000..=32_767;
const SOURCE_RANGES_ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

const FIELDS: [&str; 11] = [
    "externalName",
    "selector",
    "ports",
    "type",
    "clusterIP",
    "clusterIPs",
    "ipFamilies",
    "ipFamilyPolicy",
    "publishNotReadyAddresses",
    "allocateLoadBalancerNodePorts",
    "loadBalancerSourceRanges",
];
/// Each with its default, and the other value, which has no effect.
const FIXED_FIELDS: [(&str, [&str; 2]); 3] = [
    ("sessionAffinity", ["None", "ClientIP"]),
    ("internalTrafficPolicy", ["Cluster", "Local"]),
    ("externalTrafficPolicy", ["Cluster", "Local"]),
];
const IGNORED_FIELDS: [&str; 6] = [
    "sessionAffinityConfig",
    "externalIPs",
    "loadBalancerIP",
    "loadBalancerClass",
    "healthCheckNodePort",
    "trafficDistribution",
];

/// Returns the warnings. `object` has its defaults, and `old` has its cluster IP.
pub fn complete(object: &mut Value, old: Option<&Value>) -> Result<Vec<String>, Bad> {
    Field::root(object).require("spec")?.get("type")?;
    let old = old.map(|old| &old["spec"]);
    if let Some(old) = old {
        drop_fields_of_old_type(&mut object["spec"], old);
    }
    let spec = Field::root(object).require("spec")?;
    check_source_ranges(object, &spec)?;
    let (warnings, is_headless) = (check_fields(&spec)?, is_headless(&spec, old)?);
    check_ports(&spec)?;
    let (uid, spec) = (meta(object, "uid").to_owned(), &mut object["spec"]);
    if is_headless {
        (spec["clusterIP"], spec["clusterIPs"]) = (json!("None"), json!(["None"]));
    } else {
        // The address is derived whenever the Service is read.
        remove(spec, "clusterIP");
        remove(spec, "clusterIPs");
    }
    assign_node_ports(spec, old, &uid);
    Ok(warnings)
}

fn remove(object: &mut Value, field: &str) {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|key, _| key != field);
    }
}

fn is_external(spec: &Value) -> bool {
    spec["type"] == "NodePort" || spec["type"] == "LoadBalancer"
}

fn node_ports(spec: &Value) -> BTreeSet<u16> {
    items(&spec["ports"]).filter_map(|port| number(&port["nodePort"])).collect()
}

fn ports_mut(spec: &mut Value) -> impl Iterator<Item = &mut Value> {
    spec.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten()
}

/// A client may change the type alone, and send the other fields as they were.
fn drop_fields_of_old_type(spec: &mut Value, old: &Value) {
    if !is_external(spec) && node_ports(spec).is_subset(&node_ports(old)) {
        ports_mut(spec).for_each(|port| remove(port, "nodePort"));
    }
    let is_balancer = spec["type"] == "LoadBalancer";
    let is_reachable = is_external(spec) || items(&spec["externalIPs"]).next().is_some();
    for (field, applies) in [
        ("externalTrafficPolicy", is_reachable),
        ("allocateLoadBalancerNodePorts", is_balancer),
        ("loadBalancerClass", is_balancer),
        ("healthCheckNodePort", is_balancer),
    ] {
        if !applies && spec[field] == old[field] {
            remove(spec, field);
        }
    }
}

/// Ignoring these would open the Service to clients that its author has excluded.
fn check_source_ranges(object: &Value, spec: &Field<'_>) -> Result<(), Bad> {
    let annotations = Field::root(object).get("metadata")?.get("annotations")?;
    for field in [spec.get("loadBalancerSourceRanges")?, annotations.get(SOURCE_RANGES_ANNOTATION)?]
    {
        let allows_all = field.clone().items().iter().any(|range| range.value == "0.0.0.0/0");
        if !field.is_empty() && !allows_all {
            return Err(field.invalid("this is not supported; use a NetworkPolicy with an ipBlock"));
        }
    }
    Ok(())
}

fn check_choice(parent: &Field<'_>, name: &str, values: &[&str]) -> Result<(), Bad> {
    if parent.text(name)?.is_some_and(|value| !value.is_empty() && !values.contains(&value)) {
        let why = format!("this value is not supported; use {}", values.join(" or "));
        return Err(parent.get(name)?.invalid(why));
    }
    Ok(())
}

fn check_fields(spec: &Field<'_>) -> Result<Vec<String>, Bad> {
    check_choice(spec, "type", &["ClusterIP", "NodePort", "LoadBalancer", "ExternalName"])?;
    check_choice(spec, "ipFamilyPolicy", &["SingleStack", "PreferDualStack"])?;
    let fixed = FIXED_FIELDS.map(|(name, _)| name);
    spec.allow(&[&FIELDS[..], &fixed[..], &IGNORED_FIELDS[..]].concat())?;
    if spec.texts("ipFamilies")?.iter().any(|family| family != "IPv4") {
        return Err(spec.get("ipFamilies")?.invalid("only IPv4 is supported"));
    }
    let mut warnings = Vec::new();
    for (name, [default, other]) in FIXED_FIELDS {
        check_choice(spec, name, &[default, other])?;
        if spec.value[name] == other {
            warnings.push(format!("spec.{name}: {other} has no effect; {default} is used"));
        }
    }
    for name in IGNORED_FIELDS {
        if !spec.get(name)?.is_empty() {
            warnings.push(format!("spec.{name}: this field has no effect"));
        }
    }
    let name = spec.get("externalName")?;
    if spec.value["type"] == "ExternalName" {
        let text = name.value.as_str().unwrap_or_default();
        gossip_core::container::check_dns_name(text.strip_suffix('.').unwrap_or(text))
            .map_err(|why| name.invalid(why))?;
    } else if name.is_set() {
        warnings.push(name.invalid("it has no effect without the type ExternalName").to_string());
    } else if entries(&spec.value["selector"]).next().is_none() {
        warnings.push("spec.selector: a Service without a selector has no endpoints".to_owned());
    }
    Ok(warnings)
}

/// Also checks that the cluster IP is omitted or unchanged.
fn is_headless(spec: &Field<'_>, old: Option<&Value>) -> Result<bool, Bad> {
    let (field, listed) = (spec.get("clusterIP")?, spec.texts("clusterIPs")?);
    let given = spec.text("clusterIP")?.filter(|address| !address.is_empty());
    let address = match old {
        Some(old) if old["type"] != "ExternalName" => old["clusterIP"].as_str(),
        _ => given.filter(|address| *address == "None"),
    };
    if listed.iter().map(String::as_str).chain(given).any(|asked| Some(asked) != address) {
        return Err(field.invalid(match old {
            Some(_) => "this field is immutable; delete the Service and create it again",
            None => "the address cannot be chosen; remove it, or use None",
        }));
    }
    Ok(address == Some("None") && spec.value["type"] != "ExternalName")
}

fn check_ports(spec: &Field<'_>) -> Result<(), Bad> {
    let (ports, mut numbers) = (spec.list("ports")?, BTreeSet::new());
    for port in &ports {
        check_choice(port, "protocol", &["TCP", "UDP"])?;
        for key in ["port", "nodePort", "targetPort"] {
            let field = port.get(key)?;
            let is_omitted = key != "port" && (!field.is_set() || *field.value == 0);
            if is_omitted || (key == "targetPort" && field.value.is_string()) {
                continue;
            }
            let Some(value) = number(field.value) else {
                return Err(field.invalid("use a number from 1 to 65535"));
            };
            if key == "nodePort" && !is_external(spec.value) {
                return Err(field.invalid("remove it, or use the type NodePort or LoadBalancer"));
            }
            let is_udp = port.value["protocol"] == "UDP";
            if key != "targetPort"
                && is_external(spec.value)
                && !numbers.insert((key, value, is_udp))
            {
                return Err(field.invalid("this port is listed twice; remove one"));
            }
        }
    }
    Ok(())
}

fn has_distinct_names(spec: &Value) -> bool {
    let mut names = BTreeSet::new();
    items(&spec["ports"]).all(|port| names.insert(port["name"].as_str()))
}

/// A port keeps the node port that its name had, or its number if names are ambiguous. A
/// LoadBalancer gets no new ones, because its own ports are ingress ports.
fn assign_node_ports(spec: &mut Value, old: Option<&Value>, uid: &str) {
    let (given, is_unset) = (node_ports(spec), |port: &Value| number(&port["nodePort"]).is_none());
    let old = old.filter(|old| is_external(old) && is_external(spec));
    let key = if has_distinct_names(spec) && old.is_some_and(has_distinct_names) {
        "name"
    } else {
        "port"
    };
    for port in ports_mut(spec).filter(|port| is_unset(port)) {
        let before = old.and_then(|old| items(&old["ports"]).find(|old| old[key] == port[key]));
        match before.and_then(|old| number(&old["nodePort"])).filter(|kept| !given.contains(kept)) {
            Some(kept) => port["nodePort"] = kept.into(),
            None => remove(port, "nodePort"),
        }
    }
    if spec["type"] != "NodePort" {
        return;
    }
    let (taken, mut chosen) = (node_ports(spec), BTreeMap::new());
    for port in ports_mut(spec).filter(|port| is_unset(port)) {
        let (own, seed) = (number(&port["port"]), format!("{uid}{}", port["port"]));
        let [high, low, ..] = *ContentHash::of(seed.as_bytes()).as_bytes();
        let start = usize::from(u16::from_be_bytes([high, low])) % NODE_PORTS.len();
        let mut candidates = NODE_PORTS.skip(start).chain(NODE_PORTS);
        // The TCP and the UDP port of one number share a node port.
        let free = candidates.find(|candidate| {
            !taken.contains(candidate) && *chosen.entry(*candidate).or_insert(own) == own
        });
        port["nodePort"] = json!(free);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(fields: Value, old: Option<&Value>) -> Result<(Value, Vec<String>), Bad> {
        let mut object = json!({
            "metadata": { "uid": "1" },
            "spec": { "type": "ClusterIP", "selector": { "app": "web" }, "ports": [{ "port": 80 }] },
        });
        for (name, value) in entries(&fields) {
            object["spec"][name] = value.clone();
        }
        complete(&mut object, old).map(|warnings| (object, warnings))
    }

    #[test]
    fn a_node_port_stays_until_the_type_is_cluster_ip() {
        let (old, _) = write(json!({ "type": "NodePort" }), None).expect("valid");
        assert_eq!(node_ports(&old["spec"]).len(), 1);
        let after = |fields| node_ports(&write(fields, Some(&old)).expect("valid").0["spec"]);
        let moved = json!({ "type": "NodePort", "ports": [{ "port": 81 }] });
        assert_eq!(after(moved), node_ports(&old["spec"]));
        assert!(after(json!({ "ports": old["spec"]["ports"] })).is_empty());
        assert!(write(json!({ "ports": old["spec"]["ports"] }), None).is_err());
    }

    #[test]
    fn the_cluster_ip_is_immutable() {
        let old = |address: &str| json!({ "spec": { "clusterIP": address } });
        let (kept, _) = write(json!({}), Some(&old("None"))).expect("valid");
        assert_eq!(kept["spec"]["clusterIP"], "None");
        let accepts =
            |new: &str| write(json!({ "clusterIP": new }), Some(&old("10.76.0.1"))).is_ok();
        assert_eq!(["", "10.76.0.1", "10.76.0.2", "None"].map(accepts), [true, true, false, false]);
    }

    #[test]
    fn only_harmless_fields_are_ignored() {
        let harmless = json!({ "selector": {}, "sessionAffinity": "ClientIP" });
        assert_eq!(write(harmless, None).expect("valid").1.len(), 2);
        assert!(write(json!({ "loadBalancerSourceRanges": ["192.0.2.0/24"] }), None).is_err());
    }
}
