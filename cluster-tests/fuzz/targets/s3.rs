//! Targets for S3 request heads and bodies.

use auth::{Endpoint, FormClaim, RequestView, SecretKey};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};
use s3_types::{
    ChecksumAlgorithm, ChunkEvent, ChunkedDecoder, DeleteOutcome, Deleted, Domains, Element,
    ErrorCode, Form, FormFile, Framing, Op, Owner, TagTarget,
};
use types::{BucketName, Timestamp};

/// Returns 2013-05-24T00:00:00Z, the time of AWS's signing examples and of the seeds.
pub(super) fn now() -> Timestamp {
    Timestamp::from_millis(1_369_353_600_000)
}

pub(super) fn bucket() -> BucketName {
    BucketName::parse("bucket").expect("a valid name")
}

/// A request head, limited to what hyper passes to a handler.
#[derive(Clone)]
pub(super) struct Head {
    pub(super) method: Method,
    pub(super) uri: Uri,
    pub(super) headers: HeaderMap,
}

impl Head {
    /// Parses `METHOD target`, followed by one `name:value` per line.
    pub(super) fn parse(input: &[u8]) -> Option<Self> {
        let split = |line: &[u8], separator| line.iter().position(|byte| *byte == separator);
        let mut lines = input.split(|byte| *byte == b'\n');
        let first = lines.next()?;
        let (method, target) = first.split_at(split(first, b' ')?);
        let mut headers = HeaderMap::new();
        for line in lines {
            let (name, value) = line.split_at(split(line, b':')?);
            let value = HeaderValue::from_bytes(value[1..].trim_ascii()).ok()?;
            headers.append(HeaderName::from_bytes(name).ok()?, value);
        }
        Some(Self {
            method: Method::from_bytes(method).ok()?,
            uri: Uri::try_from(&target[1..]).ok()?,
            headers,
        })
    }

    pub(super) fn view(&self) -> RequestView<'_> {
        RequestView {
            method: &self.method,
            path: self.uri.path(),
            query: self.uri.query().unwrap_or_default(),
            headers: &self.headers,
        }
    }
}

fn owner() -> Owner {
    Owner {
        id: "owner".to_owned(),
        display_name: "name".to_owned(),
    }
}

/// Parses a request head into an operation, and evaluates its ranges and preconditions.
pub(super) fn request(input: &[u8]) -> Option<()> {
    const SIZE: u64 = 1000;
    let head = Head::parse(input)?;
    let view = head.view();
    let domains = Domains::new(["s3.test"]);
    let request = match s3_types::parse(view.method, view.path, view.query, view.headers, &domains)
    {
        Ok(request) => request,
        Err(error) => {
            // An error may quote the request, with each byte escaped.
            assert!(error.to_xml(view.path, "1", "1").len() <= 1024 + 24 * input.len());
            return None;
        }
    };
    let _ = request.check_requirements(&owner());
    let range = match &request.op {
        Op::GetObject(read) | Op::HeadObject(read) => {
            let _ = read.conditions.check("etag", now());
            read.range.and_then(|range| range.resolve(SIZE).ok())
        }
        Op::UploadPartCopy(copy) => copy.range.and_then(|range| range.resolve(SIZE).ok()),
        _ => None,
    };
    assert!(range.is_none_or(|range| range.start < range.end && range.end <= SIZE));
    Some(())
}

/// Returns the data and the other events of an aws-chunked body that arrives in pieces.
fn decode_chunks(
    mut decoder: ChunkedDecoder,
    body: &[u8],
    piece_len: usize,
) -> Result<(Vec<u8>, Vec<ChunkEvent>), ErrorCode> {
    let mut data = Vec::new();
    let mut events = Vec::new();
    for piece in body.chunks(piece_len) {
        let mut piece = Bytes::copy_from_slice(piece);
        while let Some(event) = decoder.next(&mut piece).map_err(|error| error.code)? {
            match event {
                ChunkEvent::Data(bytes) => data.extend(bytes),
                event => events.push(event),
            }
        }
        assert!(piece.is_empty());
    }
    decoder.finish().map_err(|error| error.code)?;
    Ok((data, events))
}

/// Decodes an aws-chunked body, and checks that the result does not depend on how it is split.
///
/// Three bytes precede the body: the framing, the decoded length and the length of the pieces.
pub(super) fn aws_chunked(input: &[u8]) -> Option<()> {
    let ([framing, len, piece_len], body) = input.split_first_chunk()?;
    let (framing, trailer) = match framing {
        b's' => (Framing::Signed, None),
        b't' => (Framing::SignedTrailer, Some(ChecksumAlgorithm::Crc32)),
        _ => (Framing::UnsignedTrailer, Some(ChecksumAlgorithm::Crc32)),
    };
    let decoder = || ChunkedDecoder::new(framing, u64::from(*len), trailer);
    let whole = decode_chunks(decoder(), body, usize::MAX);
    let split = decode_chunks(decoder(), body, usize::from(*piece_len) + 1);
    assert_eq!(split, whole);
    let (data, events) = whole.ok()?;
    assert_eq!(data.len(), usize::from(*len));
    for event in events {
        if let ChunkEvent::Begin { signature, .. } = event {
            assert_eq!(signature.is_some(), framing != Framing::UnsignedTrailer);
        }
    }
    Some(())
}

fn check_tagging(input: &[u8], kind: TagTarget) -> Option<()> {
    let tags = s3_types::parse_tagging(input, kind).ok()?;
    let text = s3_types::tagging(&tags);
    assert_eq!(s3_types::parse_tagging(text.as_bytes(), kind), Ok(tags));
    Some(())
}

fn check_object_lock(input: &[u8]) -> Option<()> {
    if let Ok(config) = s3_types::parse_object_lock(input) {
        let document = s3_types::object_lock_configuration(config);
        assert_eq!(s3_types::parse_object_lock(document.as_bytes()), Ok(config));
        return Some(());
    }
    let retention = s3_types::parse_retention(input).map(drop);
    retention
        .or(s3_types::parse_legal_hold(input).map(drop))
        .ok()
}

fn check_lifecycle(input: &[u8]) -> Option<()> {
    let rules = s3_types::parse_lifecycle(input).ok()?;
    let document = s3_types::lifecycle_configuration(&rules);
    assert_eq!(s3_types::parse_lifecycle(document.as_bytes()), Ok(rules));
    Some(())
}

fn check_notification(input: &[u8]) -> Option<()> {
    let rules = s3_types::parse_notification(input).ok()?;
    for rule in &rules {
        rule.filter.matches(s3_types::EventName::Put, &rule.id);
    }
    let document = s3_types::notification_configuration(&rules);
    assert_eq!(s3_types::parse_notification(document.as_bytes()), Ok(rules));
    Some(())
}

fn check_replication(input: &[u8]) -> Option<()> {
    let rules = s3_types::parse_replication(input).ok()?;
    let document = s3_types::replication_configuration(&rules);
    assert_eq!(s3_types::parse_replication(document.as_bytes()), Ok(rules));
    Some(())
}

fn check_encryption(input: &[u8]) -> Option<()> {
    let encryption = s3_types::parse_encryption(input).ok()?;
    let text = s3_types::encryption_configuration(&encryption);
    assert!(s3_types::parse_encryption(text.as_bytes()).is_ok());
    Some(())
}

/// Checks that no key can add elements to the response that repeats it.
fn check_delete(input: &[u8]) -> Option<()> {
    let entries = s3_types::parse_delete(input).ok()?.entries;
    let outcomes = entries.iter().map(|entry| DeleteOutcome {
        key: &entry.key,
        version: entry.version.as_deref(),
        result: entry.object.clone().map(|_| Deleted::Removed),
    });
    let text = s3_types::delete_result(&outcomes.collect::<Vec<_>>(), false);
    let response = Element::parse(text.as_bytes(), "DeleteResult", usize::MAX);
    assert_eq!(response.map(|root| root.children.len()), Ok(entries.len()));
    Some(())
}

fn check_complete(input: &[u8]) -> Option<()> {
    let parts = s3_types::parse_complete(input).ok()?;
    assert!(parts.is_sorted_by(|a, b| a.number < b.number));
    Some(())
}

/// Parses the input as each XML document that a client can send.
pub(super) fn xml(input: &[u8]) -> Option<()> {
    check_delete(input)
        .or_else(|| check_complete(input))
        .or_else(|| {
            check_tagging(input, TagTarget::Object).or(check_tagging(input, TagTarget::Bucket))
        })
        .or_else(|| check_encryption(input))
        .or_else(|| check_object_lock(input))
        .or_else(|| check_replication(input))
        .or_else(|| check_lifecycle(input))
        .or_else(|| check_notification(input))
        .or_else(|| s3_types::parse_website(input).ok().map(drop))
        .or_else(|| s3_types::parse_versioning(input).ok().map(drop))
        .or_else(|| s3_types::parse_cors(input).ok().map(drop))
        .or_else(|| s3_types::parse_public_access_block(input).ok().map(drop))
        .or_else(|| s3_types::parse_ownership_controls(input).ok().map(drop))
        .or_else(|| s3_types::parse_create_bucket(input).ok().map(drop))
        .or_else(|| s3_types::parse_acl(input).ok().map(drop))
}

/// Returns the file of a form, if the server has buffered `ahead` bytes of it.
fn read_form_file(form: &Form, rest: &[u8], ahead: usize, piece_len: usize) -> Option<Vec<u8>> {
    let mut file = FormFile::new(form, &rest[..ahead], rest.len() as u64);
    let mut content = Vec::new();
    for piece in rest.chunks(piece_len) {
        content.extend(file.take(Bytes::copy_from_slice(piece)).ok()?);
    }
    file.finish().ok()?;
    assert_eq!(content.len() as u64, file.size());
    Some(content)
}

/// Parses a POST form, and checks that its fields and file do not depend on how it is split.
///
/// The first byte is the length of the pieces. The content type and the body follow, on two lines.
pub(super) fn post_form(input: &[u8]) -> Option<()> {
    let (piece_len, input) = input.split_first()?;
    let piece_len = usize::from(*piece_len) + 1;
    let mut lines = input.splitn(2, |byte| *byte == b'\n');
    let content_type = HeaderValue::from_bytes(lines.next()?).ok()?;
    let body = lines.next()?;
    let headers = HeaderMap::from_iter([(CONTENT_TYPE, content_type)]);
    let form = Form::parse(&headers, body).ok()??;
    for len in (0..body.len()).step_by(piece_len).take(8) {
        let partial = Form::parse(&headers, &body[..len]).expect("a prefix of a valid form");
        assert_eq!(partial.is_some(), len >= form.file_offset);
        assert!(partial.is_none_or(|partial| partial.fields == form.fields));
    }

    let rest = &body[form.file_offset..];
    let buffered = read_form_file(&form, rest, rest.len(), usize::MAX);
    assert_eq!(read_form_file(&form, rest, rest.len(), piece_len), buffered);
    // A file that is not buffered must be the last field, and is rejected otherwise.
    let streamed = read_form_file(&form, rest, 0, piece_len);
    assert!(streamed.is_none() || streamed == buffered);

    if let Some(claim) = FormClaim::parse(&form.fields).ok()? {
        claim
            .verify(&SecretKey::new("secret"), Endpoint::s3(None))
            .ok()?;
    }
    form.check_policy(&bucket(), now()).ok()?;
    let headers = form.headers(&headers).ok()?;
    s3_types::parse(
        &Method::PUT,
        "/bucket/key",
        "",
        &headers,
        &Domains::default(),
    )
    .ok()?;
    buffered.map(drop)
}

/// Checks a fixed form against a POST policy, which is given without its Base64 encoding.
pub(super) fn post_policy(input: &[u8]) -> Option<()> {
    let content_type = HeaderValue::from_static("multipart/form-data; boundary=b");
    let headers = HeaderMap::from_iter([(CONTENT_TYPE, content_type)]);
    let body = b"--b\r\nContent-Disposition: form-data; name=file\r\n\r\n";
    let mut form = Form::parse(&headers, body).ok()??;
    let policy = BASE64_STANDARD.encode(input);
    for (name, value) in [
        ("key", "up/a"),
        ("content-type", "a/b"),
        ("policy", &policy),
    ] {
        form.fields.insert(name.to_owned(), value.to_owned());
    }
    form.check_policy(&bucket(), now()).ok()?;
    // The name is longer than any input, so the policy has no condition for it.
    form.fields.insert("a".repeat(input.len()), String::new());
    assert!(form.check_policy(&bucket(), now()).is_err());
    Some(())
}
