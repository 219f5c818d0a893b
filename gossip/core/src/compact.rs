//! An ordered set and map that allocate only what they hold. They are stored as B-trees are.
//!
//! Every job and object has several with one or two entries, where a B-tree would allocate eleven.
//! Tombstones are many, but come in batches.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, RangeBounds};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct CompactSet<T>(Vec<T>);

impl<T: Ord> CompactSet<T> {
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    pub fn contains(&self, value: &T) -> bool {
        self.0.binary_search(value).is_ok()
    }

    pub fn insert(&mut self, value: T) {
        if let Err(at) = self.0.binary_search(&value) {
            self.0.reserve_exact(1);
            self.0.insert(at, value);
        }
    }

    pub fn extend(&mut self, values: impl IntoIterator<Item = T>)
    where
        T: Copy,
    {
        let mut new: Vec<_> = values.into_iter().filter(|value| !self.contains(value)).collect();
        new.sort_unstable();
        new.dedup();
        // Merges in place from the end. A sort would allocate a second copy of a large set.
        let mut end = self.0.len();
        self.0.reserve_exact(new.len());
        self.0.extend_from_slice(&new);
        for (before, value) in new.into_iter().enumerate().rev() {
            let at = self.0[..end].partition_point(|other| *other < value);
            self.0.copy_within(at..end, at + before + 1);
            (self.0[at + before], end) = (value, at);
        }
    }

    pub fn remove_all(&mut self, values: &[T]) {
        let values: BTreeSet<_> = values.iter().collect();
        self.0.retain(|value| !values.contains(value));
        self.0.shrink_to_fit();
    }

    pub fn retain(&mut self, keeps: impl FnMut(&T) -> bool) {
        self.0.retain(keeps);
    }

    pub fn range(
        &self,
        range: impl RangeBounds<T> + Clone,
    ) -> impl DoubleEndedIterator<Item = &T> + Clone {
        self.0.iter().filter(move |value| range.contains(value))
    }
}

impl<T: Ord> Default for CompactSet<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Deref for CompactSet<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<'a, T> IntoIterator for &'a CompactSet<T> {
    type Item = &'a T;
    type IntoIter = std::slice::Iter<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}

impl<T: Ord, const N: usize> From<[T; N]> for CompactSet<T> {
    fn from(values: [T; N]) -> Self {
        Self(BTreeSet::from(values).into_iter().collect())
    }
}

impl<'de, T: Ord + Deserialize<'de>> Deserialize<'de> for CompactSet<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        BTreeSet::deserialize(from).map(|all| Self(all.into_iter().collect()))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompactMap<K, V>(Vec<(K, V)>);

impl<K: Ord, V> CompactMap<K, V> {
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    fn position(&self, key: &K) -> Result<usize, usize> {
        self.0.binary_search_by(|(other, _)| other.cmp(key))
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.position(key).ok().map(|at| &self.0[at].1)
    }

    pub fn insert(&mut self, key: K, value: V) {
        match self.position(&key) {
            Ok(at) => self.0[at].1 = value,
            Err(at) => {
                self.0.reserve_exact(1);
                self.0.insert(at, (key, value));
            }
        }
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    pub fn retain(&mut self, mut keeps: impl FnMut(&K, &V) -> bool) {
        self.0.retain(|(key, value)| keeps(key, value));
        self.0.shrink_to_fit();
    }
}

impl<K: Ord, V> Default for CompactMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Ord + Serialize, V: Serialize> Serialize for CompactMap<K, V> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(self.iter())
    }
}

impl<'de, K: Ord + Deserialize<'de>, V: Deserialize<'de>> Deserialize<'de> for CompactMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(from).map(|all| Self(all.into_iter().collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{from_cbor, to_cbor};

    #[test]
    fn they_hold_and_store_what_b_trees_do() {
        let (mut compact, mut trees) =
            ((CompactSet::new(), CompactMap::new()), (BTreeSet::new(), BTreeMap::new()));
        for value in 0..100_u32 {
            let key = value * value % 31;
            compact.0.insert(key);
            compact.1.insert(key, value);
            trees.0.insert(key);
            compact.0.extend([value + 9, value, value + 9]);
            trees.0.extend([value + 9, value]);
            compact.0.remove_all(&[key + 3]);
            trees.0.remove(&(key + 3));
            trees.1.insert(key, value);
            let bytes = to_cbor(&trees).expect("encodes");
            assert_eq!(to_cbor(&compact).expect("encodes"), bytes);
            assert_eq!(from_cbor(&bytes).ok().as_ref(), Some(&compact));
            assert_eq!(compact.1.get(&value), trees.1.get(&value));
            assert!(compact.0.range(key..).eq(trees.0.range(key..)));
        }
    }
}
