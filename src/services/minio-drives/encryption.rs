//! Undoes MinIO's encryption under a static master key: wrapped keys, DARE streams and
//! configuration files.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use aes_gcm::Aes256Gcm;
use aes_gcm::aead::{Aead, KeyInit, Payload};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::{Bytes, BytesMut};
use chacha20poly1305::ChaCha20Poly1305;
use futures_util::{StreamExt, stream};
use hmac::{Hmac, Mac};
use serde::Deserialize;
use sha2::Sha256;
use zeroize::Zeroizing;

use crate::error::Obstacle;
use crate::files::SYSTEM_BUCKET;
use crate::stream::{ByteStream, Reader, damaged};

/// The plain bytes of each DARE package but the last.
pub(crate) const PAYLOAD_LEN: u64 = 1 << 16;
/// The stored bytes of each DARE package but the last.
pub(crate) const PACKAGE_LEN: u64 = PAYLOAD_LEN + (HEADER_LEN + TAG_LEN) as u64;
/// The first byte of a DARE 2.0 package.
pub(crate) const DARE_VERSION: u8 = 0x20;
const HEADER_LEN: usize = 16;
const TAG_LEN: usize = 16;
/// The plain bytes of each chunk of a configuration file but the last.
const FILE_CHUNK_LEN: usize = 16 << 10;

/// The names and values to which a wrapped key is bound.
pub(crate) type Context = BTreeMap<String, String>;

#[derive(Clone)]
pub(crate) struct Key(Zeroizing<[u8; 32]>);

impl fmt::Debug for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Key")
    }
}

#[derive(Clone, Copy)]
enum Cipher {
    Aes,
    ChaCha,
}

/// A wrapped key as releases before mid-2024 store it.
#[derive(Deserialize)]
struct WrappedJson {
    iv: String,
    nonce: String,
    bytes: String,
}

#[derive(Deserialize)]
struct FileHeader {
    keyid: String,
    kmskey: String,
    algorithm: String,
    nonce: String,
}

pub(crate) fn base64(text: impl AsRef<[u8]>) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text).ok()
}

impl Key {
    pub(crate) fn new(bytes: Vec<u8>) -> Option<Self> {
        let bytes = Zeroizing::new(bytes);
        Some(Self(Zeroizing::new(bytes[..].try_into().ok()?)))
    }

    /// Returns the HMAC-SHA256 of the concatenated `inputs`.
    pub(crate) fn derive(&self, inputs: &[&[u8]]) -> Self {
        let mut mac = <Hmac<Sha256> as hmac::KeyInit>::new_from_slice(&*self.0)
            .expect("HMAC takes keys of any length");
        inputs.iter().for_each(|input| mac.update(input));
        Self(Zeroizing::new(mac.finalize().into_bytes().into()))
    }

    fn open(&self, cipher: Cipher, nonce: [u8; 12], aad: &[u8], msg: &[u8]) -> Option<Vec<u8>> {
        let (key, payload) = (&*self.0, Payload { msg, aad });
        match cipher {
            Cipher::Aes => Aes256Gcm::new(key.into()).decrypt(&nonce.into(), payload),
            Cipher::ChaCha => ChaCha20Poly1305::new(key.into()).decrypt(&nonce.into(), payload),
        }
        .ok()
    }

    fn empty_tag(&self, cipher: Cipher, nonce: [u8; 12]) -> Option<Vec<u8>> {
        let (key, empty) = (&*self.0, &b""[..]);
        match cipher {
            Cipher::Aes => Aes256Gcm::new(key.into()).encrypt(&nonce.into(), empty),
            Cipher::ChaCha => ChaCha20Poly1305::new(key.into()).encrypt(&nonce.into(), empty),
        }
        .ok()
    }

    /// Decrypts a data key with this master key.
    pub(crate) fn unwrap_key(&self, wrapped: &[u8], context: &Context) -> Option<Self> {
        let wrapped = match serde_json::from_slice::<WrappedJson>(wrapped) {
            Ok(json) => [base64(json.bytes)?, base64(json.iv)?, base64(json.nonce)?].concat(),
            Err(_) => wrapped.to_vec(),
        };
        let (wrapped, nonce) = wrapped.split_last_chunk()?;
        let (wrapped, iv) = wrapped.split_last_chunk::<16>()?;
        let context = encode_context(context);
        let open = |key: Self, cipher| key.open(cipher, *nonce, context.as_bytes(), wrapped);
        // The newer encoding does not name its cipher.
        let key = open(self.derive(&[iv]), Cipher::Aes).or_else(|| {
            let key = chacha20::hchacha::<chacha20::R20>((&*self.0).into(), iv.into());
            open(Self(Zeroizing::new(key.into())), Cipher::ChaCha)
        });
        Self::new(key?)
    }

    /// Decrypts the package `number` of a DARE 2.0 stream.
    fn open_package(&self, number: u64, package: &[u8]) -> Option<Vec<u8>> {
        let (header, rest) = package.split_first_chunk::<4>()?;
        let (nonce, sealed) = rest.split_first_chunk::<12>()?;
        let cipher = match header {
            [DARE_VERSION, 0, ..] => Cipher::Aes,
            [DARE_VERSION, 1, ..] => Cipher::ChaCha,
            _ => return None,
        };
        let mut nonce = *nonce;
        let number = u32::try_from(number).ok()?.to_le_bytes();
        for (byte, mask) in nonce[8..].iter_mut().zip(number) {
            *byte ^= mask;
        }
        self.open(cipher, nonce, header, sealed)
    }

    /// Decrypts a whole DARE stream.
    pub(crate) fn open_value(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let packages = (0..).zip(sealed.chunks(PACKAGE_LEN as usize));
        let mut value = Vec::with_capacity(sealed.len());
        for (number, package) in packages {
            value.extend_from_slice(&Zeroizing::new(self.open_package(number, package)?));
        }
        Some(value)
    }

    /// Decrypts a DARE stream from the package `first` on. It ends with an error, so read only what
    /// it must hold.
    pub(crate) fn decrypt(self, stream: ByteStream, first: u64) -> ByteStream {
        let next = |(mut reader, key, number): (Reader, Self, u64)| async move {
            let mut package = BytesMut::new();
            reader.append(HEADER_LEN, &mut package).await?;
            let len = usize::from(u16::from_le_bytes([package[2], package[3]])) + 1;
            reader.append(len + TAG_LEN, &mut package).await?;
            let plain = key.open_package(number, &package);
            let plain = plain.ok_or_else(|| damaged("its encrypted data fails authentication"))?;
            Ok(Some((plain.into(), (reader, key, number + 1))))
        };
        stream::try_unfold((Reader::new(stream), self, first), next).boxed()
    }
}

/// Returns the number of plain bytes in a DARE stream of `stored` bytes.
pub(crate) fn plain_len(stored: u64) -> Option<u64> {
    stored.checked_sub(stored.div_ceil(PACKAGE_LEN) * (PACKAGE_LEN - PAYLOAD_LEN))
}

/// Encodes a context as the JSON that MinIO authenticates, which escapes more than it must.
fn encode_context(context: &Context) -> String {
    let quote = |text: &str| {
        let mut quoted = String::new();
        for character in text.chars() {
            // Writing to a string cannot fail.
            let _ = match character {
                '"' | '\\' | '\n' | '\r' | '\t' => write!(quoted, "{}", character.escape_default()),
                ..' ' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                    write!(quoted, "\\u{:04x}", u32::from(character))
                }
                _ => quoted.write_char(character),
            };
        }
        quoted
    };
    let pair =
        |(name, value): (&String, &String)| format!(r#""{}":"{}""#, quote(name), quote(value));
    format!("{{{}}}", Vec::from_iter(context.iter().map(pair)).join(","))
}

/// Decrypts the file `key` of MinIO's configuration, or returns it as it is if it is not encrypted.
pub(crate) fn decrypt_file(
    master: Option<&Key>,
    key: &str,
    file: Bytes,
) -> Result<Bytes, Obstacle> {
    let Some((header, body)) = split_file(&file) else {
        return Ok(file);
    };
    let context = Context::from([(SYSTEM_BUCKET.to_owned(), format!("{SYSTEM_BUCKET}/{key}"))]);
    let key = master.and_then(|master| master.unwrap_key(&base64(&header.kmskey)?, &context));
    let key = key.ok_or_else(|| Obstacle::MasterKey(header.keyid.clone()))?;
    let plain = decrypt_chunks(&key, &header, body).map(Bytes::from);
    plain.ok_or_else(|| Obstacle::Damaged("its encrypted data fails authentication".to_owned()))
}

fn split_file(file: &[u8]) -> Option<(FileHeader, &[u8])> {
    let (len, rest) = file.strip_prefix(&[1])?.split_first_chunk()?;
    let (header, body) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    Some((serde_json::from_slice(header).ok()?, body))
}

fn decrypt_chunks(key: &Key, header: &FileHeader, body: &[u8]) -> Option<Vec<u8>> {
    let cipher = match header.algorithm.as_str() {
        "AES-256-GCM" => Cipher::Aes,
        "ChaCha20-Poly1305" => Cipher::ChaCha,
        _ => return None,
    };
    let prefix = base64(&header.nonce)?;
    let nonce = |number: u32| {
        [&prefix[..], &number.to_le_bytes()]
            .concat()
            .try_into()
            .ok()
    };
    let tag = key.empty_tag(cipher, nonce(0)?)?;
    let mut plain = Vec::with_capacity(body.len());
    let mut chunks = (1..).zip(body.chunks(FILE_CHUNK_LEN + TAG_LEN)).peekable();
    chunks.peek()?;
    while let Some((number, chunk)) = chunks.next() {
        let last = if chunks.peek().is_none() { 0x80 } else { 0 };
        plain.extend(key.open(cipher, nonce(number)?, &[&[last], &tag[..]].concat(), chunk)?);
    }
    Some(plain)
}
