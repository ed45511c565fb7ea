//! Bearer tokens for Prometheus, as created by `mc admin prometheus generate`.
//!
//! A token is a JWT (RFC 7519) with the claims `exp`, `sub` (an access key) and `iss`, signed with
//! HS512 and the secret of that key.

use jsonwebtoken::dangerous::insecure_decode_claims;
use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode};
use serde::Deserialize;
use types::Timestamp;

use crate::key::{AccessKey, SecretKey};
use crate::sigv4::{PayloadHash, VerifiedSignature};

/// The required `iss` claim.
const ISSUER: &str = "prometheus";
/// Maximum token length, in bytes.
const TOKEN_LEN_MAX: usize = 4096;

#[derive(Deserialize)]
struct Claims {
    exp: f64,
    sub: String,
    iss: String,
}

/// Verifies a token's signature, issuer and expiry. Returns `None` if it is invalid, or if
/// `lookup_secret` finds no secret for its access key.
pub fn verify_metrics_token(
    token: &str,
    now: Timestamp,
    lookup_secret: impl FnOnce(&AccessKey) -> Option<SecretKey>,
) -> Option<VerifiedSignature> {
    if token.len() > TOKEN_LEN_MAX {
        return None;
    }
    let key = AccessKey::parse(&insecure_decode_claims::<Claims>(token).ok()?.sub)?;
    let secret = DecodingKey::from_secret(lookup_secret(&key)?.reveal().as_bytes()).ok()?;
    let mut validation = Validation::new(Algorithm::HS512);
    // The library would compare `exp` with the system clock instead of `now`.
    validation.validate_exp = false;
    validation.validate_aud = false;
    let claims: Claims = decode(token, &secret, &validation).ok()?.claims;
    let is_valid = claims.iss == ISSUER && claims.exp > now.as_secs() as f64;
    is_valid.then(|| VerifiedSignature::without_chunk_signer(key, PayloadHash::Unsigned))
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use hmac::{Hmac, KeyInit, Mac};
    use sha2::Sha512;

    use super::*;

    fn token(header: &str, claims: &str, secret: &str) -> String {
        let signed = format!(
            "{}.{}",
            URL_SAFE_NO_PAD.encode(header),
            URL_SAFE_NO_PAD.encode(claims)
        );
        let mut mac = Hmac::<Sha512>::new_from_slice(secret.as_bytes()).unwrap();
        mac.update(signed.as_bytes());
        format!(
            "{signed}.{}",
            URL_SAFE_NO_PAD.encode(mac.finalize().into_bytes())
        )
    }

    fn verify_token(
        token: &str,
        seconds: u64,
        lookup_secret: impl Fn(&str) -> Option<String>,
    ) -> Option<String> {
        let now = Timestamp::from_millis(seconds * 1000);
        let verified = verify_metrics_token(token, now, |key| {
            lookup_secret(key.as_str()).map(SecretKey::new)
        })?;
        Some(verified.access_key().as_str().to_owned())
    }

    fn verify(token: &str) -> Option<String> {
        verify_token(token, 1000, |user| {
            (user == "ann").then(|| "a-long-secret".to_owned())
        })
    }

    const HS512: &str = r#"{"alg":"HS512","typ":"JWT"}"#;
    const GOOD: &str = r#"{"exp":1001,"sub":"ann","iss":"prometheus"}"#;

    #[test]
    fn rejects_forged_expired_and_foreign_tokens() {
        let table = [
            (HS512, GOOD, "another-secret"),
            (r#"{"alg":"none"}"#, GOOD, "a-long-secret"),
            (r#"{"alg":"HS256"}"#, GOOD, "a-long-secret"),
            (r#"{"alg":"HS512","crit":["x"]}"#, GOOD, "a-long-secret"),
            (
                HS512,
                r#"{"exp":1000,"sub":"ann","iss":"prometheus"}"#,
                "a-long-secret",
            ),
            (
                HS512,
                r#"{"exp":1001,"sub":"bob","iss":"prometheus"}"#,
                "a-long-secret",
            ),
            (
                HS512,
                r#"{"exp":1001,"sub":"ann","iss":"x"}"#,
                "a-long-secret",
            ),
            (
                HS512,
                r#"{"sub":"ann","iss":"prometheus"}"#,
                "a-long-secret",
            ),
            (HS512, "[]", "a-long-secret"),
        ];
        for (header, claims, secret) in table {
            assert_eq!(
                verify(&token(header, claims, secret)),
                None,
                "{header} {claims} {secret}"
            );
        }
        let good = token(HS512, GOOD, "a-long-secret");
        for bad in [
            "",
            ".",
            "..",
            "a.b.c",
            &good[1..],
            &good[..good.len() - 4],
            &format!("{good}."),
        ] {
            assert_eq!(verify(bad), None, "{bad}");
        }
        assert_eq!(verify(&"a".repeat(5000)), None);
    }

    #[test]
    fn accepts_valid_token_before_expiry() {
        assert_eq!(
            verify(&token(HS512, GOOD, "a-long-secret")).as_deref(),
            Some("ann")
        );
    }

    #[test]
    fn accepts_token_from_independent_implementation() {
        // Made with Python's hmac and base64 modules.
        let token = concat!(
            "eyJhbGciOiJIUzUxMiIsInR5cCI6IkpXVCJ9.eyJleHAiOjQxMDI0NDQ4MDAsInN1YiI6I",
            "m1pbmlvYWRtaW4iLCJpc3MiOiJwcm9tZXRoZXVzIn0.nlCQdl7FB_GeFtDmtYRjQ_UlJYu",
            "Xef6Pqcw-0-2ww2yc9SU2dGrj8CON91BcvXtFMulrvCyfYkRB4mRPs8CMMg",
        );
        let user = verify_token(token, 1000, |_| Some("minioadmin".to_owned()));
        assert_eq!(user.as_deref(), Some("minioadmin"));
    }
}
