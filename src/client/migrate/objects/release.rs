//! Deletes keys from the source once their copies have been read back (`--move`).

use std::time::Duration;

use http::HeaderMap;
use s3_client::{Error, ListedVersion, NULL_VERSION, ServerKind, now};
use tokio::time::{Instant, sleep};

use super::Bucket;
use super::diff::{Delta, identity};
use super::transfer::KeyPair;
use crate::context::Context;
use crate::report::{FindingKind, Phase};
use crate::site::SiteInfo;

/// The space that a version takes besides its data, in bytes. A generous estimate.
const VERSION_OVERHEAD: u64 = 64 << 10;
/// The largest batch, in bytes. The target's health is checked between batches.
const BATCH_LEN_MAX: u64 = 8 << 30;
/// How long to wait for the source to release space. MinIO does so every 5 minutes by default.
const SPACE_WAIT_MAX: Duration = Duration::from_secs(900);
const SPACE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the space that the versions of a key take in a batch.
pub(super) fn batch_share(versions: &[ListedVersion]) -> u64 {
    versions
        .iter()
        .map(|version| version.size + VERSION_OVERHEAD)
        .sum()
}

impl Context {
    /// Waits until the target is healthy and has room, and returns the size of the next batch.
    pub(super) async fn next_batch_len(&self) -> Result<u64, Error> {
        let started = Instant::now();
        let name = self.target.name();
        loop {
            let info = SiteInfo::fetch(&self.target).await?;
            if info.is_degraded() || info.id() != self.target_id {
                return Err(Error::Config(format!(
                    "`{name}` has offline or healing drives, so it must not get the only copy. Repair \
                     it, and repeat the command"
                )));
            }
            if info.room() > 0 {
                return Ok(info.room().min(BATCH_LEN_MAX));
            }
            self.wait_for_space(started).await?;
        }
    }

    /// Pauses, or fails if the wait that began at `started` has lasted too long.
    pub(super) async fn wait_for_space(&self, started: Instant) -> Result<(), Error> {
        if started.elapsed() > SPACE_WAIT_MAX {
            let name = self.target.name();
            return Err(Error::Config(format!(
                "the drives of `{name}` are full. Free some space, and repeat the command"
            )));
        }
        self.reporter
            .count(|progress| progress.waiting_for_space += 1);
        // Each retry of an upload sends its data again.
        sleep(SPACE_POLL_INTERVAL.max(started.elapsed() / 10)).await;
        self.reporter
            .count(|progress| progress.waiting_for_space -= 1);
        Ok(())
    }
}

impl Bucket {
    /// Returns whether the listing shows a retention or legal hold that prevents a key's deletion.
    pub(super) fn is_locked(&self, versions: &[ListedVersion]) -> bool {
        let mut locks = versions
            .iter()
            .filter_map(|version| version.attributes.as_ref())
            .map(|attributes| attributes.lock);
        !self.context.options.source_is_stopped
            && locks.any(|lock| {
                lock.legal_hold == Some(true)
                    || lock
                        .retention
                        .is_some_and(|retention| retention.until > now())
            })
    }

    /// Deletes the listed `versions` of a key from the source, if the target has all of them. The
    /// verification reports a key that stays.
    pub(super) async fn release_key(
        &self,
        key: &str,
        versions: &[ListedVersion],
    ) -> Result<(), Error> {
        let pair = self.context.pair(&self.name, key);
        let release = async {
            if versions.is_empty()
                || self.is_locked(versions)
                || !self.has_exact_copy(pair, versions).await?
            {
                return Ok(());
            }
            // Oldest first, so that an interruption never makes an old version the current one.
            for version in versions.iter().rev() {
                if !self.release_version(pair, version).await? {
                    break;
                }
                self.context.reporter.count(|progress| {
                    progress.versions_freed += 1;
                    progress.bytes_freed += version.size;
                });
            }
            Ok(())
        };
        match release.await {
            Err(error) => self.handle_error(Phase::Copy, (key, None), error).await,
            Ok(()) => Ok(()),
        }
    }

    async fn has_exact_copy(
        &self,
        pair: KeyPair<'_>,
        versions: &[ListedVersion],
    ) -> Result<bool, Error> {
        let copies = self.list_key(&self.context.target, pair.target.key).await?;
        for delta in self.context.copier.diff(versions, &copies, true) {
            match delta {
                Delta::Extra(_) => {}
                Delta::Unconfirmed(version, _) if pair.is_exact_copy(&version).await? => {}
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Returns `false` if a client has replaced the version.
    async fn release_version(
        &self,
        pair: KeyPair<'_>,
        version: &ListedVersion,
    ) -> Result<bool, Error> {
        if self.context.source_kind == ServerKind::Sarsen {
            return pair
                .source
                .delete_version(&identity(version), false)
                .await
                .map(|()| true);
        }
        // MinIO has no conditional deletion. The suspended bucket accepts only empty objects, and
        // uploads that had begun before.
        if version.id == NULL_VERSION
            && let Some(current) = pair.source.head(Some(NULL_VERSION)).await?
            && (current.header("etag").trim_matches('"') != version.etag
                || current.last_modified().map(|time| time.as_secs())
                    != Some(version.modified.as_secs()))
        {
            return Ok(false);
        }
        pair.source
            .delete_object(Some(&version.id), &HeaderMap::new())
            .await
            .map(|_| true)
    }

    /// Reports a key that is still on the source after its move.
    pub(super) fn report_leftover(&self, key: &str, versions: &[ListedVersion]) {
        if !versions.is_empty() && !self.is_locked(versions) {
            let message = "is still on the source, because no exact copy was confirmed. --verify-bytes \
                           also compares the data";
            self.report(FindingKind::Difference, (key, None), message);
        }
    }
}
