//! Reads the live versions of a key, in whole or one window at a time (decision 0097).

use std::ops::RangeInclusive;
use std::sync::Arc;

use drive::{InlineFrames, RecordsRequest, VersionSelector, Window};
use quorum::VersionsDecision;
use types::{RecordHeader, SequenceNumber, VersionId};

use crate::commit::recovery::{UNDECIDABLE, WaitFor, recover_key, recover_key_presuming};
use crate::error::Error;
use crate::object::get::live_versions;
use crate::protocol::UNEXPECTED_MESSAGE;
use crate::protocol::messages::{ForwardedResponse, KeyOp};
use crate::record::location::KeyLocation;
use crate::set::{DriveResponses, ErasureSet};

/// The part of a history that one page of a listing can show.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Excerpt {
    /// The version after which the page starts, or `None` for the start of the history.
    pub(crate) after: Option<VersionId>,
    /// The number of versions needed after it.
    pub(crate) len: usize,
}

impl ErasureSet {
    /// Returns the live versions of a key, newest first.
    pub(crate) async fn read_history(
        self: &Arc<Self>,
        loc: &KeyLocation,
    ) -> Result<Vec<RecordHeader>, Error> {
        Ok(self.read_window(loc, Window::whole()).await?.0)
    }

    /// Returns the live versions at the start of a window, and the rest of the window.
    ///
    /// Reads from a read quorum (commit rule 7, reads), and falls back to the leaseholder if the
    /// responses are inconclusive. A null or foreign version may be superseded outside the window.
    pub(crate) async fn read_window(
        self: &Arc<Self>,
        loc: &KeyLocation,
        window: Window,
    ) -> Result<(Vec<RecordHeader>, Option<Window>), Error> {
        let decide = |responses: &DriveResponses| {
            let votes = &responses.votes;
            let end = votes.common_end(window.max_records);
            let range = end.unwrap_or(window.oldest)..=window.newest;
            let found = match quorum::decide_versions(&votes.within(&range)) {
                VersionsDecision::Return(found) => Some(found),
                VersionsDecision::Forward if votes.pending().is_empty() => None,
                VersionsDecision::Forward | VersionsDecision::Wait => return None,
            };
            Some((found, range))
        };
        let selector = VersionSelector::Headers(window);
        let (found, range) = self.query_headers(loc, selector, decide).await?;
        let versions = match found {
            Some(found) => live_versions(found),
            None => self.read_history_via_leaseholder(loc, &range).await?,
        };
        Ok((versions, window.below(*range.start())))
    }

    async fn query_headers<T>(
        &self,
        loc: &KeyLocation,
        selector: VersionSelector,
        decide: impl FnMut(&DriveResponses) -> Option<T>,
    ) -> Result<T, Error> {
        let request = RecordsRequest {
            raise_fence: None,
            slot: loc.slot,
            record_key: Arc::clone(&loc.record_key),
            selector,
            frames: InlineFrames::Small,
        };
        let drive_indices: Vec<usize> = (0..self.len()).collect();
        let initial = self.standard.read_quorum();
        let query = self.query_drives(&request, &drive_indices, initial, decide);
        Ok(query.await?.0)
    }

    async fn read_history_via_leaseholder(
        self: &Arc<Self>,
        loc: &KeyLocation,
        range: &RangeInclusive<SequenceNumber>,
    ) -> Result<Vec<RecordHeader>, Error> {
        if self.leaseholder.holds(loc.slot) {
            let result = self.read_history_fenced(loc, range).await;
            if self.is_final_result(loc.slot, &result) {
                return result;
            }
        }
        let op = KeyOp::ReadHistory(Window::of_range(range));
        match self.dispatch(loc, op).await? {
            ForwardedResponse::History(headers) => Ok(headers),
            _ => Err(UNEXPECTED_MESSAGE),
        }
    }

    /// Returns the live versions whose `created_seq` is in `range`, from a fenced read. This
    /// process must be the leaseholder.
    pub(crate) async fn read_history_fenced(
        self: &Arc<Self>,
        loc: &KeyLocation,
        range: &RangeInclusive<SequenceNumber>,
    ) -> Result<Vec<RecordHeader>, Error> {
        let (key, slot) = (&loc.record_key, loc.slot);
        let guard = self.leaseholder.lock(key).await?;
        let window = Window::of_range(range);
        if window != Window::whole() && window.newest == Window::whole().newest {
            // Complete an interrupted PUT, for which a window would need the whole history.
            let latest = VersionSelector::Latest;
            recover_key_presuming(self, &guard, key, slot, latest, WaitFor::Quorum).await?;
        }
        let selector = VersionSelector::Headers(window);
        let recovered = recover_key(self, &guard, key, slot, selector).await?;
        if !recovered.history.presumed.is_empty() {
            return Err(UNDECIDABLE);
        }
        Ok(live_versions(recovered.history.versions))
    }

    /// Returns the marker version and at least `excerpt.len` older ones, as far as they exist. If
    /// the marker version is deleted, the result starts with the current version.
    ///
    /// Returns `None` if their order depends on the whole history, because of foreign versions.
    pub(crate) async fn read_excerpt(
        self: &Arc<Self>,
        loc: &KeyLocation,
        excerpt: Excerpt,
    ) -> Result<Option<Vec<RecordHeader>>, Error> {
        let marker = match excerpt.after {
            None => None,
            Some(VersionId::Null) => self.find_null(loc).await?.map(|null| null.created_seq),
            Some(VersionId::Versioned(id)) if self.leaseholder.may_have_issued(id) => Some(id),
            Some(VersionId::Versioned(_)) => return Ok(None),
        };
        let top = Window::whole().newest;
        let Some(marker) = marker else {
            return self.read_local_versions(loc, top, excerpt.len).await;
        };
        // Neither the marker nor a null version that is replaced meanwhile counts.
        let len = excerpt.len.saturating_add(2);
        // A late version can follow the marker although it was created after it.
        if self.has_late_version(loc).await? {
            return Ok(None);
        }
        let Some(mut versions) = self.read_local_versions(loc, marker, len).await? else {
            return Ok(None);
        };
        if versions.first().map(|header| header.version) == excerpt.after {
            return Ok(Some(versions));
        }
        if self.has_foreign_id(loc, marker).await? {
            return Ok(None);
        }
        let Some(newest) = self.read_local_versions(loc, top, 1).await? else {
            return Ok(None);
        };
        if let Some(current) = newest.first().filter(|header| header.created_seq > marker) {
            // The null version may have been replaced between the reads.
            versions.retain(|header| header.version != current.version);
            versions.insert(0, *current);
        }
        Ok(Some(versions))
    }

    /// Returns at least `len` live versions from `newest` on, as far as they exist, or `None` if it
    /// meets a foreign one.
    pub(crate) async fn read_local_versions(
        self: &Arc<Self>,
        loc: &KeyLocation,
        newest: SequenceNumber,
        len: usize,
    ) -> Result<Option<Vec<RecordHeader>>, Error> {
        let max_records = len.saturating_add(1);
        let mut rest = Some(Window {
            newest,
            ..Window::first(max_records)
        });
        let mut versions = Vec::new();
        while let Some(window) = rest.filter(|_| versions.len() < len) {
            let (found, next) = self.read_window(loc, window).await?;
            for header in found {
                if header.foreign.is_some() {
                    return Ok(None);
                }
                let is_superseded = header.version == VersionId::Null && {
                    let null = self.find_null(loc).await?;
                    null.is_none_or(|null| null.created_seq != header.created_seq)
                };
                versions.extend((!is_superseded).then_some(header));
            }
            // Many deleted versions may follow.
            let max_records = max_records.max(self.services.history_window_len);
            rest = next.map(|next| Window {
                max_records,
                ..next
            });
        }
        Ok(Some(versions))
    }

    async fn find_null(self: &Arc<Self>, loc: &KeyLocation) -> Result<Option<RecordHeader>, Error> {
        let found = self.read_version(loc, VersionSelector::Null, InlineFrames::Small);
        Ok(Box::pin(found).await?.map(|(header, _)| header))
    }

    /// Returns whether a live foreign version has an ID that looks like a native one.
    async fn has_foreign_id(
        self: &Arc<Self>,
        loc: &KeyLocation,
        id: SequenceNumber,
    ) -> Result<bool, Error> {
        let found = self.read_version(loc, VersionSelector::Id(id), InlineFrames::Small);
        let found = Box::pin(found).await?;
        Ok(found.is_some_and(|(header, _)| !header.has_native_id()))
    }

    /// Returns `false` if a read quorum has no late record, so that none is committed.
    async fn has_late_version(&self, loc: &KeyLocation) -> Result<bool, Error> {
        let decide = |responses: &DriveResponses| {
            let votes = &responses.votes;
            (votes.voters().len() >= votes.read_quorum()).then(|| votes.headers().next().is_some())
        };
        self.query_headers(loc, VersionSelector::FirstLate, decide)
            .await
    }
}
