//! SigV4 and SigV2 signatures of POST policies (S3 API Reference, "Browser-based uploads using
//! POST").

use std::collections::BTreeMap;

use subtle::ConstantTimeEq;
use types::Timestamp;

use crate::error::Error;
use crate::key::{AccessKey, SecretKey};
use crate::sigv2;
use crate::sigv4::claim::parse_credential;
use crate::sigv4::{ALGORITHM, Endpoint, Scope, SigningKey, VerifiedSignature, date, digest};

const INCOMPLETE: Error = Error::FormMalformed(
    "policy, x-amz-algorithm, x-amz-credential, x-amz-date and x-amz-signature are required",
);

/// The unverified signature of a POST Object form.
pub struct FormClaim<'a> {
    access_key: AccessKey,
    token: Option<&'a str>,
    policy: &'a str,
    signature: &'a str,
    /// `None` for SigV2.
    scope_and_time: Option<(Scope, Timestamp)>,
}

impl<'a> FormClaim<'a> {
    /// Parses form fields, keyed by lower-case name. Returns `None` for an anonymous form.
    ///
    /// # Errors
    ///
    /// Fails if the signature fields are incomplete, ambiguous or use an unsupported algorithm.
    pub fn parse(fields: &'a BTreeMap<String, String>) -> Result<Option<Self>, Error> {
        let field = |name: &str| fields.get(name).map(String::as_str);
        let (access_key, signature, scope_and_time) =
            match (field("x-amz-credential"), field("awsaccesskeyid")) {
                (None, None) => return field("policy").map_or(Ok(None), |_| Err(INCOMPLETE)),
                (Some(_), Some(_)) => return Err(Error::MultipleCredentials),
                (None, Some(key)) => (AccessKey::parse(key), field("signature"), None),
                (Some(_), None) if field("x-amz-algorithm") != Some(ALGORITHM) => {
                    return Err(Error::UnsupportedMechanism);
                }
                (Some(credential), None) => {
                    let (key, scope) = parse_credential(credential).ok_or(INCOMPLETE)?;
                    let at = field("x-amz-date")
                        .and_then(date::parse)
                        .ok_or(INCOMPLETE)?;
                    (Some(key), field("x-amz-signature"), Some((scope, at)))
                }
            };
        Ok(Some(Self {
            access_key: access_key.ok_or(INCOMPLETE)?,
            token: field("x-amz-security-token"),
            policy: field("policy").ok_or(INCOMPLETE)?,
            signature: signature.ok_or(INCOMPLETE)?,
            scope_and_time,
        }))
    }

    /// Returns the access key and optional session token.
    pub fn credential(&self) -> (&AccessKey, Option<&str>) {
        (&self.access_key, self.token)
    }

    /// Verifies the policy's signature. The caller must still check the form against the policy.
    ///
    /// # Errors
    ///
    /// Fails if the scope does not match `endpoint`, or the signature is wrong.
    pub fn verify(
        &self,
        secret: &SecretKey,
        endpoint: Endpoint<'_>,
    ) -> Result<VerifiedSignature, Error> {
        let policy = self.policy.as_bytes();
        let is_valid = match &self.scope_and_time {
            None => sigv2::signature_matches(secret, policy, self.signature),
            Some((scope, _)) if !endpoint.accepts(scope) => {
                return Err(Error::FormMalformed(
                    "its credential is for another region or service",
                ));
            }
            Some((scope, _)) => {
                let signature = SigningKey::derive(secret, scope.clone()).sign_lines(&[policy]);
                digest::parse(self.signature)
                    .is_some_and(|provided| signature.ct_eq(&provided).into())
            }
        };
        let at = self.scope_and_time.as_ref().map(|(_, at)| *at);
        is_valid
            .then(|| VerifiedSignature::for_form(self.access_key.clone(), at))
            .ok_or(Error::SignatureMismatch)
    }
}
