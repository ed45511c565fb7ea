use std::future::{pending, ready};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, stream};
use http::{Method, StatusCode};
use parking_lot::Mutex;
use tokio::task::yield_now;

use super::*;
use crate::{ApiRequest, ApiResponse, ByteStream, Endpoint, Handler, S3Client};

/// Records the requests, and the number of parts that were in flight during each.
#[derive(Default)]
struct Server {
    requests: Mutex<Vec<(ApiRequest, usize)>>,
    /// Each part holds a clone while it is in flight.
    parts: Arc<()>,
}

impl Handler for Server {
    fn call<'a>(
        &'a self,
        request: &'a ApiRequest,
    ) -> BoxFuture<'a, (ApiResponse, Option<ByteStream>)> {
        let mut seen = ApiRequest::new(request.method.clone(), "b", "k");
        seen.body = request.body.clone();
        self.requests.lock().push((seen, self.in_flight()));
        let (status, body) = if request.method == Method::DELETE {
            (StatusCode::NO_CONTENT, "")
        } else if request.headers.contains_key("if-match") {
            (StatusCode::PRECONDITION_FAILED, "")
        } else if request.query.contains("uploadId=u") {
            let body = "<CompleteMultipartUploadResult><ETag>e</ETag>\
                        </CompleteMultipartUploadResult>";
            (StatusCode::OK, body)
        } else {
            let body = "<InitiateMultipartUploadResult><UploadId>u</UploadId>\
                        </InitiateMultipartUploadResult>";
            (StatusCode::OK, body)
        };
        let response = ApiResponse {
            status,
            headers: HeaderMap::new(),
            body: body.into(),
        };
        ready((response, None)).boxed()
    }
}

/// What a part does once it is sent.
#[derive(Clone, Copy)]
enum Part {
    /// It is stored after yielding this many times.
    Stored(usize),
    Fails,
    Hangs,
}

fn failure() -> Error {
    Error::Config("failure".to_owned())
}

impl Server {
    fn start() -> (Arc<Self>, S3Client) {
        let server = Arc::<Self>::default();
        let client = S3Client::with_handler(Endpoint::default(), server.clone()).unwrap();
        (server, client)
    }

    fn in_flight(&self) -> usize {
        Arc::strong_count(&self.parts) - 1
    }

    async fn send(&self, number: u32, part: Part) -> Result<UploadedPart, Error> {
        let _in_flight = Arc::clone(&self.parts);
        match part {
            Part::Stored(yields) => {
                stream::iter(0..yields).for_each(|_| yield_now()).await;
                Ok(UploadedPart {
                    number,
                    etag: format!("etag{number}"),
                    etag_is_md5: false,
                    checksum: None,
                    len: 1,
                })
            }
            Part::Fails => Err(failure()),
            Part::Hangs => pending().await,
        }
    }

    async fn run(
        &self,
        upload: &MultipartUpload<'_>,
        parts: impl Stream<Item = Result<Part, Error>>,
    ) -> Result<Stored, Error> {
        let send = |number, part| self.send(number, part);
        let headers = HeaderMap::new();
        let verify = |_: &[UploadedPart]| ready(Ok(()));
        upload.run(parts, 2, send, verify, &headers).await
    }

    /// Returns the methods of the requests after the creation. No part was in flight during any.
    async fn methods(&self) -> Vec<Method> {
        // Lets an abort in the background run.
        stream::iter(0..10).for_each(|_| yield_now()).await;
        let requests = self.requests.lock();
        assert!(requests.iter().all(|(_, in_flight)| *in_flight == 0));
        let later = requests.iter().skip(1);
        later.map(|(request, _)| request.method.clone()).collect()
    }
}

async fn create(client: &S3Client) -> MultipartUpload<'_> {
    let headers = HeaderMap::new();
    let created = MultipartUpload::create(client.key("b", "k"), None, &headers, None);
    created.await.unwrap()
}

#[tokio::test]
async fn parts_are_bounded_and_listed_by_number_whichever_ends_first() {
    let (server, client) = Server::start();
    let upload = create(&client).await;
    let most = AtomicUsize::new(0);
    let parts = stream::iter([9, 1, 1, 4, 0].map(Part::Stored)).map(|part| {
        most.fetch_max(server.in_flight(), Ordering::Relaxed);
        Ok(part)
    });
    assert_eq!(server.run(&upload, parts).await.unwrap().etag, "e");
    assert_eq!(most.into_inner(), 2, "a part is read while two are sent");
    drop(upload);
    assert_eq!(server.methods().await, [Method::POST]);
    let body = String::from_utf8(server.requests.lock()[1].0.body.to_vec()).unwrap();
    let places = [1, 2, 3, 4, 5].map(|number| body.find(&format!("etag{number}")).unwrap());
    assert!(places.is_sorted(), "{body}");
}

#[tokio::test]
async fn failed_part_or_source_stops_the_others_before_one_abort() {
    for second in [Ok(Part::Fails), Err(failure())] {
        let (server, client) = Server::start();
        let upload = create(&client).await;
        // The source is an idle pipe, which must not delay the failure.
        let parts = stream::iter([Ok(Part::Hangs), second]).chain(stream::pending());
        let error = server.run(&upload, parts).await.unwrap_err();
        assert_eq!(error.to_string(), "failure");
        drop(upload);
        assert_eq!(server.methods().await, [Method::DELETE]);
    }
}

#[tokio::test]
async fn failed_verification_or_condition_aborts() {
    for (verified, expected) in [
        (Err(failure()), vec![Method::DELETE]),
        (Ok(()), vec![Method::POST, Method::DELETE]),
    ] {
        let (server, client) = Server::start();
        let upload = create(&client).await;
        let mut conditions = HeaderMap::new();
        conditions.insert("if-match", "other".parse().unwrap());
        let parts = stream::iter([Ok(Part::Stored(0))]);
        let send = |number, part| server.send(number, part);
        let run = upload.run(parts, 2, send, |_| ready(verified), &conditions);
        assert!(run.await.is_err());
        assert_eq!(server.methods().await, expected);
    }
}

#[tokio::test]
async fn cancelled_upload_is_aborted_after_its_parts_have_stopped() {
    let (server, client) = Server::start();
    let mut task = Box::pin(async {
        let upload = create(&client).await;
        server.run(&upload, stream::iter([Ok(Part::Hangs)])).await
    });
    while server.in_flight() == 0 {
        assert!((&mut task).now_or_never().is_none());
        yield_now().await;
    }
    drop(task);
    assert_eq!(server.methods().await, [Method::DELETE]);
}

#[tokio::test]
async fn resumable_upload_survives_failure_and_cancellation() {
    let (server, client) = Server::start();
    let mut upload = create(&client).await;
    upload.is_resumable = true;
    let run = server.run(&upload, stream::iter([Ok(Part::Fails)]));
    assert!(run.await.is_err());
    let resumed = MultipartUpload::resume(client.key("b", "k"), upload.id().to_owned());
    let run = server.run(&resumed, stream::iter([Ok(Part::Hangs)]));
    assert!(run.now_or_never().is_none());
    drop((upload, resumed));
    assert!(server.methods().await.is_empty());
}
