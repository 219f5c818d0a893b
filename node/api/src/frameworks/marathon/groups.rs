//! Marathon's groups: flattens their trees, and orders apps by their dependencies.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::spec::JobSpec;
use serde_json::Value;

use super::{ID_LABEL, absolute_id, definition, job_name, parent, service};
use crate::frameworks::AgentInfo;
use crate::frameworks::json::{Bad, Field};

/// The most apps and groups in one request.
const MEMBERS_MAX: usize = 1000;

/// The dependencies of each group, by id.
pub type Groups = BTreeMap<String, Vec<String>>;

/// The content of a group and of all groups in it.
#[derive(Debug, Default)]
pub struct Tree {
    pub groups: Groups,
    pub apps: Vec<JobSpec>,
}

impl Tree {
    pub fn add(&mut self, group: &Field<'_>, id: &str, agents: &[AgentInfo]) -> Result<(), Bad> {
        group.allow(&["id", "apps", "groups", "dependencies", "version"])?;
        let dependencies = group.texts("dependencies")?;
        let dependencies = dependencies.iter().map(|it| absolute_id(it, parent(id)));
        self.groups.insert(id.to_owned(), dependencies.collect::<Result<_, _>>()?);
        let (apps, groups) = (group.list("apps")?, group.list("groups")?);
        if self.apps.len() + self.groups.len() + apps.len() + groups.len() > MEMBERS_MAX {
            return Err(
                group.invalid(format!("a request has at most {MEMBERS_MAX} apps and groups"))
            );
        }
        for app in apps {
            let spec = service(app.value, id, agents).map_err(|bad| app.invalid(bad))?;
            if !is_within(id_of(&spec), id) || self.apps.iter().any(|it| it.name == spec.name) {
                return Err(app.invalid("its id is outside the group, or is used twice"));
            }
            self.apps.push(spec);
        }
        for inner in groups {
            let own = absolute_id(inner.require("id")?.as_text()?, id)?;
            if !is_within(&own, id) || self.groups.contains_key(&own) {
                return Err(inner.invalid("its id is outside the group, or is used twice"));
            }
            self.add(&inner, &own, agents)?;
        }
        Ok(())
    }
}

pub fn id_of(spec: &JobSpec) -> &str {
    spec.labels.get(ID_LABEL).map_or("", String::as_str)
}

/// Whether `id` is `group` or lies below it.
pub fn is_within(id: &str, group: &str) -> bool {
    group == "/"
        || id.strip_prefix(group).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Makes each app wait for the apps that it and its groups depend on. `others` are the apps that
/// exist already and do not change.
pub fn order(apps: &mut [JobSpec], others: &[&JobSpec], groups: &Groups) -> Result<(), Bad> {
    let all: Vec<_> = apps.iter().chain(others.iter().copied()).collect();
    let needs = |spec: &JobSpec| {
        let own = definition(spec).map(|it| it["dependencies"].clone()).unwrap_or_default();
        let own = own.as_array().into_iter().flatten().flat_map(Value::as_str).map(str::to_owned);
        let inherited = groups
            .iter()
            .filter(|(group, _)| is_within(id_of(spec), group))
            .flat_map(|it| it.1.clone());
        let targets: Vec<_> = own.chain(inherited).collect();
        let needed =
            all.iter().map(|it| id_of(it)).filter(|id| targets.iter().any(|it| is_within(id, it)));
        needed.map(job_name).collect::<BTreeSet<_>>()
    };
    let graph: BTreeMap<_, _> = all.iter().map(|it| (it.name.clone(), needs(it))).collect();
    let mut open: BTreeSet<_> = graph.keys().collect();
    while let Some(&free) =
        open.iter().find(|name| graph[**name].iter().all(|it| !open.contains(it)))
    {
        open.remove(free);
    }
    if let Some(name) = open.first() {
        return Err(Bad::Invalid(format!(
            "dependencies: {name} is part of a cycle, or depends on one"
        )));
    }
    for app in apps {
        app.after = graph[&app.name].iter().cloned().collect();
    }
    Ok(())
}
