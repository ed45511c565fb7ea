//! [`Store`]: the erasure sets of all namespaces, and the entry points for object operations.
//!
//! The submodules route each operation to its set and leaseholder.

mod copy;
pub(crate) mod drain;
pub(crate) mod drives;
pub(crate) mod expirer;
pub(crate) mod forward;
pub(crate) mod healer;
mod layouts;
pub(crate) mod mover;
pub(crate) mod multipart;
mod receipts;
pub(crate) mod reencoder;
pub(crate) mod relocator;
mod routing;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crypto::Envelope;
use drive::{Drive, InlineFrames, RecordKey};
use futures_util::future::BoxFuture;
use layout::Layout;
use placement::ConfiguredParity;
use tokio::time::Instant;
use types::{
    BucketId, DeploymentId, DriveNumber, Epoch, ObjectKey, RecordHeader, RecordKind, Slot,
    VersionId,
};

use crate::commit::rewrite::fetch_record;
use crate::store::layouts::{AppliedLayout, start_namespace};

use crate::counters::Counters;
use crate::encoding::buffers::InlineBudget;
use crate::encoding::md5::Md5Pool;
use crate::encoding::parallel::HandoffBudget;
use crate::error::{Error, WriteError};
use crate::list::versions::{VersionsPage, VersionsRequest, list_versions};
use crate::list::{ListPage, ListRequest, list};
use crate::namespaces::Namespaces;
use crate::object::revision::VersionChoice;
use crate::protocol::UNEXPECTED_MESSAGE;
use crate::protocol::foreign::ForeignMetadata;
use crate::protocol::messages::{ForwardedResponse, KeyOp, StagedVersion};
use crate::protocol::preconditions::Preconditions;
use crate::protocol::queue::{EventContext, TargetId};
use crate::protocol::write::{
    DeleteOutput, DeleteParams, MetadataUpdate, PutOutput, PutParams, RetentionChange, StagedData,
    WriteParams,
};
use crate::queue::DurableQueue;
use crate::queue::backlog::Backlog;
use crate::queue::consumer::QueuedEntry;
use crate::queue::handle::Queue;
use crate::record::location::{KeyLocation, locate_record};
use crate::record::metadata::ObjectMetadata;
use crate::set::ErasureSet;
use crate::set::downloads::Downloads;
use crate::set::key_locks::KeyLocks;
use crate::set::namespace::SharedResources;
use crate::set::services::StoreServices;
use crate::shards::body::{Body, DynBody, ErasedBody};
use crate::shards::inline::KeyRef;
use crate::shards::stream::StoredVersion;
use crate::shards::unstage::UnstageGuard;
use crate::store::drain::ActiveWrites;
use crate::store::expirer::Expirer;
use crate::store::healer::Healer;
use crate::store::mover::Mover;
use crate::store::multipart::Multipart;
use crate::store::relocator::{Relocator, RelocatorState};

/// The drives of a new store.
pub struct StoreConfig<'a> {
    /// The deployment ID.
    pub deployment: DeploymentId,
    /// The drives, by number. A missing drive is represented by one that reports itself offline.
    pub drives: Vec<Arc<dyn Drive>>,
    /// The layout to use until [`Store::apply_layout`] is called. It must have rows.
    pub layout: &'a Layout,
    /// The parity settings.
    pub parity: ConfiguredParity,
    /// The lowest membership index of any row (commit rule 10, drive admission).
    pub membership: Epoch,
}

/// The object store of a node.
pub struct Store {
    pub(crate) deployment: DeploymentId,
    pub(crate) namespaces: Arc<Namespaces>,
    /// Held while the layout or the parity changes.
    applied: parking_lot::Mutex<AppliedLayout>,
    pub(crate) queue: Arc<DurableQueue>,
    /// Serialises changes to a key with its relocation to another namespace.
    pub(crate) relocation_locks: KeyLocks,
    relocator_state: RelocatorState,
    pub(crate) active_writes: Arc<ActiveWrites>,
    /// The encoded list of unhealed keys as it was last loaded or saved.
    unhealed_checkpoint: tokio::sync::OnceCell<tokio::sync::Mutex<Vec<u8>>>,
    pub(crate) services: Arc<StoreServices>,
    shared: SharedResources,
}

impl Store {
    /// Creates a store without leases.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime. Background tasks finish commits and send commit watermarks
    /// until the store is dropped.
    pub fn new(config: StoreConfig<'_>, services: StoreServices) -> Self {
        let StoreConfig {
            deployment,
            drives,
            layout,
            parity,
            membership,
        } = config;
        let backlog = Arc::new(Backlog::new(
            services.queue_rules.clone(),
            services.queue_window_len,
        ));
        let shared = SharedResources {
            deployment,
            drives: Arc::default(),
            last_issued: Arc::default(),
            queue: Arc::<Backlog>::clone(&backlog),
            downloads: Arc::new(Downloads::new(services.upload_pool.capacity())),
            inline_budget: InlineBudget::new(services.inline_memory),
            md5: Arc::new(Md5Pool::new()),
            handoff_budget: HandoffBudget::new(services.upload_pool.capacity() / 4),
            counters: Arc::default(),
            services: Arc::new(services),
        };
        for (number, drive) in DriveNumber::all().zip(drives) {
            shared.drives.get(number).attach(drive);
        }
        shared.drives.merge_peer_log_positions();
        let current = start_namespace(layout, parity, &shared);
        let namespaces = Arc::new(Namespaces::new(Arc::clone(&current)));
        let store = Self {
            deployment,
            queue: Arc::new(DurableQueue::new(&namespaces, backlog, &shared)),
            namespaces,
            applied: parking_lot::Mutex::new(AppliedLayout { current, parity }),
            relocation_locks: KeyLocks::new(),
            relocator_state: RelocatorState::default(),
            active_writes: Arc::default(),
            unhealed_checkpoint: tokio::sync::OnceCell::new(),
            services: Arc::clone(&shared.services),
            shared,
        };
        let admission = layout::Admission {
            epoch: membership,
            in_quorum: true,
        };
        store.apply_layout(layout, &vec![admission; layout.drives.len()], || {});
        store
    }

    /// Applies a lease grant to this process.
    ///
    /// A grant is ignored unless it is newer than all known grants of the slot, so replaying the
    /// leases in the cluster state is safe.
    pub fn grant(&self, slot: Slot, epoch: Epoch) {
        let backlog = &self.queue.backlog;
        backlog.state.lock().begin_epoch(slot, epoch);
        for namespace in &self.namespaces.all() {
            namespace.leaseholder.grant(slot, epoch);
        }
        backlog.grants.fetch_add(1, Ordering::Release);
    }

    /// Records that another process was granted the slot at `epoch`, and releases any older local
    /// lease.
    pub fn observe_remote_grant(&self, slot: Slot, epoch: Epoch) {
        self.queue.backlog.state.lock().begin_epoch(slot, epoch);
        for namespace in &self.namespaces.all() {
            namespace.leaseholder.observe_remote_grant(slot, epoch);
        }
    }

    /// Returns the handle for multipart uploads.
    pub fn multipart(&self) -> Multipart<'_> {
        Multipart { store: self }
    }

    /// Returns the handle for heal operations.
    pub fn healer(&self) -> Healer<'_> {
        Healer { store: self }
    }

    /// Returns the handle for lifecycle rules.
    pub fn expirer(&self) -> Expirer<'_> {
        Expirer { store: self }
    }

    /// Returns the handle for the durable queue.
    pub fn queue(&self) -> Queue<'_> {
        Queue { queue: &self.queue }
    }

    /// Returns whether the key of an entry that is being delivered has no other pending one for a
    /// target. Waits for a commit in flight, which readers can see before its entry is pending.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if the key's lock is not available.
    pub fn is_last_queue_entry<'a>(
        &'a self,
        target: TargetId,
        entry: &'a QueuedEntry,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            let (loc, set) = self.locate_object(entry.bucket, &entry.key).await?;
            let _guard = set.leaseholder.lock(&loc.record_key).await?;
            Ok(self.queue.is_last_entry(target, entry))
        })
    }

    /// Returns the handle for relocation between namespaces.
    pub fn relocator(&self) -> Relocator<'_> {
        Relocator { store: self }
    }

    /// Returns the handle for moving the positions of the current rows.
    pub fn mover(&self) -> Mover {
        Mover::new(&self.applied.lock().current, &self.shared.drives)
    }

    /// Returns the deployment ID.
    pub fn deployment(&self) -> DeploymentId {
        self.deployment
    }

    /// Returns whether this process holds the slot's lease, according to its local state.
    ///
    /// If the cluster state assigns the slot to this process but this returns `false`, the lease
    /// was rejected by a drive or released, and a new grant is needed.
    pub fn holds_lease(&self, slot: Slot) -> bool {
        self.namespaces
            .snapshot()
            .iter()
            .all(|namespace| namespace.leaseholder.holds(slot))
    }

    /// Returns whether this process holds the slot's lease, and a renewal would not make the parity
    /// change or relocation of a multipart version start again.
    pub fn can_renew_lease(&self, slot: Slot) -> bool {
        let map = self.namespaces.snapshot();
        map.iter()
            .all(|namespace| namespace.leaseholder.can_renew(slot))
    }

    /// Returns the store's counters.
    pub fn counters(&self) -> &Counters {
        &self.shared.counters
    }

    /// Checks a write's preconditions early, to avoid receiving a body that would be rejected.
    ///
    /// The result is advisory: the write checks them again under the key's lock.
    ///
    /// # Errors
    ///
    /// Those of [`Preconditions::check`], or [`Error::Unavailable`] without a read quorum.
    pub fn check_preconditions<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        preconditions: &'a Preconditions,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if *preconditions == Preconditions::Unconditional {
                return Ok(());
            }
            let location = placement::locate(self.deployment, bucket, key);
            let loc = &KeyLocation::new(RecordKey::object(bucket, key), &location, 0);
            let foreign = match preconditions {
                Preconditions::Foreign(foreign) => Some(foreign),
                _ => None,
            };
            let as_current = |header: &RecordHeader| foreign.is_none().then_some(*header);
            let current = self.lookup_current(&location, as_current, |set| async move {
                let found = set
                    .read_requested(loc, foreign.map(|foreign| foreign.id), InlineFrames::Small)
                    .await?;
                found.map(|(header, _)| header).ok_or(Error::NoSuchKey)
            });
            match current.await {
                Ok(header) => match foreign {
                    Some(foreign) => foreign.check(&header),
                    None => preconditions.check(Some(&header)),
                },
                Err(Error::NoSuchKey) => preconditions.check(None),
                Err(error) => Err(error),
            }
        })
    }

    /// Writes an object (S3 `PutObject`). It is durable on a write quorum when this returns.
    ///
    /// # Errors
    ///
    /// - The body's own error, or [`Error::BodyLength`].
    /// - Those of [`Preconditions::check`].
    /// - For a foreign version, [`Error::PreconditionFailed`] if it exists, or
    ///   [`Error::VersionConflict`] if another version has its ID.
    /// - [`Error::Full`] or [`Error::Unavailable`] if too few drives accept the write. It may still
    ///   take effect.
    pub async fn put<B: Body>(
        &self,
        bucket: BucketId,
        key: &ObjectKey,
        put: &PutParams,
        body: &mut B,
    ) -> Result<PutOutput, WriteError<B::Error>> {
        let mut body = ErasedBody::new(body);
        let result = self.put_erased(bucket, key, put, &mut body).await;
        result.map_err(|error| body.into_write_error(error))
    }

    fn put_erased<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        put: &'a PutParams,
        body: &'a mut dyn DynBody,
    ) -> BoxFuture<'a, Result<PutOutput, Error>> {
        Box::pin(async move {
            let (loc, set) = self.locate_object(bucket, key).await?;
            let (content, metadata) = set
                .stage_body(&loc, put.size, put.class, None, body)
                .await?;
            self.commit_put(&set, &loc, put, &content, &metadata, body)
                .await
        })
    }

    /// Commits the data of a finished `body`, locally or on the key's leaseholder.
    async fn commit_put(
        &self,
        set: &Arc<ErasureSet>,
        loc: &KeyLocation,
        put: &PutParams,
        content: &StagedData,
        metadata: &ObjectMetadata,
        body: &mut dyn DynBody,
    ) -> Result<PutOutput, Error> {
        let staged = UnstageGuard::for_staged(set, content, metadata);
        let change = WriteParams {
            versioning: put.versioning,
            preconditions: &put.preconditions,
            etag: content.etag,
            class: put.class,
            now: body.finished_at().unwrap_or(put.now),
            metadata,
            context: put.context.as_ref(),
            reserved_version: body.reserved_version(),
        };
        if let Some(_permit) = self.try_local_write(set, loc.slot) {
            let result = set.commit_version(loc, &change, content).await;
            if set.is_final_result(loc.slot, &result) {
                return result;
            }
        }
        let op = KeyOp::Put(StagedVersion::new(&change, content));
        let response = staged.hand_over(self.dispatch(set, loc, op)).await?;
        response.into_put_output()
    }

    /// Looks up a version of an object, or the current one if `version` is `None`.
    ///
    /// # Errors
    ///
    /// - [`Error::NoSuchKey`] or [`Error::NoSuchVersion`] if it does not exist.
    /// - [`Error::DeleteMarker`] if it is a delete marker.
    /// - [`Error::Damaged`] if its metadata is corrupt.
    /// - [`Error::Unavailable`] if too few drives respond.
    pub fn find<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        version: Option<VersionId>,
    ) -> BoxFuture<'a, Result<StoredVersion, Error>> {
        self.find_with_frames(bucket, key, version, InlineFrames::All)
    }

    /// Like [`Self::find`], but cheaper for a caller that does not read the data.
    pub fn find_metadata<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        version: Option<VersionId>,
    ) -> BoxFuture<'a, Result<StoredVersion, Error>> {
        self.find_with_frames(bucket, key, version, InlineFrames::Small)
    }

    /// Like [`Self::find`], with a choice of the inline frames that arrive with the records. Others
    /// are fetched when the data is read, which fails if the record has been replaced by then.
    pub fn find_with_frames<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        version: Option<VersionId>,
        frames: InlineFrames,
    ) -> BoxFuture<'a, Result<StoredVersion, Error>> {
        Box::pin(async move {
            let location = placement::locate(self.deployment, bucket, key);
            let loc = &KeyLocation::new(RecordKey::object(bucket, key), &location, 0);
            let as_current = |found: &StoredVersion| version.is_none().then_some(found.header);
            let found = self.lookup_current(&location, as_current, |set| async move {
                // A marker in one set may be superseded in the other.
                let accepts_marker =
                    version.is_none() && self.namespaces.snapshot().other.is_some();
                set.find_record(loc, version, accepts_marker, frames).await
            });
            let found = found.await?;
            if found.header.kind == RecordKind::DeleteMarker {
                return Err(Error::DeleteMarker {
                    version: found.header.version,
                    modified: found.header.modified,
                });
            }
            Ok(found)
        })
    }

    /// Deletes an object or one version of it (S3 `DeleteObject`). Deleting a missing one succeeds.
    ///
    /// # Errors
    ///
    /// - [`Error::ObjectLocked`] if a retention or legal hold protects the version.
    /// - Those of [`Preconditions::check`].
    /// - [`Error::Unavailable`] without a quorum.
    pub fn delete<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        delete: &'a DeleteParams,
    ) -> BoxFuture<'a, Result<DeleteOutput, Error>> {
        Box::pin(async move {
            let (loc, set) = self.locate_object(bucket, key).await?;
            if let Some(_permit) = self.try_local_write(&set, loc.slot) {
                let result = set.delete(&loc, delete).await;
                if set.is_final_result(loc.slot, &result) {
                    return result;
                }
            }
            match self
                .dispatch(&set, &loc, KeyOp::Delete(Box::new(delete.clone())))
                .await?
            {
                ForwardedResponse::Deleted(deleted) => Ok(deleted),
                _ => Err(UNEXPECTED_MESSAGE),
            }
        })
    }

    /// Replaces the tags of `version`, or of the current version, and returns its version ID.
    ///
    /// # Errors
    ///
    /// Those of [`Self::find`], or [`Error::Full`].
    pub fn set_tags<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        version: impl Into<VersionChoice>,
        tags: Vec<(String, String)>,
        context: Option<EventContext>,
    ) -> BoxFuture<'a, Result<VersionId, Error>> {
        let update = MetadataUpdate::Tags(tags);
        Box::pin(self.update_metadata(bucket, key, version.into(), update, context))
    }

    /// Replaces the retention of `version`, or of the current version, and returns its version ID.
    ///
    /// # Errors
    ///
    /// [`Error::ObjectLocked`] if that would shorten, remove or change the mode of a retention that
    /// has neither expired nor is bypassed; otherwise as [`Self::set_tags`].
    pub fn set_retention<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        version: impl Into<VersionChoice>,
        change: RetentionChange,
        context: Option<EventContext>,
    ) -> BoxFuture<'a, Result<VersionId, Error>> {
        let update = MetadataUpdate::Retention(change);
        Box::pin(self.update_metadata(bucket, key, version.into(), update, context))
    }

    /// Places or lifts a legal hold on `version`, or on the current version, and returns its
    /// version ID.
    ///
    /// # Errors
    ///
    /// As [`Self::set_tags`].
    pub fn set_legal_hold<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        version: impl Into<VersionChoice>,
        is_on: bool,
        context: Option<EventContext>,
    ) -> BoxFuture<'a, Result<VersionId, Error>> {
        let update = MetadataUpdate::LegalHold(is_on);
        Box::pin(self.update_metadata(bucket, key, version.into(), update, context))
    }

    /// Sets the ACL of a version to `public-read` or `private`, and returns its version ID.
    ///
    /// # Errors
    ///
    /// As [`Self::set_tags`].
    pub fn set_public<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        version: VersionChoice,
        is_public: bool,
    ) -> BoxFuture<'a, Result<VersionId, Error>> {
        let update = MetadataUpdate::PublicRead(is_public);
        Box::pin(self.update_metadata(bucket, key, version, update, None))
    }

    /// Merges the tags and the lock that a version has in another deployment. For each value, the
    /// later change wins, but COMPLIANCE retention is never weakened.
    ///
    /// # Errors
    ///
    /// [`Error::VersionConflict`] if the version has another modification time; otherwise as
    /// [`Self::set_retention`].
    pub fn merge_metadata<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        version: VersionId,
        foreign: ForeignMetadata,
        context: Option<EventContext>,
    ) -> BoxFuture<'a, Result<VersionId, Error>> {
        let update = MetadataUpdate::Foreign(Box::new(foreign));
        Box::pin(self.update_metadata(bucket, key, Some(version).into(), update, context))
    }

    /// Replaces the envelope of a version without rewriting its data.
    ///
    /// # Errors
    ///
    /// [`Error::PreconditionFailed`] if its envelope is not `old`; otherwise as [`Self::set_tags`].
    pub fn rewrap<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        version: VersionId,
        old: &'a Envelope,
        new: &'a Envelope,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.update_metadata(
                bucket,
                key,
                Some(version).into(),
                MetadataUpdate::envelope(old, new),
                None,
            )
            .await
            .map(drop)
        })
    }

    async fn update_metadata(
        &self,
        bucket: BucketId,
        key: &ObjectKey,
        version: VersionChoice,
        update: MetadataUpdate,
        context: Option<EventContext>,
    ) -> Result<VersionId, Error> {
        let VersionChoice { id, revision } = version;
        let (loc, set) = self.locate_object(bucket, key).await?;
        if let Some(_permit) = self.try_local_write(&set, loc.slot) {
            let result = set
                .update_metadata(&loc, id, revision.as_deref(), &update, context.as_ref())
                .await;
            if set.is_final_result(loc.slot, &result) {
                return result;
            }
        }
        match self
            .dispatch(
                &set,
                &loc,
                KeyOp::UpdateMetadata(id, update, context.map(Box::new), revision),
            )
            .await?
        {
            ForwardedResponse::Version(version) => Ok(version),
            _ => Err(UNEXPECTED_MESSAGE),
        }
    }

    /// Returns a page of current objects (S3 `ListObjects`).
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if any set lacks a read quorum.
    pub fn list<'a>(&'a self, request: &'a ListRequest) -> BoxFuture<'a, Result<ListPage, Error>> {
        Box::pin(async move {
            self.list_across_namespaces(|parts| async move {
                list(&parts, &self.key_locator(request.bucket), request).await
            })
            .await
        })
    }

    /// Returns a page of versions and delete markers (S3 `ListObjectVersions`).
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if any set lacks a read quorum.
    pub fn list_versions<'a>(
        &'a self,
        request: &'a VersionsRequest,
    ) -> BoxFuture<'a, Result<VersionsPage, Error>> {
        Box::pin(async move {
            self.list_across_namespaces(|parts| async move {
                list_versions(&parts, &self.key_locator(request.keys.bucket), request).await
            })
            .await
        })
    }

    /// Returns the keys whose locks clients hold or await on this process, with the age of each
    /// lock.
    pub fn locked_keys(&self) -> Vec<(BucketId, ObjectKey, Duration)> {
        let namespaces = self.namespaces.all();
        let locked = namespaces
            .iter()
            .flat_map(|namespace| namespace.leaseholder.client_locks());
        let key = |(record_key, since): (Arc<RecordKey>, Instant)| {
            let (bucket, key, _) = locate_record(self.deployment, &record_key)?;
            Some((bucket, key, since.elapsed()))
        };
        locked.filter_map(key).collect()
    }

    /// Reads the metadata of the record that a listing showed, even if it is undecidable.
    pub fn find_listed<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        header: RecordHeader,
    ) -> BoxFuture<'a, Result<StoredVersion, Error>> {
        Box::pin(async move {
            let (
                KeyLocation {
                    record_key, slot, ..
                },
                set,
            ) = self.locate_object(bucket, key).await?;
            let record = fetch_record(&set, &record_key, slot, &header).await?;
            let metadata = ObjectMetadata::decode(&record.metadata)?;
            Ok(StoredVersion::new(
                &set,
                &KeyRef { record_key, slot },
                header,
                metadata,
            ))
        })
    }
}
