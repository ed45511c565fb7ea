//! Targets for signatures, tokens, policies and payloads that are encrypted with a secret key.

use std::sync::Arc;

use auth::{
    AccessKey, Action, ConditionValues, DistinguishedName, Endpoint, Error, Identity, Owner,
    PayloadHash, Policy, PolicySet, Resource, SecretKey, SessionKey, SignatureClaim, Signer,
    SigningKey, VerifiedSignature,
};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit, Mac};
use http::header::HOST;
use http::{HeaderMap, HeaderValue, Method};
use s3_types::{Domains, Query};
use sha2::{Sha256, Sha512};
use types::ObjectKey;

use super::s3::{Head, bucket, now};

/// The secret key that signed the seeds.
const SECRET: &str = "secret";

fn signer() -> Signer {
    let access_key = AccessKey::parse("user").expect("a valid access key");
    Signer::new(access_key, SecretKey::new(SECRET), "us-east-1")
}

/// Verifies a request's signature of either version. Returns `None` for an anonymous request.
fn verify(head: &Head, secret: &str) -> Result<Option<VerifiedSignature>, Error> {
    let view = head.view();
    let secret = SecretKey::new(secret);
    match SignatureClaim::parse(&view)? {
        SignatureClaim::Anonymous => PayloadHash::for_anonymous(view.headers).map(|_| None),
        SignatureClaim::V4(claim) => {
            let key = SigningKey::derive(&secret, claim.scope().clone());
            let endpoint = Endpoint::s3(Some("us-east-1"));
            claim.verify(&view, &key, endpoint, now()).map(Some)
        }
        SignatureClaim::V2(claim) => {
            let bucket = Domains::new(["s3.test"]).bucket_from_headers(view.headers);
            claim
                .verify(&view, bucket.as_deref(), &secret, now())
                .map(Some)
        }
    }
}

/// Checks that the signature depends on the secret key and on the method.
fn check_signature(head: &Head) -> Option<VerifiedSignature> {
    let verified = verify(head, SECRET).ok()??;
    verified.set_condition_keys(&mut ConditionValues::default(), now());
    assert!(verify(head, "other").is_err());
    let mut altered = head.clone();
    altered.method = match head.method {
        Method::DELETE => Method::GET,
        _ => Method::DELETE,
    };
    assert!(verify(&altered, SECRET).is_err());
    Some(verified)
}

fn sign(mut head: Head) -> Head {
    let payload = PayloadHash::Unsigned;
    signer().sign(
        &head.method,
        head.uri.path(),
        head.uri.query().unwrap_or_default(),
        &mut head.headers,
        payload,
        now(),
    );
    head
}

fn presign(head: &Head) -> Option<Head> {
    let view = head.view();
    // Such a parameter would change the signature's payload hash.
    let is_reserved = |(name, _): (&str, &str)| name.eq_ignore_ascii_case("x-amz-content-sha256");
    if Query::parse(view.query).ok()?.pairs().any(is_reserved) || !view.path.starts_with('/') {
        return None;
    }
    let query = signer().presign(view.method, view.path, view.query, "host", 60, now());
    Some(Head {
        method: head.method.clone(),
        uri: format!("{}?{query}", view.path).parse().ok()?,
        headers: HeaderMap::from_iter([(HOST, HeaderValue::from_static("host"))]),
    })
}

/// Verifies a request as it is, and again after signing and after presigning it.
pub(super) fn sigv4(input: &[u8]) -> Option<()> {
    let head = Head::parse(input)?;
    for signed in presign(&head).into_iter().chain([sign(head.clone())]) {
        assert!(!matches!(
            verify(&signed, SECRET),
            Err(Error::SignatureMismatch)
        ));
    }
    (!check_signature(&head)?.is_version_2()).then_some(())
}

/// Verifies a request or presigned URL with Signature Version 2.
pub(super) fn sigv2(input: &[u8]) -> Option<()> {
    check_signature(&Head::parse(input)?)?
        .is_version_2()
        .then_some(())
}

/// Verifies the input as a session token, and as the claims of a token with a valid signature.
pub(super) fn session_token(input: &[u8]) -> Option<()> {
    let key = SessionKey::new([7; 32]);
    if let Ok(text) = str::from_utf8(input) {
        SessionKey::key_id_of(text);
        assert!(key.verify(text, now()).is_err());
    }
    let signed = format!("1.{}", URL_SAFE_NO_PAD.encode(input));
    let mac = Hmac::<Sha256>::new_from_slice(&[7; 32]).ok()?;
    let mac = mac.chain_update("signature\0").chain_update(&signed);
    let token = format!(
        "{signed}.{}",
        URL_SAFE_NO_PAD.encode(mac.finalize().into_bytes())
    );
    let (session, _) = key.verify(&token, now()).ok()?;
    assert!(session.expires_ms > now().as_millis());
    let (token, secret) = key.issue(1, &session);
    assert_eq!(key.verify(&token, now()), Ok((session, secret)));
    Some(())
}

/// Verifies a Prometheus bearer token, given as its header and its claims on two lines.
pub(super) fn metrics_token(input: &[u8]) -> Option<()> {
    let verify = |token: &str, secret: &str| {
        auth::verify_metrics_token(token, now(), |_| Some(SecretKey::new(secret)))
    };
    let text = str::from_utf8(input).ok()?;
    assert!(verify(text, SECRET).is_none());
    let signed = <[_; 2]>::from(text.split_once('\n')?);
    let signed = signed.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let mac = Hmac::<Sha512>::new_from_slice(SECRET.as_bytes()).ok()?;
    let mac = mac.chain_update(&signed).finalize().into_bytes();
    let token = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(mac));
    verify(&token, SECRET)?;
    assert!(verify(&token, "other").is_none());
    Some(())
}

/// Parses an IAM or bucket policy, and checks that a matching Deny overrides every Allow.
///
/// The policy is the first line. An object key follows, and then one `key=value` of the request
/// context per line.
pub(super) fn policy(input: &[u8]) -> Option<()> {
    let mut lines = str::from_utf8(input).ok()?.lines();
    let text = lines.next()?;
    let policy =
        Policy::parse_for_bucket(text, &bucket()).or_else(|_| Policy::parse_for_identity(text));
    let policy = Arc::new(policy.ok()?);
    let _ = Policy::validate_for_bucket(text, &bucket());
    let _ = Policy::validate_for_identity(text);
    policy.is_public();
    policy.mentions_bucket(&bucket());

    let key = ObjectKey::parse(lines.next()?).ok()?;
    let mut context = ConditionValues::default();
    for (name, value) in lines.filter_map(|line| line.split_once('=')) {
        context.set(name, value);
    }
    let verified = verify(&sign(Head::parse(b"GET /\nhost:h")?), SECRET).ok()??;
    let identity = Identity::from_verified(&verified, Owner::User("user".to_owned()), None);
    let policies = |user: Arc<Policy>| PolicySet {
        user: [user].into(),
        bucket: Some(Arc::clone(&policy)),
        ..PolicySet::default()
    };
    let allow_all = r#"{"Version":"2012-10-17","Statement":[
        {"Effect":"Allow","Action":"s3:*","Resource":"arn:aws:s3:::*"}]}"#;
    let allow_all = Arc::new(Policy::parse_for_identity(allow_all).expect("a valid policy"));
    for (action, resource) in [
        (Action::GetObject, Resource::Object(bucket(), key)),
        (Action::ListBucket, Resource::Bucket(bucket())),
        (Action::CreateUser, Resource::Service),
    ] {
        let is_denied = policy.denies(Some("user"), action, &resource, &context);
        let is_allowed = |identity, policies| {
            auth::authorize(identity, action, resource.clone(), &policies, &context).is_ok()
        };
        is_allowed(&Identity::Anonymous, policies(Arc::clone(&policy)));
        for user_policy in [&policy, &allow_all] {
            assert!(!(is_allowed(&identity, policies(Arc::clone(user_policy))) && is_denied));
        }
    }
    Some(())
}

/// Decrypts an admin payload, and checks that no truncation or changed bit of one is accepted.
///
/// Headers that select a key derivation are skipped: one costs up to 64 MiB and 100 ms.
pub(super) fn admin_encryption(input: &[u8]) -> Option<()> {
    const KEY: [u8; 32] = [7; 32];
    if input.len() <= 40 || input[32] > 2 {
        assert!(auth::decrypt_payload(&SecretKey::new(SECRET), input).is_none());
    }
    assert!(auth::decrypt_with_one_time_key(&KEY, input).is_none());

    let ([a, b, c, d], pattern) = input.split_first_chunk()?;
    // Most payloads are short. Others end near the boundary of the first or second 16 KiB chunk.
    let len = match a {
        1 | 2 => usize::from(*a) * (16 << 10) + usize::from(*b) - 128,
        _ => usize::from(*b),
    };
    let mut plaintext = pattern.to_vec();
    plaintext.resize(len, 0);
    let mut ciphertext = auth::encrypt_with_one_time_key(&KEY, &plaintext)?;
    assert!(
        auth::decrypt_with_one_time_key(&KEY, &ciphertext)
            .is_some_and(|decrypted| *decrypted == plaintext)
    );
    let offset = usize::from(u16::from_be_bytes([*c, *d])) % ciphertext.len();
    assert!(auth::decrypt_with_one_time_key(&KEY, &ciphertext[..offset]).is_none());
    ciphertext[offset] ^= 1;
    assert!(auth::decrypt_with_one_time_key(&KEY, &ciphertext).is_none());
    Some(())
}

/// Parses an LDAP distinguished name, and checks that its normal form is stable.
pub(super) fn ldap_name(input: &[u8]) -> Option<()> {
    let name = DistinguishedName::parse(str::from_utf8(input).ok()?)?;
    assert_eq!(DistinguishedName::parse(&name.to_string()), Some(name));
    Some(())
}
