//! Performs one operation of a workload and verifies its responses.
//!
//! An error is the category under which the failure is counted.

use super::body::{Bodies, splitmix};
use super::connection::{Body, BodyHandling, Connection, HttpResponse, Request};
use super::list::{PAGE_KEYS, Page, encode, page_query};
use super::payload::Payload;
use super::run::{Op, RequestArgs, Workload};

/// Characters of an error body to report when it has no S3 error code.
const MAX_ERROR_CHARS: usize = 160;

/// The bytes and listed keys of one successful operation.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TransferTotals {
    pub(super) bytes: u64,
    pub(super) keys: u64,
}

/// Performs operation `number` of a run. `payload` has the digests for a `put`, if they are known.
pub(super) async fn perform(
    connection: &mut Connection,
    op: Op,
    workload: &Workload,
    bodies: &Bodies,
    number: u64,
    payload: Option<&Payload>,
) -> Result<TransferTotals, String> {
    // Multiplicative hashing scrambles the key order to avoid cache locality.
    let scrambled = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16;
    let index = match op {
        _ if workload.shuffle.is_some() => number,
        Op::Put | Op::Multipart | Op::Delete => workload.first + number,
        Op::Part => 0,
        Op::Request => number % workload.keys.max(1),
        Op::Get | Op::Range | Op::Head => scrambled % workload.keys.max(1),
        // Every page is full if there are enough keys.
        Op::Page => scrambled % workload.keys.saturating_sub(PAGE_KEYS).max(1),
    };
    let path = workload.path(index);
    let seed = workload.seed(bodies, &path);
    let headers = workload.header.iter();
    let headers: Vec<_> = headers.map(|(name, value)| (&**name, &**value)).collect();
    let size = workload.size;
    let check = workload.check;
    let bytes = match op {
        Op::Put => {
            let request = Request {
                headers: &headers,
                body: Body::generated(seed, size),
                payload,
                ..Request::new("PUT", &path)
            };
            send(connection, &request, BodyHandling::Collect, 200).await?;
            size
        }
        Op::Multipart => {
            upload_in_parts(connection, workload, &path, seed).await?;
            size
        }
        Op::Part => {
            let size = workload.part_size;
            let from = number * size;
            let body = Body::Generated { seed, from, size };
            upload_part(connection, &path, &workload.request.query, number + 1, body).await?;
            size
        }
        Op::Request => send_described(connection, &workload.request, &path, &headers).await?,
        Op::Get => {
            let request = Request::new("GET", &path);
            let handling = BodyHandling::Verify { seed, check };
            check_body(&send(connection, &request, handling, 200).await?, size)?;
            size
        }
        Op::Range => {
            let length = workload.part_size.min(size);
            let mut state = number;
            let first = splitmix(&mut state) % (size - length + 1);
            let request = Request {
                range: Some((first, (first + length).saturating_sub(1))),
                ..Request::new("GET", &path)
            };
            // A seed is an offset into the pool of bytes.
            let handling = BodyHandling::Verify {
                seed: seed + first,
                check,
            };
            check_body(&send(connection, &request, handling, 206).await?, length)?;
            length
        }
        Op::Head => {
            let request = Request::new("HEAD", &path);
            check_body(
                &send(connection, &request, BodyHandling::Collect, 200).await?,
                size,
            )?;
            0
        }
        Op::Delete => {
            let request = Request::new("DELETE", &path);
            send(connection, &request, BodyHandling::Collect, 204).await?;
            0
        }
        Op::Page => return list_page(connection, workload, index).await,
    };
    Ok(TransferTotals { bytes, keys: 0 })
}

async fn upload_in_parts(
    connection: &mut Connection,
    workload: &Workload,
    path: &str,
    seed: u64,
) -> Result<(), String> {
    let has_crc32 = connection.signing().has_crc32();
    let algorithm = has_crc32.then_some(("x-amz-checksum-algorithm", "CRC32"));
    let created = post(connection, path, "uploads=", algorithm.as_slice(), "").await?;
    let id = encode(element_text(&created, "<UploadId>").ok_or("missing UploadId")?);
    let query = format!("uploadId={id}");
    let mut document = "<CompleteMultipartUpload>".to_owned();
    for index in 0..workload.size.div_ceil(workload.part_size) {
        let from = index * workload.part_size;
        let size = workload.part_size.min(workload.size - from);
        let body = Body::Generated { seed, from, size };
        document += &upload_part(connection, path, &query, index + 1, body).await?;
    }
    document.push_str("</CompleteMultipartUpload>");
    let completed = post(connection, path, &query, &[], &document).await?;
    // CompleteMultipartUpload can report an error with status 200.
    if completed.contains("<CompleteMultipartUploadResult") {
        Ok(())
    } else {
        Err(describe_error(200, &completed))
    }
}

/// Uploads a part, and returns its element for CompleteMultipartUpload.
async fn upload_part(
    connection: &mut Connection,
    path: &str,
    upload_query: &str,
    number: u64,
    body: Body<'_>,
) -> Result<String, String> {
    let payload = connection.hash(body);
    let request = Request {
        query: &format!("partNumber={number}&{upload_query}"),
        body,
        payload: Some(&payload),
        ..Request::new("PUT", path)
    };
    let response = send(connection, &request, BodyHandling::Collect, 200).await?;
    let etag = response.etag.ok_or("missing ETag")?;
    let checksum = payload.crc32().map_or_else(String::new, |crc32| {
        format!("<ChecksumCRC32>{crc32}</ChecksumCRC32>")
    });
    Ok(format!(
        "<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag>{checksum}</Part>"
    ))
}

/// Sends the request that the flags describe, checks the response and returns its size.
async fn send_described(
    connection: &mut Connection,
    flags: &RequestArgs,
    key_path: &str,
    headers: &[(&str, &str)],
) -> Result<u64, String> {
    let request = Request {
        query: &flags.query,
        headers,
        body: flags.body.as_deref().map_or(Body::Absent, Body::Text),
        ..Request::new(&flags.method, flags.path.as_deref().unwrap_or(key_path))
    };
    let response = send(connection, &request, BodyHandling::Collect, flags.status).await?;
    if let Some(expected) = &flags.expect {
        let text = String::from_utf8_lossy(&response.body);
        let found = text.matches(expected).count();
        if flags.count.map_or(found == 0, |count| found != count) {
            let error = describe_error(response.status, &text);
            return Err(format!("{found} matches of {expected}: {error}"));
        }
    }
    Ok(response.body.len() as u64)
}

/// Lists the keys after key number `index`, and checks their count and the first and last one.
async fn list_page(
    connection: &mut Connection,
    workload: &Workload,
    index: u64,
) -> Result<TransferTotals, String> {
    let bucket = format!("/{}", workload.bucket);
    let key = |index| workload.path(index).split_off(bucket.len() + 1);
    let query = page_query(&workload.prefix, &key(index));
    let request = Request {
        query: &query,
        ..Request::new("GET", &bucket)
    };
    let response = send(connection, &request, BodyHandling::Collect, 200).await?;
    let page = Page::parse(&response.body)?;
    let keys = workload.keys.saturating_sub(index + 1).min(PAGE_KEYS);
    if page.keys != keys
        || page.key_range != (keys > 0).then(|| (key(index + 1), key(index + keys)))
    {
        return Err("page has the wrong keys".into());
    }
    let bytes = response.body.len() as u64;
    Ok(TransferTotals { bytes, keys })
}

async fn post(
    connection: &mut Connection,
    path: &str,
    query: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Result<String, String> {
    let request = Request {
        query,
        headers,
        body: Body::Text(body),
        ..Request::new("POST", path)
    };
    let response = send(connection, &request, BodyHandling::Collect, 200).await?;
    Ok(String::from_utf8_lossy(&response.body).into_owned())
}

/// Sends a request and fails unless the response has this status.
async fn send(
    connection: &mut Connection,
    request: &Request<'_>,
    handling: BodyHandling,
    status: u16,
) -> Result<HttpResponse, String> {
    let response = connection.round_trip(request, handling).await;
    let response = response.map_err(|error| format!("i/o: {error}"))?;
    if response.status == status {
        return Ok(response);
    }
    let text = String::from_utf8_lossy(&response.body);
    Err(describe_error(response.status, &text))
}

fn check_body(response: &HttpResponse, length: u64) -> Result<(), String> {
    if response.length != length {
        Err(format!("length {}", response.length))
    } else if response.intact {
        Ok(())
    } else {
        Err("content mismatch".into())
    }
}

fn describe_error(status: u16, body: &str) -> String {
    let start = || body.chars().take(MAX_ERROR_CHARS).collect();
    let code = element_text(body, "<Code>").map_or_else(start, str::to_owned);
    format!("status {status} {code}")
}

fn element_text<'a>(document: &'a str, start_tag: &str) -> Option<&'a str> {
    document.split_once(start_tag)?.1.split('<').next()
}

#[cfg(test)]
mod tests {
    use super::{Bodies, Op, RequestArgs, TransferTotals, Workload, perform, splitmix};
    use crate::load::body::VerifyMode;
    use crate::load::connection::tests::{connect_to_mock, raw_response};

    /// Performs the first operation on three objects of 100 bytes, with parts of `part_size` bytes.
    async fn perform_first(
        op: Op,
        part_size: u64,
        responses: &[(u16, &[u8])],
    ) -> Result<TransferTotals, String> {
        let workload = Workload {
            bucket: "b".into(),
            prefix: "k".into(),
            fan: 0,
            first: 0,
            keys: 3,
            shuffle: None,
            size: 100,
            part_size,
            clients: 1,
            threads: 1,
            ops: Some(1),
            seconds: None,
            check: VerifyMode::Full,
            source: None,
            prehash: false,
            header: Vec::new(),
            request: RequestArgs {
                method: "GET".into(),
                status: 200,
                expect: Some("<Part>".into()),
                count: Some(2),
                ..RequestArgs::default()
            },
        };
        let responses = responses.iter().map(|(status, body)| {
            let headers = "connection: close\r\netag: \"e\"\r\ncontent-length";
            raw_response(&format!("{status} X\r\n{headers}: {}", body.len()), body)
        });
        let mut connection = connect_to_mock(responses.collect()).await;
        perform(&mut connection, op, &workload, &Bodies::new(), 0, None).await
    }

    #[tokio::test]
    async fn range_counts_only_with_the_requested_bytes() {
        let bodies = Bodies::new();
        let seed = bodies.seed("/b/k00000000");
        let first = splitmix(&mut 0) % 91;
        let read = async |status, offset, length| {
            let body = bodies.chunk(seed, offset, length);
            perform_first(Op::Range, 10, &[(status, &body[..])]).await
        };
        assert_eq!(read(206, first, 10).await.unwrap().bytes, 10);
        assert_eq!(
            read(206, first + 1, 10).await.unwrap_err(),
            "content mismatch"
        );
        assert_eq!(read(206, first, 9).await.unwrap_err(), "length 9");
        assert_eq!(read(200, 0, 100).await.unwrap_err(), "status 200 ");
    }

    #[tokio::test]
    async fn multipart_upload_fails_on_an_error_with_status_200() {
        let upload = async |completion: &str| {
            let created = &b"<UploadId>1</UploadId>"[..];
            let responses = [
                (200, created),
                (200, b""),
                (200, b""),
                (200, completion.as_bytes()),
            ];
            perform_first(Op::Multipart, 60, &responses).await
        };
        assert_eq!(
            upload("<CompleteMultipartUploadResult/>")
                .await
                .unwrap()
                .bytes,
            100
        );
        let failure = upload("<Error><Code>InternalError</Code></Error>").await;
        assert_eq!(failure.unwrap_err(), "status 200 InternalError");
    }

    #[tokio::test]
    async fn described_request_counts_only_with_the_expected_response() {
        let send = async |status, body: &str| {
            perform_first(Op::Request, 1, &[(status, body.as_bytes())]).await
        };
        assert!(send(200, "<Part><Part>").await.is_ok());
        assert!(send(200, "<Part>").await.is_err());
        assert!(send(503, "<Part><Part>").await.is_err());
        assert_eq!(
            send(200, "<Code>SlowDown</Code>").await.unwrap_err(),
            "0 matches of <Part>: status 200 SlowDown"
        );
    }

    #[tokio::test]
    async fn page_counts_only_with_all_its_keys() {
        let list = async |keys: &str| {
            let page = format!("<ListBucketResult>{keys}</ListBucketResult>");
            perform_first(Op::Page, 1, &[(200, page.as_bytes())]).await
        };
        assert_eq!(
            list("<Key>k00000001</Key><Key>k00000002</Key>")
                .await
                .unwrap()
                .keys,
            2
        );
        assert!(list("<Key>k00000001</Key>").await.is_err());
        assert!(
            list("<Key>k00000000</Key><Key>k00000001</Key>")
                .await
                .is_err()
        );
    }
}
