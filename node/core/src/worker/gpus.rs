//! This node's GPUs: which there are, and which of them back what.
//!
//! The market counts them; here each has a name, so that no two tasks ever get the same. A
//! GPU is named by what of it is its own on this machine, which stays the same as long as the
//! machine runs, and so as long as any task does.

use std::collections::BTreeSet;

use gossip_core::gpus::{GpuSpec, Which};

/// One GPU of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gpu {
    /// What the ledger and the claims call it.
    pub id: String,
    /// What else it is called, by whoever asks for it.
    pub names: BTreeSet<String>,
    /// Whose it is, like `nvidia`.
    pub vendor: String,
}

impl Gpu {
    fn is_one_of(&self, asked: &GpuSpec) -> bool {
        let is_named = |names: &Vec<String>| {
            names.iter().any(|name| self.id == *name || self.names.contains(name))
        };
        asked.vendor.as_ref().is_none_or(|vendor| self.vendor == *vendor)
            && match &asked.which {
                Which::Any | Which::All => true,
                Which::Named(names) => is_named(names),
            }
    }
}

/// Those of them that an ask may mean.
pub(crate) fn meant<'a>(gpus: &'a [Gpu], asked: &GpuSpec) -> Vec<&'a Gpu> {
    gpus.iter().filter(|gpu| gpu.is_one_of(asked)).collect()
}

/// What an ask says beyond a number, for whoever reads why it does not fit.
pub(crate) fn show(asked: &GpuSpec) -> Option<String> {
    let vendor = asked.vendor.as_deref().map(|vendor| format!("of {vendor}"));
    let which = match &asked.which {
        Which::Any => None,
        Which::All => Some("all at once".to_owned()),
        Which::Named(names) => Some(format!("called {}", names.join(" or "))),
    };
    let words: Vec<_> = vendor.into_iter().chain(which).collect();
    (!words.is_empty()).then(|| words.join(", "))
}
