//! A server: requests are signed, sent, and sent again where that can help.

use std::collections::BTreeMap;
use std::io::{Write, stderr};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use auth::{AccessKey, PayloadHash, SecretKey, Signer};
use bytes::{Bytes, BytesMut};
use http::header::{AUTHORIZATION, CONTENT_LENGTH, HOST, USER_AGENT};
use http::uri::{Authority, Scheme};
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::time::sleep;
use types::Timestamp;

use crate::ask::{Ask, Reply, Sending};
use crate::ciphers::Ciphers;
use crate::config::Alias;
use crate::error::{Error, Refusal};
use crate::lines::Lines;
use crate::pace::Pace;
use crate::place::Remote;
use crate::resolver::{Pin, Resolver};
use crate::tls::{self, Trust};

const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// How long a server may take nothing of what is sent.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// How often a request is sent that fails in a way that may pass.
const TRIES_MAX: u32 = 6;
/// How much room is made for an answer before it comes.
const BODY_ROOM_MAX: usize = 64 << 20;
const FIRST_PAUSE: Duration = Duration::from_millis(200);
/// The region of servers that have none.
const REGION: &str = "us-east-1";
const AWS: &str = "amazonaws.com";

/// What a command line says of how bytes travel, to and from whichever server.
#[derive(Clone, Default)]
pub(crate) struct Transit {
    pub(crate) ciphers: Ciphers,
    pub(crate) up: Option<Pace>,
    pub(crate) down: Option<Pace>,
    pub(crate) pins: Vec<Pin>,
    /// Sent with every request.
    pub(crate) headers: HeaderMap,
}

type Connections = Client<HttpsConnector<HttpConnector<Resolver>>, Sending>;

/// A server, as whom an alias names.
pub(crate) struct Server {
    alias: String,
    client: Connections,
    scheme: Scheme,
    authority: Authority,
    credential: Option<(AccessKey, SecretKey)>,
    token: Option<HeaderValue>,
    /// Whether buckets are a part of the host's name.
    by_host: bool,
    /// By region.
    signers: Mutex<BTreeMap<String, Signer>>,
    /// By bucket; the empty one is the server itself.
    regions: Mutex<BTreeMap<String, String>>,
    debug: bool,
    pub(crate) transit: Transit,
}

impl Server {
    pub(crate) fn new(
        name: &str,
        alias: &Alias,
        trust: Trust,
        authorities: &Path,
        debug: bool,
        transit: Transit,
    ) -> Result<Self, Error> {
        let wrong = |why: &str| {
            Error::Usage(format!(
                "the alias `{name}`: {why}. Set it again: `alias set {name} URL KEY SECRET`"
            ))
        };
        let url: Uri = alias.url.parse().map_err(|_| wrong("its URL is none"))?;
        let plain = url.scheme() == Some(&Scheme::HTTP);
        let (Some(authority), true) = (
            url.authority(),
            plain || url.scheme() == Some(&Scheme::HTTPS),
        ) else {
            return Err(wrong("its URL must begin with http:// or https://"));
        };
        if alias.api.eq_ignore_ascii_case("s3v2") {
            return Err(wrong("signatures of version 2 are not made here"));
        }
        let credential = match alias.access_key.as_str() {
            "" => None,
            key => {
                let key =
                    AccessKey::parse(key).ok_or_else(|| wrong("its access key cannot be one"))?;
                Some((key, SecretKey::new(alias.secret_key.as_str())))
            }
        };
        // To read all certificates of the machine takes a while.
        let trust = if plain { Trust::Anybody } else { trust };
        let resolver = Resolver {
            pins: transit.pins.clone(),
            port: authority.port_u16().unwrap_or(if plain { 80 } else { 443 }),
        };
        Ok(Self {
            alias: name.to_owned(),
            client: client(trust, authorities, resolver)?,
            scheme: url.scheme().cloned().unwrap_or(Scheme::HTTP),
            authority: authority.clone(),
            credential,
            token: HeaderValue::from_str(&alias.session_token)
                .ok()
                .filter(|token| !token.is_empty()),
            by_host: match alias.path.as_str() {
                "on" => false,
                "off" | "dns" => true,
                _ => authority.host().ends_with(AWS),
            },
            signers: Mutex::default(),
            regions: Mutex::default(),
            transit,
            debug,
        })
    }

    /// The secret with which some documents are encrypted.
    pub(crate) fn secret(&self) -> Result<&SecretKey, Error> {
        let secret = self.credential.as_ref().map(|(_, secret)| secret);
        secret.ok_or_else(|| {
            let name = &self.alias;
            Error::Usage(format!("the alias `{name}` has no keys, and nobody administrates a server as anybody: `alias set {name} URL KEY SECRET`"))
        })
    }

    /// Whether nobody on the way can change what is sent.
    pub(crate) fn is_secure(&self) -> bool {
        self.scheme == Scheme::HTTPS
    }

    /// Without a slash at the end.
    pub(crate) fn url(&self) -> String {
        format!("{}://{}", self.scheme, self.authority)
    }

    /// The URL of something, by which anybody finds it who may.
    pub(crate) fn url_of(&self, bucket: &str, key: &str) -> String {
        let ask = Ask::new(Method::GET, bucket, key);
        let (authority, path) = self.address(&ask, &self.region(bucket));
        format!("{}://{authority}{path}", self.scheme)
    }

    /// The region of a bucket that is to be made. Of AWS, the host of that region is asked from now on.
    pub(crate) fn locate(&self, bucket: &str, wished: Option<&str>) -> String {
        let named = self.named_region();
        let region = wished.or(named).unwrap_or(REGION).to_owned();
        if named.is_some() {
            self.regions
                .lock()
                .insert(bucket.to_owned(), region.clone());
        }
        region
    }

    /// The region of a bucket, which must be there.
    pub(crate) async fn find_region(&self, bucket: &str) -> Result<String, Error> {
        let said = match self.ask(&Ask::new(Method::HEAD, bucket, "")).await {
            Err(error) if error.code() == "Forbidden" => String::new(),
            head => head?.header("x-amz-bucket-region").to_owned(),
        };
        Ok(if said.is_empty() {
            self.region(bucket)
        } else {
            said
        })
    }

    /// A link for whoever has it, for this long. `query` has more parameters, encoded.
    pub(crate) async fn link(&self, ask: &Ask, lifetime: Duration) -> Result<String, Error> {
        // A signature for another region would be found out only by whoever follows the link.
        let region = self.find_region(&ask.bucket).await?;
        let (authority, path) = self.address(ask, &region);
        let ask = match self.token.as_ref().and_then(|token| token.to_str().ok()) {
            Some(token) => ask.clone().query("X-Amz-Security-Token", token),
            None => ask.clone(),
        };
        let query = self.sign_with(&region, |signer| {
            let parts = (path.as_str(), ask.query.as_str());
            signer.presign(&ask.method, parts, &authority, lifetime.as_secs(), now())
        });
        let query = query.unwrap_or_default();
        Ok(format!("{}://{authority}{path}?{query}", self.scheme))
    }

    /// Asks until there is an answer, or no hope. Only a success is one.
    pub(crate) async fn ask(&self, ask: &Ask) -> Result<Reply, Error> {
        let (mut tries, mut pause) = (1, FIRST_PAUSE);
        let mut moved = false;
        loop {
            let region = self.region(&ask.bucket);
            let failure = match self.exchange(ask, &region).await {
                Ok(reply) => match reply.refusal(&ask.method, &self.name(ask)) {
                    None => return Ok(reply),
                    Some(refusal) => refusal,
                },
                Err(error) => {
                    // Where nobody listens, nobody will in a moment; and what is done twice must not be POST.
                    let again = ask.method != Method::POST && !error.1;
                    if !again || tries == TRIES_MAX {
                        return Err(error.0);
                    }
                    (tries, pause) = (tries + 1, self.rest(pause).await);
                    continue;
                }
            };
            if !moved && let Some(other) = self.other_region(&failure, &region).await {
                moved = true;
                self.regions.lock().insert(ask.bucket.clone(), other);
                continue;
            }
            let failure = Error::Refused(Box::new(failure));
            if !failure.may_pass() || tries == TRIES_MAX {
                return Err(failure);
            }
            (tries, pause) = (tries + 1, self.rest(pause).await);
        }
    }

    /// Asks once, for whoever wants to know how it is now.
    pub(crate) async fn ask_once(&self, ask: &Ask) -> Result<Reply, Error> {
        let reply = self
            .exchange(ask, &self.region(""))
            .await
            .map_err(|(error, _)| error)?;
        match reply.refusal(&ask.method, &self.name(ask)) {
            None => Ok(reply),
            Some(refusal) => Err(Error::Refused(Box::new(refusal))),
        }
    }

    /// Asks for what goes on and on.
    pub(crate) async fn follow(&self, ask: &Ask) -> Result<Lines, Error> {
        let mut moved = false;
        loop {
            let region = self.region(&ask.bucket);
            let unreachable = |error: &dyn std::error::Error| Error::Unreachable {
                url: self.url(),
                why: root_cause(error),
            };
            let answer = self.client.request(self.request(ask, &region)?).await;
            let answer = answer.map_err(|error| unreachable(&error))?;
            if answer.status().is_success() {
                return Ok(Lines::new(self.url(), answer.into_body()));
            }
            let reply = read(answer, ask, self.transit.down.as_ref()).await;
            let reply = reply.map_err(|error| unreachable(&error))?;
            let refusal = reply.refusal(&ask.method, &self.name(ask));
            let refusal = refusal.unwrap_or_default();
            match self.other_region(&refusal, &region).await {
                Some(other) if !moved => {
                    moved = true;
                    self.regions.lock().insert(ask.bucket.clone(), other);
                }
                _ => return Err(Error::Refused(Box::new(refusal))),
            }
        }
    }

    /// Waits, and says how long the next time.
    async fn rest(&self, pause: Duration) -> Duration {
        sleep(pause).await;
        pause * 2
    }

    /// For which region a request must be signed that was refused, if that is why.
    async fn other_region(&self, refusal: &Refusal, region: &str) -> Option<String> {
        let other = match (&refusal.region, refusal.code.as_str()) {
            (Some(other), _) => other.clone(),
            // Neither the admin API says which, nor an answer to HEAD.
            (None, "AuthorizationHeaderMalformed" | "BadRequest") => {
                let reply = self
                    .exchange(&Ask::service(Method::GET, ""), region)
                    .await
                    .ok()?;
                reply.refusal(&Method::GET, "")?.region?
            }
            _ => return None,
        };
        (other != region).then_some(other)
    }

    /// One request. On failure also whether there is no connection to be had.
    async fn exchange(&self, ask: &Ask, region: &str) -> Result<Reply, (Error, bool)> {
        let request = self.request(ask, region).map_err(|error| (error, true))?;
        let unreachable = |why: String| Error::Unreachable {
            url: self.url(),
            why,
        };
        let before = ask.meter.as_ref().map(indicatif::ProgressBar::position);
        let answer = self.client.request(request).await;
        let answer = answer.map_err(|error| (unreachable(root_cause(&error)), error.is_connect()));
        let read = match answer {
            Ok(answer) => read(answer, ask, self.transit.down.as_ref())
                .await
                .map_err(|error| (unreachable(root_cause(&error)), false)),
            Err(error) => Err(error),
        };
        if self.debug {
            let said = read.as_ref().map_or_else(
                |(error, _)| error.to_string(),
                |reply| reply.status.to_string(),
            );
            let path = ask.path(true);
            // Nobody is left to tell if this fails.
            let _ = writeln!(stderr(), "{} {path}?{}: {said}", ask.method, ask.query);
        }
        let failed = read
            .as_ref()
            .map_or(true, |reply| !reply.status.is_success());
        if let (true, Some(meter), Some(before)) = (failed, &ask.meter, before) {
            // It will be sent again. Others may have counted meanwhile; the bar is for people.
            meter.dec(
                meter
                    .position()
                    .saturating_sub(before)
                    .min(ask.body.len() as u64),
            );
        }
        read
    }

    fn request(&self, ask: &Ask, region: &str) -> Result<Request<Sending>, Error> {
        let (authority, path) = self.address(ask, region);
        let mut headers = self.transit.headers.clone();
        headers.extend(ask.headers.clone());
        let host = HeaderValue::from_str(&authority);
        headers.insert(HOST, host.map_err(|_| Error::Unclear(authority.clone()))?);
        if let Some(token) = &self.token {
            headers.insert("x-amz-security-token", token.clone());
        }
        let payload = ask
            .payload
            .unwrap_or_else(|| PayloadHash::Sha256(Sha256::digest(&ask.body).into()));
        self.sign_with(region, |signer| {
            let parts = (path.as_str(), ask.query.as_str());
            signer.sign(&ask.method, parts, &mut headers, payload, now());
        });
        headers.insert(
            USER_AGENT,
            HeaderValue::from_static(concat!("sarsen/", env!("CARGO_PKG_VERSION"))),
        );
        if ask.body.is_empty() && matches!(ask.method, Method::PUT | Method::POST) {
            // hyper would leave it out, and AWS answer 411.
            headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        let mut target = format!("{}://{authority}{path}", self.scheme);
        if !ask.query.is_empty() {
            target.push('?');
            target.push_str(&ask.query);
        }
        let mut request = Request::new(Sending::new(ask, self.transit.up.clone()));
        *request.method_mut() = ask.method.clone();
        *request.uri_mut() = target
            .parse()
            .map_err(|_| Error::Usage(format!("`{}` cannot be a URL", self.name(ask))))?;
        *request.headers_mut() = headers;
        debug_assert!(self.credential.is_none() || request.headers().contains_key(AUTHORIZATION));
        Ok(request)
    }

    /// Does something with the signer of a region; `None` for an alias without keys.
    pub(crate) fn sign_with<T>(
        &self,
        region: &str,
        sign: impl FnOnce(&mut Signer) -> T,
    ) -> Option<T> {
        let (key, secret) = self.credential.as_ref()?;
        let mut signers = self.signers.lock();
        let signer = signers.entry(region.to_owned());
        Some(sign(signer.or_insert_with(|| {
            Signer::new(key.clone(), secret.clone(), region)
        })))
    }

    /// Host and path.
    fn address(&self, ask: &Ask, region: &str) -> (String, String) {
        let mut authority = self.authority.to_string();
        if authority == "s3.amazonaws.com" && region != REGION {
            authority = format!("s3.{region}.{AWS}");
        } else if let Some(named) = self.named_region() {
            authority = authority.replacen(named, region, 1);
        }
        // No certificate fits the host of a bucket with dots.
        let by_host = self.by_host && !ask.bucket.is_empty() && !ask.bucket.contains('.');
        if by_host {
            authority = format!("{}.{authority}", ask.bucket);
        }
        (authority, ask.path(!by_host))
    }

    /// The region of a bucket, as far as it is known.
    fn region(&self, bucket: &str) -> String {
        let regions = self.regions.lock();
        let region = regions.get(bucket).or_else(|| regions.get(""));
        let region = region.map(String::as_str).or_else(|| self.named_region());
        region.unwrap_or(REGION).to_owned()
    }

    /// The region in the name of a host of AWS, which serves no buckets of others.
    fn named_region(&self) -> Option<&str> {
        let host = self.authority.host().trim_end_matches(".cn");
        let name = host.strip_suffix(AWS)?.strip_suffix('.')?;
        let name = name.strip_prefix("s3.")?.trim_start_matches("dualstack.");
        (!name.contains('.')).then_some(name)
    }

    /// What a request is about, for people.
    fn name(&self, ask: &Ask) -> String {
        let key = if ask.bucket.is_empty() { "" } else { &ask.key };
        let remote = Remote {
            alias: self.alias.clone(),
            bucket: ask.bucket.clone(),
            key: key.to_owned(),
        };
        remote.to_string()
    }
}

fn client(trust: Trust, authorities: &Path, resolver: Resolver) -> Result<Connections, Error> {
    let mut connector = HttpConnector::new_with_resolver(resolver);
    connector.enforce_http(false);
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(CONNECT_WITHIN));
    connector.set_keepalive(Some(SILENCE_MAX / 4));
    connector.set_tcp_user_timeout(Some(SILENCE_MAX));
    let connector = HttpsConnectorBuilder::new()
        .with_tls_config(tls::config(trust, authorities)?)
        .https_or_http()
        .enable_http1()
        .wrap_connector(connector);
    let mut builder = Client::builder(TokioExecutor::new());
    Ok(builder.pool_timer(TokioTimer::new()).build(connector))
}

async fn read(
    answer: Response<Incoming>,
    ask: &Ask,
    pace: Option<&Pace>,
) -> Result<Reply, hyper::Error> {
    let (head, mut incoming) = answer.into_parts();
    let expected = usize::try_from(incoming.size_hint().lower()).unwrap_or(0);
    let mut body = BytesMut::with_capacity(expected.min(BODY_ROOM_MAX));
    let meter = ask
        .meter
        .as_ref()
        .filter(|_| ask.method == Method::GET && head.status.is_success());
    while let Some(frame) = incoming.frame().await {
        let Ok(data) = frame?.into_data() else {
            continue;
        };
        if let Some(pace) = pace {
            pace.admit(data.len()).await;
        }
        if let Some(meter) = meter {
            meter.inc(data.len() as u64);
        }
        body.extend_from_slice(&data);
    }
    Ok(Reply {
        status: head.status,
        headers: head.headers,
        body: Bytes::from(body),
    })
}

/// What libraries say last is why.
pub(crate) fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

/// Now.
pub(crate) fn now() -> Timestamp {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    Timestamp::from_millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(url: &str, path: &str) -> Result<Server, Error> {
        let mut alias = Alias::new(url, "key", "secret");
        path.clone_into(&mut alias.path);
        Server::new(
            "a",
            &alias,
            Trust::Anybody,
            Path::new("/nowhere"),
            false,
            Transit::default(),
        )
    }

    #[test]
    fn what_is_no_url_is_refused_with_the_words_that_mend_it() {
        for url in ["", "host:9000", "ftp://h", "http://"] {
            let told = server(url, "auto").err().unwrap().to_string();
            assert!(told.contains("alias set a URL"), "{url}: {told}");
        }
    }

    #[test]
    fn a_bucket_of_aws_is_at_the_host_of_its_region() {
        let aws = server("https://s3.eu-west-1.amazonaws.com", "auto")
            .ok()
            .unwrap();
        assert_eq!(aws.region("b"), "eu-west-1");
        assert_eq!(aws.locate("b", None), "eu-west-1");
        aws.locate("c", Some("us-west-2"));
        assert_eq!(
            aws.url_of("c", "k"),
            "https://c.s3.us-west-2.amazonaws.com/k"
        );
    }

    #[test]
    fn an_empty_put_says_its_length() {
        let server = server("http://h:1", "auto").ok().unwrap();
        let request = server.request(&Ask::new(Method::PUT, "b", "k"), REGION);
        assert_eq!(request.unwrap().headers()[CONTENT_LENGTH], "0");
    }

    #[test]
    fn buckets_are_in_the_path_or_the_host() {
        let table = [
            ("http://h:1", "auto", "b", "http://h:1/b/k"),
            ("http://h:1", "off", "b", "http://b.h:1/k"),
            (
                "https://s3.amazonaws.com",
                "auto",
                "b",
                "https://b.s3.amazonaws.com/k",
            ),
            (
                "https://s3.amazonaws.com",
                "auto",
                "b.c",
                "https://s3.amazonaws.com/b.c/k",
            ),
            (
                "https://s3.amazonaws.com",
                "on",
                "b",
                "https://s3.amazonaws.com/b/k",
            ),
        ];
        for (url, path, bucket, expected) in table {
            assert_eq!(
                server(url, path).ok().unwrap().url_of(bucket, "k"),
                expected
            );
        }
        let aws = server("https://s3.amazonaws.com", "auto").ok().unwrap();
        let (authority, _) = aws.address(&Ask::new(Method::GET, "b", ""), "eu-west-1");
        assert_eq!(authority, "b.s3.eu-west-1.amazonaws.com");
    }
}
