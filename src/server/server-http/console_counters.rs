//! Counters of the web console. All label values are constants.

use http::StatusCode;
use metrics_page::{Page, Scope};
use prometheus::{IntCounter, IntCounterVec, Opts};

const SIGN_IN_METHODS: [&str; 3] = ["password", "ldap", "oidc"];

/// How a sign-in or the check of a share link ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthResult {
    /// The credential was accepted.
    Success,
    /// The credential or the request was invalid.
    Rejected,
    /// The attempt was refused because of a rate limit.
    Throttled,
    /// The server or the identity provider failed.
    Error,
}

impl AuthResult {
    const NAMES: [&str; 4] = ["success", "rejected", "throttled", "error"];
}

/// How a ZIP download ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ZipResult {
    /// The whole archive was produced.
    Completed,
    /// The request was refused, or an error aborted the archive.
    Failed,
    /// The client disconnected.
    Canceled,
}

impl ZipResult {
    const NAMES: [&str; 3] = ["completed", "failed", "canceled"];
}

/// The web console's activity since the process started.
#[derive(Debug)]
pub struct ConsoleCounters {
    sign_ins: IntCounterVec,
    requests: IntCounterVec,
    link_uses: IntCounterVec,
    zip_downloads: IntCounterVec,
    /// Bytes of ZIP archives.
    pub zip_bytes: IntCounter,
}

impl ConsoleCounters {
    pub(crate) fn new() -> prometheus::Result<Self> {
        let by = |labels: &[&str], name: &str, help: &str| {
            IntCounterVec::new(Opts::new(name, help), labels)
        };
        let counters = Self {
            sign_ins: by(
                &["method", "result"],
                "sarsen_console_sign_ins_total",
                "Attempts to sign in to the console.",
            )?,
            requests: by(
                &["route", "status"],
                "sarsen_console_requests_total",
                "Requests on the console port.",
            )?,
            link_uses: by(
                &["result"],
                "sarsen_console_share_link_uses_total",
                "Requests that presented a share link.",
            )?,
            zip_downloads: by(
                &["result"],
                "sarsen_console_zip_downloads_total",
                "ZIP downloads that have ended.",
            )?,
            zip_bytes: IntCounter::new(
                "sarsen_console_zip_sent_bytes_total",
                "Bytes of ZIP archives sent.",
            )?,
        };
        // Prometheus misses the first increase of a series that does not start at zero.
        for result in AuthResult::NAMES {
            counters.link_uses.with_label_values(&[result]);
            for method in SIGN_IN_METHODS {
                counters.sign_ins.with_label_values(&[method, result]);
            }
        }
        for result in ZipResult::NAMES {
            counters.zip_downloads.with_label_values(&[result]);
        }
        Ok(counters)
    }

    pub(crate) fn write_metrics(&self, page: &mut Page) {
        if page.covers(&[Scope::Node]) {
            page.collect(&self.sign_ins);
            page.collect(&self.requests);
            page.collect(&self.link_uses);
            page.collect(&self.zip_downloads);
            page.collect(&self.zip_bytes);
        }
    }

    /// Records a sign-in with the method `password`, `ldap` or `oidc`.
    pub fn record_sign_in(&self, method: &'static str, result: AuthResult) {
        let labels = [method, AuthResult::NAMES[result as usize]];
        self.sign_ins.with_label_values(&labels).inc();
    }

    /// Records the status of a request to a group of routes.
    pub fn record_request(&self, route: &'static str, status: StatusCode) {
        let class = match status.as_u16() {
            ..300 => "2xx",
            300..400 => "3xx",
            400..500 => "4xx",
            500.. => "5xx",
        };
        self.requests.with_label_values(&[route, class]).inc();
    }

    /// Records the check of a share link's token.
    pub fn record_link_use(&self, result: AuthResult) {
        let labels = [AuthResult::NAMES[result as usize]];
        self.link_uses.with_label_values(&labels).inc();
    }

    /// Records the end of a ZIP download.
    pub fn record_zip_download(&self, result: ZipResult) {
        let labels = [ZipResult::NAMES[result as usize]];
        self.zip_downloads.with_label_values(&labels).inc();
    }
}
