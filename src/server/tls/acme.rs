//! A certificate from an ACME server such as Let's Encrypt (RFC 8555): when it is ordered, and where it is kept.

mod challenges;
mod order;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::Notify;
use tokio::time::timeout;

use crate::config::AcmeConfig;
use crate::tls::files::{CertPair, FileMode, write_atomic};
use challenges::Challenges;
use order::{Error, order};

/// How long one order may take, with all its requests.
const ORDER_TIMEOUT: Duration = Duration::from_secs(300);
/// The pause after a first failure. It doubles, which stays within the five failures an hour that Let's Encrypt allows.
const INITIAL_BACKOFF: Duration = Duration::from_secs(120);
/// The longest pause, after failures or without: the clock may be set, or the file removed.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

/// Keeps a file filled with a valid certificate.
#[derive(Debug)]
pub(super) struct Renewer {
    config: AcmeConfig,
    /// One for each ACME server: neither the account nor the certificate of a staging server is good for another.
    directory: PathBuf,
    pub(super) challenges: Challenges,
    /// Ends a pause.
    pub(super) wake: Notify,
}

impl Renewer {
    pub(super) fn new(config: &AcmeConfig) -> Self {
        let server = config.url.trim_start_matches("https://");
        let server = server.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        Self {
            config: config.clone(),
            directory: config.certs_dir.join("acme").join(server),
            challenges: Challenges::default(),
            wake: Notify::new(),
        }
    }

    pub(super) fn pair(&self) -> CertPair {
        CertPair::in_file(self.directory.join("certificate.pem"))
    }

    /// Orders whenever it is time, for ever, and tells of each new certificate.
    pub(super) async fn run(self: Arc<Self>, renewed: Arc<Notify>) {
        let mut retry = INITIAL_BACKOFF;
        loop {
            let pause = match self.renew_if_due(&renewed).await {
                Ok(due_in) => {
                    retry = INITIAL_BACKOFF;
                    due_in.min(SLEEP_MAX)
                }
                Err(error) => {
                    let pause = retry;
                    retry = SLEEP_MAX.min(retry * 2);
                    tracing::error!(%error, retry_s = pause.as_secs(), "no certificate from the ACME server");
                    pause
                }
            };
            // Woken or not, it is time to look again.
            let _ = timeout(pause, self.wake.notified()).await;
        }
    }

    /// Answers with the time until the next order.
    async fn renew_if_due(&self, renewed: &Notify) -> Result<Duration, Error> {
        if let Some(due_in) = self.due_in() {
            return Ok(due_in);
        }
        let account = self.directory.join("account.json");
        let ordering = order(&self.config, &account, &self.challenges);
        let pem = timeout(ORDER_TIMEOUT, ordering).await;
        self.challenges.clear();
        // The one that is there may be good for weeks, and no start gets past a bad one.
        let (pem, candidate) = (pem??, CertPair::in_file(self.directory.join("offered.pem")));
        write_atomic(&candidate.certificate, &pem, FileMode::Private)?;
        let read = candidate.read(None);
        let _ = std::fs::remove_file(&candidate.certificate);
        read?;
        write_atomic(&self.pair().certificate, pem, FileMode::Private)?;
        renewed.notify_one();
        tracing::info!(domains = ?self.config.domains, "the ACME server issued a certificate");
        self.due_in().ok_or(Error::AlreadyDue)
    }

    /// The time until a third of the certificate's life is left. None if that is past, or if there is no certificate for all domains.
    fn due_in(&self) -> Option<Duration> {
        let (_, details) = self.pair().read(None).ok()?;
        let mut domains = self.config.domains.iter();
        if !domains.all(|domain| details.names().contains(domain)) {
            return None;
        }
        let validity = details.not_after.duration_since(details.not_before).ok()?;
        let due = details.not_after - validity / 3;
        due.duration_since(SystemTime::now()).ok()
    }
}
