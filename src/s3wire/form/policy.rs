//! What whoever signed a form allows it to say (S3 API Reference, "POST Policy").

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
const FREE: [&str; 4] = ["awsaccesskeyid", "policy", "signature", "x-amz-signature"];

impl Form {
    /// Holds the fields against the form's policy, if it has one, and says how long the file may be. The bucket and each field
    /// need a condition.
    pub fn check(
        &self,
        bucket: &BucketName,
        now: Timestamp,
    ) -> Result<RangeInclusive<u64>, S3Error> {
        let (mut least, mut most) = (0, u64::MAX);
        let Some(policy) = self.fields.get("policy") else {
            return Ok(least..=most);
        };
        let (expiration, conditions) = read(policy).ok_or(ErrorCode::InvalidPolicyDocument)?;
        if now > expiration {
            return Err(denied("Policy expired."));
        }
        let names = self.fields.keys().map(String::as_str).chain(["bucket"]);
        let mut open: BTreeSet<&str> = names
            .filter(|name| !FREE.contains(name) && !name.starts_with("x-ignore-"))
            .collect();
        let value = |name: &str| match name {
            "bucket" => bucket.as_str(),
            name => self.field(name).unwrap_or_default(),
        };
        for written in conditions {
            let (name, holds) = match Condition::read(&written)
                .ok_or(ErrorCode::InvalidPolicyDocument)?
            {
                Condition::Length(from, to) => {
                    (least, most) = (least.max(from), most.min(to));
                    continue;
                }
                Condition::Is(name, wanted) => (name.clone(), value(&name) == wanted),
                // A browser would take the last of several types.
                Condition::Begins(name, wanted) if name == "content-type" => (
                    name.clone(),
                    value(&name)
                        .split(',')
                        .all(|kind| kind.trim().starts_with(wanted)),
                ),
                Condition::Begins(name, wanted) => (name.clone(), value(&name).starts_with(wanted)),
            };
            if !holds {
                return Err(denied(&format!("Policy Condition failed: {name}")));
            }
            open.remove(name.as_str());
        }
        match open.first() {
            Some(name) => Err(denied(&format!("Extra input fields: {name}"))),
            None => Ok(least..=most),
        }
    }
}

enum Condition<'a> {
    Is(String, &'a str),
    Begins(String, &'a str),
    Length(u64, u64),
}

impl<'a> Condition<'a> {
    fn read(written: &'a Value) -> Option<Self> {
        if let Some(pair) = written.as_object().filter(|pairs| pairs.len() == 1) {
            let (name, value) = pair.iter().next()?;
            return Some(Self::Is(name.to_ascii_lowercase(), value.as_str()?));
        }
        let [operator, first, second] = written.as_array()?.as_slice() else {
            return None;
        };
        let name = || Some(first.as_str()?.strip_prefix('$')?.to_ascii_lowercase());
        let number = |value: &Value| value.as_u64().or_else(|| value.as_str()?.parse().ok());
        Some(match operator.as_str()?.to_ascii_lowercase().as_str() {
            "eq" => Self::Is(name()?, second.as_str()?),
            "starts-with" => Self::Begins(name()?, second.as_str()?),
            "content-length-range" => Self::Length(number(first)?, number(second)?),
            _ => return None,
        })
    }
}

fn read(policy: &str) -> Option<(Timestamp, Vec<Value>)> {
    // Encoders for mail, and Ruby's, break their lines.
    let policy: String = policy.split_ascii_whitespace().collect();
    let policy: Value = serde_json::from_slice(&BASE64_STANDARD.decode(policy).ok()?).ok()?;
    let expiration = parse_iso8601(policy.get("expiration")?.as_str()?)?;
    Some((expiration, policy.get("conditions")?.as_array()?.clone()))
}

fn denied(why: &str) -> S3Error {
    S3Error::new(
        ErrorCode::AccessDenied,
        format!("Invalid according to Policy: {why}"),
    )
}
