//! Appends batches to the log.

use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use types::DriveId;

use super::batch::{self, HEADER_LEN, MAX_PEERS};
use super::parity::parity_of;
use super::reserve::SpaceReserve;
use super::segment::{FIRST_BATCH_OFFSET, OpenSegment, Segments, TARGET_SPARES, WritePurpose};
use crate::api::Error;
use crate::failpoint::Failpoints;
use crate::os_error::from_io;

/// A location in the log, and the batch that is expected there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LogPosition {
    /// The segment ID.
    pub(super) segment: u64,
    /// Byte offset in the segment.
    pub(super) offset: u32,
    /// The number of the batch that begins there.
    pub(super) next_batch: u64,
    /// The checksum of the previous batch.
    pub(super) prev_crc: u64,
}

/// The append side of the log, owned by the committer.
pub(super) struct LogWriter {
    drive: DriveId,
    segments: Arc<Segments>,
    active: OpenSegment,
    end: LogPosition,
    failpoints: Failpoints,
}

impl LogWriter {
    /// Creates a writer that continues at `end`, after the last batch of `active`.
    pub(super) fn new(
        drive: DriveId,
        segments: Arc<Segments>,
        active: OpenSegment,
        end: LogPosition,
        failpoints: Failpoints,
    ) -> Self {
        Self {
            drive,
            segments,
            active,
            end,
            failpoints,
        }
    }

    /// Returns the position of the next batch.
    pub(super) fn end(&self) -> LogPosition {
        self.end
    }

    /// Ensures that the next batch number is greater than `position`.
    pub(super) fn advance_past(&mut self, position: u64) {
        self.end.next_batch = self.end.next_batch.max(position + 1);
    }

    /// Returns the segment that receives the next batch.
    pub(super) fn active(&self) -> &OpenSegment {
        &self.active
    }

    /// Ensures that a batch with `body_len` bytes of entries fits, switching to the next segment if
    /// necessary. Returns `false` if no space is available for `purpose`, given that `keep_free`
    /// bytes of the disk must stay free.
    pub(super) fn reserve(
        &mut self,
        body_len: usize,
        purpose: WritePurpose,
        keep_free: u64,
    ) -> bool {
        let len = self.batch_len(body_len);
        if purpose == WritePurpose::Data && !self.fits(len, purpose) {
            // A burst of writes can outpace the flusher, which also reports any error.
            let _ = self.segments.create_spares(TARGET_SPARES, keep_free);
        }
        if self.fits(len, purpose) {
            return true;
        }
        let filled = Arc::clone(&self.active.segment);
        if !self.switch_segment(len, purpose, keep_free) {
            return false;
        }
        self.segments.record_filled(&filled);
        self.fits(len, purpose)
    }

    /// Continues in the next spare, which gets space for a batch of `len` bytes. Returns `false` if
    /// none is available for `purpose`.
    pub(super) fn switch_segment(
        &mut self,
        len: u64,
        purpose: WritePurpose,
        keep_free: u64,
    ) -> bool {
        let min_len = u64::from(FIRST_BATCH_OFFSET) + len;
        let Some(next) = self.segments.activate_spare(purpose, min_len, keep_free) else {
            return false;
        };
        self.active = next;
        self.end.segment = self.active.id;
        self.end.offset = FIRST_BATCH_OFFSET;
        true
    }

    /// Returns the log space that a batch with `body_len` bytes of entries takes.
    pub(super) fn batch_len(&self, body_len: usize) -> u64 {
        let parity_len = usize::from(self.segments.has_parity()) * batch::ALIGN;
        (HEADER_LEN + body_len + parity_len).next_multiple_of(batch::ALIGN) as u64
    }

    /// Returns whether the active segment has `len` bytes of space for `purpose`.
    pub(super) fn fits(&self, len: u64, purpose: WritePurpose) -> bool {
        u64::from(self.end.offset) + len <= self.segments.limit(&self.active, purpose)
    }

    /// Writes and syncs a batch, then checks that the segment has not been unlinked. `buffer` holds
    /// space for the header, followed by the entries.
    pub(super) fn append(
        &mut self,
        buffer: &mut Vec<u8>,
        peers: &[u64; MAX_PEERS],
        reserve: &SpaceReserve,
    ) -> io::Result<()> {
        let crc = batch::finalize(
            buffer,
            self.drive,
            self.active.nonce,
            self.end.next_batch,
            self.end.prev_crc,
            peers,
        );
        if self.segments.has_parity() {
            let parity = parity_of(buffer);
            buffer.extend_from_slice(&parity);
        }
        // Never grow the file: startup would treat the segment as damaged.
        if u64::from(self.end.offset) + buffer.len() as u64 > self.active.len {
            return Err(io::Error::other("batch exceeds its reserved space"));
        }
        self.failpoints.hit("commit.before-write");
        let offset = u64::from(self.end.offset);
        let write = || self.active.file.write_all_at(buffer, offset);
        match write() {
            // On ZFS and Btrfs, overwriting a block needs free space. A failed sync is never retried.
            Err(error) if from_io(&error) == Error::Full && reserve.release() => write()?,
            written => written?,
        }
        self.failpoints.hit("commit.before-sync");
        self.active.file.sync_data()?;
        if !self.active.is_linked()? {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                "the log was deleted",
            ));
        }
        self.active
            .last_batch
            .store(self.end.next_batch, Ordering::Relaxed);
        self.end.next_batch += 1;
        self.end.prev_crc = crc;
        self.end.offset += super::bytes::len32(buffer.len());
        self.active
            .used
            .store(u64::from(self.end.offset), Ordering::Release);
        self.failpoints.hit("commit.after-sync");
        Ok(())
    }
}
