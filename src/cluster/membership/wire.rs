//! Gossip messages and their encoding, which is that of chitchat 0.11, as release 0.1.0 uses it.
//!
//! Integers are little-endian, and a string follows its `u16` length. Zeros stand where that format
//! describes deleted keys, which Sarsen does not have.
//!
//! ```text
//! message = 53 b0 00 (00 digest cluster:string | 01 digest delta | 02 delta)
//! digest  = count:u16 (process heartbeat:u64 0:u64 version:u64)*
//! process = node:decimal string, start:u64, 06, fd00::node as an IPv6 address, 01 00
//! delta   = ((01 for zstd | 02 for plain) length:u16 bytes)* 00, and the joined bytes are item*
//! item    = 00 process 0:u64 after:u64 | 01 key:string text:string version:u64 00 | 02 version:u64
//! ```

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use types::{NodeId, StartId};

/// Maximum size of a message, in bytes.
const MESSAGE_LEN_MAX: usize = 64 << 10;
/// The most other processes that a digest can list, at up to 58 bytes each.
pub(crate) const PROCESSES_MAX: usize = 1100;
const NODE_ID_MAX: u64 = 99_999;
/// Limit on heartbeats and versions. No real process reaches it, and it rules out an overflow.
const COUNTER_MAX: u64 = 1 << 48;
/// Maximum decompressed size of a delta, and of one of its blocks.
const DELTA_LEN_MAX: usize = 4 << 20;
const BLOCK_LEN_MAX: usize = 64 << 10;
const MAGIC: &[u8] = &[0x53, 0xb0, 0];

/// One run of a node.
pub(crate) type Process = (NodeId, StartId);

/// A step of an exchange. A digest lists what its sender has, and a delta what its receiver lacks.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Message {
    /// Starts an exchange within the named cluster.
    Syn(Vec<Summary>, String),
    SynAck(Vec<Summary>, Vec<Update>),
    Ack(Vec<Update>),
}

/// The entry of one process in a digest.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) process: Process,
    pub(crate) heartbeat: u64,
    /// The highest version among its values.
    pub(crate) version: u64,
}

/// The entry of one process in a delta.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Update {
    pub(crate) process: Process,
    /// The version that the receiver must have.
    pub(crate) after: u64,
    /// The next values, by ascending version.
    pub(crate) values: Vec<Value>,
}

/// A key and its value. A process numbers its writes to all keys with one counter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Value {
    pub(crate) key: Arc<str>,
    pub(crate) text: Arc<str>,
    pub(crate) version: u64,
}

impl Message {
    /// Encodes the message. Each update ends before its first value that does not fit.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = MAGIC.to_vec();
        match self {
            Self::Syn(digest, cluster) => {
                out.push(0);
                put_digest(&mut out, digest);
                put_string(&mut out, cluster);
            }
            Self::SynAck(digest, delta) => {
                out.push(1);
                put_digest(&mut out, digest);
                put_delta(&mut out, delta);
            }
            Self::Ack(delta) => {
                out.push(2);
                put_delta(&mut out, delta);
            }
        }
        out.into()
    }

    /// Decodes a message. Returns `None` if it is malformed or exceeds a limit.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        (bytes.len() <= MESSAGE_LEN_MAX).then_some(())?;
        let rest = &mut bytes.strip_prefix(MAGIC)?;
        let message = match rest.try_get_u8().ok()? {
            0 => Self::Syn(get_digest(rest)?, get_string(rest)?.to_owned()),
            1 => Self::SynAck(get_digest(rest)?, get_delta(&join_blocks(rest)?)?),
            2 => Self::Ack(get_delta(&join_blocks(rest)?)?),
            _ => return None,
        };
        rest.is_empty().then_some(message)
    }
}

fn put_len(out: &mut Vec<u8>, len: usize) {
    out.put_u16_le(u16::try_from(len).expect("every part is shorter than a message"));
}

fn put_string(out: &mut Vec<u8>, text: &str) {
    put_len(out, text.len());
    out.put_slice(text.as_bytes());
}

fn get_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = rest.try_get_u16_le().ok()?;
    rest.split_off(..usize::from(len))
}

fn get_string<'a>(rest: &mut &'a [u8]) -> Option<&'a str> {
    str::from_utf8(get_bytes(rest)?).ok()
}

fn get_counter(rest: &mut &[u8]) -> Option<u64> {
    let counter = rest.try_get_u64_le().ok()?;
    (counter < COUNTER_MAX).then_some(counter)
}

fn put_process(out: &mut Vec<u8>, (node, start): Process) {
    put_string(out, &node.to_string());
    out.put_u64_le(start.as_u64());
    out.push(6);
    out.put_u128(0xfd00 << 112 | u128::from(node.as_u64()));
    out.put_u16_le(1);
}

fn get_process(rest: &mut &[u8]) -> Option<Process> {
    let mut fields = *rest;
    let node = get_string(&mut fields)?.parse().ok()?;
    let start = fields.try_get_u64_le().ok()?;
    let process = (NodeId::new(node), StartId::new(start));
    let mut canonical = Vec::with_capacity(64);
    put_process(&mut canonical, process);
    *rest = rest.strip_prefix(canonical.as_slice())?;
    (node <= NODE_ID_MAX).then_some(process)
}

fn put_digest(out: &mut Vec<u8>, digest: &[Summary]) {
    put_len(out, digest.len());
    for summary in digest {
        put_process(out, summary.process);
        for counter in [summary.heartbeat, 0, summary.version] {
            out.put_u64_le(counter);
        }
    }
}

fn get_digest(rest: &mut &[u8]) -> Option<Vec<Summary>> {
    let count = rest.try_get_u16_le().ok()?;
    let summary = |_| {
        let (process, heartbeat) = (get_process(rest)?, get_counter(rest)?);
        get_counter(rest)?;
        let version = get_counter(rest)?;
        Some(Summary {
            process,
            heartbeat,
            version,
        })
    };
    (0..count).map(summary).collect()
}

/// Writes one plain block. Deltas are small and rare, so compression would only cost time.
fn put_delta(out: &mut Vec<u8>, delta: &[Update]) {
    let room = MESSAGE_LEN_MAX.saturating_sub(out.len() + 4);
    let mut items = Vec::new();
    for update in delta {
        let mut end = items.len();
        items.push(0);
        put_process(&mut items, update.process);
        items.put_u64_le(0);
        items.put_u64_le(update.after);
        for value in &update.values {
            items.push(1);
            put_string(&mut items, &value.key);
            put_string(&mut items, &value.text);
            items.put_u64_le(value.version);
            items.push(0);
            if items.len() > room {
                break;
            }
            end = items.len();
        }
        items.truncate(end);
    }
    if !items.is_empty() {
        out.push(2);
        put_len(out, items.len());
        out.extend(items);
    }
    out.push(0);
}

fn join_blocks(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let mut items = Vec::new();
    while items.len() <= DELTA_LEN_MAX {
        match rest.try_get_u8().ok()? {
            0 => return Some(items),
            1 => items.extend(zstd::bulk::decompress(get_bytes(rest)?, BLOCK_LEN_MAX).ok()?),
            2 => items.extend(get_bytes(rest)?),
            _ => break,
        }
    }
    None
}

fn get_delta(mut items: &[u8]) -> Option<Vec<Update>> {
    let rest = &mut items;
    let mut delta: Vec<Update> = Vec::new();
    while let Ok(tag) = rest.try_get_u8() {
        if tag == 0 {
            let process = get_process(rest)?;
            (get_counter(rest)? == 0).then_some(())?;
            delta.push(Update {
                process,
                after: get_counter(rest)?,
                values: Vec::new(),
            });
            continue;
        }
        let values = &mut delta.last_mut()?.values;
        let last = values.last().map_or(0, |value| value.version);
        match tag {
            1 => {
                let (key, text) = (get_string(rest)?.into(), get_string(rest)?.into());
                let version = get_counter(rest)?;
                (version > last && rest.try_get_u8() == Ok(0)).then_some(())?;
                values.push(Value { key, text, version });
            }
            // A version without a value. Only a deleted key would need it.
            2 if get_counter(rest)? >= last => {}
            _ => return None,
        }
    }
    Some(delta)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeStatus;

    /// Messages of release 0.1.0, between node 1 with one drive and node 2 with 150.
    const SYN: &[u8] = include_bytes!("golden/syn.bin");
    const SYN_ACK_EMPTY: &[u8] = include_bytes!("golden/syn_ack_empty.bin");
    const SYN_ACK: &[u8] = include_bytes!("golden/syn_ack.bin");
    /// Its delta has two compressed blocks.
    const ACK: &[u8] = include_bytes!("golden/ack.bin");

    fn process(node: u64) -> Process {
        (NodeId::new(node), StartId::new(11 * node))
    }

    #[test]
    fn released_digests_decode_and_encode_unchanged() {
        let Some(Message::Syn(digest, cluster)) = Message::decode(SYN) else {
            panic!("not a SYN");
        };
        let entries = digest
            .iter()
            .map(|it| (it.process, it.heartbeat, it.version));
        assert_eq!(cluster, "ring");
        assert_eq!(
            Vec::from_iter(entries),
            [(process(1), 5, 2), (process(2), 7, 6)]
        );
        for message in [SYN, SYN_ACK_EMPTY] {
            assert_eq!(Message::decode(message).unwrap().encode(), message);
        }
    }

    #[test]
    fn released_deltas_decode_and_encode_unchanged_but_for_compression() {
        for (message, delta_at, node, index, drives) in
            [(SYN_ACK, 114, 1, 7, 1), (ACK, 4, 2, 9, 150)]
        {
            let decoded = Message::decode(message).unwrap();
            let (Message::SynAck(_, delta) | Message::Ack(delta)) = &decoded else {
                panic!("no delta");
            };
            assert_eq!(
                (delta.len(), delta[0].process, delta[0].after),
                (1, process(node), 0)
            );
            let values = delta[0].values.iter();
            let status = NodeStatus::from_key_values(values.map(|it| (&*it.key, &*it.text)));
            assert_eq!((status.applied_index, status.drives.len()), (index, drives));

            let parts = |message: &[u8]| {
                let (start, mut blocks) = message.split_at(delta_at);
                (start.to_vec(), join_blocks(&mut blocks).unwrap())
            };
            assert_eq!(parts(&decoded.encode()), parts(message));
            assert!((0..message.len()).all(|len| Message::decode(&message[..len]).is_none()));
        }
    }

    /// A longer message would be rejected, and a gap in an update would never be filled.
    #[test]
    fn full_message_has_the_first_values_of_each_update() {
        let update = |node, lens: &[usize]| Update {
            process: process(node),
            after: 0,
            values: Vec::from_iter((1..).zip(lens).map(|(version, len)| Value {
                key: "k".into(),
                text: "v".repeat(*len).into(),
                version,
            })),
        };
        let digest = || {
            Vec::from_iter((0..=PROCESSES_MAX).map(|_| Summary {
                process: process(NODE_ID_MAX),
                heartbeat: 1,
                version: 1,
            }))
        };
        let delta = vec![
            update(1, &[900, 900, 1]),
            update(2, &[900]),
            update(3, &[1]),
        ];
        let sent = Message::SynAck(digest(), vec![update(1, &[900]), update(3, &[1])]);
        assert_eq!(
            Message::decode(&Message::SynAck(digest(), delta).encode()),
            Some(sent)
        );

        let encoded_len = |len| Message::Ack(vec![update(1, &[len])]).encode().len();
        let longest = MESSAGE_LEN_MAX - encoded_len(0);
        assert_eq!(
            [longest, longest + 1].map(encoded_len),
            [MESSAGE_LEN_MAX, 5]
        );
    }
}
