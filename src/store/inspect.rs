//! Dumps each drive's records of a key, for diagnostics.

use std::fmt::Write;
use std::sync::Arc;

use drive::{DriveRecord, RecordKey, RecordsRequest, VersionSelector};
use futures_util::future::{BoxFuture, join_all};
use types::{BucketId, ObjectKey};

use crate::error::Error;
use crate::location::KeyLocation;
use crate::metadata::ObjectMetadata;
use crate::store::Store;

/// One drive's records of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriveInspection {
    /// The index of the set among all sets, and the drive index.
    pub drive: (usize, usize),
    /// A description of each record, without object data, or the drive's error.
    pub records: Result<Vec<String>, String>,
}

impl Store {
    /// Returns every drive's records of a key, without recovering or healing anything.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if this node lacks the key's pool. Drive errors are part of the
    /// result.
    pub fn inspect<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
    ) -> BoxFuture<'a, Result<Vec<DriveInspection>, Error>> {
        Box::pin(async move {
            let location = placement::locate(self.deployment, bucket, key);
            let loc = KeyLocation::new(RecordKey::object(bucket, key), &location, 0);
            let (set, target) = self.candidate_sets(&location)?;
            let queries = [Some(set), target].into_iter().flatten().flat_map(|set| {
                let drives = set.drives.iter().enumerate();
                drives
                    .map(move |(drive_index, drive)| ((set.number, drive_index), Arc::clone(drive)))
            });
            let queries = queries.map(|(position, drive)| {
                let request = RecordsRequest {
                    raise_fence: None,
                    slot: loc.slot,
                    record_key: Arc::clone(&loc.record_key),
                    selector: VersionSelector::All,
                };
                async move {
                    let records = drive.read_records(request).await;
                    let records = records.map(|records| records.iter().map(describe).collect());
                    DriveInspection {
                        drive: position,
                        records: records.map_err(|error| error.to_string()),
                    }
                }
            });
            Ok(join_all(queries).await)
        })
    }
}

fn describe(record: &DriveRecord) -> String {
    let status = if record.committed {
        "committed"
    } else {
        "not marked committed"
    };
    let mut text = format!("{status}\n{:#?}\n", record.header);
    // Writing to a string cannot fail.
    let _ = match &record.record {
        Some(full) => match ObjectMetadata::decode(&full.metadata) {
            Ok(metadata) => writeln!(text, "files: {:?}\n{metadata:#?}", full.files),
            Err(error) => writeln!(text, "{error}"),
        },
        None => writeln!(text, "the record's metadata is corrupt or was superseded"),
    };
    if let Some(inline) = &record.inline {
        let _ = writeln!(text, "inline frame: {} bytes", inline.len());
    }
    text
}
