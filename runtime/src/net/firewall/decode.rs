//! Converts nftables expressions into the few operations that [`super::trace`] evaluates.
//!
//! Attribute numbers are those of `linux/netfilter/nf_tables.h` and `nf_tables_compat.h`.
//! Anything else becomes [`Op::Unknown`], which may or may not match a packet.

use netlink_packet_core::{DefaultNla, Nla, NlasIterator};
use netlink_packet_netfilter::nftables::{
    Bitwise, Cmp, DataAttribute, Expressions, Immediate, Lookup, Meta, MetaKey, Operator, Payload,
    SetElementAttribute, SetElementFlags, Verdict, VerdictAttribute,
};

const NETWORK_HEADER: u32 = 1;
const TRANSPORT_HEADER: u32 = 2;
const LOOKUP_INVERTED: u32 = 1;
const CT_KEY: u16 = 2;
const FIB_RESULT: u16 = 2;
const FIB_FLAGS: u16 = 3;
const FIB_ADDRESS_TYPE: u32 = 3;
const FIB_DESTINATION: u32 = 2;
const RANGE_OPERATOR: u16 = 2;
const RANGE_FROM: u16 = 3;
const RANGE_TO: u16 = 4;
const EXTENSION_NAME: u16 = 1;
const EXTENSION_INFO: u16 = 3;

/// A property of a packet.
#[derive(Clone, Copy, Debug)]
pub(super) enum Field {
    Meta(MetaKey),
    NetworkByte(u32),
    Transport { offset: usize, length: usize },
    ConntrackState,
    ConntrackStatus,
    DestinationType,
    Other,
}

/// What a rule does with a packet that matches.
#[derive(Debug)]
pub(super) enum Action {
    Accept,
    Drop,
    Return,
    Jump(String),
    Goto(String),
}

/// An element of a set or of a verdict map.
#[derive(Debug, Default)]
pub(super) struct Element {
    pub(super) key: Vec<u8>,
    pub(super) ends_interval: bool,
    pub(super) action: Option<Action>,
}

/// One step of a rule. Tests apply to the value loaded last.
#[derive(Debug)]
pub(super) enum Op {
    Load(Field),
    Mask { mask: Vec<u8>, xor: Vec<u8> },
    Compare(Operator, Vec<u8>),
    Range { from: Vec<u8>, to: Vec<u8>, inverted: bool },
    Lookup { set: String, elements: Vec<Element>, inverted: bool, is_map: bool },
    Extension { name: String, info: Vec<u8> },
    Act(Action),
    Ignore,
    Unknown,
}

impl Op {
    /// Every action that the step can take.
    pub(super) fn actions(&self) -> Vec<&Action> {
        match self {
            Self::Act(action) => vec![action],
            Self::Lookup { elements, .. } => {
                elements.iter().filter_map(|element| element.action.as_ref()).collect()
            }
            _ => Vec::new(),
        }
    }
}

/// The value of the first attribute that matches a pattern.
macro_rules! find {
    ($parts:expr, $pattern:pat => $value:expr) => {
        $parts.iter().find_map(|part| match part {
            $pattern => Some($value),
            _ => None,
        })
    };
}

pub(super) fn op(expression: &Expressions) -> Op {
    known_op(expression).unwrap_or(Op::Unknown)
}

fn known_op(expression: &Expressions) -> Option<Op> {
    Some(match expression {
        Expressions::Meta(parts) => Op::Load(Field::Meta(find!(parts, Meta::Key(key) => *key)?)),
        Expressions::Payload(parts) if parts.contains(&Payload::Base(TRANSPORT_HEADER)) => {
            let offset = find!(parts, Payload::Offset(offset) => *offset as usize)?;
            let length = find!(parts, Payload::Len(length) => *length as usize)?;
            Op::Load(Field::Transport { offset, length })
        }
        Expressions::Payload(parts)
            if parts.contains(&Payload::Base(NETWORK_HEADER))
                && parts.contains(&Payload::Len(1)) =>
        {
            Op::Load(Field::NetworkByte(find!(parts, Payload::Offset(offset) => *offset)?))
        }
        Expressions::Payload(_) => Op::Load(Field::Other),
        Expressions::Bitwise(parts) => Op::Mask {
            mask: find!(parts, Bitwise::Mask(DataAttribute::Value(bytes)) => bytes.clone())?,
            xor: find!(parts, Bitwise::Xor(DataAttribute::Value(bytes)) => bytes.clone())?,
        },
        Expressions::Cmp(parts) => Op::Compare(
            find!(parts, Cmp::Op(operator) => *operator)?,
            find!(parts, Cmp::Data(DataAttribute::Value(bytes)) => bytes.clone())?,
        ),
        Expressions::Lookup(parts) => Op::Lookup {
            set: find!(parts, Lookup::Set(name) => name.clone())?,
            elements: Vec::new(),
            inverted: parts.contains(&Lookup::Flags(LOOKUP_INVERTED)),
            is_map: parts.iter().any(|part| matches!(part, Lookup::DestinationRegister(_))),
        },
        Expressions::Immediate(parts) => {
            action(find!(parts, Immediate::Data(data) => data)?).map_or(Op::Ignore, Op::Act)
        }
        Expressions::Other { expression_type, attributes } => untyped(expression_type, attributes)?,
        _ => return None,
    })
}

/// Decodes an expression for which the netlink crate has no type.
fn untyped(name: &str, attributes: &[DefaultNla]) -> Option<Op> {
    let bytes = |kind: u16| -> Option<Vec<u8>> {
        let attribute = attributes.iter().find(|attribute| attribute.kind() == kind)?;
        let mut value = vec![0; attribute.value_len()];
        attribute.emit_value(&mut value);
        Some(value)
    };
    let number =
        |kind: u16| -> Option<u32> { Some(u32::from_be_bytes(bytes(kind)?.try_into().ok()?)) };
    let nested = |kind: u16| -> Option<Vec<u8>> {
        let outer = bytes(kind)?;
        let inner = NlasIterator::new(outer.as_slice()).next()?.ok()?;
        Some(inner.value().to_vec())
    };
    Some(match name {
        "counter" | "log" | "objref" => Op::Ignore,
        "reject" => Op::Act(Action::Drop),
        "target" if text(&bytes(EXTENSION_NAME)?) == "REJECT" => Op::Act(Action::Drop),
        "match" => {
            Op::Extension { name: text(&bytes(EXTENSION_NAME)?), info: bytes(EXTENSION_INFO)? }
        }
        "ct" => Op::Load(match number(CT_KEY)? {
            0 => Field::ConntrackState,
            2 => Field::ConntrackStatus,
            _ => Field::Other,
        }),
        "fib" => Op::Load(match (number(FIB_RESULT)?, number(FIB_FLAGS)?) {
            (FIB_ADDRESS_TYPE, FIB_DESTINATION) => Field::DestinationType,
            _ => Field::Other,
        }),
        "range" => Op::Range {
            from: nested(RANGE_FROM)?,
            to: nested(RANGE_TO)?,
            inverted: number(RANGE_OPERATOR)? != 0,
        },
        _ => return None,
    })
}

fn action(data: &DataAttribute) -> Option<Action> {
    let DataAttribute::Verdict(parts) = data else { return None };
    let chain = find!(parts, VerdictAttribute::Chain(name) => name.clone());
    match find!(parts, VerdictAttribute::Code(code) => *code)? {
        Verdict::Other(0) => Some(Action::Drop),
        Verdict::Other(1) => Some(Action::Accept),
        Verdict::Return => Some(Action::Return),
        Verdict::Jump => chain.map(Action::Jump),
        Verdict::Goto => chain.map(Action::Goto),
        _ => None,
    }
}

pub(super) fn element(parts: Vec<SetElementAttribute>) -> Element {
    let mut element = Element::default();
    for part in parts {
        match part {
            SetElementAttribute::Key(DataAttribute::Value(key)) => element.key = key,
            SetElementAttribute::Data(data) => element.action = action(&data),
            SetElementAttribute::Flags(flags) => {
                element.ends_interval = flags.contains(SetElementFlags::IntervalEnd);
            }
            _ => {}
        }
    }
    element
}

/// The text before the first NUL.
pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.split(|byte| *byte == 0).next().unwrap_or_default()).into_owned()
}
