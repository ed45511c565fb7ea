//! Logs handshake failures that are caused by misconfiguration, which retries cannot fix.

use std::fmt::Arguments;
use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::Error::{AlertReceived, InvalidCertificate};
use rustls::{AlertDescription, CertificateError};
use tokio::time::Instant;

use crate::join::JoinError;

/// Minimum interval between warnings. Nodes retry every second.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A rate-limited logger for mismatched certificates and credentials.
#[derive(Default)]
pub struct MismatchLogger {
    last_logged: Mutex<Option<Instant>>,
}

impl MismatchLogger {
    /// Logs a failed incoming or outgoing TLS handshake, if it indicates a misconfiguration.
    pub fn log_tls_failure(&self, address: &str, error: &io::Error) {
        if let Some(reason) = describe_mismatch(error) {
            self.warn_throttled(format_args!("the node at {address} {reason}"));
        }
    }

    /// Logs a failed exchange of the join protocol. Only a wrong credential is a warning, because
    /// any unauthenticated client can cause the other errors at will.
    pub fn log_join_failure(&self, address: &str, credential_name: &str, error: &JoinError) {
        match error {
            JoinError::WrongKey => self.warn_throttled(format_args!(
                "rejected caller at {address}: wrong {credential_name}"
            )),
            _ => tracing::debug!(address, %error, "failed to serve join protocol request"),
        }
    }

    fn warn_throttled(&self, message: Arguments<'_>) {
        let mut last_logged = self.last_logged.lock();
        if last_logged.is_none_or(|last_logged| last_logged.elapsed() >= LOG_INTERVAL) {
            *last_logged = Some(Instant::now());
            tracing::warn!("{message}");
        }
    }
}

/// Whether a handshake failed because one side does not trust the CA of the other.
pub(crate) fn is_other_ca(error: &io::Error) -> bool {
    matches!(
        error
            .get_ref()
            .and_then(|error| error.downcast_ref::<rustls::Error>()),
        Some(
            InvalidCertificate(CertificateError::BadSignature)
                | AlertReceived(AlertDescription::DecryptError)
        )
    )
}

/// Returns a description that continues "the node at ADDRESS".
///
/// The CAs of all clusters have the same name, so another cluster shows up as a bad signature. An
/// unknown issuer is ignored, because a starting node presents its public S3 certificate.
fn describe_mismatch(error: &io::Error) -> Option<&'static str> {
    match error.get_ref()?.downcast_ref::<rustls::Error>()? {
        InvalidCertificate(CertificateError::BadSignature) => Some(
            "has a certificate of another cluster: its drives or cluster secret do not match \
             this node's, or one of the nodes missed a rotation of the node CA",
        ),
        AlertReceived(AlertDescription::DecryptError) => Some(
            "rejected this node's certificate as a certificate of another cluster: its drives or \
             cluster secret do not match this node's, or one of the nodes missed a rotation of \
             the node CA",
        ),
        InvalidCertificate(CertificateError::NotValidForNameContext { .. }) => {
            Some("has a different node ID than configured; start all nodes with the same node list")
        }
        _ => None,
    }
}
