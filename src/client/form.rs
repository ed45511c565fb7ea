//! A form by which somebody without keys makes objects. Unlike a link, it can leave a part of the key open.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use s3wire::iso8601;
use serde_json::{Value, json};
use sha2::Sha256;
use types::Timestamp;

use crate::config::Alias;
use crate::error::Error;
use crate::place::Remote;
use crate::server::{Server, now};

/// What a form allows.
pub(crate) struct Form<'a> {
    pub(crate) at: &'a Remote,
    pub(crate) keys: Keys,
    pub(crate) content_type: Option<&'a str>,
    pub(crate) lifetime: Duration,
}

/// Which keys it is for.
#[derive(Clone, Copy)]
pub(crate) enum Keys {
    One,
    /// All that begin so.
    Beginning,
}

impl Form<'_> {
    /// A command of the shell that sends it, with `<FILE>` and perhaps `<NAME>` to be filled in.
    pub(crate) async fn command(&self, server: &Server, alias: &Alias) -> Result<String, Error> {
        server.secret()?;
        let (Remote { bucket, key, .. }, now) = (self.at, now());
        let region = server.find_region(bucket).await?;
        let date = iso8601(Timestamp::from_millis(now.as_secs() * 1000));
        let date = date.replace(['-', ':'], "").replace(".000", "");
        let scope = format!(
            "{}/{region}/s3/aws4_request",
            date.get(..8).unwrap_or_default()
        );
        let credential = format!("{}/{scope}", alias.access_key);
        let mut fields = vec![
            ("bucket", bucket.as_str()),
            ("x-amz-algorithm", "AWS4-HMAC-SHA256"),
            ("x-amz-credential", &credential),
            ("x-amz-date", &date),
            ("x-amz-security-token", &alias.session_token),
            ("Content-Type", self.content_type.unwrap_or_default()),
        ];
        fields.retain(|(_, value)| !value.is_empty());
        let (test, rest) = match self.keys {
            Keys::One => ("eq", ""),
            Keys::Beginning => ("starts-with", "<NAME>"),
        };
        let conditions = fields
            .iter()
            .map(|(name, value)| json!(["eq", format!("${name}"), value]));
        let conditions: Value = conditions.chain([json!([test, "$key", key])]).collect();
        let end = Timestamp::from_millis((now.as_secs() + self.lifetime.as_secs()) * 1000);
        let policy = STANDARD
            .encode(json!({ "expiration": iso8601(end), "conditions": conditions }).to_string());
        let signature = sign(&alias.secret_key, &scope, &policy);
        fields.extend([
            ("policy", policy.as_str()),
            ("x-amz-signature", &signature),
            ("key", key),
        ]);
        // With -F, curl would take a value that begins with @ for the name of a file.
        let field = |(name, value): &(&str, &str)| {
            format!(" --form-string {name}='{}'", value.replace('\'', r"'\''"))
        };
        let fields: String = fields.iter().map(field).collect();
        Ok(format!(
            "curl --fail {}{fields}{rest} -F file=@<FILE>",
            server.url_of(bucket, "")
        ))
    }
}

fn sign(secret: &str, scope: &str, policy: &str) -> String {
    let mac = |key: Vec<u8>, text: &str| {
        let mac = Hmac::<Sha256>::new_from_slice(&key).expect("HMAC takes keys of any length");
        mac.chain_update(text).finalize().into_bytes().to_vec()
    };
    let signature = scope
        .split('/')
        .chain([policy])
        .fold(format!("AWS4{secret}").into_bytes(), mac);
    signature.iter().map(|byte| format!("{byte:02x}")).collect()
}
