//! Presigned POST forms for uploads without credentials. Unlike a presigned URL, a form can allow
//! any key under a prefix.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use s3_client::{S3Client, now};
use s3_types::iso8601;
use serde_json::{Value, json};
use types::Timestamp;

use crate::config::Alias;
use crate::error::Error;
use crate::location::RemotePath;

/// The conditions of a POST policy.
pub(crate) struct PresignedPost<'a> {
    pub(crate) target: &'a RemotePath,
    pub(crate) key_match: KeyMatch,
    pub(crate) content_type: Option<&'a str>,
    pub(crate) lifetime: Duration,
}

/// How the uploaded key must match the target key.
#[derive(Clone, Copy)]
pub(crate) enum KeyMatch {
    Exact,
    /// Any key that starts with the target key.
    Prefix,
}

impl PresignedPost<'_> {
    /// Returns a `curl` command that submits the form, with placeholders `<FILE>` and, for a
    /// prefix, `<NAME>`.
    pub(crate) async fn curl_command(
        &self,
        client: &S3Client,
        alias: &Alias,
    ) -> Result<String, Error> {
        client.require_secret()?;
        let RemotePath { bucket, key, .. } = self.target;
        let now = now();
        let region = client.find_region(bucket).await?;
        let mut fields = vec![
            ("bucket", bucket.clone()),
            ("x-amz-security-token", alias.session_token.clone()),
            (
                "Content-Type",
                self.content_type.unwrap_or_default().to_owned(),
            ),
        ];
        fields.retain(|(_, value)| !value.is_empty());
        let (operator, key_suffix) = match self.key_match {
            KeyMatch::Exact => ("eq", ""),
            KeyMatch::Prefix => ("starts-with", "<NAME>"),
        };
        let expires = Timestamp::from_millis((now.as_secs() + self.lifetime.as_secs()) * 1000);
        let policy = |signed: &[(&'static str, String)]| {
            let exact = |(name, value): &(&str, String)| json!(["eq", format!("${name}"), value]);
            let conditions = fields.iter().chain(signed).map(exact);
            let conditions: Value = conditions.chain([json!([operator, "$key", key])]).collect();
            let policy = json!({ "expiration": iso8601(expires), "conditions": conditions });
            STANDARD.encode(policy.to_string())
        };
        let signed = client.sign_with(&region, |signer| signer.sign_form(now, policy));
        fields.extend(signed.into_iter().flatten());
        fields.push(("key", key.clone()));
        let fields: String = fields
            .iter()
            .map(|(name, value)| curl_field(name, value))
            .collect();
        Ok(format!(
            "curl --fail {}{fields}{key_suffix} -F file=@<FILE>",
            client.object_url(bucket, "")
        ))
    }
}

/// Formats a form field as arguments of `curl`.
///
/// Scripts run the command by word splitting, which keeps quotes, so a value is quoted only if a
/// shell needs that.
fn curl_field(name: &str, value: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "%+,-./:=@_".contains(c);
    if !value.chars().all(is_plain) {
        format!(" --form-string {name}='{}'", value.replace('\'', r"'\''"))
    } else if !value.starts_with('@') {
        format!(" -F {name}={value}")
    } else {
        // With -F, curl would treat the value as a file name.
        format!(" --form-string {name}={value}")
    }
}
