//! Constraints: which nodes may run a group, in Docker Swarm's words.
//!
//!     node.labels.zone==attic    node.hostname!=h3    node.platform.arch==aarch64
//!
//! A node judges them itself, by what it says of itself at that moment: nobody else can be
//! wrong about it. As in Swarm, values are compared without regard to case, and a label that
//! a node does not have is unlike every value.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::job::labels::{Labels, label_of_nodes, shown};

/// The most constraints of one group: far more than any placement needs.
pub const CONSTRAINTS_MAX: usize = 64;

/// The longest constraint as text.
const BYTES_MAX: usize = 512;

/// One condition on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Constraint {
    about: About,
    /// Whether it must be this value, or must not.
    is: bool,
    value: String,
    /// Set if the value is a regular expression, as with `=~` and `!~`.
    pattern: Option<Pattern>,
}

/// What of a node is looked at.
#[derive(Clone, Debug, PartialEq, Eq)]
enum About {
    Id,
    Name,
    Arch,
    Os,
    Label(String),
}

/// A node, as far as constraints can tell it from others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// Its key.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// What is said of it.
    pub labels: Labels,
}

/// Why a text is no constraint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadConstraint {
    /// Neither `==` nor `!=` is in it, or nothing is on one side.
    #[error(
        "constraints: {0:?} is not a valid constraint; write it like node.labels.zone==attic or \
         node.hostname!=h3"
    )]
    Form(String),
    /// Nothing of a node is called so.
    #[error(
        "constraints: unknown node attribute {0:?}; use node.labels.NAME, node.hostname, node.id, \
         node.platform.arch or node.platform.os"
    )]
    About(String),
    #[error("constraints: {0:?} is not a valid regular expression: {1}")]
    Pattern(String, String),
}

/// A regular expression that must match a whole value.
#[derive(Clone, Debug)]
pub struct Pattern(regex_lite::Regex);

impl Pattern {
    /// Every node keeps it compiled.
    const COMPILED_BYTES_MAX: usize = 64 << 10;

    pub fn matches(&self, text: &str) -> bool {
        self.0.is_match(text)
    }
}

impl FromStr for Pattern {
    type Err = BadConstraint;

    fn from_str(text: &str) -> Result<Self, BadConstraint> {
        let built = regex_lite::RegexBuilder::new(&format!("^(?:{text})$"))
            .size_limit(Self::COMPILED_BYTES_MAX)
            .build();
        built.map(Self).map_err(|error| BadConstraint::Pattern(shown(text), error.to_string()))
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

impl Eq for Pattern {}

impl FromStr for Constraint {
    type Err = BadConstraint;

    fn from_str(text: &str) -> Result<Self, BadConstraint> {
        // Whichever comes first: a value may hold another one.
        let first = |signs: [&'static str; 2]| {
            signs.into_iter().filter_map(|sign| Some((text.find(sign)?, sign))).min()
        };
        let (at, sign) = first(["==", "!="])
            .or_else(|| first(["=~", "!~"]))
            .ok_or_else(|| BadConstraint::Form(shown(text)))?;
        let (about, is, value) = (&text[..at], sign.starts_with('='), &text[at + 2..]);
        let (about, value) = (about.trim(), value.trim());
        // Of labels alone some have no value.
        let is_bare = value.is_empty() && !about.contains(".labels.");
        if about.is_empty() || is_bare || text.len() > BYTES_MAX {
            return Err(BadConstraint::Form(shown(text)));
        }
        let about = match about {
            "node.id" => About::Id,
            "node.hostname" | "node.name" => About::Name,
            "node.platform.arch" => About::Arch,
            "node.platform.os" => About::Os,
            _ => match label_of_nodes(about) {
                Some(name) => About::Label(name.to_owned()),
                None => return Err(BadConstraint::About(shown(about))),
            },
        };
        let pattern = sign.ends_with('~').then(|| value.parse()).transpose()?;
        Ok(Self { about, is, value: value.to_owned(), pattern })
    }
}

impl TryFrom<String> for Constraint {
    type Error = BadConstraint;

    fn try_from(text: String) -> Result<Self, BadConstraint> {
        text.parse()
    }
}

impl From<Constraint> for String {
    fn from(constraint: Constraint) -> Self {
        constraint.to_string()
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.about {
            About::Id => f.write_str("node.id")?,
            About::Name => f.write_str("node.hostname")?,
            About::Arch => f.write_str("node.platform.arch")?,
            About::Os => f.write_str("node.platform.os")?,
            About::Label(name) => write!(f, "node.labels.{name}")?,
        }
        write!(
            f,
            "{}{}{}",
            if self.is { '=' } else { '!' },
            if self.is_pattern() { '~' } else { '=' },
            self.value
        )
    }
}

impl Constraint {
    /// Allows only this node.
    pub fn on(node: NodeId) -> Self {
        Self { about: About::Id, is: true, value: node.to_string(), pattern: None }
    }

    pub(crate) fn is_pattern(&self) -> bool {
        self.pattern.is_some()
    }

    /// Reverses [`Self::on`].
    pub fn node(&self) -> Option<NodeId> {
        self.value.parse().ok().filter(|_| self.is && self.about == About::Id)
    }

    /// Whether it may let a group onto another node, of whose machine nothing is known.
    pub fn may_fit(&self, place: &Place) -> bool {
        matches!(self.about, About::Arch | About::Os) || self.against(place).is_none()
    }

    /// Why it keeps a group from this node, which is this program's own; `None` if it does not.
    pub fn against(&self, place: &Place) -> Option<String> {
        self.against_on(place, std::env::consts::ARCH)
    }

    /// The same for a node of any architecture, named as in `x86_64`.
    pub fn against_on(&self, place: &Place, architecture: &str) -> Option<String> {
        let id = (self.about == About::Id).then(|| place.id.to_string());
        let has = match &self.about {
            About::Id => id.as_deref(),
            About::Name => Some(place.name.as_str()),
            About::Arch => Some(architecture),
            About::Os => Some(std::env::consts::OS),
            About::Label(name) => place.labels.get(name).map(String::as_str),
        };
        let is_it = has.is_some_and(|has| self.is_like(has));
        if is_it == self.is {
            return None;
        }
        let has =
            has.map_or("has no such label".to_owned(), |has| format!("has the value {has:?}"));
        Some(format!("the job asks for {self}, and this node {has}"))
    }

    fn is_like(&self, has: &str) -> bool {
        if let Some(pattern) = &self.pattern {
            return pattern.matches(has);
        }
        let value = match (&self.about, self.value.as_str()) {
            // As images and Docker call them.
            (About::Arch, "amd64") => "x86_64",
            (About::Arch, "arm64") => "aarch64",
            (_, value) => value,
        };
        let (value, has) = (value.to_lowercase(), has.to_lowercase());
        // An id is known by its beginning, as everywhere.
        value == has || (self.about == About::Id && has.starts_with(&value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place() -> Place {
        let labels = [("zone", "Attic"), ("usb", "")];
        let labels = labels.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Place { id: NodeId::new([1; 32]), name: "h1".to_owned(), labels: labels.into() }
    }

    fn holds(text: &str) -> bool {
        let constraint: Constraint = text.parse().expect("a constraint");
        assert_eq!(constraint.to_string().parse(), Ok(constraint.clone()), "it is read back");
        constraint.against(&place()).is_none()
    }

    #[test]
    fn a_node_fits_by_label_name_id_and_platform() {
        let id = NodeId::new([1; 32]);
        for text in ["node.labels.zone==attic", "node.hostname == h1", "node.labels.gpu!=yes"] {
            assert!(holds(text), "{text}");
        }
        assert!(holds(&format!("node.id=={id}")) && holds("node.platform.os==linux"));
        assert!(holds(&format!("node.platform.arch=={}", std::env::consts::ARCH)));
        for text in ["node.labels.zone!=ATTIC", "node.name!=h1", "node.labels.gpu==yes"] {
            assert!(!holds(text), "{text}");
        }
        assert!(!holds("node.platform.arch==s390x"));
        assert!(holds("node.labels.zone!=a==b"), "the first sign counts");
        assert!(holds("node.labels.usb==") && !holds("node.labels.zone=="), "no value is one, too");
        assert!(holds("node.id==0101") && !holds("node.id==0102"));
    }

    #[test]
    fn what_is_no_constraint_is_refused_in_its_own_words() {
        for text in ["", "zone", "node.labels.zone=attic", "node.hostname==", "==h1"] {
            assert!(matches!(text.parse::<Constraint>(), Err(BadConstraint::Form(_))), "{text}");
        }
        for text in ["zone==attic", "node.labels.==x", "node.role==manager"] {
            assert!(matches!(text.parse::<Constraint>(), Err(BadConstraint::About(_))), "{text}");
        }
    }
}
