//! Guests who bring a token that only a service of the operator's own understands: MinIO's "identity plugin".

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use auth::{Owner, SecretKey, encoded};
use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{Method, StatusCode, Uri};
use rustls::ClientConfig;
use s3wire::{ErrorCode, S3Error};
use serde::Deserialize;
use tokio_rustls::TlsConnector;

use crate::fetch::ask;
use crate::openid::ROLE;

/// What the names of its guests begin with.
pub(crate) const VOUCHER: &str = "custom";

/// The longest name of a guest.
const USER_MAX: usize = 255;

/// A service that an operator trusts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PluginConfig {
    /// Where it is asked.
    pub place: Uri,
    /// What it is shown in the header `Authorization`.
    pub authorization: Option<SecretKey>,
    /// By which role guests say that they mean it, if they must.
    pub role: Option<String>,
    /// The policies of every guest.
    pub policies: BTreeSet<String>,
}

/// Asks it whose tokens are.
pub struct Plugin {
    config: PluginConfig,
    tls: TlsConnector,
}

/// What it answers of somebody.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Known {
    user: String,
    max_validity_seconds: u64,
}

impl Plugin {
    /// It is asked about each guest.
    pub fn new(config: PluginConfig, tls: ClientConfig) -> Self {
        let tls = TlsConnector::from(Arc::new(tls));
        Self { config, tls }
    }

    /// Who a token is for, and how long they may have a session.
    pub(crate) async fn guest(
        &self,
        token: &SecretKey,
        role: Option<&str>,
    ) -> Result<(Owner, Duration), S3Error> {
        let own = self.config.role.as_ref();
        let own = own.map(|own| format!("{ROLE}idmp-{own}"));
        if own.is_some() && own.as_deref() != role {
            let why = "RoleArn is not that of this server's identity plugin.";
            return Err(S3Error::new(ErrorCode::InvalidParameterValue, why));
        }
        let answered = self.ask(token).await.map_err(|error| {
            let plugin = self.config.place.host();
            tracing::warn!(plugin, %error, "an identity plugin does not say who somebody is");
            ErrorCode::ServiceUnavailable
        })?;
        let known = answered.ok_or(ErrorCode::AccessDenied)?;
        let policies = self.config.policies.clone();
        let owner = Owner::Guest(format!("{VOUCHER}={}", known.user), policies);
        Ok((owner, Duration::from_secs(known.max_validity_seconds)))
    }

    /// Nobody if it refuses.
    async fn ask(&self, token: &SecretKey) -> io::Result<Option<Known>> {
        let place = with_token(&self.config.place, token).map_err(io::Error::other)?;
        let shown = self.config.authorization.as_ref();
        let shown = shown.map(|shown| shown.reveal().to_owned());
        let (status, document) = ask(Method::POST, &place, shown, Bytes::new(), &self.tls).await?;
        match status {
            StatusCode::OK => {}
            StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED => return Ok(None),
            _ => return Err(io::Error::other(format!("it answers {status}"))),
        }
        let known: Known = serde_json::from_slice(&document).map_err(io::Error::other)?;
        match (1..=USER_MAX).contains(&known.user.len()) {
            true => Ok(Some(known)),
            false => Err(io::Error::other("it names nobody")),
        }
    }
}

/// The place with a token in its query.
fn with_token(place: &Uri, token: &SecretKey) -> Result<Uri, http::Error> {
    let mut text = place.path().to_owned();
    text.push('?');
    if let Some(query) = place.query() {
        text.push_str(query);
        text.push('&');
    }
    text.push_str("token=");
    text.push_str(&encoded(token.reveal()));
    let mut parts = place.clone().into_parts();
    parts.path_and_query = Some(PathAndQuery::try_from(text)?);
    Ok(Uri::from_parts(parts)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_says_nothing_else_in_a_query() {
        let token = SecretKey::new("a&b=c d#é");
        for (place, asked) in [
            ("https://a", "https://a/?token=a%26b%3Dc%20d%23%C3%A9"),
            (
                "https://a/b?c=d",
                "https://a/b?c=d&token=a%26b%3Dc%20d%23%C3%A9",
            ),
        ] {
            let place = with_token(&place.parse().unwrap(), &token).unwrap();
            assert_eq!(place.to_string(), asked);
        }
    }
}
