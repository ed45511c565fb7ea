//! Fuzz targets for the runs of the index.

use std::fs::File;
use std::io::Write;
use std::ops::ControlFlow;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{MemfdFlags, memfd_create};

use super::block::{BlockBuilder, BlockCursor};
use super::encryption::Section;
use super::run::Footer;
use super::{BlockCache, ReadMode, Run, RunId, RunKeys, RunMeta, varint};
use crate::fuzz::drive_keys;

type Entries = Vec<(Vec<u8>, Option<Vec<u8>>)>;

fn read_entries(block: &[u8]) -> Option<Entries> {
    let mut cursor = BlockCursor::default();
    let mut entries = Entries::new();
    cursor.reset(block).ok()?;
    while cursor.advance(block).ok()? {
        let value = cursor.value().map(|range| block[range].to_vec());
        entries.push((cursor.key().to_vec(), value));
    }
    Some(entries)
}

/// Scans and searches an index block, then checks that a rebuilt block holds the same entries.
pub fn index_block(input: &[u8]) -> Option<()> {
    let mut entries = read_entries(input)?;
    let mut cursor = BlockCursor::default();
    cursor.reset(input).ok()?;
    for (key, _) in entries.iter().take(32) {
        if cursor.seek(input, key) == Ok(true) {
            assert!(cursor.key() >= key.as_slice());
        }
    }

    entries.sort();
    entries.dedup_by(|a, b| a.0 == b.0);
    let mut builder = BlockBuilder::default();
    let mut last = &[][..];
    let mut block = Vec::new();
    for (key, value) in &entries {
        assert_eq!(builder.add(last, key, value.as_deref()), Ok(()));
        last = key;
    }
    builder.finish_into(&mut block);
    assert_eq!(read_entries(&block).as_ref(), Some(&entries));
    assert_eq!(cursor.reset(&block), Ok(()));
    for (key, _) in &entries {
        assert_eq!(cursor.seek(&block, key), Ok(true));
        assert_eq!(cursor.key(), key);
    }
    Some(())
}

/// Assembles a run file with valid hashes.
///
/// The input is a list of length-prefixed fields: a mask that is XORed into the footer, the filter,
/// the start of the block index, and then the first key and the bytes of each block.
fn assemble_run(input: &[u8], run_keys: &RunKeys) -> Option<(Vec<u8>, RunMeta)> {
    let mut pos = 0;
    let mut next_field = || {
        let (field, next) = varint::decode_bytes(input, pos)?;
        pos = next;
        Some(field)
    };
    let mask = next_field()?;
    let filter = next_field()?;
    let mut index = next_field()?.to_vec();
    let id = RunId(1);
    let mut file = Vec::new();
    let mut blocks = 0;
    let mut append = |section, bytes: &[u8]| {
        let start = file.len();
        file.extend(bytes);
        run_keys.cipher(id).encrypt(section, &mut file, start);
        (start as u64, (file.len() - start) as u64)
    };
    while let (Some(first), Some(block)) = (next_field(), next_field()) {
        varint::encode(&mut index, first.len() as u32);
        index.extend(first);
        varint::encode(&mut index, append(Section::Block(blocks), block).1 as u32);
        blocks += 1;
    }
    let (filter_offset, filter_len) = append(Section::Filter, filter);
    let footer = Footer {
        id,
        entries: 1,
        deletions: 0,
        blocks,
        filter_offset,
        filter_len,
        index_len: append(Section::Index, &index).1,
    };
    let mut masked = footer.to_bytes();
    masked.iter_mut().zip(mask).for_each(|(a, b)| *a ^= b);
    append(Section::Footer, &masked);
    let (first, pos) = varint::decode_bytes(&index, 0).unwrap_or_default();
    let (last, _) = varint::decode_bytes(&index, pos).unwrap_or_default();
    let meta = RunMeta {
        id,
        entries: footer.entries,
        deletions: footer.deletions,
        bytes: file.len() as u64,
        first: first.into(),
        last: last.into(),
    };
    Some((file, meta))
}

/// Opens, verifies, searches and scans a run file that is held in memory.
pub fn index_run(input: &[u8]) -> Option<()> {
    let run_keys = RunKeys::new(&drive_keys());
    let (bytes, meta) = assemble_run(input, &run_keys)?;
    let mut file = File::from(memfd_create("run", MemfdFlags::CLOEXEC).expect("memfd_create"));
    file.write_all(&bytes).expect("write to a memfd");
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let cache = Arc::new(BlockCache::new(1 << 20));
    let run = Arc::new(Run::open(Path::new(&path), &meta, &run_keys, cache).ok()?);

    let _ = run.verify(|| ControlFlow::Continue(()));
    let _ = run.damaged_ranges();
    run.may_contain(run_keys.filter_hash(&meta.first));
    run.has_readable_entry(&meta.last);
    let mut iter = run.iter_from(b"", ReadMode::Scan).ok()?;
    let mut entries = 0;
    while iter.advance().ok()? {
        entries += 1;
        assert!(iter.key().is_some() && entries < bytes.len());
    }
    Some(())
}
