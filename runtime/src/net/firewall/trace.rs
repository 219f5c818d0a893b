//! Predicts what a chain does with the first packet of a connection. Pure.
//!
//! The packet's addresses and external interface are unknown, so a test has three results:
//! true, false or unknown (`None`). Only rules that certainly match decide. A rule that may
//! accept the packet is recorded, which tells a closed port from one open to some hosts.

use netlink_packet_netfilter::nftables::{MetaKey, Operator};

use super::decode::{Action, Element, Field, Op, text};
use super::ruleset::{BaseChain, Rule};
use super::xtables;
use crate::container::Protocol;
use crate::net::forwarding::is_container_interface;
use crate::net::plan::Family;
use crate::net::publish::number;

/// The kernel's limit on nested jumps.
const DEPTH_MAX: usize = 16;
/// A port that no rule is likely to name.
pub(super) const EPHEMERAL_PORT: u16 = 49_157;
pub(super) const STATE_NEW: u16 = 1 << 3;
pub(super) const TCP_SYN: u8 = 2;
const STATUS_DNAT: u32 = 1 << 5;
const LOOPBACK_INDEX: u32 = 1;
const INTERFACE_NAME_BYTES: usize = 16;

/// Where a packet goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Path<'a> {
    /// From another host to this one.
    Input,
    /// Between two unknown interfaces.
    Transit,
    /// From a container on this bridge to another host.
    Outbound(&'a str),
    /// From another host to a published port on this bridge.
    Published(&'a str),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Packet<'a> {
    pub(super) family: Family,
    pub(super) path: Path<'a>,
    pub(super) protocol: Protocol,
    pub(super) port: u16,
}

/// The prediction for a packet that a chain drops or rejects.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dropped {
    /// The index of the base chain's deciding rule, or the number of rules for its policy.
    pub(super) position: usize,
    /// An earlier rule may accept the packet, for example from certain addresses.
    pub(super) has_exceptions: bool,
}

enum Value {
    Bytes(Vec<u8>),
    /// The name or index of an interface that is neither loopback nor a container's.
    ExternalInterface,
    Unknown,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Accept,
    Drop,
    Return,
}

impl<'a> Packet<'a> {
    pub(super) fn forwarded(family: Family, path: Path<'a>) -> Self {
        Self { family, path, protocol: Protocol::Tcp, port: EPHEMERAL_PORT }
    }

    /// `RTN_LOCAL` or `RTN_UNICAST`.
    pub(super) fn destination_type(&self) -> u32 {
        if self.path == Path::Input { 2 } else { 1 }
    }

    fn load(&self, field: Field) -> Value {
        let word = |value: u32| Value::Bytes(value.to_ne_bytes().to_vec());
        match (field, self.path) {
            (Field::Meta(MetaKey::Iifname), Path::Outbound(bridge))
            | (Field::Meta(MetaKey::Oifname), Path::Published(bridge)) => {
                let mut name = bridge.as_bytes().to_vec();
                name.resize(INTERFACE_NAME_BYTES, 0);
                Value::Bytes(name)
            }
            (Field::Meta(MetaKey::Iifname | MetaKey::Oifname | MetaKey::Iif | MetaKey::Oif), _) => {
                Value::ExternalInterface
            }
            (Field::Meta(MetaKey::L4Proto), _) => Value::Bytes(vec![number(self.protocol)]),
            (Field::Meta(MetaKey::Nfproto), _) => {
                Value::Bytes(vec![if self.family == Family::V4 { 2 } else { 10 }])
            }
            (Field::NetworkByte(offset), _) => match (self.family, offset) {
                // The protocol and next-header fields.
                (Family::V4, 9) | (Family::V6, 6) => Value::Bytes(vec![number(self.protocol)]),
                _ => Value::Unknown,
            },
            (Field::Transport { offset, length }, _) => {
                let mut header = [0_u8; 14];
                header[..2].copy_from_slice(&EPHEMERAL_PORT.to_be_bytes());
                header[2..4].copy_from_slice(&self.port.to_be_bytes());
                header[13] = TCP_SYN;
                let bytes = header.get(offset..offset.saturating_add(length));
                bytes.map_or(Value::Unknown, |bytes| Value::Bytes(bytes.to_vec()))
            }
            (Field::ConntrackState, _) => word(u32::from(STATE_NEW)),
            (Field::ConntrackStatus, Path::Published(_)) => word(STATUS_DNAT),
            (Field::ConntrackStatus, _) => word(0),
            (Field::DestinationType, _) => word(self.destination_type()),
            _ => Value::Unknown,
        }
    }
}

/// Returns `None` if the chain accepts the packet or does not filter its IP version.
pub(super) fn dropped(base: &BaseChain, packet: Packet<'_>) -> Option<Dropped> {
    if !base.families().contains(&packet.family) {
        return None;
    }
    let mut trace = Trace { base, packet, has_exceptions: false };
    let (position, outcome) = trace.chain(&base.name, 0);
    let drops = outcome == Outcome::Drop || (outcome == Outcome::Return && base.policy_drops);
    drops.then_some(Dropped { position, has_exceptions: trace.has_exceptions })
}

struct Trace<'a> {
    base: &'a BaseChain,
    packet: Packet<'a>,
    has_exceptions: bool,
}

impl Trace<'_> {
    fn chain(&mut self, name: &str, depth: usize) -> (usize, Outcome) {
        let base = self.base;
        let rules = base.rules(name);
        let mut may_have_returned = false;
        for (position, rule) in rules.iter().enumerate() {
            let Some(Match { actions, is_certain }) = evaluate(rule, &self.packet) else {
                continue;
            };
            for action in actions {
                let Some(outcome) = self.follow(action, depth) else { continue };
                if is_certain {
                    self.has_exceptions |= may_have_returned && outcome == Outcome::Drop;
                    return (position, outcome);
                }
                self.has_exceptions |= outcome == Outcome::Accept;
                may_have_returned |= outcome == Outcome::Return;
            }
        }
        (rules.len(), Outcome::Return)
    }

    /// Returns `None` if evaluation continues with the next rule.
    fn follow(&mut self, action: &Action, depth: usize) -> Option<Outcome> {
        match action {
            Action::Accept => Some(Outcome::Accept),
            Action::Drop => Some(Outcome::Drop),
            Action::Return => Some(Outcome::Return),
            _ if depth >= DEPTH_MAX => None,
            Action::Goto(chain) => Some(self.chain(chain, depth + 1).1),
            Action::Jump(chain) => {
                let (_, outcome) = self.chain(chain, depth + 1);
                (outcome != Outcome::Return).then_some(outcome)
            }
        }
    }
}

struct Match<'a> {
    actions: Vec<&'a Action>,
    is_certain: bool,
}

/// Returns `None` if the rule cannot match or has no action.
fn evaluate<'a>(rule: &'a Rule, packet: &Packet<'_>) -> Option<Match<'a>> {
    let (mut value, mut is_certain) = (Value::Unknown, true);
    for op in &rule.ops {
        let holds = match op {
            Op::Ignore => continue,
            Op::Load(field) => {
                value = packet.load(*field);
                continue;
            }
            Op::Mask { mask, xor } => {
                if let Value::Bytes(bytes) = &mut value {
                    for ((byte, mask), xor) in bytes.iter_mut().zip(mask).zip(xor) {
                        *byte = (*byte & mask) ^ xor;
                    }
                }
                continue;
            }
            Op::Act(action) => return Some(Match { actions: vec![action], is_certain }),
            Op::Lookup { elements, is_map: true, .. } => {
                let (candidates, is_exact) = look_up(&value, elements);
                let actions = candidates.into_iter().filter_map(|it| it.action.as_ref()).collect();
                return Some(Match { actions, is_certain: is_certain && is_exact });
            }
            Op::Lookup { elements, inverted, .. } => {
                let (candidates, is_exact) = look_up(&value, elements);
                is_exact.then_some(candidates.is_empty() == *inverted)
            }
            Op::Compare(operator, operand) => compare(&value, *operator, operand),
            Op::Range { from, to, inverted } => match &value {
                Value::Bytes(bytes) => Some((from..=to).contains(&bytes) != *inverted),
                _ => None,
            },
            Op::Extension { name, info } => xtables::matches(name, info, packet),
            Op::Unknown => {
                value = Value::Unknown;
                None
            }
        };
        match holds {
            Some(true) => {}
            Some(false) => return None,
            None => is_certain = false,
        }
    }
    None
}

fn compare(value: &Value, operator: Operator, operand: &[u8]) -> Option<bool> {
    let order = match value {
        Value::Bytes(bytes) => bytes.get(..operand.len())?.cmp(operand),
        Value::ExternalInterface if is_internal(operand) => {
            return Some(operator == Operator::NotEqual);
        }
        _ => return None,
    };
    match operator {
        Operator::Equal => Some(order.is_eq()),
        Operator::NotEqual => Some(order.is_ne()),
        Operator::LessThan => Some(order.is_lt()),
        Operator::LessThanEqual => Some(order.is_le()),
        Operator::GreaterThan => Some(order.is_gt()),
        Operator::GreatherThanEqual => Some(order.is_ge()),
        _ => None,
    }
}

fn is_internal(interface: &[u8]) -> bool {
    let name = text(interface);
    interface == LOOPBACK_INDEX.to_ne_bytes() || name == "lo" || is_container_interface(&name)
}

/// The elements that a value may select, and whether that result is certain.
fn look_up<'a>(value: &Value, elements: &'a [Element]) -> (Vec<&'a Element>, bool) {
    match value {
        // A longer key is a concatenation of several fields.
        Value::Bytes(key) if elements.iter().all(|it| it.key.len() == key.len()) => {
            let found = if elements.iter().any(|it| it.ends_interval) {
                let below = elements.iter().filter(|it| it.key <= *key);
                below.max_by_key(|&it| (&it.key, !it.ends_interval)).filter(|it| !it.ends_interval)
            } else {
                elements.iter().find(|it| it.key == *key)
            };
            (found.into_iter().collect(), true)
        }
        Value::ExternalInterface => {
            let external: Vec<_> = elements.iter().filter(|it| !is_internal(&it.key)).collect();
            let is_exact = external.is_empty();
            (external, is_exact)
        }
        _ => (elements.iter().collect(), false),
    }
}
