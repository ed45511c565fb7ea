//! Chunked encryption of object data: AES-256-GCM in the STREAM construction (Hoang, Reyhanitabar,
//! Rogaway and Vizár, "Online Authenticated-Encryption and its Nonce-Reuse Misuse-Resistance",
//! 2015).

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use types::ByteRange;

use crate::CryptoError;
use crate::key::{Cipher, CopiedPartKey, DataKey, Salt};

/// Plaintext bytes in every chunk except the last.
pub(crate) const CHUNK_LEN: u64 = 64 << 10;
/// Length of the authentication tag that follows each chunk.
pub(crate) const TAG_LEN: usize = 16;

const TAG_LEN_U64: u64 = TAG_LEN as u64;
/// The most chunks in a [`ChunkBatch`]. Their plaintext is one write to the client, and is still in
/// the CPU cache at that time.
const BATCH_CHUNKS: u64 = 4;

/// Returns the ciphertext length for a plaintext of `size` bytes.
pub fn ciphertext_len(size: u64) -> u64 {
    size.saturating_add(size.div_ceil(CHUNK_LEN).saturating_mul(TAG_LEN_U64))
}

/// Returns the plaintext length for a ciphertext of `len` bytes.
///
/// # Errors
///
/// [`CryptoError`] if no plaintext encrypts to that length.
pub fn plaintext_len(len: u64) -> Result<u64, CryptoError> {
    let tags = len.div_ceil(CHUNK_LEN + TAG_LEN_U64) * TAG_LEN_U64;
    let size = len.checked_sub(tags).ok_or(CryptoError)?;
    if ciphertext_len(size) == len {
        Ok(size)
    } else {
        Err(CryptoError)
    }
}

/// The parameters of one independently encrypted stream: a single-part object, or one part of a
/// multipart object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EncryptedPart {
    /// The part number, or 0 for a single-part object.
    pub number: u16,
    /// The plaintext size in bytes.
    pub size: u64,
    /// The random salt from which the part's key is derived. Never reused.
    pub salt: Salt,
    /// The part's key, if its ciphertext was copied. Such a part must only be decrypted.
    pub copied_key: Option<CopiedPartKey>,
}

/// Intersects an object range with each part. The results are relative to the part and may be
/// empty.
fn part_ranges(
    parts: &[EncryptedPart],
    range: ByteRange,
) -> impl Iterator<Item = (EncryptedPart, ByteRange)> {
    let mut start = 0;
    parts.iter().map(move |part| {
        let end = start + part.size;
        let part_range = ByteRange {
            start: range.start.clamp(start, end) - start,
            end: range.end.clamp(start, end) - start,
        };
        start = end;
        (*part, part_range)
    })
}

/// Returns the range of the concatenated ciphertext that must be read to decrypt the plaintext
/// `range`. It consists of whole chunks.
pub fn ciphertext_range(parts: &[EncryptedPart], range: ByteRange) -> ByteRange {
    let mut part_offset = 0;
    let mut result = ByteRange::full(0);
    for (part, part_range) in part_ranges(parts, range) {
        let part_len = ciphertext_len(part.size);
        if !part_range.is_empty() {
            let chunk_len = CHUNK_LEN + TAG_LEN_U64;
            let chunks_end = part_range.end.div_ceil(CHUNK_LEN) * chunk_len;
            if result.is_empty() {
                result.start = part_offset + part_range.start / CHUNK_LEN * chunk_len;
            }
            result.end = part_offset + chunks_end.min(part_len);
        }
        part_offset += part_len;
    }
    result
}

/// A position in the chunk sequence of one part.
#[derive(Clone)]
struct ChunkCursor {
    cipher: Arc<Cipher>,
    size: u64,
    /// The index of the next chunk.
    next_index: u64,
}

impl ChunkCursor {
    fn new(key: &DataKey, part: &EncryptedPart) -> Self {
        Self {
            cipher: Arc::new(key.part_cipher(part)),
            size: part.size,
            next_index: 0,
        }
    }

    /// Returns the plaintext range of the next chunk, which is empty after the last.
    fn range(&self) -> ByteRange {
        let start = (self.next_index * CHUNK_LEN).min(self.size);
        let end = (start + CHUNK_LEN).min(self.size);
        ByteRange { start, end }
    }

    fn len(&self) -> usize {
        usize::try_from(self.range().len()).unwrap_or(0)
    }

    /// Returns `0 (7) ‖ chunk index (4, big endian) ‖ last-chunk flag (1)`. Each key encrypts only
    /// one part, so nonces never repeat.
    fn nonce(&self) -> Result<[u8; 12], CryptoError> {
        let number = u32::try_from(self.next_index).map_err(|_| CryptoError)?;
        let mut nonce = [0; 12];
        nonce[7..11].copy_from_slice(&number.to_be_bytes());
        nonce[11] = u8::from(self.range().end == self.size);
        Ok(nonce)
    }
}

/// Divides one part into chunks, which can be encrypted in any order and on any thread.
pub struct StreamEncryptor {
    /// `None` after the last chunk, so that the key is wiped while still in the CPU cache rather than
    /// after the commit.
    cursor: Option<ChunkCursor>,
    /// Holds an incomplete chunk between calls.
    chunk: BytesMut,
}

impl StreamEncryptor {
    /// Creates an encryptor for `part`.
    pub fn new(key: &DataKey, part: &EncryptedPart) -> Self {
        Self {
            cursor: (part.size > 0).then(|| ChunkCursor::new(key, part)),
            chunk: BytesMut::new(),
        }
    }

    /// Consumes up to one chunk from the front of `input`, and returns the chunk once it is
    /// complete. Only a chunk that is split between inputs is copied.
    ///
    /// # Errors
    ///
    /// [`CryptoError`] if the input exceeds the part's declared size.
    pub fn update(&mut self, input: &mut Bytes) -> Result<Option<PlainChunk>, CryptoError> {
        if input.is_empty() {
            return Ok(None);
        }
        let cursor = self.cursor.as_mut().ok_or(CryptoError)?;
        let plaintext = if self.chunk.is_empty() && input.len() >= cursor.len() {
            input.split_to(cursor.len())
        } else {
            self.chunk.reserve(cursor.len() - self.chunk.len());
            if !fill(&mut self.chunk, input, cursor.len()) {
                return Ok(None);
            }
            std::mem::take(&mut self.chunk).freeze()
        };
        let chunk = PlainChunk {
            cipher: Arc::clone(&cursor.cipher),
            nonce: cursor.nonce()?,
            plaintext,
        };
        cursor.next_index += 1;
        self.cursor.take_if(|cursor| cursor.range().is_empty());
        Ok(Some(chunk))
    }
}

/// A chunk that is ready to be encrypted. That consumes it, so its nonce is used only once.
pub struct PlainChunk {
    cipher: Arc<Cipher>,
    nonce: [u8; 12],
    plaintext: Bytes,
}

impl PlainChunk {
    /// Returns the plaintext.
    pub fn plaintext(&self) -> &Bytes {
        &self.plaintext
    }

    /// Returns the length of the ciphertext with its tag.
    pub fn encrypted_len(&self) -> usize {
        self.plaintext.len() + TAG_LEN
    }

    /// Writes the ciphertext and its tag to `output`.
    ///
    /// # Panics
    ///
    /// Panics if `output` has another length than [`Self::encrypted_len`].
    pub fn encrypt_into(self, output: &mut [u8]) {
        let (ciphertext, tag) = output.split_at_mut(self.plaintext.len());
        tag.copy_from_slice(
            &self
                .cipher
                .encrypt_into(self.nonce, &self.plaintext, ciphertext),
        );
    }

    /// Returns the ciphertext and its tag.
    pub fn encrypt(self) -> Bytes {
        let mut output = vec![0; self.encrypted_len()];
        self.encrypt_into(&mut output);
        output.into()
    }
}

/// Divides the ciphertext of a byte range into batches that can be decrypted in any order.
pub struct StreamDecryptor {
    key: DataKey,
    parts: std::vec::IntoIter<(EncryptedPart, ByteRange)>,
    current: Option<(ChunkCursor, ByteRange)>,
    /// The ciphertext that is in no batch yet.
    input: Pieces,
}

impl StreamDecryptor {
    /// Creates a decryptor for the plaintext `range`. Its input must be the bytes at
    /// [`ciphertext_range`].
    pub fn new(key: &DataKey, parts: &[EncryptedPart], range: ByteRange) -> Self {
        let ranges: Vec<_> = part_ranges(parts, range)
            .filter(|(_, part_range)| !part_range.is_empty())
            .collect();
        Self {
            key: key.clone(),
            parts: ranges.into_iter(),
            current: None,
            input: Pieces::default(),
        }
    }

    /// Appends ciphertext, without copying it.
    pub fn push(&mut self, ciphertext: Bytes) {
        self.input.push(ciphertext);
    }

    /// Returns the next batch, or `None` if it needs more ciphertext or the range has ended.
    pub fn next_batch(&mut self) -> Option<ChunkBatch> {
        if self.current.is_none() {
            let (part, part_range) = self.parts.next()?;
            let mut cursor = ChunkCursor::new(&self.key, &part);
            cursor.next_index = part_range.start / CHUNK_LEN;
            self.current = Some((cursor, part_range));
        }
        let (cursor, part_range) = self.current.as_mut()?;
        let start = cursor.range().start;
        let wanted_end = part_range.end.min(start + BATCH_CHUNKS * CHUNK_LEN);
        let end = wanted_end.next_multiple_of(CHUNK_LEN).min(cursor.size);
        let relative = |offset: u64| usize::try_from(offset.saturating_sub(start)).ok();
        let input_len = usize::try_from(ciphertext_len(end - start)).ok()?;
        let batch = ChunkBatch {
            len: relative(end)?,
            wanted: relative(part_range.start)?..relative(wanted_end)?,
            input: self.input.split_to(input_len)?,
            cursor: cursor.clone(),
        };
        cursor.next_index += BATCH_CHUNKS;
        if wanted_end == part_range.end {
            self.current = None;
        }
        Some(batch)
    }
}

/// Consecutive encrypted chunks of one part.
pub struct ChunkBatch {
    cursor: ChunkCursor,
    input: Pieces,
    /// The plaintext length of the chunks.
    len: usize,
    wanted: Range<usize>,
}

impl ChunkBatch {
    /// Returns the length of the buffer that [`Self::decrypt`] needs.
    pub fn output_len(&self) -> usize {
        self.len
    }

    /// Returns the part of the output that lies within the decryptor's range. It is never empty.
    pub fn wanted(&self) -> Range<usize> {
        self.wanted.clone()
    }

    /// Decrypts and authenticates all chunks.
    ///
    /// A chunk that is split between inputs is joined in `output` and decrypted there, because the
    /// cipher accepts only contiguous data.
    ///
    /// # Errors
    ///
    /// [`CryptoError`] if a chunk fails authentication or `output` has another length than
    /// [`Self::output_len`]. The caller must then discard all of `output`.
    pub fn decrypt(mut self, output: &mut [u8]) -> Result<(), CryptoError> {
        if output.len() != self.len {
            return Err(CryptoError);
        }
        for plaintext in output.chunks_mut(self.cursor.len()) {
            let (cipher, nonce) = (&self.cursor.cipher, self.cursor.nonce()?);
            let mut tag = [0; TAG_LEN];
            if self.input.first_len() >= plaintext.len() {
                let ciphertext = self.input.take_contiguous(plaintext.len());
                self.input.move_to(&mut tag);
                cipher.decrypt_into(nonce, &ciphertext, &tag, plaintext)?;
            } else {
                self.input.move_to(plaintext);
                self.input.move_to(&mut tag);
                cipher.decrypt(nonce, &[], plaintext, tag)?;
            }
            self.cursor.next_index += 1;
        }
        Ok(())
    }
}

/// A queue of bytes in several non-empty buffers.
#[derive(Default)]
struct Pieces {
    buffers: VecDeque<Bytes>,
    len: usize,
}

impl Pieces {
    fn push(&mut self, bytes: Bytes) {
        if !bytes.is_empty() {
            self.len += bytes.len();
            self.buffers.push_back(bytes);
        }
    }

    /// Removes the first `len` bytes, if there are as many.
    fn split_to(&mut self, len: usize) -> Option<Self> {
        if self.len < len {
            return None;
        }
        let mut front = Self::default();
        while front.len < len {
            front.push(self.take_contiguous(len - front.len));
        }
        Some(front)
    }

    /// Removes up to `len` bytes of the first buffer.
    fn take_contiguous(&mut self, len: usize) -> Bytes {
        let whole = self.buffers.pop_front_if(|first| first.len() <= len);
        let taken = whole.or_else(|| Some(self.buffers.front_mut()?.split_to(len)));
        let taken = taken.unwrap_or_default();
        self.len -= taken.len();
        taken
    }

    /// Moves the first bytes to `target`. There must be enough of them.
    fn move_to(&mut self, mut target: &mut [u8]) {
        while !target.is_empty() && self.len > 0 {
            target.put(self.take_contiguous(target.len()));
        }
    }

    fn first_len(&self) -> usize {
        self.buffers.front().map_or(0, Bytes::len)
    }
}

/// Moves bytes from `input` until `buffer` has `len` bytes. Returns whether it does.
fn fill(buffer: &mut BytesMut, input: &mut Bytes, len: usize) -> bool {
    let taken = input.split_to(input.len().min(len - buffer.len()));
    buffer.extend_from_slice(&taken);
    buffer.len() == len
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use zeroize::Zeroizing;

    use super::*;

    fn key() -> DataKey {
        DataKey(Box::new(Zeroizing::new([5; 32])))
    }

    /// Returns parts of the given sizes and their concatenated plaintext.
    fn object(sizes: &[u64]) -> (Vec<EncryptedPart>, Vec<u8>) {
        let part = |(number, size): (u16, &u64)| EncryptedPart {
            number,
            size: *size,
            salt: [number as u8; 16],
            copied_key: None,
        };
        let size: u64 = sizes.iter().sum();
        let plain = (0..size).map(|at| (at % 251) as u8).collect();
        ((1..).zip(sizes).map(part).collect(), plain)
    }

    fn encrypt(parts: &[EncryptedPart], mut plain: &[u8], input_len: usize) -> Vec<u8> {
        let mut encrypted = Vec::new();
        for part in parts {
            let (part_data, rest) = plain.split_at(part.size as usize);
            plain = rest;
            let mut encryptor = StreamEncryptor::new(&key(), part);
            for input in part_data.chunks(input_len) {
                let mut input = Bytes::copy_from_slice(input);
                while !input.is_empty() {
                    let chunk = encryptor.update(&mut input).unwrap();
                    encrypted.extend(chunk.into_iter().flat_map(PlainChunk::encrypt));
                }
            }
        }
        encrypted
    }

    fn decrypt(
        parts: &[EncryptedPart],
        encrypted: &[u8],
        range: ByteRange,
        input_len: usize,
    ) -> Result<Vec<u8>, CryptoError> {
        let mut decryptor = StreamDecryptor::new(&key(), parts, range);
        let mut decrypted = Vec::new();
        for input in encrypted.chunks(input_len) {
            decryptor.push(Bytes::copy_from_slice(input));
            while let Some(batch) = decryptor.next_batch() {
                decrypted.extend(decrypt_batch(batch)?);
            }
        }
        Ok(decrypted)
    }

    fn decrypt_batch(batch: ChunkBatch) -> Result<Vec<u8>, CryptoError> {
        let (mut output, wanted) = (vec![0; batch.output_len()], batch.wanted());
        batch.decrypt(&mut output)?;
        Ok(output[wanted].to_vec())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]
        #[test]
        fn any_range_round_trips(
            sizes in proptest::collection::vec(
                prop_oneof![0..200u64, 65_500..65_600u64, 131_000..600_000u64],
                1..4,
            ),
            ends in any::<(u64, u64)>(),
            input_len in prop_oneof![1_000..100_000usize, 100_000..400_000usize],
        ) {
            let (parts, plain) = object(&sizes);
            let encrypted = encrypt(&parts, &plain, input_len);
            let lens = sizes.iter().map(|size| ciphertext_len(*size));
            prop_assert_eq!(encrypted.len() as u64, lens.clone().sum::<u64>());
            for (len, size) in lens.zip(&sizes) {
                prop_assert_eq!(plaintext_len(len), Ok(*size));
            }
            let size = plain.len() as u64 + 1;
            let one = ends.0 % size;
            let other = ends.1 % size;
            let range = ByteRange { start: one.min(other), end: one.max(other) };
            let within = ciphertext_range(&parts, range);
            let within = &encrypted[within.start as usize..within.end as usize];
            let decrypted = decrypt(&parts, within, range, input_len).unwrap();
            prop_assert_eq!(&decrypted[..], &plain[range.start as usize..range.end as usize]);
        }
    }

    #[test]
    fn rejects_truncated_reordered_or_modified_ciphertext() {
        let size = 2 * CHUNK_LEN + 5;
        let chunk_len = (CHUNK_LEN + TAG_LEN_U64) as usize;
        let (parts, plain) = object(&[size]);
        let encrypted = encrypt(&parts, &plain, 70_000);
        let all = |encrypted: &[u8]| decrypt(&parts, encrypted, ByteRange::full(size), 50_000);
        assert_eq!(all(&encrypted).unwrap(), plain);
        let mut swapped = encrypted.clone();
        swapped[..2 * chunk_len].rotate_left(chunk_len);
        assert!(all(&swapped).is_err());
        for at in [
            0,
            chunk_len - 1,
            chunk_len,
            encrypted.len() - 17,
            encrypted.len() - 1,
        ] {
            let mut flipped = encrypted.clone();
            flipped[at] ^= 1;
            assert!(all(&flipped).is_err(), "{at}");
        }
        // A different size or part number derives a different key, so even the first chunk fails.
        let first = |part: EncryptedPart| {
            decrypt(
                &[part],
                &encrypted[..chunk_len],
                ByteRange::full(1),
                chunk_len,
            )
        };
        let part = parts[0];
        assert!(first(part).is_ok());
        assert!(
            first(EncryptedPart {
                size: size + 1,
                ..part
            })
            .is_err()
        );
        assert!(
            first(EncryptedPart {
                size: CHUNK_LEN,
                ..part
            })
            .is_err()
        );
        assert!(first(EncryptedPart { number: 2, ..part }).is_err());
        for len in [1, TAG_LEN_U64, CHUNK_LEN + TAG_LEN_U64 + 1] {
            assert_eq!(plaintext_len(len), Err(CryptoError), "{len}");
        }
    }

    #[test]
    fn batches_join_short_inputs_and_decrypt_in_any_order() {
        let (parts, plain) = object(&[9 * CHUNK_LEN + 1, 5]);
        let mut decryptor = StreamDecryptor::new(&key(), &parts, ByteRange::full(u64::MAX));
        let mut batches = Vec::new();
        // The shards of a stripe with twelve data shards.
        for shard in encrypt(&parts, &plain, 70_000).chunks(87_382) {
            decryptor.push(Bytes::copy_from_slice(shard));
            batches.extend(std::iter::from_fn(|| decryptor.next_batch()));
        }
        let lens: Vec<usize> = batches.iter().map(ChunkBatch::output_len).collect();
        assert_eq!(lens, [256 << 10, 256 << 10, (64 << 10) + 1, 5]);
        let reversed = batches.into_iter().rev().map(decrypt_batch);
        let mut decrypted: Vec<_> = reversed.collect::<Result<_, _>>().unwrap();
        decrypted.reverse();
        assert!(decrypted.concat() == plain);
    }

    #[test]
    fn input_may_be_split_anywhere_in_a_chunk_or_tag() {
        let (parts, plain) = object(&[40]);
        let mut encrypted = encrypt(&parts, &plain, 40);
        for input_len in 1..=encrypted.len() {
            let all = |encrypted: &[u8]| decrypt(&parts, encrypted, ByteRange::full(40), input_len);
            assert_eq!(all(&encrypted).unwrap(), plain);
            encrypted[input_len - 1] ^= 1;
            assert_eq!(all(&encrypted), Err(CryptoError));
            encrypted[input_len - 1] ^= 1;
        }
    }

    #[test]
    fn rejects_input_beyond_declared_size() {
        let (parts, _) = object(&[2]);
        let mut encryptor = StreamEncryptor::new(&key(), &parts[0]);
        let mut input = Bytes::from_static(b"abc");
        assert!(encryptor.update(&mut input).unwrap().is_some());
        assert_eq!(encryptor.update(&mut input).err(), Some(CryptoError));
    }
}
