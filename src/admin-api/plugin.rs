//! Guests who bring a token that only a service of the operator's own understands: MinIO's "identity plugin".

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use auth::{Owner, SecretKey, url_encode};
use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{Method, StatusCode, Uri};
use rustls::ClientConfig;
use s3_types::{ErrorCode, S3Error};
use serde::Deserialize;
use tokio_rustls::TlsConnector;

use crate::http_client::send_request;
use crate::oidc::ROLE_ARN_PREFIX;

/// What the names of its guests begin with.
pub(crate) const PROVIDER_NAME: &str = "custom";

/// The longest name of a guest.
const USER_MAX: usize = 255;

/// A service that an operator trusts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PluginConfig {
    /// Where it is asked.
    pub url: Uri,
    /// What it is shown in the header `Authorization`.
    pub authorization: Option<SecretKey>,
    /// By which role guests say that they mean it, if they must.
    pub role: Option<String>,
    /// The policies of every guest.
    pub policies: BTreeSet<String>,
}

/// Asks it whose tokens are.
pub struct IdentityPlugin {
    config: PluginConfig,
    tls: TlsConnector,
}

/// What it answers of somebody.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PluginResponse {
    user: String,
    max_validity_seconds: u64,
}

impl IdentityPlugin {
    /// It is asked about each guest.
    pub fn new(config: PluginConfig, tls: ClientConfig) -> Self {
        let tls = TlsConnector::from(Arc::new(tls));
        Self { config, tls }
    }

    /// Who a token is for, and how long they may have a session.
    pub(crate) async fn authenticate(
        &self,
        token: &SecretKey,
        role: Option<&str>,
    ) -> Result<(Owner, Duration), S3Error> {
        let role_arn = self.config.role.as_ref();
        let role_arn = role_arn.map(|role_arn| format!("{ROLE_ARN_PREFIX}idmp-{role_arn}"));
        if role_arn.is_some() && role_arn.as_deref() != role {
            let reason = "RoleArn is not that of this server's identity plugin.";
            return Err(S3Error::new(ErrorCode::InvalidParameterValue, reason));
        }
        let response = self.validate_token(token).await.map_err(|error| {
            let plugin = self.config.url.host();
            tracing::warn!(plugin, %error, "an identity plugin does not say who somebody is");
            ErrorCode::ServiceUnavailable
        })?;
        let identity = response.ok_or(ErrorCode::AccessDenied)?;
        let policies = self.config.policies.clone();
        let owner = Owner::Federated(format!("{PROVIDER_NAME}={}", identity.user), policies);
        Ok((owner, Duration::from_secs(identity.max_validity_seconds)))
    }

    /// Nobody if it refuses.
    async fn validate_token(&self, token: &SecretKey) -> io::Result<Option<PluginResponse>> {
        let url = with_token(&self.config.url, token).map_err(io::Error::other)?;
        let authorization = self.config.authorization.as_ref();
        let authorization = authorization.map(|authorization| authorization.reveal().to_owned());
        let (status, body) =
            send_request(Method::POST, &url, authorization, Bytes::new(), &self.tls).await?;
        match status {
            StatusCode::OK => {}
            StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED => return Ok(None),
            _ => return Err(io::Error::other(format!("it answers {status}"))),
        }
        let identity: PluginResponse = serde_json::from_slice(&body).map_err(io::Error::other)?;
        match (1..=USER_MAX).contains(&identity.user.len()) {
            true => Ok(Some(identity)),
            false => Err(io::Error::other("it names nobody")),
        }
    }
}

/// The place with a token in its query.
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
