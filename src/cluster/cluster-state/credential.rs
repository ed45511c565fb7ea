//! Access keys with their secrets.

use std::fmt;

use auth::{AccessKey, SecretKey};
use serde::{Deserialize, Serialize};

/// MinIO's publicly known default user name and password.
pub const MINIO_DEFAULT_CREDENTIAL: &str = "minioadmin";
/// Passwords with fewer characters than this cause a warning.
const SECRET_KEY_LEN_SAFE: usize = 12;

/// An access key and its secret key.
///
/// The secret is not hashed, because SigV4 verification needs it. Log entries and snapshots are
/// encrypted as a whole.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// The access key.
    pub access_key: String,
    /// The secret key.
    pub secret_key: String,
}

impl Credential {
    /// Generates a random credential.
    ///
    /// # Errors
    ///
    /// Fails if the system random number generator fails.
    pub fn random() -> Result<Self, getrandom::Error> {
        let mut name = [0; 20];
        let mut secret = [0; 40];
        getrandom::fill(&mut name)?;
        getrandom::fill(&mut secret)?;
        Ok(Self {
            access_key: AccessKey::from_random(&name).to_string(),
            secret_key: SecretKey::from_random(&secret).reveal().to_owned(),
        })
    }
}

/// Returns a warning if a root password is the well-known default or too short.
pub fn weak_password_warning(secret: &str) -> Option<String> {
    let len = secret.chars().count();
    if secret == MINIO_DEFAULT_CREDENTIAL {
        return Some(format!(
            "THE ROOT PASSWORD IS THE WELL-KNOWN DEFAULT {MINIO_DEFAULT_CREDENTIAL:?}; use it \
             only for testing"
        ));
    }
    (len < SECRET_KEY_LEN_SAFE).then(|| {
        format!(
            "the root password has {len} characters and may be guessed; use at least \
             {SECRET_KEY_LEN_SAFE}"
        )
    })
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential")
            .field("access_key", &self.access_key)
            .finish_non_exhaustive()
    }
}
