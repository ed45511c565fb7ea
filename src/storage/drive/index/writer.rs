//! Writes run files sequentially.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use super::block::{BlockBuilder, common_prefix_len};
use super::encryption::{HASH_LEN, RunCipher, RunId, RunKeys, Section};
use super::filter::BloomFilter;
use super::meta::RunMeta;
use super::run::Footer;
use super::tags::{TagMarker, Tagger};
use super::{filter_key, metadata_space, varint};
use crate::api::Error;
use crate::os_error::from_io;

/// A block is finished once it reaches this many bytes.
const BLOCK_LEN: usize = 16 * 1024;
/// Size of the write buffer in bytes.
const BUFFER_LEN: usize = 512 * 1024;
/// The file is synced after this many bytes, so that the dirty pages of a large compaction do not
/// delay the next commit's sync.
const SYNC_INTERVAL_BYTES: u64 = 16 * 1024 * 1024;

/// Writes a run. The file is invalid until [`RunWriter::finish`] succeeds, and the caller must
/// remove it after a failure.
pub(crate) struct RunWriter {
    /// The run's file, and its copy if it has one.
    files: Vec<File>,
    buffer: Vec<u8>,
    /// Length of the file so far, including buffered bytes.
    len: u64,
    unsynced: u64,
    id: RunId,
    run_keys: RunKeys,
    key: RunCipher,
    block: BlockBuilder,
    /// The last key of the block before this one.
    prev_block_last: Vec<u8>,
    /// The current block's key in the block index.
    separator: Vec<u8>,
    first: Vec<u8>,
    last: Vec<u8>,
    index: Vec<u8>,
    blocks: u64,
    entries: u64,
    deletions: u64,
    filter: BloomFilter,
    marker: Option<TagMarker>,
}

impl RunWriter {
    /// Creates the file, which must not exist. `max_entries` sizes the Bloom filter. `id` must not
    /// have been used on this drive before.
    pub(crate) fn create(
        path: &Path,
        id: RunId,
        run_keys: &RunKeys,
        max_entries: u64,
    ) -> Result<Self, Error> {
        Ok(Self {
            files: vec![create_file(path)?],
            buffer: Vec::with_capacity(BUFFER_LEN + 2 * BLOCK_LEN),
            len: 0,
            unsynced: 0,
            id,
            run_keys: run_keys.clone(),
            key: run_keys.cipher(id),
            block: BlockBuilder::default(),
            prev_block_last: Vec::new(),
            separator: Vec::new(),
            first: Vec::new(),
            last: Vec::new(),
            index: Vec::new(),
            blocks: 0,
            entries: 0,
            deletions: 0,
            filter: BloomFilter::new(max_entries),
            marker: None,
        })
    }

    /// Marks the tags of long keys in the filter. Must be called before the first entry is added.
    pub(crate) fn with_tags(mut self, tagger: Tagger) -> Self {
        self.marker = Some(TagMarker::new(tagger));
        self
    }

    /// Also writes an identical copy at `path`. Must be called before the first entry is added.
    pub(crate) fn with_copy(mut self, path: &Path) -> Result<Self, Error> {
        self.files.push(create_file(path)?);
        Ok(self)
    }

    fn for_each_file(&self, operation: impl Fn(&File) -> io::Result<()>) -> Result<(), Error> {
        self.files
            .iter()
            .try_for_each(operation)
            .map_err(|error| from_io(&error))
    }

    /// Appends an entry, or a deletion if `value` is `None`.
    ///
    /// # Errors
    ///
    /// [`Error::Corrupt`] unless keys are strictly increasing. After any error the run must be
    /// discarded.
    pub(crate) fn add(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
        if self.entries == 0 {
            self.first = key.to_vec();
        } else if key <= self.last.as_slice() {
            return Err(Error::Corrupt(
                "cannot write index file: entries are not sorted",
            ));
        }
        let record_key = filter_key(key);
        if self.entries == 0 || record_key != filter_key(&self.last) {
            self.filter.insert(self.run_keys.filter_hash(record_key));
            self.marker.iter_mut().for_each(TagMarker::begin_key);
        }
        // Losing a block loses its whole key range in older runs too. A block with both metadata
        // and records would put all records before its own at risk.
        let starts_space = metadata_space(key) != metadata_space(&self.last);
        if starts_space && !self.block.is_empty() {
            self.finish_block()?;
        }
        if self.block.is_empty() {
            let shared = if self.blocks == 0 {
                0
            } else {
                common_prefix_len(&self.prev_block_last, key)
            };
            let shortest = key.get(..=shared).unwrap_or(key);
            let separator = match (starts_space, metadata_space(key)) {
                (false, _) => shortest,
                (true, Some(_)) => key,
                (true, None) => record_key.max(shortest),
            };
            separator.clone_into(&mut self.separator);
        }
        if let Some(marker) = &mut self.marker
            && self.separator.as_slice() > record_key
        {
            let block = usize::try_from(self.blocks).unwrap_or(usize::MAX);
            marker.add(&mut self.filter, &self.run_keys, block, (key, value));
        }
        self.block.add(&self.last, key, value)?;
        self.last.clear();
        self.last.extend_from_slice(key);
        self.entries += 1;
        self.deletions += u64::from(value.is_none());
        if self.block.len() >= BLOCK_LEN {
            self.finish_block()?;
        }
        Ok(())
    }

    /// Writes the remaining sections and syncs the file. To install the run, the caller must sync
    /// the directory and then write a manifest that lists it.
    pub(crate) fn finish(mut self) -> Result<RunMeta, Error> {
        if !self.block.is_empty() {
            self.finish_block()?;
        }
        let filter_offset = self.len;
        self.filter.shrink();
        let mut bytes = Vec::new();
        self.filter.write_to(&mut bytes);
        let filter_len = self.append(Section::Filter, bytes)?;
        let mut bytes = Vec::with_capacity(self.index.len() + 64);
        for key in [&self.first, &self.last] {
            varint::encode(&mut bytes, len32(key.len())?);
            bytes.extend_from_slice(key);
        }
        bytes.append(&mut self.index);
        let index_len = self.append(Section::Index, bytes)?;
        let footer = Footer {
            id: self.id,
            entries: self.entries,
            deletions: self.deletions,
            blocks: self.blocks,
            filter_offset,
            filter_len,
            index_len,
        };
        self.append(Section::Footer, footer.to_bytes())?;
        self.flush_buffer()?;
        self.for_each_file(File::sync_all)?;
        Ok(RunMeta {
            id: self.id,
            entries: self.entries,
            deletions: self.deletions,
            bytes: self.len,
            first: self.first.into(),
            last: self.last.into(),
        })
    }

    fn finish_block(&mut self) -> Result<(), Error> {
        let offset = self.buffer.len();
        self.block.finish_into(&mut self.buffer);
        self.key
            .encrypt(Section::Block(self.blocks), &mut self.buffer, offset);
        let len = self.buffer.len() - offset;
        varint::encode(&mut self.index, len32(self.separator.len())?);
        self.index.extend_from_slice(&self.separator);
        varint::encode(&mut self.index, len32(len)?);
        self.prev_block_last.clone_from(&self.last);
        self.blocks += 1;
        self.advance(len)
    }

    /// Appends a section and its hash, and returns their total length.
    fn append(&mut self, section: Section, bytes: Vec<u8>) -> Result<u64, Error> {
        let offset = self.buffer.len();
        self.buffer.extend_from_slice(&bytes);
        self.key.encrypt(section, &mut self.buffer, offset);
        let len = bytes.len() + HASH_LEN;
        self.advance(len)?;
        Ok(len as u64)
    }

    fn advance(&mut self, len: usize) -> Result<(), Error> {
        self.len += len as u64;
        if self.buffer.len() >= BUFFER_LEN {
            self.flush_buffer()
        } else {
            Ok(())
        }
    }

    fn flush_buffer(&mut self) -> Result<(), Error> {
        self.for_each_file(|mut file| file.write_all(&self.buffer))?;
        self.unsynced += self.buffer.len() as u64;
        self.buffer.clear();
        if self.unsynced >= SYNC_INTERVAL_BYTES {
            self.unsynced = 0;
            self.for_each_file(File::sync_data)?;
        }
        Ok(())
    }
}

fn create_file(path: &Path) -> Result<File, Error> {
    File::create_new(path).map_err(|error| from_io(&error))
}

fn len32(len: usize) -> Result<u32, Error> {
    u32::try_from(len).map_err(|_| Error::Corrupt("cannot write index file: an entry is too long"))
}
