//! The ways in which S3 clients sign, checksum and frame the body of a request.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use crc_fast::CrcAlgorithm;
use sha2::{Digest, Sha256};

use super::body::Bodies;
use super::connection::Body;
use super::sign::{EMPTY_SHA256, Signer, UNSIGNED_PAYLOAD};

/// The name of the checksum header or trailer.
const CRC32_HEADER: &str = "x-amz-checksum-crc32";
/// Bytes per signed chunk, as in the MinIO SDK for Go.
const SIGNED_CHUNK_LEN: u64 = 64 << 10;
/// Bytes per unsigned chunk, as in boto3.
const UNSIGNED_CHUNK_LEN: u64 = 1 << 20;

/// How a request and its object data are signed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum PayloadSigning {
    /// Send `UNSIGNED-PAYLOAD`.
    Unsigned,
    /// Sign the SHA-256 of the body.
    Sha256,
    /// Also send a CRC32 in a header, like boto3 and the AWS CLI over HTTP.
    Sha256Crc32,
    /// Send unsigned chunks and a CRC32 trailer, like boto3 and the AWS CLI over HTTPS.
    Crc32Trailer,
    /// Sign each chunk, like `mc` over HTTP.
    SignedChunks,
    /// Sign each chunk and a CRC32 trailer, like the AWS SDK for Java over HTTP.
    SignedChunksCrc32,
    /// Put the signature in the URL. It does not cover the body.
    Presigned,
}

impl PayloadSigning {
    /// Returns whether object data has a CRC32.
    pub fn has_crc32(self) -> bool {
        matches!(
            self,
            Self::Sha256Crc32 | Self::Crc32Trailer | Self::SignedChunksCrc32
        )
    }

    fn has_signed_chunks(self) -> bool {
        matches!(self, Self::SignedChunks | Self::SignedChunksCrc32)
    }

    /// Returns the bytes per chunk if the body has the `aws-chunked` encoding.
    fn chunk_len(self) -> Option<u64> {
        match self {
            Self::Crc32Trailer => Some(UNSIGNED_CHUNK_LEN),
            _ => self.has_signed_chunks().then_some(SIGNED_CHUNK_LEN),
        }
    }
}

/// The digests that a request needs of its body.
#[derive(Debug)]
pub struct Payload {
    signing: PayloadSigning,
    /// The hex SHA-256 of each signed chunk, or of the whole body.
    hashes: Vec<String>,
    /// In Base64.
    crc32: Option<String>,
}

impl Payload {
    /// Hashes a body. Only object data is sent in chunks or with a CRC32.
    pub fn new(signing: PayloadSigning, bodies: &Bodies, body: Body<'_>) -> Self {
        let signing = match (body, signing) {
            (Body::Generated { .. }, _)
            | (_, PayloadSigning::Unsigned | PayloadSigning::Presigned) => signing,
            _ => PayloadSigning::Sha256,
        };
        let size = body.size().unwrap_or(0);
        let sha256 = |(from, to)| {
            let mut hash = Sha256::new();
            for piece in body.pieces(bodies, from, to) {
                hash.update(&piece);
            }
            hex::encode(hash.finalize())
        };
        let hashes = match signing {
            _ if body == Body::Absent => vec![EMPTY_SHA256.to_owned()],
            PayloadSigning::Sha256 | PayloadSigning::Sha256Crc32 => vec![sha256((0, size))],
            _ if signing.has_signed_chunks() => {
                chunks(size, SIGNED_CHUNK_LEN).map(sha256).collect()
            }
            _ => Vec::new(),
        };
        let crc32 = signing.has_crc32().then(|| {
            let mut crc = crc_fast::Digest::new(CrcAlgorithm::Crc32IsoHdlc);
            for piece in body.pieces(bodies, 0, size) {
                crc.update(&piece);
            }
            STANDARD.encode((crc.finalize() as u32).to_be_bytes())
        });
        Self {
            signing,
            hashes,
            crc32,
        }
    }

    /// Returns the CRC32 in Base64, if the request has one.
    pub fn crc32(&self) -> Option<&str> {
        self.crc32.as_deref()
    }

    /// Returns the value of `x-amz-content-sha256`.
    pub(super) fn content_sha256(&self) -> &str {
        match self.signing {
            PayloadSigning::Crc32Trailer => "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
            PayloadSigning::SignedChunks => "STREAMING-AWS4-HMAC-SHA256-PAYLOAD",
            PayloadSigning::SignedChunksCrc32 => "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER",
            _ => self.hashes.first().map_or(UNSIGNED_PAYLOAD, String::as_str),
        }
    }

    /// Appends the headers that describe the encoding and the checksum. `size` is that of the body.
    pub(super) fn add_headers<'a>(&'a self, size: &'a str, headers: &mut Vec<(&'a str, &'a str)>) {
        if self.signing.chunk_len().is_some() {
            headers.push(("content-encoding", "aws-chunked"));
            headers.push(("x-amz-decoded-content-length", size));
        }
        if let Some(crc32) = &self.crc32 {
            headers.push(("x-amz-sdk-checksum-algorithm", "CRC32"));
            headers.push(match self.signing.chunk_len() {
                Some(_) => ("x-amz-trailer", CRC32_HEADER),
                None => (CRC32_HEADER, crc32),
            });
        }
    }

    /// Appends the encoded body to `out`. `signature` is that of the request, which `signer` made
    /// last.
    pub(super) fn encode(
        &self,
        bodies: &Bodies,
        body: Body<'_>,
        signer: &Signer,
        mut signature: String,
        out: &mut Vec<Bytes>,
    ) {
        let size = body.size().unwrap_or(0);
        let Some(chunk_len) = self.signing.chunk_len() else {
            return out.extend(body.pieces(bodies, 0, size));
        };
        let mut hashes = self.hashes.iter();
        for (from, to) in chunks(size, chunk_len) {
            // Ends the previous chunk.
            let start = if from == 0 { "" } else { "\r\n" };
            let length = to - from;
            let line = match hashes.next() {
                Some(hash) => {
                    signature = signer.sign_chunk(&signature, hash);
                    format!("{start}{length:x};chunk-signature={signature}\r\n")
                }
                None => format!("{start}{length:x}\r\n"),
            };
            out.push(line.into());
            out.extend(body.pieces(bodies, from, to));
        }
        if let Some(crc32) = &self.crc32 {
            let trailer = format!("{CRC32_HEADER}:{crc32}");
            out.push(format!("{trailer}\r\n").into());
            if self.signing.has_signed_chunks() {
                let signature = signer.sign_trailer(&signature, &trailer);
                out.push(format!("x-amz-trailer-signature:{signature}\r\n").into());
            }
        }
        out.push("\r\n".into());
    }
}

/// Returns the start and end of each chunk, and of the empty one that ends a body.
fn chunks(size: u64, chunk_len: u64) -> impl Iterator<Item = (u64, u64)> {
    let offset = move |index: u64| size.min(index * chunk_len);
    (0..=size.div_ceil(chunk_len)).map(move |index| (offset(index), offset(index + 1)))
}
