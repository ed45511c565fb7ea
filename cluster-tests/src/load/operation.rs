//! Performs one operation of a workload and verifies its responses.
//!
//! An error is the category under which the failure is counted.

use super::body::{Bodies, splitmix};
use super::connection::{Body, BodyHandling, Connection, HttpResponse, Request};
use super::list::{PAGE_KEYS, Page, encode, page_query};
use super::run::{Op, Workload};

/// Characters of an error body to report when it has no S3 error code.
const MAX_ERROR_CHARS: usize = 160;

/// The bytes and listed keys of one successful operation.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TransferTotals {
    pub(super) bytes: u64,
    pub(super) keys: u64,
}

/// Performs operation `number` of a run.
pub(super) async fn perform(
    connection: &mut Connection,
    op: Op,
    workload: &Workload,
    bodies: &Bodies,
    number: u64,
) -> Result<TransferTotals, String> {
    // Multiplicative hashing scrambles the key order to avoid cache locality.
    let scrambled = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16;
    let index = match op {
        _ if workload.shuffle.is_some() => number,
        Op::Put | Op::Multipart | Op::Delete => workload.first + number,
        Op::Get | Op::Range | Op::Head => scrambled % workload.keys.max(1),
        // Every page is full if there are enough keys.
        Op::Page => scrambled % workload.keys.saturating_sub(PAGE_KEYS).max(1),
    };
    let path = workload.path(index);
    let seed = bodies.seed(&path);
    let size = workload.size;
    let check = workload.check;
    let bytes = match op {
        Op::Put => {
            let request = Request {
                body: Body::generated(seed, size),
                ..Request::new("PUT", &path)
            };
            send(connection, &request, BodyHandling::Collect, 200).await?;
            size
        }
        Op::Multipart => {
            upload_in_parts(connection, workload, &path, seed).await?;
            size
        }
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
    let created = post(connection, path, "uploads=", "").await?;
    let id = encode(element_text(&created, "<UploadId>").ok_or("missing UploadId")?);
    let mut document = "<CompleteMultipartUpload>".to_owned();
    for index in 0..workload.size.div_ceil(workload.part_size) {
        let from = index * workload.part_size;
        let number = (index + 1).to_string();
        let size = workload.part_size.min(workload.size - from);
        let query = format!("partNumber={number}&uploadId={id}");
        let request = Request {
            query: &query,
            body: Body::Generated { seed, from, size },
            ..Request::new("PUT", path)
        };
        let response = send(connection, &request, BodyHandling::Collect, 200).await?;
        let etag = response.etag.ok_or("missing ETag")?;
        document.extend([
            "<Part><PartNumber>",
            &number,
            "</PartNumber><ETag>",
            &etag,
            "</ETag></Part>",
        ]);
    }
    document.push_str("</CompleteMultipartUpload>");
    let completed = post(connection, path, &format!("uploadId={id}"), &document).await?;
    // CompleteMultipartUpload can report an error with status 200.
    if completed.contains("<CompleteMultipartUploadResult") {
        Ok(())
    } else {
        Err(describe_error(200, &completed))
    }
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
    body: &str,
) -> Result<String, String> {
    let request = Request {
        query,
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
    use super::{Bodies, Op, TransferTotals, Workload, perform, splitmix};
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
        };
        let responses = responses.iter().map(|(status, body)| {
            let headers = "connection: close\r\netag: \"e\"\r\ncontent-length";
            raw_response(&format!("{status} X\r\n{headers}: {}", body.len()), body)
        });
        let mut connection = connect_to_mock(responses.collect()).await;
        perform(&mut connection, op, &workload, &Bodies::new(), 0).await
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
