//! S3 requests for copies, tags and multipart uploads.

use std::fmt::{self, Display, Formatter, Write};

use super::listing::xml_field;
use super::uploads::UploadRef;
use super::workload::{BUCKET, error_code};
use crate::load::connection::{Body, BodyHandling, Connection, Request};
use crate::load::list::encode;

/// S3's minimum size in bytes for every part except the last.
pub const MIN_PART_SIZE: u64 = 5 << 20;

/// A failed request. It may still have taken effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestError {
    /// The server returned 503.
    ServiceUnavailable,
    /// The multipart upload does not exist.
    NoSuchUpload,
    /// Any other failure, with a description.
    Other(String),
}

impl Display for RequestError {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::ServiceUnavailable => formatter.write_str("503"),
            Self::NoSuchUpload => formatter.write_str("no such upload"),
            Self::Other(message) => formatter.write_str(message),
        }
    }
}

/// Sends a request and returns the response body.
///
/// # Errors
///
/// Fails on an I/O error or any status other than 200 and 204.
pub async fn send(
    connection: &mut Connection,
    request: &Request<'_>,
) -> Result<String, RequestError> {
    let Request { method, path, .. } = request;
    let failed = |message: String| RequestError::Other(format!("{method} {path}: {message}"));
    let response = connection.round_trip(request, BodyHandling::Collect).await;
    let response = response.map_err(|error| failed(error.to_string()))?;
    match (response.status, error_code(&response.body)) {
        (200 | 204, _) => Ok(String::from_utf8_lossy(&response.body).into_owned()),
        (503, _) => Err(RequestError::ServiceUnavailable),
        (404, code) if code == "NoSuchUpload" => Err(RequestError::NoSuchUpload),
        (status, code) => Err(failed(format!("{status} {code}"))),
    }
}

/// Returns the request path of a key in the test bucket.
pub fn object_path(key: &str) -> String {
    format!("/{BUCKET}/{key}")
}

/// Copies an object.
///
/// # Errors
///
/// See [`send`].
pub async fn copy(connection: &mut Connection, from: &str, to: &str) -> Result<(), RequestError> {
    let from = object_path(from);
    let to = object_path(to);
    let request = Request {
        headers: &[("x-amz-copy-source", &from)],
        ..Request::new("PUT", &to)
    };
    let text = send(connection, &request).await?;
    expect_element(&text, "<CopyObjectResult")
}

/// Starts a multipart upload.
///
/// # Errors
///
/// See [`send`].
pub async fn create_upload(
    connection: &mut Connection,
    key: &str,
) -> Result<UploadRef, RequestError> {
    let path = object_path(key);
    let request = Request {
        query: "uploads=",
        body: Body::Text(""),
        ..Request::new("POST", &path)
    };
    let text = send(connection, &request).await?;
    let id = xml_field(&text, "UploadId").map(str::to_owned);
    let name = id.map(|id| UploadRef {
        key: key.to_owned(),
        id,
    });
    name.ok_or_else(|| RequestError::Other(format!("missing UploadId in {text}")))
}

/// Uploads a part.
///
/// # Errors
///
/// See [`send`].
pub async fn upload_part(
    connection: &mut Connection,
    name: &UploadRef,
    number: usize,
    body: Body<'_>,
) -> Result<(), RequestError> {
    let UploadRef { key, id } = name;
    let path = object_path(key);
    let query = format!("partNumber={number}&uploadId={id}");
    let request = Request {
        query: &query,
        body,
        ..Request::new("PUT", &path)
    };
    send(connection, &request).await?;
    Ok(())
}

/// Completes an upload, given the MD5 of each part in order.
///
/// # Errors
///
/// See [`send`].
pub async fn complete(
    connection: &mut Connection,
    name: &UploadRef,
    parts: &[[u8; 16]],
) -> Result<(), RequestError> {
    let (path, query) = upload_target(name);
    let mut document = "<CompleteMultipartUpload>".to_owned();
    for (number, md5) in (1_usize..).zip(parts) {
        let md5 = hex::encode(md5);
        let written = write!(
            document,
            "<Part><PartNumber>{number}</PartNumber><ETag>\"{md5}\"</ETag></Part>"
        );
        debug_assert!(written.is_ok());
    }
    document += "</CompleteMultipartUpload>";
    let request = Request {
        query: &query,
        body: Body::Text(&document),
        ..Request::new("POST", &path)
    };
    let text = send(connection, &request).await?;
    expect_element(&text, "<CompleteMultipartUploadResult")
}

/// Aborts an upload.
///
/// # Errors
///
/// See [`send`].
pub async fn abort(connection: &mut Connection, name: &UploadRef) -> Result<(), RequestError> {
    let (path, query) = upload_target(name);
    let request = Request {
        query: &query,
        ..Request::new("DELETE", &path)
    };
    send(connection, &request).await?;
    Ok(())
}

/// Returns the number, size and ETag of each part of an upload.
///
/// # Errors
///
/// See [`send`].
pub async fn list_parts(
    connection: &mut Connection,
    name: &UploadRef,
) -> Result<Vec<(usize, u64, String)>, RequestError> {
    let (path, query) = upload_target(name);
    let request = Request {
        query: &query,
        ..Request::new("GET", &path)
    };
    let text = send(connection, &request).await?;
    let parsed = text.split("<Part>").skip(1).map(|part| {
        let number = xml_field(part, "PartNumber")?.parse().ok()?;
        let size = xml_field(part, "Size")?.parse().ok()?;
        Some((number, size, super::listing::etag(part)?))
    });
    let parsed: Option<_> = parsed.collect();
    parsed.ok_or_else(|| RequestError::Other(format!("malformed part list: {text}")))
}

/// Replaces an object's tags with a fixed test tag.
///
/// # Errors
///
/// See [`send`].
pub async fn set_tag(connection: &mut Connection, key: &str) -> Result<(), RequestError> {
    let path = object_path(key);
    let request = Request {
        query: "tagging=",
        body: Body::Text(
            "<Tagging><TagSet><Tag><Key>crash</Key><Value>new</Value></Tag></TagSet></Tagging>",
        ),
        ..Request::new("PUT", &path)
    };
    send(connection, &request).await?;
    Ok(())
}

/// Returns whether an object has the tag that [`set_tag`] sets.
///
/// # Errors
///
/// See [`send`].
pub async fn has_tag(connection: &mut Connection, key: &str) -> Result<bool, RequestError> {
    let path = object_path(key);
    let request = Request {
        query: "tagging=",
        ..Request::new("GET", &path)
    };
    let text = send(connection, &request).await?;
    Ok(text.contains("<Value>new</Value>"))
}

/// Lists all multipart uploads in the test bucket.
///
/// # Errors
///
/// See [`send`].
pub async fn list_uploads(connection: &mut Connection) -> Result<Vec<UploadRef>, RequestError> {
    let path = format!("/{BUCKET}");
    let mut uploads: Vec<UploadRef> = Vec::new();
    loop {
        let query = match uploads.last() {
            None => "uploads=".to_owned(),
            Some(UploadRef { key, id }) => {
                format!("key-marker={}&upload-id-marker={id}&uploads=", encode(key))
            }
        };
        let request = Request {
            query: &query,
            ..Request::new("GET", &path)
        };
        let text = send(connection, &request).await?;
        let page = text.split("<Upload>").skip(1).map(|upload| {
            Some(UploadRef {
                key: xml_field(upload, "Key")?.to_owned(),
                id: xml_field(upload, "UploadId")?.to_owned(),
            })
        });
        let page: Option<Vec<_>> = page.collect();
        let page =
            page.ok_or_else(|| RequestError::Other(format!("malformed upload list: {text}")))?;
        let more = text.contains("<IsTruncated>true</IsTruncated>") && !page.is_empty();
        uploads.extend(page);
        if !more {
            return Ok(uploads);
        }
    }
}

/// Returns the path and query that address an upload.
fn upload_target(name: &UploadRef) -> (String, String) {
    (object_path(&name.key), format!("uploadId={}", name.id))
}

fn expect_element(text: &str, element: &str) -> Result<(), RequestError> {
    if text.contains(element) {
        Ok(())
    } else {
        Err(RequestError::Other(format!(
            "status 200, but the response lacks {element}: {text}"
        )))
    }
}
