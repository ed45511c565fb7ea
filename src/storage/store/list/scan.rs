//! Merges ordered index scans from a read quorum of a set, key by key.

use std::collections::BTreeMap;
use std::sync::Arc;

use drive::{RecordKey, Scan, ScanPage, ScanRecord, Status};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorum::{ListDecision, ProtocolRule, is_rule_disabled};
use tokio::time::timeout;

use crate::error::{Cause, Error};
use crate::list::ListView;
use crate::set::ErasureSet;

/// One drive's scan.
pub(crate) struct Cursor {
    pub(crate) drive_index: usize,
    pub(crate) page: ScanPage,
    /// The index of the next record in the page.
    pub(crate) offset: usize,
}

impl Cursor {
    /// Returns the current record key.
    pub(crate) fn record_key(&self) -> Option<&[u8]> {
        self.key_of(self.page.records.get(self.offset)?)
    }

    fn key_of(&self, record: &ScanRecord) -> Option<&[u8]> {
        let from = usize::try_from(record.record_key.start).ok()?;
        self.page
            .key_bytes
            .get(from..usize::try_from(record.record_key.end).ok()?)
    }

    /// Inserts the drive's previous page before the current one. Neither has been consumed.
    fn prepend(&mut self, previous: ScanPage) -> Result<(), Error> {
        let shift = u32::try_from(previous.key_bytes.len()).map_err(|_| Error::Damaged)?;
        for record in &mut self.page.records {
            record.record_key = record.record_key.start + shift..record.record_key.end + shift;
        }
        self.page.key_bytes.splice(0..0, previous.key_bytes);
        self.page.records.splice(0..0, previous.records);
        Ok(())
    }

    /// Returns whether the page ends inside a key, before some of its records.
    pub(crate) fn ends_inside(&self, record_key: &[u8]) -> bool {
        let next = self.page.next.as_deref();
        let suffix = next.and_then(|next| next.strip_prefix(record_key));
        suffix.is_some_and(|suffix| suffix.len() == RecordKey::SEQ_SUFFIX_LEN)
    }

    /// Makes the next page start after the last key of this one, even if that key is incomplete.
    fn skip_rest_of_last_key(&mut self) {
        let last = self.page.records.last();
        if let Some(record_key) = last.and_then(|record| self.key_of(record))
            && self.ends_inside(record_key)
        {
            self.page.next = Some(end_of_key(record_key));
        }
    }

    /// Returns whether the page has been consumed.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.offset >= self.page.records.len()
    }

    /// Returns the index just past the last record of the current key.
    pub(crate) fn group_end(&self) -> usize {
        let Some(first) = self.page.records.get(self.offset) else {
            return self.offset;
        };
        let same = self
            .page
            .records
            .iter()
            .skip(self.offset)
            .take_while(|record| record.record_key == first.record_key);
        self.offset + same.count()
    }
}

/// Returns an index key between the records of this key and those of the next one.
pub(crate) fn end_of_key(record_key: &[u8]) -> Vec<u8> {
    [record_key, &[u8::MAX; RecordKey::SEQ_SUFFIX_LEN + 1]].concat()
}

/// A cursor index, and the index of the drive that is queried for its next page.
type PageRequest = (usize, usize);

/// The page size, in records, doubles with each refill up to this limit.
const MAX_GROWN_PAGE_LEN: usize = 1_000;

const NO_READ_QUORUM: Error = Error::Unavailable(Cause::ReadQuorum);

/// The merged scan of one set.
pub(crate) struct SetScan {
    pub(crate) set: Arc<ErasureSet>,
    cursors: Vec<Cursor>,
    /// The cursors whose drives may have skipped the keys that share a common prefix with the last
    /// returned key.
    skipping_cursors: Vec<usize>,
    spare_drives: Vec<usize>,
    /// For each drive that was replaced, the index key up to which its former cursor relies on it.
    replaced_at: BTreeMap<usize, Vec<u8>>,
    scan: Scan,
}

/// A record key and the listing decision for it.
pub(crate) struct ScanEntry<T> {
    pub(crate) record_key: Vec<u8>,
    pub(crate) key: String,
    pub(crate) listing: ListDecision<T>,
    /// Whether the key is undecided because a drive may have returned only some of its records.
    pub(crate) is_long: bool,
}

impl SetScan {
    pub(crate) async fn start(set: &Arc<ErasureSet>, scan: Scan) -> Result<Self, Error> {
        let is_voting = |drive_index: &usize| {
            let status = set.drives.get(*drive_index).map(|drive| drive.status());
            matches!(
                status,
                Some(Status::Online | Status::ReadOnly | Status::Full)
            )
        };
        // Listings spread over the drives, but the pages of one listing use the same caches.
        let hash = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc64Nvme, &scan.prefix);
        let first = usize::from(hash.to_le_bytes()[0]) + set.number;
        let rotated = (first..first + set.len()).map(|index| index % set.len());
        let mut voters: Vec<usize> = rotated.filter(is_voting).collect();
        let needed = if is_rule_disabled(ProtocolRule::ListByQuorum) {
            1
        } else {
            set.standard.read_quorum()
        };
        if voters.len() < needed {
            return Err(NO_READ_QUORUM);
        }
        set.stragglers.sort_slow_last(&mut voters);
        let mut spare_drives = voters.split_off(needed);
        // Spares are popped from the end.
        spare_drives.reverse();
        let mut this = Self {
            set: Arc::clone(set),
            cursors: Vec::new(),
            skipping_cursors: Vec::new(),
            spare_drives,
            replaced_at: BTreeMap::new(),
            scan,
        };
        let start = this.scan.start.clone();
        for drive_index in voters {
            let page = ScanPage {
                next: Some(start.clone()),
                ..ScanPage::default()
            };
            this.cursors.push(Cursor {
                drive_index,
                page,
                offset: 0,
            });
        }
        this.refill().await?;
        Ok(this)
    }

    /// Starts a scan for the set's share of a listing page of `scan.max_records` entries.
    ///
    /// The set has about one in `divisor` keys, but may have every common prefix. `is_grouped`
    /// returns whether a key belongs to one. A wrong estimate affects only the cost.
    pub(crate) async fn start_share(
        set: &Arc<ErasureSet>,
        scan: Scan,
        divisor: usize,
        is_grouped: impl Fn(&str) -> bool,
    ) -> Result<Self, Error> {
        let page_len = scan.max_records;
        let share = Scan {
            max_records: add_margin(page_len.div_ceil(divisor)).min(page_len),
            ..scan.clone()
        };
        let mut this = Self::start(set, share).await?;
        let Some(sample) = this.cursors.first() else {
            return Ok(this);
        };
        let records = &sample.page.records;
        let entries_covered = |record: &ScanRecord| {
            if !scan.selector.is_listed(&record.header) {
                return 0;
            }
            let key = sample.key_of(record).and_then(object_key);
            if key.is_some_and(&is_grouped) {
                1
            } else {
                divisor
            }
        };
        let covered = records.iter().map(entries_covered).sum();
        // Sets start concurrently, whereas the merge refills them one after another.
        let missing = estimate_missing(page_len, records.len(), covered);
        if missing == 0 || this.extend_first_pages(missing).await? {
            Ok(this)
        } else {
            Self::start(set, scan).await
        }
    }

    /// Appends up to `count` records to each cursor of a new scan. Returns `false` if a drive was
    /// replaced meanwhile, which leaves the scan unusable.
    async fn extend_first_pages(&mut self, count: usize) -> Result<bool, Error> {
        let mut first_pages = Vec::new();
        let mut due = Vec::new();
        for (cursor_index, cursor) in self.cursors.iter_mut().enumerate() {
            let mut page = std::mem::take(&mut cursor.page);
            due.extend(page.next.is_some().then_some(cursor_index));
            cursor.page.next = page.next.take();
            first_pages.push((cursor.drive_index, page));
        }
        self.scan.max_records = count;
        self.fetch(due).await?;
        for (cursor, (drive_index, page)) in self.cursors.iter_mut().zip(first_pages) {
            if cursor.drive_index != drive_index {
                return Ok(false);
            }
            cursor.prepend(page)?;
        }
        Ok(true)
    }

    /// Fetches the next page for every exhausted cursor that has one.
    async fn refill(&mut self) -> Result<(), Error> {
        loop {
            let is_due = |(_, cursor): &(usize, &Cursor)| {
                cursor.is_exhausted() && cursor.page.next.is_some()
            };
            let due = self.cursors.iter().enumerate().filter(is_due);
            let due: Vec<usize> = due.map(|(cursor_index, _)| cursor_index).collect();
            if due.is_empty() {
                return Ok(());
            }
            self.fetch(due).await?;
            let page_len = self.scan.max_records;
            self.scan.max_records = page_len
                .saturating_mul(2)
                .min(MAX_GROWN_PAGE_LEN)
                .max(page_len);
        }
    }

    /// Fetches a page for each cursor in `due`. If a drive fails or stalls, a spare drive continues
    /// from the same position.
    async fn fetch(&mut self, mut due: Vec<usize>) -> Result<(), Error> {
        let to_request = |cursor_index: &usize| {
            Some((*cursor_index, self.cursors.get(*cursor_index)?.drive_index))
        };
        let mut in_flight: Vec<PageRequest> = due.iter().filter_map(to_request).collect();
        let mut running: FuturesUnordered<_> = in_flight
            .iter()
            .map(|request| self.request_page(*request))
            .collect();
        while let Some(first) = due.first().copied() {
            let response = if self.spare_drives.is_empty() {
                Ok(running.next().await)
            } else {
                timeout(self.set.hedge.delay(), running.next()).await
            };
            let cursor_to_retry = match response {
                Ok(None) => return Err(NO_READ_QUORUM),
                // Another drive has already supplied this page.
                Ok(Some((request, _))) if !in_flight.contains(&request) => continue,
                Ok(Some((request, Ok(page)))) => {
                    self.accept_page(&mut in_flight, request, page);
                    due.retain(|cursor_index| *cursor_index != request.0);
                    continue;
                }
                Ok(Some(((cursor_index, drive_index), Err(error)))) => {
                    let drive = self.set.endpoint(drive_index);
                    tracing::warn!(drive, %error, "drive failed during listing");
                    in_flight.retain(|request| *request != (cursor_index, drive_index));
                    if is_rule_disabled(ProtocolRule::NoPartialListing) {
                        self.accept_page(
                            &mut in_flight,
                            (cursor_index, drive_index),
                            ScanPage::default(),
                        );
                        due.retain(|other| *other != cursor_index);
                        continue;
                    }
                    if in_flight.iter().any(|request| request.0 == cursor_index) {
                        continue;
                    }
                    cursor_index
                }
                Err(_) => {
                    due.rotate_left(1);
                    first
                }
            };
            let request = match self.take_spare(cursor_to_retry) {
                Some(spare) => (cursor_to_retry, spare),
                None if in_flight.iter().any(|request| request.0 == cursor_to_retry) => continue,
                None => return Err(NO_READ_QUORUM),
            };
            in_flight.push(request);
            running.push(self.request_page(request));
        }
        Ok(())
    }

    /// Takes a spare drive that can continue a cursor.
    ///
    /// A page shows that its drive has no further key before the next page. A replaced drive must
    /// not serve that range for another cursor, because it would count twice toward the quorum.
    fn take_spare(&mut self, cursor_index: usize) -> Option<usize> {
        let start = self.cursors.get(cursor_index)?.page.next.as_ref();
        let can_continue = |spare: &usize| self.replaced_at.get(spare) <= start;
        let position = self.spare_drives.iter().rposition(can_continue)?;
        Some(self.spare_drives.remove(position))
    }

    /// Requests a cursor's next page from a drive.
    fn request_page(
        &self,
        request: PageRequest,
    ) -> impl Future<Output = (PageRequest, Result<ScanPage, drive::Error>)> + use<> {
        let next = self
            .cursors
            .get(request.0)
            .and_then(|cursor| cursor.page.next.clone());
        let scan = Scan {
            start: next.unwrap_or_default(),
            ..self.scan.clone()
        };
        let set = Arc::clone(&self.set);
        async move { (request, scan_voting_drive(&set, request.1, scan).await) }
    }

    /// Installs a cursor's next page. Other drives that were queried for it become spares again.
    fn accept_page(
        &mut self,
        in_flight: &mut Vec<PageRequest>,
        page_request: PageRequest,
        page: ScanPage,
    ) {
        let (cursor_index, drive_index) = page_request;
        if let Some(cursor) = self.cursors.get_mut(cursor_index) {
            if cursor.drive_index != drive_index
                && let Some(next) = cursor.page.next.take()
            {
                self.replaced_at.insert(cursor.drive_index, next);
            }
            *cursor = Cursor {
                drive_index,
                page,
                offset: 0,
            };
            cursor.skip_rest_of_last_key();
        }
        let same = in_flight.extract_if(.., |request| request.0 == cursor_index);
        let same: Vec<usize> = same.map(|(_, drive_index)| drive_index).collect();
        let overtaken = same
            .iter()
            .copied()
            .take_while(|other| *other != drive_index);
        self.set.stragglers.mark_slow(overtaken.collect());
        let others = same.into_iter().filter(|other| *other != drive_index);
        self.spare_drives.splice(0..0, others);
    }

    /// Advances all cursors to the index key `start`.
    pub(crate) fn seek(&mut self, start: &[u8]) {
        for cursor in &mut self.cursors {
            while cursor
                .record_key()
                .is_some_and(|record_key| record_key < start)
            {
                cursor.offset = cursor.group_end();
            }
            if cursor.is_exhausted() {
                let next = cursor.page.next.as_deref();
                if next.is_some_and(|next| next < start) {
                    cursor.page.next = Some(start.to_vec());
                }
            }
        }
    }

    /// Rescans from `start`, just after the last returned key, on the drives that considered that
    /// key visible.
    ///
    /// Those drives skipped the rest of its common prefix, which matters if the key turned out to
    /// be hidden.
    pub(crate) async fn rewind(&mut self, start: &[u8]) -> Result<(), Error> {
        let cursors = self.cursors.iter_mut().enumerate();
        for (_, cursor) in
            cursors.filter(|(cursor_index, _)| self.skipping_cursors.contains(cursor_index))
        {
            cursor.page = ScanPage {
                next: Some(start.to_vec()),
                ..ScanPage::default()
            };
            cursor.offset = 0;
        }
        self.refill().await
    }

    /// Returns the next key with its quorum decision (commit rule 7, reads), or `None` at the end.
    pub(crate) async fn next<V: ListView>(&mut self) -> Result<Option<ScanEntry<V::Item>>, Error> {
        self.refill().await?;
        let Some(first) = self
            .cursors
            .iter()
            .filter_map(Cursor::record_key)
            .min()
            .map(<[u8]>::to_vec)
        else {
            return Ok(None);
        };
        let key = object_key(&first).ok_or(Error::Damaged)?;
        let mut responses = Vec::with_capacity(self.set.len());
        responses.resize_with(self.set.len(), || None);
        for cursor in &self.cursors {
            let has_key = cursor.record_key() == Some(first.as_slice());
            let end = if has_key {
                cursor.group_end()
            } else {
                cursor.offset
            };
            let records = cursor
                .page
                .records
                .get(cursor.offset..end)
                .unwrap_or_default();
            if let Some(response) = responses.get_mut(cursor.drive_index) {
                debug_assert!(response.is_none(), "listing counts a drive twice");
                *response = Some(
                    records
                        .iter()
                        .map(|record| (&record.header, record.committed)),
                );
            }
        }
        let longest = responses.iter().flatten().map(ExactSizeIterator::len).max();
        let window = self.scan.selector.window();
        let is_long = window.is_some_and(|window| window.is_filled_by(longest.unwrap_or(0)));
        let listing = if is_long {
            ListDecision::Undecided
        } else {
            V::decide(self.set.len(), &responses)
        };
        drop(responses);
        self.skipping_cursors.clear();
        for (cursor_index, cursor) in self.cursors.iter_mut().enumerate() {
            if cursor.record_key() == Some(first.as_slice()) {
                // Ignore the commit mark, which may have changed while the drive was scanning.
                let newest = cursor.page.records.get(cursor.offset);
                let is_visible =
                    newest.is_some_and(|record| self.scan.selector.is_listed(&record.header));
                self.skipping_cursors
                    .extend(is_visible.then_some(cursor_index));
                cursor.offset = cursor.group_end();
            }
        }
        let key = key.to_owned();
        Ok(Some(ScanEntry {
            record_key: first,
            key,
            listing,
            is_long,
        }))
    }
}

/// Adds three standard deviations to an expected number of hashed keys, and one key that the merge
/// reads ahead.
fn add_margin(expected: usize) -> usize {
    expected.saturating_add(3 * expected.isqrt() + 1)
}

/// Estimates how many more records a set must supply for a page of `page_len` entries, if the
/// `fetched` ones span `covered` entries of the merged listing. The total is at most one page.
fn estimate_missing(page_len: usize, fetched: usize, covered: usize) -> usize {
    if covered >= page_len {
        return 0;
    }
    let expected = page_len.saturating_mul(fetched) / covered.max(1);
    add_margin(expected).min(page_len).saturating_sub(fetched)
}

/// Reads a page, and fails unless it counts toward quorum: a drive can be replaced during a listing
/// (counterexample 5).
async fn scan_voting_drive(
    set: &ErasureSet,
    drive_index: usize,
    scan: Scan,
) -> Result<ScanPage, drive::Error> {
    let drive = set.drives.get(drive_index).ok_or(drive::Error::Missing)?;
    let role = set.quorum_role(drive_index);
    let page = drive.scan(scan).await?;
    if set.counts_toward_quorum(drive_index, role)
        || is_rule_disabled(ProtocolRule::ListOnlyVotingDrives)
    {
        Ok(page)
    } else {
        Err(drive::Error::Offline("drive is rebuilding".into()))
    }
}

fn object_key(record_key: &[u8]) -> Option<&str> {
    let name = record_key.get(RecordKey::PREFIX_LEN..)?;
    let end = name.iter().position(|byte| *byte == 0)?;
    std::str::from_utf8(name.get(..end)?).ok()
}
