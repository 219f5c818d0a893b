//! Which GPUs a task asks for, beside how many.
//!
//! The number stands in its [`Resources`](crate::job::resources::Resources) and travels in the
//! market; which ones they are is between the job and the ledger of the node that runs it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The most GPUs of one task: more than any machine has.
pub const GPUS_MAX: u64 = 256;

/// The longest name of a GPU: a vendor, a kind and a UUID.
const NAME_BYTES_MAX: usize = 128;

/// Which GPUs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct GpuSpec {
    /// Of those of the vendor.
    #[serde(default, skip_serializing_if = "Which::is_any")]
    pub which: Which,
    /// Whose they are, like `nvidia` or `amd`; anybody's where none is given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vendor: Option<String>,
}

/// Which of several.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Which {
    /// Any, as many as its resources say.
    #[default]
    Any,
    /// All that its node has, which must be one at least: that is what its resources say.
    All,
    /// These, by whatever their node calls them: `0`, `GPU-…`, `nvidia.com/gpu=0`.
    Named(Vec<String>),
}

/// Why GPUs cannot be asked for so.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("gpus: {0}")]
pub struct BadGpus(String);

impl Which {
    fn is_any(&self) -> bool {
        *self == Self::Any
    }
}

impl GpuSpec {
    /// Whether any will do.
    pub fn is_any(&self) -> bool {
        *self == Self::default()
    }

    /// Whether it fits a task whose resources name so many.
    pub(crate) fn check(&self, count: u64) -> Result<(), BadGpus> {
        let bad = |why: String| Err(BadGpus(why));
        if count > GPUS_MAX {
            return bad(format!("{count} requested; at most {GPUS_MAX} are allowed"));
        }
        let wanted = match &self.which {
            Which::Any if self.vendor.is_none() => return Ok(()),
            Which::Any => count.max(1),
            Which::All => 1,
            Which::Named(names) => {
                let mut seen = BTreeSet::new();
                if let Some(name) = names.iter().find(|name| !seen.insert(*name)) {
                    return bad(format!("{name} is listed twice"));
                }
                u64::try_from(names.len()).unwrap_or(u64::MAX).max(1)
            }
        };
        let names = if let Which::Named(names) = &self.which { names.as_slice() } else { &[] };
        let odd = |name: &&String| {
            !(1..=NAME_BYTES_MAX).contains(&name.len())
                || !name.bytes().all(|byte| byte.is_ascii_graphic())
        };
        if let Some(name) = names.iter().chain(&self.vendor).find(odd) {
            let shown: String = name.chars().take(NAME_BYTES_MAX).collect();
            return bad(format!("{shown:?} is not a valid GPU name"));
        }
        if count == wanted {
            return Ok(());
        }
        bad(format!("resources.gpus is {count}, and {wanted} are asked for"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(names: &[&str]) -> Which {
        Which::Named(names.iter().map(|name| (*name).to_owned()).collect())
    }

    #[test]
    fn how_many_and_which_go_together() {
        let nvidia = Some("nvidia".to_owned());
        for (which, vendor, count, is_good) in [
            (Which::Any, None, 0, true),
            (Which::Any, None, GPUS_MAX, true),
            (Which::Any, None, GPUS_MAX + 1, false),
            (Which::Any, nvidia.clone(), 2, true),
            (Which::Any, nvidia.clone(), 0, false),
            (Which::Any, Some("a b".to_owned()), 1, false),
            (Which::All, nvidia, 1, true),
            (Which::All, None, 0, false),
            (named(&["0", "GPU-1"]), None, 2, true),
            (named(&["0", "GPU-1"]), None, 1, false),
            (named(&["0", "0"]), None, 2, false),
            (named(&[]), None, 0, false),
            (named(&[""]), None, 1, false),
        ] {
            let spec = GpuSpec { which, vendor };
            assert_eq!(spec.check(count).is_ok(), is_good, "{spec:?} {count}");
        }
    }
}
