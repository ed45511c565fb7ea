//! Operations on an object.

use http::Method;
use types::{BucketName, ObjectKey};

use crate::attributes::{ChecksumSpec, NewObject, checksum_type};
use crate::checksum::{Checksum, ChecksumAlgorithm};
use crate::condition::{ReadConditions, WriteConditions};
use crate::copy::{CopyRange, CopySource, Directive};
use crate::error::{ErrorCode, S3Error};
use crate::header_value::{header_text, length_header, non_empty_header};
use crate::op::{
    AbortMultipartUpload, Attribute, CompleteMultipartUpload, CopyObject, CreateMultipartUpload,
    DeleteObject, GetObjectAttributes, ListParts, NotImplemented, ObjectTarget, Op, PutObject,
    ReadObject, ResponseOverrides, UploadPart, UploadPartCopy,
};
use crate::parse::RequestHead;
use crate::parse::bucket::encoding;
use crate::query::Query;
use crate::range::{IfRange, range};

/// Query parameters that select an object subresource.
const SELECTORS: [&str; 15] = [
    "acl",
    "annotation",
    "append",
    "attributes",
    "encryption",
    "lambdaArn",
    "legal-hold",
    "renameObject",
    "restore",
    "retention",
    "select",
    "tagging",
    "torrent",
    "uploadId",
    "uploads",
];

/// Maximum part number, and thus maximum number of parts in an upload.
const PARTS_MAX: u32 = 10_000;
/// Maximum number of parts in a page.
const PARTS_PAGE_MAX: u32 = 1000;

pub(super) fn object_op(
    head: &RequestHead<'_>,
    bucket: BucketName,
    key: ObjectKey,
) -> Result<Op, S3Error> {
    // `?part` accompanies `uploadId`, so it cannot be in `SELECTORS`. With a value, it is an
    // application's own parameter.
    if head.query.value("part") == Some("") {
        return sub_resource(head, "part", bucket, key);
    }
    match head.selector(&SELECTORS)? {
        None => plain_object_op(head, bucket, key),
        Some("uploadId") => upload_op(head, bucket, key),
        Some(selector) => sub_resource(head, selector, bucket, key),
    }
}

fn plain_object_op(
    head: &RequestHead<'_>,
    bucket: BucketName,
    key: ObjectKey,
) -> Result<Op, S3Error> {
    let headers = head.headers;
    match *head.method {
        Method::GET => read_object(head, bucket, key).map(Op::GetObject),
        Method::HEAD => read_object(head, bucket, key).map(Op::HeadObject),
        Method::PUT if head.query.has("partNumber") => Err(S3Error::invalid_argument(
            "uploadId",
            "",
            "This operation does not accept partNumber without uploadId",
        )),
        Method::PUT => match CopySource::from_headers(headers)? {
            Some(source) => copy_object(head, bucket, key, source),
            None => Ok(Op::PutObject(PutObject {
                bucket,
                key,
                new: NewObject::from_headers(headers)?,
                conditions: WriteConditions::from_headers(headers)?,
            })),
        },
        Method::DELETE => Ok(Op::DeleteObject(DeleteObject {
            bucket,
            key,
            version: head.query.version()?,
            conditions: WriteConditions::from_headers(headers)?,
        })),
        Method::OPTIONS => Ok(Op::NotImplemented(NotImplemented {
            name: "Preflight",
            bucket: Some(bucket),
            key: Some(key),
        })),
        _ => Err(head.method_not_allowed()),
    }
}

fn sub_resource(
    head: &RequestHead<'_>,
    selector: &str,
    bucket: BucketName,
    key: ObjectKey,
) -> Result<Op, S3Error> {
    let target = |bucket, key| {
        let version = head.query.version()?;
        Ok::<_, S3Error>(ObjectTarget {
            bucket,
            key,
            version,
        })
    };
    let name = match (head.method, selector) {
        (&Method::GET, "attributes") => {
            return attributes(head, bucket, key).map(Op::GetObjectAttributes);
        }
        (&Method::GET, "tagging") => return target(bucket, key).map(Op::GetObjectTagging),
        (&Method::PUT, "tagging") => return target(bucket, key).map(Op::PutObjectTagging),
        (&Method::DELETE, "tagging") => return target(bucket, key).map(Op::DeleteObjectTagging),
        (&Method::GET, "retention") => return target(bucket, key).map(Op::GetObjectRetention),
        (&Method::PUT, "retention") => return target(bucket, key).map(Op::PutObjectRetention),
        (&Method::GET, "legal-hold") => return target(bucket, key).map(Op::GetObjectLegalHold),
        (&Method::PUT, "legal-hold") => return target(bucket, key).map(Op::PutObjectLegalHold),
        (&Method::GET, "acl") => return target(bucket, key).map(Op::GetObjectAcl),
        (&Method::PUT, "acl") => return target(bucket, key).map(Op::PutObjectAcl),
        (&Method::POST, "uploads") => {
            return Ok(Op::CreateMultipartUpload(CreateMultipartUpload {
                bucket,
                key,
                new: NewObject::from_headers(head.headers)?,
                checksum: ChecksumSpec::from_headers(head.headers)?,
                conditions: WriteConditions::from_headers(head.headers)?,
            }));
        }
        (&Method::GET, "annotation") => "GetObjectAnnotation",
        (&Method::PUT, "annotation") => "PutObjectAnnotation",
        (&Method::DELETE, "annotation") => "DeleteObjectAnnotation",
        (&Method::PUT, "append") => "AppendObject",
        (&Method::PUT, "encryption") => "UpdateObjectEncryption",
        (&Method::GET, "lambdaArn") => "GetObjectLambda",
        (&Method::GET, "part") => "GetPart",
        (&Method::PUT, "renameObject") => "RenameObject",
        (&Method::POST, "restore") => "RestoreObject",
        (&Method::POST, "select") => "SelectObjectContent",
        (&Method::GET, "torrent") => "GetObjectTorrent",
        (&Method::DELETE, "acl") => "DeleteObjectAcl",
        (&Method::OPTIONS, _) => "Preflight",
        _ => return Err(head.method_not_allowed()),
    };
    Ok(Op::NotImplemented(NotImplemented {
        name,
        bucket: Some(bucket),
        key: Some(key),
    }))
}

fn upload_op(head: &RequestHead<'_>, bucket: BucketName, key: ObjectKey) -> Result<Op, S3Error> {
    let upload_id = head.query.value_or_empty("uploadId");
    if upload_id.is_empty() {
        return Err(ErrorCode::NoSuchUpload.into());
    }
    match *head.method {
        Method::GET => Ok(Op::ListParts(ListParts {
            bucket,
            key,
            upload_id,
            part_number_marker: head.query.count("part-number-marker", PARTS_MAX).map(
                |marker| {
                    let given = head.query.non_empty("part-number-marker").is_some();
                    if given { marker } else { 0 }
                },
            )?,
            parts_max: head.query.count("max-parts", PARTS_PAGE_MAX)?,
            encoding: encoding(head.query)?,
        })),
        Method::PUT => upload_part(head, bucket, key, upload_id),
        Method::POST => Ok(Op::CompleteMultipartUpload(CompleteMultipartUpload {
            bucket,
            key,
            upload_id,
            conditions: WriteConditions::from_headers(head.headers)?,
            checksum: object_checksum(head)?,
            checksum_type: checksum_type(head.headers)?,
            object_size: length_header(head.headers, "x-amz-mp-object-size")?,
        })),
        Method::DELETE => Ok(Op::AbortMultipartUpload(AbortMultipartUpload {
            bucket,
            key,
            upload_id,
        })),
        _ => Err(head.method_not_allowed()),
    }
}

fn upload_part(
    head: &RequestHead<'_>,
    bucket: BucketName,
    key: ObjectKey,
    upload_id: String,
) -> Result<Op, S3Error> {
    let Some(part_number) = part_number(head.query)? else {
        let message = "This operation needs partNumber together with uploadId";
        return Err(S3Error::invalid_argument("partNumber", "", message));
    };
    Ok(match CopySource::from_headers(head.headers)? {
        None => Op::UploadPart(UploadPart {
            bucket,
            key,
            upload_id,
            part_number,
        }),
        Some(source) => Op::UploadPartCopy(UploadPartCopy {
            bucket,
            key,
            upload_id,
            part_number,
            source,
            range: CopyRange::from_headers(head.headers)?,
        }),
    })
}

fn part_number(query: &Query) -> Result<Option<u32>, S3Error> {
    let Some(text) = query.value("partNumber").filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    match text.parse::<u32>() {
        Ok(number @ 1..=PARTS_MAX) => Ok(Some(number)),
        _ => {
            let message = "Part number must be an integer between 1 and 10000, inclusive";
            Err(S3Error::invalid_argument("partNumber", text, message))
        }
    }
}

/// Parses the expected object checksum of `CompleteMultipartUpload`: `value`, or the composite form
/// `value-N`.
fn object_checksum(head: &RequestHead<'_>) -> Result<Option<Checksum>, S3Error> {
    let mut found = None;
    for algorithm in ChecksumAlgorithm::ALL {
        let Some(text) = header_text(head.headers, algorithm.header())? else {
            continue;
        };
        let value = text
            .split_once('-')
            .map_or(text.as_str(), |(value, _)| value);
        let checksum = Checksum::parse(algorithm, value).ok_or_else(|| {
            let name = algorithm.header();
            S3Error::invalid_request(format!("Value for {name} header is invalid."))
        })?;
        if found.replace(checksum).is_some() {
            return Err(S3Error::invalid_request(
                "Expecting a single x-amz-checksum- header. Multiple checksum Types are not \
                 allowed.",
            ));
        }
    }
    Ok(found)
}

fn read_object(
    head: &RequestHead<'_>,
    bucket: BucketName,
    key: ObjectKey,
) -> Result<ReadObject, S3Error> {
    let range = range(head.headers)?;
    let part_number = part_number(head.query)?;
    if range.is_some() && part_number.is_some() {
        return Err(S3Error::invalid_request(
            "Cannot specify both Range header and partNumber query parameter",
        ));
    }
    let mode = non_empty_header(head.headers, "x-amz-checksum-mode")?;
    Ok(ReadObject {
        bucket,
        key,
        version: head.query.version()?,
        range,
        if_range: IfRange::from_headers(head.headers)?,
        part_number,
        conditions: ReadConditions::from_headers(head.headers)?,
        overrides: overrides(head.query)?,
        with_checksum: mode.is_some_and(|mode| mode.eq_ignore_ascii_case("ENABLED")),
    })
}

fn overrides(query: &Query) -> Result<ResponseOverrides, S3Error> {
    let value = |name| match query.non_empty(name) {
        // A line break would let a crafted URL inject response headers.
        Some(text) if text.chars().any(char::is_control) => {
            Err(S3Error::invalid_argument(name, &text, "Invalid Argument"))
        }
        other => Ok(other),
    };
    Ok(ResponseOverrides {
        content_type: value("response-content-type")?,
        content_language: value("response-content-language")?,
        expires: value("response-expires")?,
        cache_control: value("response-cache-control")?,
        content_disposition: value("response-content-disposition")?,
        content_encoding: value("response-content-encoding")?,
    })
}

fn copy_object(
    head: &RequestHead<'_>,
    bucket: BucketName,
    key: ObjectKey,
    source: CopySource,
) -> Result<Op, S3Error> {
    let headers = head.headers;
    Ok(Op::CopyObject(CopyObject {
        bucket,
        key,
        source,
        metadata: Directive::from_headers(headers, "x-amz-metadata-directive")?,
        tagging: Directive::from_headers(headers, "x-amz-tagging-directive")?,
        has_storage_class: headers.contains_key("x-amz-storage-class"),
        new: NewObject::from_headers(headers)?,
        checksum: ChecksumSpec::from_headers(headers)?,
        conditions: WriteConditions::from_headers(headers)?,
    }))
}

fn attributes(
    head: &RequestHead<'_>,
    bucket: BucketName,
    key: ObjectKey,
) -> Result<GetObjectAttributes, S3Error> {
    let name = "x-amz-object-attributes";
    let text = header_text(head.headers, name)?.unwrap_or_default();
    let mut attributes = Vec::new();
    for word in text
        .split(',')
        .map(str::trim)
        .filter(|word| !word.is_empty())
    {
        attributes.push(match word {
            "ETag" => Attribute::ETag,
            "Checksum" => Attribute::Checksum,
            "ObjectParts" => Attribute::ObjectParts,
            "StorageClass" => Attribute::StorageClass,
            "ObjectSize" => Attribute::ObjectSize,
            other => {
                let message = "Invalid attribute name specified.";
                return Err(S3Error::invalid_argument(name, other, message));
            }
        });
    }
    if attributes.is_empty() {
        return Err(S3Error::invalid_request(
            "The x-amz-object-attributes header specifying the attributes to be retrieved is \
             either missing or empty",
        ));
    }
    let count = |name: &str| -> Result<Option<u32>, S3Error> {
        length_header(head.headers, name)?
            .map(|n| u32::try_from(n).map_err(|_| ErrorCode::InvalidArgument.into()))
            .transpose()
    };
    Ok(GetObjectAttributes {
        bucket,
        key,
        version: head.query.version()?,
        attributes,
        conditions: ReadConditions::from_headers(head.headers)?,
        parts_max: count("x-amz-max-parts")?
            .unwrap_or(PARTS_PAGE_MAX)
            .min(PARTS_PAGE_MAX),
        part_number_marker: count("x-amz-part-number-marker")?.unwrap_or(0),
    })
}
