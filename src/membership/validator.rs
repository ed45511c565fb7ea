//! What the protocol would believe and must not. It checks nothing that it is told, and does not show what is in a message, so
//! the bytes are read here first: a head, in some kinds a digest of heartbeats, in some a compressed delta of what processes said.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use chitchat::{ChitchatId, Deserializable};
use parking_lot::Mutex;
use tokio::time::Instant;
use types::{NodeId, StartId};

use crate::transport::node_from_address;

/// What is known of a dead process is forgotten after this time, and spread for half of it: a
/// process that is started over and over must not fill the messages.
pub(crate) const DEAD_PROCESS_TTL: Duration = Duration::from_secs(60);
/// Magic number, version and kind, with which each message begins.
const HEADER_LEN: usize = 4;
/// No process lives to count so far, in heartbeats or in versions. The protocol would overflow at last.
const COUNTER_MAX: u64 = 1 << 48;
/// A digest of so many processes just fits a message; with more the protocol panics. Each takes up to 58 bytes.
const PROCESSES_MAX: usize = 1100;
const NODE_ID_MAX: u64 = 99_999;
/// The longest delta once it is unpacked, and the longest of its blocks.
const DELTA_LEN_MAX: usize = 4 << 20;
const BLOCK_LEN_MAX: usize = 64 << 10;

type Process = (NodeId, StartId);

/// Reads messages before the protocol does.
pub(crate) struct GossipValidator {
    local_process: Process,
    /// The highest heartbeat that others believe of this process.
    gossiped_heartbeat: AtomicU64,
    /// The other processes that the protocol may know, and when they were last told of.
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

    /// The highest heartbeat of this process that another told of.
    pub(crate) fn gossiped_heartbeat(&self) -> u64 {
        self.gossiped_heartbeat.load(Ordering::Relaxed)
    }

    /// The message without the processes for which there is no room, or `None` if it tells of what cannot be. A crowd is
    /// not refused whole, since honest nodes repeat the part of it that they took.
    pub(crate) fn sanitize(&self, message: &[u8]) -> Option<Vec<u8>> {
        let (header, mut rest) = message.split_first_chunk::<HEADER_LEN>()?;
        let [.., kind] = *header;
        // SYN, SYN-ACK and ACK.
        let (has_digest, has_delta) = (matches!(kind, 0 | 1), matches!(kind, 1 | 2));
        let entries = match has_digest {
            true => Some(parse_digest(&mut rest)?),
            false => None,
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
        let (now, mut known) = (Instant::now(), self.known.lock());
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

/// What a digest says of one process.
struct DigestEntry<'a> {
    process: Process,
    heartbeat: u64,
    bytes: &'a [u8],
}

fn parse_digest<'a>(rest: &mut &'a [u8]) -> Option<Vec<DigestEntry<'a>>> {
    let count = u16::deserialize(rest).ok()?;
    let entry = |_| {
        let before = *rest;
        let (process, heartbeat) = (parse_process(rest)?, parse_counter(rest)?);
        // Two versions follow, by which the protocol only chooses what to answer.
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

/// The bytes of a delta: blocks, each behind a tag and its length.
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

/// Passes a delta whose versions rise and can be, and in which no key is deleted: none ever is.
fn check_delta(mut rest: &[u8]) -> Option<()> {
    let rest = &mut rest;
    let mut last = 0;
    while let Some(tag) = rest.split_off_first() {
        let (version, deleted) = match tag {
            // Another process, up to which version its keys were deleted, and behind which one the delta begins.
            0 => {
                let (_, deleted, _) = (
                    parse_process(rest)?,
                    parse_counter(rest)?,
                    parse_counter(rest)?,
                );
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
