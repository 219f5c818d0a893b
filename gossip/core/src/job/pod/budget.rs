//! Disruption budgets, in the form that drains read. Each is stored beside its document.

use serde::{Deserialize, Serialize};

use super::label_selector::LabelSelector;
use crate::object::{Kind, ObjectName};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budget {
    pub selector: LabelSelector,
    pub min_available: Option<Amount>,
    pub max_unavailable: Option<Amount>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Amount {
    Pods(u32),
    /// Rounded up.
    Percent(u32),
}

impl Budget {
    pub const PREFIX: &str = "budgets/";

    pub fn object(namespace: &str, name: &str) -> ObjectName {
        ObjectName::new(Kind::Kubernetes, namespace, &format!("{}{name}", Self::PREFIX))
    }

    /// How many of the expected pods must stay healthy.
    pub fn desired(&self, expected: u32) -> u32 {
        let pods = |amount| match amount {
            Amount::Pods(count) => count,
            Amount::Percent(share) => share.saturating_mul(expected).div_ceil(100),
        };
        let rest = self.max_unavailable.map(|most| expected.saturating_sub(pods(most)));
        self.min_available.map(pods).or(rest).unwrap_or(0)
    }
}
