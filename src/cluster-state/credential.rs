//! Access keys with their secrets.

use std::fmt;

use auth::{AccessKey, SecretKey};
use serde::{Deserialize, Serialize};

/// The user and password that everybody knows.
pub const MINIO_DEFAULT_CREDENTIAL: &str = "minioadmin";
/// Below so many characters a password may be found by trying.
const SECRET_KEY_LEN_SAFE: usize = 12;

/// A credential. The secret is kept recoverable, since SigV4 needs it; entries and snapshots
/// are sealed as a whole.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// The access key.
    pub access_key: String,
    /// The secret key.
    pub secret_key: String,
}

impl Credential {
    /// One that nobody can guess.
    pub fn random() -> Result<Self, getrandom::Error> {
        let (mut name, mut secret) = ([0; 20], [0; 40]);
        getrandom::fill(&mut name)?;
        getrandom::fill(&mut secret)?;
        Ok(Self {
            access_key: AccessKey::from_random(&name).to_string(),
            secret_key: SecretKey::from_random(&secret).reveal().to_owned(),
        })
    }
}

/// Why somebody else may know a root password, or find it.
pub fn weak_password_warning(secret: &str) -> Option<String> {
    let len = secret.chars().count();
    if secret == MINIO_DEFAULT_CREDENTIAL {
        return Some(format!(
            "THE ROOT PASSWORD IS {MINIO_DEFAULT_CREDENTIAL:?}, WHICH EVERYBODY KNOWS: fit for tests only"
        ));
    }
    (len < SECRET_KEY_LEN_SAFE).then(|| {
        format!("the root password has {len} characters, and whoever finds it has everything: take {SECRET_KEY_LEN_SAFE} or more")
    })
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential")
            .field("access_key", &self.access_key)
            .finish_non_exhaustive()
    }
}
