//! Appends this node's batches to its chain. Every step can be cancelled or repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use crate::block::{Block, Link};
use crate::manifest::{CHAINS, Cause, Gap, Manifest, manifest_key};
use crate::record::Record;
use crate::recorder::{Batch, Chunk};
use crate::storage::{Listed, list_all};
use crate::{Error, History, compute};

/// The most shares in a manifest. Further ones are spread over [`OVERFLOW_SHARES`] common ones.
const SHARES_MAX: usize = 4096;
const OVERFLOW_SHARES: u64 = 64;

/// What only the appending task needs.
#[derive(Default)]
pub(crate) struct Writer {
    /// The name of this node's chain, once it is known.
    chain: Option<String>,
    /// Whether this process has left the manifest open.
    is_open: bool,
    /// The hashes of the segments that cannot be merged, because they are damaged.
    pub(crate) unmergeable: BTreeSet<Vec<u8>>,
}

/// The end of a chain, as its node remembers it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    pub(crate) chain: String,
    pub(crate) batches: u64,
    pub(crate) sealed_ms: u64,
}

impl Head {
    pub(crate) fn is_end_of(&self, chain: &str, manifest: &Manifest) -> bool {
        self.chain == chain && self.batches == manifest.batches
    }
}

#[derive(Default)]
pub(crate) struct Progress {
    /// `None` until this process has appended a batch.
    pub(crate) head: Option<Head>,
    /// Where earlier processes stopped without losing records, but could not close the chain.
    pub(crate) clean_stops: Vec<Head>,
    /// The error of the last attempt.
    pub(crate) error: Option<String>,
}

impl History {
    /// Stores one batch of this node's records, if it has any, and merges small segments.
    ///
    /// # Errors
    ///
    /// If the batch may not be stored. The next call tries it again.
    pub fn seal(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let mut writer = self.writer.lock().await;
            if let Some((chain, manifest)) = self.append_next(&mut writer).await?
                && let Err(error) = self.merge(&mut writer, &chain, &manifest).await
            {
                tracing::debug!(%error, "failed to merge audit segments");
            }
            Ok(())
        })
    }

    /// Stores the present records, and notes that the node is stopping in order.
    ///
    /// # Errors
    ///
    /// If some may not be stored. The chain then shows a crash, but see [`Self::clean_stop`].
    pub fn flush(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let mut writer = self.writer.lock().await;
            let target = self.recorder.counters().recorded;
            // Requests may still add records, and must not keep this going.
            while self.append_next(&mut writer).await?.is_some() {
                let counters = self.recorder.counters();
                if counters.recorded > target && counters.recorded - counters.pending >= target {
                    return Ok(());
                }
            }
            if let Some(chain) = writer.chain.as_ref().filter(|_| writer.is_open) {
                let close = |manifest: &mut Manifest| std::mem::take(&mut manifest.is_open);
                self.edit_manifest(chain, &close).await?;
                writer.is_open = false;
            }
            Ok(())
        })
    }

    /// Returns the end of this node's chain, if all its records are stored. A node whose last flush
    /// has failed keeps that locally, for [`Self::add_clean_stop`] in its next process.
    pub fn clean_stop(&self) -> Option<Head> {
        let is_complete = self.recorder.counters().pending == 0;
        self.progress.lock().head.clone().filter(|_| is_complete)
    }

    /// Notes that it is no crash if this node's chain is open, and ends at `head`.
    pub fn add_clean_stop(&self, head: Head) {
        self.progress.lock().clean_stops.push(head);
    }

    /// Returns the chain and its new manifest, or `None` if there is no record to store.
    async fn append_next(&self, writer: &mut Writer) -> Result<Option<(String, Manifest)>, Error> {
        let Some(batch) = self.recorder.next_batch() else {
            return Ok(None);
        };
        let result = self.append(writer, batch).await;
        let mut progress = self.progress.lock();
        let error = result.as_ref().err().map(ToString::to_string);
        match (&progress.error, &error) {
            (None, Some(error)) => tracing::info!(error, "audit records are waiting in memory"),
            (Some(_), None) => tracing::info!("audit records are stored again"),
            _ => {}
        }
        progress.error = error;
        let (chain, manifest) = result?;
        progress.head = Some(Head {
            chain: chain.clone(),
            batches: manifest.batches,
            sealed_ms: manifest.sealed_ms,
        });
        writer.is_open = true;
        self.recorder.finish_batch();
        Ok(Some((chain, manifest)))
    }

    async fn append(
        &self,
        writer: &mut Writer,
        batch: Arc<Batch>,
    ) -> Result<(String, Manifest), Error> {
        let (chain, before) = self.open_chain(writer).await?;
        if before.last_batch == batch.id {
            return Ok((chain, before));
        }
        let mut gaps = batch.gaps.clone();
        if before.batches > 0 && self.progress.lock().head.is_none() {
            // Recording may have been off since before this process started.
            for gap in gaps.iter_mut().filter(|gap| gap.cause() == Cause::Off) {
                gap.from_ms = gap.from_ms.min(before.sealed_ms);
            }
        }
        gaps.extend(self.find_gap(&chain, &before));
        let (id, batches) = (batch.id, before.batches);
        let blocks = compute(move || encode_batch(&batch, &before)).await?;
        let segment = self.write_segment(&chain, &blocks).await?;
        let now_ms = self.recorder.now_ms();
        let mut after = Manifest::new();
        let mut update = |data: Option<Bytes>| {
            after = Manifest::parse(data.ok_or(Error::Missing)?)?;
            if after.batches != batches {
                return Ok(None);
            }
            after.append(segment.clone(), &blocks);
            for gap in &gaps {
                after.add_gap(gap.clone());
            }
            after.node.clone_from(&self.address);
            after.batches += 1;
            (after.last_batch, after.sealed_ms, after.is_open) = (id, now_ms, true);
            Ok(Some(after.to_bytes()))
        };
        let key = manifest_key(&chain);
        self.storage.update(&key, &mut update).await?;
        // An earlier attempt, or another process of this node, may have been faster.
        if !after.segments.contains(&segment) {
            self.discard_segment(&chain, &segment).await;
        }
        if after.last_batch != id {
            return Err(Error::unavailable("another process wrote to the chain"));
        }
        let len = u64::from(segment.len);
        self.added_bytes.fetch_add(len, Ordering::Relaxed);
        Ok((chain, after))
    }

    /// Returns what may have been lost since the previous batch.
    fn find_gap(&self, chain: &str, manifest: &Manifest) -> Option<Gap> {
        let started_ms = self.recorder.started_ms;
        let progress = self.progress.lock();
        let is_clean = |stop: &Head| stop.is_end_of(chain, manifest);
        match &progress.head {
            None if manifest.is_open && !progress.clean_stops.iter().any(is_clean) => {
                Some(Gap::new(Cause::Crash, manifest.sealed_ms, started_ms, 0))
            }
            Some(head) if head.chain != chain => {
                Some(Gap::new(Cause::Rollback, started_ms, head.sealed_ms, 0))
            }
            Some(head) if head.batches > manifest.batches => {
                let from_ms = manifest.sealed_ms;
                Some(Gap::new(Cause::Rollback, from_ms, head.sealed_ms, 0))
            }
            _ => None,
        }
    }

    /// Returns this node's latest chain. Starts one if it has none, or if that is lost.
    async fn open_chain(&self, writer: &mut Writer) -> Result<(String, Manifest), Error> {
        let prefix = format!("{}-", self.node_name);
        if writer.chain.is_none() {
            let mut latest = None;
            let mut visit = |entry: Listed| latest = Some(entry.key);
            list_all(&*self.storage, &manifest_key(&prefix), &mut visit).await?;
            writer.chain = latest.map(|key| key[CHAINS.len()..].to_owned());
        }
        if let Some(chain) = &writer.chain {
            match self.read_manifest(chain).await {
                Err(error @ (Error::Missing | Error::Damaged)) => {
                    tracing::error!(chain, %error, "audit manifest is lost; starting a new chain");
                }
                found => return Ok((chain.clone(), found?)),
            }
        }
        // The manifest precedes the first segment, so a segment without one is a sign of loss.
        writer.chain = None;
        let chain = format!("{prefix}{:015}", self.recorder.now_ms());
        let manifest = Manifest::new();
        let mut create = |data: Option<Bytes>| match data {
            Some(_) => Err(Error::unavailable("the chain exists already")),
            None => Ok(Some(manifest.to_bytes())),
        };
        let key = manifest_key(&chain);
        self.storage.update(&key, &mut create).await?;
        writer.chain = Some(chain.clone());
        Ok((chain, manifest))
    }
}

/// Encodes a batch as blocks that continue the shares of `manifest`.
fn encode_batch(batch: &Batch, manifest: &Manifest) -> Result<Vec<Block>, Error> {
    let shares = manifest.shares.iter();
    let mut ends: BTreeMap<String, Link> = shares
        .map(|(name, share)| (name.clone(), share.end.clone()))
        .collect();
    let encode = |(share, chunk): &(String, Chunk)| {
        let share = if ends.len() < SHARES_MAX || ends.contains_key(share) {
            share.clone()
        } else {
            let number = XxHash3_64::oneshot(share.as_bytes()) % OVERFLOW_SHARES;
            format!("others:{number}")
        };
        let records = Vec::from_iter(Record::read_rows(&chunk.rows));
        let end = ends.entry(share.clone()).or_default();
        let start = end.clone();
        *end = start.after(&records);
        Block::encode(&share, (start, end.clone()), &records)
    };
    batch.chunks.iter().map(encode).collect()
}
