//! Log replay at startup, and sequential reading of segments.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering;

use rustix::fs::{Advice, SeekFrom};
use rustix::io::Errno;
use types::DriveId;

use super::batch::{self, ALIGN, Batch, HEADER_LEN};
use super::log::LogPosition;
use super::parity::{correct, parity_of, xor_into};
use super::segment::{Contents, FIRST_BATCH_OFFSET, MAX_ENTRY_LEN, OpenSegment, Segment, Segments};
use crate::os_error::is_unreadable;

/// How many bytes past the last valid batch to search for another. This exceeds the maximum batch
/// length, so the successor of a damaged batch starts within it.
const LOOK_AHEAD: u64 = 2 * MAX_ENTRY_LEN as u64;
/// Size of the first read. It is small because most segments examined at startup are empty. It
/// still exceeds the kernel's read-ahead after the segment header, which is no longer reported as a
/// hole.
const WINDOW_MIN: usize = 64 << 10;
/// Maximum read size. Each read doubles the size of the previous one.
const WINDOW_MAX: usize = 1 << 20;

/// The result of replaying the log tail.
pub(super) struct ReplayOutcome {
    /// Where the next batch goes.
    pub(super) end: LogPosition,
    /// The segment that contains `end`, or `None` if it is missing or unreadable.
    pub(super) active: Option<OpenSegment>,
    /// The spare segments that follow it, in order.
    pub(super) spares: Vec<OpenSegment>,
    /// The first damage found. A torn final batch is not damage.
    pub(super) damage: Option<&'static str>,
}

/// Calls `apply` for each valid batch from `from` on, with its segment and offset.
///
/// `ids` lists the segment files in order. `apply` returns whether the entries were well-formed. A
/// batch torn by a crash ends the log. A gap before a later batch is reported as damage, and replay
/// continues after it.
///
/// Each segment is synced first, because unsynced writes of a killed process are about to become
/// visible. It is then read from the disk: after a failed sync, even in an earlier process, the
/// page cache can hold data that never reached the disk, and later syncs report no error.
///
/// One unreadable block per segment is left to parity; more fail the replay.
pub(super) fn replay(
    segments: &Segments,
    drive: DriveId,
    ids: &[u64],
    from: LogPosition,
    writable: bool,
    mut apply: impl FnMut(&Batch<'_>, &Segment, u32) -> bool,
) -> io::Result<ReplayOutcome> {
    let mut out = ReplayOutcome {
        end: from,
        active: None,
        spares: Vec::new(),
        damage: None,
    };
    let mut expected = from.segment;
    for id in ids.iter().copied().filter(|id| *id >= from.segment) {
        let start_offset = if id == from.segment {
            from.offset
        } else {
            FIRST_BATCH_OFFSET
        };
        let contents = match start_offset {
            FIRST_BATCH_OFFSET => Contents::SpareUnlessFrom(out.end.next_batch),
            _ => Contents::Batches,
        };
        let Some(segment) = segments.open_segment(id, writable, contents)? else {
            // Without its header, a segment with batches cannot be distinguished from a spare, so
            // assume damage. The log continues after it, so that the next startup does not see it
            // again.
            out.damage = out.damage.or(Some("a log segment header is damaged"));
            expected = id + 1;
            segments.reserve_id(id);
            let previous = out.active.take().into_iter().chain(out.spares.drain(..));
            previous.for_each(|previous| segments.insert(previous.segment));
            continue;
        };
        if id != expected {
            out.damage = out.damage.or(Some("a log segment is missing"));
        }
        expected = id + 1;
        segment
            .used
            .store(u64::from(start_offset), Ordering::Relaxed);
        if writable {
            segment.file.sync_data()?;
        }
        let mut reader =
            SegmentReader::bypassing_cache(&segment, drive, segments.open_direct(id, false)?)?;
        reader.enable_repair(segments, 1);
        let found = replay_segment(&mut reader, start_offset, &mut out, &mut apply)?;
        if found || id == from.segment {
            if let Some(previous) = out.active.replace(segment.clone()) {
                segments.insert(previous.segment);
            }
            // Empty segments before a used one must not become spares.
            out.spares
                .drain(..)
                .for_each(|unused| segments.insert(unused.segment));
        } else {
            out.spares.push(segment);
        }
    }
    if out.active.is_none()
        && (out.end
            != LogPosition {
                segment: 1,
                offset: FIRST_BATCH_OFFSET,
                next_batch: 1,
                prev_crc: 0,
            }
            || !ids.is_empty())
    {
        out.damage = out.damage.or(Some("the end of the log is missing"));
    }
    Ok(out)
}

/// Replays one segment. Returns `true` if it contains a batch of the log tail.
fn replay_segment(
    reader: &mut SegmentReader<'_>,
    start_offset: u32,
    out: &mut ReplayOutcome,
    apply: &mut impl FnMut(&Batch<'_>, &Segment, u32) -> bool,
) -> io::Result<bool> {
    let mut pos = u64::from(start_offset);
    let mut found = false;
    loop {
        let segment = reader.segment;
        let next = out.end.next_batch;
        let valid = match reader.load(pos)? {
            Some(batch) if batch.header.number >= next => {
                // Batch numbers may skip, so detect gaps by the checksum chain.
                if batch.header.prev_crc != out.end.prev_crc && out.damage.is_none() {
                    out.damage = Some("a log batch is damaged or missing");
                }
                let offset = u32::try_from(pos).map_err(io::Error::other)?;
                if !apply(&batch.as_batch(), segment, offset) {
                    out.damage = out.damage.or(Some("malformed log entry"));
                }
                Some((batch.header, batch.crc, batch.end))
            }
            _ => None,
        };
        match valid {
            Some((header, crc, end)) => {
                pos = end;
                found = true;
                out.end = LogPosition {
                    segment: segment.id,
                    offset: u32::try_from(pos).map_err(io::Error::other)?,
                    next_batch: header.number + 1,
                    prev_crc: crc,
                };
                segment.used.store(pos, Ordering::Relaxed);
                segment.last_batch.store(header.number, Ordering::Relaxed);
            }
            None => match reader.find_later_batch(pos, next)? {
                Some(later) => pos = later,
                None => return Ok(found),
            },
        }
    }
}

/// Whether a read may use the page cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    /// A buffered read.
    PageCache,
    /// A direct read.
    Disk,
}

/// A batch that passed its checksum, possibly after reconstruction.
pub(super) struct LoadedBatch {
    pub(super) header: batch::Header,
    pub(super) crc: u64,
    /// Header, entries and padding.
    pub(super) bytes: Vec<u8>,
    /// Its offset in the segment.
    pub(super) start: u64,
    /// The offset after it, and after its parity block if that is intact.
    pub(super) end: u64,
}

impl LoadedBatch {
    /// Borrows its entries.
    pub(super) fn as_batch(&self) -> Batch<'_> {
        let body = HEADER_LEN..HEADER_LEN + self.header.body_len as usize;
        Batch {
            header: self.header,
            crc: self.crc,
            body: self.bytes.get(body).unwrap_or_default(),
        }
    }
}

/// Reads batches of one segment through a window.
pub(super) struct SegmentReader<'s> {
    segment: &'s OpenSegment,
    drive: DriveId,
    /// `None` accepts any nonce.
    nonce: Option<u64>,
    /// Receives reconstructed blocks; `None` if the log has no parity.
    repair: Option<&'s Segments>,
    /// Offsets of unreadable blocks, which read as zeros and so fail their batch's checksum.
    unreadable: BTreeSet<u64>,
    max_unreadable: usize,
    /// The segment's file, opened with `O_DIRECT`.
    direct: Option<File>,
    /// The loaded blocks, as a range of `buffer` that is aligned for direct I/O.
    window: Range<usize>,
    window_offset: u64,
    window_source: Source,
    buffer: Vec<u8>,
}

impl<'s> SegmentReader<'s> {
    /// Creates a buffered reader. The segment's header must have been read, to supply its nonce.
    pub(super) fn new(segment: &'s OpenSegment, drive: DriveId) -> Self {
        Self {
            segment,
            drive,
            nonce: Some(segment.nonce),
            repair: None,
            unreadable: BTreeSet::new(),
            max_unreadable: 0,
            direct: None,
            window: 0..0,
            window_offset: 0,
            window_source: Source::PageCache,
            buffer: Vec::new(),
        }
    }

    /// Creates a reader that bypasses the page cache through `direct`. Without a direct handle, it
    /// asks the kernel to drop the cached pages instead.
    pub(super) fn bypassing_cache(
        segment: &'s OpenSegment,
        drive: DriveId,
        direct: Option<File>,
    ) -> io::Result<Self> {
        let mut reader = Self::new(segment, drive);
        match direct {
            Some(direct) => reader.direct = Some(direct),
            None => reader.drop_page_cache()?,
        }
        Ok(reader)
    }

    /// Reconstructs damaged batches if the log has parity, tolerating that many unreadable blocks.
    pub(super) fn enable_repair(&mut self, segments: &'s Segments, max_unreadable: usize) {
        if segments.has_parity() {
            self.repair = Some(segments);
            self.max_unreadable = max_unreadable;
        }
    }

    /// Returns the offset and header of the first intact batch, whatever its nonce.
    pub(super) fn first_batch(&mut self) -> io::Result<Option<(u64, batch::Header)>> {
        self.nonce = None;
        let Some(pos) = self.find_later_batch(0, 0)? else {
            return Ok(None);
        };
        Ok(self.read_batch(pos)?.map(|batch| (pos, batch.header)))
    }

    /// Reads the batch at `start`, repairing one damaged block if it has parity.
    pub(super) fn load(&mut self, start: u64) -> io::Result<Option<LoadedBatch>> {
        let Some(Batch { header, crc, .. }) = self.read_batch(start)? else {
            return self.reconstruct(start);
        };
        let source = self.best_source();
        let bytes = self
            .read_bytes(start, header.len as usize, source)?
            .unwrap_or_default()
            .to_vec();
        let mut end = start + u64::from(header.len);
        if self.repair.is_some()
            && self.read_bytes(end, ALIGN, source)? == Some(&parity_of(&bytes)[..])
        {
            end += ALIGN as u64;
        }
        Ok(Some(LoadedBatch {
            header,
            crc,
            bytes,
            start,
            end,
        }))
    }

    fn reconstruct(&mut self, start: u64) -> io::Result<Option<LoadedBatch>> {
        if self.repair.is_none() {
            return Ok(None);
        }
        let source = self.best_source();
        if let Some((header, _)) = self.read_header(start, source)?
            && let Some(batch) = self.correct_batch(start, header.len)?
        {
            return Ok(Some(batch));
        }
        // The header may be damaged, so the length is unknown. The running parity of the following
        // blocks turns into the header when it reaches the batch's parity block.
        let mut candidate = [0xff; HEADER_LEN];
        let mut pos = start;
        while let Some(next) = self.next_block(pos, start + LOOK_AHEAD)? {
            pos = next;
            xor_into(
                &mut candidate,
                self.read_bytes(pos, HEADER_LEN, source)?
                    .unwrap_or_default(),
            );
            if let Some((header, _)) = batch::peek_header(&candidate)
                && start + u64::from(header.len) == pos
                && Some(header.nonce) == self.nonce
                && let Some(batch) = self.correct_batch(start, header.len)?
            {
                return Ok(Some(batch));
            }
        }
        Ok(None)
    }

    /// Corrects a batch of `len` bytes by its parity, in memory and on disk.
    fn correct_batch(&mut self, start: u64, len: u32) -> io::Result<Option<LoadedBatch>> {
        let stored = self.read_bytes(start, len as usize + ALIGN, self.best_source())?;
        let mut bytes = stored.unwrap_or_default().to_vec();
        let Some((offset, (header, crc))) = correct(&mut bytes).zip(batch::peek_header(&bytes))
        else {
            return Ok(None);
        };
        // After a torn write, the parity can be that of a batch from before the file was recycled.
        if Some(header.nonce) != self.nonce {
            return Ok(None);
        }
        if let Some((segments, block)) = self.repair.zip(bytes.get(offset..offset + ALIGN)) {
            segments.repair_block(self.segment.id, start + offset as u64, block);
        }
        let end = start + bytes.len() as u64;
        bytes.truncate(len as usize);
        Ok(Some(LoadedBatch {
            header,
            crc,
            bytes,
            start,
            end,
        }))
    }

    /// Returns the next block after `at` and before `end`, skipping holes.
    fn next_block(&self, pos: u64, end: u64) -> io::Result<Option<u64>> {
        let mut pos = pos + ALIGN as u64;
        if pos >= self.window_offset + self.window.len() as u64 {
            match next_data(&self.segment.file, pos)? {
                Some(data) => pos = pos.max(data / ALIGN as u64 * ALIGN as u64),
                None => return Ok(None),
            }
        }
        Ok((pos < end.min(self.segment.len)).then_some(pos))
    }

    fn drop_page_cache(&mut self) -> io::Result<()> {
        self.direct = None;
        match rustix::fs::fadvise(&self.segment.file, 0, None, Advice::DontNeed) {
            // Not supported by in-memory file systems.
            Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => Ok(()),
            dropped => Ok(dropped?),
        }
    }

    fn best_source(&self) -> Source {
        match self.direct {
            Some(_) => Source::Disk,
            None => Source::PageCache,
        }
    }

    /// Returns the batch at `pos` if it is valid and has the segment's current nonce.
    fn read_batch(&mut self, pos: u64) -> io::Result<Option<Batch<'_>>> {
        let source = self.best_source();
        let Some((header, _)) = self.read_header(pos, source)? else {
            return Ok(None);
        };
        let len = usize::try_from(header.len).unwrap_or(usize::MAX);
        Ok(self.read_bytes(pos, len, source)?.and_then(batch::decode))
    }

    fn read_header(
        &mut self,
        pos: u64,
        source: Source,
    ) -> io::Result<Option<(batch::Header, u64)>> {
        let drive = self.drive;
        let nonce = self.nonce;
        let Some(bytes) = self.read_bytes(pos, HEADER_LEN, source)? else {
            return Ok(None);
        };
        Ok(batch::peek_header(bytes).filter(|(header, _)| {
            header.drive == drive && nonce.is_none_or(|nonce| header.nonce == nonce)
        }))
    }

    /// Returns the offset of the first valid batch after `pos` whose number is at least `number`.
    pub(super) fn find_later_batch(&mut self, pos: u64, number: u64) -> io::Result<Option<u64>> {
        let end = pos.saturating_add(LOOK_AHEAD);
        let mut pos = pos;
        while let Some(next) = self.next_block(pos, end)? {
            pos = next;
            // A buffered read suffices for the search, because a match is read again from the disk.
            let is_candidate = self
                .read_header(pos, Source::PageCache)?
                .is_some_and(|(header, _)| header.number >= number);
            if is_candidate && self.read_batch(pos)?.is_some() {
                return Ok(Some(pos));
            }
        }
        Ok(None)
    }

    fn read_bytes(&mut self, pos: u64, len: usize, source: Source) -> io::Result<Option<&[u8]>> {
        let end = pos.saturating_add(len as u64);
        if end > self.segment.len {
            return Ok(None);
        }
        let within =
            pos >= self.window_offset && end <= self.window_offset + self.window.len() as u64;
        if !within || source == Source::Disk && self.window_source == Source::PageCache {
            match self.fill(pos, len, source) {
                Err(error) if is_unreadable(&error) => self.fill_by_block()?,
                filled => filled?,
            }
        }
        let from = usize::try_from(pos - self.window_offset).unwrap_or(usize::MAX);
        let window = self.buffer.get(self.window.clone()).unwrap_or_default();
        Ok(window.get(from..from + len))
    }

    /// Reads the window again block by block, so that a bad sector affects only its own block.
    fn fill_by_block(&mut self) -> io::Result<()> {
        self.window_source = self.best_source();
        let file = self.direct.as_ref().unwrap_or(&self.segment.file);
        let window = self.buffer.get_mut(self.window.clone()).unwrap_or_default();
        for (block, pos) in window
            .chunks_mut(ALIGN)
            .zip((self.window_offset..).step_by(ALIGN))
        {
            if let Err(error) = read_exact(file, block, pos) {
                self.unreadable.insert(pos);
                if !is_unreadable(&error) || self.unreadable.len() > self.max_unreadable {
                    return Err(error);
                }
                block.fill(0);
            }
        }
        Ok(())
    }

    /// Loads a window of at least `len` bytes at `pos`.
    fn fill(&mut self, pos: u64, len: usize, source: Source) -> io::Result<()> {
        let rest = usize::try_from(self.segment.len - pos).unwrap_or(usize::MAX);
        let ahead = (2 * self.window.len()).clamp(WINDOW_MIN, WINDOW_MAX);
        let len = len.max(ahead).next_multiple_of(ALIGN).min(rest);
        if self.buffer.len() < len + ALIGN {
            // The old contents are not needed, and zeroed pages are cheaper than `resize`.
            self.buffer = vec![0; len + ALIGN];
        }
        let from = self.buffer.as_ptr().align_offset(ALIGN).min(ALIGN);
        self.window = from..from + len;
        let Some(window) = self.buffer.get_mut(self.window.clone()) else {
            return Ok(());
        };
        self.window_offset = pos;
        self.window_source = source;
        if source == Source::Disk
            && let Some(direct) = &self.direct
        {
            match read_exact(direct, window, pos) {
                // Direct I/O was rejected, for example because the device has larger blocks. Fall
                // back to buffered reads.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                    self.drop_page_cache()?
                }
                read => return read,
            }
        }
        let window = self.buffer.get_mut(self.window.clone());
        read_exact(&self.segment.file, window.unwrap_or_default(), pos)
    }
}

/// Returns the first offset at or after `pos` that is not in a hole. Spare segments are mostly
/// holes, which startup need not read.
fn next_data(file: &File, pos: u64) -> io::Result<Option<u64>> {
    match rustix::fs::seek(file, SeekFrom::Data(pos)) {
        Ok(data) => Ok(Some(data)),
        Err(Errno::NXIO) => Ok(None),
        // The file system does not support `SEEK_DATA`.
        Err(Errno::INVAL | Errno::OPNOTSUPP) => Ok(Some(pos)),
        Err(error) => Err(error.into()),
    }
}

/// Fills `bytes` from `pos`, or zeroes it if the file is too short.
fn read_exact(file: &File, bytes: &mut [u8], pos: u64) -> io::Result<()> {
    match file.read_exact_at(bytes, pos) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            bytes.fill(0);
            Ok(())
        }
        read => read,
    }
}

#[cfg(test)]
mod tests {
    use super::super::batch::{self, MAX_PEERS};
    use super::super::segment::SegmentHeader;
    use super::*;
    use crate::files::TempDir;

    const DRIVE: DriveId = DriveId::from_bytes([2; 16]);

    fn batch(nonce: u64, number: u64) -> Vec<u8> {
        let mut batch = [vec![0; HEADER_LEN], vec![5; 6000]].concat();
        batch::finalize(&mut batch, DRIVE, nonce, number, 0, &[0; MAX_PEERS]);
        batch
    }

    /// Two files stand in for the disk and the page cache.
    #[test]
    fn ignores_batches_that_exist_only_in_page_cache() {
        let dir = TempDir::new();
        let paths = ["disk", "memory"].map(|name| dir.path().join(name));
        let files = paths.clone().map(|path| {
            let file = File::options()
                .create_new(true)
                .read(true)
                .write(true)
                .open(path)
                .unwrap();
            file.set_len(1 << 20).unwrap();
            file
        });
        let header = SegmentHeader {
            drive: DRIVE,
            id: 1,
            nonce: 7,
            len: 1 << 20,
        };
        let [disk, memory] = files;
        let first = batch(7, 1);
        let second = batch(7, 2);
        let pos = u64::from(FIRST_BATCH_OFFSET);
        let second_pos = pos + first.len() as u64;
        for file in [&disk, &memory] {
            file.write_all_at(&first, pos).unwrap();
        }
        memory.write_all_at(&second, second_pos).unwrap();
        let segment = OpenSegment::new(header, memory);
        let mut reader = SegmentReader::bypassing_cache(&segment, DRIVE, Some(disk)).unwrap();
        assert!(reader.read_batch(pos).unwrap().is_some());
        assert!(reader.read_batch(second_pos).unwrap().is_none());
        assert_eq!(
            reader.find_later_batch(pos, 2).unwrap(),
            None,
            "the search must ignore it too"
        );
        let mut buffered = SegmentReader::bypassing_cache(&segment, DRIVE, None).unwrap();
        assert!(buffered.read_batch(second_pos).unwrap().is_some());
    }
}
