//! Decides what each difference of a key means in each phase: count it, fix it or report it.

use std::fmt::Display;

use s3_client::{Error, ListedVersion, NULL_VERSION, VersionEncryption};
use tokio::time::Instant;

use super::Bucket;
use super::diff::{Delta, is_weaker};
use super::transfer::KeyPair;
use crate::context::{Mode, OwnData};
use crate::history::fingerprint;
use crate::report::{FindingKind, Phase};

/// A key, and a version ID if a finding is about one version.
type Subject<'a> = (&'a str, Option<&'a str>);

pub(super) fn subject(version: &ListedVersion) -> Subject<'_> {
    (&version.key, Some(&version.id))
}

impl Bucket {
    /// Handles the differences of one key, in order.
    pub(super) async fn resolve_key(
        &self,
        phase: Phase,
        key: &str,
        deltas: Vec<Delta>,
    ) -> Result<(), Error> {
        let pair = self.context.pair(&self.name, key);
        for delta in &deltas {
            let (version, result) = match delta {
                Delta::Missing {
                    version,
                    rank,
                    stale,
                } => {
                    let resolve = self.resolve_missing(phase, pair, version, *rank, stale.as_ref());
                    (version, resolve.await)
                }
                Delta::Unconfirmed(version, copy) => {
                    (version, self.resolve_unconfirmed(phase, pair, copy).await)
                }
                Delta::Extra(copy) => (copy, self.resolve_extra(phase, pair, copy).await),
                Delta::Shadowed => {
                    if self.context.options.own_data == OwnData::Refuse {
                        let message = "is hidden by a delete marker that only the target has. Remove \
                                       that marker";
                        self.report_obstacle(phase, (key, None), message);
                    }
                    continue;
                }
                Delta::Misordered => {
                    let message = "its versions are in another order on the target. Remove them \
                                   there, and migrate again";
                    self.report_obstacle(phase, (key, None), message);
                    self.note_uncopied(phase, key, None);
                    continue;
                }
            };
            if let Err(error) = result {
                self.handle_error(phase, subject(version), error).await?;
            }
        }
        Ok(())
    }

    /// Reports the failure of an operation. Fails if a deployment has stopped responding.
    pub(super) async fn handle_error(
        &self,
        phase: Phase,
        subject: Subject<'_>,
        error: Error,
    ) -> Result<(), Error> {
        if matches!(error, Error::Config(_)) && self.context.options.moves {
            return Err(error);
        }
        if error.is_retryable() {
            self.context.check_reachable().await?;
        }
        self.note_uncopied(phase, subject.0, subject.1);
        let prefix = format!("{}/", self.context.source.name());
        let is_outdated = matches!(&error, Error::Api(error)
            if matches!(error.status, 404 | 412) && error.resource.starts_with(&prefix));
        match phase {
            // A client of the source has deleted or replaced the version since it was listed.
            Phase::Copy if is_outdated && self.context.options.mode == Mode::Presync => {}
            Phase::Copy => self.report(FindingKind::Failure, subject, error),
            _ => self.report_obstacle(phase, subject, format_args!("cannot be compared: {error}")),
        }
        Ok(())
    }

    async fn resolve_missing(
        &self,
        phase: Phase,
        pair: KeyPair<'_>,
        version: &ListedVersion,
        rank: u64,
        stale: Option<&ListedVersion>,
    ) -> Result<(), Error> {
        if let Some(obstacle) = self.context.copier.obstacle(version) {
            self.report_obstacle(
                phase,
                subject(version),
                format_args!("does not carry over: {obstacle}"),
            );
            self.note_uncopied(phase, &version.key, Some(&version.id));
            return Ok(());
        }
        // MinIO stores a key below another object, but does not list it.
        if stale.is_none() && phase == Phase::Verify && pair.is_hidden_on_target(version).await? {
            return Ok(());
        }
        if stale.is_some_and(|stale| self.keeps(phase, stale)) {
            if phase == Phase::Scan && self.context.options.own_data == OwnData::Keep {
                let message = "is not copied, because the target has its own version with this ID";
                self.report(FindingKind::Warning, subject(version), message);
            }
            return Ok(());
        }
        if stale.is_some() && self.history.follows_move(version) {
            let message = "was written to the source after the move, and would replace the only copy \
                           of the moved object. Delete one of the two";
            self.report_obstacle(phase, subject(version), message);
            self.note_uncopied(phase, &version.key, Some(&version.id));
            return Ok(());
        }
        if self.was_deleted_on_target(version, stale) {
            if phase == Phase::Scan {
                let message = "was deleted from the target after the final pass, and is not copied \
                               again. `replicate restore` copies it";
                self.report(self.kind_of_conflict(), subject(version), message);
            }
            return Ok(());
        }
        // The source has gone back to an earlier null version, so it has lost the one that was copied.
        if let Some(lost) = stale.filter(|stale| {
            stale.id == NULL_VERSION
                && stale.modified > version.modified
                && stale.etag != version.etag
        }) && phase != Phase::Verify
            && !self.remove_outdated(phase, pair, lost).await?
        {
            return Ok(());
        }
        self.copy_missing(phase, pair, version, rank, stale).await
    }

    fn was_deleted_on_target(
        &self,
        version: &ListedVersion,
        stale: Option<&ListedVersion>,
    ) -> bool {
        let hidden = (
            version.modified.as_secs(),
            fingerprint(&version.key, Some(&version.id)),
        );
        let is_hidden = self.tally.lock().hidden_versions.contains(&hidden);
        stale.is_none()
            && self.history.was_copied(version, is_hidden)
            && self.context.options.own_data != OwnData::Overwrite
    }

    async fn copy_missing(
        &self,
        phase: Phase,
        pair: KeyPair<'_>,
        version: &ListedVersion,
        rank: u64,
        stale: Option<&ListedVersion>,
    ) -> Result<(), Error> {
        let reporter = &self.context.reporter;
        match phase {
            Phase::Scan => {
                let mut tally = self.tally.lock();
                tally.writes += 1;
                let encryption = version
                    .attributes
                    .as_ref()
                    .and_then(|attributes| attributes.encryption.as_ref());
                if let Some(VersionEncryption::Kms(key)) = encryption {
                    tally.master_keys.insert(key.clone());
                }
                reporter.count(|progress| {
                    progress.versions_total += 1;
                    progress.bytes_total += version.size;
                });
            }
            Phase::Copy => {
                let mut full_since = None;
                while let Err(error) = pair.replace(stale, version, rank).await {
                    if !self.context.options.moves || error.status() != Some(507) {
                        return Err(error);
                    }
                    self.context
                        .wait_for_space(*full_since.get_or_insert_with(Instant::now))
                        .await?;
                }
            }
            Phase::Verify => {
                self.tally.lock().is_incomplete = true;
                self.note_uncopied(phase, &version.key, Some(&version.id));
                let message = match stale {
                    Some(_) => "has another time, size or ETag on the target",
                    None => "is missing on the target",
                };
                self.report(FindingKind::Difference, subject(version), message);
            }
        }
        Ok(())
    }

    async fn resolve_unconfirmed(
        &self,
        phase: Phase,
        pair: KeyPair<'_>,
        copy: &ListedVersion,
    ) -> Result<(), Error> {
        let found = pair.compare_attributes(&copy.id).await?;
        let options = &self.context.options;
        let fixed = &found.fixed;
        let changed = &found.changeable;
        if !fixed.is_empty() && !options.accepts_differences {
            let message = format!("differs in {fixed}. To accept that, add --accept-differences");
            self.report_obstacle(phase, subject(copy), message);
        }
        let overrides = options.own_data == OwnData::Overwrite;
        let count = || {
            self.context
                .reporter
                .count(|progress| progress.versions_updated += 1)
        };
        match phase {
            _ if changed.is_empty() => {}
            Phase::Scan => {
                self.tally.lock().writes += 1;
                (options.mode == Mode::Check).then(count);
            }
            Phase::Copy if !self.history.is_shared(copy) && !overrides => {}
            Phase::Copy => {
                pair.update(copy, &found.target, found.source).await?;
                count();
            }
            Phase::Verify => {
                let message = format!(
                    "differs in {changed}. A change on the target is only undone by --overwrite"
                );
                let kind = if is_weaker(found.target.lock, found.source.lock) {
                    FindingKind::Difference
                } else {
                    self.kind_of_conflict()
                };
                self.report(kind, subject(copy), message);
            }
        }
        if phase == Phase::Verify
            && options.verifies_bytes
            && !pair.has_equal_data(&copy.id).await?
        {
            let message = "has other data on the target. Remove it there, and migrate again";
            self.report_obstacle(phase, subject(copy), message);
            self.note_uncopied(phase, &copy.key, Some(&copy.id));
        }
        Ok(())
    }

    /// Returns how a difference counts that the target's own clients may have caused.
    pub(super) fn kind_of_conflict(&self) -> FindingKind {
        match self.context.options.own_data {
            OwnData::Keep => FindingKind::Warning,
            _ => FindingKind::Difference,
        }
    }

    /// Reports a difference that copying does not remove, in the last comparison of the pass.
    pub(super) fn report_obstacle(
        &self,
        phase: Phase,
        subject: Subject<'_>,
        message: impl Display,
    ) {
        self.tally.lock().has_obstacles = true;
        let last = match self.context.options.mode {
            Mode::Complete => Phase::Verify,
            Mode::Check | Mode::Presync => Phase::Scan,
        };
        if phase == last {
            self.report(FindingKind::Difference, subject, message);
        }
    }

    pub(super) fn report(&self, kind: FindingKind, subject: Subject<'_>, message: impl Display) {
        let (key, id) = subject;
        self.context
            .reporter
            .report_version(kind, &self.name, key, id, message);
    }
}
