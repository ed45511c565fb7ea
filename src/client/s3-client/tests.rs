//! Tests against scripted servers.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use http::{HeaderMap, Method};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::*;

const IDLE_TIMEOUT: Duration = Duration::from_millis(300);

fn client(url: &str, block_link_local: bool) -> Result<S3Client, Error> {
    let endpoint = Endpoint {
        url: url.to_owned(),
        ..Endpoint::default()
    };
    let transport = TransportOptions {
        idle_timeout: Some(IDLE_TIMEOUT),
        max_attempts: Some(1),
        block_link_local,
        ..TransportOptions::default()
    };
    let tls = tls_config(TlsVerification::Disabled, Path::new("/nowhere"))?;
    S3Client::new(&endpoint, tls, transport)
}

/// Sends each of `responses` on one connection, and leaves it open. Also returns the first bytes
/// of each request.
async fn serve(responses: Vec<String>) -> (Arc<S3Client>, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&requests);
    tokio::spawn(async move {
        let mut open = Vec::new();
        for response in responses {
            let mut socket = listener.accept().await.unwrap().0;
            let mut head = vec![0; 4096];
            let len = socket.read(&mut head).await.unwrap();
            seen.lock()
                .push(String::from_utf8_lossy(&head[..len]).into_owned());
            socket.write_all(response.as_bytes()).await.unwrap();
            open.push(socket);
        }
        std::future::pending::<()>().await;
    });
    (Arc::new(client(&url, false).unwrap()), requests)
}

fn response(status: u16, headers: &str, body: &str) -> String {
    let len = body.len();
    format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\n{headers}content-length: {len}\r\n\r\n{body}"
    )
}

fn zeros(len: u64) -> ByteStream {
    let chunk = Bytes::from(vec![0; usize::try_from(len).unwrap()]);
    stream::iter([Ok(chunk)]).boxed()
}

#[tokio::test]
async fn unresponsive_server_times_out_in_every_phase() {
    let cut_short = "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nabc".to_owned();
    let (client, _) = serve(vec![String::new(), cut_short, String::new()]).await;
    let get = ApiRequest::new(Method::GET, "b", "k");
    let error = client.send(&get).await.err().unwrap();
    assert!(error.to_string().contains("no response"), "{error}");
    let body = client.open(&get).await.unwrap().body;
    let error = body.try_collect::<Vec<_>>().await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    let endless = stream::repeat(Bytes::from(vec![0; 1 << 20])).map(Ok);
    let put = ApiRequest::new(Method::PUT, "b", "k");
    let error = client.send_stream(&put, 1 << 40, endless.boxed()).await;
    assert!(matches!(error, Err(Error::Unreachable { .. })));
}

#[tokio::test]
async fn slow_or_short_source_is_not_blamed_on_the_server() {
    let (client, _) = serve(vec![String::new()]).await;
    let pause = tokio::time::sleep(3 * IDLE_TIMEOUT).map(|()| Ok(Bytes::new()));
    let body = zeros(1).chain(pause.into_stream()).boxed();
    let put = ApiRequest::new(Method::PUT, "b", "k");
    let result = client.send_stream(&put, 2, body).await;
    assert!(matches!(result, Err(Error::Source(_))));
}

#[tokio::test]
async fn status_200_alone_confirms_no_operation() {
    for page in [
        response(200, "", " "),
        response(200, "etag: \"5f-1a\"\r\n", "<html>Maintenance</html>"),
        response(200, "", "<CompleteMultipartUploadResult/>"),
    ] {
        let (client, _) = serve(vec![page; 10]).await;
        let key = RemoteKey {
            client: &client,
            bucket: "b",
            key: "k",
        };
        let read: &ReadRange<'_> = &|_| async { Ok(zeros(0)) }.boxed();
        let payload = || Payload::Streamed(read, 0..0, None);
        let headers = HeaderMap::new();
        let query = ListQuery::new(ListKind::Objects, "");
        let errors = [
            key.put_object(None, &headers, payload()).await.err(),
            key.copy_object(None, &headers).await.err(),
            key.create_upload(None, &headers, None).await.err(),
            key.upload_part("u", 1, payload()).await.err(),
            key.complete_upload("u", &[], &headers).await.err(),
            key.abort_upload("u").await.err(),
            key.delete_object(None, &headers).await.err(),
            client.delete_objects("b", &[], false).await.err(),
            client.list_page("b", &query).await.err(),
            client.list_buckets().await.err(),
        ];
        let is_invalid = |error: &Option<Error>| matches!(error, Some(Error::InvalidResponse(_)));
        assert!(errors.iter().all(is_invalid), "{errors:?}");
    }
}

#[tokio::test]
async fn batch_deletion_fails_for_versions_that_the_result_omits() {
    let result = "<DeleteResult><Deleted><Key>a</Key><VersionId>1</VersionId></Deleted>\
                  <Error><Key>b</Key><Code>AccessDenied</Code></Error></DeleteResult>";
    let (client, _) = serve(vec![response(200, "", result)]).await;
    let objects = [("a", Some("1")), ("a", Some("2")), ("b", None), ("c", None)];
    let objects = objects.map(|(key, id)| crate::Deletion {
        key: key.to_owned(),
        version: id.map(str::to_owned),
        ..crate::Deletion::default()
    });
    let outcomes = client.delete_objects("b", &objects, false).await.unwrap();
    let codes = outcomes
        .iter()
        .map(|outcome| outcome.as_ref().err().map(Error::code));
    assert!(codes.eq([None, Some(""), Some("AccessDenied"), Some("")]));
}

#[tokio::test]
async fn link_local_addresses_are_refused_in_any_notation() {
    assert!(client("http://169.254.169.254", true).is_err());
    let client = client("http://0xa9fea9fe", true).unwrap();
    let error = client.send(&ApiRequest::service(Method::GET, "")).await;
    assert!(error.err().unwrap().to_string().contains("link-local"));
}

#[tokio::test]
async fn listing_joins_pages_and_survives_malformed_metadata() {
    let page = |fields: &str, metadata: &str| {
        let body = format!(
            "<ListVersionsResult><EncodingType>url</EncodingType>{fields}<Version><Key>a+%2B</Key>\
             <LastModified>2025-01-01T00:00:00.123Z</LastModified><Size>1</Size>{metadata}\
             </Version></ListVersionsResult>"
        );
        response(200, "", &body)
    };
    let truncated = "<IsTruncated>true</IsTruncated><NextKeyMarker>a%2B</NextKeyMarker>";
    let metadata = "<UserMetadata><X-Amz-Meta-A>b</X-Amz-Meta-A><x-amz-object-lock-legal-hold>ON\
                    </x-amz-object-lock-legal-hold></UserMetadata><UserTags>t=%26</UserTags>";
    let malformed = "<UserMetadata><X-Amz-Meta-'>b</X-Amz-Meta-a></UserMetadata>";
    let last = "<IsTruncated>false</IsTruncated>";
    let pages = vec![
        page(truncated, metadata),
        page(last, malformed),
        page(last, ""),
    ];
    let (client, requests) = serve(pages).await;
    let mut lister = VersionLister::new(client, "b", "").with_metadata();
    let versions = lister.next_key().await.unwrap().unwrap();
    assert_eq!((versions.len(), versions[0].key.as_str()), (2, "a +"));
    let attributes = versions[0].attributes.as_ref().unwrap();
    assert_eq!(attributes.headers["x-amz-meta-a"], "b");
    assert_eq!(attributes.tags["t"], "&");
    assert_eq!(attributes.lock.legal_hold, Some(true));
    assert_eq!(versions[1].attributes, None);
    assert!(requests.lock()[2].contains("key-marker=a%2B HTTP"));
    assert_eq!(lister.next_key().await.unwrap(), None);
}

#[tokio::test]
async fn multipart_upload_is_aborted_if_parts_do_not_match_the_etag() {
    let created = "<InitiateMultipartUploadResult><UploadId>u</UploadId>\
                   </InitiateMultipartUploadResult>";
    let part = response(200, &format!("etag: \"{}\"\r\n", "1".repeat(32)), "");
    let responses = vec![response(200, "", created), part, response(204, "", "")];
    let (client, requests) = serve(responses).await;
    let version = ForeignVersion {
        id: NULL_VERSION.to_owned(),
        etag: format!("{}-1", "2".repeat(32)),
        etag_is_md5: true,
        size: 1,
        parts: vec![ForeignPart {
            md5: None,
            size: 1,
            checksum: None,
        }],
        ..ForeignVersion::default()
    };
    let key = RemoteKey {
        client: &client,
        bucket: "b",
        key: "k",
    };
    let result = key
        .put_version(&version, &|_| async { Ok(zeros(1)) }.boxed())
        .await;
    assert!(matches!(result, Err(Error::ChecksumMismatch(_))));
    assert!(requests.lock()[2].starts_with("DELETE /b/k?uploadId=u "));
}

#[tokio::test]
async fn large_version_is_split_only_after_the_server_rejects_its_size() {
    let too_large = response(400, "", "<Error><Code>EntityTooLarge</Code></Error>");
    for rejection in [too_large, response(413, "", "")] {
        let (client, requests) = serve(vec![rejection, response(403, "", "")]).await;
        let version = ForeignVersion {
            id: NULL_VERSION.to_owned(),
            size: 6 << 30,
            ..ForeignVersion::default()
        };
        let key = RemoteKey {
            client: &client,
            bucket: "b",
            key: "k",
        };
        let endless = || stream::repeat(Bytes::from(vec![0; 1 << 20])).map(Ok);
        let read: &ReadRange<'_> = &|_| async move { Ok(endless().boxed()) }.boxed();
        let error = key.put_version(&version, read).await.unwrap_err();
        assert_eq!(error.status(), Some(403), "{error}");
        let requests = requests.lock();
        assert!(requests[0].starts_with("PUT /b/k?") && requests[0].contains("6442450944"));
        assert!(requests[1].starts_with("POST /b/k?") && requests[1].contains("uploads"));
    }
}

#[tokio::test]
async fn repeated_version_is_a_success() {
    let (client, requests) = serve(vec![response(412, "", "")]).await;
    let version = ForeignVersion {
        id: NULL_VERSION.to_owned(),
        modified_nanos: 1_000_002_003,
        etag: "d41d8cd98f00b204e9800998ecf8427e".to_owned(),
        etag_is_md5: true,
        ..ForeignVersion::default()
    };
    let key = RemoteKey {
        client: &client,
        bucket: "b",
        key: "k",
    };
    let result = key
        .put_version(&version, &|_| async { Ok(zeros(0)) }.boxed())
        .await;
    result.unwrap();
    let request = requests.lock().remove(0);
    assert!(request.contains("x-minio-source-mtime: 1970-01-01T00:00:01.000002003Z"));
    assert!(request.contains("content-md5: 1B2M2Y8AsgTpgAmY7PhCfg=="));
}
