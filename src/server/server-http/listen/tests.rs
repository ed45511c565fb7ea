use futures_util::StreamExt;
use futures_util::stream::once;
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::handshake::WRONG_SCHEME;
use super::*;

/// A service whose behaviour depends on the request path.
struct Echo {
    entered: Notify,
    release: Notify,
}

struct EchoService(Arc<Echo>);

impl Service for EchoService {
    type Body = UnsyncBoxBody<Bytes, BodyError>;

    async fn call(&self, request: Request<IncomingBody>, caller: Caller) -> Response<Self::Body> {
        let text = match request.uri().path() {
            "/panic" => panic!("test panic"),
            "/torn" => {
                let echo = Arc::clone(&self.0);
                let first = once(async { Ok(Frame::data(Bytes::from("he"))) });
                let torn = once(async move {
                    echo.release.notified().await;
                    Err("torn".into())
                });
                let body = StreamBody::new(first.chain(torn));
                return Response::new(body.boxed_unsync());
            }
            "/slow" => {
                self.0.entered.notify_one();
                self.0.release.notified().await;
                "slow".to_owned()
            }
            "/refused" => {
                let rejection = Full::from("no").map_err(|never| match never {});
                let mut response = Response::new(rejection.boxed_unsync());
                let close = http::HeaderValue::from_static("close");
                response.headers_mut().insert("connection", close);
                return response;
            }
            "/body" => {
                let body = request.into_body().collect().await;
                body.map_or(0, |body| body.to_bytes().len()).to_string()
            }
            path => format!("{path} {:?}", caller.scheme),
        };
        let body = Full::from(text).map_err(|never| match never {});
        Response::new(body.boxed_unsync())
    }
}

struct TestServer {
    echo: Arc<Echo>,
    metrics: Arc<Metrics>,
    address: SocketAddr,
    stop: watch::Sender<bool>,
    task: JoinHandle<usize>,
}

async fn start() -> TestServer {
    start_with(Duration::from_secs(75)).await
}

async fn start_with(idle_timeout: Duration) -> TestServer {
    let limits = Limits {
        requests_max: None,
        queue_timeout: Duration::from_secs(10),
        header_timeout: Duration::from_secs(10),
        idle_timeout,
        shutdown_timeout: Duration::from_millis(300),
        session_duration: None,
    };
    let echo = Arc::new(Echo {
        entered: Notify::new(),
        release: Notify::new(),
    });
    let metrics = Arc::new(Metrics::new());
    let http = HttpServer::new(
        EchoService(Arc::clone(&echo)),
        None,
        Vec::new(),
        Arc::clone(&metrics),
        &limits,
    );
    let listeners = bind(&Address {
        host: "127.0.0.1".to_owned(),
        port: 0,
    })
    .await
    .unwrap();
    let address = listeners[0].local_addr().unwrap();
    let (stop, stop_rx) = watch::channel(false);
    let task = tokio::spawn(http.serve(listeners, stop_rx));
    TestServer {
        echo,
        metrics,
        address,
        stop,
        task,
    }
}

impl TestServer {
    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    /// A new connection with a request in flight.
    async fn start_slow_request(&self) -> TcpStream {
        let mut stream = self.connect().await;
        let request = b"GET /slow HTTP/1.1\r\nHost: a\r\n\r\n";
        stream.write_all(request).await.unwrap();
        self.echo.entered.notified().await;
        stream
    }

    /// Sends bytes on a new connection, and reads until it closes.
    async fn round_trip(&self, text: &str) -> String {
        let mut stream = self.connect().await;
        stream.write_all(text.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await.ok();
        String::from_utf8(response).unwrap()
    }
}

fn get(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
}

#[tokio::test]
async fn panic_returns_500_and_keeps_connection() {
    let server = start().await;
    let two = "GET /panic HTTP/1.1\r\nHost: a\r\n\r\n".to_owned() + &get("/next");
    let response = server.round_trip(&two).await;
    assert!(response.starts_with("HTTP/1.1 500 "), "{response}");
    assert!(
        response.contains("<Code>InternalError</Code>"),
        "{response}"
    );
    assert!(response.ends_with("/next Http"), "{response}");
    assert_eq!(server.metrics.panics.get(), 1);
}

#[tokio::test]
async fn client_reads_early_response_after_sending_body() {
    let server = start().await;
    let mut stream = server.connect().await;
    let head = "PUT /refused HTTP/1.1\r\nHost: a\r\nContent-Length: 8000000\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    // Larger than the socket buffers, so the write completes only if the server reads it.
    stream.write_all(&vec![b'x'; 8_000_000]).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.ends_with("\r\n\r\nno"), "{response}");
}

#[tokio::test]
async fn requires_exactly_one_host_header() {
    let server = start().await;
    for hosts in ["", "Host: a\r\nHost: b\r\n"] {
        let response = server
            .round_trip(&format!("GET /a HTTP/1.1\r\n{hosts}\r\n"))
            .await;
        assert!(response.starts_with("HTTP/1.1 400 "), "{response}");
        assert!(
            response.contains("<Code>InvalidRequest</Code>"),
            "{response}"
        );
    }
    let old = server.round_trip("GET /a HTTP/1.0\r\n\r\n").await;
    assert!(old.starts_with("HTTP/1.0 200 "), "{old}");
}

#[tokio::test]
async fn body_error_omits_final_chunk() {
    let server = start().await;
    let mut stream = server.connect().await;
    stream.write_all(get("/torn").as_bytes()).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"he\r\n") {
        stream.read_buf(&mut response).await.unwrap();
    }
    server.echo.release.notify_one();
    stream.read_to_end(&mut response).await.ok();
    assert!(response.ends_with(b"he\r\n"), "no last chunk");
}

#[tokio::test]
async fn rejects_oversized_headers() {
    let server = start().await;
    let head = |len: usize| {
        format!(
            "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nX: {}\r\n\r\n",
            "x".repeat(len)
        )
    };
    assert!(
        server
            .round_trip(&head(HEADER_LEN_MAX / 2))
            .await
            .starts_with("HTTP/1.1 200 ")
    );
    let rejection = server.round_trip(&head(HEADER_LEN_MAX)).await;
    assert!(rejection.starts_with("HTTP/1.1 400 "));
    assert!(rejection.contains("<Code>RequestHeaderSectionTooLarge</Code>"));
}

#[tokio::test]
async fn sends_100_continue() {
    let text = "PUT /body HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 3\r\n\
                Expect: 100-continue\r\n\r\nabc";
    let response = start().await.round_trip(text).await;
    assert!(
        response.starts_with("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 "),
        "{response}"
    );
    assert!(response.ends_with("\r\n\r\n3"), "{response}");
}

#[tokio::test]
async fn shutdown_drains_requests_and_stops_accepting() {
    let server = start().await;
    let mut idle = server.connect().await;
    idle.write_all(b"GET /a HTTP/1.1\r\nHost: a\r\n\r\n")
        .await
        .unwrap();
    let mut first = [0; 15];
    idle.read_exact(&mut first).await.unwrap();
    let mut busy = server.start_slow_request().await;

    server.stop.send_replace(true);
    let mut rest = Vec::new();
    idle.read_to_end(&mut rest).await.unwrap();
    assert!(rest.ends_with(b"/a Http"), "idle connections close");
    server.echo.release.notify_one();
    let mut response = Vec::new();
    busy.read_to_end(&mut response).await.unwrap();
    assert!(response.ends_with(b"slow"));
    assert_eq!(server.task.await.unwrap(), 0);
    assert!(TcpStream::connect(server.address).await.is_err());
}

#[tokio::test]
async fn shutdown_times_out() {
    let server = start().await;
    let _busy = server.start_slow_request().await;
    server.stop.send_replace(true);
    assert_eq!(server.task.await.unwrap(), 1);
}

#[tokio::test]
async fn a_connection_that_stays_idle_is_closed() {
    let server = start_with(Duration::from_millis(20)).await;
    let keep_alive = server
        .round_trip("GET /a HTTP/1.1\r\nHost: a\r\n\r\n")
        .await;
    assert!(keep_alive.ends_with("/a Http"), "{keep_alive}");
}

#[tokio::test]
async fn traffic_is_counted() {
    let server = start().await;
    let request = get("/a");
    let response = server.round_trip(&request).await;
    let traffic = (server.metrics.received.get(), server.metrics.sent.get());
    assert_eq!(traffic, (request.len() as u64, response.len() as u64));
}

#[tokio::test]
async fn bind_error_names_address_and_cause() {
    let taken = bind(&Address {
        host: "127.0.0.1".to_owned(),
        port: 0,
    })
    .await
    .unwrap();
    let port = taken[0].local_addr().unwrap().port();
    let error = bind(&Address {
        host: "127.0.0.1".to_owned(),
        port,
    })
    .await
    .unwrap_err();
    let expected = format!("cannot listen on 127.0.0.1:{port}: Address already in use");
    assert!(error.to_string().starts_with(&expected), "{error}");
}

#[test]
fn wrong_scheme_response_has_correct_content_length() {
    let text = std::str::from_utf8(WRONG_SCHEME).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())));
}
