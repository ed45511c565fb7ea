//! The manifest: a checkpoint from which startup restores a drive by replaying the log tail.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use types::{Epoch, SequenceNumber, Slot};

use super::batch::MAX_PEERS;
use super::bytes::{FieldReader, len32};
use super::entry::RebuildState;
use super::log::LogPosition;
use super::watermarks::Watermarks;
use crate::api::CommitWatermark;
use crate::encryption::{DriveKeys, SivKey};
use crate::failpoint::Failpoints;
use crate::index::RunMeta;
use crate::os_error::is_unreadable;

pub(super) const MAGIC: [u8; 8] = *b"sarsenm1";
const HASH_LEN: usize = 32;
const PREFIX: &str = "MANIFEST-";
const TEMP_NAME: &str = "MANIFEST.new";

/// The manifest's entry for a log segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SegmentState {
    /// The segment ID.
    pub(super) id: u64,
    /// Bytes of records that the index refers to.
    pub(super) live: u64,
    /// End offset of the last batch.
    pub(super) used: u64,
    /// The number of its last batch.
    pub(super) last_batch: u64,
}

/// The decoded contents of a manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Manifest {
    /// Incremented for each manifest that the drive writes.
    pub(super) generation: u64,
    /// Whether the drive counts toward the read quorum.
    pub(super) rebuild_state: RebuildState,
    /// The ID of the next run (sorted index file).
    pub(super) next_run: u64,
    /// Where to replay from: everything before is in the runs and in this manifest.
    pub(super) replay: LogPosition,
    /// The fence (lowest accepted lease epoch) of each slot (hash partition of the keys).
    pub(super) fences: Vec<(Slot, Epoch)>,
    /// Commit watermarks and peer log positions.
    pub(super) watermarks: Watermarks,
    /// The segments, as they were at `replay`.
    pub(super) segments: Vec<SegmentState>,
    /// The highest sequence number in the runs, by slot.
    pub(super) max_seq: Vec<(Slot, SequenceNumber)>,
    /// The runs, newest first.
    pub(super) runs: Vec<RunMeta>,
}

impl Manifest {
    /// Returns the manifest of a new drive.
    pub(super) fn empty(rebuild_state: RebuildState) -> Self {
        Self {
            generation: 0,
            rebuild_state,
            next_run: 1,
            replay: LogPosition {
                segment: 1,
                offset: super::segment::FIRST_BATCH_OFFSET,
                next_batch: 1,
                prev_crc: 0,
            },
            fences: Vec::new(),
            watermarks: Watermarks::default(),
            segments: Vec::new(),
            max_seq: Vec::new(),
            runs: Vec::new(),
        }
    }

    pub(super) fn encode(&self, key: &SivKey) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        let number = |out: &mut Vec<u8>, number: u64| out.extend_from_slice(&number.to_le_bytes());
        let count =
            |out: &mut Vec<u8>, count: usize| out.extend_from_slice(&len32(count).to_le_bytes());
        number(&mut out, self.generation);
        number(&mut out, u64::from(self.rebuild_state.code()));
        number(&mut out, self.next_run);
        let pos = self.replay;
        for field in [
            pos.segment,
            u64::from(pos.offset),
            pos.next_batch,
            pos.prev_crc,
        ] {
            number(&mut out, field);
        }
        for position in self.watermarks.peers() {
            number(&mut out, *position);
        }
        count(&mut out, self.fences.len());
        for (slot, epoch) in &self.fences {
            out.extend_from_slice(&slot.to_stored().to_le_bytes());
            number(&mut out, epoch.as_u64());
        }
        let watermarks = self.watermarks.to_update();
        count(&mut out, watermarks.floors.len());
        for (slot, epoch) in &watermarks.floors {
            out.extend_from_slice(&slot.to_stored().to_le_bytes());
            number(&mut out, epoch.as_u64());
        }
        count(&mut out, watermarks.watermarks.len());
        for mark in &watermarks.watermarks {
            out.extend_from_slice(&mark.slot.to_stored().to_le_bytes());
            for field in [mark.epoch.as_u64(), mark.committed, mark.complete] {
                number(&mut out, field);
            }
        }
        count(&mut out, self.segments.len());
        for segment in &self.segments {
            for field in [segment.id, segment.live, segment.used, segment.last_batch] {
                number(&mut out, field);
            }
        }
        count(&mut out, self.max_seq.len());
        for (slot, seq) in &self.max_seq {
            out.extend_from_slice(&slot.to_stored().to_le_bytes());
            out.extend_from_slice(&seq.to_bytes());
        }
        count(&mut out, self.runs.len());
        self.runs.iter().for_each(|run| run.encode(&mut out));
        let hash = key.encrypt(&mut out, MAGIC.len(), &[]);
        out.extend_from_slice(&hash);
        out
    }

    pub(super) fn decode(bytes: &[u8], key: &SivKey) -> Option<Self> {
        let (body, hash) = bytes.split_last_chunk::<HASH_LEN>()?;
        let mut body = body.to_vec();
        if !key.decrypt(&mut body, MAGIC.len(), &[], hash) {
            return None;
        }
        let mut fields = FieldReader(&body);
        if fields.array()? != MAGIC {
            return None;
        }
        let generation = fields.u64()?;
        let rebuild_state = RebuildState::from_code(u8::try_from(fields.u64()?).ok()?)?;
        let next_run = fields.u64()?;
        let replay = LogPosition {
            segment: fields.u64()?,
            offset: u32::try_from(fields.u64()?).ok()?,
            next_batch: fields.u64()?,
            prev_crc: fields.u64()?,
        };
        let mut watermarks = Watermarks::default();
        for index in 0..MAX_PEERS {
            watermarks.record_peer_entry(index, fields.u64()?);
        }
        let slot = |fields: &mut FieldReader<'_>| fields.u16().map(Slot::from_stored);
        let fences = decode_list(&mut fields, |fields| {
            Some((slot(fields)?, Epoch::from_u64(fields.u64()?)))
        })?;
        for _ in 0..fields.len()? {
            let floor = slot(&mut fields)?;
            watermarks.raise_floor(floor, Epoch::from_u64(fields.u64()?));
        }
        for _ in 0..fields.len()? {
            watermarks.advance(&CommitWatermark {
                slot: slot(&mut fields)?,
                epoch: Epoch::from_u64(fields.u64()?),
                committed: fields.u64()?,
                complete: fields.u64()?,
            });
        }
        let segments = decode_list(&mut fields, |fields| {
            Some(SegmentState {
                id: fields.u64()?,
                live: fields.u64()?,
                used: fields.u64()?,
                last_batch: fields.u64()?,
            })
        })?;
        let max_seq = decode_list(&mut fields, |fields| {
            Some((slot(fields)?, SequenceNumber::from_bytes(fields.array()?)))
        })?;
        let runs = decode_list(&mut fields, |fields| {
            let (run, rest) = RunMeta::decode(fields.0)?;
            fields.0 = rest;
            Some(run)
        })?;
        let at_end = fields.0.is_empty();
        at_end.then_some(Self {
            generation,
            rebuild_state,
            next_run,
            replay,
            fences,
            watermarks,
            segments,
            max_seq,
            runs,
        })
    }
}

fn decode_list<T>(
    fields: &mut FieldReader<'_>,
    mut decode_item: impl FnMut(&mut FieldReader<'_>) -> Option<T>,
) -> Option<Vec<T>> {
    let count = fields.len()?;
    let mut list = Vec::new();
    for _ in 0..count {
        list.push(decode_item(fields)?);
    }
    Some(list)
}

/// Reads and writes the manifest files in a drive's index directory.
pub(super) struct ManifestStore {
    directory: PathBuf,
    key: SivKey,
    /// Whether each manifest is written twice, so that an unreadable one can be skipped.
    pub(super) is_duplicated: bool,
}

/// The result of loading the manifest at startup.
#[derive(Debug)]
pub(super) enum LoadedManifest {
    /// There is no manifest: the drive is new, or the files were deleted.
    Missing,
    /// The newest valid manifest. The next write replaces any newer, damaged one.
    Valid(Box<Manifest>),
    /// All manifests are damaged. Holds the newest generation.
    Damaged(u64),
}

impl ManifestStore {
    /// Creates a store for the manifests in `directory`.
    pub(super) fn new(directory: &Path, keys: &DriveKeys) -> Self {
        Self {
            directory: directory.to_owned(),
            key: keys.derive("sarsen drive manifest v1"),
            is_duplicated: false,
        }
    }

    /// Loads the newest valid manifest.
    pub(super) fn load(&self) -> io::Result<LoadedManifest> {
        let generations = self.generations()?;
        let mut unreadable = Ok(());
        for generation in &generations {
            match self.read(*generation) {
                Ok(Some(manifest)) => return Ok(LoadedManifest::Valid(Box::new(manifest))),
                Ok(None) => {}
                Err(error) if self.is_duplicated && is_unreadable(&error) => {
                    unreadable = Err(error)
                }
                Err(error) => return Err(error),
            }
        }
        unreadable?;
        Ok(match generations.first() {
            None => LoadedManifest::Missing,
            Some(newest) => LoadedManifest::Damaged(*newest),
        })
    }

    fn read(&self, generation: u64) -> io::Result<Option<Manifest>> {
        let manifest = Manifest::decode(&fs::read(self.path(generation))?, &self.key);
        Ok(manifest.filter(|found| found.generation == generation))
    }

    /// Whether any manifest file is corrupt or unreadable.
    pub(super) fn has_damage(&self) -> bool {
        let mut generations = self.generations().unwrap_or_default().into_iter();
        generations.any(|generation| !matches!(self.read(generation), Ok(Some(_))))
    }

    /// Writes the newest manifest again as the next generation, so that both retained files
    /// describe the same state. On failure the older manifest remains the fallback.
    pub(super) fn duplicate(&self, manifest: &mut Manifest, failpoints: &Failpoints) -> bool {
        manifest.generation += 1;
        let written = self.write(manifest, failpoints);
        if let Err(error) = &written {
            manifest.generation -= 1;
            tracing::warn!(%error, "failed to write the second copy of the manifest");
        }
        written.is_ok()
    }

    /// Lists the generations on disk, newest first.
    fn generations(&self) -> io::Result<Vec<u64>> {
        let mut generations = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let name = entry?.file_name();
            let generation = name.to_str().and_then(|name| name.strip_prefix(PREFIX));
            generations.extend(generation.and_then(|text| u64::from_str_radix(text, 16).ok()));
        }
        generations.sort_unstable_by(|left, right| right.cmp(left));
        Ok(generations)
    }

    /// Writes a manifest atomically and durably, then removes all others except its predecessor.
    pub(super) fn write(&self, manifest: &Manifest, failpoints: &Failpoints) -> io::Result<()> {
        let temp_path = self.directory.join(TEMP_NAME);
        let mut file = File::create(&temp_path)?;
        file.write_all(&manifest.encode(&self.key))?;
        file.sync_all()?;
        failpoints.hit("manifest.before-rename");
        fs::rename(&temp_path, self.path(manifest.generation))?;
        File::open(&self.directory)?.sync_all()?;
        failpoints.hit("manifest.after-rename");
        let retained = manifest.generation.saturating_sub(1)..=manifest.generation;
        for old in self.generations()? {
            if !retained.contains(&old) {
                fs::remove_file(self.path(old))?;
            }
        }
        Ok(())
    }

    /// Returns `false` if the file of `generation` definitely does not exist.
    pub(super) fn may_exist(&self, generation: u64) -> bool {
        self.path(generation).try_exists().unwrap_or(true)
    }

    fn path(&self, generation: u64) -> PathBuf {
        self.directory.join(format!("{PREFIX}{generation:016x}"))
    }
}

#[cfg(test)]
mod tests {
    use types::DriveNumber;

    use super::*;
    use crate::encryption::tests::keys;
    use crate::files::TempDir;
    use crate::index::RunId;

    fn sample(generation: u64) -> Manifest {
        let slot = Slot::new(9);
        let mut watermarks = Watermarks::default();
        watermarks.advance(&CommitWatermark {
            slot,
            epoch: Epoch::new(1, 5),
            committed: 7,
            complete: 6,
        });
        watermarks.raise_floor(slot, Epoch::new(1, 2));
        watermarks.record_peer(DriveNumber::new(3), 99);
        Manifest {
            generation,
            rebuild_state: RebuildState::Rebuilding,
            next_run: 4,
            replay: LogPosition {
                segment: 3,
                offset: 8192,
                next_batch: 12,
                prev_crc: 0xabc,
            },
            fences: vec![(slot, Epoch::new(1, 5)), (Slot::new(10), Epoch::new(1, 6))],
            watermarks,
            segments: vec![SegmentState {
                id: 2,
                live: 5,
                used: 6,
                last_batch: 7,
            }],
            max_seq: vec![(slot, SequenceNumber::new(Epoch::new(1, 5), 8))],
            runs: vec![RunMeta {
                id: RunId(3),
                entries: 1,
                deletions: 0,
                bytes: 500,
                first: (*b"a").into(),
                last: (*b"b").into(),
            }],
        }
    }

    fn manifests(dir: &TempDir) -> ManifestStore {
        ManifestStore::new(dir.path(), &keys(1, 2))
    }

    #[test]
    fn rejects_corrupt_or_truncated_manifest() {
        let key = keys(1, 2).derive("a");
        for manifest in [Manifest::empty(RebuildState::InSync), sample(3)] {
            let bytes = manifest.encode(&key);
            assert_eq!(Manifest::decode(&bytes, &key), Some(manifest));
            assert_eq!(Manifest::decode(&bytes, &keys(1, 3).derive("a")), None);
            for pos in 0..bytes.len() {
                let mut bad = bytes.clone();
                bad[pos] ^= 1;
                assert_eq!(Manifest::decode(&bad, &key), None);
                assert_eq!(Manifest::decode(&bytes[..pos], &key), None);
            }
        }
    }

    #[test]
    fn falls_back_to_previous_manifest_when_newest_is_damaged() {
        let dir = TempDir::new();
        let manifests = manifests(&dir);
        assert!(matches!(manifests.load(), Ok(LoadedManifest::Missing)));
        for generation in 1..=4 {
            manifests
                .write(&sample(generation), &Failpoints::default())
                .unwrap();
        }
        let assert_loads = |expected: u64| match manifests.load().unwrap() {
            LoadedManifest::Valid(manifest) => assert_eq!(*manifest, sample(expected)),
            other => panic!("{other:?}"),
        };
        assert_loads(4);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
        fs::write(manifests.path(4), b"junk").unwrap();
        assert_loads(3);
        // A manifest is invalid if its file name does not match its generation.
        fs::copy(manifests.path(3), manifests.path(9)).unwrap();
        assert_loads(3);
        fs::write(manifests.path(3), b"").unwrap();
        assert!(matches!(manifests.load(), Ok(LoadedManifest::Damaged(9))));
        for generation in [10, 11] {
            manifests
                .write(&sample(generation), &Failpoints::default())
                .unwrap();
            assert_loads(generation);
        }
        assert_eq!(
            manifests.generations().unwrap(),
            [11, 10],
            "damaged files are removed"
        );
    }
}
