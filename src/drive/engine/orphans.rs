//! Shard files that no row refers to: what crashes, lost commits and failed removals leave.

use std::time::{Duration, Instant};

use types::{DataId, Placed};

use super::entry::Standing;
use super::shared::{Part, Shared};
use crate::contract::Error;
use crate::files::{Walk, Walked};
use crate::index::Access;
use crate::register::Register;

/// A file younger than this is left alone, unless it is of an earlier life: its commit may be sent again, and then needs no new one.
const YOUNG: Duration = Duration::from_secs(2 * 3600);
/// How often all shard files are walked, and how soon after a crash, which forgets those that were to be removed.
const WALK_EVERY: Duration = Duration::from_secs(24 * 3600);
const AFTER_CRASH: Duration = Duration::from_secs(30);
/// The pause after each file looked at, at least, so that a walk goes unnoticed.
const PAUSE: Duration = Duration::from_millis(2);
/// How long a batch is waited for. Who gives up meets the file again in the next walk.
const BATCH_WAIT: Duration = Duration::from_secs(1);

/// Walks over all shard files, one at a time: a walk takes hours, and its thread has other work.
pub(super) struct Orphans<'a> {
    shared: &'a Shared,
    opened: Instant,
    walk: Option<Walk<'a>>,
    /// When the next file is looked at, or the next walk begins.
    due: Instant,
}

impl<'a> Orphans<'a> {
    pub(super) fn new(shared: &'a Shared, crashed: bool) -> Self {
        let opened = Instant::now();
        Self {
            shared,
            opened,
            walk: None,
            due: opened + if crashed { AFTER_CRASH } else { WALK_EVERY },
        }
    }

    /// For how long there is nothing to do.
    pub(super) fn rest(&self) -> Duration {
        self.due.saturating_duration_since(Instant::now())
    }

    /// Does what is due. Says whether a walk began.
    pub(super) fn step(&mut self) -> bool {
        let began = Instant::now();
        if began < self.due {
            return false;
        }
        // A drive that lost rows must not take its files for orphans.
        if self.shared.health.standing() == Standing::Joining {
            self.due = began + AFTER_CRASH;
            return false;
        }
        let Some(walk) = &mut self.walk else {
            self.walk = Some(self.shared.shards.walk());
            return true;
        };
        let age = YOUNG.min(self.opened.elapsed());
        match walk
            .next()
            .map(|file| remove_if_orphan(self.shared, &file?, age))
        {
            Some(Ok(())) => {}
            Some(Err(error)) => tracing::debug!(%error, "a shard file is not looked at"),
            None => self.walk = None,
        }
        let pause = began.elapsed().max(PAUSE);
        self.due = Instant::now() + self.walk.as_ref().map_or(WALK_EVERY, |_| pause);
        false
    }
}

/// Removes a published file, at least `age` old, that the row of no register lists.
fn remove_if_orphan(shared: &Shared, file: &Walked, age: Duration) -> Result<(), Error> {
    let (data, generation) = (file.data, file.generation);
    if let Ok(header) = &file.header
        && header.age >= age
        && !shared.held.holds(data)
        && is_orphan(shared, data, generation, &header.register)?
        // No commit is under way from here on, whatever the clock makes of the file's age.
        && let Some(_batch) = shared.batch.try_lock_for(BATCH_WAIT)
        && is_orphan(shared, data, generation, &header.register)?
    {
        tracing::debug!(%data, generation, "an orphan is removed");
        shared.shards.remove(data, generation)?;
        shared.doomed.lock().remove(&(data, generation));
    }
    Ok(())
}

fn is_orphan(
    shared: &Shared,
    data: DataId,
    generation: u32,
    register: &Register,
) -> Result<bool, Error> {
    if shared.generation(data, Access::Point)? != generation {
        return Ok(true);
    }
    if lists(shared, register, data)? {
        return Ok(false);
    }
    match register.object_of_upload() {
        Some(object) => lists(shared, &object, data).map(|listed| !listed),
        None => Ok(true),
    }
}

/// Whether a row of the register lists the file.
fn lists(shared: &Shared, register: &Register, data: DataId) -> Result<bool, Error> {
    let bytes = register.as_bytes();
    let mut parts = Vec::new();
    let mut listed = false;
    shared.tree().rows(
        bytes,
        None,
        shared.seal.register_hash(bytes),
        Access::Point,
        |_, value| {
            match value.head.placed {
                Placed::File => listed |= value.head.data == data,
                Placed::Parts => parts.push(value),
                Placed::Nowhere | Placed::Inline => {}
            }
            !listed
        },
    )?;
    for value in parts {
        let row = shared.read_log(value.at, Part::Row)?;
        listed |= row
            .row(&shared.log_keys, &value)?
            .file_ids()
            .any(|file| file == data);
    }
    Ok(listed)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use types::{BucketId, ObjectKey};

    use super::super::tests::{at, commit, formatted, opened, register, runtime};
    use super::*;
    use crate::contract::{Drive, Row};

    #[test]
    fn only_files_go_that_no_row_lists_and_no_batch_may_list() {
        let scratch = formatted();
        let drive = opened(scratch.path());
        let key = ObjectKey::parse("parts").unwrap();
        let part = Arc::new(Register::part(BucketId::from_u64(7), &key, at(1), 1));
        let files = [
            ("whole", register("whole"), Some(Placed::File)),
            ("parts", part, Some(Placed::Parts)),
            ("none", register("none"), None),
        ];
        let mut ids = Vec::new();
        for (sequence, (key, staged_for, placed)) in (2..).zip(files) {
            let mut commit = commit(key, sequence, 1);
            let mut head = commit.row.head;
            ids.push(head.data);
            runtime().block_on(async {
                let mut stage = drive.stage(head.data, staged_for).await.unwrap();
                stage.append(Bytes::from_static(b"x")).await.unwrap();
                stage.finish().await.unwrap();
                let Some(placed) = placed else {
                    return drop(drive.shared.shards.publish(head.data, 0).unwrap());
                };
                head.placed = placed;
                let (files, tail) = ([head.data].into(), Bytes::new());
                (commit.row, commit.inline) = (Arc::new(Row { head, files, tail }), None);
                drive.commit(commit).await.unwrap();
            });
        }
        let shared = &drive.shared;
        let left = || Vec::from_iter(ids.iter().map(|data| shared.shards.len(*data, 0).is_ok()));
        let walk = |mut orphans: Orphans<'_>| {
            assert!(!orphans.step() && orphans.rest() <= AFTER_CRASH);
            while orphans.rest() <= AFTER_CRASH {
                orphans.due = Instant::now();
                orphans.step();
            }
        };
        let opened = Instant::now().checked_sub(Duration::from_secs(10)).unwrap();
        walk(Orphans {
            opened,
            ..Orphans::new(shared, true)
        });
        assert_eq!(left(), [true; 3], "they are of this life");
        let batch = shared.batch.lock();
        walk(Orphans::new(shared, true));
        assert_eq!(left(), [true; 3]);
        drop(batch);
        walk(Orphans::new(shared, true));
        assert_eq!(left(), [true, true, false]);
    }
}
