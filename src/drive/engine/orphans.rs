//! Shard files that no row refers to: what crashes, lost commits and failed removals leave.

use std::time::Duration;

use types::{DataId, Placed};

use super::entry::Standing;
use super::shared::{Part, Shared};
use crate::contract::Error;
use crate::index::Access;
use crate::register::Register;

/// A staged file that waited this long for its commit is given up.
pub(super) const STAGED_MAX: Duration = Duration::from_secs(3600);
/// A file younger than this is left alone: its commit may be sent again, and then needs no new one.
pub(super) const YOUNG: Duration = Duration::from_secs(2 * 3600);
/// The pause after each file looked at, so that a walk goes unnoticed.
const PAUSE: Duration = Duration::from_millis(2);
/// How long a batch is waited for. Who gives up meets the file again in the next walk.
const BATCH_WAIT: Duration = Duration::from_secs(1);

/// Removes published files, at least `age` old, that the row of no register lists; says how many.
/// Stops early when the drive closes.
pub(super) fn remove_orphans(shared: &Shared, age: Duration) -> Result<usize, Error> {
    let mut removed = 0;
    for walked in shared.shards.walk() {
        let walked = walked?;
        // A drive that lost rows must not take its files for orphans.
        if shared.health.standing() == Standing::Joining {
            return Ok(removed);
        }
        if let Ok(header) = &walked.header
            && header.age >= age
            && !shared.held.holds(walked.data)
            && is_orphan(shared, walked.data, walked.generation, &header.register)?
            // No commit is under way from here on, whatever the clock makes of the file's age.
            && let Some(_batch) = shared.batch.try_lock_for(BATCH_WAIT)
            && is_orphan(shared, walked.data, walked.generation, &header.register)?
        {
            tracing::info!(data = %walked.data, generation = walked.generation, "an orphan is removed");
            shared.shards.remove(walked.data, walked.generation)?;
            shared
                .doomed
                .lock()
                .remove(&(walked.data, walked.generation));
            removed += 1;
        }
        shared.chores.wait(Some(PAUSE), |chores| chores.stop);
        if shared.chores.look(|chores| chores.stop) {
            break;
        }
    }
    Ok(removed)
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
        assert_eq!(remove_orphans(shared, YOUNG), Ok(0));
        let batch = shared.batch.lock();
        assert_eq!(remove_orphans(shared, Duration::ZERO), Ok(0));
        drop(batch);
        assert_eq!(remove_orphans(shared, Duration::ZERO), Ok(1));
        let left = ids.iter().map(|data| shared.shards.len(*data, 0).is_ok());
        assert_eq!(left.collect::<Vec<_>>(), [true, true, false]);
    }
}
