//! Decides the versions of a key from the `xl.meta` files of one erasure set.
//!
//! MinIO acknowledges a change only once more than half of the drives have it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use types::Geometry;
use uuid::Uuid;

use crate::attributes::{Attributes, SIZE_MAX, Subject};
use crate::content::{Storage, StoredPart};
use crate::error::Obstacle;
use crate::files::{DriveFiles, Entry, Layout};
use crate::set::{Found, Set};
use crate::shards::{Holder, Location, Shards};
use crate::version::Version;
use crate::xl_meta::{ObjectRecord, Record, XlMeta};

/// An inline version of up to this many bytes keeps its shards in memory, which saves a read.
const MEMORY_LEN_MAX: u64 = 16 << 10;
/// The block sizes that are accepted. MinIO has used 1 MiB and 10 MiB.
const BLOCK_LENS: std::ops::RangeInclusive<u32> = 1 << 16..=1 << 24;
const NULL_ID: &[u8] = &[0; 16];

/// A drive's intact `xl.meta`.
struct Source<'a> {
    drive: &'a Arc<dyn DriveFiles>,
    /// The drive's position in its set.
    position: usize,
    is_healing: bool,
    file: &'a [u8],
    meta: XlMeta<'a>,
}

/// A drive's record of a version.
struct Vote<'a> {
    source: &'a Source<'a>,
    record: &'a Record<'a>,
    attributes: Attributes<'a>,
}

/// What the drives of a set show about one key.
struct Ballot<'a> {
    subject: Subject<'a>,
    set: &'a Set,
    /// Drives that are missing, or are healing and have no `xl.meta`.
    offline: usize,
    /// Why each unusable `xl.meta` is so.
    faults: Vec<Obstacle>,
}

/// Decides the versions of a key from the entry on each drive of `set`, or `None` for a missing one.
pub(crate) fn decide(set: &Set, subject: Subject<'_>, entries: &[Option<&Entry>]) -> Found {
    let mut found = Found::default();
    let mut ballot = Ballot {
        subject,
        set,
        offline: 0,
        faults: Vec::new(),
    };
    let mut sources = Vec::new();
    for (position, (member, entry)) in set.members.iter().zip(entries).enumerate() {
        let (Some(member), Some(entry)) = (member, entry) else {
            ballot.offline += 1;
            continue;
        };
        found.has_children |= matches!(
            entry,
            Entry::Directory {
                has_children: true,
                ..
            }
        );
        match entry {
            Entry::Directory {
                metadata: Some(file),
                ..
            } => match XlMeta::parse(file) {
                Ok(meta) => sources.push(Source {
                    drive: &member.drive,
                    position,
                    is_healing: member.is_healing,
                    file,
                    meta,
                }),
                Err(obstacle) => ballot.faults.push(obstacle),
            },
            Entry::Failed(cause) => {
                let cause = format!("{}: {cause}", member.drive.name());
                ballot.faults.push(Obstacle::Damaged(cause));
            }
            _ => ballot.offline += usize::from(member.is_healing),
        }
    }
    for votes in group_by_id(&sources) {
        ballot.decide_id(&sources, votes, &mut found);
    }
    // An acknowledged version may be only on the drives that cannot be read.
    if let Some(fault) = ballot.faults.first() {
        let lacking = set.members.len() - ballot.unknown() - sources.len();
        let is_open = sources.is_empty() && !set.is_absent(lacking, ballot.offline);
        if is_open || set.is_majority(ballot.unknown()) {
            found.obstacle = Some(ballot.explain(fault));
        }
    }
    found
}

/// Groups the records by version ID, in the order of their first appearance.
fn group_by_id<'a>(sources: &'a [Source<'a>]) -> Vec<Vec<Vote<'a>>> {
    let (mut groups, mut positions) = (Vec::<Vec<Vote>>::new(), BTreeMap::new());
    for source in sources {
        for record in &source.meta.records {
            let position = *positions.entry(record.id()).or_insert(groups.len());
            groups.resize_with(groups.len().max(position + 1), Vec::new);
            let votes = &mut groups[position];
            if votes
                .last()
                .is_none_or(|vote| !std::ptr::eq(vote.source, source))
            {
                votes.push(Vote {
                    source,
                    record,
                    attributes: record.attributes(),
                });
            }
        }
    }
    groups
}

/// Splits `items` into classes of equal ones.
fn partition<T>(items: Vec<T>, equal: impl Fn(&T, &T) -> bool) -> Vec<Vec<T>> {
    let mut classes: Vec<Vec<T>> = Vec::new();
    for item in items {
        match classes.iter_mut().find(|class| equal(&class[0], &item)) {
            Some(class) => class.push(item),
            None => classes.push(vec![item]),
        }
    }
    classes
}

impl Ballot<'_> {
    fn unknown(&self) -> usize {
        self.offline + self.faults.len()
    }

    fn explain(&self, fault: &Obstacle) -> Obstacle {
        match fault {
            Obstacle::Damaged(cause) => Obstacle::Damaged(format!(
                "its metadata is unavailable on {} of {} drives ({cause})",
                self.unknown(),
                self.set.members.len()
            )),
            other => other.clone(),
        }
    }

    fn decide_id(&self, sources: &[Source<'_>], votes: Vec<Vote<'_>>, found: &mut Found) {
        let drives = self.set.members.len();
        let is_voter = |source| votes.iter().any(|vote| std::ptr::eq(vote.source, source));
        let behind = sources
            .iter()
            .filter(|source| source.is_healing && !is_voter(*source))
            .count();
        let lacking = drives - self.unknown() - votes.len() - behind;
        // A null version can have been written several times.
        let mut writes = partition(votes, |a, b| a.record.is_same_write(b.record));
        writes.sort_by_key(|votes| Reverse(votes[0].record.modified_nanos()));
        let decided = writes
            .iter()
            .position(|votes| votes.len() >= votes[0].record.quorum(drives));
        if decided.is_none() && self.set.is_absent(lacking, self.unknown() + behind) {
            found.leftovers += 1;
            return;
        }
        let votes = writes.swap_remove(decided.unwrap_or(0));
        let (record, count) = (votes[0].record, votes.len());
        let holders = Vec::from_iter(votes.iter().map(|vote| (vote.source, vote.record)));
        // Tags and locks change in place, so a stale drive can still have a valid shard.
        let mut variants = partition(votes, |a, b| a.attributes.agrees_with(&b.attributes));
        variants.sort_by_key(|votes| Reverse(votes.len()));
        let is_contested = variants.get(1).is_some_and(|rival| {
            rival.len() == variants[0].len() || self.set.is_majority(rival.len() + self.unknown())
        });
        let doubt = match decided {
            None => Some(format!(
                "only {count} of {drives} drives have it intact, and {} are needed",
                record.quorum(drives)
            )),
            Some(_) => is_contested.then(|| "the drives disagree about its metadata".to_owned()),
        };
        let attributes = variants.swap_remove(0).swap_remove(0).attributes;
        if attributes.is_deleted() && !is_contested {
            return;
        }
        let mut version = Version {
            id: (record.id() != NULL_ID).then(|| uuid_text(record.id())),
            modified_nanos: record.modified_nanos(),
            ..Version::default()
        };
        match (record, &doubt) {
            (Record::Marker(_), Some(doubt)) => {
                let cause = format!("a delete marker is undecided: {doubt}");
                found.obstacle = Some(Obstacle::Damaged(cause));
                return;
            }
            (Record::Marker(_), None) => version.delete_marker = true,
            (Record::Legacy, _) => version.obstacle = Some(Obstacle::Legacy),
            (Record::Object(object), _) => match self.locate(object, &version, &holders) {
                Ok((parts, shards)) => {
                    let lens = parts.iter().map(|part| shards.file_len(part.stored_size));
                    version.stored_size = lens.sum::<u64>() * count as u64;
                    let storage = Storage::Shards(Arc::new(shards));
                    attributes.describe(self.subject, parts, storage, &mut version);
                }
                Err(obstacle) => version.obstacle = Some(obstacle),
            },
        }
        version.obstacle = doubt.map(Obstacle::Damaged).or(version.obstacle);
        found.versions.push(version);
    }

    /// Returns the parts of a version, and where its shards are.
    fn locate(
        &self,
        object: &ObjectRecord<'_>,
        version: &Version,
        holders: &[(&Source<'_>, &Record<'_>)],
    ) -> Result<(Vec<StoredPart>, Shards), Obstacle> {
        let geometry = Geometry::new(object.data_shards, object.parity_shards).ok();
        let is_known =
            (object.code, object.hash) == (1, 1) && BLOCK_LENS.contains(&object.block_len);
        let geometry = geometry.filter(|_| is_known);
        let geometry = geometry.ok_or_else(|| Obstacle::unsupported("an unknown erasure code"))?;
        let parts = object
            .parts()
            .ok_or_else(|| Obstacle::unsupported("inconsistent sizes"))?;
        let name = Layout::Erasure.stored_name(self.subject.key);
        let path = format!("{}/{name}", self.subject.bucket);
        let mut shards = Shards {
            geometry,
            block_len: object.block_len.into(),
            dir: format!("{path}/{}", uuid_text(object.data_dir)),
            metadata_path: format!("{path}/xl.meta"),
            holders: Vec::new(),
        };
        let id = version.id.as_deref().unwrap_or("null").as_bytes();
        for ((source, _), shard) in holders
            .iter()
            .zip(assign_shards(&object.distribution, holders))
        {
            let location = match (source.meta.inline.get(id), &parts[..]) {
                (Some(inline), [part])
                    if inline.len() as u64 == shards.file_len(part.stored_size) =>
                {
                    if part.stored_size <= MEMORY_LEN_MAX {
                        Location::Memory(Bytes::copy_from_slice(inline))
                    } else {
                        Location::Inline(
                            (inline.as_ptr().addr() - source.file.as_ptr().addr()) as u64,
                        )
                    }
                }
                _ => Location::PartFiles,
            };
            if (1..=geometry.drives()).contains(&shard.into()) {
                shards.holders.push(Holder {
                    drive: Arc::clone(source.drive),
                    shard: usize::from(shard) - 1,
                    location,
                });
            }
        }
        shards.holders.sort_by_key(|holder| holder.shard);
        Ok((parts, shards))
    }
}

/// Returns the shard that each holder has, counted from 1, or 0 if it is unknown.
///
/// A record's own index cannot be trusted: when an object is copied onto itself, MinIO replaces it
/// with the drive's position. It decides only if it shows that files were moved between drives.
fn assign_shards(distribution: &[u8], holders: &[(&Source<'_>, &Record<'_>)]) -> Vec<u8> {
    let at = |position: usize| distribution.get(position).copied().unwrap_or(0);
    let claims = Vec::from_iter(holders.iter().map(|(source, record)| match record {
        Record::Object(object) => (source.position, object.shard),
        _ => (source.position, 0),
    }));
    let is_shard = |(position, index): &&(usize, u8)| *index == at(*position);
    let is_position = |(position, index): &&(usize, u8)| usize::from(*index) == position + 1;
    let is_in_place = claims
        .iter()
        .all(|claim| is_shard(&claim) || is_position(&claim) || claim.1 == 0);
    let has_positions =
        claims.iter().filter(is_position).count() > claims.iter().filter(is_shard).count();
    let shards = claims.iter().map(
        |(position, index)| match usize::from(*index).checked_sub(1) {
            Some(former) if !is_in_place && has_positions => at(former),
            Some(_) if !is_in_place => *index,
            _ => at(*position),
        },
    );
    shards.collect()
}

fn uuid_text(bytes: &[u8]) -> String {
    Uuid::from_slice(bytes).unwrap_or_default().to_string()
}

impl<'a> Record<'a> {
    fn id(&self) -> &'a [u8] {
        match self {
            Self::Object(object) => object.id,
            Self::Marker(marker) => marker.id,
            Self::Legacy => NULL_ID,
        }
    }

    fn modified_nanos(&self) -> i64 {
        match self {
            Self::Object(object) => object.modified_nanos,
            Self::Marker(marker) => marker.modified_nanos,
            Self::Legacy => 0,
        }
    }

    fn attributes(&self) -> Attributes<'a> {
        let maps = match self {
            Self::Object(object) => [&object.user, &object.system],
            Self::Marker(marker) => [&None, &marker.system],
            Self::Legacy => [&None, &None],
        };
        let fields = maps.into_iter().flatten().flatten();
        Attributes::new(fields.map(|(name, value)| (*name, *value)))
    }

    /// Returns how many of a set's drives must have the record.
    fn quorum(&self, drives: usize) -> usize {
        match self {
            Self::Object(object) => drives.div_ceil(2).max(object.data_shards.into()),
            _ => drives.div_ceil(2),
        }
    }

    /// Returns whether two records of one ID describe shards of the same data.
    fn is_same_write(&self, other: &Self) -> bool {
        let is_same_data = match (self, other) {
            (Self::Object(a), Self::Object(b)) => {
                (a.data_dir, a.code, a.hash, a.block_len)
                    == (b.data_dir, b.code, b.hash, b.block_len)
                    && a.distribution == b.distribution
                    && (a.data_shards, a.parity_shards) == (b.data_shards, b.parity_shards)
                    && (a.stored_size, &a.part_numbers) == (b.stored_size, &b.part_numbers)
                    && (&a.part_sizes, &a.stored_part_sizes)
                        == (&b.part_sizes, &b.stored_part_sizes)
            }
            (Self::Marker(_), Self::Marker(_)) | (Self::Legacy, Self::Legacy) => true,
            _ => false,
        };
        is_same_data && self.modified_nanos() == other.modified_nanos()
    }
}

impl ObjectRecord<'_> {
    /// Returns the parts, if their sizes add up.
    fn parts(&self) -> Option<Vec<StoredPart>> {
        let (mut parts, mut total) = (Vec::new(), 0_u64);
        for (position, number) in self.part_numbers.iter().flatten().enumerate() {
            let stored_size = *self.stored_part_sizes.as_ref()?.get(position)?;
            let size = self
                .part_sizes
                .as_ref()
                .and_then(|sizes| sizes.get(position));
            let index = self
                .part_indexes
                .as_ref()
                .and_then(|indexes| *indexes.get(position)?);
            total = total.checked_add(stored_size)?;
            parts.push(StoredPart {
                number: *number,
                size: size.and_then(|size| u64::try_from(*size).ok()).unwrap_or(0),
                stored_size,
                index: index.unwrap_or_default().to_vec(),
                key: None,
            });
        }
        (u64::try_from(self.stored_size) == Ok(total) && total <= SIZE_MAX).then_some(parts)
    }
}
