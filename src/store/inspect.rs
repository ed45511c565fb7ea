//! A key as each drive has it, for people who look into what ails it.

use std::fmt::Write;
use std::sync::Arc;

use drive::{DriveRecord, RecordKey, RecordsRequest, VersionSelector};
use futures_util::future::{BoxFuture, join_all};
use types::{BucketId, ObjectKey};

use crate::error::Error;
use crate::location::KeyLocation;
use crate::metadata::ObjectMetadata;
use crate::store::Store;

/// What one drive has of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriveInspection {
    /// The number of its set among all, and its place there.
    pub drive: (usize, usize),
    /// Its rows, in words; no bytes of the object. Or why it does not say.
    pub records: Result<Vec<String>, String>,
}

impl Store {
    /// What every drive has of a key. It decides nothing, and heals nothing.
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
        "settled"
    } else {
        "not known to be settled"
    };
    let mut text = format!("{status}\n{:#?}\n", record.header);
    // To write to a string cannot fail.
    let _ = match &record.record {
        Some(full) => match ObjectMetadata::decode(&full.metadata) {
            Ok(metadata) => writeln!(text, "files: {:?}\n{metadata:#?}", full.files),
            Err(error) => writeln!(text, "{error}"),
        },
        None => writeln!(text, "the rest of the row is damaged, or was replaced"),
    };
    if let Some(inline) = &record.inline {
        let _ = writeln!(text, "inline frame: {} bytes", inline.len());
    }
    text
}
