//! Decides what each difference of a key means in each phase: count it, fix it or report it.

use std::fmt::Display;

use s3_client::{Error, ListedVersion, NULL_VERSION, VersionEncryption};
use types::ObjectLock;

use super::diff::{Delta, changeable_differences, fixed_differences, obstacle};
use super::transfer::{Copied, KeyPair};
use super::{Bucket, HIDDEN_KEYS_MAX, OWN_VERSIONS_NAMED_MAX};
use crate::context::{Mode, OwnData};
use crate::report::{Finding, FindingKind, Phase};

/// A key, and a version ID if a finding is about one version.
type Subject<'a> = (&'a str, Option<&'a str>);

fn subject(version: &ListedVersion) -> Subject<'_> {
    (&version.key, Some(&version.id))
}

/// Returns whether `lock` protects a version less than `other` does.
fn is_weaker(lock: ObjectLock, other: ObjectLock) -> bool {
    (other.legal_hold == Some(true) && lock.legal_hold != Some(true))
        || other
            .retention
            .is_some_and(|other| !lock.retention.is_some_and(|it| it.extends(other)))
}

impl Bucket {
    /// Handles the differences of one key, in order.
    pub(super) async fn resolve_key(
        &self,
        phase: Phase,
        key: &str,
        deltas: Vec<Delta>,
    ) -> Result<(), Error> {
        let pair = KeyPair::new(&self.context, &self.name, key);
        for delta in &deltas {
            let (version, result) = match delta {
                Delta::Missing {
                    version,
                    rank,
                    stale,
                } => {
                    let resolve =
                        self.resolve_missing(phase, pair, (version, *rank), stale.as_ref());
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
        if error.is_retryable() {
            self.context.check_reachable().await?;
        }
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
        (version, rank): (&ListedVersion, u64),
        stale: Option<&ListedVersion>,
    ) -> Result<(), Error> {
        if let Some(obstacle) = obstacle(version) {
            self.report_obstacle(
                phase,
                subject(version),
                format_args!("does not carry over: {obstacle}"),
            );
            return Ok(());
        }
        if stale.is_some_and(|stale| self.keeps(phase, stale)) {
            if phase == Phase::Scan && self.context.options.own_data == OwnData::Keep {
                let message = "is not copied, because the target has its own version with this ID";
                self.report(FindingKind::Warning, subject(version), message);
            }
            return Ok(());
        }
        let reporter = &self.context.reporter;
        match phase {
            Phase::Scan => {
                let mut tally = self.tally.lock();
                tally.writes += 1;
                let encryption = version
                    .attributes
                    .as_ref()
                    .and_then(|it| it.encryption.as_ref());
                if let Some(VersionEncryption::Kms(key)) = encryption {
                    tally.master_keys.insert(key.clone());
                }
                reporter.count(|it| {
                    it.versions_total += 1;
                    it.bytes_total += version.size;
                });
            }
            Phase::Copy => {
                // A later `null` version replaces an earlier one by itself.
                let is_replaced =
                    |it: &&ListedVersion| it.id == NULL_VERSION && it.modified < version.modified;
                if let Some(stale) = stale.filter(|stale| !is_replaced(stale)) {
                    pair.remove(stale).await?;
                }
                if pair.copy(version, rank).await? == Copied::WithoutChecksum {
                    let message = "its data does not match its ETag or checksum on the source. It \
                                   was copied as it is";
                    self.report(FindingKind::Warning, subject(version), message);
                }
                reporter.count(|it| it.versions_copied += 1);
            }
            Phase::Verify => {
                self.tally.lock().is_incomplete = true;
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
        let (id, options) = (Some(&*copy.id), &self.context.options);
        let (source, target) =
            tokio::try_join!(pair.source.describe(id), pair.target.describe(id))?;
        let fixed = fixed_differences(&source.attributes, &target.attributes).join(" and ");
        if !fixed.is_empty() {
            let message =
                format!("differs in {fixed}. Remove it from the target, and migrate again");
            self.report_obstacle(phase, subject(copy), message);
        }
        let changed = changeable_differences(&source.attributes, &target.attributes).join(" and ");
        let count = || self.context.reporter.count(|it| it.versions_updated += 1);
        match phase {
            _ if changed.is_empty() => {}
            Phase::Scan => {
                self.tally.lock().writes += 1;
                (options.mode == Mode::Check).then(count);
            }
            Phase::Copy if !copy.is_imported && options.own_data != OwnData::Overwrite => {}
            Phase::Copy => {
                let copy = ListedVersion {
                    attributes: Some(target.attributes),
                    ..copy.clone()
                };
                pair.update(&copy, source).await?;
                count();
            }
            Phase::Verify => {
                let message = format!(
                    "differs in {changed}. A change on the target is only undone by --overwrite"
                );
                let kind = match is_weaker(target.attributes.lock, source.attributes.lock) {
                    true => FindingKind::Difference,
                    false => self.kind_of_conflict(),
                };
                self.report(kind, subject(copy), message);
            }
        }
        if phase == Phase::Verify
            && options.verifies_bytes
            && !pair.has_equal_data(&copy.id).await?
        {
            let message = "has other data on the target. Remove it there, and migrate again";
            self.report(FindingKind::Difference, subject(copy), message);
        }
        Ok(())
    }

    async fn resolve_extra(
        &self,
        phase: Phase,
        pair: KeyPair<'_>,
        copy: &ListedVersion,
    ) -> Result<(), Error> {
        if self.keeps(phase, copy) {
            return Ok(());
        }
        // A listing alone does not prove that the source has deleted a version.
        if pair.source_has(&copy.id).await? {
            let is_noted = {
                let keys = &mut self.tally.lock().hidden_keys;
                keys.len() < HIDDEN_KEYS_MAX
                    && (keys.insert(copy.key.clone()) || keys.contains(&copy.key))
            };
            // Only a key below another object can be hidden.
            if !is_noted || !copy.key.contains('/') {
                let message =
                    "is omitted from the listing of the source, which may lack other keys too";
                self.report_obstacle(phase, subject(copy), message);
            }
            return Ok(());
        }
        match phase {
            Phase::Scan => self.tally.lock().removals += 1,
            Phase::Copy if self.take_removal() => {
                pair.remove(copy).await?;
                self.context.reporter.count(|it| it.versions_removed += 1);
            }
            Phase::Copy => {}
            Phase::Verify => {
                self.report(
                    self.kind_of_conflict(),
                    subject(copy),
                    "exists only on the target",
                );
            }
        }
        Ok(())
    }

    fn take_removal(&self) -> bool {
        let mut tally = self.tally.lock();
        let left = tally.removal_budget.checked_sub(1);
        tally.removal_budget = left.unwrap_or(0);
        left.is_some()
    }

    /// Returns whether a version that only the target has is its own and must stay, and accounts
    /// for it.
    fn keeps(&self, phase: Phase, version: &ListedVersion) -> bool {
        let own_data = self.context.options.own_data;
        if own_data == OwnData::Overwrite || (version.is_imported && self.is_owned) {
            return false;
        }
        if version.is_delete_marker && self.has_lifecycle {
            if phase == Phase::Scan {
                let message = "is a delete marker that only the target has, probably from a \
                               lifecycle rule. It is kept";
                self.report(FindingKind::Warning, subject(version), message);
            }
            return true;
        }
        let is_named = phase == Phase::Verify || {
            let mut tally = self.tally.lock();
            tally.own_versions += u64::from(phase == Phase::Scan);
            phase == Phase::Scan && tally.own_versions <= OWN_VERSIONS_NAMED_MAX
        };
        if is_named && own_data == OwnData::Refuse {
            let message = "was written to the target by another client";
            self.report(FindingKind::Difference, subject(version), message);
        }
        true
    }

    /// Returns how a difference counts that the target's own clients may have caused.
    fn kind_of_conflict(&self) -> FindingKind {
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

    fn report(&self, kind: FindingKind, (key, id): Subject<'_>, message: impl Display) {
        self.context.reporter.report_finding(&Finding {
            kind,
            subject: format!("{}/{key}", self.name),
            version_id: id.map(str::to_owned),
            message: message.to_string(),
        });
    }
}
