//! Checks every stored record against the hash chains, and the chains against the running nodes.

use std::collections::{BTreeMap, BTreeSet};

use admin_types::audit::AuditVerification;
use futures_util::future::BoxFuture;

use crate::block::{Block, BlockInfo, Link};
use crate::manifest::{Cause, Manifest};
use crate::segment::{SEGMENTS, SegmentInfo};
use crate::status::{LIST_LEN_MAX, NodeReports, describe_segment, describe_unclosed};
use crate::storage::{Listed, list_all};
use crate::{Error, History, compute, format_time};

/// How often the check of a chain starts, if segments are replaced under it.
const ATTEMPTS: usize = 8;

fn push(list: &mut Vec<String>, text: String) {
    if list.len() < LIST_LEN_MAX {
        list.push(text);
    }
}

/// Adds the failure to read `subject`.
fn push_error(result: &mut AuditVerification, subject: &str, error: &Error) {
    let list = match error {
        Error::Unavailable(_) => &mut result.unchecked,
        Error::Missing | Error::Damaged => &mut result.problems,
    };
    push(list, format!("{subject}: {error}"));
}

/// Follows the shares of one manifest from their ends to their starts.
struct Walk<'a> {
    manifest: &'a Manifest,
    /// Where the next block of each share must end. Unknown after a segment that was not read.
    ends: BTreeMap<String, Link>,
}

impl<'a> Walk<'a> {
    fn new(manifest: &'a Manifest) -> Self {
        let shares = manifest.shares.iter();
        let ends = shares.map(|(name, share)| (name.clone(), share.end.clone()));
        Self {
            manifest,
            ends: ends.collect(),
        }
    }

    /// Returns whether a block directly precedes the last one of its share.
    fn step(&mut self, block: &BlockInfo) -> bool {
        let Some(share) = self.manifest.shares.get(&block.share) else {
            return false;
        };
        // The retention has passed this segment while it was unreadable.
        if block.end.count <= share.start.count && block.newest_ms <= share.removed_ms {
            return true;
        }
        let end = self.ends.insert(block.share.clone(), block.start.clone());
        end.is_none_or(|end| end == block.end)
    }

    /// Returns the shares whose oldest records are missing, although they have not been removed.
    fn find_truncated(&self) -> impl Iterator<Item = &String> {
        let shares = self.manifest.shares.iter();
        let shares = shares.filter(|(name, share)| {
            share.removed_ms >= self.manifest.discarded_ms
                && self.ends.get(*name).is_some_and(|end| *end != share.start)
        });
        shares.map(|(name, _)| name)
    }
}

impl History {
    /// Verifies all stored records. The nodes must have made their `reports` already.
    pub fn verify(&self, reports: NodeReports) -> BoxFuture<'_, AuditVerification> {
        Box::pin(async move {
            let mut result = AuditVerification::default();
            if let Err(error) = self.verify_all(&reports, &mut result).await {
                push_error(&mut result, "stored records", &error);
            }
            result.is_intact = result.problems.is_empty() && result.unchecked.is_empty();
            result
        })
    }

    async fn verify_all(
        &self,
        reports: &NodeReports,
        result: &mut AuditVerification,
    ) -> Result<(), Error> {
        // The chains that must exist, each with the least number of batches. They are collected
        // before the manifests are read, because those only grow.
        let mut expected = BTreeMap::new();
        let mut visit = |entry: Listed| {
            let chain = entry.key[SEGMENTS.len()..].split('/').next();
            expected.insert(chain.unwrap_or_default().to_owned(), 0);
        };
        list_all(&*self.storage, SEGMENTS, &mut visit).await?;
        for (node, report) in reports {
            let Ok(report) = report else {
                let note = format!("{node} is unreachable, and cannot confirm its latest records");
                push(&mut result.notes, note);
                continue;
            };
            result.notes.extend(report.gaps.iter().cloned());
            if let Some(head) = &report.head {
                expected.insert(head.chain.clone(), head.batches);
            }
            if !report.status.is_enabled {
                push(&mut result.notes, format!("recording is off on {node}"));
            }
            if let Some(error) = &report.status.error {
                let count = report.status.pending;
                let note = format!("{node} has {count} records that it cannot store: {error}");
                push(&mut result.notes, note);
            }
        }
        let cutoff_ms = self.cutoff_ms();
        for chain in self.read_chains().await? {
            let batches = expected.remove(&chain.name).unwrap_or(0);
            let subject = format!("chain {}", chain.name);
            let manifest = match chain.manifest {
                Ok(manifest) => manifest,
                Err(error) => {
                    push_error(result, &subject, &error);
                    continue;
                }
            };
            let (node, sealed) = (&manifest.node, format_time(manifest.sealed_ms));
            if manifest.batches < batches {
                let problem = format!("the records that {node} stored after {sealed} are missing");
                push(&mut result.problems, problem);
            }
            if manifest.sealed_ms >= cutoff_ms
                && let Some(note) = describe_unclosed(&chain.name, &manifest, reports)
            {
                push(&mut result.notes, note);
            }
            for gap in manifest.gaps.iter().filter(|gap| gap.to_ms >= cutoff_ms) {
                let list = match gap.cause() {
                    Cause::Rollback => &mut result.problems,
                    Cause::Crash | Cause::Overflow | Cause::Off => &mut result.notes,
                };
                push(list, gap.describe(node));
            }
            if let Err(error) = self.verify_chain(&chain.name, result).await {
                push_error(result, &subject, &error);
            }
        }
        for chain in expected.keys() {
            push_error(result, &format!("chain {chain}"), &Error::Missing);
        }
        Ok(())
    }

    /// Walks a chain, and again if a merge or the retention replaces a segment before it is read.
    async fn verify_chain(&self, chain: &str, result: &mut AuditVerification) -> Result<(), Error> {
        // The hashes of the valid segments, of which a repetition reads only the headers.
        let mut valid = BTreeSet::new();
        for _ in 0..ATTEMPTS {
            let mut attempt = result.clone();
            if self.walk(chain, &mut valid, &mut attempt).await? {
                *result = attempt;
                return Ok(());
            }
        }
        Err(Error::unavailable("it kept changing; try again"))
    }

    /// Returns `false` if the manifest has changed so that the walk cannot finish.
    async fn walk(
        &self,
        chain: &str,
        valid: &mut BTreeSet<Vec<u8>>,
        result: &mut AuditVerification,
    ) -> Result<bool, Error> {
        let manifest = self.read_manifest(chain).await?;
        let (node, mut walk) = (&manifest.node, Walk::new(&manifest));
        for segment in manifest.segments.iter().rev() {
            let subject = || describe_segment(chain, node, segment);
            let read = if valid.contains(&segment.hash) {
                self.read_header(chain, segment).await
            } else {
                self.verify_segment(chain, segment).await
            };
            match read {
                Ok(blocks) => {
                    valid.insert(segment.hash.clone());
                    result.segments += 1;
                    result.records += u64::from(segment.records);
                    if blocks.iter().rev().filter(|it| !walk.step(it)).count() > 0 {
                        let problem = "the records after them are missing or out of order";
                        push(&mut result.problems, format!("{}: {problem}", subject()));
                    }
                }
                Err(error) => {
                    if !self.read_manifest(chain).await?.segments.contains(segment) {
                        return Ok(false);
                    }
                    walk.ends.clear();
                    push_error(result, &subject(), &error);
                }
            }
        }
        for share in walk.find_truncated() {
            let problem = format!("the oldest records of {share} on {node} are missing");
            push(&mut result.problems, problem);
        }
        let shares = manifest.shares.values();
        result.expired += shares.map(|share| share.start.count).sum::<u64>();
        Ok(true)
    }

    async fn verify_segment(
        &self,
        chain: &str,
        segment: &SegmentInfo,
    ) -> Result<Vec<BlockInfo>, Error> {
        let blocks = self.read_segment(chain, segment).await?;
        let verify = |block: Block| block.verify().map(|()| block.info);
        compute(move || blocks.into_iter().map(verify).collect()).await
    }
}
