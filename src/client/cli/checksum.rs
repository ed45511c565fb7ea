//! Checksums for uploads and verification of downloads.

use std::ops::Range;
use std::vec;

use http::HeaderMap;
use md5::{Digest, Md5};
use s3_types::{
    Checksum, ChecksumAlgorithm, ChecksumType, Checksummer, combine_crcs, composite_checksum,
};
use types::Etag;

/// The default upload checksum. It is widely supported, and part checksums can be combined into a
/// full-object checksum.
pub(crate) const DEFAULT_ALGORITHM: ChecksumAlgorithm = ChecksumAlgorithm::Crc32c;

/// Returns the ETag in an object's headers if it is the MD5 of the content.
fn md5_etag(headers: &HeaderMap) -> Option<String> {
    let etag = headers.get("etag")?.to_str().ok()?.trim_matches('"');
    let encrypted = headers
        .keys()
        .any(|name| name.as_str().starts_with("x-amz-server-side-encryption"));
    let is_md5 = etag.len() == 32 && etag.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_md5 && !encrypted).then(|| etag.to_ascii_lowercase())
}

/// Returns whether two objects have equal content, or `None` if their headers do not show it.
pub(crate) fn compare_checksums(first: &HeaderMap, second: &HeaderMap) -> Option<bool> {
    if let (Some(first), Some(second)) = (md5_etag(first), md5_etag(second)) {
        return Some(first == second);
    }
    ChecksumAlgorithm::ALL.into_iter().find_map(|algorithm| {
        let values = [
            first.get(algorithm.header())?,
            second.get(algorithm.header())?,
        ];
        // A composite checksum also depends on the part sizes.
        let is_composite = values.iter().any(|value| value.as_bytes().contains(&b'-'));
        Some(values[0] == values[1]).filter(|is_equal| *is_equal || !is_composite)
    })
}

enum Hasher {
    Checksum(Box<Checksummer>),
    Md5(Md5),
}

impl Hasher {
    fn new(algorithm: Option<ChecksumAlgorithm>) -> Self {
        match algorithm {
            Some(algorithm) => Self::Checksum(Box::new(Checksummer::new(algorithm))),
            None => Self::Md5(Md5::new()),
        }
    }

    fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Checksum(hasher) => hasher.update(bytes),
            Self::Md5(hasher) => hasher.update(bytes),
        }
    }
}

/// Verifies an object's content, supplied in order, against the checksum from the server.
pub(crate) struct ChecksumVerifier {
    expected: String,
    /// `None` if the expected value is an MD5 ETag.
    algorithm: Option<ChecksumAlgorithm>,
    hasher: Hasher,
    /// Bytes left in the current part.
    part_remaining: u64,
    part_lengths: vec::IntoIter<u64>,
    /// Checksums of the finished parts. Empty for a full-object checksum.
    part_checksums: Vec<Checksum>,
}

impl ChecksumVerifier {
    /// Creates a verifier, or returns `None` if the headers have neither a checksum nor an MD5
    /// ETag.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let text = |name: &str| headers.get(name)?.to_str().ok().map(str::to_owned);
        let from_checksum = ChecksumAlgorithm::ALL.into_iter().find_map(|algorithm| {
            let value = text(algorithm.header())?;
            Some((value, Some(algorithm)))
        });
        let from_etag = || Some((md5_etag(headers)?, None));
        let (expected, algorithm) = from_checksum.or_else(from_etag)?;
        Some(Self {
            expected,
            algorithm,
            hasher: Hasher::new(algorithm),
            part_remaining: u64::MAX,
            part_lengths: Vec::new().into_iter(),
            part_checksums: Vec::new(),
        })
    }

    /// Returns the number of parts in a composite checksum, or 0 for a full-object checksum. If
    /// nonzero, the caller must call [`Self::with_part_lengths`].
    pub(crate) fn part_count(&self) -> u32 {
        let count = self.algorithm.and_then(|_| self.expected.split_once('-'));
        count.and_then(|(_, count)| count.parse().ok()).unwrap_or(0)
    }

    pub(crate) fn with_part_lengths(mut self, lengths: Vec<u64>) -> Self {
        self.part_lengths = lengths.into_iter();
        self.part_remaining = self.part_lengths.next().unwrap_or(u64::MAX);
        self
    }

    /// Returns the algorithm, or `None` for an MD5 ETag.
    pub(crate) fn algorithm(&self) -> Option<ChecksumAlgorithm> {
        self.algorithm
    }

    /// Returns the ranges whose checksums [`Self::verify_ranges`] needs, or `None` if the content
    /// must be hashed in order. `preferred` covers the object, and is used if any ranges will do.
    pub(crate) fn independent_ranges(&self, preferred: Vec<Range<u64>>) -> Option<Vec<Range<u64>>> {
        if self.part_count() == 0 {
            let is_crc = ChecksumType::FullObject.check(self.algorithm?).is_ok();
            return is_crc.then_some(preferred);
        }
        let mut end = 0_u64;
        let mut parts = Vec::new();
        for len in [self.part_remaining]
            .iter()
            .chain(self.part_lengths.as_slice())
        {
            let start = end;
            end = start.checked_add(*len)?;
            parts.push(start..end);
        }
        (end == preferred.last()?.end).then_some(parts)
    }

    /// Verifies the checksums and lengths of the [`Self::independent_ranges`], given in order.
    pub(crate) fn verify_ranges(&self, ranges: &[(Checksum, u64)]) -> bool {
        let actual = match self.part_count() {
            0 => combine_crcs(ranges),
            _ => composite_checksum(&Vec::from_iter(ranges.iter().map(|(part, _)| *part))),
        };
        actual.is_some_and(|actual| actual.to_text() == self.expected)
    }

    pub(crate) fn update(&mut self, mut bytes: &[u8]) {
        while let Some((part, rest)) = usize::try_from(self.part_remaining)
            .ok()
            .and_then(|left| bytes.split_at_checked(left))
        {
            self.hasher.update(part);
            self.finish_part();
            bytes = rest;
        }
        self.hasher.update(bytes);
        self.part_remaining -= bytes.len() as u64;
    }

    /// Records the checksum of the current part and starts the next one.
    fn finish_part(&mut self) {
        let hasher = std::mem::replace(&mut self.hasher, Hasher::new(self.algorithm));
        if let Hasher::Checksum(hasher) = hasher {
            self.part_checksums.push(hasher.finish());
        }
        self.part_remaining = self.part_lengths.next().unwrap_or(u64::MAX);
    }

    /// Returns whether the content matches the expected checksum.
    pub(crate) fn verify(self) -> bool {
        let actual = match self.hasher {
            Hasher::Checksum(_) if !self.part_checksums.is_empty() => {
                composite_checksum(&self.part_checksums).map(|digest| digest.to_text())
            }
            Hasher::Checksum(digest) => Some(digest.finish().to_base64()),
            Hasher::Md5(digest) => Some(Etag::Md5(digest.finalize().into()).to_string()),
        };
        actual.is_some_and(|actual| actual == self.expected)
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};

    use super::*;

    const BYTES: &[u8] = b"some bytes of an object";

    fn compute_checksum(algorithm: ChecksumAlgorithm, bytes: &[u8]) -> Checksum {
        let mut hasher = Checksummer::new(algorithm);
        hasher.update(bytes);
        hasher.finish()
    }

    fn verifier_for(headers: &[(&'static str, &str)]) -> Option<ChecksumVerifier> {
        let headers = headers.iter().map(|(name, value)| {
            (
                HeaderName::from_static(name),
                HeaderValue::from_str(value).unwrap(),
            )
        });
        ChecksumVerifier::from_headers(&headers.collect())
    }

    fn verify_in_chunks(mut verifier: ChecksumVerifier, bytes: &[u8], step: usize) -> bool {
        bytes.chunks(step).for_each(|bytes| verifier.update(bytes));
        verifier.verify()
    }

    #[test]
    fn detects_corrupted_and_truncated_content() {
        let crc = compute_checksum(DEFAULT_ALGORITHM, BYTES).to_base64();
        let md5 = format!("\"{}\"", Etag::Md5(Md5::digest(BYTES).into()));
        let parts = [
            compute_checksum(DEFAULT_ALGORITHM, &BYTES[..10]),
            compute_checksum(DEFAULT_ALGORITHM, &BYTES[10..20]),
            compute_checksum(DEFAULT_ALGORITHM, &BYTES[20..]),
        ];
        let parts = composite_checksum(&parts).unwrap().to_text();
        for step in [1, 7, 10, 100] {
            for headers in [
                ("x-amz-checksum-crc32c", crc.as_str()),
                ("etag", &md5),
                ("x-amz-checksum-crc32c", &parts),
            ] {
                let verifier = || {
                    let verifier = verifier_for(&[headers]).unwrap();
                    match verifier.part_count() {
                        0 => verifier,
                        count => {
                            assert_eq!(count, 3);
                            verifier.with_part_lengths(vec![10, 10, 3])
                        }
                    }
                };
                assert!(
                    verify_in_chunks(verifier(), BYTES, step),
                    "{headers:?} {step}"
                );
                let mut corrupted = BYTES.to_vec();
                corrupted[11] ^= 1;
                assert!(
                    !verify_in_chunks(verifier(), &corrupted, step),
                    "{headers:?} {step}"
                );
                assert!(
                    !verify_in_chunks(verifier(), &BYTES[..22], step),
                    "{headers:?} {step}"
                );
            }
        }
    }

    #[test]
    fn only_crcs_and_composite_checksums_are_verified_in_ranges() {
        let hash = |algorithm, range: &Range<u64>| {
            let bytes = &BYTES[range.start as usize..range.end as usize];
            (compute_checksum(algorithm, bytes), bytes.len() as u64)
        };
        let preferred = || vec![0..8, 8..16, 16..23];
        for algorithm in ChecksumAlgorithm::ALL {
            let whole = compute_checksum(algorithm, BYTES).to_base64();
            let whole = verifier_for(&[(algorithm.header(), &whole)]).unwrap();
            let sums = preferred().into_iter().map(|range| hash(algorithm, &range));
            let mut sums: Vec<_> = sums.collect();
            let is_crc = algorithm.as_str().starts_with("CRC");
            assert_eq!(whole.independent_ranges(preferred()).is_some(), is_crc);
            assert_eq!(whole.verify_ranges(&sums), is_crc);
            sums.swap(0, 1);
            assert!(!whole.verify_ranges(&sums));
        }
        let sums = [0..20, 20..23].map(|range| hash(DEFAULT_ALGORITHM, &range));
        let text = composite_checksum(&sums.map(|(sum, _)| sum)).unwrap();
        let composite = |lengths| {
            let verifier = verifier_for(&[("x-amz-checksum-crc32c", &text.to_text())]);
            verifier.unwrap().with_part_lengths(lengths)
        };
        let ranges = |lengths| composite(lengths).independent_ranges(preferred());
        assert_eq!(ranges(vec![20, 3]), Some(vec![0..20, 20..23]));
        assert_eq!(ranges(vec![20, 2]), None);
        assert!(composite(vec![20, 3]).verify_ranges(&sums));
        assert!(!composite(vec![20, 3]).verify_ranges(&[sums[1], sums[0]]));
    }

    #[test]
    fn ignores_etags_that_are_not_md5() {
        let md5 = "\"0cc175b9c0f1b6a831c399e269772661\"";
        assert!(verifier_for(&[("etag", md5)]).is_some());
        assert!(verifier_for(&[("etag", "\"0cc175b9c0f1b6a831c399e269772661-2\"")]).is_none());
        assert!(
            verifier_for(&[("etag", md5), ("x-amz-server-side-encryption", "aws:kms")]).is_none()
        );
        assert!(verifier_for(&[]).is_none());
    }

    #[test]
    fn only_digests_of_the_whole_content_prove_a_difference() {
        let md5_a = ("etag", "0cc175b9c0f1b6a831c399e269772661");
        let md5_b = ("etag", "92eb5ffee6ae2fec3ad71c777531578f");
        let kms = ("x-amz-server-side-encryption", "aws:kms");
        let crc = |value| ("x-amz-checksum-crc32", value);
        let to_map = |pairs: Vec<(&str, &str)>| -> HeaderMap {
            let pairs = pairs.into_iter();
            pairs
                .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
                .collect()
        };
        for (first, second, expected) in [
            (vec![md5_a], vec![md5_b], Some(false)),
            (vec![md5_a], vec![md5_b, kms], None),
            (vec![md5_a], vec![("etag", "x-2")], None),
            (vec![md5_a, crc("A")], vec![kms, crc("A")], Some(true)),
            (vec![crc("A")], vec![crc("B")], Some(false)),
            (vec![crc("A-2")], vec![crc("B-2")], None),
        ] {
            assert_eq!(compare_checksums(&to_map(first), &to_map(second)), expected);
        }
    }
}
