//! Copies, compares, updates and removes single versions.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use s3_client::{
    ByteStream, ChangeTimes, Error, ForeignVersion, ListedVersion, NULL_VERSION, RemoteKey,
    ServerKind, VersionAttributes, VersionEncryption, now,
};
use s3_types::{
    Checksum, ChecksumAlgorithm, Checksummer, ObjectChecksum, TagSet, TagTarget, composite_checksum,
};
use support::Backoff;
use tokio::sync::OnceCell;
use tokio::time::sleep;
use types::Etag;

use super::diff::{
    Delta, NANOS_PER_MILLI, changeable_differences, diff, fixed_differences, identity, is_weaker,
    obstacle,
};
use crate::report::{FindingKind, Reporter};

/// The delays before a version is sent again to the deployment that has deleted it.
const RESTORE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(16));
const RESTORE_RETRIES_MAX: u32 = 7;
/// How far this host's clock may be behind that of the source, in milliseconds.
const CLOCK_SKEW_MAX_MS: u64 = 3_600_000;

/// How versions are written to a target.
pub(crate) struct Copier {
    pub(super) reporter: Arc<Reporter>,
    pub(crate) target_kind: ServerKind,
    /// Whether versions become replicas. Those get no default retention on MinIO.
    pub(super) writes_replicas: bool,
    /// Whether updates replace the tags and locks that the target's own clients have set.
    pub(crate) overrides_changes: bool,
    /// Whether tags and ETags that the target rejects are left out.
    pub(crate) accepts_differences: bool,
    /// See [`Options::copies_mismatched_data`](crate::Options::copies_mismatched_data).
    pub(crate) copies_mismatched_data: bool,
    supports_encryption: OnceCell<bool>,
}

impl Copier {
    pub(crate) fn new(reporter: Arc<Reporter>, target_kind: ServerKind) -> Self {
        let is_minio = target_kind == ServerKind::Minio;
        Self {
            reporter,
            target_kind,
            writes_replicas: is_minio,
            overrides_changes: is_minio,
            accepts_differences: false,
            copies_mismatched_data: true,
            supports_encryption: OnceCell::new(),
        }
    }

    /// Compares the versions of a key, apart from what a copy is not expected to have.
    pub(super) fn diff(
        &self,
        source: &[ListedVersion],
        target: &[ListedVersion],
        confirms_all: bool,
    ) -> Vec<Delta> {
        let mut source = Cow::Borrowed(source);
        if self.accepts_differences || self.target_kind == ServerKind::Minio {
            for version in source.to_mut() {
                self.drop_rejected_etag(&mut version.etag);
                version
                    .attributes
                    .iter_mut()
                    .for_each(|attributes| self.relax(attributes));
            }
        }
        diff(&source, target, confirms_all)
    }

    pub(super) fn obstacle(&self, version: &ListedVersion) -> Option<String> {
        obstacle(version).or_else(|| {
            self.target_kind
                .key_obstacle(&version.key)
                .map(str::to_owned)
        })
    }

    /// Removes the attributes that a copy may lack. Sarsen encrypts every object by default.
    fn relax(&self, attributes: &mut VersionAttributes) {
        self.drop_rejected_tags(attributes);
        attributes.encryption.take_if(|encryption| {
            *encryption == VersionEncryption::S3 && self.target_kind == ServerKind::Minio
        });
    }

    fn drop_rejected_tags(&self, attributes: &mut VersionAttributes) {
        attributes.tags.retain(|name, value| {
            !self.accepts_differences
                || TagSet::new(vec![(name.clone(), value.clone())], TagTarget::Object).is_ok()
        });
    }

    fn drop_rejected_etag(&self, etag: &mut String) {
        if self.accepts_differences && Etag::parse(etag).is_none() {
            etag.clear();
        }
    }

    fn compare(&self, mut source: VersionAttributes, target: VersionAttributes) -> AttributePair {
        self.relax(&mut source);
        AttributePair {
            fixed: fixed_differences(&source, &target).join(" and "),
            changeable: changeable_differences(&source, &target).join(" and "),
            source,
            target,
        }
    }
}

/// The attributes of a version on both deployments, and the names of those that differ.
pub(super) struct AttributePair {
    pub(super) source: VersionAttributes,
    pub(super) target: VersionAttributes,
    pub(super) fixed: String,
    pub(super) changeable: String,
}

impl AttributePair {
    pub(super) fn protects_copy_more(&self) -> bool {
        is_weaker(self.source.lock, self.target.lock)
    }
}

/// One key on both deployments.
#[derive(Clone, Copy)]
pub(crate) struct KeyPair<'a> {
    pub(crate) copier: &'a Copier,
    pub(crate) source: RemoteKey<'a>,
    pub(crate) target: RemoteKey<'a>,
}

impl KeyPair<'_> {
    /// Copies a version or delete marker, in place of the target's `stale` one with the same ID.
    /// `rank` orders it within its millisecond.
    pub(super) async fn replace(
        self,
        stale: Option<&ListedVersion>,
        listed: &ListedVersion,
        rank: u64,
    ) -> Result<(), Error> {
        // A later `null` version replaces an earlier one by itself, but on MinIO only with other data.
        let is_replaced = |stale: &ListedVersion| {
            stale.id == NULL_VERSION
                && stale.modified < listed.modified
                && (self.copier.target_kind == ServerKind::Sarsen
                    || !listed.is_delete_marker && stale.etag != listed.etag)
        };
        if let Some(stale) = stale.filter(|stale| !is_replaced(stale)) {
            self.remove(stale).await?;
        }
        let mut retries = 0;
        while let Err(error) = self.copy(listed, rank).await {
            if error.code() != "OperationAborted" || retries == RESTORE_RETRIES_MAX {
                return Err(error);
            }
            sleep(RESTORE_BACKOFF.delay_after(retries)).await;
            retries += 1;
        }
        self.copier
            .reporter
            .count(|progress| progress.versions_copied += 1);
        Ok(())
    }

    fn warn(self, id: &str, message: impl std::fmt::Display) {
        self.copier.reporter.report_version(
            FindingKind::Warning,
            self.source.bucket,
            self.source.key,
            Some(id),
            message,
        );
    }

    fn identity(self, listed: &ListedVersion) -> ForeignVersion {
        ForeignVersion {
            is_replica: self.copier.writes_replicas,
            ..identity(listed)
        }
    }

    async fn copy(self, listed: &ListedVersion, rank: u64) -> Result<(), Error> {
        let mut identity = self.identity(listed);
        identity.modified_nanos += rank.min(NANOS_PER_MILLI - 1);
        if listed.is_delete_marker {
            return self
                .target
                .put_delete_marker(&identity, self.copier.target_kind)
                .await;
        }
        let (mut version, body) = if identity.part_count() > 0 {
            let mut version = self.source.describe(Some(&listed.id)).await?;
            version.parts = self.source.describe_parts(&version).await?;
            (version, None)
        } else {
            let (version, body) = self.source.download(&listed.id).await?;
            (version, Some(body))
        };
        // If a `null` version was replaced since the listing, the next pass corrects this time.
        version.modified_nanos = identity.modified_nanos;
        version.is_replica = identity.is_replica;
        match self.upload(&version, body).await {
            Err(Error::ChecksumMismatch(_)) => {}
            result => return result,
        }
        match self.upload(&version, None).await {
            Err(Error::ChecksumMismatch(_)) if self.copier.copies_mismatched_data => {}
            result => return result,
        }
        // Some ETags only look like an MD5. The target then verifies the checksums of another read.
        let mut offset = 0;
        for index in 0..version.parts.len() {
            let range = offset..offset + version.parts[index].size;
            offset = range.end;
            version.parts[index].checksum =
                Some(checksum(self.source.download_range(&version, range).await?).await?);
        }
        let parts = Vec::from_iter(version.parts.iter().filter_map(|part| part.checksum));
        version.checksum = match composite_checksum(&parts) {
            None => Some(ObjectChecksum::full_object(
                digest(self.source, &version.id).await?,
            )),
            composite => composite,
        };
        version.etag_is_md5 = false;
        self.upload(&version, None).await?;
        self.warn(
            &version.id,
            "its data does not match its ETag or checksum on the source. It was copied as it is",
        );
        Ok(())
    }

    /// Writes a version. `body` is its data, if a download is already open.
    async fn upload(self, version: &ForeignVersion, body: Option<ByteStream>) -> Result<(), Error> {
        let body = &Mutex::new(body);
        let read = move |range: std::ops::Range<u64>| {
            let open = body.lock().take().filter(|_| range == (0..version.size));
            let reporter = Arc::clone(&self.copier.reporter);
            let read = async move {
                let chunks = match open {
                    Some(chunks) => chunks,
                    None => self.source.download_range(version, range).await?,
                };
                let count = move |len| reporter.count(|progress| progress.bytes_copied += len);
                Ok(chunks
                    .inspect_ok(move |chunk| count(chunk.len() as u64))
                    .boxed())
            };
            read.boxed()
        };
        let copier = self.copier;
        let mut copy = version.clone();
        copier.drop_rejected_etag(&mut copy.etag);
        copier.drop_rejected_tags(&mut copy.attributes);
        if copier.target_kind == ServerKind::Minio {
            // Every upload to Sarsen gets this checksum, which older releases of MinIO reject.
            copy.checksum
                .take_if(|stored| stored.checksum.algorithm() == ChecksumAlgorithm::DEFAULT);
            if copy.attributes.encryption == Some(VersionEncryption::S3)
                && !self.target_encrypts().await?
            {
                copy.attributes.encryption = None;
            }
        }
        self.target.put_version(&copy, &read).await?;
        let mut omitted = Vec::from_iter(copy.omitted.iter().map(String::as_str));
        if copy.loses_checksum() {
            // Sarsen computes the default checksum of every upload.
            let stored = self.target.describe(Some(&copy.id)).await;
            let has_checksum = stored.is_ok_and(|stored| stored.checksum == copy.checksum);
            omitted.extend((!has_checksum).then_some("its checksum"));
        }
        omitted.extend((copy.etag != version.etag).then_some("its ETag"));
        omitted.extend((copy.attributes.tags != version.attributes.tags).then_some("some tags"));
        if !omitted.is_empty() {
            self.warn(
                &copy.id,
                format_args!("was copied without {}", omitted.join(" and ")),
            );
        }
        Ok(())
    }

    async fn target_encrypts(self) -> Result<bool, Error> {
        let RemoteKey { client, bucket, .. } = self.target;
        let probe = async || {
            let is_supported = client.probe_encryption(bucket).await?;
            if !is_supported {
                self.copier.reporter.report(
                    FindingKind::Warning,
                    client.name(),
                    "has no key server, so it stores SSE-S3 objects unencrypted",
                );
            }
            Ok(is_supported)
        };
        self.copier
            .supports_encryption
            .get_or_try_init(probe)
            .await
            .copied()
    }

    pub(super) async fn compare_attributes(self, id: &str) -> Result<AttributePair, Error> {
        let (source, target) = tokio::try_join!(
            self.source.describe(Some(id)),
            self.target.describe(Some(id))
        )?;
        Ok(self.copier.compare(source.attributes, target.attributes))
    }

    /// Gives the target's `copy`, which has the `stored` attributes, the tags and the lock of
    /// `attributes`.
    pub(super) async fn update(
        self,
        copy: &ListedVersion,
        stored: &VersionAttributes,
        mut attributes: VersionAttributes,
    ) -> Result<(), Error> {
        let time = Some(self.change_time(copy));
        let lock = &mut attributes.lock;
        lock.legal_hold = lock.legal_hold.or(stored.lock.legal_hold.map(|_| false));
        let version = ForeignVersion {
            attributes,
            changed: ChangeTimes {
                tags: time,
                retention: time,
                legal_hold: time,
            },
            ..self.identity(copy)
        };
        self.target
            .update_attributes(&version, self.copier.target_kind, now())
            .await
    }

    /// Returns the time, in nanoseconds, that an update of `copy` claims.
    ///
    /// The target keeps the later of two changes. Counting the version's age at a millionth of its
    /// length makes each pass later than the last, but earlier than any client of the target.
    fn change_time(self, copy: &ListedVersion) -> u64 {
        let modified = copy.modified.as_millis();
        let now = now().as_millis();
        let age = (now + CLOCK_SKEW_MAX_MS).saturating_sub(modified);
        let backdated = modified.saturating_mul(NANOS_PER_MILLI).saturating_add(age);
        if self.copier.overrides_changes {
            backdated.max(now.saturating_mul(NANOS_PER_MILLI))
        } else {
            backdated
        }
    }

    /// Removes a version from the target, unless it is locked or replaced.
    pub(super) async fn delete(self, copy: &ListedVersion) -> Result<(), Error> {
        self.target
            .delete_version(
                &ForeignVersion {
                    is_replica: self.copier.writes_replicas
                        && self.copier.target_kind == ServerKind::Sarsen,
                    ..identity(copy)
                },
                false,
            )
            .await
    }

    /// Like [`Self::delete`], but lifts a lock that was copied. The source has lifted or bypassed it.
    pub(crate) async fn remove(self, copy: &ListedVersion) -> Result<(), Error> {
        match self.delete(copy).await {
            Err(error) if error.is_object_locked() => {
                let stored = self.target.describe(Some(&copy.id)).await?.attributes;
                let unlocked = VersionAttributes {
                    lock: Default::default(),
                    ..stored.clone()
                };
                self.update(copy, &stored, unlocked).await?;
                self.delete(copy).await
            }
            result => result,
        }
    }

    /// Returns whether the target has a version that it did not list.
    pub(super) async fn is_hidden_on_target(self, version: &ListedVersion) -> Result<bool, Error> {
        if self.copier.target_kind != ServerKind::Minio || !version.key.contains('/') {
            return Ok(false);
        }
        let is_stored = match self.target.describe(Some(&version.id)).await {
            Ok(stored) => stored.etag == version.etag,
            Err(error) if error.is_retryable() => return Err(error),
            Err(error) => version.is_delete_marker && error.status() == Some(405),
        };
        if is_stored {
            self.warn(
                &version.id,
                "is stored below another object, so MinIO does not list it",
            );
        }
        Ok(is_stored)
    }

    /// Returns whether the target returns the data and the attributes that the source has now.
    pub(super) async fn is_exact_copy(self, version: &ListedVersion) -> Result<bool, Error> {
        let (source, target) = tokio::try_join!(
            read_back(self.source, &version.id),
            read_back(self.target, &version.id)
        )?;
        let found = self
            .copier
            .compare(source.0.attributes, target.0.attributes);
        Ok(source.1 == target.1
            && found.changeable.is_empty()
            && (found.fixed.is_empty() || self.copier.accepts_differences))
    }

    /// Returns whether the source has a version that it did not list.
    pub(super) async fn source_has(self, id: &str) -> Result<bool, Error> {
        match self.source.describe(Some(id)).await {
            // The status of a delete marker.
            Err(error) if error.status() == Some(405) => Ok(true),
            // MinIO rejects some keys that are valid on Sarsen.
            Err(error) if matches!(error.status(), Some(400 | 404)) => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Returns whether both deployments return the same data for a version.
    pub(super) async fn has_equal_data(self, id: &str) -> Result<bool, Error> {
        let (source, target) = tokio::try_join!(digest(self.source, id), digest(self.target, id))?;
        Ok(source == target)
    }
}

/// Returns the SHA-256 of a version's data.
async fn digest(key: RemoteKey<'_>, id: &str) -> Result<Checksum, Error> {
    Ok(read_back(key, id).await?.1)
}

/// Returns the description of a version, and the SHA-256 of its data.
async fn read_back(key: RemoteKey<'_>, id: &str) -> Result<(ForeignVersion, Checksum), Error> {
    let attempt = || async move {
        let (version, data) = key.download(id).await?;
        Ok((version, checksum(data).await?))
    };
    key.client.retry(attempt).await
}

async fn checksum(mut chunks: ByteStream) -> Result<Checksum, Error> {
    let mut hasher = Checksummer::new(ChecksumAlgorithm::Sha256);
    while let Some(chunk) = chunks.try_next().await.map_err(Error::Source)? {
        hasher.update(&chunk);
    }
    Ok(hasher.finish())
}
