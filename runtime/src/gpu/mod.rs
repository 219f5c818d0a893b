//! This machine's GPUs, and what a task needs to use some of them.
//!
//! ```text
//! /etc/cdi, /var/run/cdi ──cdi──▶┐
//!                                ├──▶ Gpus ──give──▶ a launch with nodes, libraries, variables
//! /dev, where none tells ─nodes─▶┘
//! ```
//!
//! The Container Device Interface is what vendors' tools write for every container engine. It
//! is read anew for each task that has GPUs: an update of the driver changes it. Whoever may
//! write there is the machine's root.
//!
//! Must never: run a program that a description names. What the well-known hooks do is done
//! by mounts (`parts`); others are left out, which the doctor says.

mod cdi;
mod compat;
mod findings;
mod give;
mod nodes;
mod parts;
mod soname;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

pub use compat::CudaCompat;
pub use findings::findings;
pub use give::Missing;
use parts::Parts;

/// Where the tools of vendors describe devices; of two with one name the later one counts.
pub const DIRECTORIES: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

/// One GPU, or a part of one that can be had alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gpu {
    /// What is its own of this machine's nodes, like `/dev/nvidia0`: the same however it is
    /// described, as long as the machine runs.
    pub id: String,
    /// What else it is called: `0`, `GPU-…`, `nvidia.com/gpu=0`.
    pub names: BTreeSet<String>,
    /// Whose it is: `nvidia`, `amd`, `intel`.
    pub vendor: String,
    parts: Parts,
}

/// What was found on this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gpus {
    /// All of them.
    pub all: Vec<Gpu>,
    /// Whether somebody describes them, or says that there are none to give; if not,
    /// containers have their nodes and no libraries.
    pub described: bool,
    /// What could not be used of the descriptions, each in a sentence.
    pub flaws: Vec<String>,
}

impl Gpus {
    /// Looks for them, in these directories first.
    pub fn find(directories: &[PathBuf]) -> Self {
        let found = cdi::find(directories);
        if found.described {
            return found;
        }
        Self { all: nodes::find(Path::new("/")), ..found }
    }
}
