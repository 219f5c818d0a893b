//! Compose's short syntaxes, each turned into its long one.

use serde_json::{Map, Value, json};

use super::scalars::{boolean, text};
use super::{IN_HOME, LOCAL, UNKNOWN_OPTIONS, default, mapping};
use crate::file::compose::{entries, items};

/// How many ports one service may publish, with ranges expanded.
const PORTS_MAX: usize = 1 << 16;

pub(super) fn words(value: &Value) -> Result<Value, String> {
    match value {
        Value::Array(all) => all.iter().map(text).collect(),
        // Compose knows no comments here, so a `#` that starts a word is quoted first.
        _ => {
            let line = text(value)?.replace('#', "\u{0}");
            let words = shell_words::split(&line).map_err(|_open| "a quote is not closed")?;
            Ok(words.iter().map(|it| it.replace('\u{0}', "#")).collect())
        }
    }
}

pub(super) fn list(value: &Value) -> Result<Value, String> {
    Ok(if value.is_array() { value.clone() } else { json!([value]) })
}

/// A mapping, or a list of `NAME[=VALUE]`. A name alone has the value null.
pub(super) fn optional_values(value: &Value) -> Result<Value, String> {
    if !value.is_array() && !value.is_object() {
        return Err("expected a mapping, or a list of NAME=VALUE".to_owned());
    }
    let mut all = Map::new();
    for (name, value) in entries(value) {
        all.insert(name.clone(), if value.is_null() { Value::Null } else { text(value)?.into() });
    }
    for item in items(value) {
        let item = text(item)?;
        let (name, value) =
            item.split_once('=').map_or((item.as_str(), None), |(name, value)| (name, Some(value)));
        all.insert(name.to_owned(), json!(value));
    }
    Ok(all.into())
}

/// The same, where a name alone has an empty value.
pub(super) fn values(value: &Value) -> Result<Value, String> {
    let all = optional_values(value)?;
    Ok(entries(&all)
        .map(|(name, value)| (name.clone(), value.as_str().unwrap_or_default()))
        .collect())
}

pub(super) fn hosts(value: &Value) -> Result<Value, String> {
    if !value.is_array() && !value.is_object() {
        return Err("expected a mapping, or a list of NAME=ADDRESS".to_owned());
    }
    let mut all = Vec::new();
    for (name, addresses) in entries(value) {
        for address in items(&list(addresses)?) {
            all.push(format!("{name}={}", text(address)?));
        }
    }
    for item in items(value) {
        let item = text(item)?;
        all.push(if item.contains('=') { item } else { item.replacen(':', "=", 1) });
    }
    all.sort();
    Ok(all.iter().map(|it| it.replace(['[', ']'], "")).collect())
}

pub(super) fn health_test(value: &Value) -> Result<Value, String> {
    if value.is_array() { words(value) } else { Ok(json!(["CMD-SHELL", text(value)?])) }
}

pub(super) fn external(resource: &Value) -> Result<Value, String> {
    let mut resource = resource.clone();
    match resource["external"].clone() {
        Value::Null => {}
        Value::Object(old) => {
            resource["external"] = true.into();
            old.get("name").into_iter().for_each(|name| resource["name"] = name.clone());
        }
        flag => resource["external"] = boolean(&flag)?,
    }
    Ok(resource)
}

pub(super) fn is_remote(context: &str) -> bool {
    context.contains("://") || context.starts_with("git@") || context.starts_with("github.com/")
}

/// A mapping, or a list of names that each get an empty value.
pub(super) fn networks(value: &Value) -> Result<Value, String> {
    if value.is_array() {
        items(value).map(|it| Ok((text(it)?, Value::Null))).collect()
    } else {
        mapping(value)
    }
}

pub(super) fn dependencies(value: &Value) -> Result<Value, String> {
    let complete = |(name, how): (&String, &Value)| {
        let mut how = if how.is_null() { json!({}) } else { mapping(how)? };
        default(&mut how, "condition", json!("service_started"));
        default(&mut how, "required", json!(true));
        Ok((name.clone(), how))
    };
    entries(&networks(value)?).map(complete).collect()
}

/// A secret or config that a service may read.
pub(super) fn grant(value: &Value) -> Result<Value, String> {
    let mut grant = if value.is_string() { json!({ "source": value }) } else { mapping(value)? };
    if let Some(mode) = grant["mode"].as_u64() {
        grant["mode"] = format!("0{mode:o}").into();
    }
    Ok(grant)
}

pub(super) fn device(value: &Value) -> Result<Value, String> {
    let Some(text) = value.as_str() else { return mapping(value) };
    let mut parts = text.splitn(3, ':');
    let source = parts.next().unwrap_or_default();
    Ok(json!({
        "source": source,
        "target": parts.next().unwrap_or(source),
        "permissions": parts.next().unwrap_or("rwm"),
    }))
}

pub(super) fn ports(value: &Value) -> Result<Value, String> {
    let mut all = Vec::new();
    for item in value.as_array().ok_or("expected a list")? {
        if item.is_object() {
            all.push(item.clone());
        } else {
            let text = text(item)?;
            all.extend(
                port(&text).ok_or_else(|| format!("{text:?} is not a port such as 8080:80"))?,
            );
        }
        if all.len() > PORTS_MAX {
            return Err(format!("a service may have at most {PORTS_MAX} ports"));
        }
    }
    for port in &mut all {
        default(port, "mode", json!("ingress"));
        default(port, "protocol", json!("tcp"));
    }
    Ok(all.into())
}

fn port(text: &str) -> Option<Vec<Value>> {
    let range = |text: &str| {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        Some(first.parse::<u16>().ok()?..=last.parse().ok()?).filter(|it| !it.is_empty())
    };
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let mut parts = ports.rsplitn(3, ':');
    let targets = range(parts.next()?)?;
    let (published, address) =
        (parts.next().filter(|it| !it.is_empty()), parts.next().filter(|it| !it.is_empty()));
    let outer = published.map_or(Some(None), |it| range(it).map(Some))?;
    if targets.len() > 1 && outer.as_ref().is_some_and(|it| it.len() != targets.len()) {
        return None;
    }
    let one = |(at, target): (usize, u16)| {
        let mut port = json!({ "target": target, "protocol": protocol.to_lowercase() });
        if let Some(outer) = &outer {
            port["published"] = if targets.len() == 1 {
                json!(published)
            } else {
                json!((usize::from(*outer.start()) + at).to_string())
            };
        }
        address.into_iter().for_each(|it| port["host_ip"] = it.trim_matches(['[', ']']).into());
        port
    };
    Some(targets.clone().enumerate().take(PORTS_MAX + 1).map(one).collect())
}

pub(super) fn volume(value: &Value, absolute: &dyn Fn(&str) -> String) -> Result<Value, String> {
    let mut mount = value.as_str().map_or_else(|| mapping(value), short_volume)?;
    if mount["type"] == "bind" && mount["source"].as_str().is_none_or(str::is_empty) {
        return Err("a bind mount needs a source".to_owned());
    }
    let source =
        mount["source"].as_str().filter(|it| mount["type"] == "bind" && !it.starts_with('/'));
    if let Some((source, is_in_home)) =
        source.map(|source| (absolute(source), source.starts_with('~')))
    {
        if is_in_home {
            mount[IN_HOME] = true.into();
        }
        (mount["source"], mount[LOCAL]) = (source.into(), true.into());
    }
    let target = mount["target"].as_str().ok_or("a mount needs a target")?;
    if target.starts_with('/') {
        mount["target"] = gossip_core::container::normalize_path(target).into();
    }
    Ok(mount)
}

fn short_volume(text: &str) -> Result<Value, String> {
    let (source, target, options) = match text.split(':').collect::<Vec<_>>()[..] {
        [target] if !target.is_empty() => {
            return Ok(json!({ "type": "volume", "target": target, "volume": {} }));
        }
        [source, target] if !source.is_empty() => (source, target, ""),
        [source, target, options] if !source.is_empty() => (source, target, options),
        _ => {
            return Err(format!(
                "{text:?} is not a mount such as data:/data or ./conf:/etc/app:ro"
            ));
        }
    };
    let kind = if source.starts_with(['.', '/', '~']) { "bind" } else { "volume" };
    let mut mount = json!({ "type": kind, "source": source, "target": target, kind: {} });
    let mut unknown = Vec::new();
    for option in options.split(',') {
        match option {
            "ro" | "rw" => mount["read_only"] = (option == "ro").into(),
            "nocopy" => mount["volume"]["nocopy"] = true.into(),
            "z" | "Z" => mount["bind"]["selinux"] = option.into(),
            "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" => {
                mount["bind"]["propagation"] = option.into()
            }
            // These tune file sharing on macOS.
            "" | "cached" | "delegated" | "consistent" => {}
            _ => unknown.push(option),
        }
    }
    if !unknown.is_empty() {
        mount[UNKNOWN_OPTIONS] = unknown.into();
    }
    Ok(mount)
}
