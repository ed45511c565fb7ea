//! S3's checksum algorithms: streaming computation, combination of parts, and text encoding.

use std::hash::Hasher;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use crc_fast::{CrcAlgorithm, checksum_combine};
use md5::Md5;
use sha1::Sha1;
use sha2::{Digest, Sha256, Sha512};
use twox_hash::{XxHash3_64, XxHash3_128, XxHash64};
use types::Etag;

use crate::error::S3Error;

/// The length of the longest checksum, in bytes.
const VALUE_LEN_MAX: usize = 64;

/// A checksum algorithm (S3 User Guide, "Checking object integrity").
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ChecksumAlgorithm {
    /// CRC-32 of ISO HDLC, as in zip.
    Crc32,
    /// CRC-32C of Castagnoli.
    Crc32c,
    /// CRC-64 of NVM Express.
    Crc64Nvme,
    /// SHA-1.
    Sha1,
    /// SHA-256.
    Sha256,
    /// SHA-512.
    Sha512,
    /// MD5.
    Md5,
    /// XXH64 with seed 0.
    XxHash64,
    /// The 64-bit variant of XXH3.
    XxHash3,
    /// The 128-bit variant of XXH3.
    XxHash128,
}

impl ChecksumAlgorithm {
    /// The algorithm for objects whose upload specifies none, as in AWS.
    pub const DEFAULT: Self = Self::Crc64Nvme;

    /// All supported algorithms.
    pub const ALL: [Self; 10] = [
        Self::Crc32,
        Self::Crc32c,
        Self::Crc64Nvme,
        Self::Sha1,
        Self::Sha256,
        Self::Sha512,
        Self::Md5,
        Self::XxHash64,
        Self::XxHash3,
        Self::XxHash128,
    ];

    /// Returns the name used in `x-amz-checksum-algorithm` and in XML.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Crc32 => "CRC32",
            Self::Crc32c => "CRC32C",
            Self::Crc64Nvme => "CRC64NVME",
            Self::Sha1 => "SHA1",
            Self::Sha256 => "SHA256",
            Self::Sha512 => "SHA512",
            Self::Md5 => "MD5",
            Self::XxHash64 => "XXHASH64",
            Self::XxHash3 => "XXHASH3",
            Self::XxHash128 => "XXHASH128",
        }
    }

    /// Returns the name of the header or trailer that carries a value.
    pub fn header(self) -> &'static str {
        match self {
            Self::Crc32 => "x-amz-checksum-crc32",
            Self::Crc32c => "x-amz-checksum-crc32c",
            Self::Crc64Nvme => "x-amz-checksum-crc64nvme",
            Self::Sha1 => "x-amz-checksum-sha1",
            Self::Sha256 => "x-amz-checksum-sha256",
            Self::Sha512 => "x-amz-checksum-sha512",
            Self::Md5 => "x-amz-checksum-md5",
            Self::XxHash64 => "x-amz-checksum-xxhash64",
            Self::XxHash3 => "x-amz-checksum-xxhash3",
            Self::XxHash128 => "x-amz-checksum-xxhash128",
        }
    }

    /// Returns the name of the XML element that carries a value.
    pub fn element(self) -> &'static str {
        match self {
            Self::Crc32 => "ChecksumCRC32",
            Self::Crc32c => "ChecksumCRC32C",
            Self::Crc64Nvme => "ChecksumCRC64NVME",
            Self::Sha1 => "ChecksumSHA1",
            Self::Sha256 => "ChecksumSHA256",
            Self::Sha512 => "ChecksumSHA512",
            Self::Md5 => "ChecksumMD5",
            Self::XxHash64 => "ChecksumXXHASH64",
            Self::XxHash3 => "ChecksumXXHASH3",
            Self::XxHash128 => "ChecksumXXHASH128",
        }
    }

    /// Parses an algorithm name, ignoring case.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|a| a.as_str().eq_ignore_ascii_case(text))
    }

    /// Returns the algorithm for a header or trailer name, ignoring case.
    pub fn from_header(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|a| a.header().eq_ignore_ascii_case(name))
    }

    /// Returns the length of a value in bytes.
    pub fn value_len(self) -> usize {
        match self {
            Self::Crc32 | Self::Crc32c => 4,
            Self::Crc64Nvme | Self::XxHash64 | Self::XxHash3 => 8,
            Self::Md5 | Self::XxHash128 => 16,
            Self::Sha1 => 20,
            Self::Sha256 => 32,
            Self::Sha512 => 64,
        }
    }

    /// Returns the CRC variant; `None` for other algorithms.
    fn crc(self) -> Option<CrcAlgorithm> {
        match self {
            Self::Crc32 => Some(CrcAlgorithm::Crc32IsoHdlc),
            Self::Crc32c => Some(CrcAlgorithm::Crc32Iscsi),
            Self::Crc64Nvme => Some(CrcAlgorithm::Crc64Nvme),
            _ => None,
        }
    }
}

/// A checksum's value, always of its algorithm's length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Checksum {
    algorithm: ChecksumAlgorithm,
    /// Unused bytes are zero.
    bytes: [u8; VALUE_LEN_MAX],
}

impl Checksum {
    /// Creates a checksum. Returns `None` if the length is wrong for the algorithm.
    pub fn from_bytes(algorithm: ChecksumAlgorithm, value: &[u8]) -> Option<Self> {
        (value.len() == algorithm.value_len()).then(|| Self::from_digest(algorithm, value))
    }

    /// Creates a checksum from a value of the algorithm's length.
    fn from_digest(algorithm: ChecksumAlgorithm, digest: &[u8]) -> Self {
        let mut bytes = [0; VALUE_LEN_MAX];
        for (to, from) in bytes.iter_mut().zip(digest) {
            *to = *from;
        }
        Self { algorithm, bytes }
    }

    /// Parses the Base64 form used in headers, trailers and XML.
    pub fn parse(algorithm: ChecksumAlgorithm, base64: &str) -> Option<Self> {
        Self::from_bytes(algorithm, &STANDARD.decode(base64).ok()?)
    }

    /// Creates a checksum from a CRC value, stored big-endian.
    fn from_crc(algorithm: ChecksumAlgorithm, crc: u64) -> Self {
        let skip = 8 - algorithm.value_len().min(8);
        Self::from_digest(algorithm, &crc.to_be_bytes()[skip..])
    }

    fn as_crc(&self) -> u64 {
        self.as_bytes()
            .iter()
            .fold(0, |crc, byte| (crc << 8) | u64::from(*byte))
    }

    /// Returns the algorithm.
    pub fn algorithm(&self) -> ChecksumAlgorithm {
        self.algorithm
    }

    /// Returns the raw value. CRCs and XXHash values are big-endian.
    pub fn as_bytes(&self) -> &[u8] {
        let len = self.algorithm.value_len();
        self.bytes.get(..len).unwrap_or(&self.bytes)
    }

    /// Returns the Base64 form used in headers, trailers and XML.
    pub fn to_base64(&self) -> String {
        STANDARD.encode(self.as_bytes())
    }
}

/// Computes a checksum incrementally.
#[derive(Clone)]
pub struct Checksummer {
    algorithm: ChecksumAlgorithm,
    state: State,
}

#[derive(Clone)]
enum State {
    Crc(crc_fast::Digest),
    Sha1(Sha1),
    Sha256(Sha256),
    Sha512(Sha512),
    Md5(Md5),
    XxHash64(XxHash64),
    XxHash3(Box<XxHash3_64>),
    XxHash128(Box<XxHash3_128>),
}

impl Checksummer {
    /// Starts a new computation.
    pub fn new(algorithm: ChecksumAlgorithm) -> Self {
        let state = match (algorithm.crc(), algorithm) {
            (Some(crc), _) => State::Crc(crc_fast::Digest::new(crc)),
            (None, ChecksumAlgorithm::Sha1) => State::Sha1(Sha1::new()),
            (None, ChecksumAlgorithm::Sha512) => State::Sha512(Sha512::new()),
            (None, ChecksumAlgorithm::Md5) => State::Md5(Md5::new()),
            (None, ChecksumAlgorithm::XxHash64) => State::XxHash64(XxHash64::with_seed(0)),
            (None, ChecksumAlgorithm::XxHash3) => State::XxHash3(Box::default()),
            (None, ChecksumAlgorithm::XxHash128) => State::XxHash128(Box::default()),
            (None, _) => State::Sha256(Sha256::new()),
        };
        Self { algorithm, state }
    }

    /// Returns the algorithm.
    pub fn algorithm(&self) -> ChecksumAlgorithm {
        self.algorithm
    }

    /// Adds bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        match &mut self.state {
            State::Crc(digest) => digest.update(bytes),
            State::Sha1(digest) => digest.update(bytes),
            State::Sha256(digest) => digest.update(bytes),
            State::Sha512(digest) => digest.update(bytes),
            State::Md5(digest) => digest.update(bytes),
            State::XxHash64(hasher) => hasher.write(bytes),
            State::XxHash3(hasher) => hasher.write(bytes),
            State::XxHash128(hasher) => hasher.write(bytes),
        }
    }

    /// Returns the checksum of all bytes added.
    pub fn finish(self) -> Checksum {
        let algorithm = self.algorithm;
        let checksum = |digest: &[u8]| Checksum::from_digest(algorithm, digest);
        match self.state {
            State::Crc(digest) => Checksum::from_crc(algorithm, digest.finalize()),
            State::Sha1(digest) => checksum(&digest.finalize()),
            State::Sha256(digest) => checksum(&digest.finalize()),
            State::Sha512(digest) => checksum(&digest.finalize()),
            State::Md5(digest) => checksum(&digest.finalize()),
            State::XxHash64(hasher) => checksum(&hasher.finish().to_be_bytes()),
            State::XxHash3(hasher) => checksum(&hasher.finish().to_be_bytes()),
            State::XxHash128(hasher) => checksum(&hasher.finish_128().to_be_bytes()),
        }
    }
}

/// What a multipart object's checksum was computed over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ChecksumType {
    /// Over the checksums of the parts; written `value-N`.
    Composite,
    /// Over the object's bytes.
    FullObject,
}

impl ChecksumType {
    /// Returns the name used in `x-amz-checksum-type` and in XML.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Composite => "COMPOSITE",
            Self::FullObject => "FULL_OBJECT",
        }
    }

    /// Parses a type name, ignoring case.
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Composite, Self::FullObject]
            .into_iter()
            .find(|kind| kind.as_str().eq_ignore_ascii_case(text))
    }

    /// Returns the default type of a multipart upload: full-object for CRC-64/NVME, otherwise
    /// composite (S3 User Guide).
    pub fn default_for(algorithm: ChecksumAlgorithm) -> Self {
        match algorithm {
            ChecksumAlgorithm::Crc64Nvme => Self::FullObject,
            _ => Self::Composite,
        }
    }

    /// Checks that this type can be used with `algorithm`.
    ///
    /// # Errors
    ///
    /// `InvalidRequest` for a full-object hash, which cannot be computed from parts, and for a
    /// composite CRC-64/NVME, which S3 does not define.
    pub fn check(self, algorithm: ChecksumAlgorithm) -> Result<(), S3Error> {
        let supported = match self {
            Self::FullObject => algorithm.crc().is_some(),
            Self::Composite => algorithm != ChecksumAlgorithm::Crc64Nvme,
        };
        if supported {
            return Ok(());
        }
        Err(S3Error::invalid_request(format!(
            "The {} checksum type cannot be used with the {} checksum algorithm.",
            self.as_str(),
            algorithm.as_str()
        )))
    }
}

/// The checksum of an object, as returned in `x-amz-checksum-*`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectChecksum {
    /// The value.
    pub checksum: Checksum,
    /// What it was computed over.
    pub kind: ChecksumType,
    /// The number of parts, for the composite form.
    pub parts: u32,
}

impl ObjectChecksum {
    /// Wraps a checksum that was computed over the object's bytes.
    pub fn full_object(checksum: Checksum) -> Self {
        Self {
            checksum,
            kind: ChecksumType::FullObject,
            parts: 0,
        }
    }

    /// Formats the checksum as `value`, or as `value-N` if it is composite.
    pub fn to_text(&self) -> String {
        match self.kind {
            ChecksumType::FullObject => self.checksum.to_base64(),
            ChecksumType::Composite => format!("{}-{}", self.checksum.to_base64(), self.parts),
        }
    }
}

/// Returns the checksum of the parts' checksums; `None` if there are no parts or their algorithms
/// differ.
pub fn composite_checksum(parts: &[Checksum]) -> Option<ObjectChecksum> {
    let algorithm = parts.first()?.algorithm();
    let mut sum = Checksummer::new(algorithm);
    for part in parts {
        if part.algorithm() != algorithm {
            return None;
        }
        sum.update(part.as_bytes());
    }
    Some(ObjectChecksum {
        checksum: sum.finish(),
        kind: ChecksumType::Composite,
        parts: u32::try_from(parts.len()).ok()?,
    })
}

/// Computes a full-object CRC from each part's CRC and length in bytes. Returns `None` if there are
/// no parts, or they are not CRCs of one algorithm.
pub fn combine_crcs(parts: &[(Checksum, u64)]) -> Option<ObjectChecksum> {
    let (first, _) = parts.first()?;
    let algorithm = first.algorithm();
    let crc = algorithm.crc()?;
    let mut sum = first.as_crc();
    for (part, len) in parts.iter().skip(1) {
        if part.algorithm() != algorithm {
            return None;
        }
        sum = checksum_combine(crc, sum, part.as_crc(), *len);
    }
    Some(ObjectChecksum::full_object(Checksum::from_crc(
        algorithm, sum,
    )))
}

/// Returns the ETag of a multipart object: the MD5 of the parts' MD5s, and the part count (at most
/// 10,000).
pub fn multipart_etag(part_md5s: &[[u8; 16]]) -> Etag {
    let mut sum = Md5::new();
    for md5 in part_md5s {
        sum.update(md5);
    }
    let count = u16::try_from(part_md5s.len()).unwrap_or(u16::MAX);
    Etag::Multipart(sum.finalize().into(), count)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::{any, proptest};

    use super::*;

    fn sum(algorithm: ChecksumAlgorithm, bytes: &[u8]) -> Checksum {
        let mut hasher = Checksummer::new(algorithm);
        hasher.update(bytes);
        hasher.finish()
    }

    #[test]
    fn matches_standard_check_values() {
        // The catalogue's check input and values; SHA from the well-known digests of it.
        let table = [
            (ChecksumAlgorithm::Crc32, "cbf43926"),
            (ChecksumAlgorithm::Crc32c, "e3069283"),
            (ChecksumAlgorithm::Crc64Nvme, "ae8b14860a799888"),
            (
                ChecksumAlgorithm::Sha1,
                "f7c3bc1d808e04732adf679965ccc34ca7ae3441",
            ),
            (
                ChecksumAlgorithm::Sha256,
                "15e2b0d3c33891ebb0f1ef609ec419420c20e320ce94c65fbc8c3312448eb225",
            ),
        ];
        for (algorithm, hex) in table {
            let value = sum(algorithm, b"123456789");
            let text = hex::encode(value.as_bytes());
            assert_eq!(text, hex, "{algorithm:?}");
            assert_eq!(Checksum::parse(algorithm, &value.to_base64()), Some(value));
        }
    }

    #[test]
    fn rejects_values_of_wrong_length() {
        for bad in ["", "AAAA", "AAAAAAA=", "AAAAAA", "!!!!!!=="] {
            assert_eq!(
                Checksum::parse(ChecksumAlgorithm::Crc32, bad),
                None,
                "{bad}"
            );
        }
        assert!(Checksum::parse(ChecksumAlgorithm::Crc32, "AAAAAA==").is_some());
    }

    #[test]
    fn rejects_unsupported_type_for_algorithm() {
        for algorithm in [ChecksumAlgorithm::Sha1, ChecksumAlgorithm::Sha256] {
            assert!(ChecksumType::FullObject.check(algorithm).is_err());
            assert!(ChecksumType::Composite.check(algorithm).is_ok());
        }
        assert!(
            ChecksumType::Composite
                .check(ChecksumAlgorithm::Crc64Nvme)
                .is_err()
        );
        for algorithm in ChecksumAlgorithm::ALL {
            assert!(
                ChecksumType::default_for(algorithm)
                    .check(algorithm)
                    .is_ok()
            );
        }
    }

    #[test]
    fn a_multipart_etag_is_a_hash_of_hashes() {
        let md5: [u8; 16] = Md5::digest(b"part").into();
        // printf part | md5 twice, binary, through md5 again.
        assert_eq!(
            multipart_etag(&[md5, md5]).to_string(),
            "ca46ba190dcf239f636a4155d47c4b18-2"
        );
        let parts = [sum(ChecksumAlgorithm::Sha256, b"a"); 3];
        assert!(
            composite_checksum(&parts)
                .unwrap()
                .to_text()
                .ends_with("-3")
        );
        assert_eq!(composite_checksum(&[]), None);
        assert_eq!(combine_crcs(&[(parts[0], 1)]), None);
    }

    proptest! {
        #[test]
        fn combined_crcs_equal_full_object_crc(
            a in vec(any::<u8>(), 0..300), b in vec(any::<u8>(), 0..300), c in vec(any::<u8>(), 0..300),
        ) {
            let whole: Vec<u8> = [&a[..], &b, &c].concat();
            for algorithm in ChecksumAlgorithm::ALL.into_iter().filter(|a| a.crc().is_some()) {
                let parts: Vec<(Checksum, u64)> = [&a, &b, &c]
                    .into_iter()
                    .map(|part| (sum(algorithm, part), part.len() as u64))
                    .collect();
                let combined = combine_crcs(&parts).unwrap();
                assert_eq!(combined, ObjectChecksum::full_object(sum(algorithm, &whole)));
            }
        }

        #[test]
        fn incremental_checksum_equals_one_shot(a in vec(any::<u8>(), 0..300), cut in 0usize..300) {
            let cut = cut.min(a.len());
            for algorithm in ChecksumAlgorithm::ALL {
                let mut hasher = Checksummer::new(algorithm);
                hasher.update(&a[..cut]);
                hasher.update(&a[cut..]);
                assert_eq!(hasher.finish(), sum(algorithm, &a));
            }
        }
    }
}
