//! Reads YAML into JSON values, and remembers the line of every key.
//!
//! Scalars are typed as Go's YAML library types them, because Compose and kubectl use that.
//!
//! Invariant: the nesting of a text and what it expands to are bounded. Callers limit its size.

mod comments;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use granit_parser::{Event, Parser, ScalarStyle, StrInput, Tag};
use serde_json::{Map, Value, json};

use self::comments::AdjacentComments;

const DEPTH_MAX: usize = 64;
/// Each value counts as its text and [`VALUE_BYTES`], every time that an alias repeats it.
pub(super) const EXPANDED_BYTES_MAX: usize = 16 << 20;
pub(super) const VALUE_BYTES: usize = 64;

/// One YAML document. Paths are keys joined by dots; list items have their list's path.
#[derive(Clone, Debug)]
pub struct Document {
    pub value: Value,
    /// `FILE:LINE` of each path.
    pub(super) lines: BTreeMap<String, String>,
    /// The paths tagged `!reset` or `!override`: they do not merge with earlier files.
    pub(super) replaced: BTreeSet<String>,
}

impl Document {
    pub(super) fn empty() -> Self {
        Self { value: json!({}), lines: BTreeMap::new(), replaced: BTreeSet::new() }
    }

    /// `FILE:LINE: PATH: MESSAGE`, with the line of the nearest key that the file has.
    pub fn locate(&self, path: &str, message: &str) -> String {
        let mut prefixes = std::iter::successors(Some(path), |it| Some(it.rsplit_once('.')?.0));
        let place = prefixes
            .find_map(|it| self.lines.get(it))
            .map_or(String::new(), |it| format!("{it}: "));
        format!("{place}{path}: {message}")
    }

    /// An estimate of its memory.
    pub(super) fn bytes(&self) -> usize {
        let paths: usize = self.lines.keys().map(|path| path.len() + VALUE_BYTES).sum();
        crate::decode::value_count::of_value(&self.value) * VALUE_BYTES
            + text_bytes(&self.value)
            + paths
    }

    /// A document with only this service, under a new name.
    pub(super) fn service(&self, name: &str, new_name: &str) -> Option<Self> {
        let service = self.value["services"].get(name)?;
        let prefix = format!("services.{name}.");
        let renamed =
            |path: &String| Some(format!("services.{new_name}.{}", path.strip_prefix(&prefix)?));
        Some(Self {
            value: json!({ "services": { new_name: service } }),
            lines: self
                .lines
                .range(prefix.clone()..)
                .map_while(|(path, line)| Some((renamed(path)?, line.clone())))
                .collect(),
            replaced: self.replaced.iter().filter_map(renamed).collect(),
        })
    }
}

/// The documents of a file, without the empty ones.
pub fn documents(text: &str, file: &Path) -> Result<Vec<Document>, String> {
    let file = file.display().to_string();
    let options = granit_parser::options! { emit_comments: false };
    let input = AdjacentComments(StrInput::new(text.trim_start_matches('\u{feff}')));
    let parser = Parser::with_options(input, options);
    let mut events = parser.map(|it| match it {
        Ok((event, span)) => Ok((event, span.start.line())),
        Err(error) => Err(format!("{file}:{}: {}", error.marker().line(), error.info())),
    });
    let mut reader = Reader {
        events: &mut events,
        file: &file,
        anchors: BTreeMap::new(),
        bytes: 0,
        document: Document::empty(),
    };
    let mut all = Vec::new();
    while let Some((event, _)) = reader.events.next().transpose()? {
        if matches!(event, Event::DocumentStart { .. }) {
            let first = reader.next()?;
            reader.document.value = reader.value(first, "", 0)?.unwrap_or_default();
            all.push(std::mem::replace(&mut reader.document, Document::empty()));
        }
    }
    all.retain(|it| !it.value.is_null());
    Ok(all)
}

type Located<'a> = (Event<'a>, usize);

struct Reader<'a, 'text> {
    events: &'a mut dyn Iterator<Item = Result<Located<'text>, String>>,
    file: &'a str,
    /// Each with its expanded size.
    anchors: BTreeMap<usize, (Value, usize)>,
    bytes: usize,
    document: Document,
}

impl<'text> Reader<'_, 'text> {
    fn next(&mut self) -> Result<Located<'text>, String> {
        self.events.next().unwrap_or_else(|| Err(format!("{}: the text ends early", self.file)))
    }

    /// `None` for a value tagged `!reset`.
    fn value(
        &mut self,
        (event, line): Located<'text>,
        path: &str,
        depth: usize,
    ) -> Result<Option<Value>, String> {
        let (file, before) = (self.file, self.bytes);
        let fail = |why: &str| format!("{file}:{line}: {why}");
        self.bytes += VALUE_BYTES
            + path.len()
            + match &event {
                Event::Scalar { value, .. } => value.len(),
                Event::MappingStart { .. } => {
                    crate::decode::value_count::OBJECT_VALUES * VALUE_BYTES
                }
                Event::Alias { anchor_id, .. } => self.anchors.get(anchor_id).map_or(0, |it| it.1),
                _ => 0,
            };
        if self.bytes > EXPANDED_BYTES_MAX {
            return Err(fail("the file expands to more than 16 MiB"));
        }
        let too_deep = || Err(fail(&format!("values nest more than {DEPTH_MAX} deep")));
        let (value, anchor, tag) = match event {
            _ if depth > DEPTH_MAX => return too_deep(),
            Event::Alias { anchor_id, .. } => match self.anchors.get(&anchor_id) {
                Some((value, _)) if depth + height(value) > DEPTH_MAX => return too_deep(),
                Some((value, _)) => (value.clone(), 0, None),
                None => return Err(fail("an alias refers to a value that contains it")),
            },
            Event::Scalar { value, style, anchor_id, tag, .. } => {
                let is_text = tag.as_ref().is_some_and(|it| it.is_yaml_core_schema_tag("str"));
                let is_plain = matches!(style, ScalarStyle::Plain { .. }) && !is_text;
                (if is_plain { scalar(&value) } else { json!(value) }, anchor_id, tag)
            }
            Event::SequenceStart { anchor_id, tag, .. } => {
                (self.sequence(path, depth)?, anchor_id, tag)
            }
            Event::MappingStart { anchor_id, tag, .. } => {
                (self.mapping(path, depth)?, anchor_id, tag)
            }
            _ => return Err(fail("this is not a value")),
        };
        if anchor != 0 {
            // The copy that is kept counts too.
            self.bytes += self.bytes - before;
            self.anchors.insert(anchor, (value.clone(), (self.bytes - before) / 2));
        }
        match tag.as_deref().filter(|it| !it.is_yaml_core_schema()).map(Tag::suffix) {
            None => Ok(Some(value)),
            Some(tag @ ("reset" | "override")) => {
                self.document.replaced.insert(path.to_owned());
                Ok((tag == "override").then_some(value))
            }
            Some(tag) => Err(fail(&format!("unknown tag !{tag}"))),
        }
    }

    fn sequence(&mut self, path: &str, depth: usize) -> Result<Value, String> {
        let mut all = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd { .. }, _) => return Ok(all.into()),
                item => all.extend(self.value(item, path, depth + 1)?),
            }
        }
    }

    fn mapping(&mut self, path: &str, depth: usize) -> Result<Value, String> {
        let (mut all, mut inherited) = (Map::new(), Map::new());
        loop {
            let (key, line) = match self.next()? {
                (Event::MappingEnd { .. }, _) => break,
                (Event::Scalar { value, .. }, line) => (value.into_owned(), line),
                (_, line) => return Err(format!("{}:{line}: a key must be plain text", self.file)),
            };
            let (place, next) = (format!("{}:{line}", self.file), self.next()?);
            if key == "<<" {
                let merged = self.value(next, path, depth + 1)?.unwrap_or_default();
                for base in merged.as_array().map_or(std::slice::from_ref(&merged), Vec::as_slice) {
                    let base =
                        base.as_object().ok_or_else(|| format!("{place}: << takes mappings"))?;
                    base.iter().for_each(|(key, value)| {
                        _ = inherited.entry(key).or_insert_with(|| value.clone())
                    });
                }
                continue;
            }
            if all.contains_key(&key) {
                return Err(format!("{place}: the key {key:?} is there twice"));
            }
            let inner = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
            all.extend(self.value(next, &inner, depth + 1)?.map(|value| (key, value)));
            self.document.lines.insert(inner, place);
        }
        inherited.extend(all);
        Ok(inherited.into())
    }
}

/// The length of all keys and strings.
fn text_bytes(value: &Value) -> usize {
    let fields = super::entries(value).map(|(key, field)| key.len() + text_bytes(field));
    let children: usize = super::items(value).map(text_bytes).chain(fields).sum();
    children + value.as_str().map_or(0, str::len)
}

fn height(value: &Value) -> usize {
    let children = super::items(value).chain(super::entries(value).map(|(_, it)| it));
    children.map(height).max().map_or(0, |most| most + 1)
}

fn scalar(text: &str) -> Value {
    let digits = text.replace('_', "");
    let (sign, magnitude) =
        digits.strip_prefix('-').map_or((1, digits.trim_start_matches('+')), |it| (-1, it));
    let mut bases = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)].into_iter();
    let integer = bases.find_map(|(prefix, radix)| {
        let rest = magnitude
            .strip_prefix(prefix)
            .filter(|it| it.bytes().all(|it| it.is_ascii_hexdigit()))?;
        i64::from_str_radix(rest, radix).ok()
    });
    let is_numeric = text.starts_with(|it: char| it.is_ascii_digit() || "+-.".contains(it));
    match (text, integer) {
        ("" | "~" | "null" | "Null" | "NULL", _) => Value::Null,
        ("true" | "True" | "TRUE", _) => true.into(),
        ("false" | "False" | "FALSE", _) => false.into(),
        _ if !is_numeric => text.into(),
        (_, Some(integer)) => (sign * integer).into(),
        _ if digits.parse::<u64>().is_ok() => json!(digits.parse::<u64>().ok()),
        _ => digits
            .parse::<f64>()
            .ok()
            .filter(|it| it.is_finite())
            .map_or_else(|| text.into(), Value::from),
    }
}
