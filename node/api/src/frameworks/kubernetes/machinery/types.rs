//! Kubernetes' API types, read from `schema.txt` on first use. Its header describes the format.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::Value;

/// Messages that exist only in protobuf.
const WIRE_TYPES: &str = "\
Envelope\n 1 type EnvelopeType\n 2 raw bytes
EnvelopeType\n 1 apiVersion string\n 2 kind string
StringEntry\n 1 key string\n 2 value string
BytesEntry\n 1 key string\n 2 value bytes
QuantityEntry\n 1 key string\n 2 value Quantity
Quantity\n 1 text string
IntOrString\n 1 isText bool\n 2 number *int32\n 3 text *string
Time\n 1 seconds *int64
FieldsV1\n 1 json string";

static MESSAGES: LazyLock<BTreeMap<&'static str, Message>> = LazyLock::new(|| {
    let lines = include_str!("schema.txt").lines().chain(WIRE_TYPES.lines());
    let lines: Vec<&'static str> = lines.filter(|line| !line.starts_with('#')).collect();
    let mut messages = BTreeMap::new();
    for block in lines.chunk_by(|_, next| next.starts_with(' ')) {
        let (name, option) = block[0].split_once(' ').unwrap_or((block[0], ""));
        let fields = block[1..].iter().copied().filter_map(Field::parse).collect();
        messages.insert(name, Message { is_atomic: option == "atomic", fields });
    }
    messages
});

struct Message {
    is_atomic: bool,
    fields: Box<[Field]>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Type {
    String,
    Bool,
    Int32,
    Int64,
    Bytes,
    Quantity,
    IntOrString,
    Time,
    /// Any value.
    #[default]
    Json,
    Message,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Form {
    #[default]
    Plain,
    Pointer,
    List,
    Map,
}

/// A field of a message, an item of a list or a whole object. The default is an unknown field.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Field {
    /// Zero if protobuf does not have it.
    pub(super) number: u16,
    pub(super) name: &'static str,
    pub(super) form: Form,
    pub(super) element: Type,
    pub(super) type_name: &'static str,
    options: &'static str,
}

/// The fields of a message as protobuf has them, where an inline field is a nested message.
pub(super) fn wire_fields(message: &str) -> &'static [Field] {
    match MESSAGES.get(message) {
        Some(message) => &message.fields,
        None => &[],
    }
}

impl Field {
    pub(super) fn root(kind: &str) -> Option<Self> {
        let (&type_name, _) = MESSAGES.get_key_value(kind)?;
        Some(Self { element: Type::Message, type_name, ..Self::default() })
    }

    fn parse(line: &'static str) -> Option<Self> {
        let mut words = line.trim_start().splitn(4, ' ');
        let (number, name, spelling) = (words.next()?.parse().ok()?, words.next()?, words.next()?);
        let (form, type_name) = [(Form::Pointer, "*"), (Form::List, "[]"), (Form::Map, "{}")]
            .into_iter()
            .find_map(|(form, prefix)| Some((form, spelling.strip_prefix(prefix)?)))
            .unwrap_or((Form::Plain, spelling));
        let element = match type_name {
            "string" => Type::String,
            "bool" => Type::Bool,
            "int32" => Type::Int32,
            "int64" => Type::Int64,
            "bytes" => Type::Bytes,
            "Quantity" => Type::Quantity,
            "IntOrString" => Type::IntOrString,
            "Time" => Type::Time,
            "FieldsV1" => Type::Json,
            _ => Type::Message,
        };
        let options = words.next().unwrap_or_default();
        Some(Self { number, name, form, element, type_name, options })
    }

    pub(super) fn has(self, flag: &str) -> bool {
        self.options.split(' ').any(|option| option == flag)
    }

    pub(super) fn option(self, name: &str) -> Option<&'static str> {
        self.options.split(' ').find_map(|option| option.strip_prefix(name)?.strip_prefix('='))
    }

    pub(super) fn is_inline(self) -> bool {
        self.options == "inline"
    }

    pub(super) fn is_struct(self) -> bool {
        self.element == Type::Message && matches!(self.form, Form::Plain | Form::Pointer)
    }

    /// Whether its parts can have different field managers.
    pub(super) fn is_granular(self) -> bool {
        match self.form {
            Form::List => self.option("keys").is_some(),
            Form::Map => !self.has("atomic"),
            Form::Plain | Form::Pointer => {
                self.is_struct()
                    && MESSAGES.get(self.type_name).is_some_and(|message| !message.is_atomic)
            }
        }
    }

    /// Whether Go leaves this value out of JSON, because of `omitempty`.
    pub(super) fn omits(self, value: &Value) -> bool {
        let is_zero = match (self.form, self.element) {
            (Form::Plain, Type::String | Type::Bytes) => value.as_str() == Some(""),
            (Form::Plain, Type::Bool) => value.as_bool() == Some(false),
            (Form::Plain, Type::Int32 | Type::Int64) => value.as_i64() == Some(0),
            _ => false,
        };
        (is_zero || value.is_null()) && !self.has("keep")
    }

    /// An item of this list, or a value of this map.
    pub(super) fn item(self) -> Self {
        Self { form: Form::Plain, options: "", ..self }
    }

    /// The member of this struct or map that has a JSON name.
    pub(super) fn child(self, name: &str) -> Option<Self> {
        if !self.is_struct() {
            return (self.form == Form::Map).then_some(self.item());
        }
        wire_fields(self.type_name).iter().find_map(|field| {
            if field.is_inline() {
                field.child(name)
            } else {
                (field.name == name).then_some(*field)
            }
        })
    }

    /// The fields of this struct as JSON has them.
    pub(super) fn children(self) -> Vec<Self> {
        let mut all = Vec::new();
        for field in wire_fields(self.type_name) {
            if field.is_inline() {
                all.extend(field.children());
            } else {
                all.push(*field);
            }
        }
        all
    }
}
