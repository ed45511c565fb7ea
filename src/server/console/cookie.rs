//! Encrypted cookies that every node can read.
//!
//! A value is `KEY_ID.BASE64(nonce || ciphertext)`: deflated JSON, encrypted with
//! XChaCha20-Poly1305. A long value is split into numbered cookies.

use std::io::Read;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::{Aead, KeyInit, Payload};
use flate2::Compression;
use flate2::read::{DeflateDecoder, DeflateEncoder};
use http::header::{COOKIE, SET_COOKIE};
use http::{HeaderMap, HeaderValue, StatusCode};
use s3_types::{ErrorCode, S3Error};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::backend::{Backend, CookieKey};
use crate::error::Error;

/// Maximum length of one cookie's value. Browsers accept 4,096 bytes including the name.
const PART_LEN_MAX: usize = 3800;
const PARTS_MAX: usize = 3;
const NONCE_LEN: usize = 24;
/// Browsers accept a cookie with this prefix only over HTTPS and from the host itself.
const SECURE_PREFIX: &str = "__Host-";
/// The error code for a value that needs more than `PARTS_MAX` cookies.
pub(crate) const TOO_LARGE: &str = "SessionTooLarge";

/// A value that is stored in a cookie.
pub(crate) trait Cookie: Serialize + DeserializeOwned {
    /// Part of the cookie's name. It is authenticated, so one kind cannot pass for another.
    const KIND: &str;
    /// The `SameSite` attribute.
    const SAME_SITE: &str;

    /// Returns the expiry in Unix milliseconds, which the server enforces.
    fn expires_ms(&self) -> u64;
}

/// Reads the cookies of a request and writes those of its response.
pub(crate) struct CookieJar<'a> {
    pub(crate) backend: &'a dyn Backend,
    pub(crate) deployment: &'a str,
    pub(crate) headers: &'a HeaderMap,
    /// Whether the browser is known to use HTTPS. It also may if an untrusted proxy terminates TLS.
    pub(crate) is_https: bool,
}

impl CookieJar<'_> {
    /// Returns the request's cookie, if it is authentic and has not expired.
    pub(crate) fn get<T: Cookie>(&self) -> Option<T> {
        let read = |prefix| {
            let parts = self
                .names::<T>(prefix)
                .map_while(|name| self.raw_value(&name));
            decrypt(
                &parts.collect::<String>(),
                |id| self.backend.cookie_key(id),
                self.backend.now().as_millis(),
            )
        };
        read(SECURE_PREFIX).or_else(|| read("").filter(|_| !self.is_https))
    }

    /// Sets a cookie for the console at `base_url`.
    pub(crate) async fn set<T: Cookie>(
        &self,
        value: &T,
        base_url: &str,
        response: &mut HeaderMap,
    ) -> Result<(), Error> {
        let key = self.backend.current_cookie_key().await;
        let key = key.ok_or_else(|| S3Error::from(ErrorCode::ServiceUnavailable))?;
        let text = encrypt(value, &key)?;
        let len_max = PARTS_MAX * PART_LEN_MAX;
        if text.len() > len_max {
            let message = format!(
                "The session needs {} bytes of cookies, and the limit is {len_max}. Configure the \
                 identity provider to send fewer groups.",
                text.len()
            );
            return Err(Error::new(StatusCode::BAD_REQUEST, TOO_LARGE, message));
        }
        let is_secure = self.is_https || base_url.starts_with("https:");
        let max_age = value
            .expires_ms()
            .saturating_sub(self.backend.now().as_millis())
            / 1000;
        let mut rest = text.as_str();
        // Unused parts are deleted, because an earlier value may have been longer.
        for name in self.names::<T>(if is_secure { SECURE_PREFIX } else { "" }) {
            let part;
            (part, rest) = rest.split_at(rest.len().min(PART_LEN_MAX));
            append::<T>(
                response,
                &name,
                part,
                if part.is_empty() { 0 } else { max_age },
            );
        }
        Ok(())
    }

    /// Deletes a cookie that the request has.
    pub(crate) fn remove<T: Cookie>(&self, response: &mut HeaderMap) {
        for name in self.names::<T>(SECURE_PREFIX).chain(self.names::<T>("")) {
            if !self.raw_values(&name).is_empty() {
                append::<T>(response, &name, "", 0);
            }
        }
    }

    fn names<T: Cookie>(&self, prefix: &'static str) -> impl Iterator<Item = String> {
        (0..PARTS_MAX)
            .map(move |part| format!("{prefix}sarsen-{}-{:.8}-{part}", T::KIND, self.deployment))
    }

    /// Returns a cookie's value, unless there are several. Without HTTPS, a website on a sibling
    /// domain or another port can add one, to make the user work in its author's session.
    fn raw_value(&self, name: &str) -> Option<&str> {
        match self.raw_values(name)[..] {
            [value] => Some(value),
            _ => None,
        }
    }

    fn raw_values(&self, name: &str) -> Vec<&str> {
        // Other applications on this host may set cookies that are not valid text.
        let lines = self.headers.get_all(COOKIE).into_iter();
        let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        pairs
            .filter_map(|pair| {
                str::from_utf8(pair)
                    .ok()?
                    .trim()
                    .strip_prefix(name)?
                    .strip_prefix('=')
            })
            .collect()
    }
}

fn append<T: Cookie>(response: &mut HeaderMap, name: &str, value: &str, max_age_secs: u64) {
    let secure = if name.starts_with(SECURE_PREFIX) {
        "; Secure"
    } else {
        ""
    };
    let line = format!(
        "{name}={value}; Path=/; Max-Age={max_age_secs}; HttpOnly; SameSite={}{secure}",
        T::SAME_SITE
    );
    if let Ok(line) = HeaderValue::try_from(line) {
        response.append(SET_COOKIE, line);
    }
}

fn encrypt<T: Cookie>(value: &T, key: &CookieKey) -> Result<String, Error> {
    let json = serde_json::to_vec(value).map_err(Error::internal)?;
    let mut deflated = Vec::new();
    let mut encoder = DeflateEncoder::new(json.as_slice(), Compression::default());
    encoder
        .read_to_end(&mut deflated)
        .map_err(Error::internal)?;
    let mut nonce = [0; NONCE_LEN];
    getrandom::fill(&mut nonce).map_err(Error::internal)?;
    let payload = Payload {
        msg: &deflated,
        aad: T::KIND.as_bytes(),
    };
    let cipher = XChaCha20Poly1305::new((&*key.bytes).into());
    let ciphertext = cipher
        .encrypt(&nonce.into(), payload)
        .map_err(Error::internal)?;
    let encoded = URL_SAFE_NO_PAD.encode([nonce.as_slice(), &ciphertext].concat());
    Ok(format!("{}.{encoded}", key.id))
}

fn decrypt<T: Cookie>(
    text: &str,
    find_key: impl FnOnce(u64) -> Option<CookieKey>,
    now_ms: u64,
) -> Option<T> {
    let (id, encoded) = text.split_once('.')?;
    let key = find_key(id.parse().ok()?)?;
    let bytes = URL_SAFE_NO_PAD.decode(encoded).ok()?;
    let (nonce, msg) = bytes.split_first_chunk::<NONCE_LEN>()?;
    let cipher = XChaCha20Poly1305::new((&*key.bytes).into());
    let aad = T::KIND.as_bytes();
    let deflated = cipher.decrypt(nonce.into(), Payload { msg, aad }).ok()?;
    let mut json = Vec::new();
    DeflateDecoder::new(deflated.as_slice())
        .read_to_end(&mut json)
        .ok()?;
    let value: T = serde_json::from_slice(&json).ok()?;
    (value.expires_ms() > now_ms).then_some(value)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::proptest;
    use serde::Deserialize;

    use super::*;

    /// Two kinds of cookie with the same JSON.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Expiry<const IS_OTHER: bool>(u64);

    impl<const IS_OTHER: bool> Cookie for Expiry<IS_OTHER> {
        const KIND: &str = if IS_OTHER { "other" } else { "test" };
        const SAME_SITE: &str = "Strict";

        fn expires_ms(&self) -> u64 {
            self.0
        }
    }

    fn key(id: u64) -> CookieKey {
        CookieKey {
            id,
            bytes: [id as u8; 32].into(),
        }
    }

    fn read(text: &str, now_ms: u64) -> Option<Expiry<false>> {
        decrypt(text, |id| Some(key(id)), now_ms)
    }

    #[test]
    fn cookie_is_valid_until_it_expires() {
        let text = encrypt(&Expiry::<false>(10), &key(7)).unwrap();
        assert_eq!((read(&text, 9), read(&text, 10)), (Some(Expiry(10)), None));
    }

    #[test]
    fn rejects_cookie_of_another_kind() {
        assert_eq!(
            read(&encrypt(&Expiry::<true>(10), &key(7)).unwrap(), 0),
            None
        );
    }

    #[test]
    fn rejects_modified_or_truncated_cookie() {
        let text = encrypt(&Expiry::<false>(10), &key(7)).unwrap();
        for at in 0..text.len() {
            let mut changed = text.clone();
            changed.replace_range(at..=at, if &text[at..=at] == "1" { "2" } else { "1" });
            assert_eq!(
                (read(&changed, 0), read(&text[..at], 0)),
                (None, None),
                "{at}"
            );
        }
    }

    proptest! {
        #[test]
        fn rejects_arbitrary_text(text in "[0-9]{0,22}\\.?([A-Za-z0-9_-]{0,99}|.*)") {
            assert_eq!(read(&text, 0), None);
        }
    }
}
