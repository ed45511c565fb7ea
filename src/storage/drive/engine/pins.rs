//! Pins that keep shard files on disk while they are being read.

use std::collections::HashMap;
use std::future::ready;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use types::DataId;

use super::local::{ReadHandle, ReadPool};
use super::shared::EngineState;
use crate::api::{DriveFuture, Error, ShardRead, ShardReader};

/// The reader count of each shard file. A pinned file outlives its last record, and is removed
/// after its last reader finishes. Pins are not persisted.
#[derive(Default)]
pub(super) struct FilePins(Mutex<HashMap<DataId, u32>>);

impl FilePins {
    /// Returns whether the file has a reader.
    pub(super) fn is_pinned(&self, data: DataId) -> bool {
        self.0.lock().contains_key(&data)
    }

    fn pin(&self, files: &[DataId]) {
        let mut pins = self.0.lock();
        for data in files {
            *pins.entry(*data).or_default() += 1;
        }
    }

    /// Releases one pin on each file, and returns the files that are no longer pinned.
    fn unpin(&self, files: &[DataId]) -> Vec<DataId> {
        let mut pins = self.0.lock();
        let mut unpinned = Vec::new();
        for data in files {
            let Some(readers) = pins.get_mut(data) else {
                continue;
            };
            *readers -= 1;
            if *readers == 0 {
                pins.remove(data);
                unpinned.push(*data);
            }
        }
        unpinned
    }
}

/// The [`ShardReader`] of a local drive. It holds only a weak reference between reads, so that a
/// slow client cannot prevent a failed drive from being reopened.
pub(super) struct PinnedFiles {
    drive: Weak<EngineState>,
    read_pool: ReadPool,
    files: Arc<[DataId]>,
    /// File generations that were already unreferenced when they were pinned. Usually empty.
    obsolete: Vec<(DataId, u32)>,
}

impl PinnedFiles {
    /// Pins the files. Generations that already await removal are hidden, so that the reader does
    /// not mistake them for current shards.
    pub(super) fn new(reader: ReadHandle, files: Arc<[DataId]>) -> Self {
        // Pin first, so that a file that is not obsolete at the check cannot be removed afterwards.
        reader.shared.pins.pin(&files);
        let obsolete = reader.shared.obsolete_generations(&files);
        Self {
            drive: Arc::downgrade(&reader.shared),
            read_pool: reader.read_pool,
            files,
            obsolete,
        }
    }
}

impl ShardReader for PinnedFiles {
    fn read(&self, read: ShardRead) -> DriveFuture<Bytes> {
        let Some(shared) = self.drive.upgrade() else {
            return Box::pin(ready(Err(Error::Offline(Arc::from("closed")))));
        };
        let obsolete = self.obsolete.iter().filter(|(data, _)| *data == read.data);
        let newer_than = obsolete.map(|(_, generation)| *generation).max();
        let read_pool = self.read_pool.clone();
        ReadHandle { shared, read_pool }.read_shard(read, newer_than)
    }
}

impl Drop for PinnedFiles {
    fn drop(&mut self) {
        let Some(shared) = self.drive.upgrade() else {
            return;
        };
        let removable = shared.obsolete_generations(&shared.pins.unpin(&self.files));
        if !removable.is_empty() {
            shared
                .tasks
                .update(|tasks| tasks.obsolete_files.extend(removable));
        }
    }
}

impl EngineState {
    /// Returns the generations of `files` that await removal.
    pub(super) fn obsolete_generations(&self, files: &[DataId]) -> Vec<(DataId, u32)> {
        let obsolete_files = self.obsolete_files.lock();
        if obsolete_files.is_empty() {
            return Vec::new();
        }
        let generations = |data: &DataId| {
            obsolete_files
                .range((*data, 0)..=(*data, u32::MAX))
                .copied()
        };
        files.iter().flat_map(generations).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::{Duration, Instant};

    use types::DataLocation;

    use super::super::tests::{commit, formatted_dir, open_drive, runtime, seq_at, test_key};
    use super::*;
    use crate::api::StageRequest;
    use crate::api::{Discard, Drive, Record};

    fn file_exists(root: &Path, data: DataId) -> bool {
        let [fan_out, ..] = data.to_bytes();
        let directory = root.join(format!("shards/{fan_out:02x}"));
        directory.join(format!("{data}.0")).exists()
    }

    /// Writes an object with a shard file, and returns its data ID.
    async fn write(drive: &impl Drive, key: &str, sequence: u64) -> DataId {
        let mut commit = commit(key, sequence, 9);
        let mut header = commit.record.header;
        header.location = DataLocation::File;
        let mut stage = drive
            .stage(StageRequest::new(header.data_id, test_key(key)))
            .await
            .unwrap();
        stage
            .append(Bytes::from_static(b"the bytes"))
            .await
            .unwrap();
        stage.finish().await.unwrap();
        commit.inline = None;
        commit.record = Arc::new(Record {
            header,
            files: [header.data_id].into(),
            metadata: Bytes::new(),
        });
        drive.commit(commit).await.unwrap();
        header.data_id
    }

    async fn discard_record(drive: &impl Drive, key: &str, sequence: u64) {
        let discard = Discard {
            fence: commit(key, sequence, 0).fence,
            record_key: test_key(key),
            records: vec![(seq_at(sequence), seq_at(sequence))],
            keep: [].into(),
        };
        drive.discard(discard).await.unwrap();
    }

    fn wait_until_removed(root: &Path, data: DataId) {
        let deadline = Instant::now() + Duration::from_secs(10);
        while file_exists(root, data) {
            assert!(Instant::now() < deadline, "{data} was not removed");
            std::thread::yield_now();
        }
    }

    #[test]
    fn pinned_file_outlives_its_record() {
        let dir = formatted_dir();
        let root = dir.path();
        let drive = open_drive(dir.path());
        runtime().block_on(async {
            let read = write(&drive, "a", 1).await;
            let unread = write(&drive, "b", 2).await;
            let readers = [0, 1].map(|_| drive.read_shards([read].into()));
            discard_record(&drive, "a", 1).await;
            discard_record(&drive, "b", 2).await;
            // Files are removed in order, so the first has been processed once the second is gone.
            wait_until_removed(root, unread);
            let [first, second] = readers;
            drop(first);
            let request = ShardRead {
                data: read,
                offset: 0,
                len: 9,
                direct: false,
            };
            let found = second.read(request).await;
            assert_eq!(found.as_deref(), Ok(b"the bytes".as_slice()));
            let late = drive.read_shards([read].into());
            assert_eq!(late.read(request).await, Err(Error::Missing));
            drop(second);
            assert!(file_exists(root, read), "a late reader also pins the file");
            drop(late);
            wait_until_removed(root, read);
        });
    }

    /// A slow reader must not keep a failed drive locked.
    #[test]
    fn idle_reader_does_not_block_reopening() {
        let dir = formatted_dir();
        let drive = open_drive(dir.path());
        let (reader, data, position) = runtime().block_on(async {
            let data = write(&drive, "a", 1).await;
            (
                drive.read_shards([data].into()),
                data,
                drive.log_positions().0,
            )
        });
        let (tx, rx) = std::sync::mpsc::channel();
        std::thread::spawn(move || tx.send(drive.abandon()));
        assert_eq!(rx.recv_timeout(Duration::from_secs(10)), Ok(position));
        let reopened = open_drive(dir.path());
        assert_eq!(reopened.log_positions().0, position);
        runtime().block_on(async {
            let request = ShardRead {
                data,
                offset: 0,
                len: 9,
                direct: false,
            };
            let closed = reader.read(request).await;
            assert_eq!(closed, Err(Error::Offline("closed".into())));
            let found = reopened.read_shards([data].into()).read(request).await;
            assert_eq!(found.as_deref(), Ok(b"the bytes".as_slice()));
        });
    }
}
