//! An ordered map for the members of JSON objects and for sets of fields. Nearly all of them are small, and then take one
//! allocation of their own size. A `BTreeMap` allocates room for eleven entries, and compares every key that it passes.

use std::borrow::Borrow;
use std::collections::{BTreeMap, btree_map};
use std::{slice, vec};

/// Largest vector. Insertions into a longer one would make the time of a request grow with the square of its size.
const MAX_FEW: usize = 32;

/// A map with the methods of `BTreeMap`.
#[derive(Clone, Debug)]
pub(crate) enum SortedMap<K, V> {
    Few(Vec<(K, V)>),
    Many(BTreeMap<K, V>),
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K, V> SortedMap<K, V> {
    pub const fn new() -> Self {
        Self::Few(Vec::new())
    }

    pub fn len(&self) -> usize {
        match self {
            Self::Few(few) => few.len(),
            Self::Many(many) => many.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        match self {
            Self::Few(few) => Iter::Few(few.iter()),
            Self::Many(many) => Iter::Many(many.iter()),
        }
    }

    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        match self {
            Self::Few(few) => IterMut::Few(few.iter_mut()),
            Self::Many(many) => IterMut::Many(many.iter_mut()),
        }
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    #[inline]
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        match self {
            // Most keys differ in their lengths, which makes this faster than a binary search.
            Self::Few(few) => few.iter().find(|(own, _)| own.borrow() == key).map(|(_, value)| value),
            Self::Many(many) => many.get(key),
        }
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Few(few) => few.iter_mut().find(|(own, _)| own.borrow() == key).map(|(_, value)| value),
            Self::Many(many) => many.get_mut(key),
        }
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Few(few) => few.iter().position(|(own, _)| own.borrow() == key).map(|at| few.remove(at).1),
            Self::Many(many) => many.remove(key),
        }
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let mut unused = Some(value);
        let slot = self.get_or_insert_with(key, || unused.take().expect("called at most once"));
        unused.map(|value| std::mem::replace(slot, value))
    }

    pub fn get_or_insert_with(&mut self, key: K, create: impl FnOnce() -> V) -> &mut V {
        if let Self::Few(few) = self
            && few.len() == MAX_FEW
        {
            *self = Self::Many(std::mem::take(few).into_iter().collect());
        }
        match self {
            Self::Few(few) => {
                // Most maps are filled in order.
                let is_last = few.last().is_none_or(|(last, _)| *last < key);
                let found =
                    if is_last { Err(few.len()) } else { few.binary_search_by(|(own, _)| own.cmp(&key)) };
                let at = found.unwrap_or_else(|at| {
                    few.insert(at, (key, create()));
                    at
                });
                &mut few[at].1
            }
            Self::Many(many) => many.entry(key).or_insert_with(create),
        }
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        match self {
            Self::Few(few) => few.retain_mut(|(key, value)| keep(key, value)),
            Self::Many(many) => many.retain(keep),
        }
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for SortedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for SortedMap<K, V> {}

macro_rules! iterator {
    ($name:ident<$($life:lifetime)?>, $few:ty, $many:ty, $item:ty, $pair:expr) => {
        /// Iterator over the entries of a map, in the order of their keys.
        pub enum $name<$($life,)? K, V> {
            Few($few),
            Many($many),
        }

        impl<$($life,)? K, V> Iterator for $name<$($life,)? K, V> {
            type Item = $item;

            #[inline]
            fn next(&mut self) -> Option<$item> {
                match self {
                    Self::Few(few) => few.next().map($pair),
                    Self::Many(many) => many.next(),
                }
            }

            fn size_hint(&self) -> (usize, Option<usize>) {
                match self {
                    Self::Few(few) => few.size_hint(),
                    Self::Many(many) => many.size_hint(),
                }
            }
        }

        impl<$($life,)? K, V> ExactSizeIterator for $name<$($life,)? K, V> {}
    };
}

iterator!(Iter<'m>, slice::Iter<'m, (K, V)>, btree_map::Iter<'m, K, V>, (&'m K, &'m V), |(k, v)| (k, v));
iterator!(IterMut<'m>, slice::IterMut<'m, (K, V)>, btree_map::IterMut<'m, K, V>, (&'m K, &'m mut V), |(
    k,
    v,
)| (
    &*k, v
));
iterator!(IntoIter<>, vec::IntoIter<(K, V)>, btree_map::IntoIter<K, V>, (K, V), std::convert::identity);

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        match self {
            Self::Few(few) => Self::Few(few.clone()),
            Self::Many(many) => Self::Many(many.clone()),
        }
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> IntoIter<K, V> {
        match self {
            Self::Few(few) => IntoIter::Few(few.into_iter()),
            Self::Many(many) => IntoIter::Many(many.into_iter()),
        }
    }
}

impl<'m, K, V> IntoIterator for &'m SortedMap<K, V> {
    type Item = (&'m K, &'m V);
    type IntoIter = Iter<'m, K, V>;

    fn into_iter(self) -> Iter<'m, K, V> {
        self.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn behaves_like_a_btree_map_below_and_above_the_limit() {
        for keys in [3, MAX_FEW, MAX_FEW + 1, 4 * MAX_FEW] {
            let mut map = SortedMap::new();
            let mut expected = BTreeMap::new();
            for step in 0..2000 {
                let key = step * 7919 % 1009 % keys;
                match step % 7 {
                    0 => assert_eq!(map.remove(&key), expected.remove(&key)),
                    1 => assert_eq!(map.get_mut(&key), expected.get_mut(&key)),
                    2 => {
                        assert_eq!(map.get_or_insert_with(key, || step), expected.entry(key).or_insert(step))
                    }
                    3 if step % 100 == 3 => {
                        map.retain(|key, _| key % 3 > 0);
                        expected.retain(|key, _| key % 3 > 0);
                    }
                    _ => assert_eq!(map.insert(key, step), expected.insert(key, step)),
                }
                assert_eq!((map.get(&key), map.len()), (expected.get(&key), expected.len()));
                assert!(map.iter().eq(&expected));
            }
            assert!(map.into_iter().eq(expected));
        }
    }
}
