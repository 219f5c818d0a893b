//! `${VARIABLE}` substitution and the `.env` format, by Compose's rules.

use std::collections::BTreeMap;

use runtime::input::Text;
use serde_json::Value;

use super::Document;
use crate::text::unix_line_ends;

pub type Variables = BTreeMap<String, String>;
type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

const DEPTH_MAX: usize = 16;
/// Variables can repeat each other, so one value's size is limited, and so is their sum.
const VALUE_BYTES_MAX: usize = 1 << 20;
const TOTAL_BYTES_MAX: usize = 16 << 20;

pub(super) const NOT_TEXT: &str = "the variable is not valid UTF-8; save the file as UTF-8";

fn is_name_char(it: char) -> bool {
    it.is_ascii_alphanumeric() || it == '_'
}

/// Adds the names of variables that are used without a value or a default to `unset`.
pub fn interpolate(
    text: &str,
    lookup: Lookup<'_>,
    unset: &mut Vec<String>,
) -> Result<String, String> {
    expand(text, lookup, unset, 0)
}

fn expand(
    mut text: &str,
    lookup: Lookup<'_>,
    unset: &mut Vec<String>,
    depth: usize,
) -> Result<String, String> {
    let mut all = String::new();
    while let Some((before, rest)) = text.split_once('$') {
        all.push_str(before);
        let (expression, after) = match rest.chars().next() {
            Some('{') => {
                let end = closing_brace(rest)
                    .ok_or("a `${` is not closed; write `$$` for a dollar sign")?;
                (&rest[1..end], &rest[end + 1..])
            }
            Some(first) if is_name_char(first) && !first.is_ascii_digit() => {
                rest.split_at(rest.find(|it| !is_name_char(it)).unwrap_or(rest.len()))
            }
            _ => {
                all.push('$');
                text = rest.strip_prefix('$').unwrap_or(rest);
                continue;
            }
        };
        all.push_str(&evaluate(expression, lookup, unset, depth)?);
        if all.len() > VALUE_BYTES_MAX {
            return Err("the value expands to more than 1 MiB".to_owned());
        }
        text = after;
    }
    Ok(all + text)
}

/// The position of the brace that closes the first one.
fn closing_brace(text: &str) -> Option<usize> {
    let mut open = 0_usize;
    let is_last = |it: char| {
        open = (open + usize::from(it == '{')).saturating_sub(usize::from(it == '}'));
        open == 0
    };
    text.find(is_last).or_else(|| text.rfind('}'))
}

fn evaluate(
    expression: &str,
    lookup: Lookup<'_>,
    unset: &mut Vec<String>,
    depth: usize,
) -> Result<String, String> {
    let (name, rest) =
        expression.split_at(expression.find(|it| !is_name_char(it)).unwrap_or(expression.len()));
    let invalid =
        || format!("`${{{expression}}}` is not a substitution such as ${{NAME:-default}}");
    if name.is_empty() || depth > DEPTH_MAX {
        return Err(invalid());
    }
    if rest.is_empty() {
        return Ok(lookup(name).unwrap_or_else(|| {
            unset.push(name.to_owned());
            String::new()
        }));
    }
    let value = lookup(name).filter(|it| !(it.is_empty() && rest.starts_with(':')));
    let (operator, word) =
        rest.strip_prefix(':').unwrap_or(rest).split_at_checked(1).ok_or_else(invalid)?;
    match (operator, value) {
        ("-" | "?", Some(value)) => Ok(value),
        ("-", None) | ("+", Some(_)) => expand(word, lookup, unset, depth + 1),
        ("+", None) => Ok(String::new()),
        ("?", None) => Err(format!(
            "the variable {name} needs a value: {}",
            expand(word, lookup, unset, depth + 1)?
        )),
        _ => Err(invalid()),
    }
}

/// Interpolates all values, and no keys. `bytes` adds up the results of all documents of a file.
pub(super) fn document(
    document: &mut Document,
    variables: &Variables,
    bytes: &mut usize,
    warnings: &mut Vec<String>,
) -> Result<(), String> {
    let mut value = document.value.take();
    let mut pending = vec![(String::new(), &mut value)];
    while let Some((path, value)) = pending.pop() {
        match value {
            Value::String(text) if text.contains('$') => {
                let mut unset = Vec::new();
                let expanded = interpolate(text, &|name| variables.get(name).cloned(), &mut unset);
                *text = expanded.map_err(|why| document.locate(&path, &why))?;
                warnings.extend(unset.iter().map(|it| {
                    document.locate(&path, &format!("{it} is not set; it counts as empty"))
                }));
                *bytes += text.len();
                if *bytes > TOTAL_BYTES_MAX {
                    return Err(document.locate(&path, "the variables expand to more than 16 MiB"));
                }
            }
            Value::Array(all) => pending.extend(all.iter_mut().map(|it| (path.clone(), it))),
            Value::Object(all) => {
                let inner = |key| {
                    if path.is_empty() {
                        ToString::to_string(&key)
                    } else {
                        format!("{path}.{key}")
                    }
                };
                pending.extend(all.iter_mut().rev().map(|(key, it)| (inner(key), it)));
            }
            _ => {}
        }
    }
    document.value = value;
    Ok(())
}

/// Reads a `.env` file, whose comments need not decode. An error starts with its line number.
pub fn dotenv(file: &[u8], outer: Lookup<'_>) -> Result<Variables, String> {
    let decoded = Text::decode(file);
    let text = unix_line_ends(decoded.lossy());
    let (mut all, mut rest, mut bytes) = (Variables::new(), text.as_str(), 0);
    loop {
        rest = rest.trim_start();
        let (line, next) = rest.split_once('\n').unwrap_or((rest, ""));
        if rest.is_empty() {
            return Ok(all);
        } else if line.starts_with('#') {
            rest = next;
            continue;
        }
        let start = text.len() - rest.len();
        let fail = |why: &str| format!("{}: {why}", text[..start].matches('\n').count() + 1);
        let separator = line.find(['=', ':']);
        let name = &line[..separator.unwrap_or(line.len())];
        let name = name
            .strip_prefix("export")
            .filter(|rest| rest.starts_with([' ', '\t']))
            .unwrap_or(name)
            .trim();
        if decoded.is_damaged(name) {
            return Err(fail(NOT_TEXT));
        }
        if name.is_empty() || !name.chars().all(|it| it.is_alphanumeric() || "_.-[]".contains(it)) {
            return Err(fail("expected NAME=VALUE"));
        }
        let known = |name: &str| outer(name).or_else(|| all.get(name).cloned());
        let expand =
            |text: &str| interpolate(text, &known, &mut Vec::new()).map_err(|why| fail(&why));
        let value = match separator.map(|at| rest[at + 1..].trim_start_matches([' ', '\t'])) {
            None => {
                rest = next;
                outer(name)
            }
            Some(quoted) if quoted.starts_with(['"', '\'']) => {
                let (value, after) =
                    unquote(quoted).ok_or_else(|| fail("a quote is not closed"))?;
                rest = after;
                Some(if quoted.starts_with('"') { expand(&value)? } else { value })
            }
            Some(plain) => {
                rest = next;
                let plain = plain.lines().next().unwrap_or_default();
                Some(expand(plain.split(" #").next().unwrap_or_default().trim_end())?)
            }
        };
        if value.as_deref().is_some_and(|value| decoded.is_damaged(value)) {
            return Err(fail(NOT_TEXT));
        }
        bytes += value.as_ref().map_or(0, String::len);
        if bytes > TOTAL_BYTES_MAX {
            return Err(fail("the variables expand to more than 16 MiB"));
        }
        all.extend(value.map(|it| (name.to_owned(), it)));
    }
}

/// The text between the quotes, and what follows. Only double quotes have escapes such as `\n`.
fn unquote(text: &str) -> Option<(String, &str)> {
    let (mut chars, mut value) = (text.chars(), String::new());
    let quote = chars.next()?;
    loop {
        match chars.next()? {
            it if it == quote => return Some((value, chars.as_str())),
            '\\' => match (quote, chars.next()?) {
                (_, it) if it == quote => value.push(it),
                ('"', 'n') => value.push('\n'),
                ('"', 'r') => value.push('\r'),
                ('"', 't') => value.push('\t'),
                ('"', '\\') => value.push('\\'),
                ('"', '$') => value.push_str("$$"),
                (_, it) => value.extend(['\\', it]),
            },
            it => value.push(it),
        }
    }
}
