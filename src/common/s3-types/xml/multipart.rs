//! Request and response documents of multipart uploads.

use types::{BucketName, Etag, ObjectKey, StorageClass, Timestamp};

use crate::attributes::{ChecksumSpec, storage_class_name};
use crate::checksum::{Checksum, ChecksumAlgorithm, ObjectChecksum};
use crate::condition::unquote_etag;
use crate::error::{ErrorCode, S3Error};
use crate::op::{ListMultipartUploads, ListParts};
use crate::parse::Feature;
use crate::xml::Owner;
use crate::xml::list::{Page, write_checksum, write_scope};
use crate::xml::read::Element;
use crate::xml::write::Document;

/// Maximum part number, and thus maximum number of parts in an upload.
const PARTS_MAX: u32 = 10_000;
/// Maximum body size, enough for 10,000 parts with the longest checksum and whitespace.
const BODY_MAX: usize = 8 << 20;

/// Serializes the `CreateMultipartUpload` response.
pub fn initiate_result(bucket: &BucketName, key: &ObjectKey, upload_id: &str) -> String {
    let mut document = Document::new("InitiateMultipartUploadResult");
    document.text("Bucket", bucket.as_str());
    document.text("Key", key.as_str());
    document.text("UploadId", upload_id);
    document.finish()
}

/// A part listed in a `CompleteMultipartUpload` request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompletedPart {
    /// 1 to 10,000.
    pub number: u32,
    /// The unquoted ETag, not yet validated.
    pub etag: String,
    /// The part's checksum, if it is given.
    pub checksum: Option<Checksum>,
}

/// Parses the body of `CompleteMultipartUpload`.
///
/// # Errors
///
/// - `MalformedXML` unless it lists 1 to 10,000 parts.
/// - `InvalidPartOrder` unless the part numbers ascend.
pub fn parse_complete(body: &[u8]) -> Result<Vec<CompletedPart>, S3Error> {
    if body.trim_ascii().is_empty() {
        let message = "You must specify at least one part";
        return Err(S3Error::new(ErrorCode::MalformedXML, message));
    }
    // Some clients, including early JavaScript SDKs, name the root after its model type or field.
    let roots = [
        "CompleteMultipartUpload",
        "CompletedMultipartUpload",
        "MultipartUpload",
    ];
    let root = Element::parse_any(body, &roots, BODY_MAX)?;
    root.allow_only(&["Part"])?;
    let count = u32::try_from(root.children.len()).unwrap_or(u32::MAX);
    if count == 0 || count > PARTS_MAX {
        return Err(ErrorCode::MalformedXML.into());
    }
    let mut parts = Vec::with_capacity(root.children.len());
    let mut last = 0;
    for element in &root.children {
        let part = completed_part(element)?;
        if part.number <= last {
            return Err(ErrorCode::InvalidPartOrder.into());
        }
        last = part.number;
        parts.push(part);
    }
    Ok(parts)
}

fn completed_part(element: &Element) -> Result<CompletedPart, S3Error> {
    let number = element.required_child("PartNumber")?.trimmed_text()?;
    let parsed = number.parse::<u32>().map_err(|_| ErrorCode::MalformedXML)?;
    if !(1..=PARTS_MAX).contains(&parsed) {
        let message = "Part number must be an integer between 1 and 10000, inclusive";
        return Err(S3Error::invalid_argument("PartNumber", number, message));
    }
    if element.children.iter().any(is_unsupported_checksum) {
        return Err(Feature::Checksum.into_error());
    }
    let mut checksum = None;
    for algorithm in ChecksumAlgorithm::ALL {
        let Some(child) = element.child(algorithm.element())? else {
            continue;
        };
        let value = Checksum::parse(algorithm, child.trimmed_text()?).ok_or_else(|| {
            let name = algorithm.element();
            S3Error::invalid_request(format!("Value for {name} is invalid."))
        })?;
        if checksum.replace(value).is_some() {
            return Err(ErrorCode::MalformedXML.into());
        }
    }
    Ok(CompletedPart {
        number: parsed,
        etag: unquote_etag(element.required_child("ETag")?.trimmed_text()?).to_owned(),
        checksum,
    })
}

fn is_unsupported_checksum(field: &Element) -> bool {
    let mut supported = ChecksumAlgorithm::ALL.into_iter();
    field.name.starts_with("Checksum")
        && field.trimmed_text() != Ok("")
        && !supported.any(|algorithm| algorithm.element() == field.name)
}

/// A completed upload.
#[derive(Debug, Clone, Copy)]
pub struct CompleteUploadResult<'a> {
    /// The object's URL.
    pub location: &'a str,
    /// The bucket.
    pub bucket: &'a BucketName,
    /// The key.
    pub key: &'a ObjectKey,
    /// The object's ETag.
    pub etag: Etag,
    /// The object's checksum, if it has one.
    pub checksum: Option<&'a ObjectChecksum>,
}

/// Serializes the `CompleteMultipartUpload` response.
pub fn complete_result(result: &CompleteUploadResult<'_>) -> String {
    let mut document = Document::new("CompleteMultipartUploadResult");
    document.text("Location", result.location);
    document.text("Bucket", result.bucket.as_str());
    document.text("Key", result.key.as_str());
    document.etag(result.etag);
    if let Some(checksum) = result.checksum {
        document.text(checksum.checksum.algorithm().element(), &checksum.to_text());
        document.text("ChecksumType", checksum.kind.as_str());
    }
    document.finish()
}

/// An upload in a list.
#[derive(Debug, Clone, Copy)]
pub struct ListedUpload<'a> {
    /// The key.
    pub key: &'a str,
    /// The upload's id.
    pub upload_id: &'a str,
    /// The creation time.
    pub initiated: Timestamp,
    /// The storage class.
    pub storage_class: StorageClass,
    /// The upload's checksum algorithm and type.
    pub checksum: Option<ChecksumSpec>,
}

/// Serializes the `ListMultipartUploads` response. The page's position is a key and upload ID, or a
/// common prefix alone.
pub fn upload_list(
    request: &ListMultipartUploads,
    page: &Page<'_, ListedUpload<'_>, (&str, Option<&str>)>,
    owner: &Owner,
) -> String {
    let scope = &request.scope;
    let mut document = page.document("ListMultipartUploadsResult");
    document.text("Bucket", request.bucket.as_str());
    document.key("KeyMarker", &request.key_marker, scope.encoding);
    let marker = request.upload_id_marker.as_deref().unwrap_or_default();
    document.text("UploadIdMarker", marker);
    if let Some((key, upload)) = page.next {
        document.key("NextKeyMarker", key, scope.encoding);
        document.optional("NextUploadIdMarker", upload);
    }
    document.key("Prefix", &scope.prefix, scope.encoding);
    write_scope(&mut document, scope);
    document.unescaped_text("MaxUploads", scope.keys_max);
    document.unescaped_text("IsTruncated", page.next.is_some());
    for upload in page.entries {
        document.element("Upload", |xml| {
            xml.key("Key", upload.key, scope.encoding);
            xml.text("UploadId", upload.upload_id);
            owner.write(xml, "Initiator");
            owner.write(xml, "Owner");
            xml.text("StorageClass", storage_class_name(upload.storage_class));
            xml.time("Initiated", upload.initiated);
            write_checksum(xml, upload.checksum.map(|c| (c.algorithm, c.kind)));
        });
    }
    page.write_prefixes(&mut document, scope.encoding);
    document.finish()
}

/// A part in a list.
#[derive(Debug, Clone, Copy)]
pub struct ListedPart {
    /// 1 to 10,000.
    pub number: u32,
    /// When it was uploaded.
    pub modified: Timestamp,
    /// The ETag.
    pub etag: Etag,
    /// The size in bytes.
    pub size: u64,
    /// The checksum, if it has one.
    pub checksum: Option<Checksum>,
}

/// The upload-level fields of a `ListParts` response.
#[derive(Debug, Clone, Copy)]
pub struct UploadDescription {
    /// The storage class.
    pub storage_class: StorageClass,
    /// The upload's checksum algorithm and type.
    pub checksum: Option<ChecksumSpec>,
    /// Whether there are parts after those given.
    pub truncated: bool,
}

/// Serializes the `ListParts` response for one page of parts.
pub fn part_list(
    request: &ListParts,
    upload: UploadDescription,
    parts: &[ListedPart],
    owner: &Owner,
) -> String {
    let mut document = Document::new("ListPartsResult");
    document.reserve(parts.len() * 256);
    document.text("Bucket", request.bucket.as_str());
    document.key("Key", request.key.as_str(), request.encoding);
    document.text("UploadId", &request.upload_id);
    owner.write(&mut document, "Initiator");
    owner.write(&mut document, "Owner");
    document.text("StorageClass", storage_class_name(upload.storage_class));
    document.unescaped_text("PartNumberMarker", request.part_number_marker);
    let last = parts.last().map_or(0, |part| part.number);
    document.unescaped_text("NextPartNumberMarker", last);
    document.unescaped_text("MaxParts", request.parts_max);
    document.encoding(request.encoding);
    document.unescaped_text("IsTruncated", upload.truncated);
    write_checksum(
        &mut document,
        upload.checksum.map(|c| (c.algorithm, c.kind)),
    );
    for part in parts {
        document.element("Part", |xml| {
            xml.unescaped_text("PartNumber", part.number);
            xml.time("LastModified", part.modified);
            xml.etag(part.etag);
            xml.unescaped_text("Size", part.size);
            write_part_checksum(xml, part);
        });
    }
    document.finish()
}

/// Writes the part's checksum, if it has one.
pub(super) fn write_part_checksum(document: &mut Document, part: &ListedPart) {
    if let Some(checksum) = &part.checksum {
        document.text(checksum.algorithm().element(), &checksum.to_base64());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checksum::ChecksumType;
    use crate::op::{Encoding, ListScope};

    fn parse(inner: &str) -> Result<Vec<CompletedPart>, ErrorCode> {
        let body = format!("<CompleteMultipartUpload>{inner}</CompleteMultipartUpload>");
        parse_complete(body.as_bytes()).map_err(|error| error.code)
    }

    fn part(number: u32) -> String {
        format!("<Part><PartNumber>{number}</PartNumber><ETag>\"aa\"</ETag></Part>")
    }

    fn owner() -> Owner {
        Owner {
            id: "1".to_owned(),
            display_name: "root".to_owned(),
        }
    }

    #[test]
    fn rejects_invalid_part_lists() {
        let many: String = (1..=10_001).map(part).collect();
        let two_sums = "<Part><PartNumber>1</PartNumber><ETag>a</ETag>\
            <ChecksumCRC32>AAAAAA==</ChecksumCRC32><ChecksumCRC32C>AAAAAA==</ChecksumCRC32C></Part>";
        let bad_sum = "<Part><PartNumber>1</PartNumber><ETag>a</ETag>\
            <ChecksumCRC32>AAAA</ChecksumCRC32></Part>";
        let table = [
            ("", ErrorCode::MalformedXML),
            ("<X/>", ErrorCode::MalformedXML),
            (
                "<Part><PartNumber>1</PartNumber></Part>",
                ErrorCode::MalformedXML,
            ),
            (
                "<Part><PartNumber>x</PartNumber><ETag>a</ETag></Part>",
                ErrorCode::MalformedXML,
            ),
            (&many, ErrorCode::MalformedXML),
            (&part(0), ErrorCode::InvalidArgument),
            (&part(10_001), ErrorCode::InvalidArgument),
            (&[part(2), part(1)].concat(), ErrorCode::InvalidPartOrder),
            (&[part(1), part(1)].concat(), ErrorCode::InvalidPartOrder),
            (two_sums, ErrorCode::MalformedXML),
            (bad_sum, ErrorCode::InvalidRequest),
        ];
        for (inner, code) in table {
            assert_eq!(parse(inner), Err(code), "{inner:.80}");
        }
        let empty = parse_complete(b"").map_err(|error| error.code);
        assert_eq!(empty, Err(ErrorCode::MalformedXML));
    }

    #[test]
    fn parts_are_read_with_their_checksums() {
        let more = "<Part><ETag>bb</ETag><PartNumber>10000</PartNumber>\
            <ChecksumCRC32>AAAAAA==</ChecksumCRC32></Part>";
        let parts = parse(&format!("\n{}\n{more}\n", part(1))).unwrap();
        let read: Vec<(u32, &str, bool)> = parts
            .iter()
            .map(|part| (part.number, part.etag.as_str(), part.checksum.is_some()))
            .collect();
        assert_eq!(read, [(1, "aa", false), (10_000, "bb", true)]);
        assert_eq!(
            parse(&(1..=10_000).map(part).collect::<String>()).map(|parts| parts.len()),
            Ok(10_000)
        );
    }

    #[test]
    fn initiate_and_complete_results_match_aws() {
        let bucket = BucketName::parse("abc").unwrap();
        let key = ObjectKey::parse("a&b").unwrap();
        let text = initiate_result(&bucket, &key, "id");
        assert!(text.ends_with("<Bucket>abc</Bucket><Key>a&amp;b</Key><UploadId>id</UploadId></InitiateMultipartUploadResult>"));
        let crc = Checksum::parse(ChecksumAlgorithm::Crc32, "AAAAAA==").unwrap();
        let result = CompleteUploadResult {
            location: "http://h/abc/a&b",
            bucket: &bucket,
            key: &key,
            etag: Etag::Multipart([0; 16], 3),
            checksum: Some(&ObjectChecksum::full_object(crc)),
        };
        let expected = "<Location>http://h/abc/a&amp;b</Location><Bucket>abc</Bucket>\
            <Key>a&amp;b</Key><ETag>&quot;00000000000000000000000000000000-3&quot;</ETag>\
            <ChecksumCRC32>AAAAAA==</ChecksumCRC32><ChecksumType>FULL_OBJECT</ChecksumType>\
            </CompleteMultipartUploadResult>";
        let text = complete_result(&result);
        assert!(text.ends_with(expected), "{text}");
    }

    const CHECKSUM: ChecksumSpec = ChecksumSpec {
        algorithm: ChecksumAlgorithm::Crc32,
        kind: ChecksumType::Composite,
    };
    const OWNER: &str = "<ID>1</ID><DisplayName>root</DisplayName>";
    const CHECKSUM_XML: &str = "<ChecksumAlgorithm>CRC32</ChecksumAlgorithm>\
        <ChecksumType>COMPOSITE</ChecksumType>";

    #[test]
    fn upload_list_matches_aws() {
        let request = ListMultipartUploads {
            bucket: BucketName::parse("abc").unwrap(),
            scope: ListScope {
                with_metadata: false,
                prefix: "p ".to_owned(),
                delimiter: Some("/".to_owned()),
                keys_max: 1,
                encoding: Encoding::Url,
            },
            key_marker: String::new(),
            upload_id_marker: None,
        };
        let upload = ListedUpload {
            key: "p k",
            upload_id: "id",
            initiated: Timestamp::from_millis(0),
            storage_class: StorageClass::Standard,
            checksum: Some(CHECKSUM),
        };
        let page = Page {
            entries: &[upload],
            prefixes: &["p a/".to_owned()],
            next: Some(("p k", Some("id"))),
        };
        let expected = format!(
            "<Bucket>abc</Bucket><KeyMarker></KeyMarker><UploadIdMarker></UploadIdMarker>\
             <NextKeyMarker>p+k</NextKeyMarker><NextUploadIdMarker>id</NextUploadIdMarker>\
             <Prefix>p+</Prefix><Delimiter>/</Delimiter><EncodingType>url</EncodingType>\
             <MaxUploads>1</MaxUploads><IsTruncated>true</IsTruncated><Upload><Key>p+k</Key>\
             <UploadId>id</UploadId><Initiator>{OWNER}</Initiator><Owner>{OWNER}</Owner>\
             <StorageClass>STANDARD</StorageClass>\
             <Initiated>1970-01-01T00:00:00.000Z</Initiated>{CHECKSUM_XML}</Upload>\
             <CommonPrefixes><Prefix>p+a/</Prefix></CommonPrefixes></ListMultipartUploadsResult>"
        );
        let text = upload_list(&request, &page, &owner());
        assert!(text.ends_with(&expected), "{text}");
    }

    #[test]
    fn part_list_matches_aws() {
        let request = ListParts {
            bucket: BucketName::parse("abc").unwrap(),
            key: ObjectKey::parse("k").unwrap(),
            upload_id: "id".to_owned(),
            part_number_marker: 1,
            parts_max: 1,
            encoding: Encoding::Plain,
        };
        let description = UploadDescription {
            storage_class: StorageClass::Standard,
            checksum: Some(CHECKSUM),
            truncated: true,
        };
        let part = ListedPart {
            number: 2,
            modified: Timestamp::from_millis(0),
            etag: Etag::Md5([0; 16]),
            size: 5,
            checksum: Checksum::parse(ChecksumAlgorithm::Crc32, "AAAAAA=="),
        };
        let expected = format!(
            "<Bucket>abc</Bucket><Key>k</Key><UploadId>id</UploadId>\
             <Initiator>{OWNER}</Initiator><Owner>{OWNER}</Owner>\
             <StorageClass>STANDARD</StorageClass><PartNumberMarker>1</PartNumberMarker>\
             <NextPartNumberMarker>2</NextPartNumberMarker><MaxParts>1</MaxParts>\
             <IsTruncated>true</IsTruncated>{CHECKSUM_XML}<Part><PartNumber>2</PartNumber>\
             <LastModified>1970-01-01T00:00:00.000Z</LastModified>\
             <ETag>&quot;00000000000000000000000000000000&quot;</ETag><Size>5</Size>\
             <ChecksumCRC32>AAAAAA==</ChecksumCRC32></Part></ListPartsResult>"
        );
        let text = part_list(&request, description, &[part], &owner());
        assert!(text.ends_with(&expected), "{text}");
    }
}
