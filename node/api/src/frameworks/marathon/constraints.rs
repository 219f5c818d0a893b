//! Translates Marathon's placement constraints.

use std::net::IpAddr;
use std::num::NonZeroU32;

use gossip_core::spec::GroupSpec;

use crate::frameworks::AgentInfo;
use crate::frameworks::json::{Bad, Field};

pub(super) fn apply(
    app: &Field<'_>,
    group: &mut GroupSpec,
    agents: &[AgentInfo],
) -> Result<(), Bad> {
    for it in app.list("constraints")? {
        let words: Vec<_> =
            it.clone().items().iter().map(Field::as_text).collect::<Result<_, _>>()?;
        let (field, operator, value) = match words[..] {
            [field, operator] => (field, operator, ""),
            [field, operator, value] => (field, operator, value),
            _ => {
                return Err(it.invalid("write it as [FIELD, OPERATOR] or [FIELD, OPERATOR, VALUE]"));
            }
        };
        let is_host = ["hostname", "@hostname"].contains(&field);
        let is_node = is_host || field == "name";
        let compare = |sign: &str, value: &str| {
            let text = match value.parse::<IpAddr>() {
                Ok(ip) if is_host => match agents.iter().find(|it| it.ip == ip) {
                    Some(agent) => format!("node.id{sign}{}", agent.id),
                    None => {
                        return Err(it.invalid(format!("no node is known by {ip}; use its name")));
                    }
                },
                _ if is_node => format!("node.hostname{sign}{value}"),
                _ => format!("node.labels.{field}{sign}{value}"),
            };
            text.parse().map_err(|bad| it.invalid(bad))
        };
        let literals = || {
            let is_plain = !value.contains(['*', '+', '?', '[', '(', '{', '^', '$'])
                && !value.replace("\\.", "").contains('\\');
            let all = is_plain
                .then(|| value.split('|').map(|it| it.replace("\\.", ".")).collect::<Vec<_>>());
            all.filter(|it| operator == "UNLIKE" || it.len() == 1).ok_or_else(|| {
                it.invalid("LIKE takes one literal value, and UNLIKE several with |")
            })
        };
        match operator {
            "CLUSTER" | "IS" if !value.is_empty() => group.constraints.push(compare("==", value)?),
            "LIKE" | "UNLIKE" => {
                for value in literals()? {
                    group
                        .constraints
                        .push(compare(if operator == "LIKE" { "==" } else { "!=" }, &value)?);
                }
            }
            "UNIQUE" if is_node => group.max_per_node = NonZeroU32::new(1),
            "MAX_PER" if is_node => {
                group.max_per_node = Some(value.parse().map_err(|bad| it.invalid(bad))?)
            }
            // Replicas are spread over nodes anyway.
            "GROUP_BY" if is_node => {}
            "GROUP_BY" => group
                .spread
                .push(format!("node.labels.{field}").parse().map_err(|bad| it.invalid(bad))?),
            _ => return Err(it.invalid(format!("{operator} is not supported in this form"))),
        }
    }
    Ok(())
}
