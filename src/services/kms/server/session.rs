//! Login credentials, and the caching of access tokens.

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use auth::SecretKey;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use types::Timestamp;
use zeroize::Zeroizing;

use crate::Error;

/// Upper bound of a token's assumed lifetime.
pub(super) const TOKEN_TTL_MAX: Duration = Duration::from_secs(24 * 3600);
/// How long a denied login is cached, so that requests do not cause a flood of logins.
const DENIED_LOGIN_TTL: Duration = Duration::from_secs(1);

/// A secret to log in with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Credential {
    /// The secret itself.
    Text(SecretKey),
    /// The first line of a file. It is read at every login: agents and orchestrators replace such
    /// files.
    File(PathBuf),
}

impl Credential {
    pub(super) async fn read(&self) -> Result<SecretKey, Error> {
        let path = match self {
            Self::Text(text) => return Ok(text.clone()),
            Self::File(path) => path,
        };
        let owned = path.clone();
        let read = spawn_blocking(|| support::read_text_file(owned).map(Zeroizing::new));
        match read.await.unwrap_or_else(|error| Err(error.into())) {
            Ok(text) => Ok(SecretKey::new(
                text.lines().next().unwrap_or_default().trim(),
            )),
            Err(error) => Err(Error::Denied(format!(
                "cannot read {}: {error}",
                path.display()
            ))),
        }
    }
}

/// The result of the last login. The lock is held during a login, so concurrent callers share it.
pub(super) struct TokenCache<T>(Mutex<Option<Login<T>>>);

struct Login<T> {
    outcome: Result<T, Error>,
    expires: Instant,
}

impl<T: Clone + PartialEq> TokenCache<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Returns the cached token. Runs `login` if there is none, or half of its lifetime has passed.
    pub(super) async fn token(
        &self,
        login: impl Future<Output = Result<(T, Duration), Error>>,
    ) -> Result<T, Error> {
        let mut last = self.0.lock().await;
        if let Some(last) = last.as_ref().filter(|last| Instant::now() < last.expires) {
            return last.outcome.clone();
        }
        let (outcome, ttl) = match login.await {
            Ok((token, ttl)) => (Ok(token), ttl.min(TOKEN_TTL_MAX) / 2),
            Err(error @ Error::Denied(_)) => (Err(error), DENIED_LOGIN_TTL),
            Err(error) => return Err(error),
        };
        let expires = Instant::now() + ttl;
        last.insert(Login { outcome, expires }).outcome.clone()
    }

    /// Drops a token that the server has rejected, unless it was replaced in the meantime.
    pub(super) async fn invalidate(&self, token: &T) {
        let mut last = self.0.lock().await;
        last.take_if(|last| last.outcome.as_ref() == Ok(token));
    }
}

/// Returns the current time, for signatures.
pub(super) fn now() -> Timestamp {
    SystemTime::now().into()
}
