//! Validates gossip messages before chitchat processes them.
//!
//! chitchat trusts its input and does not expose the contents of a message, so the bytes are parsed
//! here. A message has a header and, depending on its kind, a digest of heartbeats and a compressed
//! delta of key-value pairs.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use chitchat::{ChitchatId, Deserializable};
use parking_lot::Mutex;
use tokio::time::Instant;
use types::{NodeId, StartId};

use crate::transport::node_from_address;

/// How long the state of a dead process is kept. It is gossiped for half of this time, so that a
/// crash loop cannot fill the messages.
pub(crate) const DEAD_PROCESS_TTL: Duration = Duration::from_secs(60);
/// Length of the message header: magic number, version and kind.
const HEADER_LEN: usize = 4;
/// Limit on heartbeats and versions. No real process reaches it, and higher values could overflow
/// in chitchat.
const COUNTER_MAX: u64 = 1 << 48;
/// The most processes whose digest fits in a message, at up to 58 bytes each. chitchat panics with
/// more.
const PROCESSES_MAX: usize = 1100;
const NODE_ID_MAX: u64 = 99_999;
/// Maximum decompressed size of a delta, and of one of its blocks.
const DELTA_LEN_MAX: usize = 4 << 20;
const BLOCK_LEN_MAX: usize = 64 << 10;

type Process = (NodeId, StartId);

/// Rejects invalid messages, and limits the number of processes that chitchat tracks.
pub(crate) struct GossipValidator {
    local_process: Process,
    /// The highest heartbeat that peers have reported for this process.
    gossiped_heartbeat: AtomicU64,
    /// The other processes passed on to chitchat, and when each was last mentioned.
    known: Mutex<HashMap<Process, Instant>>,
}

impl GossipValidator {
    pub(crate) fn new(local_process: Process) -> Self {
        Self {
            local_process,
            gossiped_heartbeat: AtomicU64::new(0),
            known: Mutex::default(),
        }
    }

    /// Returns the highest heartbeat that peers have reported for this process.
    pub(crate) fn gossiped_heartbeat(&self) -> u64 {
        self.gossiped_heartbeat.load(Ordering::Relaxed)
    }

    /// Returns the message without the processes that exceed the limit, or `None` if it is invalid.
    ///
    /// Excess processes do not invalidate a message, because correct nodes repeat the ones that
    /// they accepted.
    pub(crate) fn sanitize(&self, message: &[u8]) -> Option<Vec<u8>> {
        let (header, mut rest) = message.split_first_chunk::<HEADER_LEN>()?;
        let [.., kind] = *header;
        // SYN, SYN-ACK and ACK.
        let has_digest = matches!(kind, 0 | 1);
        let has_delta = matches!(kind, 1 | 2);
        let entries = if has_digest {
            Some(parse_digest(&mut rest)?)
        } else {
            None
        };
        if has_delta {
            check_delta(&decompress_delta(rest)?)?;
        }
        let mut sanitized = header.to_vec();
        if let Some(mut entries) = entries {
            self.admit(&mut entries);
            sanitized.extend(u16::try_from(entries.len()).ok()?.to_le_bytes());
            sanitized.extend(entries.iter().flat_map(|entry| entry.bytes));
        }
        sanitized.extend(rest);
        Some(sanitized)
    }

    fn admit(&self, entries: &mut Vec<DigestEntry<'_>>) {
        let now = Instant::now();
        let mut known = self.known.lock();
        known.retain(|_, last_seen| now.duration_since(*last_seen) < DEAD_PROCESS_TTL);
        entries.retain(|entry| {
            if entry.process == self.local_process {
                self.gossiped_heartbeat
                    .fetch_max(entry.heartbeat, Ordering::Relaxed);
                return true;
            }
            let fits = known.len() < PROCESSES_MAX || known.contains_key(&entry.process);
            known.extend(fits.then_some((entry.process, now)));
            fits
        });
    }
}

/// The digest entry of one process.
struct DigestEntry<'a> {
    process: Process,
    heartbeat: u64,
    bytes: &'a [u8],
}

fn parse_digest<'a>(rest: &mut &'a [u8]) -> Option<Vec<DigestEntry<'a>>> {
    let count = u16::deserialize(rest).ok()?;
    let entry = |_| {
        let before = *rest;
        let process = parse_process(rest)?;
        let heartbeat = parse_counter(rest)?;
        // Skip two versions, which chitchat only uses to select its response.
        rest.split_off(..16)?;
        let bytes = before.get(..before.len() - rest.len())?;
        Some(DigestEntry {
            process,
            heartbeat,
            bytes,
        })
    };
    (0..count).map(entry).collect()
}

fn parse_process(rest: &mut &[u8]) -> Option<Process> {
    let id = ChitchatId::deserialize(rest).ok()?;
    let node = node_from_address(id.gossip_advertise_addr)?;
    let is_valid = node.as_u64() <= NODE_ID_MAX && *id.node_id == node.to_string();
    is_valid.then_some((node, StartId::new(id.generation_id)))
}

fn parse_counter(rest: &mut &[u8]) -> Option<u64> {
    let count = u64::deserialize(rest).ok()?;
    (count < COUNTER_MAX).then_some(count)
}

/// Decompresses a delta, which is a sequence of blocks with a tag and a length each.
fn decompress_delta(mut rest: &[u8]) -> Option<Vec<u8>> {
    let mut delta = Vec::new();
    while let tag @ 1.. = *rest.split_off_first()? {
        let len = u16::deserialize(&mut rest).ok()?;
        let block = rest.split_off(..usize::from(len))?;
        match tag {
            1 => delta.extend(zstd::bulk::decompress(block, BLOCK_LEN_MAX).ok()?),
            _ => delta.extend(block),
        }
        (delta.len() <= DELTA_LEN_MAX).then_some(())?;
    }
    Some(delta)
}

/// Checks that a delta's versions are in range and never decrease, and that it deletes no key,
/// which Sarsen never does.
fn check_delta(mut rest: &[u8]) -> Option<()> {
    let rest = &mut rest;
    let mut last = 0;
    while let Some(tag) = rest.split_off_first() {
        let (version, deleted) = match tag {
            // The next process, the version up to which its keys were deleted, and the version
            // after which the delta starts.
            0 => {
                parse_process(rest)?;
                let deleted = parse_counter(rest)?;
                parse_counter(rest)?;
                last = 0;
                (0, deleted > 0)
            }
            // A key and its value.
            1 => {
                String::deserialize(rest).ok()?;
                String::deserialize(rest).ok()?;
                (parse_counter(rest)?, *rest.split_off_first()? > 0)
            }
            // The newest version.
            _ => (parse_counter(rest)?, false),
        };
        (version >= last && !deleted).then_some(())?;
        last = version;
    }
    Some(())
}
