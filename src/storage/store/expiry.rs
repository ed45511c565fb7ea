//! Applies lifecycle rules to one key or multipart upload (decision 0055).
//!
//! A scanner only nominates the key. The leaseholder reads its history under the key's lock,
//! evaluates its own copy of the rules, and deletes as for a client.
//!
//! Of a long history, both evaluate only the newest versions and one [`ExpiryWindow`] at a time.
//! The omitted versions could only make more changes due, except for a rule that removes all
//! versions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use drive::{InlineFrames, KeySpace, VersionSelector, Window};
use lifecycle::{Action, ActionKind, Clock, Rules, Version};
use types::{BucketId, ObjectKey, RecordHeader, RecordKind};

use crate::error::Error;
use crate::multipart::SetUploads;
use crate::object::get::live_versions;
use crate::protocol::messages::ExpiryWindow;
use crate::protocol::preconditions::Preconditions;
use crate::protocol::queue::{ChangeOrigin, EventContext, TargetId};
use crate::protocol::write::{DeleteParams, Versioning};
use crate::record::location::{KeyLocation, UploadLocation};
use crate::record::metadata::ObjectMetadata;
use crate::record::receipt::Receipt;
use crate::set::key_locks::KeyGuard;
use crate::set::leaseholder::Lease;
use crate::set::lifecycle_source::LifecycleChange;
use crate::set::{DriveResponses, ErasureSet};

/// How many changes one request makes to a key, so that it ends well within a forwarding timeout.
const ACTIONS_PER_REQUEST_MAX: usize = 100;

/// How many days a foreign delete marker stays after its arrival, because the versions that it hides
/// may follow it.
const FOREIGN_MARKER_DAYS: u32 = 7;

/// The inputs of an evaluation that are the same for all keys of a bucket.
pub(crate) struct Evaluation<'a> {
    pub(crate) rules: &'a Rules,
    pub(crate) versioning: Versioning,
    pub(crate) clock: Clock,
}

/// The live versions that an evaluation is based on.
pub(crate) struct EvaluatedVersions {
    /// The versions, newest first.
    pub(crate) headers: Vec<RecordHeader>,
    /// The indices of those that may be changed, or `None` if `headers` is the whole history.
    changeable: Option<Range<usize>>,
}

impl EvaluatedVersions {
    /// Wraps a whole history.
    pub(crate) fn whole(headers: Vec<RecordHeader>) -> Self {
        Self {
            headers,
            changeable: None,
        }
    }

    /// Combines the newest versions with those of `window`.
    ///
    /// Returns `None` if the whole history is needed: late versions are not in index order, and
    /// a single version in `head` may or may not be the only one.
    pub(crate) fn of_window(
        head: &[RecordHeader],
        window: Window,
        versions: &[RecordHeader],
    ) -> Option<Self> {
        if head.len() < 2 || head.iter().chain(versions).any(RecordHeader::is_late) {
            return None;
        }
        let newer = head
            .iter()
            .filter(|header| header.created_seq > window.newest);
        let older = head
            .iter()
            .filter(|header| header.created_seq < window.oldest);
        let start = newer.clone().count();
        let has_successor = window.newest != Window::whole().newest;
        Some(Self {
            headers: newer.chain(versions).chain(older).copied().collect(),
            changeable: Some(start + usize::from(has_successor)..start + versions.len()),
        })
    }
}

/// The leaseholder's read of the versions to evaluate.
struct FencedVersions {
    lease: Lease,
    versions: EvaluatedVersions,
    responses: DriveResponses,
}

impl<'a> Evaluation<'a> {
    /// Returns how many of the newest versions an evaluation of older ones needs.
    pub(crate) fn head_len(&self) -> usize {
        let kept = self.rules.iter().filter_map(|rule| rule.noncurrent?.keep);
        (kept.max().unwrap_or(0) as usize).saturating_add(2)
    }

    /// Returns the changes that are due if no version has tags, and the indices of the versions
    /// whose tags could add more.
    pub(crate) fn without_tags(
        &self,
        key: &str,
        headers: &[RecordHeader],
    ) -> (Vec<Action<'a>>, BTreeSet<usize>) {
        let mut needed = BTreeSet::new();
        let actions = self.due_actions(key, headers, |index| {
            needed.insert(index);
            &[]
        });
        (actions, needed)
    }

    fn due_actions<'t>(
        &self,
        key: &str,
        headers: &[RecordHeader],
        tags_of: impl FnMut(usize) -> &'t [lifecycle::Tag],
    ) -> Vec<Action<'a>> {
        let versions: Vec<Version> = headers.iter().map(Version::from).collect();
        let versioning = match self.versioning {
            Versioning::Off => lifecycle::Versioning::Off,
            Versioning::Suspended => lifecycle::Versioning::Suspended,
            Versioning::Enabled => lifecycle::Versioning::Enabled,
        };
        self.rules
            .due_actions(key, &versions, versioning, self.clock, tags_of)
    }
}

/// Returns whether the current version is a local delete marker that hides an object which arrived
/// after it. If a lifecycle rule added the marker, it was meant for that object's predecessor.
pub(crate) fn has_late_successor(headers: &[RecordHeader]) -> bool {
    matches!(headers, [marker, hidden, ..]
        if marker.kind == RecordKind::DeleteMarker
            && marker.foreign.is_none()
            && hidden.kind == RecordKind::Object
            && hidden.created_seq > marker.created_seq)
}

/// Drops the removal of the current version if a protected older one would take its place.
fn without_exposure<'a>(mut actions: Vec<Action<'a>>, headers: &[RecordHeader]) -> Vec<Action<'a>> {
    if actions.len() < headers.len() {
        actions.retain(|action| !action.ends_history);
    }
    actions
}

impl ErasureSet {
    /// Returns the changes that are due for a key. Returns `None` if a rule may remove all
    /// versions, which only the whole history can show.
    ///
    /// Reads only the metadata that decides the result, from `responses` if they have it.
    pub(crate) async fn due_actions<'a>(
        self: &Arc<Self>,
        loc: &KeyLocation,
        key: &str,
        versions: &EvaluatedVersions,
        responses: &DriveResponses,
        evaluation: &Evaluation<'a>,
    ) -> Result<Option<Vec<Action<'a>>>, Error> {
        let headers = &versions.headers;
        let (mut actions, needed) = evaluation.without_tags(key, headers);
        let load = |index: usize| self.load_metadata(loc, headers.get(index), responses);
        if has_late_successor(headers)
            && load(0)
                .await?
                .is_some_and(|metadata| metadata.receipts.contains(&Receipt::EXPIRY))
        {
            let kind = ActionKind::RemoveDeleteMarker;
            let rule = evaluation.rules.iter().next();
            return Ok(Some(Vec::from_iter(
                rule.map(|rule| Action::new(kind, 0, rule)),
            )));
        }
        if !needed.is_empty() {
            let mut tags = BTreeMap::new();
            for index in needed {
                tags.extend(load(index).await?.map(|metadata| (index, metadata.tags)));
            }
            let tags_of = |index| tags.get(&index).map_or(&[][..], Vec::as_slice);
            actions = evaluation.due_actions(key, headers, tags_of);
        }
        if let Some(changeable) = &versions.changeable {
            if actions.iter().any(|action| action.ends_history) {
                return Ok(None);
            }
            actions.retain(|action| changeable.contains(&action.index));
        }
        let removes_marker = |action: &Action<'_>| action.kind == ActionKind::RemoveDeleteMarker;
        if actions.iter().any(removes_marker) && headers[0].foreign.is_some() {
            let is_settled = |metadata: ObjectMetadata| {
                let clock = evaluation.clock;
                let settles = |now| Clock { now, ..clock }.after_days(FOREIGN_MARKER_DAYS).now;
                metadata.arrived.is_none_or(|at| settles(at) <= clock.now)
            };
            if !load(0).await?.is_some_and(is_settled) {
                actions.retain(|action| !removes_marker(action));
            }
        }
        if let Some(source) = self.replicating_source(loc) {
            let bucket = loc.record_key.bucket();
            let mut allowed = Vec::new();
            for action in actions {
                let header = headers.get(action.index).ok_or(Error::Damaged)?;
                let is_queued = |target| self.may_have_entries(loc, target);
                let is_replicated =
                    |metadata| !source.is_unreplicated(bucket, key, header, &metadata, &is_queued);
                if action.kind == ActionKind::AddDeleteMarker
                    || load(action.index).await?.is_some_and(is_replicated)
                {
                    allowed.push(action);
                }
            }
            actions = allowed;
        }
        if self.lock_config(loc).is_none() {
            return Ok(Some(without_exposure(actions, headers)));
        }
        // Deletion enforces the lock. Checking it here keeps protected versions out of dry runs,
        // and avoids nominating them in every scan.
        let is_unprotected = |ObjectMetadata { lock, .. }| {
            let is_retained = lock
                .retention
                .is_some_and(|retention| retention.until > evaluation.clock.now);
            !is_retained && lock.legal_hold != Some(true)
        };
        let mut allowed = Vec::new();
        for action in actions {
            let is_object = |header: &RecordHeader| header.kind == RecordKind::Object;
            let removes_object = action.kind != ActionKind::AddDeleteMarker
                && headers.get(action.index).is_some_and(is_object);
            if !removes_object || load(action.index).await?.is_some_and(is_unprotected) {
                allowed.push(action);
            }
        }
        Ok(Some(without_exposure(allowed, headers)))
    }

    /// Returns whether this process is the key's leaseholder, and cannot rule out queue entries or
    /// dead letters.
    fn may_have_entries(&self, loc: &KeyLocation, target: TargetId) -> bool {
        self.leaseholder.holds(loc.slot) && self.queue.may_have_entries(self, loc, target)
    }

    /// Returns a version's metadata, or `None` if it is corrupt or has just been replaced. Such a
    /// version is left alone, and must not keep the others from expiring.
    async fn load_metadata(
        self: &Arc<Self>,
        loc: &KeyLocation,
        header: Option<&RecordHeader>,
        responses: &DriveResponses,
    ) -> Result<Option<ObjectMetadata>, Error> {
        let header = header.ok_or(Error::Damaged)?;
        let record = self.load_record(loc, header, responses).await;
        match record.and_then(|record| Ok(ObjectMetadata::decode(&record.metadata)?)) {
            Err(Error::Damaged) => Ok(None),
            metadata => metadata.map(Some),
        }
    }

    /// Returns the time for evaluating rules, unless too few nodes report theirs.
    pub(crate) fn lifecycle_clock(&self) -> Option<Clock> {
        let day = self.services.lifecycle.day();
        self.majority_time().map(|now| Clock { now, day })
    }

    fn rules_and_clock(&self, bucket: BucketId) -> Option<(Rules, Clock)> {
        let rules = self.services.lifecycle.rules(bucket);
        rules.zip(self.lifecycle_clock())
    }

    /// Makes the changes that are due for an object or upload. Returns whether it stopped before
    /// the last one.
    pub(crate) async fn expire(
        self: &Arc<Self>,
        loc: &KeyLocation,
        key: &ObjectKey,
        window: Option<&ExpiryWindow>,
    ) -> Result<bool, Error> {
        if loc.record_key.space() == KeySpace::Objects {
            return Box::pin(self.expire_versions(loc, key.as_str(), window)).await;
        }
        let upload_loc = UploadLocation::from_record_key(self.deployment, &loc.record_key);
        Box::pin(self.expire_upload(&upload_loc.ok_or(Error::Damaged)?)).await?;
        Ok(false)
    }

    /// Reads the selected live versions, none of which may be presumed.
    async fn read_fenced(
        self: &Arc<Self>,
        guard: &KeyGuard,
        loc: &KeyLocation,
        selector: VersionSelector,
    ) -> Result<FencedVersions, Error> {
        let recovered = self.recover_live_versions(guard, loc, selector).await?;
        Ok(FencedVersions {
            lease: recovered.lease,
            versions: EvaluatedVersions::whole(live_versions(recovered.history.versions)),
            responses: recovered.responses,
        })
    }

    /// Reads the versions of a window and its head. Returns `None` if the whole history is needed.
    async fn read_expiry_window(
        self: &Arc<Self>,
        guard: &KeyGuard,
        loc: &KeyLocation,
        window: &ExpiryWindow,
    ) -> Result<Option<FencedVersions>, Error> {
        let head = Window::of_range(&(window.head.oldest..=Window::whole().newest));
        let range = Window::of_range(&window.versions.range());
        let head = self
            .read_fenced(guard, loc, VersionSelector::Headers(head))
            .await?;
        let read = self
            .read_fenced(guard, loc, VersionSelector::Window(range))
            .await?;
        let (newest, versions) = (&head.versions.headers, &read.versions.headers);
        let versions = EvaluatedVersions::of_window(newest, range, versions);
        let versions = versions.filter(|_| head.lease == read.lease);
        Ok(versions.map(|versions| FencedVersions { versions, ..read }))
    }

    async fn expire_versions(
        self: &Arc<Self>,
        loc: &KeyLocation,
        key: &str,
        mut window: Option<&ExpiryWindow>,
    ) -> Result<bool, Error> {
        let guard = self.leaseholder.lock(&loc.record_key).await?;
        // The second iteration reads the whole history, which is always conclusive.
        loop {
            let read = match window.take() {
                Some(window) => self.read_expiry_window(&guard, loc, window).await?,
                None => Some(self.read_fenced(&guard, loc, VersionSelector::All).await?),
            };
            let Some(read) = read else { continue };
            let Some((rules, clock)) = self.rules_and_clock(loc.record_key.bucket()) else {
                return Ok(false);
            };
            let evaluation = Evaluation {
                rules: &rules,
                versioning: self.effective_versioning(loc, read.lease, Versioning::Off)?,
                clock,
            };
            let due = self.due_actions(loc, key, &read.versions, &read.responses, &evaluation);
            if let Some(actions) = due.await? {
                let apply = self.apply_actions(&guard, loc, key, &read, &evaluation, actions);
                return apply.await;
            }
        }
    }

    /// Makes the changes in order. Returns whether it stopped before the last one.
    async fn apply_actions(
        self: &Arc<Self>,
        guard: &KeyGuard,
        loc: &KeyLocation,
        key: &str,
        read: &FencedVersions,
        evaluation: &Evaluation<'_>,
        actions: Vec<Action<'_>>,
    ) -> Result<bool, Error> {
        let (lease, headers, clock) = (read.lease, &read.versions.headers, evaluation.clock);
        let mut has_locked_version = false;
        for (done, action) in actions.into_iter().enumerate() {
            if action.ends_history && has_locked_version {
                break;
            }
            if done == ACTIONS_PER_REQUEST_MAX || done > 0 && guard.has_waiting_client() {
                return Ok(true);
            }
            let header = headers.get(action.index).ok_or(Error::Damaged)?;
            let delete = DeleteParams {
                versioning: evaluation.versioning,
                version: match action.kind {
                    ActionKind::DeleteObject | ActionKind::AddDeleteMarker
                        if !action.ends_history =>
                    {
                        None
                    }
                    _ => Some(header.version),
                },
                preconditions: Preconditions::Unconditional,
                now: clock.now,
                bypass_governance: false,
                context: Some(EventContext {
                    origin: ChangeOrigin::Lifecycle,
                    time: Some(clock.now),
                    ..EventContext::default()
                }),
            };
            match self
                .delete_locked(loc, guard.clone(), Some(lease), &delete)
                .await
            {
                Ok(_) => {}
                Err(Error::ObjectLocked) => {
                    has_locked_version = true;
                    continue;
                }
                Err(error) => return Err(error),
            }
            let change = LifecycleChange {
                key,
                version: Some(header.version),
                kind: action.kind,
                rule: &action.rule.id,
            };
            self.record_lifecycle_change(loc, change);
        }
        Ok(false)
    }

    /// Aborts an upload if that is due. The result depends only on its key and its creation time,
    /// which never change.
    async fn expire_upload(self: &Arc<Self>, upload_loc: &UploadLocation) -> Result<(), Error> {
        let loc = &upload_loc.upload;
        let found = self
            .read_version(loc, VersionSelector::Latest, InlineFrames::Small)
            .await?;
        let context = self.rules_and_clock(loc.record_key.bucket());
        let Some(((header, _), (rules, clock))) = found.zip(context) else {
            return Ok(());
        };
        let deadline = rules.upload_deadline(upload_loc.key.as_str(), header.modified, clock.day);
        let Some(deadline) = deadline.filter(|deadline| deadline.at <= clock.now) else {
            return Ok(());
        };
        let change = LifecycleChange {
            key: upload_loc.key.as_str(),
            version: None,
            kind: ActionKind::AbortUpload,
            rule: &deadline.rule.id,
        };
        match SetUploads::new(self).abort(upload_loc, clock.now).await {
            Ok(()) => self.record_lifecycle_change(loc, change),
            Err(Error::NoSuchUpload) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Counts, logs and audits a change.
    fn record_lifecycle_change(&self, loc: &KeyLocation, change: LifecycleChange<'_>) {
        self.counters.count_lifecycle_action(change.kind);
        tracing::debug!(
            object = self.object_name(&loc.record_key),
            version = change.version.map(tracing::field::display),
            action = change.kind.as_str(),
            rule = change.rule,
            "applied lifecycle rule"
        );
        self.services
            .lifecycle
            .record_change(loc.record_key.bucket(), change);
    }

    /// Returns whether a lifecycle rule determines when an upload is aborted.
    pub(crate) fn has_abort_rule(
        &self,
        upload_loc: &UploadLocation,
        header: &RecordHeader,
    ) -> bool {
        let source = &self.services.lifecycle;
        let rules = source.rules(upload_loc.upload.record_key.bucket());
        let key = upload_loc.key.as_str();
        rules.is_some_and(|rules| {
            rules
                .upload_deadline(key, header.modified, source.day())
                .is_some()
        })
    }
}
