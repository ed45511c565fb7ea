//! Finds the newest records that match a query, in memory and in the segments of all nodes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use admin_types::audit::{AuditPage, AuditRecord};
use futures_util::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::block::{Block, BlockInfo};
use crate::filter::{self, Field};
use crate::manifest::Chain;
use crate::record::{Kind, Record};
use crate::segment::{SegmentInfo, split_blocks};
use crate::status::{LIST_LEN_MAX, NodeReports, describe_segment};
use crate::{Error, History, compute};

const CONCURRENT_SEGMENTS: usize = 8;
/// After this time, a search returns what it has, and a marker.
const PAGE_TIME: Duration = Duration::from_secs(10);
/// How often a search starts, if segments are replaced under it.
const ATTEMPTS: usize = 4;

/// Identifies a record, and orders it among those of all nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub(crate) time_ms: u64,
    /// Counts the records of a process, from a random start.
    pub(crate) serial: u64,
}

impl Position {
    /// Parses the ID of a record, or the marker of a page.
    pub fn parse(text: &str) -> Option<Self> {
        let (time, serial) = text.split_once('-')?;
        Some(Self {
            time_ms: time.parse().ok()?,
            serial: u64::from_str_radix(serial, 16).ok()?,
        })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:013}-{:016x}", self.time_ms, self.serial)
    }
}

/// Selects records. All conditions must hold. Nodes send it to each other.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    /// The bucket.
    pub bucket: Option<String>,
    /// The whole key.
    pub key: Option<String>,
    /// The start of the key.
    pub prefix: Option<String>,
    /// The user, login name or access key.
    pub user: Option<String>,
    /// The client's IP address.
    pub address: Option<String>,
    /// The request ID.
    pub request_id: Option<u64>,
    /// The kind of record.
    pub kind: Option<Kind>,
    /// The earliest time, in Unix milliseconds.
    pub since_ms: u64,
    /// The latest time.
    pub until_ms: Option<u64>,
    /// Only records before this one.
    pub before: Option<Position>,
    /// The most records in a page. At least 1.
    pub limit: usize,
}

impl Query {
    fn overlaps(&self, oldest_ms: u64, newest_ms: u64) -> bool {
        newest_ms >= self.since_ms
            && self.until_ms.is_none_or(|until| oldest_ms <= until)
            && self.before.is_none_or(|it| oldest_ms <= it.time_ms)
    }

    fn matches(&self, record: &Record<'_>) -> bool {
        let is = |wanted: &Option<String>, text: &str| wanted.as_ref().is_none_or(|it| it == text);
        let callers = [record.user, record.login, record.access_key];
        let time_ms = record.position.time_ms;
        self.overlaps(time_ms, time_ms)
            && self.before.is_none_or(|it| record.position < it)
            && is(&self.key, record.key)
            && is(&self.bucket, record.bucket)
            && is(&self.address, record.address)
            && callers.iter().any(|caller| is(&self.user, caller))
            && record.key.starts_with(self.prefix.as_deref().unwrap_or(""))
            && self.request_id.is_none_or(|id| id == record.request_id)
            && self.kind.is_none_or(|kind| kind == record.kind)
    }

    /// Returns terms that the filter of each block with a match contains.
    fn terms(&self) -> Vec<u64> {
        let folder = self.prefix.as_deref().map(filter::folders);
        let texts = [
            (Field::Bucket, self.bucket.as_deref()),
            (Field::Key, self.key.as_deref()),
            (Field::Folder, folder.and_then(Iterator::last)),
            (Field::Caller, self.user.as_deref()),
            (Field::Address, self.address.as_deref()),
            (Field::Kind, self.kind.map(Kind::name)),
        ];
        let id = self.request_id.map(u64::to_le_bytes);
        let terms = texts.into_iter();
        let terms = terms.filter_map(|(field, text)| Some(field.term(text?)));
        terms
            .chain(id.map(|id| Field::RequestId.term(id)))
            .collect()
    }
}

/// The newest matches so far: a page, and one more to show that another page follows.
struct Matches {
    records: BTreeMap<Position, AuditRecord>,
    limit: usize,
}

impl Matches {
    fn new(query: &Query) -> Self {
        Self {
            records: BTreeMap::new(),
            limit: query.limit.max(1),
        }
    }

    /// Returns the position that a further record must exceed.
    fn floor(&self) -> Position {
        let oldest = self.records.keys().next().copied();
        let is_full = self.records.len() > self.limit;
        oldest.filter(|_| is_full).unwrap_or_default()
    }

    fn insert(&mut self, position: Position, record: AuditRecord) {
        self.records.insert(position, record);
        if self.records.len() > self.limit + 1 {
            self.records.pop_first();
        }
    }

    /// Adds those of `records` that match. They are usually oldest first.
    fn add(&mut self, query: &Query, node: &str, records: &[Record<'_>]) {
        for record in records.iter().rev() {
            if query.matches(record) && record.position >= self.floor() {
                self.insert(record.position, record.to_document(node));
            }
        }
    }
}

/// The outcome of one walk over the segments.
#[derive(Default)]
struct Scan {
    unreadable: Vec<String>,
    /// Whether a segment was missing, perhaps because it has been merged.
    has_missed: bool,
    /// If it ran out of time: the oldest position from which the matches are complete.
    reached: Option<Position>,
}

impl History {
    /// Returns this node's matches that may not be stored yet.
    pub(crate) async fn search_pending(
        &self,
        query: Query,
        rows: Vec<Arc<Vec<u8>>>,
    ) -> Result<Vec<AuditRecord>, Error> {
        let (query, node) = (self.unexpired(query), self.address.clone());
        compute(move || {
            let mut matches = Matches::new(&query);
            for rows in rows.iter().rev() {
                matches.add(&query, &node, &Vec::from_iter(Record::read_rows(rows)));
            }
            Ok(matches.records.into_values().collect())
        })
        .await
    }

    /// Limits a query to the retention period. Expired records may not have been removed yet.
    fn unexpired(&self, mut query: Query) -> Query {
        query.since_ms = query.since_ms.max(self.cutoff_ms());
        query
    }

    /// Returns a page of matches. The nodes must have made their `reports` for this query already:
    /// a record that is stored meanwhile is then found twice, and never missed.
    pub fn search(&self, query: Query, mut reports: NodeReports) -> BoxFuture<'_, AuditPage> {
        Box::pin(async move {
            let query = Arc::new(self.unexpired(query));
            let deadline = Instant::now() + PAGE_TIME;
            let mut matches = Matches::new(&query);
            for report in reports.values_mut().flatten() {
                for record in std::mem::take(&mut report.records) {
                    matches.insert(Position::parse(&record.id).unwrap_or_default(), record);
                }
            }
            let mut attempts = 0;
            let (chains, scan) = loop {
                let chains = self.read_chains().await;
                let readable = chains.as_deref().unwrap_or_default();
                let scan = self.scan(&query, readable, deadline, &mut matches).await;
                attempts += 1;
                if !scan.has_missed || attempts == ATTEMPTS {
                    break (chains, scan);
                }
            };
            let mut coverage = self.coverage(&chains, &reports, &query);
            coverage.unreadable.extend(scan.unreadable);
            let mut records = matches.records;
            let mut next = scan.reached;
            records = records.split_off(&next.unwrap_or_default());
            if records.len() > matches.limit {
                records.pop_first();
                next = records.keys().next().copied();
            }
            AuditPage {
                records: records.into_values().rev().collect(),
                next_marker: next.map(|position| position.to_string()),
                coverage,
            }
        })
    }

    /// Searches segments, newest first, until the older ones cannot add to the page.
    async fn scan(
        &self,
        query: &Arc<Query>,
        chains: &[Chain],
        deadline: Instant,
        matches: &mut Matches,
    ) -> Scan {
        let mut segments = Vec::new();
        for (chain, manifest) in Chain::readable(chains) {
            for segment in &manifest.segments {
                if query.overlaps(segment.oldest_ms, segment.newest_ms) {
                    segments.push((chain, manifest.node.as_str(), segment));
                }
            }
        }
        segments.sort_by_key(|(.., segment)| u64::MAX - segment.newest_ms);
        let mut scan = Scan::default();
        for (index, group) in segments.chunks(CONCURRENT_SEGMENTS).enumerate() {
            let (newest_ms, floor_ms) = (group[0].2.newest_ms, matches.floor().time_ms);
            if newest_ms < floor_ms {
                break;
            }
            let reached = Position {
                time_ms: newest_ms.saturating_add(1),
                serial: 0,
            };
            let has_advanced = index > 0 && query.before.is_none_or(|before| reached < before);
            if has_advanced && Instant::now() >= deadline {
                scan.reached = Some(reached);
                break;
            }
            let mut searches = Vec::new();
            for (chain, node, segment) in group {
                searches.push(self.search_segment(query, chain, node, segment, floor_ms));
            }
            for ((chain, node, segment), found) in group.iter().zip(join_all(searches).await) {
                scan.has_missed |= found == Err(Error::Missing);
                match found {
                    Ok(found) => found
                        .into_iter()
                        .for_each(|(at, it)| matches.insert(at, it)),
                    Err(error) if scan.unreadable.len() < LIST_LEN_MAX => {
                        let segment = describe_segment(chain, node, segment);
                        scan.unreadable.push(format!("{segment}: {error}"));
                    }
                    Err(_) => {}
                }
            }
        }
        scan
    }

    async fn search_segment(
        &self,
        query: &Arc<Query>,
        chain: &str,
        node: &str,
        segment: &SegmentInfo,
        floor_ms: u64,
    ) -> Result<BTreeMap<Position, AuditRecord>, Error> {
        if segment.newest_ms < floor_ms {
            return Ok(BTreeMap::new());
        }
        let terms = query.terms();
        let may_match = |info: &BlockInfo| {
            let has_term = |term: &u64| filter::may_contain(&info.filter, *term);
            info.newest_ms >= floor_ms
                && query.overlaps(info.oldest_ms, info.newest_ms)
                && terms.iter().all(has_term)
        };
        let infos = self.read_header(chain, segment).await?;
        let (first, last) = (
            infos.iter().position(may_match),
            infos.iter().rposition(may_match),
        );
        let Some((first, last)) = first.zip(last) else {
            return Ok(BTreeMap::new());
        };
        let offset = |index: usize| {
            let lens = infos[..index].iter().map(|info| u64::from(info.len));
            u64::from(segment.header_len) + lens.sum::<u64>()
        };
        let range = offset(first)..offset(last + 1);
        let data = self.storage.get(&segment.key(chain), Some(range)).await?;
        let mut blocks = split_blocks(infos[first..=last].to_vec(), data)?;
        blocks.retain(|block| may_match(&block.info));
        let (query, node) = (Arc::clone(query), node.to_owned());
        compute(move || search_blocks(&query, &node, blocks)).await
    }
}

fn search_blocks(
    query: &Query,
    node: &str,
    mut blocks: Vec<Block>,
) -> Result<BTreeMap<Position, AuditRecord>, Error> {
    blocks.sort_by_key(|block| block.info.newest_ms);
    let mut matches = Matches::new(query);
    for block in blocks.iter().rev() {
        if block.info.newest_ms >= matches.floor().time_ms {
            matches.add(query, node, &block.decompress()?.records()?);
        }
    }
    Ok(matches.records)
}
