//! Checks a form against its signed policy (S3 API Reference, "POST Policy").

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;
use types::{BucketName, Timestamp};

use super::Form;
use crate::error::{ErrorCode, S3Error};
use crate::time::parse_iso8601;

/// Fields that need no condition.
const EXEMPT_FIELDS: [&str; 4] = ["awsaccesskeyid", "policy", "signature", "x-amz-signature"];

impl Form {
    /// Checks the fields against the form's policy, if any, and returns the allowed file sizes.
    ///
    /// # Errors
    ///
    /// - `InvalidPolicyDocument` if the policy cannot be parsed.
    /// - `AccessDenied` if it has expired, a condition fails, or the bucket or a field has no
    ///   condition.
    pub fn check_policy(
        &self,
        bucket: &BucketName,
        now: Timestamp,
    ) -> Result<RangeInclusive<u64>, S3Error> {
        let mut min_len = 0;
        let mut max_len = u64::MAX;
        let Some(policy) = self.fields.get("policy") else {
            return Ok(min_len..=max_len);
        };
        let (expiration, conditions) =
            parse_policy(policy).ok_or(ErrorCode::InvalidPolicyDocument)?;
        if now > expiration {
            return Err(denied("Policy expired."));
        }
        let names = self.fields.keys().map(String::as_str).chain(["bucket"]);
        let mut uncovered: BTreeSet<&str> = names
            .filter(|name| !EXEMPT_FIELDS.contains(name) && !name.starts_with("x-ignore-"))
            .collect();
        let value = |name: &str| match name {
            "bucket" => bucket.as_str(),
            name => self.field(name).unwrap_or_default(),
        };
        for json in conditions {
            let (name, is_met) =
                match Condition::parse(&json).ok_or(ErrorCode::InvalidPolicyDocument)? {
                    Condition::LengthRange(from, to) => {
                        min_len = min_len.max(from);
                        max_len = max_len.min(to);
                        continue;
                    }
                    Condition::Equals(name, expected) => (name.clone(), value(&name) == expected),
                    // Check every type in a list, because browsers use the last one.
                    Condition::StartsWith(name, expected) if name == "content-type" => (
                        name.clone(),
                        value(&name)
                            .split(',')
                            .all(|kind| kind.trim().starts_with(expected)),
                    ),
                    Condition::StartsWith(name, expected) => {
                        (name.clone(), value(&name).starts_with(expected))
                    }
                };
            if !is_met {
                return Err(denied(&format!("Policy Condition failed: {name}")));
            }
            uncovered.remove(name.as_str());
        }
        match uncovered.first() {
            Some(name) => Err(denied(&format!("Extra input fields: {name}"))),
            None => Ok(min_len..=max_len),
        }
    }
}

enum Condition<'a> {
    Equals(String, &'a str),
    StartsWith(String, &'a str),
    LengthRange(u64, u64),
}

impl<'a> Condition<'a> {
    fn parse(json: &'a Value) -> Option<Self> {
        if let Some(pair) = json.as_object().filter(|pairs| pairs.len() == 1) {
            let (name, value) = pair.iter().next()?;
            return Some(Self::Equals(name.to_ascii_lowercase(), value.as_str()?));
        }
        let [operator, first, second] = json.as_array()?.as_slice() else {
            return None;
        };
        let name = || Some(first.as_str()?.strip_prefix('$')?.to_ascii_lowercase());
        let number = |value: &Value| value.as_u64().or_else(|| value.as_str()?.parse().ok());
        Some(match operator.as_str()?.to_ascii_lowercase().as_str() {
            "eq" => Self::Equals(name()?, second.as_str()?),
            "starts-with" => Self::StartsWith(name()?, second.as_str()?),
            "content-length-range" => Self::LengthRange(number(first)?, number(second)?),
            _ => return None,
        })
    }
}

fn parse_policy(policy: &str) -> Option<(Timestamp, Vec<Value>)> {
    // MIME encoders, and Ruby's, insert line breaks.
    let policy: String = policy.split_ascii_whitespace().collect();
    let policy: Value = serde_json::from_slice(&BASE64_STANDARD.decode(policy).ok()?).ok()?;
    let expiration = parse_iso8601(policy.get("expiration")?.as_str()?)?;
    Some((expiration, policy.get("conditions")?.as_array()?.clone()))
}

fn denied(reason: &str) -> S3Error {
    S3Error::new(
        ErrorCode::AccessDenied,
        format!("Invalid according to Policy: {reason}"),
    )
}
