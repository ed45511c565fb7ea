//! `PostObject`: converts a form to the equivalent `PutObject`, and authorizes and stores that.

use std::ops::RangeInclusive;

use auth::url_encode;
use bytes::{Buf, BytesMut};
use http::header::LOCATION;
use http::request::Parts;
use http::{Method, StatusCode, Uri};
use iam::{ClientConnection, IncomingBody, RequestInfo};
use s3_types::{
    BodyHeaders, Document, ErrorCode, Form, FormFile, Op, Request, S3Error, TagTarget,
    parse_tagging,
};
use store::{Body, ObjectMetadata};
use types::{BucketName, Etag, ObjectKey};

use crate::handler::S3Handler;
use crate::object;
use crate::object::key_report::KeyReport;
use crate::request::body::{BodyState, PayloadAuth, RequestBody};
use crate::request::{HttpRequest, request_url};
use crate::response::S3Response;

/// Forms up to this size are buffered entirely, so that fields such as a submit button may follow
/// the file.
const BUFFERED_FORM_MAX: u32 = 16 << 20;

/// What is known about a `PostObject` request before its form is read.
pub(crate) struct FormRequest<'a> {
    pub(crate) head: &'a Parts,
    pub(crate) bucket: &'a BucketName,
    pub(crate) body_headers: &'a BodyHeaders,
}

pub(crate) async fn post(
    handler: &S3Handler,
    request: FormRequest<'_>,
    client: ClientConnection,
    incoming: IncomingBody,
    body_state: &BodyState,
    info: &mut RequestInfo,
) -> Result<S3Response, S3Error> {
    let FormRequest { head, bucket, .. } = request;
    let mut body = RequestBody::new(
        incoming,
        request.body_headers,
        PayloadAuth::NONE,
        body_state.clone(),
        ObjectMetadata::default(),
    )?;
    let mut buffered = BytesMut::new();
    let form = loop {
        if let Some(form) = Form::parse(&head.headers, &buffered)? {
            break form;
        }
        let piece = body.next_document_piece().await?;
        buffered.extend_from_slice(&piece.ok_or(ErrorCode::MalformedPOSTRequest)?);
    };
    // The fields carry the signature, so the request has no request slot yet. The loop repeats at
    // most once, after a wait for one.
    let (authenticated, lengths, now) = loop {
        let now = handler.cluster_state.now();
        let authenticated = handler
            .iam
            .authenticate_form(&form.fields, handler.endpoint(), now)
            .await
            .inspect_err(|error| info.record_auth_failure(error, claimed_key(&form)))?;
        let lengths = form.check_policy(bucket, now)?;
        let admission = &body_state.admission;
        handler
            .iam
            .admit(admission, &authenticated, Some(bucket))
            .await?;
        handler
            .iam
            .end_on_revocation(admission, &authenticated, now);
        admission.charge_user()?;
        if !admission.acquire_request_slot().await? {
            break (authenticated, lengths, now);
        }
    };
    let (head, request) = to_put_request(handler, head, &form)?;
    let declared = request.body.clone();
    let http = HttpRequest {
        head: &head,
        client,
        incoming: None,
        body_state,
    };
    let authorized = handler.authorize_request(http, request, authenticated, now, info);
    let (Op::PutObject(op), req) = authorized.await? else {
        return Err(ErrorCode::MalformedPOSTRequest.into());
    };
    req.bucket(bucket)?;
    buffered.advance(form.file_offset);
    let rest_len = body.size().saturating_sub(form.file_offset as u64);
    // The start of the file has arrived before the caller was known.
    body_state.transfer(buffered.len()).await;
    buffer_if_small(body_state, &mut body, &mut buffered, rest_len).await?;
    let file = FormFile::new(&form, &buffered, rest_len);
    check_length(file.size(), &lengths)?;
    body.switch_to_form_file(file, buffered.freeze(), &declared);
    let key = op.key.clone();
    let report = KeyReport::of_write(&req, bucket.as_str(), key.as_str(), body.size());
    let written = object::put::write(handler, op, &req, body).await;
    report.finish_write(written.as_ref().map(|(response, _)| response));
    let (response, etag) = written?;
    Ok(success_response(
        response,
        &form,
        bucket,
        etag,
        &request_url(&head, client),
    ))
}

/// Returns the access key that a form names.
fn claimed_key(form: &Form) -> &str {
    let credential = form
        .field("x-amz-credential")
        .or(form.field("awsaccesskeyid"));
    credential.map(iam::key_of_credential).unwrap_or_default()
}

fn to_put_request(
    handler: &S3Handler,
    head: &Parts,
    form: &Form,
) -> Result<(Parts, Request), S3Error> {
    let missing = || {
        S3Error::new(
            ErrorCode::InvalidArgument,
            "Bucket POST must contain a field named 'key', before the file.",
        )
    };
    let key = url_encode(form.field("key").ok_or_else(missing)?);
    let path = format!("{}/{key}", head.uri.path().trim_end_matches('/'));
    let mut put = head.clone();
    put.uri = Uri::try_from(&path)
        .map_err(|_| S3Error::too_large(ErrorCode::KeyTooLongError, ObjectKey::LEN_MAX as u64))?;
    put.headers = form.headers(&head.headers)?;
    let mut request = s3_types::parse(&Method::PUT, &path, "", &put.headers, &handler.domains)?;
    if request.extension.is_some() {
        return Err(S3Error::not_implemented(
            "Extracting an archive from a form",
        ));
    }
    if let (Op::PutObject(op), Some(tags)) = (&mut request.op, form.field("tagging")) {
        op.new.tags = parse_tagging(tags.as_bytes(), TagTarget::Object)?;
    }
    Ok((put, request))
}

/// Buffers the rest of a small form.
async fn buffer_if_small(
    body_state: &BodyState,
    body: &mut RequestBody,
    buffered: &mut BytesMut,
    rest_len: u64,
) -> Result<(), S3Error> {
    let Ok(len @ ..=BUFFERED_FORM_MAX) = u32::try_from(rest_len) else {
        return Ok(());
    };
    // If the budget is exhausted, stream the form instead of waiting, so that slow clients cannot
    // block others.
    if body_state
        .admission
        .try_reserve_memory(len as usize)
        .is_err()
    {
        return Ok(());
    }
    buffered.reserve((len as usize).saturating_sub(buffered.len()));
    while let Some(piece) = body.next().await? {
        buffered.extend_from_slice(&piece);
    }
    Ok(())
}

fn check_length(size: u64, allowed: &RangeInclusive<u64>) -> Result<(), S3Error> {
    let error = match size {
        _ if size < *allowed.start() => S3Error::from(ErrorCode::EntityTooSmall),
        _ if size > *allowed.end() => S3Error::too_large(ErrorCode::EntityTooLarge, *allowed.end()),
        _ => return Ok(()),
    };
    Err(error.with_detail("ProposedSize", size.to_string()))
}

/// Builds the redirect or status that the form requests, with the `PutObject` response's headers.
fn success_response(
    put: S3Response,
    form: &Form,
    bucket: &BucketName,
    etag: Etag,
    location: &str,
) -> S3Response {
    let key = form.field("key").unwrap_or_default();
    let etag = format!("\"{etag}\"");
    let redirect = form
        .field("success_action_redirect")
        .or(form.field("redirect"));
    let redirect = redirect.unwrap_or_default();
    if let Some(url) = Uri::try_from(redirect)
        .ok()
        .filter(|url| url.scheme().is_some())
    {
        let fragment = redirect.find('#').and_then(|at| redirect.get(at..));
        let separator = if url.query().is_some() { '&' } else { '?' };
        let url = format!(
            "{url}{separator}bucket={bucket}&key={}&etag={}{}",
            url_encode(key),
            url_encode(&etag),
            fragment.unwrap_or_default()
        );
        return S3Response::empty(StatusCode::SEE_OTHER)
            .with_header(LOCATION, &url)
            .with_headers_of(put);
    }
    let response = match form.field("success_action_status") {
        Some("200") => S3Response::empty(StatusCode::OK),
        Some("201") => {
            let mut document = Document::without_namespace("PostResponse");
            document.text("Location", location);
            document.text("Bucket", bucket.as_str());
            document.text("Key", key);
            document.text("ETag", &etag);
            S3Response::xml(StatusCode::CREATED, document.finish())
        }
        _ => S3Response::empty(StatusCode::NO_CONTENT),
    };
    response
        .with_header(LOCATION, location)
        .with_headers_of(put)
}
