//! Tests of settings, ordering and the webhook.

use std::io;
use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::message::Outcome;
use crate::target::{Transport, send_in_order, unavailable};
use crate::{Kind, Message, SendError, SettingError, Target, TargetConfig};

/// Parses `KEY=VALUE` pairs that are separated by `;`. The last value of a key applies.
pub(crate) fn parse(kind: Kind, text: &str) -> Result<Option<TargetConfig>, SettingError> {
    TargetConfig::parse(kind, &|key| {
        let is_listed = kind.group().keys.iter().any(|known| known.name == key);
        assert!(is_listed, "{key}");
        let mut pairs = text.rsplit(';').filter_map(|pair| pair.split_once('='));
        Some(pairs.find(|(name, _)| *name == key)?.1.to_owned())
    })
}

fn webhook(settings: &str) -> Result<Target, SettingError> {
    let tls = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    Target::new(parse(Kind::Webhook, settings)?.unwrap(), tls)
}

fn messages(keys: &[&str]) -> Vec<Message> {
    let message = |(number, key): (usize, &&str)| Message {
        event_name: "s3:ObjectCreated:Put".to_owned(),
        key: (*key).to_owned(),
        event_time: "2027-01-01T00:00:00.000Z".to_owned(),
        record: format!(r#"{{"n":{number}}}"#).into(),
        namespace: crate::NamespaceChange::Keep,
    };
    keys.iter().enumerate().map(message).collect()
}

/// Returns one letter per result: delivered, unavailable, refused (`f`) or rejected.
fn summarize(outcomes: &[Outcome]) -> String {
    let letter = |outcome: &Outcome| match outcome {
        Ok(()) => 'd',
        Err(SendError::Unavailable(_)) => 'u',
        Err(SendError::Refused(_)) => 'f',
        Err(SendError::Rejected(_)) => 'r',
    };
    outcomes.iter().map(letter).collect()
}

#[test]
fn target_needs_an_address_and_may_be_disabled() {
    for kind in Kind::ALL {
        let disabled = format!("enable=off;{}=x", kind.endpoint_key());
        assert_eq!(parse(kind, ""), Ok(None));
        assert_eq!(parse(kind, &disabled), Ok(None));
        assert_eq!(
            parse(kind, "enable=on").unwrap_err().key,
            kind.endpoint_key()
        );
    }
}

#[cfg(not(feature = "brokers"))]
#[test]
fn build_without_brokers_names_the_feature() {
    let error = parse(Kind::Kafka, "brokers=a:1;topic=t").unwrap_err();
    assert!(error.problem.contains("--features brokers"), "{error}");
}

#[test]
fn configuration_shows_no_secrets() {
    let settings = "endpoint=https://u:canary@host/canary?canary;auth_token=canary;queue_limit=0";
    let config = parse(Kind::Webhook, settings).unwrap().unwrap();
    assert_eq!(format!("{config:?}"), "notify_webhook at host:443");
}

#[test]
fn invalid_webhook_settings_name_their_key() {
    for (settings, expected) in [
        ("endpoint=ftp://canary", "endpoint: must be a URL"),
        ("endpoint=http://0xa9fe0001", "endpoint: link-local"),
        ("auth_token=canary\u{1}", "auth_token: must not"),
        ("queue_limit=-1", "queue_limit: must be a number"),
        ("client_cert=a", "client_cert: requires client_key"),
        (
            "endpoint=http://a;client_cert=a;client_key=b",
            "client_cert: requires a connection with TLS",
        ),
        (
            "client_cert=/dev/zero;client_key=b",
            "client_cert: cannot use",
        ),
    ] {
        let error = webhook(&format!("endpoint=https://a;{settings}")).err();
        let error = error.unwrap().to_string();
        assert!(error.starts_with(expected), "{error}");
        assert!(!error.contains("canary"), "{error}");
    }
}

/// Records its windows. Keys `u`, `f` and `r` have those results, and `x` breaks the connection.
#[derive(Default)]
struct ScriptedTransport(Mutex<Vec<String>>);

impl Transport for ScriptedTransport {
    fn check(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async { Ok(()) })
    }

    fn send<'a>(&'a self, window: &'a [&Message]) -> BoxFuture<'a, io::Result<Vec<Outcome>>> {
        let keys = window.iter().map(|message| message.key.as_str());
        self.0.lock().unwrap().push(keys.clone().collect());
        let outcomes = keys.map(|key| match key {
            "x" => Err(io::Error::other("closed")),
            "u" => Ok(unavailable("full")),
            "f" => Ok(Err(SendError::Refused("large".to_owned()))),
            "r" => Ok(Err(SendError::Rejected("NUL".to_owned()))),
            _ => Ok(Ok(())),
        });
        Box::pin(std::future::ready(outcomes.collect()))
    }
}

#[tokio::test]
async fn a_key_is_sent_only_after_its_previous_message_is_settled() {
    for (keys, windows, results) in [
        ("a b a c b", "ab acb", "ddddd"),
        ("u a u a u u", "ua a", "ududuu"),
        ("r a r", "ra r", "rdr"),
        ("f a f a", "fa a", "fdfd"),
        ("a a x a b", "a ax", "duuuu"),
    ] {
        let transport = ScriptedTransport::default();
        let batch = messages(&keys.split(' ').collect::<Vec<_>>());
        let outcomes = send_in_order(&transport, &batch).await;
        assert_eq!(summarize(&outcomes), results, "{keys}");
        assert_eq!(transport.0.lock().unwrap().join(" "), windows, "{keys}");
    }
}

/// The requests of each connection.
type Requests = Arc<Mutex<Vec<Vec<String>>>>;

/// Starts an HTTP server that responds with the status in a request's `status-NNN`, or with 200.
async fn serve() -> (u16, Requests) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let requests = Requests::default();
    let shared = Arc::clone(&requests);
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let number = shared.lock().unwrap().len();
            shared.lock().unwrap().push(Vec::new());
            tokio::spawn(respond(stream, number, Arc::clone(&shared)));
        }
    });
    (port, requests)
}

async fn respond(stream: TcpStream, number: usize, requests: Requests) -> Option<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut request = String::new();
        while !request.ends_with("\r\n\r\n") {
            stream
                .read_line(&mut request)
                .await
                .ok()
                .filter(|len| *len > 0)?;
        }
        let len = request
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        let mut body = (&mut stream).take(len.map_or(0, |len| len.parse().unwrap()));
        body.read_to_string(&mut request).await.ok()?;
        let status = request
            .split_once("status-")
            .map_or("200", |(_, rest)| &rest[..3]);
        let response = format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n");
        requests.lock().unwrap()[number].push(request);
        stream.write_all(response.as_bytes()).await.ok()?;
    }
}

#[tokio::test]
async fn webhook_requests_match_minio() {
    for (user, token, header) in [
        ("", "token", "Bearer token"),
        ("", "Splunk token", "Splunk token"),
        ("a:b%40@", "", "Basic YTpiQA=="),
    ] {
        let (port, requests) = serve().await;
        let settings = format!("endpoint=http://{user}127.0.0.1:{port}/in?a=1;auth_token={token}");
        let outcomes = webhook(&settings)
            .unwrap()
            .send(&messages(&["b/\"é"]))
            .await;
        assert_eq!(outcomes, [Ok(())]);
        let request = requests.lock().unwrap()[0].remove(0);
        let body = r#"{"EventName":"s3:ObjectCreated:Put","Key":"b/\"é","Records":[{"n":0}]}"#;
        assert!(request.starts_with("POST /in?a=1 "), "{request}");
        assert!(
            request.contains("content-type: application/json\r\n"),
            "{request}"
        );
        assert!(
            request.contains(&format!("authorization: {header}\r\n")),
            "{request}"
        );
        assert!(request.ends_with(body), "{request}");
    }
}

#[tokio::test]
async fn no_status_discards_an_event() {
    let (port, _requests) = serve().await;
    let target = webhook(&format!("endpoint=http://127.0.0.1:{port}")).unwrap();
    let keys = [204, 302, 400, 401, 404, 413, 422, 500].map(|status| format!("status-{status}"));
    let batch = messages(&keys.each_ref().map(String::as_str));
    assert_eq!(summarize(&target.send(&batch).await), "dufuuffu");
}

#[tokio::test]
async fn webhook_reuses_parallel_connections() {
    let (port, requests) = serve().await;
    let target = webhook(&format!("endpoint=http://127.0.0.1:{port}")).unwrap();
    let keys: Vec<String> = (0..600).map(|number| number.to_string()).collect();
    let batch = messages(&keys.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(target.send(&batch).await, vec![Ok(()); 600]);
    let requests = requests.lock().unwrap();
    assert_eq!(requests.iter().map(Vec::len).sum::<usize>(), 600);
    assert!((2..200).contains(&requests.len()), "{}", requests.len());
}

#[tokio::test]
async fn check_fails_for_a_wrong_token_or_a_closed_port() {
    let (port, _requests) = serve().await;
    let target = |path| webhook(&format!("endpoint=http://127.0.0.1:{port}/{path}")).unwrap();
    target("status-405").check().await.unwrap();
    let error = target("status-401").check().await.unwrap_err();
    assert!(error.to_string().contains("auth_token"), "{error}");
    let closed = webhook("endpoint=http://127.0.0.1:1").unwrap();
    assert!(closed.check().await.is_err());
    assert_eq!(summarize(&closed.send(&messages(&["a", "b"])).await), "uu");
}
