//! A persistent map of named records, with secondary indexes and running totals.
//!
//! Cloning takes constant time, and a change copies one chunk and the path to it. Only the records
//! are serialized; indexes and totals are rebuilt when they are read.

use std::collections::BTreeSet;
use std::ops::{Bound, Deref, DerefMut, Index};

use immutable_chunkmap::map::Map;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::shared::Shared;
use crate::size::json_size;

/// Entries per chunk.
const CHUNK_LEN: usize = 64;

type Records<T> = Map<String, Shared<T>, CHUNK_LEN>;

/// A property by which records can be found without a scan.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum IndexKey {
    /// A bucket's ID.
    BucketId(u64),
    /// A bucket that is closed for deletion.
    Deleting,
    /// A bucket with a quota.
    HasQuota,
    /// A bucket with lifecycle rules.
    HasLifecycle,
    /// A bucket with notification rules.
    HasNotification,
    /// A bucket with remote targets.
    HasReplication,
    /// The user who owns an access key; `None` is root.
    Owner(Option<String>),
    /// A group of a user.
    Group(String),
    /// A policy attached to a user or group.
    Policy(String),
    /// An LDAP user's login name.
    Login(String),
    /// An LDAP user whose last lookup failed.
    LookupFailing,
}

/// A value of a [`IndexedMap`].
pub trait IndexedRecord: Clone + Serialize {
    /// Returns the keys under which the record is indexed.
    fn index_keys(&self) -> BTreeSet<IndexKey> {
        BTreeSet::new()
    }

    /// Returns the principal against whose limits the record counts.
    fn charged_to(&self) -> Option<&str> {
        None
    }
}

/// A number of records and their size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// The number of records.
    pub count: u64,
    /// An upper bound of their size in a snapshot.
    pub bytes: u64,
}

/// Records in the order of their names. Serialized as a plain map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexedMap<T: Clone> {
    records: Records<T>,
    index: Map<(IndexKey, String), (), CHUNK_LEN>,
    by_principal: Map<String, Usage, CHUNK_LEN>,
    bytes: u64,
}

impl<T: Clone> Default for IndexedMap<T> {
    fn default() -> Self {
        Self {
            records: Map::new(),
            index: Map::new(),
            by_principal: Map::new(),
            bytes: 0,
        }
    }
}

impl<T: Clone> IndexedMap<T> {
    /// Returns the record with this name.
    pub fn get(&self, name: &str) -> Option<&T> {
        self.records.get(name).map(|record| &**record)
    }

    /// Returns a token that stays equal to later ones until the record with this name changes.
    pub fn change_token(&self, name: &str) -> Option<crate::ChangeToken<T>> {
        self.records.get(name).map(Shared::change_token)
    }

    /// Returns the record with this name, and the stored name.
    pub fn get_key_value(&self, name: &str) -> Option<(&String, &T)> {
        let (name, record) = self.records.get_full(name)?;
        Some((name, &**record))
    }

    /// Whether a record has this name.
    pub fn contains_key(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Returns the number of records.
    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// Whether there are no records.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Iterates over names and records.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &T)> {
        let records = self.records.into_iter();
        records.map(|(name, record)| (name, &**record))
    }

    /// Iterates over the records whose name is `first` or sorts after it.
    pub fn iter_from<'a>(
        &'a self,
        first: &str,
    ) -> impl Iterator<Item = (&'a String, &'a T)> + use<'a, T> {
        let records = self.records.range::<String, _>(first.to_owned()..);
        records.map(|(name, record)| (name, &**record))
    }

    /// Iterates over the names.
    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.iter().map(|(name, _)| name)
    }

    /// Iterates over the records.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.iter().map(|(_, record)| record)
    }

    /// Iterates over the records with this index key, in the order of their names.
    pub fn find(&self, key: IndexKey) -> impl Iterator<Item = (&String, &T)> {
        let first = Bound::Included((key.clone(), String::new()));
        self.index
            .range::<(IndexKey, String), _>((first, Bound::Unbounded))
            .take_while(move |((found, _), ())| *found == key)
            .filter_map(|((_, name), ())| self.get_key_value(name))
    }

    /// Returns the number and size of all records.
    pub fn usage(&self) -> Usage {
        Usage {
            count: self.len() as u64,
            bytes: self.bytes,
        }
    }

    /// Returns the number and size of the records that are charged to a principal.
    pub fn usage_of(&self, principal: &str) -> Usage {
        self.by_principal
            .get(principal)
            .copied()
            .unwrap_or_default()
    }

    /// Iterates over the principals that have records charged to them.
    pub(crate) fn usage_by_principal(&self) -> impl Iterator<Item = (&String, &Usage)> {
        self.by_principal.into_iter()
    }
}

impl<T: IndexedRecord> IndexedMap<T> {
    /// Inserts or replaces a record.
    pub(crate) fn insert(&mut self, name: String, record: Shared<T>) {
        let old = self.records.insert_cow(name.clone(), record.clone());
        self.account(&name, old.as_deref(), Some(&record));
    }

    /// Inserts a record unless one has this name.
    pub(crate) fn ensure(&mut self, name: &str, new: impl FnOnce() -> T) {
        if !self.contains_key(name) {
            self.insert(name.to_owned(), new().into());
        }
    }

    /// Returns a guard through which a record can be changed.
    pub(crate) fn get_mut(&mut self, name: &str) -> Option<RecordGuard<'_, T>> {
        Some(RecordGuard {
            record: self.records.get(name)?.clone(),
            name: name.to_owned(),
            map: self,
        })
    }

    pub(crate) fn remove(&mut self, name: &str) -> Option<Shared<T>> {
        let old = self.records.remove_cow(&name.to_owned());
        self.account(name, old.as_deref(), None);
        old
    }

    /// Returns the names of the records with this index key.
    pub(crate) fn find_names(&self, key: IndexKey) -> Vec<String> {
        self.find(key).map(|(name, _)| name.clone()).collect()
    }

    /// Changes every record. Takes linear time, so no command may use it.
    pub(crate) fn update_all(&mut self, update: impl Fn(&mut T)) {
        for (name, record) in &self.records.clone() {
            let mut record = record.clone();
            update(record.make_mut());
            self.insert(name.clone(), record);
        }
    }

    /// Updates indexes and totals after `new` has replaced `old`.
    fn account(&mut self, name: &str, old: Option<&T>, new: Option<&T>) {
        let [old_keys, new_keys] =
            [old, new].map(|value| value.map(T::index_keys).unwrap_or_default());
        for key in old_keys.difference(&new_keys) {
            self.index.remove_cow(&(key.clone(), name.to_owned()));
        }
        for key in new_keys.difference(&old_keys) {
            self.index.insert_cow((key.clone(), name.to_owned()), ());
        }
        if let Some(new) = new {
            let bytes = json_size(&(name, new));
            self.bytes += bytes;
            self.charge(new, |usage| Usage {
                count: usage.count + 1,
                bytes: usage.bytes + bytes,
            });
        }
        if let Some(old) = old {
            let bytes = json_size(&(name, old));
            self.bytes -= bytes;
            self.charge(old, |usage| Usage {
                count: usage.count - 1,
                bytes: usage.bytes - bytes,
            });
        }
    }

    fn charge(&mut self, record: &T, update: impl FnOnce(Usage) -> Usage) {
        let Some(principal) = record.charged_to() else {
            return;
        };
        let usage = update(self.usage_of(principal));
        match usage.count {
            0 => self.by_principal.remove_cow(&principal.to_owned()),
            _ => self.by_principal.insert_cow(principal.to_owned(), usage),
        };
    }
}

/// Mutable access to a record. Dropping the guard stores the record and updates the indexes.
pub(crate) struct RecordGuard<'a, T: IndexedRecord> {
    map: &'a mut IndexedMap<T>,
    name: String,
    record: Shared<T>,
}

impl<T: IndexedRecord> Deref for RecordGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.record
    }
}

impl<T: IndexedRecord> DerefMut for RecordGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.record.make_mut()
    }
}

impl<T: IndexedRecord> Drop for RecordGuard<'_, T> {
    fn drop(&mut self) {
        let name = std::mem::take(&mut self.name);
        self.map.insert(name, self.record.clone());
    }
}

impl<T: Clone, Name: AsRef<str> + ?Sized> Index<&Name> for IndexedMap<T> {
    type Output = T;

    /// Panics if there is no such record, like the standard maps.
    fn index(&self, name: &Name) -> &T {
        self.get(name.as_ref()).expect("no record with this name")
    }
}

impl<'a, T: Clone + Send + Sync> IntoIterator for &'a IndexedMap<T> {
    type Item = (&'a String, &'a T);
    type IntoIter = Box<dyn Iterator<Item = Self::Item> + Send + 'a>;

    fn into_iter(self) -> Self::IntoIter {
        Box::new(self.iter())
    }
}

impl<T: IndexedRecord> Serialize for IndexedMap<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.records.serialize(serializer)
    }
}

impl<'de, T: IndexedRecord + Deserialize<'de>> Deserialize<'de> for IndexedMap<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let records = Records::<T>::deserialize(deserializer)?;
        let mut map = Self::default();
        for (name, record) in &records {
            map.account(name, None, Some(record));
        }
        Ok(Self { records, ..map })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use serde_json::{from_str, to_string};

    use super::*;

    impl IndexedRecord for u8 {
        fn index_keys(&self) -> BTreeSet<IndexKey> {
            [IndexKey::BucketId(u64::from(self % 3))].into()
        }

        fn charged_to(&self) -> Option<&str> {
            (*self > 150).then_some("large")
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn matches_btree_map_and_clones_are_isolated(steps in prop::collection::vec((0..400_u16, 0..200_u8), 0..900)) {
            let mut map = IndexedMap::<u8>::default();
            let mut model = BTreeMap::new();
            let mut copies = Vec::new();
            for (name, step) in steps.into_iter().map(|(name, step)| (name.to_string(), step)) {
                match step {
                    0 => {
                        for name in map.find_names(IndexKey::BucketId(1)) {
                            map.remove(&name);
                        }
                        model.retain(|_, value| *value % 3 != 1);
                    }
                    1 => {
                        map.update_all(|value| *value /= 2);
                        model.values_mut().for_each(|value| *value /= 2);
                    }
                    2..5 => copies.push((map.clone(), model.clone())),
                    5..50 => prop_assert_eq!(map.remove(&name).map(|value| *value), model.remove(&name)),
                    50..70 => {
                        map.get_mut(&name).into_iter().for_each(|mut value| *value = step);
                        model.entry(name).and_modify(|value| *value = step);
                    }
                    _ => {
                        map.insert(name.clone(), step.into());
                        model.insert(name, step);
                    }
                }
            }
            for (map, model) in copies.into_iter().chain([(map, model)]) {
                let written = to_string(&model).unwrap();
                prop_assert_eq!(&to_string(&map).unwrap(), &written);
                prop_assert!(map.usage().bytes + 2 >= written.len() as u64);
                prop_assert!(map.iter_from("2").eq(model.range("2".to_owned()..)));
                for rest in 0..3 {
                    let found = map.find(IndexKey::BucketId(rest.into()));
                    prop_assert!(found.eq(model.iter().filter(|(_, value)| **value % 3 == rest)));
                }
                let large = model.values().filter(|value| **value > 150).count();
                prop_assert_eq!(map.usage_of("large").count, large as u64);
                prop_assert_eq!(from_str::<IndexedMap<u8>>(&written).unwrap(), map);
            }
        }
    }
}
