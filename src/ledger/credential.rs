//! Access keys with their secrets.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The user and password that everybody knows.
pub const KNOWN_TO_ALL: &str = "minioadmin";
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
    /// One that nobody can guess, of letters and digits alone: a command line takes a word that
    /// begins with a hyphen for a flag.
    pub fn random() -> Result<Self, getrandom::Error> {
        Ok(Self {
            access_key: text::<20>(b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567")?,
            secret_key: text::<40>(b"abcdefghijklmnopqrstuvwxyz234567")?,
        })
    }
}

/// Why somebody else may know a root password, or find it.
pub fn weakness(secret: &str) -> Option<String> {
    let len = secret.chars().count();
    if secret == KNOWN_TO_ALL {
        return Some(format!(
            "THE ROOT PASSWORD IS {KNOWN_TO_ALL:?}, WHICH EVERYBODY KNOWS: fit for tests only"
        ));
    }
    (len < SECRET_KEY_LEN_SAFE).then(|| {
        format!("the root password has {len} characters, and whoever finds it has everything: take {SECRET_KEY_LEN_SAFE} or more")
    })
}

/// Random text over an alphabet whose size is a power of two, so that each letter is as likely.
fn text<const LEN: usize>(alphabet: &[u8]) -> Result<String, getrandom::Error> {
    let mut bytes = [0; LEN];
    getrandom::fill(&mut bytes)?;
    let letter = |byte: u8| {
        let letter = alphabet.get(usize::from(byte) % alphabet.len());
        char::from(letter.copied().unwrap_or(b'A'))
    };
    Ok(bytes.into_iter().map(letter).collect())
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential")
            .field("access_key", &self.access_key)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::Credential;

    #[test]
    fn a_secret_that_is_made_has_letters_and_digits_alone() {
        for _ in 0..100 {
            let secret = Credential::random().unwrap().secret_key;
            assert!(secret.bytes().all(|byte| byte.is_ascii_alphanumeric()));
        }
    }
}
