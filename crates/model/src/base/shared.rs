//! A copy-on-write ordered map, used for the tables of the cluster state.
//!
//! Cloning increments one reference count. A write copies only the changed row and the pointers
//! around it, so a reader can cheaply hold a copy of the state while log entries are applied.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Index;
use std::sync::Arc;
use std::{fmt, iter, slice};

use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The maximum number of rows in a group. A write copies up to this many pointers, plus one per
/// group. That is little for a thousand rows, and still takes only microseconds for a hundred
/// thousand.
const GROUP_MAX: usize = 64;

/// An ordered map whose clones share unchanged rows. Rows are stored in key order, in non-empty
/// groups.
pub struct Map<K, V>(Arc<Vec<Arc<Group<K, V>>>>);

type Row<K, V> = Arc<(K, V)>;
type Group<K, V> = Vec<Row<K, V>>;
type Rows<'a, K, V> = slice::Iter<'a, Row<K, V>>;
type AllRows<'a, K, V> = iter::FlatMap<
    slice::Iter<'a, Arc<Group<K, V>>>,
    Rows<'a, K, V>,
    fn(&'a Arc<Group<K, V>>) -> Rows<'a, K, V>,
>;
type MappedIter<'a, K, V, T> = iter::Map<Iter<'a, K, V>, fn((&'a K, &'a V)) -> T>;
type RowsMut<'a, K, V> = slice::IterMut<'a, Row<K, V>>;
type AllRowsMut<'a, K, V> = iter::FlatMap<
    slice::IterMut<'a, Arc<Group<K, V>>>,
    RowsMut<'a, K, V>,
    fn(&'a mut Arc<Group<K, V>>) -> RowsMut<'a, K, V>,
>;
type IterMut<'a, K, V> =
    iter::Map<AllRowsMut<'a, K, V>, fn(&'a mut Row<K, V>) -> (&'a K, &'a mut V)>;

impl<K, V> Map<K, V> {
    pub fn len(&self) -> usize {
        self.0.iter().map(|group| group.len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter(self.0.iter().flat_map(|group| group.iter()))
    }

    pub fn keys(&self) -> MappedIter<'_, K, V, &K> {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> MappedIter<'_, K, V, &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Returns, in key order, every row that may differ from `copy`, a clone of this map that has
    /// since diverged. It skips each group that both maps share at the same position, so
    /// `copy.unshared_rows(self)` skips the same rows.
    pub fn unshared_rows<'a>(&'a self, copy: &'a Self) -> impl Iterator<Item = (&'a K, &'a V)> {
        let mut other_groups = copy.0.iter();
        self.0
            .iter()
            .filter(move |group| {
                !other_groups
                    .next()
                    .is_some_and(|other| Arc::ptr_eq(group, other))
            })
            .flat_map(|group| group.iter().map(|row| (&row.0, &row.1)))
    }
}

impl<K: Ord, V> Map<K, V> {
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (group, offset) = self.find(key).ok()?;
        Some(&self.0.get(group)?.get(offset)?.1)
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_ok()
    }

    /// Returns the keys that are in both maps, in order, with both values.
    pub fn join<'a, W>(
        &'a self,
        other: &'a Map<K, W>,
    ) -> impl Iterator<Item = (&'a K, &'a V, &'a W)> {
        let mut other = sorted_lookup(other);
        self.iter()
            .filter_map(move |(key, value)| Some((key, value, other(key)?)))
    }

    /// Returns the group and index of `key`. If it is absent, `Err` holds its insertion point.
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<(usize, usize), (usize, usize)>
    where
        K: Borrow<Q>,
    {
        let starts_at_or_before = |group: &Arc<Group<K, V>>| {
            let first = group.first();
            first.is_some_and(|row| row.0.borrow() <= key)
        };
        // The key belongs to the last group that starts at or before it, or else to the first
        // group.
        let group = self
            .0
            .partition_point(starts_at_or_before)
            .saturating_sub(1);
        let Some(rows) = self.0.get(group) else {
            return Err((0, 0));
        };
        match rows.binary_search_by(|row| row.0.borrow().cmp(key)) {
            Ok(offset) => Ok((group, offset)),
            Err(offset) => Err((group, offset)),
        }
    }
}

impl<K: Ord + Clone, V: Clone> Map<K, V> {
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let (group, offset) = self.find(key).ok()?;
        let rows = Arc::make_mut(&mut self.0).get_mut(group)?;
        let row = Arc::make_mut(rows).get_mut(offset)?;
        Some(&mut Arc::make_mut(row).1)
    }

    /// Iterates over mutable values. Each shared row that the iterator visits is copied.
    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        let groups = Arc::make_mut(&mut self.0).iter_mut();
        let rows: AllRowsMut<'_, K, V> = groups.flat_map(|group| Arc::make_mut(group).iter_mut());
        rows.map(|row| {
            let (key, value) = Arc::make_mut(row);
            (&*key, value)
        })
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    /// Inserts a row and returns the previous value, if any.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let location = self.find(&key);
        let row = Arc::new((key, value));
        let groups = Arc::make_mut(&mut self.0);
        let (group, offset) = match location {
            Ok((group, offset)) => {
                let existing = Arc::make_mut(groups.get_mut(group)?).get_mut(offset)?;
                return Some(Arc::unwrap_or_clone(std::mem::replace(existing, row)).1);
            }
            Err(position) => position,
        };
        // The group is missing only if the map is empty.
        let Some(rows) = groups.get_mut(group) else {
            groups.push(Arc::new(vec![row]));
            return None;
        };
        let rows = Arc::make_mut(rows);
        rows.insert(offset, row);
        // Split an overfull group in half.
        if rows.len() > GROUP_MAX {
            let upper = rows.split_off(GROUP_MAX / 2);
            groups.insert(group + 1, Arc::new(upper));
        }
        None
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (group, offset) = self.find(key).ok()?;
        let groups = Arc::make_mut(&mut self.0);
        let rows = Arc::make_mut(groups.get_mut(group)?);
        let row = rows.remove(offset);
        if rows.is_empty() {
            groups.remove(group);
        }
        Some(Arc::unwrap_or_clone(row).1)
    }
}

/// An iterator over the rows of a `Map`. It is a dedicated type because mapping each row through a
/// function pointer would cost more than most loop bodies.
#[derive(Debug, Clone)]
pub struct Iter<'a, K, V>(AllRows<'a, K, V>);

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|row| (&row.0, &row.1))
    }
}

impl<K, V> DoubleEndedIterator for Iter<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.0.next_back().map(|row| (&row.0, &row.1))
    }
}

/// Returns a lookup function over sorted `rows`, which must be called with ascending keys. All
/// lookups together take one pass, instead of one search each.
pub fn sorted_lookup<'a, K: Ord + 'a, V>(
    rows: impl IntoIterator<Item = (&'a K, V)>,
) -> impl FnMut(&K) -> Option<V> {
    let mut rows = rows.into_iter().peekable();
    move |key| loop {
        match rows.peek()?.0.cmp(key) {
            Ordering::Less => drop(rows.next()),
            Ordering::Equal => return Some(rows.next()?.1),
            Ordering::Greater => return None,
        }
    }
}

impl<K, V> Clone for Map<K, V> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<K, V> Default for Map<K, V> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for Map<K, V> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for Map<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for Map<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// Panics if the key is absent, like the standard library's maps.
impl<K: Ord + Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for Map<K, V> {
    type Output = V;

    #[expect(clippy::expect_used, reason = "that is what indexing means")]
    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the key should be in the map")
    }
}

impl<K: Ord + Clone, V: Clone> Extend<(K, V)> for Map<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, rows: I) {
        for (key, value) in rows {
            self.insert(key, value);
        }
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for Map<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(rows: I) -> Self {
        let mut map = Self::default();
        map.extend(rows);
        map
    }
}

impl<'a, K, V> IntoIterator for &'a Map<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K: Serialize, V: Serialize> Serialize for Map<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.len()))?;
        for (key, value) in self {
            map.serialize_entry(key, value)?;
        }
        map.end()
    }
}

impl<'de, K, V> Deserialize<'de> for Map<K, V>
where
    K: Deserialize<'de> + Ord + Clone,
    V: Deserialize<'de> + Clone,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(deserializer).map(Self::from_iter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_yields_common_keys() {
        let multiples_of = |step| {
            (0..600)
                .step_by(step)
                .map(|key| (key, step))
                .collect::<Map<u32, usize>>()
        };
        let (twos, threes) = (multiples_of(2), multiples_of(3));
        assert!(
            twos.join(&threes)
                .eq(multiples_of(6).keys().map(|key| (key, &2, &3)))
        );
    }

    #[test]
    fn one_change_leaves_one_group_unshared() {
        let before = thousand_rows();
        let mut after = before.clone();
        after.remove(&500);
        let unshared_rows: Vec<_> = before.unshared_rows(&after).collect();
        assert!(unshared_rows.len() <= GROUP_MAX && unshared_rows.iter().any(|row| *row.0 == 500));
        assert!(
            after
                .unshared_rows(&before)
                .eq(unshared_rows.into_iter().filter(|row| *row.0 != 500))
        );
    }

    /// Builds a map of a thousand rows, inserted alternately from both ends.
    fn thousand_rows() -> Map<u64, String> {
        let both_ends = (0..500).flat_map(|number| [number, 999 - number]);
        both_ends
            .map(|number| (number, number.to_string()))
            .collect()
    }

    #[test]
    fn operations_match_btree_map() {
        let mut map = thousand_rows();
        let mut reference: BTreeMap<u64, String> = (0..1_000).map(|n| (n, n.to_string())).collect();
        // 7 is coprime to 1,500, so this visits every number once.
        for number in (0..1_500).map(|index| index * 7 % 1_500) {
            match number % 3 {
                0 => assert_eq!(map.remove(&number), reference.remove(&number)),
                1 => {
                    let new = format!("new {number}");
                    let before = reference.insert(number, new.clone());
                    assert_eq!(map.insert(number, new), before);
                }
                _ => assert_eq!(map.get_mut(&number), reference.get_mut(&number)),
            }
        }
        assert!(map.iter().eq(reference.iter()));
        assert!(map.values().rev().eq(reference.values().rev()));
        assert_eq!((map.len(), map.is_empty()), (reference.len(), false));
        assert!(map.0.iter().all(|group| !group.is_empty()));
        let text = serde_json::to_string(&map).unwrap();
        assert_eq!(text, serde_json::to_string(&reference).unwrap());
        assert_eq!(
            serde_json::from_str::<Map<u64, String>>(&text).unwrap(),
            map
        );
    }

    #[test]
    fn write_copies_one_row_and_preserves_clones() {
        let copy = thousand_rows();
        let mut map = copy.clone();
        map.get_mut(&500).unwrap().push('!');
        assert_eq!((&*copy[&500], &*map[&500]), ("500", "500!"));
        let copied = |number: &u64| !std::ptr::eq(&copy[number], &map[number]);
        let copied: Vec<_> = (0..1_000).filter(copied).collect();
        assert_eq!(copied, [500]);
    }
}
