//! Fuzz target for OIDC tokens and keys.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use types::Timestamp;

use super::token::{Jwk, Token};

/// Parses a JSON web key, a JWT header and its claims, one per line.
///
/// The claims are validated although the signature is wrong.
pub fn oidc_token(input: &[u8]) -> Option<()> {
    let text = str::from_utf8(input).ok()?;
    Token::parse(text);
    let mut lines = text.lines();
    let key: Jwk = serde_json::from_str(lines.next()?).ok()?;
    let parts = [lines.next()?.as_bytes(), lines.next()?.as_bytes(), &[1; 64]];
    let text = parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let token = Token::parse(&text)?;
    assert!(!(token.matches_key(&key) && token.is_signed_by(&key)));
    let now = Timestamp::from_millis(1_000_000);
    let claims = token.validate_claims("https://idp", "sarsen", now).ok()?;
    assert_eq!(
        claims.condition_values().get("jwt:sub"),
        Some(&vec![claims.sub.clone()])
    );
    claims.names("policy");
    Some(())
}
