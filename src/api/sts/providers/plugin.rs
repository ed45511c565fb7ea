//! MinIO's identity plugin: an external service that validates custom tokens.

use std::io;
use std::time::Duration;

use auth::{Owner, SecretKey, url_encode};
use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{Request, StatusCode, Uri};
use iam::provider_config::PluginConfig;
use rustls::ClientConfig;
use s3_types::{ErrorCode, S3Error};
use serde::Deserialize;

use crate::outbound::send;
use crate::providers::ROLE_ARN_PREFIX;

/// Prefix of the names of users that the plugin authenticates.
pub(crate) const PROVIDER_NAME: &str = "custom";

/// Maximum length of a user name, in bytes.
const USER_MAX: usize = 255;

/// Client of the identity plugin.
pub struct IdentityPlugin {
    config: PluginConfig,
    tls: ClientConfig,
}

/// The plugin's response to a valid token.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PluginResponse {
    user: String,
    max_validity_seconds: u64,
}

impl IdentityPlugin {
    /// Creates the client. Every login calls the plugin; nothing is cached.
    pub fn new(config: PluginConfig, tls: ClientConfig) -> Self {
        Self { config, tls }
    }

    /// Returns the token's user and the maximum session duration.
    pub(crate) async fn authenticate(
        &self,
        token: &SecretKey,
        role: Option<&str>,
    ) -> Result<(Owner, Duration), S3Error> {
        let role_arn = self.config.role.as_ref();
        let role_arn = role_arn.map(|role_arn| format!("{ROLE_ARN_PREFIX}idmp-{role_arn}"));
        if role_arn.is_some() && role_arn.as_deref() != role {
            let reason = "RoleArn does not match the role of the identity plugin.";
            return Err(S3Error::new(ErrorCode::InvalidParameterValue, reason));
        }
        let response = self.validate_token(token).await.map_err(|error| {
            let plugin = self.config.url.host();
            tracing::warn!(plugin, %error, "identity plugin request failed");
            ErrorCode::ServiceUnavailable
        })?;
        let identity = response.ok_or(ErrorCode::AccessDenied)?;
        let policies = self.config.policies.clone();
        let owner = Owner::Federated(format!("{PROVIDER_NAME}={}", identity.user), policies);
        Ok((owner, Duration::from_secs(identity.max_validity_seconds)))
    }

    /// Sends a token to the plugin. Returns `None` if the plugin rejects it.
    async fn validate_token(&self, token: &SecretKey) -> io::Result<Option<PluginResponse>> {
        let url = with_token(&self.config.url, token).map_err(io::Error::other)?;
        let authorization = self.config.authorization.as_ref();
        let authorization = authorization.map(|authorization| authorization.reveal().to_owned());
        let response = send(Request::post(url), authorization, Bytes::new(), &self.tls).await?;
        let status = response.status();
        match status {
            StatusCode::OK => {}
            StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED => return Ok(None),
            _ => return Err(io::Error::other(format!("the plugin returned {status}"))),
        }
        let identity: PluginResponse =
            serde_json::from_slice(response.body()).map_err(io::Error::other)?;
        if (1..=USER_MAX).contains(&identity.user.len()) {
            Ok(Some(identity))
        } else {
            Err(io::Error::other(
                "the plugin returned an empty or overlong user name",
            ))
        }
    }
}

/// Appends `token` to the query of `url`.
fn with_token(url: &Uri, token: &SecretKey) -> Result<Uri, http::Error> {
    let mut text = url.path().to_owned();
    text.push('?');
    if let Some(query) = url.query() {
        text.push_str(query);
        text.push('&');
    }
    text.push_str("token=");
    text.push_str(&url_encode(token.reveal()));
    let mut parts = url.clone().into_parts();
    parts.path_and_query = Some(PathAndQuery::try_from(text)?);
    Ok(Uri::from_parts(parts)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_percent_encoded() {
        let token = SecretKey::new("a&b=c d#é");
        for (url, expected) in [
            ("https://a", "https://a/?token=a%26b%3Dc%20d%23%C3%A9"),
            (
                "https://a/b?c=d",
                "https://a/b?c=d&token=a%26b%3Dc%20d%23%C3%A9",
            ),
        ] {
            let url = with_token(&url.parse().unwrap(), &token).unwrap();
            assert_eq!(url.to_string(), expected);
        }
    }
}
