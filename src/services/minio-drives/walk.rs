//! Walks the keys of a bucket in byte order.
//!
//! A name `a` stands for the key `a`, and for the keys below `a/`. Other names, such as `a-b`, sort
//! between the two, so a directory waits on a stack until its turn.

use std::collections::VecDeque;

use bytes::{Buf, Bytes};
use futures_util::future::try_join_all;

use crate::deployment::Deployment;
use crate::error::{Error, Obstacle};
use crate::files::{DIRECTORY_SUFFIX, Layout};
use crate::set::{Found, Set, names};
use crate::version::Object;

/// How many names are looked up at once.
const BATCH_LEN: usize = 128;

/// A walk over the keys of a bucket. Its memory does not depend on their number.
#[derive(Debug)]
pub struct Walk {
    scope: Scope,
    /// The directories that are being read, the deepest last.
    frames: Vec<Frame>,
    /// Whether the prefix is itself a key that is stored in the parent of the first frame.
    starts_with_prefix: bool,
    leftovers: u64,
}

#[derive(Debug)]
struct Scope {
    deployment: Deployment,
    bucket: String,
    prefix: String,
    after: String,
}

#[derive(Debug)]
struct Frame {
    /// The start of the keys in this directory.
    prefix: String,
    /// One for each set.
    cursors: Vec<Cursor>,
    /// Keys that were looked up, in order.
    ready: VecDeque<(String, Found)>,
    /// The prefixes of subdirectories that wait for their turn, the smallest last.
    waiting: Vec<String>,
}

/// The position in one set's listing of a directory.
#[derive(Debug, Clone)]
struct Cursor {
    names: Bytes,
    /// Where the next page starts, if there is one.
    after: Option<String>,
}

impl Walk {
    pub(crate) fn new(deployment: Deployment, bucket: &str, prefix: &str, after: &str) -> Self {
        let scope = Scope {
            deployment,
            bucket: bucket.to_owned(),
            prefix: prefix.to_owned(),
            after: after.to_owned(),
        };
        let dir = &prefix[..prefix.rfind('/').map_or(0, |slash| slash + 1)];
        let exists = Deployment::is_valid(bucket, &format!("{dir}key"));
        Self {
            frames: Vec::from_iter(exists.then(|| scope.frame(dir.to_owned()))),
            starts_with_prefix: prefix.ends_with('/') && prefix > after,
            leftovers: 0,
            scope,
        }
    }

    /// Returns the next key. It is not cancel-safe: drop the walk with an unfinished call.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if a drive does not respond or too few can list a directory. Start a
    /// new walk after the last key.
    pub async fn next(&mut self) -> Result<Option<Object>, Error> {
        let scope = &self.scope;
        if std::mem::take(&mut self.starts_with_prefix)
            && let Some(object) = scope
                .deployment
                .object(&scope.bucket, &scope.prefix)
                .await?
        {
            return Ok(Some(object));
        }
        while let Some(frame) = self.frames.last_mut() {
            if frame.ready.is_empty() {
                frame.look_up_batch(scope).await?;
            }
            let next = frame.ready.front().map(|(key, _)| key);
            if let Some(prefix) = frame
                .waiting
                .pop_if(|dir| next.is_none_or(|key| *dir < *key))
            {
                self.frames.push(scope.frame(prefix));
                continue;
            }
            let Some((key, found)) = frame.ready.pop_front() else {
                self.frames.pop();
                continue;
            };
            if found.has_children {
                frame.waiting.extend(scope.directory_of(&key));
            }
            if scope.wants_key(&key) {
                self.leftovers += found.leftovers;
                if let Some(object) = found.into_object(key) {
                    return Ok(Some(object));
                }
            }
        }
        Ok(None)
    }

    /// Returns how many versions were passed over so far because most drives lack them. They remain
    /// from unfinished writes and deletions.
    pub fn leftovers(&self) -> u64 {
        self.leftovers
    }
}

impl Scope {
    fn wants_key(&self, key: &str) -> bool {
        let is_alias =
            self.deployment.layout() == Layout::Erasure && key.ends_with(DIRECTORY_SUFFIX);
        key.starts_with(&self.prefix) && key > self.after.as_str() && !is_alias
    }

    /// Returns the prefix of the keys below `key`, if the walk can include any.
    fn directory_of(&self, key: &str) -> Option<String> {
        let dir = match (self.deployment.layout(), key.ends_with('/')) {
            (Layout::Erasure, false) => format!("{key}/"),
            (Layout::Plain, true) => key.to_owned(),
            _ => return None,
        };
        let reaches = dir > self.after || self.after.starts_with(&dir);
        (reaches && dir.starts_with(&self.prefix)).then_some(dir)
    }

    fn frame(&self, prefix: String) -> Frame {
        // A name before the marker can have keys after it, as `a` has after `a-b`. So the listing
        // starts just before the shortest such name.
        let start = self.after.as_str().max(&self.prefix);
        let start = start.strip_prefix(&prefix).unwrap_or_default();
        let mut after = start
            .split(|next| next <= '/')
            .next()
            .unwrap_or_default()
            .to_owned();
        after.pop();
        let cursor = Cursor {
            names: Bytes::new(),
            after: Some(after),
        };
        Frame {
            prefix,
            cursors: vec![cursor; self.deployment.all_sets().count()],
            ready: VecDeque::new(),
            waiting: Vec::new(),
        }
    }
}

impl Cursor {
    fn peek(&self) -> Option<&[u8]> {
        names(&self.names).next()
    }

    async fn fill(&mut self, set: &Set, path: &str) -> Result<(), Error> {
        if self.peek().is_none()
            && let Some(after) = self.after.take()
        {
            let page = set.list(path, &after).await?;
            let last = names(&page.names).next_back().filter(|_| page.truncated);
            self.after = last.map(|last| String::from_utf8_lossy(last).into_owned());
            self.names = page.names;
        }
        Ok(())
    }
}

impl Frame {
    /// Fills `ready`, unless the directory has no more names.
    async fn look_up_batch(&mut self, scope: &Scope) -> Result<(), Error> {
        let sets = Vec::from_iter(scope.deployment.all_sets());
        let dir = scope.deployment.directory(&scope.bucket, &self.prefix);
        let path = dir.path();
        // For each set, the names that it lists and their positions in `ready`.
        let mut wanted = vec![(Vec::new(), Vec::new()); sets.len()];
        while self.ready.len() < BATCH_LEN {
            for (cursor, set) in self.cursors.iter_mut().zip(&sets) {
                cursor.fill(set, &path).await?;
            }
            let Some(smallest) = self.cursors.iter().filter_map(Cursor::peek).min() else {
                break;
            };
            let smallest = smallest.to_vec();
            let name = String::from_utf8_lossy(&smallest);
            let key = [self.prefix.as_str(), &name].concat();
            if key > scope.prefix && !key.starts_with(&scope.prefix) {
                self.cursors.clear();
                break;
            }
            let is_wanted = scope.wants_key(&key) || scope.directory_of(&key).is_some();
            for (cursor, (names, positions)) in self.cursors.iter_mut().zip(&mut wanted) {
                if cursor.peek() == Some(&smallest) {
                    cursor
                        .names
                        .advance(cursor.names.len().min(smallest.len() + 1));
                    if is_wanted {
                        names.push(name.to_string());
                        positions.push(self.ready.len());
                    }
                }
            }
            if is_wanted {
                self.ready.push_back((key, Found::default()));
            }
        }
        let mut lookups = Vec::new();
        for (set, (names, _)) in sets.iter().zip(&wanted) {
            lookups.push(set.find(dir, names));
        }
        for (results, (_, positions)) in try_join_all(lookups).await?.into_iter().zip(&wanted) {
            for (found, position) in results.into_iter().zip(positions) {
                self.ready[*position].1.merge(found);
            }
        }
        for (key, found) in &mut self.ready {
            // The listing replaced bytes of this name, so that no file has it.
            let is_empty = found.versions.is_empty() && !found.has_children && found.leftovers == 0;
            if is_empty && key[self.prefix.len()..].contains(char::REPLACEMENT_CHARACTER) {
                let cause = "its file name has bytes that are not UTF-8".to_owned();
                found.obstacle.get_or_insert(Obstacle::Unsupported(cause));
            }
        }
        Ok(())
    }
}
