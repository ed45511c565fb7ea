//! Chunked encryption of object data: AES-256-GCM in the STREAM construction (Hoang, Reyhanitabar,
//! Rogaway and Vizár, "Online Authenticated-Encryption and its Nonce-Reuse Misuse-Resistance",
//! 2015).

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use types::ByteRange;

use crate::CryptoError;
use crate::key::{Cipher, DataKey, Salt};

/// Plaintext bytes in every chunk except the last.
pub(crate) const CHUNK_LEN: u64 = 64 << 10;
/// Length of the authentication tag that follows each chunk.
pub(crate) const TAG_LEN: usize = 16;

const TAG_LEN_U64: u64 = TAG_LEN as u64;
/// How many output buffers a decryptor keeps: about as many as a connection has queued.
const REUSED_BUFFERS_MAX: usize = 4;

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
struct ChunkCursor {
    cipher: Cipher,
    size: u64,
    /// The index of the next chunk.
    next_index: u64,
}

impl ChunkCursor {
    fn new(key: &DataKey, part: &EncryptedPart) -> Self {
        Self {
            cipher: key.part_cipher(part),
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

/// Encrypts one part incrementally.
pub struct StreamEncryptor {
    /// `None` after the last chunk, so that the key and buffer are wiped while still in the CPU
    /// cache rather than after the commit.
    cursor: Option<ChunkCursor>,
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

    /// Consumes up to one chunk from the front of `input`, and returns the encrypted chunk once it
    /// is complete.
    ///
    /// # Errors
    ///
    /// [`CryptoError`] if the input exceeds the part's declared size.
    pub fn update(&mut self, input: &mut Bytes) -> Result<Option<Bytes>, CryptoError> {
        let Some(cursor) = &mut self.cursor else {
            return input.is_empty().then_some(None).ok_or(CryptoError);
        };
        // Reserve space for the tag too, to avoid a reallocation.
        let needed = cursor.len() + TAG_LEN - self.chunk.len();
        self.chunk.reserve(needed);
        if !fill(&mut self.chunk, input, cursor.len()) {
            return Ok(None);
        }
        let nonce = cursor.nonce()?;
        let tag = cursor.cipher.encrypt(nonce, &[], &mut self.chunk);
        self.chunk.extend_from_slice(&tag);
        cursor.next_index += 1;
        if cursor.range().is_empty() {
            self.cursor = None;
            return Ok(Some(std::mem::take(&mut self.chunk).freeze()));
        }
        Ok(Some(self.chunk.split().freeze()))
    }
}

/// Decrypts a byte range of an object incrementally.
pub struct StreamDecryptor {
    key: DataKey,
    parts: std::vec::IntoIter<(EncryptedPart, ByteRange)>,
    current: Option<(ChunkCursor, ByteRange)>,
    /// Holds an incomplete chunk between calls.
    partial: BytesMut,
    /// Recent output buffers, oldest first. Reusing them avoids zeroing new memory.
    outputs: VecDeque<Bytes>,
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
            partial: BytesMut::new(),
            outputs: VecDeque::new(),
        }
    }

    /// Consumes ciphertext and returns the requested plaintext of all chunks that it completes.
    ///
    /// The output is a single buffer, because each buffer may cost one write to the client.
    ///
    /// # Errors
    ///
    /// [`CryptoError`] if a chunk fails authentication or the input extends past the range.
    pub fn update(&mut self, mut input: Bytes) -> Result<Bytes, CryptoError> {
        let capacity = self.partial.len() + input.len();
        let mut output = None;
        let mut start = 0;
        let mut end = 0;
        while !input.is_empty() {
            if self.current.is_none() {
                self.current = self.parts.next().map(|(part, part_range)| {
                    let mut cursor = ChunkCursor::new(&self.key, &part);
                    cursor.next_index = part_range.start / CHUNK_LEN;
                    (cursor, part_range)
                });
            }
            let (cursor, part_range) = self.current.as_mut().ok_or(CryptoError)?;
            let span = cursor.range();
            let chunk_len = cursor.len() + TAG_LEN;
            // Only a chunk that is split between inputs is copied.
            let contiguous = (self.partial.is_empty() && input.len() >= chunk_len)
                .then(|| input.split_to(chunk_len));
            if contiguous.is_none() {
                self.partial.reserve(chunk_len - self.partial.len());
                if !fill(&mut self.partial, &mut input, chunk_len) {
                    break;
                }
            }
            let chunk = contiguous.as_deref().unwrap_or(&self.partial);
            let (ciphertext, tag) = chunk.split_last_chunk().ok_or(CryptoError)?;
            let output = output.get_or_insert_with(|| output_buffer(&mut self.outputs, capacity));
            let plaintext = output.get_mut(end..end + cursor.len()).ok_or(CryptoError)?;
            let cipher = &cursor.cipher;
            let nonce = cursor.nonce()?;
            cipher.decrypt_into(nonce, ciphertext, tag, plaintext)?;
            self.partial.clear();
            cursor.next_index += 1;
            let offset_in_chunk = |bound: u64| {
                usize::try_from(bound.clamp(span.start, span.end) - span.start)
                    .map_err(|_| CryptoError)
            };
            // Only the first chunk can start before the range.
            start += offset_in_chunk(part_range.start)?;
            end += offset_in_chunk(part_range.end)?;
            if span.end >= part_range.end {
                self.current = None;
            }
        }
        let Some(output) = output.map(BytesMut::freeze) else {
            return Ok(Bytes::new());
        };
        let plaintext = output.slice(start..end);
        if self.current.is_some() {
            self.outputs.push_back(output);
        }
        Ok(plaintext)
    }
}

/// Returns a buffer of at least `len` bytes: the oldest of `outputs`, if it is no longer in use.
fn output_buffer(outputs: &mut VecDeque<Bytes>, len: usize) -> BytesMut {
    let is_full = outputs.len() >= REUSED_BUFFERS_MAX;
    let oldest = outputs.pop_front_if(|oldest| is_full || oldest.is_unique());
    let oldest = oldest.and_then(|oldest| oldest.try_into_mut().ok());
    let reusable = oldest.filter(|oldest| oldest.len() >= len);
    reusable.unwrap_or_else(|| BytesMut::zeroed(len))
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
                    encrypted.extend(encryptor.update(&mut input).unwrap().into_iter().flatten());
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
            decrypted.extend(decryptor.update(Bytes::copy_from_slice(input))?);
        }
        Ok(decrypted)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]
        #[test]
        fn any_range_round_trips(
            sizes in proptest::collection::vec(
                prop_oneof![0..200u64, 65_500..65_600u64, 131_000..200_000u64],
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
    fn output_buffer_is_reused_only_after_it_is_dropped() {
        let size = 4 * CHUNK_LEN;
        let (parts, plain) = object(&[size]);
        let mut encrypted = Bytes::from(encrypt(&parts, &plain, 70_000));
        let mut decryptor = StreamDecryptor::new(&key(), &parts, ByteRange::full(size));
        let mut next = || {
            let chunk = encrypted.split_to(CHUNK_LEN as usize + TAG_LEN);
            decryptor.update(chunk).unwrap()
        };
        let first = next();
        let second = next();
        let mut expected = plain.chunks(CHUNK_LEN as usize);
        assert_eq!(first, expected.next().unwrap());
        let address = first.as_ptr();
        drop(first);
        let third = next();
        let fourth = next();
        assert_eq!(third.as_ptr(), address);
        assert!([second, third, fourth].iter().eq(expected));
    }

    #[test]
    fn rejects_input_beyond_declared_size() {
        let (parts, _) = object(&[2]);
        let mut encryptor = StreamEncryptor::new(&key(), &parts[0]);
        let mut input = Bytes::from_static(b"abc");
        assert!(encryptor.update(&mut input).unwrap().is_some());
        assert_eq!(encryptor.update(&mut input), Err(CryptoError));
    }
}
