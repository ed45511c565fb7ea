//! Merges ordered index scans from a read quorum of each row, key by key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drive::{Drive, RecordKey, Scan, ScanPage, ScanRecord, Status};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use layout::PositionState;
use quorum::{ListDecision, ProtocolRule, is_rule_disabled};
use tokio::time::timeout;
use types::{DriveNumber, Epoch};

use crate::error::{Cause, Error};
use crate::list::ListView;
use crate::record::location::slot_of_record;
use crate::set::member::Member;
use crate::set::namespace::Partition;
use crate::set::rows::{Row, Table};

/// One drive's scan.
pub(crate) struct Cursor {
    pub(crate) member: Arc<Member>,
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

    /// Creates a cursor whose first page starts at the index key `start`.
    pub(crate) fn new(member: &Arc<Member>, start: &[u8]) -> Self {
        Self {
            member: Arc::clone(member),
            page: ScanPage {
                next: Some(start.to_vec()),
                ..ScanPage::default()
            },
            offset: 0,
        }
    }

    /// Adds the drive's next page.
    pub(crate) fn append(&mut self, mut page: ScanPage) {
        if self.is_exhausted() {
            (self.page, self.offset) = (page, 0);
            return;
        }
        let shift = u32::try_from(self.page.key_bytes.len()).unwrap_or(u32::MAX);
        for record in &mut page.records {
            record.record_key = record.record_key.start.saturating_add(shift)
                ..record.record_key.end.saturating_add(shift);
        }
        self.page.key_bytes.extend(page.key_bytes);
        self.page.records.extend(page.records);
        self.page.next = page.next;
    }

    /// Returns whether the next key is unknown until another page is fetched.
    pub(crate) fn needs_page(&self) -> bool {
        self.is_exhausted() && self.page.next.is_some()
    }

    /// Returns the page's records of a key, if that is the current one.
    pub(crate) fn records_of(&self, record_key: &[u8]) -> &[ScanRecord] {
        let records =
            (self.record_key() == Some(record_key)).then(|| self.offset..self.group_end());
        records
            .and_then(|range| self.page.records.get(range))
            .unwrap_or_default()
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

/// How often a scan follows a change of the layout before it returns a key.
const MAX_RESTARTS: usize = 50;

/// The page size, in records, doubles with each refill up to this limit.
const MAX_GROWN_PAGE_LEN: usize = 1_000;

const NO_READ_QUORUM: Error = Error::Unavailable(Cause::ReadQuorum);

/// The merged scan of some slots of a namespace. Each key is decided by the drives of its row.
pub(crate) struct QuorumScan {
    pub(crate) part: Partition,
    table: Arc<Table>,
    /// The serving drives of each distinct row, in the order of preference.
    rows: Vec<Vec<DriveNumber>>,
    /// One cursor for each drive in use. Together they form a read quorum of every row.
    cursors: BTreeMap<DriveNumber, Cursor>,
    /// The drives that may have skipped the keys that share a common prefix with the last returned key.
    skipping_drives: Vec<DriveNumber>,
    failed_drives: BTreeSet<DriveNumber>,
    /// Its `start` is the index key before which all keys have been returned.
    scan: Scan,
    /// Set while each drive is asked only for its share of a listing page with keys of this many slots.
    listed_slots: Option<usize>,
}

/// The reason why pages could not be fetched.
enum FetchError {
    /// A drive knows this higher membership index.
    Outdated(Epoch),
    NoQuorum,
}

/// A record key and the listing decision for it.
pub(crate) struct ScanEntry<T> {
    pub(crate) record_key: Vec<u8>,
    pub(crate) key: String,
    pub(crate) listing: ListDecision<T>,
    /// Whether the key is undecided because a drive may have returned only some of its records.
    pub(crate) is_long: bool,
}

impl QuorumScan {
    pub(crate) async fn start(part: Partition, scan: Scan) -> Result<Self, Error> {
        Self::start_with(part, scan, None).await
    }

    async fn start_with(
        part: Partition,
        scan: Scan,
        listed_slots: Option<usize>,
    ) -> Result<Self, Error> {
        let mut this = Self {
            table: part.namespace.rows.table(),
            part,
            rows: Vec::new(),
            cursors: BTreeMap::new(),
            skipping_drives: Vec::new(),
            failed_drives: BTreeSet::new(),
            scan,
            listed_slots,
        };
        this.load_rows();
        this.refill().await?;
        Ok(this)
    }

    /// Starts a scan for the part's share of a listing page of `scan.max_records` entries, whose keys
    /// come from `listed_slots` slots.
    ///
    /// A drive has the keys of its slots, but may have every common prefix. `is_grouped` returns
    /// whether a key belongs to one. A wrong estimate affects only the cost.
    pub(crate) async fn start_share(
        part: &Partition,
        scan: Scan,
        listed_slots: usize,
        is_grouped: impl Fn(&str) -> bool,
    ) -> Result<Self, Error> {
        let page_len = scan.max_records;
        let mut this = Self::start_with(part.clone(), scan.clone(), Some(listed_slots)).await?;
        this.listed_slots = None;
        let shares = this
            .cursors
            .keys()
            .map(|drive| this.share_of_page(*drive, listed_slots));
        this.scan.max_records = shares.max().unwrap_or(page_len);
        let missing_records = |cursor: &Cursor| {
            let divisor = this.divisor(cursor.member.number, listed_slots);
            let entries_covered = |record: &ScanRecord| {
                if !scan.selector.is_listed(&record.header) {
                    return 0;
                }
                let key = cursor.key_of(record).and_then(object_key);
                if key.is_some_and(&is_grouped) {
                    1
                } else {
                    divisor
                }
            };
            let records = &cursor.page.records;
            estimate_missing(
                page_len,
                records.len(),
                records.iter().map(entries_covered).sum(),
            )
        };
        // These pages are fetched concurrently, whereas the merge refills cursors one after another.
        let unfinished = || {
            this.cursors
                .values()
                .filter(|cursor| cursor.page.next.is_some())
        };
        if let Some(missing @ 1..) = unfinished().next().map(missing_records) {
            let due = unfinished().map(|cursor| cursor.member.number).collect();
            this.scan.max_records = missing;
            if this.fetch(due).await.is_err() {
                this.load_rows();
            }
        }
        Ok(this)
    }

    /// Returns how many keys of `listed_slots` slots there are for each one on a drive.
    fn divisor(&self, drive: DriveNumber, listed_slots: usize) -> usize {
        let holder = self.table.drives.get(drive.index());
        let slots = holder.map_or(0, |holder| holder.slots.and(self.part.slots).len());
        (listed_slots / slots.max(1)).max(1)
    }

    /// Returns the number of records that a drive probably contributes to a full page.
    fn share_of_page(&self, drive: DriveNumber, listed_slots: usize) -> usize {
        let page_len = self.scan.max_records;
        add_margin(page_len.div_ceil(self.divisor(drive, listed_slots))).min(page_len)
    }

    /// Drops all cursors, and continues with the current layout.
    fn load_rows(&mut self) {
        self.table = self.part.namespace.rows.table();
        self.scan.membership = self.table.membership;
        self.cursors.clear();
        // Listings spread over the drives, but the pages of one listing use the same caches.
        let hash = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc64Nvme, &self.scan.prefix);
        let width = self.part.namespace.width();
        let first = (usize::from(hash.to_le_bytes()[0]) + self.part.namespace.id.index()) % width;
        let preferred = |row: &Arc<Row>| {
            let serving = (first..width)
                .chain(0..first)
                .filter(|at| row.state(*at) == PositionState::Serving);
            serving.map(|at| row.members[at].number).collect()
        };
        self.rows = self.table.rows_of(self.part.slots).map(preferred).collect();
        self.rows.dedup();
    }

    /// Fetches pages until a read quorum of every row has a next key or has ended.
    async fn refill(&mut self) -> Result<(), Error> {
        let mut restarts = 0;
        loop {
            let due = self
                .cursors
                .iter()
                .filter(|(_, cursor)| cursor.needs_page());
            let due = BTreeSet::from_iter(due.map(|(drive, _)| *drive));
            if due.is_empty() && (!self.cursors.is_empty() || self.rows.is_empty()) {
                return Ok(());
            }
            if let Err(error) = self.fetch(due).await {
                restarts += 1;
                self.cursors.clear();
                if restarts > MAX_RESTARTS || !self.wait_for_other_rows(error).await {
                    return Err(NO_READ_QUORUM);
                }
                self.load_rows();
                continue;
            }
            let page_len = self.scan.max_records;
            self.scan.max_records = page_len
                .saturating_mul(2)
                .min(MAX_GROWN_PAGE_LEN)
                .max(page_len);
        }
    }

    /// Waits for a change of the layout that is known to be under way. Returns whether there was one.
    async fn wait_for_other_rows(&self, error: FetchError) -> bool {
        let rows = &self.part.namespace.rows;
        match error {
            FetchError::Outdated(membership) => rows.wait_for_membership(membership).await,
            FetchError::NoQuorum => {
                let has_changed = |table: &Arc<Table>| !Arc::ptr_eq(table, &self.table);
                match self
                    .table
                    .rows_of(self.part.slots)
                    .filter_map(|row| row.switch_deadline())
                    .max()
                {
                    Some(deadline) => rows.wait_until(deadline, has_changed).await,
                    None => has_changed(&rows.table()),
                }
            }
        }
    }

    /// Fetches a page from each drive in `due`. Further drives join the scan where rows lack a read
    /// quorum, also because a drive fails or stalls.
    async fn fetch(&mut self, mut due: BTreeSet<DriveNumber>) -> Result<(), FetchError> {
        let mut stalled = BTreeSet::new();
        if self.cursors.is_empty() {
            due.extend(self.add_cursors(&stalled));
            self.check_quorum(&stalled)?;
        }
        let mut running =
            FuturesUnordered::from_iter(due.iter().filter_map(|drive| self.request_page(*drive)));
        while !due.is_empty() {
            match timeout(self.part.namespace.hedge.delay(), running.next()).await {
                Ok(None) => return Err(FetchError::NoQuorum),
                Ok(Some((_, Err(drive::Error::Fenced { stored })))) => {
                    return Err(FetchError::Outdated(stored));
                }
                Ok(Some((drive, Err(error))))
                    if !is_rule_disabled(ProtocolRule::NoPartialListing) =>
                {
                    due.remove(&drive);
                    self.failed_drives.insert(drive);
                    let drive = self
                        .cursors
                        .remove(&drive)
                        .map(|cursor| cursor.member.endpoint());
                    tracing::warn!(drive, %error, "drive failed during listing");
                }
                Ok(Some((drive, page))) => {
                    due.remove(&drive);
                    if let Some(cursor) = self.cursors.get_mut(&drive) {
                        cursor.append(page.unwrap_or_default());
                        cursor.skip_rest_of_last_key();
                    }
                    if !stalled.is_empty() && self.check_quorum(&due).is_ok() {
                        break;
                    }
                    continue;
                }
                // One at a time, because all drives may be equally busy.
                Err(_) => stalled.extend(due.difference(&stalled).next().copied()),
            }
            if self.check_quorum(&due).is_ok() {
                break;
            }
            for drive in self.add_cursors(&(&stalled & &due)) {
                due.insert(drive);
                running.extend(self.request_page(drive));
            }
            self.check_quorum(&BTreeSet::new())?;
        }
        for drive in due {
            if let Some(overtaken) = self
                .cursors
                .remove(&drive)
                .filter(|_| stalled.contains(&drive))
            {
                overtaken.member.mark_slow();
            }
        }
        Ok(())
    }

    /// Returns how many more drives a row needs if the `ignored` ones do not count.
    fn shortfall(&self, row: &[DriveNumber], ignored: &BTreeSet<DriveNumber>) -> usize {
        let needed = if is_rule_disabled(ProtocolRule::ListByQuorum) {
            1
        } else {
            self.part.namespace.standard.read_quorum()
        };
        let counted = row
            .iter()
            .filter(|drive| self.cursors.contains_key(drive) && !ignored.contains(drive));
        needed.saturating_sub(counted.count())
    }

    fn check_quorum(&self, ignored: &BTreeSet<DriveNumber>) -> Result<(), FetchError> {
        let has_quorum = self
            .rows
            .iter()
            .all(|row| self.shortfall(row, ignored) == 0);
        has_quorum.then_some(()).ok_or(FetchError::NoQuorum)
    }

    /// Adds cursors so that each row has a read quorum without the `stalled` drives, as far as
    /// possible. Returns their drives.
    fn add_cursors(&mut self, stalled: &BTreeSet<DriveNumber>) -> Vec<DriveNumber> {
        let mut added = Vec::new();
        for row in &self.rows {
            let shortfall @ 1.. = self.shortfall(row, stalled) else {
                continue;
            };
            let unused = row.iter().filter(|drive| {
                !self.cursors.contains_key(drive) && !self.failed_drives.contains(drive)
            });
            let members = unused.map(|drive| &self.table.drives[drive.index()].member);
            let mut spares = Vec::from_iter(members.filter(|member| member.is_voting()));
            spares.sort_by_cached_key(|member| member.slowness.is_slow());
            for member in spares.into_iter().take(shortfall) {
                self.cursors
                    .insert(member.number, Cursor::new(member, &self.scan.start));
                added.push(member.number);
            }
        }
        added
    }

    /// Requests the next page of a drive's cursor.
    fn request_page(
        &self,
        drive: DriveNumber,
    ) -> Option<impl Future<Output = (DriveNumber, Result<ScanPage, drive::Error>)> + use<>> {
        let cursor = self.cursors.get(&drive)?;
        let scan = Scan {
            start: cursor.page.next.clone()?,
            max_records: self.listed_slots.map_or(self.scan.max_records, |slots| {
                self.share_of_page(drive, slots)
            }),
            ..self.scan.clone()
        };
        let member = Arc::clone(&cursor.member);
        Some(async move { (drive, scan_voting_drive(&member, scan).await) })
    }

    /// Advances the scan to the index key `start`.
    pub(crate) fn seek(&mut self, start: &[u8]) {
        self.scan.start = start.max(&self.scan.start).to_vec();
        for cursor in self.cursors.values_mut() {
            while cursor
                .record_key()
                .is_some_and(|record_key| record_key < start)
            {
                cursor.offset = cursor.group_end();
            }
            if cursor.is_exhausted() && cursor.page.next.as_deref().is_some_and(|next| next < start)
            {
                cursor.page.next = Some(start.to_vec());
            }
        }
    }

    /// Rescans from just after the last returned key, on the drives that considered it visible.
    ///
    /// Those drives skipped the rest of its common prefix, which matters if the key turned out to be
    /// hidden.
    pub(crate) fn rewind(&mut self) {
        for drive in &self.skipping_drives {
            if let Some(cursor) = self.cursors.get_mut(drive) {
                *cursor = Cursor::new(&cursor.member, &self.scan.start);
            }
        }
    }

    /// Returns the next key with its quorum decision (commit rule 7, reads), or `None` at the end.
    /// Drives also return keys of other slots, whose decision is to omit them.
    pub(crate) async fn next<V: ListView>(&mut self) -> Result<Option<ScanEntry<V::Item>>, Error> {
        self.refill().await?;
        let Some(first) = self
            .cursors
            .values()
            .filter_map(Cursor::record_key)
            .min()
            .map(<[u8]>::to_vec)
        else {
            return Ok(None);
        };
        let key = object_key(&first).ok_or(Error::Damaged)?.to_owned();
        let (listing, is_long) = match self.row_of(&first)? {
            Some(row) => self.decide::<V>(row, &first),
            None => (ListDecision::Omit, false),
        };
        self.skipping_drives.clear();
        for (drive, cursor) in &mut self.cursors {
            let records = cursor.records_of(&first);
            // Ignore the commit mark, which may have changed while the drive was scanning.
            let is_visible = records
                .first()
                .is_some_and(|newest| self.scan.selector.is_listed(&newest.header));
            self.skipping_drives.extend(is_visible.then_some(*drive));
            cursor.offset += records.len();
        }
        self.scan.start = end_of_key(&first);
        Ok(Some(ScanEntry {
            record_key: first,
            key,
            listing,
            is_long,
        }))
    }

    /// Returns the row of a key, or `None` if the scan does not cover its slot.
    fn row_of(&self, record_key: &[u8]) -> Result<Option<&Row>, Error> {
        if let [(row, _)] = self.table.rows.as_slice()
            && self.part.slots.is_all()
        {
            return Ok(Some(row));
        }
        let slot =
            slot_of_record(self.part.namespace.deployment, record_key).ok_or(Error::Damaged)?;
        Ok(self
            .part
            .slots
            .contains(slot)
            .then(|| &**self.table.row(slot)))
    }

    /// Returns the decision for a key, and whether its history is too long for one.
    fn decide<V: ListView>(&self, row: &Row, record_key: &[u8]) -> (ListDecision<V::Item>, bool) {
        let response = |(position, member): (usize, &Arc<Member>)| {
            let cursor = self
                .cursors
                .get(&member.number)
                .filter(|_| row.state(position) == PositionState::Serving)?;
            Some(
                cursor
                    .records_of(record_key)
                    .iter()
                    .map(|record| (&record.header, record.committed)),
            )
        };
        let responses = Vec::from_iter(row.members.iter().enumerate().map(response));
        let longest = responses.iter().flatten().map(ExactSizeIterator::len).max();
        if self
            .scan
            .selector
            .window()
            .is_some_and(|window| window.is_filled_by(longest.unwrap_or(0)))
        {
            (ListDecision::Undecided, true)
        } else {
            (V::decide(responses.len(), &responses), false)
        }
    }
}

/// Adds three standard deviations to an expected number of hashed keys, and one key that the merge
/// reads ahead.
fn add_margin(expected: usize) -> usize {
    expected.saturating_add(3 * expected.isqrt() + 1)
}

/// Estimates how many more records a drive must supply for a page of `page_len` entries, if the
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
async fn scan_voting_drive(member: &Member, scan: Scan) -> Result<ScanPage, drive::Error> {
    let was_voting = member.is_voting();
    let page = member.scan(scan).await?;
    if was_voting && member.status() != Status::Rebuilding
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
