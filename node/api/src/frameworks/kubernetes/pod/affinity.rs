//! Translates a pod's `affinity` and `topologySpreadConstraints`.

use gossip_core::label_selector::{LabelSelector, Requirement};
use gossip_core::pod::affinity::{Affinity, HOSTNAME, PodTerm, Relation};
use serde::Deserialize;

use super::Translation;
use crate::frameworks::json::{Bad, Field};
use crate::frameworks::kubernetes::workloads::template;
use crate::frameworks::kubernetes::{labels, meta};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

fn parse<'a, T: Deserialize<'a>>(field: &Field<'a>) -> Result<T, Bad> {
    T::deserialize(field.value).map_err(|error| field.invalid(error))
}

fn node_term(term: &Field<'_>) -> Result<LabelSelector, Bad> {
    let mut rules: Vec<Requirement> =
        term.list("matchExpressions")?.iter().map(parse).collect::<Result<_, _>>()?;
    // The only field is the node's name.
    for field in term.list("matchFields")? {
        rules.push(Requirement { key: HOSTNAME.to_owned(), ..parse(&field)? });
    }
    Ok(LabelSelector { match_expressions: rules, ..LabelSelector::default() })
}

/// `None` if it selects no pod.
fn pod_term(
    context: &mut Translation<'_>,
    term: &Field<'_>,
    relation: Relation,
    weight: Option<u8>,
) -> Result<Option<PodTerm>, Bad> {
    term.refuse(&["mismatchLabelKeys", "namespaceSelector"])?;
    let Some(mut selector): Option<LabelSelector> = parse(&term.get("labelSelector")?)? else {
        return Ok(None);
    };
    for key in term.list("matchLabelKeys")? {
        match labels(template(context.object)).remove_entry(key.as_text()?) {
            Some(label) => selector.match_labels.extend([label]),
            None => context.warn(&key, "the template has no such label, so it has no effect"),
        }
    }
    let mut namespaces = term.texts("namespaces")?;
    if namespaces.is_empty() {
        namespaces.push(meta(context.object, "namespace").to_owned());
    }
    let namespaces = (!term.get("namespaceSelector")?.is_set()).then_some(namespaces);
    Ok(Some(PodTerm {
        relation,
        topology: term.require("topologyKey")?.as_text()?.to_owned(),
        selector,
        namespaces,
        weight,
    }))
}

pub(super) fn read(context: &mut Translation<'_>, pod: &Field<'_>) -> Result<Affinity, Bad> {
    let (given, mut affinity) = (pod.get("affinity")?, Affinity::default());
    for term in given.get("nodeAffinity")?.get(REQUIRED)?.list("nodeSelectorTerms")? {
        if term.is_empty() {
            return Err(term.invalid("an empty term matches no node; remove it"));
        }
        affinity.nodes.push(node_term(&term)?);
    }
    for wish in given.get("nodeAffinity")?.list(PREFERRED)? {
        affinity
            .preferred_nodes
            .push((wish.integer("weight")?.unwrap_or(1), node_term(&wish.get("preference")?)?));
    }
    for (name, relation) in [("podAffinity", Relation::Near), ("podAntiAffinity", Relation::Apart)]
    {
        for term in given.get(name)?.list(REQUIRED)? {
            affinity.pods.extend(pod_term(context, &term, relation, None)?);
        }
        for wish in given.get(name)?.list(PREFERRED)? {
            affinity.pods.extend(pod_term(
                context,
                &wish.get("podAffinityTerm")?,
                relation,
                wish.integer("weight")?.or(Some(1)),
            )?);
        }
    }
    for term in pod.list("topologySpreadConstraints")? {
        if term.value["nodeAffinityPolicy"] == "Ignore" {
            context.warn_of(&term, &["nodeAffinityPolicy"])?;
        }
        let relation = Relation::Spread {
            max_skew: term.integer("maxSkew")?.unwrap_or(1),
            min_domains: term.integer("minDomains")?.unwrap_or(1),
        };
        affinity.pods.extend(pod_term(
            context,
            &term,
            relation,
            (term.value["whenUnsatisfiable"] == "ScheduleAnyway").then_some(1),
        )?);
    }
    Ok(affinity)
}
