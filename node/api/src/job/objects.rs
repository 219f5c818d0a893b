//! `--secret` and `--config`: Swarm's flags, with Podman's `type=env`.

use gossip_core::object::Kind;
use gossip_core::object_ref::ObjectRef;

use super::change::refused;
use super::options::options;
use crate::types::Complaint;

options! {
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct ObjectOptions {
        /// Provide a secret: NAME[,target=PATH] or NAME,type=env[,target=VARIABLE]
        secret: Vec<ObjectRef> = secret,
        /// Provide a config: NAME[,target=PATH] or NAME,type=env[,target=VARIABLE]
        config: Vec<ObjectRef> = config,
    }
}

impl ObjectOptions {
    /// Adds these references to `current`, replacing those with the same target.
    pub fn over(self, mut current: Vec<ObjectRef>) -> Vec<ObjectRef> {
        let added = [self.secret, self.config].concat();
        current.retain(|old| added.iter().all(|new| new.target != old.target));
        current.extend(added);
        // The order of flags must not cause a rolling update.
        current.sort_by(|a, b| a.target.cmp(&b.target));
        current
    }
}

/// Removes the references to the named objects. Each name must be in use.
pub(super) fn remove(
    refs: &mut Vec<ObjectRef>,
    kind: Kind,
    names: &[String],
) -> Result<(), Complaint> {
    for name in names {
        let count = refs.len();
        refs.retain(|it| it.kind != kind || it.source != *name);
        if refs.len() == count {
            return Err(refused(&format!("the job does not use {} {name}", kind.as_str())));
        }
    }
    Ok(())
}

pub fn secret(text: &str) -> Result<ObjectRef, String> {
    ObjectRef::parse(Kind::Secret, text)
}

pub fn config(text: &str) -> Result<ObjectRef, String> {
    ObjectRef::parse(Kind::Config, text)
}
