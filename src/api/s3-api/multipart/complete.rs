//! Validates a `CompleteMultipartUpload` request against the stored parts. Does no I/O.

use s3_types::{
    Checksum, ChecksumAlgorithm, ChecksumType, CompleteMultipartUpload, CompletedPart, ErrorCode,
    ObjectChecksum, S3Error,
};
use store::{Part, Upload};
use types::Etag;

use crate::multipart::{checksum_spec, part_checksum};

/// Minimum size of every part but the last (S3 User Guide, "Multipart upload limits").
const PART_MIN: u64 = 5 << 20;

/// The object that a valid completion creates.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ValidatedCompletion {
    /// Its parts, in order.
    pub(crate) parts: Vec<Part>,
    /// Its ETag.
    pub(crate) etag: Etag,
    /// Its checksum.
    pub(crate) checksum: Option<ObjectChecksum>,
}

/// Validates the requested parts against the stored ones, which must be sorted by number.
pub(crate) fn validate_completion(
    op: &CompleteMultipartUpload,
    requested: &[CompletedPart],
    upload: &Upload,
    stored: Vec<Part>,
) -> Result<ValidatedCompletion, S3Error> {
    let mut stored = stored.into_iter();
    let mut parts = Vec::with_capacity(requested.len());
    for part in requested {
        let has_number = |stored: &Part| u32::from(stored.extent.number) == part.number;
        let stored = stored
            .by_ref()
            .find(has_number)
            .ok_or_else(|| invalid_part(part))?;
        check_part(upload, part, &stored)?;
        parts.push(stored);
    }
    let all_but_last = parts.split_last().map_or(&[][..], |(_, rest)| rest);
    if let Some(small) = all_but_last
        .iter()
        .find(|part| part.extent.plain_size() < PART_MIN)
    {
        return Err(S3Error::from(ErrorCode::EntityTooSmall)
            .with_detail("ProposedSize", small.extent.plain_size().to_string())
            .with_detail("MinSizeAllowed", PART_MIN.to_string())
            .with_detail("PartNumber", small.extent.number.to_string())
            .with_detail("ETag", small.etag().to_string()));
    }
    let size: u64 = parts.iter().map(|part| part.extent.plain_size()).sum();
    if let Some(declared) = op.object_size.filter(|declared| *declared != size) {
        return Err(S3Error::invalid_request(format!(
            "The provided 'x-amz-mp-object-size' header value {declared} does not match what was \
             computed: {size}"
        )));
    }
    let md5s: Vec<[u8; 16]> = parts.iter().map(|part| part.extent.md5).collect();
    Ok(ValidatedCompletion {
        etag: s3_types::multipart_etag(&md5s),
        checksum: object_checksum(op, upload, &parts)?,
        parts,
    })
}

/// Returns the ETag of an object made of these parts; `None` if a part's ETag is not an MD5.
pub(crate) fn expected_etag(requested: &[CompletedPart]) -> Option<Etag> {
    let md5 = |part: &CompletedPart| match Etag::parse(&part.etag)? {
        Etag::Md5(md5) => Some(md5),
        _ => None,
    };
    let md5s: Option<Vec<[u8; 16]>> = requested.iter().map(md5).collect();
    Some(s3_types::multipart_etag(&md5s?))
}

fn invalid_part(part: &CompletedPart) -> S3Error {
    S3Error::from(ErrorCode::InvalidPart)
        .with_detail("PartNumber", part.number.to_string())
        .with_detail("ETag", part.etag.clone())
}

/// Checks that a stored part has the ETag and checksum that the request gives.
fn check_part(upload: &Upload, requested: &CompletedPart, stored: &Part) -> Result<(), S3Error> {
    if !requested
        .etag
        .eq_ignore_ascii_case(&stored.etag().to_string())
    {
        return Err(invalid_part(requested));
    }
    let actual = part_checksum(stored);
    match (requested.checksum, checksum_spec(upload)) {
        (Some(sum), _) if actual != Some(sum) => Err(invalid_part(requested)),
        (None, Some(spec)) if spec.kind == ChecksumType::Composite => {
            Err(S3Error::invalid_request(format!(
                "The upload was created using a {} checksum. The complete request must include \
                 the checksum for each part. It was missing for part {} in the request.",
                spec.algorithm.as_str().to_lowercase(),
                requested.number
            )))
        }
        _ => Ok(()),
    }
}

/// Returns the checksum of an upload that was created without an algorithm. There is none if a part
/// declared another algorithm than the default.
pub(crate) fn default_checksum(parts: &[Part]) -> Option<ObjectChecksum> {
    let with_size = |part: &Part| {
        let sum = part_checksum(part).filter(|sum| sum.algorithm() == ChecksumAlgorithm::DEFAULT);
        Some((sum?, part.extent.plain_size()))
    };
    s3_types::combine_crcs(&parts.iter().map(with_size).collect::<Option<Vec<_>>>()?)
}

/// Computes the object's checksum, and compares it with the request's, if given.
fn object_checksum(
    op: &CompleteMultipartUpload,
    upload: &Upload,
    parts: &[Part],
) -> Result<Option<ObjectChecksum>, S3Error> {
    let Some(spec) = checksum_spec(upload) else {
        if op.checksum.is_some() || op.checksum_type.is_some() {
            return Err(S3Error::invalid_request(
                "The upload was created without a checksum algorithm. The complete request must \
                 not include an object checksum.",
            ));
        }
        return Ok(default_checksum(parts));
    };
    if op.checksum_type.is_some_and(|kind| kind != spec.kind) {
        return Err(S3Error::invalid_request(format!(
            "The upload was created using the {} checksum mode. The complete request must use \
             the same checksum mode.",
            spec.kind.as_str()
        )));
    }
    let sums: Option<Vec<Checksum>> = parts.iter().map(part_checksum).collect();
    let sums = sums.ok_or(ErrorCode::InternalError)?;
    let computed = match spec.kind {
        ChecksumType::Composite => s3_types::composite_checksum(&sums),
        ChecksumType::FullObject => {
            let sizes = parts.iter().map(|part| part.extent.plain_size());
            s3_types::combine_crcs(&sums.into_iter().zip(sizes).collect::<Vec<_>>())
        }
    };
    let computed = computed.ok_or(ErrorCode::InternalError)?;
    if op
        .checksum
        .is_some_and(|declared| declared != computed.checksum)
    {
        return Err(S3Error::new(
            ErrorCode::BadDigest,
            format!(
                "The {} you specified did not match the calculated checksum.",
                spec.algorithm.as_str()
            ),
        ));
    }
    Ok(Some(computed))
}
