//! Copies, compares, updates and removes single versions.

use std::sync::Arc;

use futures_util::{FutureExt, StreamExt, TryStreamExt};
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use s3_client::{ByteStream, ChangeTimes, Error, ForeignVersion, ListedVersion, RemoteKey, now};
use s3_types::{Checksum, ChecksumAlgorithm, Checksummer, ObjectChecksum, composite_checksum};

use super::diff::{NANOS_PER_MILLI, identity};
use crate::context::{Context, OwnData};

/// Larger versions are described with HEAD, because their data is then read in ranges.
const SINGLE_READ_LEN_MAX: u64 = 5 << 30;
/// How far this host's clock may be behind that of the source, in milliseconds.
const CLOCK_SKEW_MAX_MS: u64 = 3_600_000;

/// One key on both deployments.
#[derive(Clone, Copy)]
pub(super) struct KeyPair<'a> {
    context: &'a Context,
    pub(super) source: RemoteKey<'a>,
    pub(super) target: RemoteKey<'a>,
}

/// The result of a copy.
#[derive(PartialEq, Eq)]
pub(super) enum Copied {
    Done,
    /// The data was copied, but it does not match the source's own ETag or checksum.
    WithoutChecksum,
}

impl<'a> KeyPair<'a> {
    pub(super) fn new(context: &'a Context, bucket: &'a str, key: &'a str) -> Self {
        let on = |client| RemoteKey {
            client,
            bucket,
            key,
        };
        Self {
            context,
            source: on(&context.source),
            target: on(&context.target),
        }
    }

    /// Copies a version or delete marker. `rank` orders it within its millisecond.
    pub(super) async fn copy(self, listed: &ListedVersion, rank: u64) -> Result<Copied, Error> {
        let mut identity = identity(listed);
        identity.modified_nanos += rank.min(NANOS_PER_MILLI - 1);
        if listed.is_delete_marker {
            self.target.put_delete_marker(&identity).await?;
            return Ok(Copied::Done);
        }
        let (mut version, body) = if identity.part_count() > 0 || listed.size > SINGLE_READ_LEN_MAX
        {
            let mut version = self.source.describe(Some(&listed.id)).await?;
            version.parts = self.source.describe_parts(&version).await?;
            (version, None)
        } else {
            let (version, body) = self.source.download(&listed.id).await?;
            (version, Some(body))
        };
        // If a `null` version was replaced since the listing, the next pass corrects this time.
        (version.modified_nanos, version.is_replica) = (identity.modified_nanos, false);
        match self.upload(&version, body).await {
            Err(Error::ChecksumMismatch(_)) => {}
            result => return result.map(|()| Copied::Done),
        }
        match self.upload(&version, None).await {
            Err(Error::ChecksumMismatch(_)) => {}
            result => return result.map(|()| Copied::Done),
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
        Ok(Copied::WithoutChecksum)
    }

    /// Writes a version. `body` is its data, if a download is already open.
    async fn upload(self, version: &ForeignVersion, body: Option<ByteStream>) -> Result<(), Error> {
        let body = &Mutex::new(body);
        let read = move |range: std::ops::Range<u64>| {
            let open = body.lock().take().filter(|_| range == (0..version.size));
            let reporter = Arc::clone(&self.context.reporter);
            let read = async move {
                let chunks = match open {
                    Some(chunks) => chunks,
                    None => self.source.download_range(version, range).await?,
                };
                let count = move |len| reporter.count(|it| it.bytes_copied += len);
                Ok(chunks
                    .inspect_ok(move |chunk| count(chunk.len() as u64))
                    .boxed())
            };
            read.boxed()
        };
        self.target.put_version(version, &read).await
    }

    /// Gives the target's `copy` the tags and the lock in `version`.
    pub(super) async fn update(
        self,
        copy: &ListedVersion,
        mut version: ForeignVersion,
    ) -> Result<(), Error> {
        let identity = identity(copy);
        let time = Some(self.change_time(copy));
        version.attributes.lock.legal_hold = version.attributes.lock.legal_hold.or_else(|| {
            let has_status = copy
                .attributes
                .as_ref()
                .is_some_and(|it| it.lock.legal_hold.is_some());
            has_status.then_some(false)
        });
        let version = ForeignVersion {
            attributes: version.attributes,
            changed: ChangeTimes {
                tags: time,
                retention: time,
                legal_hold: time,
            },
            ..identity
        };
        let mut headers = HeaderMap::new();
        headers.insert(
            "x-amz-bypass-governance-retention",
            HeaderValue::from_static("true"),
        );
        self.target.update_metadata(&version, &headers).await
    }

    /// Returns the time, in nanoseconds, that an update of `copy` claims.
    ///
    /// The target keeps the later of two changes. Counting the version's age at a millionth of its
    /// length makes each pass later than the last, but earlier than any client of the target.
    fn change_time(self, copy: &ListedVersion) -> u64 {
        let (modified, now) = (copy.modified.as_millis(), now().as_millis());
        let age = (now + CLOCK_SKEW_MAX_MS).saturating_sub(modified);
        let backdated = modified.saturating_mul(NANOS_PER_MILLI).saturating_add(age);
        match self.context.options.own_data {
            OwnData::Overwrite => backdated.max(now.saturating_mul(NANOS_PER_MILLI)),
            _ => backdated,
        }
    }

    /// Removes a version from the target, unless a client of the target has locked or replaced it.
    pub(super) async fn remove(self, copy: &ListedVersion) -> Result<(), Error> {
        let (version, headers) = (identity(copy), HeaderMap::new());
        match self.target.delete_version(&version, &headers).await {
            // The lock was lifted or bypassed on the source since it was copied.
            Err(error) if error.status() == Some(403) && !copy.is_delete_marker => {
                let mut unlocked = self.target.describe(Some(&copy.id)).await?;
                unlocked.attributes.lock.retention = None;
                unlocked.attributes.lock.legal_hold = Some(false);
                self.update(copy, unlocked).await?;
                self.target.delete_version(&version, &headers).await
            }
            result => result,
        }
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
    let attempt = || async move { checksum(key.download(id).await?.1).await };
    key.client.retry(attempt).await
}

async fn checksum(mut chunks: ByteStream) -> Result<Checksum, Error> {
    let mut hasher = Checksummer::new(ChecksumAlgorithm::Sha256);
    while let Some(chunk) = chunks.try_next().await.map_err(Error::Source)? {
        hasher.update(&chunk);
    }
    Ok(hasher.finish())
}
