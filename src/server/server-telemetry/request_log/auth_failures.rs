//! Counts, logs and throttles authentication failures for every protocol on the port (decision
//! 0042).
//!
//! The delay comes before a credential is verified, and applies to right and wrong ones alike. An
//! attacker who does not wait therefore learns nothing, and a valid user is never rejected.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use admission::Connection;
use auth::{RequestView, SignatureClaim};
use http::{Method, Request};
use iam::{ExternalLogin, RequestInfo};
use metrics_page::{Page, Scope, labels};
use parking_lot::Mutex;
use rpc::JoinError;
use s3_types::ErrorCode;
use server_http::listen::VerifiedClient;
use sts::StsHandler;
use support::LogLimiter;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::server::TlsStream;

use super::throttle::Throttle;

/// Maximum log lines per second, so that an attacker cannot fill the disk. All failures are still
/// counted.
const LOG_LINES_PER_SECOND: u32 = 100;
/// Logged names are truncated to this many characters.
const NAME_LEN_MAX: usize = 128;
/// What a failure adds to the debt of its address.
const FAILURE_COST: Duration = Duration::from_millis(100);
/// The cost of a failure at LDAP or the identity plugin. It is higher because user-chosen passwords
/// are easier to guess.
const EXTERNAL_FAILURE_COST: Duration = Duration::from_secs(1);
/// The reason recorded if a client disconnects while LDAP or the identity plugin checks its
/// credential.
const DISCONNECTED_REASON: &str = "ClientDisconnected";

/// This node's authentication failures since startup.
#[derive(Default)]
pub struct AuthFailures {
    counts: Mutex<Counts>,
    throttle: Throttle,
}

struct Counts {
    by_reason: BTreeMap<&'static str, u64>,
    delayed: u64,
    log_limiter: LogLimiter,
}

impl Default for Counts {
    fn default() -> Self {
        Self {
            by_reason: BTreeMap::new(),
            delayed: 0,
            log_limiter: LogLimiter::new(LOG_LINES_PER_SECOND, Duration::from_secs(1)),
        }
    }
}

/// A request whose credentials, if it has any, may be verified now.
pub(super) struct Attempt<'a> {
    failures: &'a AuthFailures,
    from: IpAddr,
    connection: Option<VerifiedClient>,
    external: Option<ExternalLogin>,
}

impl AuthFailures {
    /// Waits for the delay that applies to a request.
    pub(super) async fn begin<B>(&self, request: &mut Request<B>, from: IpAddr) -> Attempt<'_> {
        let connection: Option<VerifiedClient> = request.extensions_mut().remove();
        let is_verified = connection
            .as_ref()
            .is_some_and(|verified| *verified.0.lock() == Some(from));
        if !is_verified {
            let delay = self.throttle.delay(from);
            if !delay.is_zero() && may_have_credentials(request) {
                let admission = request.extensions().get::<Arc<Connection>>().cloned();
                self.wait(delay, admission).await;
            }
        }
        let external = StsHandler::handles(request).then(ExternalLogin::default);
        if let Some(external) = &external {
            request.extensions_mut().insert(external.clone());
        }
        Attempt {
            failures: self,
            from,
            connection,
            external,
        }
    }

    /// Waits for the delay that applies to a join or operator handshake, up to `delay_max`.
    pub async fn delay_handshake(&self, from: IpAddr, delay_max: Duration) {
        let delay = self.throttle.delay(from).min(delay_max);
        if !delay.is_zero() {
            self.wait(delay, None).await;
        }
    }

    /// Records a failed join or operator handshake, if the caller tried a credential.
    pub fn record_handshake(&self, from: IpAddr, reason: &'static str, error: &JoinError) {
        if matches!(error, JoinError::WrongKey) {
            self.record(from, reason, "", FAILURE_COST);
        }
    }

    /// Waits for `delay`. Ends early if the connection would be evicted, because a flood could
    /// otherwise lock out valid users at the same address.
    async fn wait(&self, delay: Duration, admission: Option<Arc<Connection>>) {
        self.counts.lock().delayed += 1;
        match admission {
            Some(admission) => drop(timeout(delay, admission.eviction_warning()).await),
            None => sleep(delay).await,
        }
    }

    fn record(&self, from: IpAddr, reason: &'static str, name: &str, cost: Duration) {
        self.throttle.charge(from, cost);
        if self.counts.lock().add(reason) {
            // The attacker-controlled name is logged last, where it cannot be mistaken for the
            // address.
            let name: String = name.chars().take(NAME_LEN_MAX).collect();
            let from = from.to_canonical();
            match reason {
                // The credential may have been right, so fail2ban must not match this line.
                DISCONNECTED_REASON => {
                    tracing::info!(%from, name, "client disconnected during authentication")
                }
                _ => tracing::warn!(%from, reason, name, "authentication failed"),
            }
        }
    }

    /// Returns the number of failures by error code.
    fn by_reason(&self) -> Vec<(&'static str, u64)> {
        self.counts.lock().by_reason.clone().into_iter().collect()
    }

    /// Writes the numbers of failures and of delayed attempts.
    pub fn write_metrics(&self, page: &mut Page) {
        if !page.covers(&[Scope::Cluster, Scope::Node]) {
            return;
        }
        let delayed = self.counts.lock().delayed;
        let help = "Authentication attempts delayed after failures from the same address.";
        page.counter("sarsen_auth_delayed_total", help, delayed);
        let failures = self.by_reason();
        let all: u64 = failures.iter().map(|(_, count)| count).sum();
        let help = "Authentication failures.";
        page.counter("minio_s3_requests_rejected_auth_total", help, all);
        let mut reasons = page.rows(failures, |(reason, _)| labels(&[("reason", reason)]));
        let help = "Authentication failures by reason.";
        reasons.counter("sarsen_auth_failures_total", help, |(_, count)| *count);
    }
}

impl Attempt<'_> {
    /// Records the outcome that the handler reports.
    pub(super) fn finish(mut self, outcome: Option<&RequestInfo>) {
        let is_external = self
            .external
            .take()
            .and_then(|external| external.name())
            .is_some();
        let Some(outcome) = outcome else { return };
        if let (Some(name), Some(reason)) = (&outcome.failed_login, outcome.error_code) {
            let cost = match reason {
                // The token was genuine, so this was no guess.
                _ if reason == ErrorCode::ExpiredToken.as_str() => Duration::ZERO,
                _ if is_external => EXTERNAL_FAILURE_COST,
                _ => FAILURE_COST,
            };
            self.failures.record(self.from, reason, name, cost);
            self.set_verified(None);
        } else if let Some(requester) = &outcome.ctx
            && requester.identity().access_key().is_some()
        {
            self.set_verified(Some(self.from));
        }
    }

    fn set_verified(&self, client: Option<IpAddr>) {
        if let Some(connection) = &self.connection {
            *connection.0.lock() = client;
        }
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        // A rejection takes longer than a success, so a guesser need not wait for it.
        if let Some(name) = self.external.take().and_then(|external| external.name()) {
            self.failures
                .record(self.from, DISCONNECTED_REASON, &name, EXTERNAL_FAILURE_COST);
        }
    }
}

/// Returns the address of a handshake's caller, or 0.0.0.0 if the connection is already closed.
pub fn peer_address(stream: &TlsStream<rpc::Socket>) -> IpAddr {
    let address = stream.get_ref().0.get_ref().peer_addr();
    address.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip())
}

/// Returns false only for requests that are certainly anonymous, such as health probes.
fn may_have_credentials<B>(request: &Request<B>) -> bool {
    let view = RequestView {
        method: request.method(),
        path: request.uri().path(),
        query: request.uri().query().unwrap_or_default(),
        headers: request.headers(),
    };
    // POST forms and STS requests have their credentials in the body.
    request.method() == Method::POST
        || !matches!(SignatureClaim::parse(&view), Ok(SignatureClaim::Anonymous))
}

impl Counts {
    /// Counts a failure, and returns whether it may be logged.
    fn add(&mut self, reason: &'static str) -> bool {
        *self.by_reason.entry(reason).or_default() += 1;
        self.log_limiter.admit(Instant::now()).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FROM: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

    fn request(method: &str, uri: &str) -> Request<()> {
        Request::builder().method(method).uri(uri).body(()).unwrap()
    }

    fn failure(code: ErrorCode) -> RequestInfo {
        RequestInfo {
            error_code: Some(code.as_str()),
            failed_login: Some("ann".to_owned()),
            ..RequestInfo::default()
        }
    }

    async fn is_delayed(failures: &AuthFailures, mut request: Request<()>) -> bool {
        (0..400).for_each(|_| failures.record_handshake(FROM, "test", &JoinError::WrongKey));
        let started = Instant::now();
        let attempt = failures.begin(&mut request, FROM).await;
        attempt.finish(Some(&failure(ErrorCode::SignatureDoesNotMatch)));
        !started.elapsed().is_zero()
    }

    #[tokio::test(start_paused = true)]
    async fn only_requests_that_may_have_credentials_are_delayed() {
        let failures = AuthFailures::default();
        for (method, uri, expected) in [
            ("GET", "/minio/health/live", false),
            ("GET", "/bucket/key?versionId=null", false),
            (
                "GET",
                "/bucket/key?X-Amz-Credential=a&X-Amz-Signature=b",
                true,
            ),
            (
                "GET",
                "/bucket/key?AWSAccessKeyId=a&Signature=b&Expires=1",
                true,
            ),
            ("POST", "/bucket", true),
        ] {
            let delayed = is_delayed(&failures, request(method, uri)).await;
            assert_eq!(delayed, expected, "{method} {uri}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_verified_connection_is_exempt_for_its_client_until_it_fails() {
        let failures = AuthFailures::default();
        let other = IpAddr::from([192, 0, 2, 2]);
        for (client, expected) in [(FROM, [false, true]), (other, [true, true])] {
            let connection = VerifiedClient(Arc::new(Mutex::new(Some(client))));
            for expected in expected {
                let mut request = request("POST", "/bucket");
                request.extensions_mut().insert(connection.clone());
                assert_eq!(is_delayed(&failures, request).await, expected, "{client}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn password_guesses_are_slowed_even_if_the_client_does_not_wait() {
        for waits in [true, false] {
            let failures = AuthFailures::default();
            let started = Instant::now();
            for _ in 0..100 {
                let mut request = request("POST", "/?Action=AssumeRoleWithLDAPIdentity");
                let attempt = failures.begin(&mut request, FROM).await;
                let external: &ExternalLogin = request.extensions().get().unwrap();
                external.begin("ann");
                if waits {
                    attempt.finish(Some(&failure(ErrorCode::AccessDenied)));
                }
            }
            assert_eq!(started.elapsed().as_secs(), 69);
            let reason = if waits {
                "AccessDenied"
            } else {
                DISCONNECTED_REASON
            };
            assert_eq!(failures.by_reason(), [(reason, 100)]);
        }
    }
}
