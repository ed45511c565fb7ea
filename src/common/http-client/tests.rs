//! Tests of the client's restrictions, against local sockets.

use reqwest::dns::Resolve;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(30);

fn client(timeout: Duration) -> Client {
    let tls = tls_config(CertVerifier::new(Vec::new()));
    Client::new(tls, timeout).unwrap()
}

fn get(url: &str) -> Request<Bytes> {
    Request::get(url).body(Bytes::new()).unwrap()
}

/// Returns a request to a server that sends `response` once and keeps the connection open.
async fn serve(response: &'static str) -> Request<Bytes> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read_u8().await.unwrap();
        stream.write_all(response.as_bytes()).await.unwrap();
        stream.read_to_end(&mut Vec::new()).await.ok();
    });
    get(&format!("http://localhost:{port}/?token=secret"))
}

#[tokio::test]
async fn link_local_addresses_are_never_dialled() {
    for host in [
        "169.254.0.1",
        "::ffff:169.254.0.1",
        "fe80::1",
        "fd00:ec2::254",
    ] {
        let error = connect(host, 9).await.unwrap_err();
        assert!(error.to_string().contains("no address"), "{host}");
        let resolved = link_local::Resolver.resolve(host.parse().unwrap()).await;
        assert!(resolved.is_err(), "{host}");
    }
}

#[tokio::test]
async fn link_local_literals_are_blocked_in_every_spelling() {
    for host in [
        "169.254.0.1",
        "169.254.0.1.",
        "169.254.1",
        "2851995649",
        "0xa9fe0001",
        "0251.0376.0.1",
        "user@169.254.0.1",
        "[::ffff:169.254.0.1]",
        "[::ffff:a9fe:1]",
        "[FE80:0::1]",
        "[fd00:ec2::254]",
    ] {
        let request = get(&format!("http://{host}:9/"));
        let error = client(TIMEOUT).send(request).await.unwrap_err();
        assert!(error.to_string().contains("link-local"), "{host}: {error}");
    }
}

#[tokio::test]
async fn redirects_are_returned_to_the_caller() {
    let redirect = "HTTP/1.1 302 Found\r\nlocation: /other\r\ncontent-length: 0\r\n\r\n";
    let response = client(TIMEOUT).fetch(serve(redirect).await, 0).await;
    let response = response.unwrap();
    assert_eq!(response.status(), StatusCode::FOUND);
    assert_eq!(response.headers()["location"], "/other");
}

#[tokio::test]
async fn fetch_rejects_a_body_above_the_limit() {
    let response = "HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nbody";
    let fetched = client(TIMEOUT).fetch(serve(response).await, 4).await;
    assert_eq!(fetched.unwrap().body(), "body");
    let fetched = client(TIMEOUT).fetch(serve(response).await, 3).await;
    assert!(fetched.unwrap_err().to_string().contains("longer than 3"));
}

#[tokio::test]
async fn timeout_covers_the_body() {
    let request = serve("HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nbo").await;
    let sent = client(Duration::from_millis(200)).send(request).await;
    assert_eq!(sent.unwrap_err().to_string(), "operation timed out");
}

#[tokio::test]
async fn errors_show_the_cause_without_the_url() {
    let request = get("http://127.0.0.1:1/?token=secret");
    let error = client(TIMEOUT).send(request).await.unwrap_err();
    assert!(error.to_string().contains("Connection refused"), "{error}");
    assert!(!format!("{error:?}").contains("secret"), "{error:?}");
}
