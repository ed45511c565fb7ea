//! Passes the body of a write to the batches that encode it, and to its MD5.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use crypto::StreamEncryptor;
use erasure::BLOCK_LEN;
use tokio::time::{Instant, timeout_at};

use crate::encoding::block::{BlockBatch, Piece};
use crate::encoding::digest::BodyDigest;
use crate::error::Error;
use crate::shards::body::DynBody;
use crate::shards::staging::expect_end;

/// A client that takes longer than this to send a block loses its pooled buffer if the pool is
/// exhausted. Otherwise a few dozen slow uploads could block all writes.
pub(super) const SLOW_BLOCK_THRESHOLD: Duration = Duration::from_secs(1);
/// Shorter input is joined. A piece keeps its entire read buffer alive until it is hashed, so a
/// client that sends single bytes could pin one buffer per byte.
const MIN_PIECE_LEN: usize = 4096;

/// Reads one body, whose stored length is known.
pub(super) struct BodyReader<'a> {
    body: &'a mut dyn DynBody,
    encryptor: Option<StreamEncryptor>,
    /// The number of bytes to store.
    size: u64,
    /// The number of bytes that batches have received.
    position: u64,
    /// The rest of the body's last chunk.
    input: Bytes,
    /// Unencrypted input that is too short for a piece.
    short: BytesMut,
    /// Ciphertext that did not fit into the previous batch.
    overflow: Bytes,
    digest: BodyDigest,
}

impl<'a> BodyReader<'a> {
    pub(super) fn new(body: &'a mut dyn DynBody, size: u64, digest: BodyDigest) -> Self {
        Self {
            encryptor: body.take_encryptor(),
            body,
            size,
            position: 0,
            input: Bytes::new(),
            short: BytesMut::new(),
            overflow: Bytes::new(),
            digest,
        }
    }

    /// Fills a batch. All batches but the last must consist of whole blocks.
    pub(super) async fn fill(&mut self, batch: &mut BlockBatch) -> Result<(), Error> {
        let mut deadline = Instant::now() + SLOW_BLOCK_THRESHOLD;
        while batch.room() > 0 {
            let Some(piece) = self.next_piece(batch.room())? else {
                self.receive(batch, &mut deadline).await?;
                continue;
            };
            let ends_block = piece.stored_len() >= self.block_room();
            self.position += piece.stored_len() as u64;
            // The hash runs while the last piece and the stripe are encoded.
            if ends_block || self.position == self.size {
                self.digest.flush().await?;
            }
            batch.push(piece);
        }
        Ok(())
    }

    /// Checks that the body ends after its last batch, and returns its digest.
    pub(super) async fn finish(self) -> Result<BodyDigest, Error> {
        if !self.input.is_empty() || !self.overflow.is_empty() {
            return Err(self.length_error(self.size + 1));
        }
        expect_end(self.body, self.size, self.size).await?;
        Ok(self.digest)
    }

    /// Returns the next piece of at most `room` bytes, or `None` if that needs more input.
    fn next_piece(&mut self, room: usize) -> Result<Option<Piece>, Error> {
        if self.overflow.is_empty() {
            let Some(encryptor) = &mut self.encryptor else {
                let bytes = self.next_unencrypted(room.min(self.block_room()));
                bytes.iter().for_each(|bytes| self.digest.push(bytes));
                return Ok(bytes.map(Piece::Stored));
            };
            let chunk = encryptor.update(&mut self.input);
            let Some(chunk) = chunk.map_err(|_| self.length_error(self.size + 1))? else {
                return Ok(None);
            };
            self.digest.push(chunk.plaintext());
            if chunk.encrypted_len() <= room {
                return Ok(Some(Piece::Plain(chunk)));
            }
            self.overflow = chunk.encrypt();
        }
        let len = room.min(self.overflow.len());
        Ok(Some(Piece::Stored(self.overflow.split_to(len))))
    }

    fn next_unencrypted(&mut self, max_len: usize) -> Option<Bytes> {
        let min_len = max_len.min(MIN_PIECE_LEN);
        if self.short.is_empty() && self.input.len() >= min_len {
            return Some(self.input.split_to(max_len.min(self.input.len())));
        }
        let len = self.input.len().min(min_len - self.short.len());
        self.short.extend_from_slice(&self.input.split_to(len));
        (self.short.len() == min_len).then(|| std::mem::take(&mut self.short).freeze())
    }

    /// Waits for the body's next chunk. Frees memory each time that `deadline` passes.
    async fn receive(
        &mut self,
        batch: &mut BlockBatch,
        deadline: &mut Instant,
    ) -> Result<(), Error> {
        let mut next = self.body.next();
        let chunk = loop {
            if let Ok(chunk) = timeout_at(*deadline, next.as_mut()).await {
                break chunk?;
            }
            batch.release_shared_memory();
            self.digest.flush().await?;
            *deadline = Instant::now() + SLOW_BLOCK_THRESHOLD;
        };
        drop(next);
        self.input = chunk.ok_or_else(|| self.length_error(self.position))?;
        Ok(())
    }

    /// Returns how many bytes are missing from the current block.
    fn block_room(&self) -> usize {
        BLOCK_LEN - usize::try_from(self.position % BLOCK_LEN as u64).unwrap_or(0)
    }

    fn length_error(&self, received: u64) -> Error {
        Error::BodyLength {
            received,
            expected: self.size,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shards::body::ErasedBody;

    /// Returns the length of each piece of this input, and whether it shares the input's buffer.
    fn pieces(lens: &[usize]) -> Vec<(usize, bool)> {
        let input: Bytes = (0..=250_u8).cycle().take(lens.iter().sum()).collect();
        let mut empty = Bytes::new();
        let mut body = ErasedBody::new(&mut empty);
        let mut reader = BodyReader::new(&mut body, 0, BodyDigest::Known([0; 16]));
        let (mut rest, mut room, mut pieces) = (input.clone(), input.len(), Vec::new());
        for len in lens {
            reader.input = rest.split_to(*len);
            while !reader.input.is_empty() {
                let piece = reader.next_unencrypted(room);
                room -= piece.as_ref().map_or(0, Bytes::len);
                pieces.extend(piece);
            }
        }
        assert_eq!(pieces.concat(), input);
        let is_shared = |piece: &Bytes| input.as_ptr_range().contains(&piece.as_ptr());
        Vec::from_iter(pieces.iter().map(|piece| (piece.len(), is_shared(piece))))
    }

    #[test]
    fn only_short_input_is_copied() {
        assert_eq!(pieces(&[1; 5000]), [(4096, false), (904, false)]);
        assert_eq!(pieces(&[100]), [(100, true)]);
        assert_eq!(pieces(&[4096, 9000]), [(4096, true), (9000, true)]);
        assert_eq!(pieces(&[96, 9000]), [(4096, false), (5000, true)]);
    }
}
