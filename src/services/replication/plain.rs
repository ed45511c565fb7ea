//! Replication to plain S3, which assigns its own version IDs and orders versions by arrival.
//!
//! The versions of a key are therefore sent one at a time, oldest first. Each carries its source ID
//! and time as user metadata, by which a retry recognises it, unless its own metadata leaves no room.

use http::{HeaderMap, HeaderValue};
use maintenance::VersionCursor;
use s3_client::ApiResponse;
use types::VersionId;

use crate::consumer::Source;
use crate::failure::Failure;
use crate::link::Link;

const SOURCE_VERSION: &str = "x-amz-meta-sarsen-source-version-id";
/// In Unix nanoseconds.
const SOURCE_MTIME: &str = "x-amz-meta-sarsen-source-mtime";
const USER_PREFIX: &str = "x-amz-meta-";
/// AWS's limit for the names and values of user metadata together, in bytes.
const USER_METADATA_LEN_MAX: usize = 2048;
const VERSION_ID_LEN_MAX: usize = 1024;
const OUT_OF_ORDER: &str =
    "the target has a newer version of the key, and cannot store an older one";

impl Source<'_> {
    /// Returns the ID under which the target stored the version, according to its receipt.
    fn remote_version(&self) -> Option<&str> {
        let receipt = self.version().receipt(self.target)?;
        Some(receipt.remote_version.as_str()).filter(|id| !id.is_empty())
    }
}

impl Link {
    /// Sends all versions of a key that are newer than the latest delivered one, oldest first. The
    /// queue entries of the others then find their receipts.
    pub(crate) async fn send_in_order(&self, source: Source<'_>) -> Result<(), Failure> {
        let own = source.found.header.version;
        let undelivered = if source.was_delivered() {
            Vec::new()
        } else {
            self.find_undelivered(source).await?
        };
        if !undelivered.contains(&own) {
            return self
                .settle(source, self.send_plain(source, true).await)
                .await;
        }
        let mut outcome = Ok(());
        for id in undelivered.into_iter().rev() {
            let Some(found) = &self.load(source.key, id).await? else {
                continue;
            };
            let next = Source { found, ..source };
            match self.settle(next, self.send_plain(next, false).await).await {
                Err(failure @ Failure::Rejected(_)) if id == own => outcome = Err(failure),
                Ok(()) | Err(Failure::Rejected(_)) => {}
                Err(failure) => return Err(failure),
            }
        }
        outcome
    }

    /// Returns the versions to send, newest first. They include `source` unless a newer version was
    /// delivered.
    async fn find_undelivered(&self, source: Source<'_>) -> Result<Vec<VersionId>, Failure> {
        let key = source.key.as_str();
        let mut undelivered = Vec::new();
        let mut next = Some(VersionCursor::new(self.bucket, key, None).with_page_len(16));
        while let Some(cursor) = next {
            let page = cursor.list(&self.services.store).await?;
            next = page.next;
            for listed in page.items {
                if *listed.key != *key {
                    return Ok(undelivered);
                }
                let id = listed.header.version;
                let Some(found) = &self.load(source.key, id).await? else {
                    continue;
                };
                let other = Source { found, ..source };
                if other.was_delivered() {
                    return Ok(undelivered);
                }
                let is_due = other.version().status_at(source.target).is_some();
                undelivered.extend((is_due || id == source.found.header.version).then_some(id));
            }
        }
        Ok(undelivered)
    }

    /// Sends one version unless the target has it, and returns its ID there.
    async fn send_plain(&self, source: Source<'_>, is_overtaken: bool) -> Result<String, Failure> {
        let header = &source.found.header;
        let key = source.key.as_str();
        let id = header.version.to_string();
        let mtime = header.precise_modified().as_nanos();
        let source_mtime =
            |response: &ApiResponse| response.header(SOURCE_MTIME).parse::<u64>().ok();
        let remote = self.remote_key(key);
        let mut current = remote.head(None).await?;
        // A response to HEAD has no body that would tell the server's 404 from that of a proxy.
        if current.is_none() && source.version().is_marker() {
            self.remote.fetch_bucket().await?;
            current = remote.head(None).await?;
        }
        let is_overtaken = is_overtaken || current.as_ref().and_then(source_mtime) > Some(mtime);
        if source.version().is_marker() {
            if current.is_some() && !is_overtaken {
                remote.delete_object(None, &HeaderMap::new()).await?;
            }
            self.count_success(source.key, &id, 0);
            return Ok("marker".to_owned());
        }
        let is_replica = |response: &ApiResponse| {
            response.header(SOURCE_VERSION) == id && source_mtime(response) == Some(mtime)
        };
        let mut replica = current.filter(is_replica);
        if let (None, Some(remote_version)) = (&replica, source.remote_version()) {
            let is_unmarked_replica = |response: &ApiResponse| {
                response.header(SOURCE_VERSION).is_empty()
                    && response.header("x-amz-version-id") == remote_version
                    && response.header("content-length").parse() == Ok(header.size)
            };
            let found = remote.head(Some(remote_version)).await?;
            replica = found.filter(|found| is_replica(found) || is_unmarked_replica(found));
        }
        if let Some(replica) = replica {
            let remote_version = check_version_id(replica.header("x-amz-version-id"))?;
            let (version, _) = self.export(source).await?;
            remote
                .put_attributes(
                    &remote_version,
                    &version,
                    None,
                    self.services.cluster_state.now(),
                )
                .await?;
            self.count_success(source.key, &id, 0);
            return Ok(remote_version);
        }
        if is_overtaken {
            return Err(Failure::Rejected(OUT_OF_ORDER.to_owned()));
        }
        let (mut version, plaintext) = self.export(source).await?;
        prepare_metadata(&mut version.attributes.headers, &id, mtime);
        // S3 rejects a retention that has ended.
        let lock = &mut version.attributes.lock;
        lock.retention = lock
            .retention
            .filter(|retention| retention.until > self.services.cluster_state.now());
        let read = |range| self.read(&plaintext, range);
        let read_locally = |range| plaintext.open(range);
        let stored = remote.put_plain(&version, &read, &read_locally).await?;
        let remote_version = check_version_id(&stored.version_id.unwrap_or_default())?;
        self.count_success(source.key, &id, header.size);
        Ok(remote_version)
    }
}

/// Encodes user metadata as in RFC 2047, because AWS reads raw bytes as Latin-1. Adds the source's
/// ID and time if they fit.
fn prepare_metadata(headers: &mut HeaderMap, id: &str, mtime: u64) {
    headers.insert(SOURCE_MTIME, mtime.into());
    if let Ok(id) = HeaderValue::from_str(id) {
        headers.insert(SOURCE_VERSION, id);
    }
    let mut len = 0;
    for (name, value) in headers.iter_mut() {
        if !name.as_str().starts_with(USER_PREFIX) {
            continue;
        }
        let text = str::from_utf8(value.as_bytes()).ok();
        let encoded = text.map(s3_types::encode_metadata_value);
        if let Some(encoded) = encoded.and_then(|text| HeaderValue::from_str(&text).ok()) {
            *value = encoded;
        }
        // Some servers count the prefix too.
        len += name.as_str().len() + value.len();
    }
    if len > USER_METADATA_LEN_MAX {
        headers.remove(SOURCE_MTIME);
        headers.remove(SOURCE_VERSION);
    }
}

/// Checks the ID of a replica. A null version is no replica, because the next upload replaces it.
fn check_version_id(id: &str) -> Result<String, Failure> {
    if matches!(id, "" | "null") || id.len() > VERSION_ID_LEN_MAX {
        let reason = "the target did not assign a valid version ID; check its versioning";
        return Err(Failure::Denied(reason.to_owned()));
    }
    Ok(id.to_owned())
}
