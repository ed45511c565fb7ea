//! Helpers for the documents of the MinIO-compatible admin API.

use admin_types::lifecycle::DryRunReport;
use admin_types::routes::{API_PREFIX, DryRunLifecycle};
use auth::{Salt, SecretKey, encrypt_payload};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::client::S3Client;
use crate::error::Error;

impl S3Client {
    /// Returns what the rules in a lifecycle configuration would change in a bucket on Sarsen now.
    ///
    /// # Errors
    ///
    /// Fails if the rules are invalid, or the caller may not list the bucket.
    pub async fn dry_run_lifecycle(
        &self,
        bucket: &str,
        document: &str,
    ) -> Result<DryRunReport, Error> {
        let mut report = DryRunReport::default();
        loop {
            let request = DryRunLifecycle {
                bucket: bucket.to_owned(),
                marker: report.next_marker.clone(),
                days_ahead: None,
            };
            report.merge(self.call_with(request, document).await?);
            if report.next_marker.is_none() {
                return Ok(report);
            }
        }
    }
}

/// Parses a response of `route`, or a line or entry of it.
pub fn parse_document<T: DeserializeOwned + Default>(
    route: &str,
    json: &Value,
) -> Result<T, Error> {
    let prefix = API_PREFIX.trim_start_matches('/');
    admin_types::from_response(json).map_err(|_| Error::InvalidResponse(format!("{prefix}{route}")))
}

/// Encrypts an admin API payload with a key derived from `secret` and a random salt.
pub fn encrypt_request(secret: &SecretKey, plaintext: &[u8]) -> Result<Vec<u8>, Error> {
    let mut salt: Salt = [0; _];
    getrandom::fill(&mut salt).map_err(|error| Error::Config(error.to_string()))?;
    let ciphertext = encrypt_payload(secret, &salt, plaintext);
    ciphertext.ok_or_else(|| Error::Config("not enough memory to encrypt the payload".to_owned()))
}

/// Returns a string field of a JSON object, or `""` if it is missing.
pub fn str_field<'a>(value: &'a Value, name: &str) -> &'a str {
    value[name].as_str().unwrap_or_default()
}

/// Iterates over a JSON array. Any other value yields nothing, since servers omit empty arrays.
pub fn array_items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
