//! The manifest of a chain: the segments of one node, and both ends of each of its shares.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use prost::Message;

use crate::block::{Block, BlockInfo, Link};
use crate::segment::SegmentInfo;
use crate::storage::list_all;
use crate::{Error, History, format_time};

/// The keys of all manifests start with this. The name of the chain follows.
pub(crate) const CHAINS: &str = "audit/chains/";
/// The version of the manifests, and of the segments that they list.
const FORMAT: u32 = 1;
/// The most gaps of one cause in a manifest.
const GAPS_MAX: usize = 16;
/// Drops that are closer than this count as one gap.
const GAP_DISTANCE_MS: u64 = 600_000;
const CONCURRENT_READS: usize = 16;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Manifest {
    #[prost(uint32, tag = "1")]
    pub(crate) format: u32,
    /// The node's latest address.
    #[prost(string, tag = "2")]
    pub(crate) node: String,
    /// The number of batches that were ever appended.
    #[prost(uint64, tag = "3")]
    pub(crate) batches: u64,
    /// The ID of the last of them, so that a retry does not append it twice.
    #[prost(fixed64, tag = "4")]
    pub(crate) last_batch: u64,
    /// When it was appended.
    #[prost(uint64, tag = "5")]
    pub(crate) sealed_ms: u64,
    /// Whether the node may have had further records in memory. A clean shutdown clears it.
    #[prost(bool, tag = "6")]
    pub(crate) is_open: bool,
    /// In the order of their records.
    #[prost(message, repeated, tag = "7")]
    pub(crate) segments: Vec<SegmentInfo>,
    #[prost(btree_map = "string, message", tag = "8")]
    pub(crate) shares: BTreeMap<String, Share>,
    #[prost(message, repeated, tag = "9")]
    pub(crate) gaps: Vec<Gap>,
    /// The end of the latest segment that was unreadable when it expired. The start of a share that
    /// has not lost a later record since is not known.
    #[prost(uint64, tag = "10")]
    pub(crate) discarded_ms: u64,
}

/// The stored part of a share's hash chain.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Share {
    #[prost(message, required, tag = "1")]
    pub(crate) start: Link,
    #[prost(message, required, tag = "2")]
    pub(crate) end: Link,
    #[prost(uint64, tag = "3")]
    pub(crate) bytes: u64,
    /// The time of the newest record that the retention removed.
    #[prost(uint64, tag = "4")]
    pub(crate) removed_ms: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) newest_ms: u64,
}

/// Why records may be missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum Cause {
    /// The node ended without storing what it had in memory.
    Crash = 0,
    /// Its memory for records was full.
    Overflow = 1,
    /// Its manifest lacked batches that it had appended.
    Rollback = 2,
    /// Recording was off.
    Off = 3,
}

/// A period in which records may be missing.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Gap {
    #[prost(enumeration = "Cause", tag = "1")]
    pub(crate) cause: i32,
    #[prost(uint64, tag = "2")]
    pub(crate) from_ms: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) to_ms: u64,
    /// The number of records, if it is known.
    #[prost(uint64, tag = "4")]
    pub(crate) records: u64,
}

impl Gap {
    pub(crate) fn new(cause: Cause, from_ms: u64, to_ms: u64, records: u64) -> Self {
        Self {
            cause: cause.into(),
            from_ms,
            to_ms,
            records,
        }
    }

    pub(crate) fn extend(&mut self, other: &Self) {
        self.from_ms = self.from_ms.min(other.from_ms);
        self.to_ms = self.to_ms.max(other.to_ms);
        self.records += other.records;
    }

    pub(crate) fn describe(&self, node: &str) -> String {
        let (from, to) = (format_time(self.from_ms), format_time(self.to_ms));
        match self.cause() {
            Cause::Crash => format!(
                "{node} crashed, or stopped without a write quorum, between {from} and {to}; the \
                 records of its last seconds may be missing"
            ),
            Cause::Overflow => format!(
                "{node} dropped {} records of its largest shares between {from} and {to}",
                self.records
            ),
            Cause::Rollback => format!(
                "records that {node} stored between {from} and {to} were removed or rolled back"
            ),
            Cause::Off => {
                format!("recording was off on {node} at some time between {from} and {to}")
            }
        }
    }
}

impl Manifest {
    pub(crate) fn new() -> Self {
        Self {
            format: FORMAT,
            ..Self::default()
        }
    }

    pub(crate) fn parse(data: Bytes) -> Result<Self, Error> {
        let manifest = Self::decode(data).map_err(|_| Error::Damaged)?;
        match manifest.format {
            0 => Err(Error::Damaged),
            FORMAT => Ok(manifest),
            _ => Err(Error::unavailable("written by a newer release")),
        }
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    pub(crate) fn add_gap(&mut self, gap: Gap) {
        let mut alike = self.gaps.iter_mut().filter(|old| old.cause == gap.cause);
        let (latest, count) = (alike.next_back(), alike.count() + 1);
        let is_near = |old: &Gap| {
            gap.cause() == Cause::Overflow && gap.from_ms <= old.to_ms + GAP_DISTANCE_MS
        };
        match latest {
            Some(latest) if count >= GAPS_MAX || is_near(latest) => latest.extend(&gap),
            _ => self.gaps.push(gap),
        }
    }

    /// Adds a segment whose blocks continue the shares.
    pub(crate) fn append(&mut self, segment: SegmentInfo, blocks: &[Block]) {
        self.segments.push(segment);
        for Block { info, .. } in blocks {
            let share = self.shares.entry(info.share.clone());
            let share = share.or_insert_with(|| Share {
                start: info.start.clone(),
                ..Share::default()
            });
            share.end = info.end.clone();
            share.bytes += info.size();
            share.newest_ms = share.newest_ms.max(info.newest_ms);
        }
    }

    /// Records that a share has lost its oldest block.
    pub(crate) fn expire(&mut self, block: &BlockInfo) {
        if let Some(share) = self.shares.get_mut(&block.share) {
            share.bytes = share.bytes.saturating_sub(block.size());
            share.removed_ms = share.removed_ms.max(block.newest_ms);
            if block.end.count > share.start.count {
                share.start = block.end.clone();
            }
        }
    }
}

/// A manifest, or the reason why it cannot be read.
pub(crate) struct Chain {
    pub(crate) name: String,
    pub(crate) modified_ms: u64,
    pub(crate) manifest: Result<Manifest, Error>,
}

impl Chain {
    /// Iterates over the names and manifests of those that can be read.
    pub(crate) fn readable(chains: &[Self]) -> impl Iterator<Item = (&str, &Manifest)> {
        let chains = chains.iter();
        chains.filter_map(|chain| Some((chain.name.as_str(), chain.manifest.as_ref().ok()?)))
    }
}

pub(crate) fn manifest_key(chain: &str) -> String {
    format!("{CHAINS}{chain}")
}

impl History {
    pub(crate) async fn read_manifest(&self, chain: &str) -> Result<Manifest, Error> {
        Manifest::parse(self.storage.get(&manifest_key(chain), None).await?)
    }

    /// Reads the manifests of all nodes, including removed ones.
    pub(crate) async fn read_chains(&self) -> Result<Vec<Chain>, Error> {
        let mut listed = Vec::new();
        list_all(&*self.storage, CHAINS, &mut |entry| listed.push(entry)).await?;
        let reads = stream::iter(listed).map(|entry| async move {
            let name = entry.key[CHAINS.len()..].to_owned();
            Chain {
                manifest: self.read_manifest(&name).await,
                modified_ms: entry.modified_ms,
                name,
            }
        });
        Ok(reads.buffered(CONCURRENT_READS).collect().await)
    }

    /// Changes an existing manifest atomically, if `edit` returns `true`. Returns that result.
    pub(crate) async fn edit_manifest(
        &self,
        chain: &str,
        edit: &(dyn Fn(&mut Manifest) -> bool + Sync),
    ) -> Result<bool, Error> {
        let mut is_changed = false;
        let mut update = |data: Option<Bytes>| {
            let mut manifest = Manifest::parse(data.ok_or(Error::Missing)?)?;
            is_changed = edit(&mut manifest);
            Ok(is_changed.then(|| manifest.to_bytes()))
        };
        let key = manifest_key(chain);
        self.storage.update(&key, &mut update).await?;
        Ok(is_changed)
    }

    /// Replaces adjacent segments by one with `blocks`, if there are any, and applies `edit` in the
    /// same write. Returns `false` if another writer has replaced one of them.
    pub(crate) async fn replace_segments(
        &self,
        chain: &str,
        old: &[SegmentInfo],
        blocks: &[Block],
        edit: &(dyn Fn(&mut Manifest) + Sync),
    ) -> Result<bool, Error> {
        let new = match blocks {
            [] => None,
            blocks => Some(self.write_segment(chain, blocks).await?),
        };
        let replace = |manifest: &mut Manifest| {
            let mut runs = manifest.segments.windows(old.len());
            let Some(start) = runs.position(|run| run == old) else {
                return false;
            };
            let replaced = start..start + old.len();
            manifest.segments.splice(replaced, new.clone());
            edit(manifest);
            true
        };
        // After an error, either side may be listed, and so both stay.
        let is_replaced = self.edit_manifest(chain, &replace).await?;
        // A write that is reported as a conflict may be a repetition of one that took effect.
        if is_replaced {
            for segment in old {
                self.discard_segment(chain, segment).await;
            }
        } else if let Some(new) = &new
            && !self.read_manifest(chain).await?.segments.contains(new)
        {
            self.discard_segment(chain, new).await;
        }
        Ok(is_replaced)
    }
}
