//! Temporary credentials. What one may do, and until when, stands in its token, which the nodes of a deployment sign.
//!
//! A token is `day.claims.signature`. Each day has a key of its own, and the day's number names it.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use types::Timestamp;
use zeroize::Zeroizing;

use crate::error::Error;
use crate::key::SecretKey;
use crate::permit::Owner;

/// The longest token that is looked at.
const TOKEN_LEN_MAX: usize = 32 * 1024;
const DAY_SECS: u64 = 86_400;
/// After so many days a key is retired: the longest session is of a year.
const KEY_DAYS: u64 = 366;
/// How much of a code is a secret: as text, 40 characters.
const SECRET_LEN: usize = 30;

/// A temporary credential.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// In whose name requests are signed.
    pub access_key: String,
    /// Whose it is. Root's stays so, whatever root is called.
    pub owner: Owner,
    /// What tells it from sessions of its owner that were revoked, and of another one of that name.
    pub since: u64,
    /// When it ends, in milliseconds.
    pub ends_ms: u64,
    /// What it may do of that which its owner may. Without one: all of it.
    pub policy: Option<String>,
    /// What its owner called it, to end it together with others of that kind (`TokenRevokeType`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// What is known of its owner elsewhere, by the keys that policies ask with: `jwt:sub` and the like.
    #[serde(default)]
    pub claims: BTreeMap<String, Vec<String>>,
}

/// Signs sessions, and knows them again. All nodes of a deployment have the same one.
#[derive(Clone)]
pub struct Mint(Zeroizing<[u8; 32]>);

/// What a code of a day's key is good for.
#[derive(Clone, Copy)]
enum Purpose {
    Signature,
    Secret,
}

impl fmt::Debug for Mint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Mint(..)")
    }
}

impl Mint {
    /// One whose keys derive from this secret.
    pub fn new(secret: Zeroizing<[u8; 32]>) -> Self {
        Self(secret)
    }

    /// The token of a session that begins now, and the secret that signs its requests.
    pub fn issue(&self, session: &Session, now: Timestamp) -> (String, SecretKey) {
        let day = now.as_secs() / DAY_SECS;
        let claims = serde_json::to_vec(session).expect("texts and numbers are JSON");
        let signed = format!("{day}.{}", URL_SAFE_NO_PAD.encode(claims));
        let signature = self.code(day, Purpose::Signature, &signed).finalize();
        let signature = URL_SAFE_NO_PAD.encode(signature.into_bytes());
        let secret = self.secret(day, &signed);
        (format!("{signed}.{signature}"), secret)
    }

    /// The session of a token, and the secret that its requests must be signed with.
    pub fn open(&self, token: &str, now: Timestamp) -> Result<(Session, SecretKey), Error> {
        let (day, session, secret) = self.read(token).ok_or(Error::InvalidToken)?;
        let age = (now.as_secs() / DAY_SECS).saturating_sub(day);
        match session.ends_ms > now.as_millis() && age <= KEY_DAYS {
            true => Ok((session, secret)),
            false => Err(Error::ExpiredToken),
        }
    }

    fn read(&self, token: &str) -> Option<(u64, Session, SecretKey)> {
        if token.len() > TOKEN_LEN_MAX {
            return None;
        }
        let (signed, signature) = token.rsplit_once('.')?;
        let (day, claims) = signed.split_once('.')?;
        let day = day.parse().ok()?;
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        let code = self.code(day, Purpose::Signature, signed);
        code.verify_slice(&signature).ok()?;
        let claims = URL_SAFE_NO_PAD.decode(claims).ok()?;
        let session = serde_json::from_slice(&claims).ok()?;
        Some((day, session, self.secret(day, signed)))
    }

    fn secret(&self, day: u64, signed: &str) -> SecretKey {
        let code = self.code(day, Purpose::Secret, signed).finalize();
        let code = Zeroizing::new(<[u8; 32]>::from(code.into_bytes()));
        SecretKey::new(URL_SAFE_NO_PAD.encode(code.split_at(SECRET_LEN).0))
    }

    /// A code over a text by the key of a day.
    fn code(&self, day: u64, purpose: Purpose, signed: &str) -> Hmac<Sha256> {
        let mut key = keyed(&self.0[..]);
        key.update(&day.to_be_bytes());
        let key = Zeroizing::new(<[u8; 32]>::from(key.finalize().into_bytes()));
        let mut code = keyed(&key[..]);
        code.update(match purpose {
            Purpose::Signature => b"signature",
            Purpose::Secret => b"secret",
        });
        code.update(&[0]);
        code.update(signed.as_bytes());
        code
    }
}

fn keyed(key: &[u8]) -> Hmac<Sha256> {
    Hmac::new_from_slice(key).expect("HMAC takes keys of any length")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::*;

    const NOW: u64 = 1_800_000_000_000;

    fn at(millis: u64) -> Timestamp {
        Timestamp::from_millis(millis)
    }

    fn mint(byte: u8) -> Mint {
        Mint::new(Zeroizing::new([byte; 32]))
    }

    fn session() -> Session {
        Session {
            kind: None,
            access_key: "ABCDEFGHIJKLMNOPQRST".to_owned(),
            owner: Owner::User("eve".to_owned()),
            since: 7,
            ends_ms: NOW + 1000,
            policy: Some("{\"Statement\": []}".to_owned()),
            claims: BTreeMap::from([("jwt:sub".to_owned(), vec!["eve".to_owned()])]),
        }
    }

    #[test]
    fn a_token_that_was_changed_or_made_elsewhere_is_not_believed() {
        let (token, secret) = mint(1).issue(&session(), at(NOW));
        assert_eq!(
            mint(1).open(&token, at(NOW + 999)),
            Ok((session(), secret.clone()))
        );
        assert_eq!(secret.reveal().len(), 40);
        let open = |token: &str| mint(1).open(token, at(NOW)).map(drop);
        for at in 0..token.len() {
            let mut changed = token.clone().into_bytes();
            changed[at] = if changed[at] == b'1' { b'2' } else { b'1' };
            let changed = String::from_utf8(changed).unwrap();
            assert_eq!(open(&changed), Err(Error::InvalidToken), "{at}");
            assert_eq!(open(&token[..at]), Err(Error::InvalidToken), "{at}");
        }
        let other = mint(2).open(&token, at(NOW)).map(drop);
        assert_eq!(other, Err(Error::InvalidToken));
        let claims = URL_SAFE_NO_PAD.encode(serde_json::to_vec(&session()).unwrap());
        let none = URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#);
        for bare in [format!("{none}.{claims}."), format!("20833.{claims}.")] {
            assert_eq!(open(&bare), Err(Error::InvalidToken), "{bare}");
        }
    }

    #[test]
    fn a_session_ends_and_each_day_has_its_key() {
        let (token, secret) = mint(1).issue(&session(), at(NOW));
        let ended = mint(1).open(&token, at(NOW + 1000)).map(drop);
        assert_eq!(ended, Err(Error::ExpiredToken));
        let (next_token, next_secret) = mint(1).issue(&session(), at(NOW + 86_400_000));
        assert_ne!(secret, next_secret);
        let day = |token: &str| token.split('.').next().unwrap().to_owned();
        let renamed = next_token.replacen(&day(&next_token), &day(&token), 1);
        let renamed = mint(1).open(&renamed, at(NOW)).map(drop);
        assert_eq!(renamed, Err(Error::InvalidToken));
        assert!(!format!("{:?}", mint(1)).contains('1'));
    }

    #[test]
    fn a_key_is_retired_whatever_it_signed() {
        let endless = Session {
            ends_ms: u64::MAX,
            ..session()
        };
        let (token, _) = mint(1).issue(&endless, at(NOW));
        let after = |days: u64| mint(1).open(&token, at(NOW + days * 86_400_000));
        assert!(after(366).is_ok());
        assert_eq!(after(367), Err(Error::ExpiredToken));
    }

    proptest! {
        #[test]
        fn no_text_is_a_token(text in any::<String>()) {
            assert_eq!(mint(1).open(&text, at(NOW)).map(drop), Err(Error::InvalidToken));
        }
    }
}
