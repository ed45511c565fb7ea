//! One erasure set, or the single drive of the plain-file mode: lists it and looks up keys.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;

use crate::attributes::Subject;
use crate::encryption::Key;
use crate::error::{Error, Obstacle};
use crate::files::{DriveError, DriveFiles, Entry, Layout, Listing, SYSTEM_BUCKET, join};
use crate::version::{Object, Version};
use crate::{plain, quorum};

/// How many drives list a directory at once. Each needs memory for a page.
const LISTINGS_IN_FLIGHT: usize = 4;

#[derive(Debug)]
pub(crate) struct Set {
    pub(crate) layout: Layout,
    /// By position. `None` is a missing drive.
    pub(crate) members: Vec<Option<Member>>,
}

#[derive(Debug, Clone)]
pub(crate) struct Member {
    pub(crate) drive: Arc<dyn DriveFiles>,
    /// MinIO was still filling this replacement, so what it lacks proves nothing.
    pub(crate) is_healing: bool,
}

/// A directory of a bucket.
#[derive(Clone, Copy)]
pub(crate) struct Directory<'a> {
    pub(crate) bucket: &'a str,
    /// The start of the keys in it. Empty, or ends with a slash.
    pub(crate) prefix: &'a str,
    pub(crate) master_key: Option<&'a Key>,
}

impl Directory<'_> {
    pub(crate) fn path(&self) -> String {
        join(
            self.bucket,
            self.prefix.strip_suffix('/').unwrap_or(self.prefix),
        )
    }
}

/// What is stored under one name.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) versions: Vec<Version>,
    pub(crate) obstacle: Option<Obstacle>,
    pub(crate) has_children: bool,
    /// The number of versions that a majority of the drives lacks.
    pub(crate) leftovers: u64,
}

impl Found {
    /// Adds what another set has. A decommission or a rebalance leaves versions in two pools.
    pub(crate) fn merge(&mut self, other: Self) {
        self.has_children |= other.has_children;
        self.leftovers += other.leftovers;
        self.obstacle = self.obstacle.take().or(other.obstacle);
        if self.versions.is_empty() {
            self.versions = other.versions;
            return;
        }
        let ids = self.versions.iter().map(|version| version.id.clone());
        let positions: BTreeMap<_, _> = ids.zip(0..).collect();
        // MinIO's copy in the new pool lacks the tags of the original.
        let rank = |version: &Version| {
            (
                version.modified_nanos,
                version.obstacle.is_none(),
                !version.tags.is_empty(),
            )
        };
        for version in other.versions {
            match positions
                .get(&version.id)
                .map(|position| &mut self.versions[*position])
            {
                Some(known) if rank(&version) > rank(known) => *known = version,
                Some(_) => {}
                None => self.versions.push(version),
            }
        }
    }

    pub(crate) fn into_object(mut self, key: String) -> Option<Object> {
        self.versions
            .sort_by_key(|version| Reverse(version.modified_nanos));
        (!self.versions.is_empty() || self.obstacle.is_some()).then_some(Object {
            key,
            versions: self.versions,
            obstacle: self.obstacle,
        })
    }
}

impl Set {
    pub(crate) fn drives(&self) -> impl Iterator<Item = &Arc<dyn DriveFiles>> {
        self.members.iter().flatten().map(|member| &member.drive)
    }

    pub(crate) fn is_majority(&self, drives: usize) -> bool {
        2 * drives > self.members.len()
    }

    /// Returns whether something was deleted or never acknowledged, given the number of drives that
    /// lack it and of those that may.
    pub(crate) fn is_absent(&self, lacking: usize, offline: usize) -> bool {
        2 * lacking >= self.members.len() && self.is_majority(lacking + offline)
    }

    /// Lists the names that any drive has.
    pub(crate) async fn list(&self, dir: &str, after: &str) -> Result<Listing, Error> {
        let drives = Vec::from_iter(self.drives());
        let (mut union, mut unknown) = (Listing::default(), self.members.len() - drives.len());
        for group in drives.chunks(LISTINGS_IN_FLIGHT) {
            let mut calls = Vec::new();
            for drive in group {
                calls.push(drive.list(dir.to_owned(), after.to_owned(), self.layout));
            }
            for (drive, result) in group.iter().zip(join_all(calls).await) {
                unknown += usize::from(result.is_err());
                match result {
                    Ok(listing) => union = unite(union, listing),
                    Err(DriveError::Failed(_)) if !self.is_majority(unknown) => {}
                    Err(error) => return Err(unavailable(&***drive, dir, &error)),
                }
            }
        }
        Ok(union)
    }

    /// Returns the entries of a leading part of `names` on each drive, or `None` for a missing one.
    pub(crate) async fn entries(
        &self,
        dir: &str,
        names: &[String],
    ) -> Result<Vec<Option<Vec<Entry>>>, Error> {
        let stored = Vec::from_iter(names.iter().map(|name| self.layout.stored_name(name)));
        let mut calls = Vec::new();
        for drive in self.drives() {
            calls.push(drive.entries(dir.to_owned(), stored.clone(), self.layout));
        }
        let mut results = VecDeque::from(join_all(calls).await);
        let entries = self.members.iter().map(|member| {
            let Some(member) = member else {
                return Ok(None);
            };
            match results.pop_front().unwrap_or(Err(DriveError::NotFound)) {
                Ok(entries) if (1..=names.len()).contains(&entries.len()) => Ok(Some(entries)),
                Ok(_) => Err(unavailable(
                    &*member.drive,
                    dir,
                    &"the response is incomplete",
                )),
                Err(DriveError::Failed(cause)) => Ok(Some(vec![Entry::Failed(cause); names.len()])),
                Err(error) => Err(unavailable(&*member.drive, dir, &error)),
            }
        });
        entries.collect()
    }

    /// Looks up `names`, as listings spell them, and returns a result for each.
    pub(crate) async fn find(
        &self,
        dir: Directory<'_>,
        names: &[String],
    ) -> Result<Vec<Found>, Error> {
        let (path, mut found) = (dir.path(), Vec::with_capacity(names.len()));
        while found.len() < names.len() {
            let names = &names[found.len()..];
            let mut lists = self.entries(&path, names).await?;
            if self.layout == Layout::Plain && dir.bucket != SYSTEM_BUCKET {
                lists.extend(self.entries(&plain::metadata_dir(&path), names).await?);
            }
            let count = lists
                .iter()
                .flatten()
                .map(Vec::len)
                .min()
                .unwrap_or(names.len());
            for (index, name) in names.iter().enumerate().take(count) {
                let key = [dir.prefix, name].concat();
                let subject = Subject {
                    bucket: dir.bucket,
                    key: &key,
                    master_key: dir.master_key,
                };
                let entries = Vec::from_iter(lists.iter().map(|list| list.as_ref()?.get(index)));
                found.push(self.decide(subject, &entries));
            }
        }
        Ok(found)
    }

    fn decide(&self, subject: Subject<'_>, entries: &[Option<&Entry>]) -> Found {
        let entry = |index: usize| {
            entries
                .get(index)
                .copied()
                .flatten()
                .unwrap_or(&Entry::Absent)
        };
        match (self.layout, self.drives().next()) {
            (Layout::Plain, Some(drive)) => plain::describe(drive, subject, entry(0), entry(1)),
            _ => quorum::decide(self, subject, entries),
        }
    }
}

pub(crate) fn unavailable(
    drive: &dyn DriveFiles,
    path: &str,
    cause: &dyn std::fmt::Display,
) -> Error {
    Error::Unavailable(format!(
        "cannot access `{path}` on {}: {cause}",
        drive.name()
    ))
}

/// Returns the names of a listing.
pub(crate) fn names(text: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    text.split(|byte| *byte == 0)
        .filter(|name| !name.is_empty())
}

/// Returns the union of two pages, as far as both are complete.
fn unite(first: Listing, second: Listing) -> Listing {
    if first == second || first == Listing::default() {
        return second;
    }
    let truncated = [&first, &second].into_iter().filter(|page| page.truncated);
    let end = truncated
        .filter_map(|page| names(&page.names).next_back())
        .min();
    let mut all = Vec::from_iter(names(&first.names).chain(names(&second.names)));
    all.retain(|name| end.is_none_or(|end| *name <= end));
    all.sort();
    all.dedup();
    all.push(b"");
    Listing {
        names: Bytes::from(all.join(&0)),
        truncated: end.is_some(),
    }
}
