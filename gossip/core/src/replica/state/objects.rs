//! The objects of the replicated state.

use std::collections::BTreeSet;

use super::{State, Touched};
use crate::id::NodeId;
use crate::replica::object::{Keyring, Object, ObjectId, ObjectUpdate};

impl State {
    /// Scheduling does not depend on objects, so no job is touched.
    pub(super) fn update_object(&mut self, id: ObjectId, update: ObjectUpdate) -> Touched {
        self.objects.entry(id).or_default().apply(update);
        Touched::Nothing
    }

    /// One object, which may be deleted.
    pub fn object(&self, id: &ObjectId) -> Option<&Object> {
        self.objects.get(id)
    }

    /// All objects, including deleted ones.
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.objects.values()
    }

    /// The members that still need a key. Empty while this state lacks a removal that the keyring
    /// names, because its list of members is then out of date.
    pub fn members_without_key(&self, keyring: &Keyring) -> BTreeSet<NodeId> {
        if !keyring.removals.is_subset(&self.removals.subjects()) {
            return BTreeSet::new();
        }
        self.nodes().map(|(node, _)| *node).filter(|it| !keyring.sealed.contains_key(it)).collect()
    }
}
