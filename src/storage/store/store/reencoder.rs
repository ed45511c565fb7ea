//! [`Reencoder`]: finds the versions whose parity must change, and passes them to the leaseholders.

use std::sync::Arc;

use drive::{Drive, RecordKey, Status};
use futures_util::future::BoxFuture;
use types::{BucketId, DataLocation, NamespaceId, ObjectKey, VersionId};

use crate::error::Error;
use crate::list::ListRequest;
use crate::list::versions::{ListedVersion, VersionsRequest, list_versions};
use crate::protocol::UNEXPECTED_MESSAGE;
use crate::protocol::messages::{ForwardedResponse, KeyOp};
use crate::protocol::parity::ParityLimits;
use crate::protocol::partition::PartitionId;
use crate::record::location::{KeyLocation, locate_record};
use crate::set::namespace::Namespace;
use crate::store::Store;

/// The number of versions that one page examines.
const PAGE_LEN: usize = 256;

/// The parity changes of one namespace. Created by [`Store::reencoder`].
pub struct Reencoder<'a> {
    store: &'a Store,
    namespace: Arc<Namespace>,
}

/// A version whose parity may have to change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParityCandidate {
    /// Its bucket.
    pub bucket: BucketId,
    /// Its key.
    pub key: ObjectKey,
    /// Its ID.
    pub version: VersionId,
}

/// A page of a parity scan.
#[derive(Debug, Default)]
pub struct ParityPage {
    /// The number of versions that were examined.
    pub scanned: u64,
    /// Those outside the limits, and all multipart versions, whose headers describe only one part.
    pub candidates: Vec<ParityCandidate>,
    /// The key and version after which the scan continues, or `None` at the end of the bucket.
    pub next: Option<(String, VersionId)>,
}

impl Store {
    /// Returns the handle for parity changes, or `None` if this process lacks the namespace.
    pub fn reencoder(&self, namespace: NamespaceId) -> Option<Reencoder<'_>> {
        let namespace = self.namespace(namespace).ok()?;
        Some(Reencoder {
            store: self,
            namespace,
        })
    }
}

impl Reencoder<'_> {
    /// Returns whether all positions vote and are writable, and no slot relocates between namespaces.
    pub fn is_ready(&self) -> bool {
        let table = self.namespace.rows.table();
        self.namespace.relocating_slots.read().is_empty()
            && table.holders().all(|holder| {
                holder.arriving.is_empty()
                    && holder.member.status() == Status::Online
                    && !holder.member.slowness.is_excluded()
            })
    }

    /// Returns the number of tracked versions: those that this process committed with extra parity.
    pub fn tracked_len(&self) -> usize {
        self.namespace.extra_parity.lock().versions.len()
    }

    /// Removes and returns a tracked version.
    pub fn take_tracked(&self) -> Option<ParityCandidate> {
        let (record_key, version) = self.namespace.extra_parity.lock().versions.pop_first()?;
        let (bucket, key, _) = locate_record(self.namespace.deployment, &record_key)?;
        Some(ParityCandidate {
            bucket,
            key,
            version,
        })
    }

    /// Returns whether there were too many versions to track since the last call.
    pub fn take_overflow(&self) -> bool {
        std::mem::take(&mut self.namespace.extra_parity.lock().has_overflowed)
    }

    /// Examines the next versions of a bucket in one of [`Store::partition_ids`]. Changes nothing.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if a row lacks a read quorum.
    pub fn scan(
        &self,
        partition: PartitionId,
        bucket: BucketId,
        after: Option<(String, VersionId)>,
        limits: ParityLimits,
    ) -> BoxFuture<'_, Result<ParityPage, Error>> {
        Box::pin(async move {
            let (after, after_version) = after.unzip();
            let keys = ListRequest {
                bucket,
                prefix: String::new(),
                after,
                delimiter: None,
                max_entries: PAGE_LEN,
            };
            let request = VersionsRequest {
                keys,
                after_version,
            };
            let locator = self.store.key_locator(bucket);
            let listed =
                list_versions(&[self.store.partition(partition)?], &locator, &request).await?;
            let mut page = ParityPage::default();
            for entry in listed.entries {
                let ListedVersion::Version { key, header, .. } = entry else {
                    continue;
                };
                let version = header.version;
                page.scanned += 1;
                page.next = listed.truncated.then(|| (key.to_string(), version));
                let key = ObjectKey::parse(&key)?;
                let is_candidate = match header.location {
                    DataLocation::None => false,
                    DataLocation::Parts => true,
                    DataLocation::Inline | DataLocation::File => {
                        let set = self.namespace.set((locator.slot_of)(&key));
                        set.parity_target(limits, header.class, header.geometry, Some(header.size))
                            .is_some()
                    }
                };
                if is_candidate {
                    page.candidates.push(ParityCandidate {
                        bucket,
                        key,
                        version,
                    });
                }
            }
            Ok(page)
        })
    }

    /// Re-encodes a version unless its parity is within `limits`, or it no longer exists.
    ///
    /// Clients observe no change, and no event is queued. Retrying is safe.
    ///
    /// # Errors
    ///
    /// - [`Error::Unavailable`] if a drive of the row is not healthy, or the version is undecidable
    ///   or was written by a newer release.
    /// - [`Error::Damaged`] if the version is unreadable, or was replaced during the read.
    pub fn change_parity<'a>(
        &'a self,
        candidate: &'a ParityCandidate,
        limits: ParityLimits,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let &ParityCandidate {
                bucket,
                ref key,
                version,
            } = candidate;
            let location = placement::locate(self.namespace.deployment, bucket, key);
            let loc = KeyLocation::new(RecordKey::object(bucket, key), &location, 0);
            let set = self.namespace.set(loc.slot);
            let mut is_resumed = false;
            loop {
                let op = KeyOp::ChangeParity {
                    version,
                    limits,
                    is_resumed,
                };
                match set.dispatch(&loc, op).await? {
                    ForwardedResponse::Done => return Ok(()),
                    ForwardedResponse::HealRunning => is_resumed = true,
                    _ => return Err(UNEXPECTED_MESSAGE),
                }
            }
        })
    }
}
