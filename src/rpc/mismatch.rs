//! Handshakes between nodes that fail because somebody was set up wrongly: no waiting mends those.

use std::fmt::Arguments;
use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::Error::{AlertReceived, InvalidCertificate};
use rustls::{AlertDescription, CertificateError};
use tokio::time::Instant;

use crate::join::JoinError;

/// Nodes try again every second; the log says it this often.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Tells the log of certificates or credentials that do not go together, now and then.
#[derive(Default)]
pub struct MismatchLogger {
    last_logged: Mutex<Option<Instant>>,
}

impl MismatchLogger {
    /// A handshake with the node at `address` failed, whichever side began it.
    pub fn log_tls_failure(&self, address: &str, error: &io::Error) {
        if let Some(reason) = describe_mismatch(error) {
            self.warn_throttled(format_args!("the node at {address} {reason}"));
        }
    }

    /// A caller who had to prove that he knows `what` was not answered. Anybody may connect and hang up, as often as he likes.
    pub fn log_join_failure(&self, address: &str, credential_name: &str, error: &JoinError) {
        match error {
            JoinError::WrongKey => self.warn_throttled(format_args!(
                "a caller at {address} was turned away: he has another {credential_name}"
            )),
            _ => tracing::debug!(address, %error, "a caller got no answer"),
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

/// What is wrong, in words that go behind the name of the other side. The authorities of all clusters have one name,
/// so their signatures tell them apart. An unknown issuer means nothing: a node that starts shows what clients see.
fn describe_mismatch(error: &io::Error) -> Option<&'static str> {
    match error.get_ref()?.downcast_ref::<rustls::Error>()? {
        InvalidCertificate(CertificateError::BadSignature) => Some(
            "has a certificate of another cluster: its drives or its cluster secret do not go with this node's, or one of the two missed a rotation of the node CA",
        ),
        AlertReceived(AlertDescription::DecryptError) => Some(
            "takes this node's for a certificate of another cluster: its drives or its cluster secret do not go with this node's, or one of the two missed a rotation of the node CA",
        ),
        InvalidCertificate(CertificateError::NotValidForNameContext { .. }) => Some(
            "is another node of this cluster than the arguments say: all must name the nodes alike",
        ),
        _ => None,
    }
}
