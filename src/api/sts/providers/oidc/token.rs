//! JSON Web Tokens (RFC 7519) and JSON Web Keys (RFC 7517).
//!
//! `jsonwebtoken` verifies the signatures. Its header and key types cannot represent ES512, and its
//! claim validation reads the system clock, so this module parses tokens and validates claims.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use auth::JWT_CLAIMS;
use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED, UnparsedPublicKey};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::DecodingKey;
use s3_types::ErrorCode;
use serde::Deserialize;
use serde_json::{Map, Value};
use types::Timestamp;

/// How far the provider's clock may be ahead, in seconds.
const CLOCK_SKEW_SECS: f64 = 60.0;
/// Maximum length of the `sub` claim, in bytes.
const SUBJECT_MAX: usize = 255;
const GROUPS_KEY: &str = "jwt:groups";

/// A parsed but unverified JWT.
pub(super) struct Token<'a> {
    header: Header,
    signed: &'a str,
    signature: &'a str,
    claims: Claims,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    crit: Option<Value>,
}

/// The claims of a JWT.
#[derive(Deserialize)]
pub(super) struct Claims {
    iss: String,
    pub(super) sub: String,
    aud: Option<Audience>,
    azp: Option<String>,
    exp: f64,
    nbf: Option<f64>,
    /// The token's own groups, after a userinfo response has replaced them.
    #[serde(skip)]
    token_groups: Vec<String>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Audience {
    One(String),
    Many(Vec<String>),
}

/// A public key of a provider.
#[derive(Deserialize)]
pub(super) struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    purpose: Option<String>,
    n: Option<String>,
    e: Option<String>,
    crv: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

fn decode_base64(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text).ok()
}

impl Jwk {
    /// Returns the key if `algorithm` is allowed for its type and curve.
    ///
    /// `none` and HMAC are never allowed, so a token cannot have a public key used as a secret.
    fn decoding_key(&self, algorithm: &str) -> Option<DecodingKey> {
        // Some providers add leading zeros, which the verifier rejects.
        let number = |text: &Option<String>| -> Option<Vec<u8>> {
            let bytes = decode_base64(text.as_deref()?)?;
            Some(bytes.into_iter().skip_while(|byte| *byte == 0).collect())
        };
        let x = self.x.as_deref();
        let y = self.y.as_deref();
        match (self.kty.as_str(), self.crv.as_deref(), algorithm) {
            ("RSA", _, "RS256" | "RS384" | "RS512" | "PS256" | "PS384" | "PS512") => {
                let n = number(&self.n)?;
                let e = number(&self.e)?;
                Some(DecodingKey::from_rsa_raw_components(&n, &e))
            }
            ("EC", Some("P-256"), "ES256")
            | ("EC", Some("P-384"), "ES384")
            | ("EC", Some("P-521"), "ES512") => DecodingKey::from_ec_components(x?, y?).ok(),
            ("OKP", Some("Ed25519"), "EdDSA") => DecodingKey::from_ed_components(x?).ok(),
            _ => None,
        }
    }
}

impl<'a> Token<'a> {
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let (signed, signature) = text.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let header: Header = serde_json::from_slice(&decode_base64(header)?).ok()?;
        // No critical header extension is supported (RFC 7515, 4.1.11).
        if header.crit.is_some() || decode_base64(signature).is_none() {
            return None;
        }
        Some(Self {
            header,
            signed,
            signature,
            claims: serde_json::from_slice(&decode_base64(claims)?).ok()?,
        })
    }

    /// Returns the unverified issuer.
    pub(super) fn issuer(&self) -> &str {
        &self.claims.iss
    }

    /// Returns the unverified `nonce` claim.
    pub(super) fn nonce(&self) -> Option<&str> {
        self.claims.others.get("nonce")?.as_str()
    }

    /// Returns whether `key` is a signing key that matches the header's key ID and algorithm.
    pub(super) fn matches_key(&self, key: &Jwk) -> bool {
        let Header { alg, kid, .. } = &self.header;
        key.purpose.as_deref() != Some("enc")
            && key.alg.as_ref().is_none_or(|key_alg| key_alg == alg)
            && (kid.is_none() || *kid == key.kid)
    }

    /// Verifies the signature. RSA keys must have 2,048 to 8,192 bits.
    pub(super) fn is_signed_by(&self, key: &Jwk) -> bool {
        let algorithm = self.header.alg.as_str();
        let signed = self.signed.as_bytes();
        let verify = |key: DecodingKey| {
            if algorithm == "ES512" {
                let point = key.try_get_as_bytes().ok()?;
                let key = UnparsedPublicKey::new(&ECDSA_P521_SHA512_FIXED, point);
                return Some(key.verify(signed, &decode_base64(self.signature)?).is_ok());
            }
            jsonwebtoken::crypto::verify(self.signature, signed, &key, algorithm.parse().ok()?).ok()
        };
        key.decoding_key(algorithm).and_then(verify) == Some(true)
    }

    /// Checks the issuer, audience, subject and validity period, and returns the claims.
    pub(super) fn validate_claims(
        self,
        issuer: &str,
        client: &str,
        now: Timestamp,
    ) -> Result<Claims, ErrorCode> {
        let claims = self.claims;
        // Keycloak's access tokens name their client only as the authorized party. Their audience is
        // every other client in which the user has a role.
        let is_for_client = claims
            .audiences()
            .iter()
            .chain(&claims.azp)
            .any(|name| name == client);
        let now = now.as_secs() as f64;
        let is_active = claims.nbf.is_none_or(|nbf| nbf <= now + CLOCK_SKEW_SECS);
        let has_subject = (1..=SUBJECT_MAX).contains(&claims.sub.len());
        if claims.iss != issuer || !is_for_client || !is_active || !has_subject {
            return Err(ErrorCode::InvalidIdentityToken);
        }
        if claims.exp > now {
            Ok(claims)
        } else {
            Err(ErrorCode::ExpiredTokenException)
        }
    }
}

impl Claims {
    fn audiences(&self) -> &[String] {
        match &self.aud {
            None => &[],
            Some(Audience::One(name)) => std::slice::from_ref(name),
            Some(Audience::Many(names)) => names,
        }
    }

    /// Returns when the token expires.
    pub(super) fn expiry(&self) -> Timestamp {
        let since_epoch = Duration::try_from_secs_f64(self.exp).unwrap_or(Duration::MAX);
        Timestamp::from_millis(since_epoch.as_secs().saturating_mul(1000))
    }

    /// Returns the claims that policies can use, by `jwt:` condition key.
    pub(super) fn condition_values(&self) -> BTreeMap<String, Vec<String>> {
        let text = |value: &Value| match value {
            Value::String(text) => Some(text.clone()),
            Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
            _ => None,
        };
        let values = |name: &str| match (name, self.others.get(name)) {
            ("sub", ..) => vec![self.sub.clone()],
            ("iss", ..) => vec![self.iss.clone()],
            ("aud", _) => self.audiences().to_vec(),
            (_, Some(Value::Array(values))) => values.iter().filter_map(text).collect(),
            (_, value) => value.and_then(text).into_iter().collect(),
        };
        let all = JWT_CLAIMS
            .iter()
            .map(|name| (format!("jwt:{name}"), values(name)));
        let mut all: BTreeMap<String, Vec<String>> = all.collect();
        // The caller chooses the access token, and must not shed a group by that choice.
        let groups = all.entry(GROUPS_KEY.to_owned()).or_default();
        groups.extend_from_slice(&self.token_groups);
        groups.sort_unstable();
        groups.dedup();
        all.retain(|_, values| !values.is_empty());
        all
    }

    /// Returns a claim that policies can use, but that the provider replaced with a reference
    /// (OpenID Connect Core 1.0, section 5.6.2). Microsoft Entra ID does so above 200 groups, or
    /// sends `hasgroups`.
    pub(super) fn find_omitted(&self) -> Option<&'static str> {
        let references = self.others.get("_claim_names");
        let has_groups = self.others.get("hasgroups");
        let has_groups = has_groups.is_some_and(|value| value == true || value == "true");
        JWT_CLAIMS.into_iter().find(|&name| {
            let is_referenced = references.is_some_and(|names| names.get(name).is_some());
            (is_referenced || (name == "groups" && has_groups)) && !self.others.contains_key(name)
        })
    }

    /// Merges a userinfo response. Returns `None` if its subject differs, in which case the claims
    /// must be discarded (OpenID Connect Core 1.0, section 5.3.2).
    pub(super) fn merge_userinfo(&mut self, userinfo: Map<String, Value>) -> Option<()> {
        let is_same = userinfo.get("sub").and_then(Value::as_str) == Some(&self.sub);
        self.token_groups = self
            .condition_values()
            .remove(GROUPS_KEY)
            .unwrap_or_default();
        self.others.extend(userinfo);
        is_same.then_some(())
    }

    /// Returns the names in a claim, which is an array or a comma-separated string.
    pub(super) fn names(&self, claim: &str) -> BTreeSet<String> {
        match self.others.get(claim) {
            Some(Value::String(names)) => admin_types::routes::parameters::split_names(names),
            Some(Value::Array(names)) => {
                let names = names.iter().filter_map(Value::as_str);
                names.map(str::to_owned).collect()
            }
            _ => BTreeSet::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::rand::SystemRandom;
    use aws_lc_rs::rsa::KeySize;
    use aws_lc_rs::signature::{
        ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING,
        ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RSA_PKCS1_SHA256,
        RSA_PSS_SHA512, RsaKeyPair, RsaPublicKeyComponents,
    };
    use serde_json::json;

    use super::*;

    const NOW: u64 = 1_800_000_000_000;

    fn token(header: &Value, claims: &Value, pair: &EcdsaKeyPair) -> String {
        let text = |part: &Value| URL_SAFE_NO_PAD.encode(part.to_string());
        let signed = format!("{}.{}", text(header), text(claims));
        let signature = pair.sign(&SystemRandom::new(), signed.as_bytes()).unwrap();
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    fn key(pair: &EcdsaKeyPair) -> Jwk {
        let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
        let text = |part: &[u8]| URL_SAFE_NO_PAD.encode(part);
        let key = json!({"kty": "EC", "crv": "P-256", "kid": "a", "x": text(x), "y": text(y)});
        serde_json::from_value(key).unwrap()
    }

    fn verify(text: &str, key: &Jwk) -> Result<String, ErrorCode> {
        let token = Token::parse(text).ok_or(ErrorCode::InvalidIdentityToken)?;
        if !token.matches_key(key) || !token.is_signed_by(key) {
            return Err(ErrorCode::SignatureDoesNotMatch);
        }
        let claims = token.validate_claims("https://idp", "sarsen", Timestamp::from_millis(NOW))?;
        Ok(claims.sub)
    }

    fn claims_with(name: &str, value: Value) -> Claims {
        let claims = json!({"iss": "i", "sub": "ann", "aud": "a", "exp": 1, name: value});
        serde_json::from_value(claims).unwrap()
    }

    fn merge_groups(claims: &mut Claims, groups: &[&str]) {
        let userinfo = serde_json::from_value(json!({"sub": "ann", "groups": groups}));
        claims.merge_userinfo(userinfo.unwrap()).unwrap();
    }

    #[test]
    fn userinfo_does_not_hide_groups_of_the_token() {
        let mut claims = claims_with("groups", json!(["a", "b"]));
        merge_groups(&mut claims, &["b", "c"]);
        assert_eq!(claims.condition_values()[GROUPS_KEY], ["a", "b", "c"]);
    }

    #[test]
    fn referenced_groups_count_as_omitted_unless_userinfo_has_them() {
        for mut claims in [
            claims_with("_claim_names", json!({"groups": "src1"})),
            claims_with("hasgroups", json!(true)),
        ] {
            assert_eq!(claims.find_omitted(), Some("groups"));
            merge_groups(&mut claims, &["a"]);
            assert_eq!(claims.find_omitted(), None);
        }
    }

    #[test]
    fn rejects_bad_signature_issuer_audience_or_time() {
        let pair = || EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
        let other = pair();
        let pair = pair();
        let header = json!({"alg": "ES256", "kid": "a"});
        let good =
            json!({"iss": "https://idp", "sub": "ann", "aud": "sarsen", "exp": 1_800_000_001});
        let key = key(&pair);
        assert_eq!(
            verify(&token(&header, &good, &pair), &key),
            Ok("ann".to_owned())
        );
        let with = |name: &str, value: Value| {
            let mut claims = good.clone();
            claims[name] = value;
            verify(&token(&header, &claims, &pair), &key)
        };
        let invalid = Err(ErrorCode::InvalidIdentityToken);
        for (name, value) in [
            ("iss", json!("https://other")),
            ("aud", json!("another")),
            ("aud", json!("account")),
            ("aud", json!(["account", "another"])),
            ("aud", Value::Null),
            ("nbf", json!(1_800_000_061)),
            ("sub", json!("")),
            ("exp", Value::Null),
        ] {
            assert_eq!(with(name, value), invalid, "{name}");
        }
        let expired = with("exp", json!(1_800_000_000));
        assert_eq!(expired, Err(ErrorCode::ExpiredTokenException));
        for header in [
            json!({"alg": "none"}),
            json!({"alg": "HS256", "kid": "a"}),
            json!({"alg": "RS256", "kid": "a"}),
            json!({"alg": "ES256", "kid": "b"}),
        ] {
            let forged = verify(&token(&header, &good, &pair), &key);
            assert_eq!(forged, Err(ErrorCode::SignatureDoesNotMatch), "{header}");
        }
        let critical = json!({"alg": "ES256", "kid": "a", "crit": ["x"], "x": 1});
        assert_eq!(verify(&token(&critical, &good, &pair), &key), invalid);
        let forged = verify(&token(&header, &good, &other), &key);
        assert_eq!(forged, Err(ErrorCode::SignatureDoesNotMatch));
    }

    #[test]
    fn accepts_all_curves_and_keycloak_access_tokens() {
        let claims = json!({"iss": "https://idp", "sub": "ann", "aud": "account", "azp": "sarsen", "exp": 2e9});
        let text = |part: &[u8]| URL_SAFE_NO_PAD.encode(part);
        let is_ann = |token: String, key: Value| {
            let key = serde_json::from_value(key).unwrap();
            assert_eq!(verify(&token, &key), Ok("ann".to_owned()));
        };
        for (alg, crv, algorithm) in [
            ("ES384", "P-384", &ECDSA_P384_SHA384_FIXED_SIGNING),
            ("ES512", "P-521", &ECDSA_P521_SHA512_FIXED_SIGNING),
        ] {
            let pair = EcdsaKeyPair::generate(algorithm).unwrap();
            let point = &pair.public_key().as_ref()[1..];
            let (x, y) = point.split_at(point.len() / 2);
            let key = json!({"kty": "EC", "crv": crv, "x": text(x), "y": text(y)});
            is_ann(token(&json!({ "alg": alg }), &claims, &pair), key);
        }
        let pair = Ed25519KeyPair::generate().unwrap();
        let parts = [json!({"alg": "EdDSA"}), claims];
        let signed = parts
            .map(|part| text(part.to_string().as_bytes()))
            .join(".");
        let signature = text(pair.sign(signed.as_bytes()).as_ref());
        let key = json!({"kty": "OKP", "crv": "Ed25519", "x": text(pair.public_key().as_ref())});
        is_ann(format!("{signed}.{signature}"), key);
    }

    #[test]
    fn accepts_rsa_modulus_with_leading_zero() {
        let text = |part: &[u8]| URL_SAFE_NO_PAD.encode(part);
        let pair = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
        let RsaPublicKeyComponents::<Vec<u8>> { n, e } = pair.public_key().into();
        let key = json!({"kty": "RSA", "n": text(&[&[0], &n[..]].concat()), "e": text(&e)});
        let key = serde_json::from_value(key).unwrap();
        let claims = json!({"iss": "https://idp", "sub": "ann", "aud": "sarsen", "exp": 2e9});
        for (alg, padding) in [("RS256", &RSA_PKCS1_SHA256), ("PS512", &RSA_PSS_SHA512)] {
            let parts = [&json!({ "alg": alg }), &claims].map(Value::to_string);
            let signed = parts.map(|part| text(part.as_bytes())).join(".");
            let random = SystemRandom::new();
            let mut signature = [0; 256];
            pair.sign(padding, &random, signed.as_bytes(), &mut signature)
                .unwrap();
            let token = format!("{signed}.{}", text(&signature));
            assert_eq!(verify(&token, &key), Ok("ann".to_owned()), "{alg}");
        }
    }

    #[test]
    fn policy_claim_is_array_or_comma_separated() {
        let claims = json!({"iss": "", "sub": "", "aud": "", "exp": 1, "a": ["b", "c"], "d": "b, c", "e": 1});
        let claims: Claims = serde_json::from_value(claims).unwrap();
        let both = BTreeSet::from(["b".to_owned(), "c".to_owned()]);
        assert_eq!((claims.names("a"), claims.names("d")), (both.clone(), both));
        assert!(claims.names("e").is_empty() && claims.names("f").is_empty());
    }

    #[test]
    fn rejects_userinfo_for_another_subject() {
        let claims = json!({"iss": "", "sub": "ann", "aud": "", "exp": 1, "policy": "a"});
        let mut claims: Claims = serde_json::from_value(claims).unwrap();
        let to_map = |value: Value| value.as_object().cloned().unwrap();
        for other in [json!({"sub": "eve", "policy": "b"}), json!({"policy": "b"})] {
            assert_eq!(claims.merge_userinfo(to_map(other)), None);
        }
        let matching = to_map(json!({"sub": "ann", "policy": "b"}));
        assert_eq!(claims.merge_userinfo(matching), Some(()));
        assert_eq!(claims.names("policy"), BTreeSet::from(["b".to_owned()]));
    }
}
