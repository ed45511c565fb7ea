//! [`Expirer`]: finds what lifecycle rules would change, and nominates it to the leaseholders.

use std::fmt;
use std::sync::Arc;

use drive::Window;
use futures_util::future::BoxFuture;
use futures_util::stream;
use futures_util::stream::{StreamExt, TryStreamExt};
use lifecycle::{ActionKind, Clock, DayLength, Rules};
use types::{BucketId, ObjectKey, RecordHeader, SequenceNumber, Slot, VersionId};

use crate::commit::recovery::UNDECIDABLE;
use crate::error::Error;
use crate::expiry::{EvaluatedVersions, Evaluation, has_late_successor};
use crate::list::ListRequest;
use crate::list::versions::list_histories;
use crate::protocol::UNEXPECTED_MESSAGE;
use crate::protocol::messages::{ExpiryWindow, ForwardedResponse, KeyOp};
use crate::protocol::partition::PartitionId;
use crate::protocol::write::Versioning;
use crate::record::location::KeyLocation;
use crate::set::namespace::Partition;
use crate::set::{DriveResponses, ErasureSet};
use crate::store::Store;
use crate::store::multipart::listing::UploadsRequest;

/// The number of versions or uploads after which a page ends.
const PAGE_LEN: usize = 256;
/// How many keys have their metadata read, or are nominated, concurrently.
const CONCURRENCY: usize = 32;

/// The lifecycle operations of a store. Created by [`Store::expirer`].
#[derive(Clone, Copy)]
pub struct Expirer<'a> {
    pub(super) store: &'a Store,
}

/// The parameters of one page of a lifecycle scan.
#[derive(Debug, Clone)]
pub struct ExpiryScan {
    /// The bucket.
    pub bucket: BucketId,
    /// The bucket's versioning.
    pub versioning: Versioning,
    /// The rules to evaluate. They need not be the bucket's.
    pub rules: Rules,
    /// The time of the evaluation.
    pub clock: Clock,
    /// One of [`Expirer::assigned_sets`], or `None` for all sets.
    pub set: Option<PartitionId>,
    /// Where the previous page ended.
    pub position: ScanPosition,
}

/// A position in a lifecycle scan, which visits the versions below each of the rules' prefixes and
/// then the uploads. It is valid only for the same rules. The default is the start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScanPosition {
    /// The number of finished prefixes.
    prefixes_done: usize,
    /// The last visited key, with its last visited upload.
    after: Option<(String, Option<SequenceNumber>)>,
}

impl ScanPosition {
    /// Parses the output of `to_string`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.splitn(3, ':');
        let prefixes_done = fields.next()?.parse().ok()?;
        let after = match (fields.next(), fields.next()) {
            (None, _) => None,
            (Some(upload), key) => {
                let key = ObjectKey::parse(key?).ok()?.as_str().to_owned();
                match VersionId::parse(upload).ok()? {
                    VersionId::Null => Some((key, None)),
                    VersionId::Versioned(id) => Some((key, Some(id))),
                }
            }
        };
        Some(Self {
            prefixes_done,
            after,
        })
    }
}

impl fmt::Display for ScanPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.prefixes_done)?;
        let Some((key, upload)) = &self.after else {
            return Ok(());
        };
        let upload = upload.map_or(VersionId::Null, VersionId::Versioned);
        write!(f, ":{upload}:{key}")
    }
}

/// A page of a lifecycle scan.
#[derive(Debug, Default)]
pub struct ExpiryPage {
    /// The number of versions and uploads that were evaluated.
    pub scanned: u64,
    /// The keys and uploads for which changes are due.
    pub due: Vec<DueKey>,
    /// Where the scan continues, or `None` at its end.
    pub next: Option<ScanPosition>,
}

/// A key or multipart upload for which changes are due.
#[derive(Debug)]
pub struct DueKey {
    /// The object key.
    pub key: ObjectKey,
    /// The upload, if the change is to abort it.
    pub upload: Option<SequenceNumber>,
    /// The changes, oldest version first.
    pub actions: Vec<DueAction>,
    /// The parts of the history to nominate, oldest first, each with its number of changes.
    requests: Vec<(Option<Box<ExpiryWindow>>, usize)>,
}

impl DueKey {
    /// Puts the changes to `versions` before those found so far. Returns `false` if that needs the
    /// whole history.
    async fn evaluate(
        &mut self,
        set: &Arc<ErasureSet>,
        loc: &KeyLocation,
        evaluation: &Evaluation<'_>,
        versions: &EvaluatedVersions,
        window: Option<ExpiryWindow>,
    ) -> Result<bool, Error> {
        let responses = DriveResponses::new(set.len());
        let actions = set.due_actions(loc, self.key.as_str(), versions, &responses, evaluation);
        let Some(actions) = actions.await? else {
            return Ok(false);
        };
        if !actions.is_empty() {
            self.requests
                .insert(0, (window.map(Box::new), actions.len()));
        }
        let actions = actions.into_iter().filter_map(|action| {
            Some(DueAction {
                kind: action.kind,
                header: *versions.headers.get(action.index)?,
                rule: action.rule.id.clone(),
            })
        });
        self.actions.splice(0..0, actions);
        Ok(true)
    }

    /// Evaluates a long history in windows that overlap by one version. Returns its length, or
    /// `None` if it must be evaluated as a whole.
    async fn evaluate_windows(
        &mut self,
        set: &Arc<ErasureSet>,
        loc: &KeyLocation,
        evaluation: &Evaluation<'_>,
    ) -> Result<Option<usize>, Error> {
        let mut newest = Window::whole().newest;
        let head = set.read_ordered_versions(loc, newest, evaluation.head_len());
        let head = head.await?.unwrap_or_default();
        let Some(head_end) = head.last() else {
            return Ok(None);
        };
        let head_range = Window::of_range(&(head_end.created_seq..=newest));
        let mut len = 1;
        while let Some(versions) = set.read_ordered_versions(loc, newest, PAGE_LEN).await? {
            let oldest = versions.last().map_or(newest, |last| last.created_seq);
            let window = ExpiryWindow {
                head: head_range,
                versions: Window::of_range(&(oldest..=newest)),
            };
            let Some(part) = EvaluatedVersions::of_window(&head, window.versions, &versions) else {
                break;
            };
            if !self
                .evaluate(set, loc, evaluation, &part, Some(window))
                .await?
            {
                break;
            }
            len += versions.len().saturating_sub(1);
            if versions.len() < PAGE_LEN {
                return Ok(Some(len));
            }
            newest = oldest;
        }
        Ok(None)
    }

    fn unless_empty(self) -> Option<Self> {
        (!self.actions.is_empty()).then_some(self)
    }
}

/// A change that is due.
#[derive(Debug)]
pub struct DueAction {
    /// The effect.
    pub kind: ActionKind,
    /// The affected version or upload.
    pub header: RecordHeader,
    /// The ID of the rule.
    pub rule: String,
}

impl<'a> Expirer<'a> {
    /// Returns the length of the days in which rules are expressed.
    pub fn day(self) -> DayLength {
        self.store.services.lifecycle.day()
    }

    /// Returns the time for evaluating rules: one that the clocks of most nodes have reached.
    /// Returns `None` if too few nodes are online.
    pub fn clock(self) -> Option<Clock> {
        self.store
            .namespaces
            .snapshot()
            .owner
            .set(Slot::new(0))
            .lifecycle_clock()
    }

    /// Returns the cluster-wide IDs of the partitions that this process must scan.
    ///
    /// Each belongs to the leaseholder of one fixed slot, so it has one scanner, and another
    /// node takes over after a failure.
    pub fn assigned_sets(self) -> Vec<PartitionId> {
        let namespaces = self.store.namespaces_in_use().into_iter();
        namespaces
            .flat_map(|namespace| {
                namespace
                    .partition_ids()
                    .filter(move |id| namespace.leaseholder.holds(scanner_slot(*id)))
            })
            .collect()
    }

    /// Evaluates the next page of a scan. Changes nothing.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if a scanned set lacks a read quorum.
    pub fn scan(self, scan: &'a ExpiryScan) -> BoxFuture<'a, Result<ExpiryPage, Error>> {
        Box::pin(async move {
            let versions = scan.rules.version_prefixes();
            let uploads = scan.rules.upload_prefixes();
            let done = scan.position.prefixes_done;
            let upload_prefix = uploads.get(done.saturating_sub(versions.len()));
            let mut page = match (versions.get(done), upload_prefix) {
                (Some(prefix), _) => self.scan_versions(scan, prefix).await?,
                (None, Some(prefix)) => self.scan_uploads(scan, prefix).await?,
                (None, None) => return Ok(ExpiryPage::default()),
            };
            if page.next.is_none() && done + 1 < versions.len() + uploads.len() {
                page.next = Some(ScanPosition {
                    prefixes_done: done + 1,
                    after: None,
                });
            }
            Ok(page)
        })
    }

    /// Runs `list` on the sets of a scan.
    async fn list_sets<T, F>(
        self,
        scan: &ExpiryScan,
        list: impl Fn(Vec<Partition>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        match scan.set {
            Some(id) => list(vec![self.store.partition(id)?]).await,
            None => self.store.list_across_namespaces(list).await,
        }
    }

    async fn scan_versions(self, scan: &ExpiryScan, prefix: &str) -> Result<ExpiryPage, Error> {
        let request = &ListRequest {
            bucket: scan.bucket,
            prefix: prefix.to_owned(),
            after: scan.position.after.as_ref().map(|(key, _)| key.clone()),
            delimiter: None,
            max_entries: PAGE_LEN,
        };
        let histories = self.list_sets(scan, |sets| async move {
            list_histories(&sets, &self.store.key_locator(scan.bucket), request).await
        });
        let histories = histories.await?;
        let scanned: usize = histories.iter().map(|(_, headers)| headers.len()).sum();
        let last = histories.last().filter(|_| scanned >= PAGE_LEN);
        let next = last.map(|(key, _)| ScanPosition {
            prefixes_done: scan.position.prefixes_done,
            after: Some((key.clone(), None)),
        });
        let due = stream::iter(histories).map(|(key, headers)| self.evaluate(scan, key, headers));
        let due: Vec<_> = due.buffered(CONCURRENCY).try_collect().await?;
        Ok(ExpiryPage {
            scanned: due.iter().map(|(len, _)| *len as u64).sum(),
            due: due.into_iter().filter_map(|(_, due)| due).collect(),
            next,
        })
    }

    /// Returns the number of a key's versions and its due changes. `headers` may be incomplete if
    /// it exceeds a page.
    async fn evaluate(
        self,
        scan: &ExpiryScan,
        key: String,
        mut headers: Vec<RecordHeader>,
    ) -> Result<(usize, Option<DueKey>), Error> {
        let mut evaluation = Evaluation {
            rules: &scan.rules,
            versioning: scan.versioning,
            clock: scan.clock,
        };
        let is_long = headers.len() > PAGE_LEN;
        let (actions, needed_tags) = evaluation.without_tags(&key, &headers);
        if !is_long && actions.is_empty() && needed_tags.is_empty() && !has_late_successor(&headers)
        {
            return Ok((headers.len(), None));
        }
        let key = ObjectKey::parse(&key)?;
        let (loc, set) = self.store.locate_object(scan.bucket, &key).await?;
        if set.is_excluded_from_versioning(&loc) {
            evaluation.versioning = Versioning::Suspended;
        }
        let mut due = DueKey {
            key,
            upload: None,
            actions: Vec::new(),
            requests: Vec::new(),
        };
        if is_long {
            match Box::pin(due.evaluate_windows(&set, &loc, &evaluation)).await {
                Ok(Some(len)) => return Ok((len, due.unless_empty())),
                Ok(None) | Err(UNDECIDABLE) => headers = set.listed_versions(&loc).await?,
                Err(error) => return Err(error),
            }
            due.actions.clear();
            due.requests.clear();
        }
        let versions = EvaluatedVersions::whole(headers);
        due.evaluate(&set, &loc, &evaluation, &versions, None)
            .await?;
        Ok((versions.headers.len(), due.unless_empty()))
    }

    async fn scan_uploads(self, scan: &ExpiryScan, prefix: &str) -> Result<ExpiryPage, Error> {
        let request = &UploadsRequest {
            bucket: scan.bucket,
            prefix: prefix.to_owned(),
            after: scan.position.after.clone(),
            delimiter: None,
            max_entries: PAGE_LEN,
            includes_internal: true,
        };
        let uploads = self.list_sets(scan, |sets| async move {
            self.store.multipart().list_headers(&sets, request).await
        });
        let uploads = uploads.await?;
        let last = uploads.last().filter(|_| uploads.len() == PAGE_LEN);
        let next = last.map(|(upload_loc, _)| ScanPosition {
            prefixes_done: scan.position.prefixes_done,
            after: Some((upload_loc.key.as_str().to_owned(), Some(upload_loc.id))),
        });
        let scanned = uploads.len() as u64;
        let Clock { now, day } = scan.clock;
        let due = uploads.into_iter().filter_map(|(upload_loc, header)| {
            let key = upload_loc.key;
            let deadline = scan
                .rules
                .upload_deadline(key.as_str(), header.modified, day);
            let rule = deadline
                .filter(|deadline| deadline.at <= now)?
                .rule
                .id
                .clone();
            let kind = ActionKind::AbortUpload;
            Some(DueKey {
                key,
                upload: Some(upload_loc.id),
                actions: vec![DueAction { kind, header, rule }],
                requests: vec![(None, 1)],
            })
        });
        let due = due.collect();
        Ok(ExpiryPage { scanned, due, next })
    }

    /// Asks the leaseholders of `due` to apply the bucket's rules, and returns their errors.
    pub fn nominate(self, bucket: BucketId, due: Vec<DueKey>) -> BoxFuture<'a, Vec<Error>> {
        Box::pin(async move {
            let results = stream::iter(due).map(|due| self.nominate_one(bucket, due));
            let results: Vec<_> = results.buffer_unordered(CONCURRENCY).collect().await;
            results.into_iter().filter_map(Result::err).collect()
        })
    }

    async fn nominate_one(self, bucket: BucketId, due: DueKey) -> Result<(), Error> {
        let (loc, set) = match due.upload {
            None => self.store.locate_object(bucket, &due.key).await?,
            Some(id) => {
                let multipart = self.store.multipart();
                let (upload_loc, set) = multipart.locate_upload(bucket, &due.key, id).await?;
                (upload_loc.upload, set)
            }
        };
        for (window, changes) in due.requests {
            // Each request makes at least one change, unless none is due any more.
            for _ in 0..changes {
                let op = KeyOp::Expire(window.clone());
                match self.store.dispatch(&set, &loc, op).await? {
                    ForwardedResponse::Expired(true) => {}
                    ForwardedResponse::Expired(false) => break,
                    _ => return Err(UNEXPECTED_MESSAGE),
                }
            }
        }
        Ok(())
    }
}

/// Returns the slot whose leaseholder scans a set. The stride is near the golden section of the
/// slots, so that consecutive sets get different nodes.
fn scanner_slot(partition: PartitionId) -> Slot {
    let [namespace, index] = [partition.namespace.index(), partition.index.into()];
    let slot = (namespace * 101 + index) * 633 % usize::from(Slot::COUNT);
    Slot::new(slot as u16)
}
