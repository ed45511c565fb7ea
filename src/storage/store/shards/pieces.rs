//! Reads a version in short pieces, without keeping data between them.
//!
//! A frame of up to 1 MiB can be verified only as a whole. The reader does that once, keeps a
//! checksum of each piece, and reads each piece again when it is needed.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use crc_fast::CrcAlgorithm;
use futures_util::TryStreamExt;
use futures_util::future::BoxFuture;
use types::ByteRange;

use crate::error::Error;
use crate::shards::Verification;
use crate::shards::stream::StoredVersion;

/// Reads the verified data of a version for a consumer that is too slow to deserve buffers.
pub struct PieceReader {
    version: Arc<StoredVersion>,
    piece_len: usize,
    /// The range and checksum of each unread piece of the last verified frame.
    verified: VecDeque<(ByteRange, u64)>,
}

impl PieceReader {
    /// Creates a reader whose pieces have at most `piece_len` bytes.
    pub fn new(version: Arc<StoredVersion>, piece_len: usize) -> Self {
        Self {
            version,
            piece_len,
            verified: VecDeque::new(),
        }
    }

    /// Returns the first piece of a non-empty range, in an allocation of its own.
    ///
    /// # Errors
    ///
    /// Those of [`StoredVersion::stream`].
    pub fn read_first(&mut self, range: ByteRange) -> BoxFuture<'_, Result<Bytes, Error>> {
        Box::pin(async move {
            if let Some((piece, expected)) = self.verified.pop_front()
                && piece.start == range.start
                && piece.end <= range.end
                && let Ok(bytes) = self.read(piece, Verification::ByCaller).await
                && checksum(&bytes) == expected
            {
                return Ok(Bytes::copy_from_slice(&bytes));
            }
            self.verify_frame(range).await
        })
    }

    /// Verifies the frame in which `range` starts, and returns the first piece.
    async fn verify_frame(&mut self, mut range: ByteRange) -> Result<Bytes, Error> {
        self.verified.clear();
        range.end = range.end.min(self.version.frame_end(range.start));
        let frame = self.read(range, Verification::FrameChecksums).await?;
        let mut pieces = frame.chunks(self.piece_len);
        let first = pieces.next().ok_or(Error::Damaged)?;
        let mut start = range.start + first.len() as u64;
        for piece in pieces {
            let end = start + piece.len() as u64;
            self.verified
                .push_back((ByteRange { start, end }, checksum(piece)));
            start = end;
        }
        Ok(Bytes::copy_from_slice(first))
    }

    async fn read(&self, range: ByteRange, verification: Verification) -> Result<Bytes, Error> {
        let chunks = Arc::clone(&self.version).stream_with(range, verification);
        let chunks: Vec<Bytes> = chunks.try_collect().await?;
        Ok(match &chunks[..] {
            [only] => only.clone(),
            chunks => chunks.concat().into(),
        })
    }
}

fn checksum(piece: &[u8]) -> u64 {
    crc_fast::checksum(CrcAlgorithm::Crc64Nvme, piece)
}
