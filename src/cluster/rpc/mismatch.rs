//! Logs handshake failures that are caused by misconfiguration, which retries cannot fix.

use std::io;

use parking_lot::Mutex;
use rustls::Error::{AlertReceived, InvalidCertificate};
use rustls::{AlertDescription, CertificateError};
use support::LogLimiter;
use tokio::time::Instant;

use crate::join::JoinError;

/// A rate-limited logger for mismatched certificates and credentials.
#[derive(Default)]
pub struct MismatchLogger {
    limiter: Mutex<LogLimiter>,
}

impl MismatchLogger {
    /// Logs a failed incoming or outgoing TLS handshake, if it indicates a misconfiguration.
    pub fn log_tls_failure(&self, address: &str, error: &io::Error) {
        if let Some(reason) = describe_mismatch(error)
            && self.is_due()
        {
            tracing::warn!(peer = address, "peer {reason}");
        }
    }

    /// Logs a failed exchange of the join protocol. Only a wrong credential is a warning, because
    /// any unauthenticated client can cause the other errors at will.
    pub fn log_join_failure(&self, address: &str, credential_name: &str, error: &JoinError) {
        match error {
            JoinError::WrongKey if self.is_due() => {
                tracing::warn!(from = address, "rejected caller: wrong {credential_name}");
            }
            _ => tracing::debug!(address, %error, "failed to serve join protocol request"),
        }
    }

    /// Returns whether a warning may be logged now, and if so restarts the interval.
    fn is_due(&self) -> bool {
        self.limiter.lock().admit(Instant::now()).is_some()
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

/// Returns a description that continues a sentence whose subject is the peer.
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
