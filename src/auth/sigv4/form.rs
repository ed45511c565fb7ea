//! The signature of a form's policy, in version 4 or 2 (S3 API Reference, "Browser-based uploads using POST").

use std::collections::BTreeMap;

use subtle::ConstantTimeEq;
use types::Timestamp;

use crate::error::Error;
use crate::key::{AccessKey, SecretKey};
use crate::sigv2;
use crate::sigv4::claim::parse_credential;
use crate::sigv4::{ALGORITHM, Endpoint, Scope, SigningKey, Verified, date, hex};

const INCOMPLETE: Error = Error::FormMalformed(
    "it needs policy, x-amz-algorithm, x-amz-credential, x-amz-date and x-amz-signature",
);

/// A form's signature, which nobody has checked yet.
pub struct FormClaim<'a> {
    access_key: AccessKey,
    token: Option<&'a str>,
    policy: &'a str,
    signature: &'a str,
    /// Version 2 has neither.
    scope_and_time: Option<(Scope, Timestamp)>,
}

impl<'a> FormClaim<'a> {
    /// Reads fields by their names in lower case. `None` if they claim nothing.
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

    /// Whose secret must be looked up, and the token by which a session is known.
    pub fn credential(&self) -> (&AccessKey, Option<&str>) {
        (&self.access_key, self.token)
    }

    /// Checks that the policy was signed. Whether the form keeps to it is for the caller to find out.
    pub fn verify(&self, secret: &SecretKey, endpoint: Endpoint<'_>) -> Result<Verified, Error> {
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
                hex::decode32(self.signature)
                    .is_some_and(|provided| signature.ct_eq(&provided).into())
            }
        };
        let at = self.scope_and_time.as_ref().map(|(_, at)| *at);
        is_valid
            .then(|| Verified::for_form(self.access_key.clone(), at))
            .ok_or(Error::SignatureMismatch)
    }
}
