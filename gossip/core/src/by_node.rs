//! A value for each of some nodes, in a flat table whose keys are shared with other tables.
//!
//! A node keeps several things of every member, most of them far smaller than its id. Members
//! come rarely, so that may cost a copy; a key stays when its value is removed.

use std::sync::Arc;

use crate::id::NodeId;

/// A map from nodes, in their order.
#[derive(Clone, Debug)]
pub struct ByNode<T> {
    nodes: Arc<Vec<NodeId>>,
    values: Vec<Option<T>>,
}

impl<T> Default for ByNode<T> {
    fn default() -> Self {
        Self { nodes: Arc::default(), values: Vec::new() }
    }
}

impl<T: PartialEq> PartialEq for ByNode<T> {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other) || self.iter().eq(other.iter())
    }
}

impl<T> ByNode<T> {
    /// Another table with the same keys, and what `make` makes of these values.
    pub fn filter_map<U>(&self, make: impl Fn(&T) -> Option<U>) -> ByNode<U> {
        let values = self.values.iter().map(|value| value.as_ref().and_then(&make)).collect();
        ByNode { nodes: Arc::clone(&self.nodes), values }
    }

    fn find(&self, node: &NodeId) -> Result<usize, usize> {
        // The first bytes nearly always decide, and are compared without a call.
        let head = |it: &NodeId| it.as_bytes().first_chunk().copied().map(u64::from_be_bytes);
        self.nodes.binary_search_by(|it| head(it).cmp(&head(node)).then_with(|| it.cmp(node)))
    }

    /// One node's.
    pub fn get(&self, node: &NodeId) -> Option<&T> {
        self.values[self.find(node).ok()?].as_ref()
    }

    /// One node's, to be changed.
    pub fn get_mut(&mut self, node: &NodeId) -> Option<&mut T> {
        self.find(node).ok().and_then(|at| self.values[at].as_mut())
    }

    /// Whether a node has one.
    pub fn contains(&self, node: &NodeId) -> bool {
        self.get(node).is_some()
    }

    /// Sets one node's.
    pub fn insert(&mut self, node: NodeId, value: T) {
        match self.find(&node) {
            Ok(at) => self.values[at] = Some(value),
            Err(at) => {
                Arc::make_mut(&mut self.nodes).insert(at, node);
                self.values.insert(at, Some(value));
            }
        }
    }

    /// Takes one node's away.
    pub fn remove(&mut self, node: &NodeId) -> Option<T> {
        self.find(node).ok().and_then(|at| self.values[at].take())
    }

    /// All nodes that have one, with it.
    pub fn iter(&self) -> impl Iterator<Item = (&NodeId, &T)> {
        self.nodes.iter().zip(&self.values).filter_map(|(node, it)| Some((node, it.as_ref()?)))
    }

    /// The same from `node` on, and then those before it.
    pub fn around(&self, node: &NodeId) -> impl DoubleEndedIterator<Item = (&NodeId, &T)> {
        let (Ok(from) | Err(from)) = self.find(node);
        let places = (from..self.nodes.len()).chain(0..from);
        places.filter_map(|at| Some((&self.nodes[at], self.values[at].as_ref()?)))
    }

    /// All that have one, to be changed.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&NodeId, &mut T)> {
        self.nodes.iter().zip(&mut self.values).filter_map(|(node, it)| Some((node, it.as_mut()?)))
    }

    /// All nodes that have one.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.iter().map(|(node, _)| *node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_that_share_their_keys_change_apart() {
        let node =
            |first, last| NodeId::new(std::array::from_fn(|at| if at < 31 { first } else { last }));
        let ([a, b, c], mut one) = ([node(1, 2), node(1, 3), node(2, 0)], ByNode::default());
        [c, a].into_iter().for_each(|node| one.insert(node, 1));
        let mut other = one.filter_map(|value| Some(value + 1));
        other.insert(b, 3);
        assert_eq!((one.remove(&c), one.get(&c), one.get(&b)), (Some(1), None, None));
        assert_eq!(Vec::from_iter(one.nodes()), [a]);
        assert_eq!(Vec::from_iter(other.iter()), [(&a, &2), (&b, &3), (&c, &2)]);
    }
}
