//! Reads and decrypts an encrypted object.
//!
//! The AEAD tags of its packages are stronger than frame checksums, so those are skipped at first.
//! If decryption fails, the read resumes with frame checksums, which identify the corrupt shard.

use std::sync::Arc;
use std::task::{Poll, ready};

use bytes::Bytes;
use crypto::{ChunkBatch, CryptoError, DataKey, EncryptedPart, StreamDecryptor, ciphertext_range};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use types::ByteRange;

use crate::error::Error;
use crate::record::metadata::Extent;
use crate::set::downloads::Downloads;
use crate::shards::Verification;
use crate::shards::stream::StoredVersion;

/// Decrypted pieces. After either kind of error, the rest is of no use.
type Plaintext = BoxStream<'static, Result<Result<Bytes, CryptoError>, Error>>;

/// The state of a streaming read.
struct DecryptingReader {
    runs: Vec<EncryptedPart>,
    /// The plaintext range not yet returned.
    remaining: ByteRange,
    plaintext: Plaintext,
    /// What a retry with frame checksums needs; `None` once that retry has started.
    retry: Option<(Arc<StoredVersion>, DataKey)>,
}

/// Returns the plaintext of a range as a stream.
pub fn decrypt_version(
    found: Arc<StoredVersion>,
    range: ByteRange,
    key: &DataKey,
) -> BoxStream<'static, Result<Bytes, Error>> {
    let runs: Vec<EncryptedPart> = found
        .metadata
        .extents
        .iter()
        .map(Extent::to_segment)
        .collect();
    if let Some(pieces) = decrypt_inline(&found, &runs, range, key) {
        return stream::iter(pieces).map(Ok).boxed();
    }
    let reader = DecryptingReader {
        plaintext: decrypt_range(
            Arc::clone(&found),
            &runs,
            range,
            key,
            Verification::ByCaller,
        ),
        runs,
        remaining: range,
        retry: Some((found, key.clone())),
    };
    stream::try_unfold(Box::new(reader), DecryptingReader::next).boxed()
}

/// Fast path for an inline object, whose shards arrived with its records. Returns `None` if the
/// data is not in memory or fails to decrypt.
fn decrypt_inline(
    found: &StoredVersion,
    runs: &[EncryptedPart],
    range: ByteRange,
    key: &DataKey,
) -> Option<Vec<Bytes>> {
    let pieces = found.unverified_inline_data(ciphertext_range(runs, range))?;
    let mut decryptor = StreamDecryptor::new(key, runs, range);
    pieces.into_iter().for_each(|piece| decryptor.push(piece));
    let batches = std::iter::from_fn(|| decryptor.next_batch());
    let plaintext = batches.map(|batch| decrypt_batch(found.downloads(), batch));
    let plaintext: Vec<Bytes> = plaintext.collect::<Result<_, _>>().ok()?;
    let len: u64 = plaintext.iter().map(|piece| piece.len() as u64).sum();
    (len == range.len()).then_some(plaintext)
}

/// Reads and decrypts a range once, on several cores if they are idle.
fn decrypt_range(
    found: Arc<StoredVersion>,
    runs: &[EncryptedPart],
    range: ByteRange,
    key: &DataKey,
    verification: Verification,
) -> Plaintext {
    let downloads = Arc::clone(found.downloads());
    let ciphertext = found.stream_with(ciphertext_range(runs, range), verification);
    let mut ciphertext = ciphertext.boxed();
    let mut decryptor = StreamDecryptor::new(key, runs, range);
    let batches = stream::poll_fn(move |context| {
        loop {
            if let Some(batch) = decryptor.next_batch() {
                return Poll::Ready(Some(Ok(batch)));
            }
            match ready!(ciphertext.poll_next_unpin(context)?) {
                Some(piece) => decryptor.push(piece),
                None => return Poll::Ready(None),
            }
        }
    });
    let cores = downloads.cores.clone();
    let jobs = batches.map(move |batch: Result<ChunkBatch, Error>| {
        let downloads = Arc::clone(&downloads);
        async move { Ok(decrypt_batch(&downloads, batch?)) }
    });
    cores.run_in_order(range.len(), 1, jobs).boxed()
}

/// Returns the requested plaintext of a batch, once all of its tags are verified.
fn decrypt_batch(downloads: &Downloads, batch: ChunkBatch) -> Result<Bytes, CryptoError> {
    let (len, wanted) = (batch.output_len(), batch.wanted());
    let buffers = &downloads.plaintext_buffers;
    let plaintext = buffers.fill(len, |output| batch.decrypt(output))?;
    Ok(plaintext.slice(wanted))
}

impl DecryptingReader {
    async fn next(mut self: Box<Self>) -> Result<Option<(Bytes, Box<Self>)>, Error> {
        while !self.remaining.is_empty() {
            match self.plaintext.try_next().await?.ok_or(Error::Damaged)? {
                Ok(plaintext) => {
                    self.remaining.start += plaintext.len() as u64;
                    return Ok(Some((plaintext, self)));
                }
                Err(CryptoError) => self.retry_with_frame_checks()?,
            }
        }
        Ok(None)
    }

    fn retry_with_frame_checks(&mut self) -> Result<(), Error> {
        let (found, key) = self.retry.take().ok_or(Error::Damaged)?;
        let verification = Verification::FrameChecksums;
        self.plaintext = decrypt_range(found, &self.runs, self.remaining, &key, verification);
        Ok(())
    }
}
