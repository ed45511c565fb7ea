//! Many things by their names, in a map whose copies share all but what differs.

use immutable_chunkmap::map::Map;
use serde::{Deserialize, Serialize};

use crate::shared::Shared;

/// A change copies so many entries, and the path to them.
const CHUNK_LEN: usize = 64;

/// In the order of their names. Written like any other map.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ByName<T: Clone>(Map<String, Shared<T>, CHUNK_LEN>);

impl<T: Clone> Default for ByName<T> {
    fn default() -> Self {
        Self(Map::new())
    }
}

impl<T: Clone> ByName<T> {
    /// The one of this name.
    pub fn get(&self, name: &str) -> Option<&Shared<T>> {
        self.0.get(name)
    }

    /// Whether there is one.
    pub fn contains_key(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// All, with their names.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &Shared<T>)> {
        self.0.into_iter()
    }

    /// Their names.
    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.iter().map(|(name, _)| name)
    }

    /// All, without their names.
    pub fn values(&self) -> impl Iterator<Item = &Shared<T>> {
        self.iter().map(|(_, one)| one)
    }

    pub(crate) fn get_mut(&mut self, name: &str) -> Option<&mut Shared<T>> {
        self.0.get_mut_cow(name)
    }

    /// Copies the whole map.
    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut Shared<T>> {
        self.0.iter_mut_cow().map(|(_, one)| one)
    }

    pub(crate) fn insert(&mut self, name: String, one: Shared<T>) {
        self.0.insert_cow(name, one);
    }

    /// Makes one, if there is none of this name.
    pub(crate) fn ensure(&mut self, name: &str, new: impl FnOnce() -> T) {
        if !self.contains_key(name) {
            self.insert(name.to_owned(), new().into());
        }
    }

    pub(crate) fn remove(&mut self, name: &str) -> Option<Shared<T>> {
        self.0.remove_cow(&name.to_owned())
    }

    pub(crate) fn remove_where(&mut self, goes: impl Fn(&T) -> bool) {
        let gone = self.iter().filter(|(_, one)| goes(one));
        self.0 = self.0.remove_many(gone.map(|(name, _)| name.clone()));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use serde_json::{from_str, to_string};

    use super::*;

    proptest! {
        #[test]
        fn it_is_a_map_whose_copies_stay_as_they_were(steps in prop::collection::vec((0..400_u16, 0..200_u8), 0..900)) {
            let (mut ours, mut plain) = (ByName::<u8>::default(), BTreeMap::new());
            let mut copies = Vec::new();
            for (name, step) in steps.into_iter().map(|(name, step)| (name.to_string(), step)) {
                match step {
                    0 => {
                        ours.remove_where(|one| *one > 150);
                        plain.retain(|_, one| *one <= 150);
                    }
                    1 => {
                        ours.values_mut().for_each(|one| *one.change() /= 2);
                        plain.values_mut().for_each(|one| *one /= 2);
                    }
                    2..5 => copies.push((ours.clone(), plain.clone())),
                    5..50 => prop_assert_eq!(ours.remove(&name).map(|one| *one), plain.remove(&name)),
                    50..70 => {
                        ours.get_mut(&name).into_iter().for_each(|one| *one.change() = step);
                        plain.entry(name).and_modify(|one| *one = step);
                    }
                    _ => {
                        ours.insert(name.clone(), step.into());
                        plain.insert(name, step);
                    }
                }
            }
            for (ours, plain) in copies.into_iter().chain([(ours, plain)]) {
                let written = to_string(&plain).unwrap();
                prop_assert_eq!(&to_string(&ours).unwrap(), &written);
                prop_assert_eq!(from_str::<ByName<u8>>(&written).unwrap(), ours);
            }
        }
    }
}
