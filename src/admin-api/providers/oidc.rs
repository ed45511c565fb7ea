//! OIDC identity providers (OpenID Connect Core 1.0).
//!
//! A token signed by the provider states a federated user's identity and policies.

pub(crate) mod code_flow;
#[cfg(feature = "fuzz")]
pub(crate) mod fuzz;
mod token;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use auth::{Owner, SecretKey, built_in};
use cluster_state::Identities;
use http::Uri;
use http::uri::Scheme;
use rustls::ClientConfig;
use s3_types::{ErrorCode, S3Error};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tokio::sync::Mutex;
use tokio::time::Instant;
use types::Timestamp;

use self::code_flow::{CodeFlowConfig, CodeFlowMetadata};
use self::token::{Jwk, Token};
use crate::outbound::fetch;
use crate::providers::ROLE_ARN_PREFIX;

/// How long signing keys are cached. This bounds how long a revoked key is accepted.
const JWKS_TTL: Duration = Duration::from_secs(3600);
/// Minimum time between key refreshes, so that forged tokens cannot flood the provider.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(5);

/// Configuration of an OIDC provider.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OidcConfig {
    /// The configured name, in lower case. Empty for the default provider.
    pub name: String,
    /// The URL of the discovery document.
    pub discovery_url: Uri,
    /// The client ID that tokens must be issued for.
    pub client_id: String,
    /// The claim that lists a user's policies.
    pub policy_claim: String,
    /// Whether to fetch additional claims from the userinfo endpoint.
    pub use_userinfo: bool,
    /// If set, every user gets these policies and the policy claim is ignored.
    pub role_policies: Option<BTreeSet<String>>,
    /// The settings for console sign-in.
    pub code_flow: CodeFlowConfig,
}

/// An authenticated OIDC user, with the claims that policy conditions can use.
pub(crate) struct OidcUser {
    pub(crate) owner: Owner,
    pub(crate) claims: BTreeMap<String, Vec<String>>,
}

impl OidcConfig {
    /// Returns whether the discovery URL is below `issuer` (OpenID Connect Discovery 1.0, section
    /// 4).
    fn matches_issuer(&self, issuer: &str) -> bool {
        let url = self.discovery_url.to_string();
        let path = url.strip_prefix(issuer.trim_end_matches('/'));
        path.is_some_and(|path| path.starts_with('/'))
    }
}

/// Returns the name of a federated user.
///
/// It includes the provider, because subjects are unique only per provider. No built-in user can
/// have such a name.
pub(crate) fn user_name(provider: &str, subject: &str) -> String {
    format!("{}={subject}", provider_name(provider))
}

fn provider_name(provider: &str) -> String {
    match provider {
        "" => "openid".to_owned(),
        provider => format!("openid-{provider}"),
    }
}

/// The credentials in an OIDC STS request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OidcCredentials {
    /// The JWT that identifies the user.
    pub(crate) token: SecretKey,
    /// The token for the userinfo endpoint.
    pub(crate) access_token: Option<SecretKey>,
    /// The role ARN, which selects a provider. Unknown ARNs are ignored, because clients send those
    /// of other servers.
    pub(crate) role: Option<String>,
}

/// Authenticates a user whose token one of `providers` issued for this server.
pub(crate) async fn authenticate(
    providers: &[OidcProvider],
    credentials: &OidcCredentials,
    identities: &Identities,
    now: Timestamp,
) -> Result<OidcUser, S3Error> {
    if providers.is_empty() {
        return Err(S3Error::not_implemented("OpenID without a provider"));
    }
    let role = credentials.role.as_deref();
    let name = role.and_then(|role| role.strip_prefix(ROLE_ARN_PREFIX));
    let name = name.filter(|name| providers.iter().any(|oidc| oidc.config.name == *name));
    let is_selected = |oidc: &&OidcProvider| name.is_none_or(|name| oidc.config.name == name);
    let mut candidates: Vec<&OidcProvider> = providers.iter().filter(is_selected).collect();
    let token = Token::parse(credentials.token.reveal()).ok_or(ErrorCode::InvalidIdentityToken)?;
    // Try the token's apparent issuer first, so that an unrelated slow provider causes no delay.
    // Among equals, claim-based providers precede role-based ones.
    candidates.sort_by_key(|oidc| {
        let is_role = oidc.config.role_policies.is_some();
        (!oidc.config.matches_issuer(token.issuer()), is_role)
    });
    let mut last_error = S3Error::from(ErrorCode::InvalidIdentityToken);
    for oidc in candidates {
        match oidc.authenticate(credentials, identities, now).await {
            Err(error) if error.code == ErrorCode::InvalidIdentityToken => {}
            // Another provider may still accept the token.
            Err(error) if error.code == ErrorCode::ServiceUnavailable => last_error = error,
            result => return result,
        }
    }
    Err(last_error)
}

/// Verifies the tokens of one OIDC provider.
pub struct OidcProvider {
    config: OidcConfig,
    tls: ClientConfig,
    cache: Mutex<ProviderCache>,
}

/// The cached discovery document and signing keys.
#[derive(Default)]
struct ProviderCache {
    issuer: String,
    keys: Vec<Jwk>,
    /// The userinfo endpoint.
    userinfo: Option<Uri>,
    code_flow: CodeFlowMetadata,
    /// Time of the last successful refresh.
    fetched_at: Option<Instant>,
    /// Time of the last refresh attempt.
    attempted_at: Option<Instant>,
}

#[derive(Deserialize)]
struct DiscoveryDocument {
    issuer: String,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    #[serde(flatten)]
    code_flow: CodeFlowMetadata,
}

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Jwk>,
}

impl OidcProvider {
    /// Creates the provider. Its keys are fetched on the first login.
    pub fn new(config: OidcConfig, tls: ClientConfig) -> Self {
        Self {
            config,
            tls,
            cache: Mutex::default(),
        }
    }

    /// Returns the prefix of the names of this provider's users.
    pub(crate) fn provider_name(&self) -> String {
        provider_name(&self.config.name)
    }

    /// Tests the connection to the provider.
    ///
    /// # Errors
    ///
    /// Fails if the discovery document or the signing keys cannot be fetched.
    pub async fn probe(&self) -> io::Result<()> {
        self.discover().await.map(drop)
    }

    /// Authenticates a user whose token this provider issued for this server.
    async fn authenticate(
        &self,
        credentials: &OidcCredentials,
        identities: &Identities,
        now: Timestamp,
    ) -> Result<OidcUser, S3Error> {
        let token =
            Token::parse(credentials.token.reveal()).ok_or(ErrorCode::InvalidIdentityToken)?;
        let mut cache = self.cache.lock().await;
        let is_fresh =
            |cache: &ProviderCache| cache.fetched_at.is_some_and(|at| at.elapsed() < JWKS_TTL);
        let is_signed = |cache: &ProviderCache| {
            let mut keys = cache.keys.iter().filter(|key| token.matches_key(key));
            keys.any(|key| token.is_signed_by(key))
        };
        // Not all tokens have a key ID, so a failed signature check may be the only sign of a key
        // rotation.
        if !is_fresh(&cache) || !is_signed(&cache) {
            self.refresh(&mut cache).await;
        }
        if !is_fresh(&cache) {
            return Err(ErrorCode::ServiceUnavailable.into());
        }
        if !is_signed(&cache) {
            return Err(ErrorCode::InvalidIdentityToken.into());
        }
        let mut claims = token.validate_claims(&cache.issuer, &self.config.client_id, now)?;
        let url = cache.userinfo.clone();
        drop(cache);
        if self.config.use_userinfo {
            let userinfo = self.fetch_userinfo(url, credentials).await?;
            claims
                .merge_userinfo(userinfo)
                .ok_or(ErrorCode::InvalidIdentityToken)?;
        }
        let role = self.config.role_policies.clone();
        let policies = role.unwrap_or_else(|| {
            // A claim such as `groups` also contains names that are not policies.
            let mut names = claims.names(&self.config.policy_claim);
            names.retain(|name| identities.policies.contains_key(name) || built_in(name).is_some());
            names
        });
        if policies.is_empty() {
            return Err(ErrorCode::AccessDenied.into());
        }
        Ok(OidcUser {
            owner: Owner::Federated(user_name(&self.config.name, &claims.sub), policies),
            claims: claims.condition_values(),
        })
    }

    /// Fetches the user's claims from the userinfo endpoint.
    async fn fetch_userinfo(
        &self,
        url: Option<Uri>,
        credentials: &OidcCredentials,
    ) -> Result<Map<String, Value>, S3Error> {
        let missing = || {
            let reason = "WebIdentityAccessToken is missing. It is required to query the provider's \
                 userinfo endpoint.";
            S3Error::new(ErrorCode::InvalidParameterValue, reason)
        };
        let access_token = credentials.access_token.as_ref().ok_or_else(missing)?;
        let no_endpoint = || io::Error::other("the discovery document has no userinfo endpoint");
        let fetched = match url.ok_or_else(no_endpoint) {
            Ok(url) => self.fetch_json(&url, Some(access_token)).await,
            Err(error) => Err(error),
        };
        fetched.map_err(|error| {
            let provider = &self.config.discovery_url;
            tracing::warn!(%provider, %error, "failed to fetch OIDC user info");
            ErrorCode::InvalidIdentityToken.into()
        })
    }

    async fn refresh(&self, cache: &mut ProviderCache) {
        if cache
            .attempted_at
            .is_some_and(|attempted_at| attempted_at.elapsed() < REFRESH_INTERVAL_MIN)
        {
            return;
        }
        let attempted_at = Some(Instant::now());
        cache.attempted_at = attempted_at;
        match self.discover().await {
            Ok(fetched) => {
                *cache = ProviderCache {
                    fetched_at: attempted_at,
                    attempted_at,
                    ..fetched
                }
            }
            Err(error) => {
                let provider = &self.config.discovery_url;
                tracing::warn!(%provider, %error, "failed to fetch OIDC signing keys");
            }
        }
    }

    /// Fetches the discovery document and the signing keys.
    async fn discover(&self) -> io::Result<ProviderCache> {
        let url = &self.config.discovery_url;
        let discovery: DiscoveryDocument = self.fetch_json(url, None).await?;
        let parse_url = |text: &str| self.parse_endpoint(text);
        let set: KeySet = self
            .fetch_json(&parse_url(&discovery.jwks_uri)?, None)
            .await?;
        let userinfo = discovery.userinfo_endpoint.as_deref().map(parse_url);
        Ok(ProviderCache {
            issuer: discovery.issuer,
            keys: set.keys,
            userinfo: userinfo.transpose()?,
            code_flow: discovery.code_flow,
            ..ProviderCache::default()
        })
    }

    /// Parses a URL of the discovery document, which must not downgrade from HTTPS.
    fn parse_endpoint(&self, text: &str) -> io::Result<Uri> {
        let url: Uri = text.parse().map_err(io::Error::other)?;
        let is_https = |url: &Uri| url.scheme() == Some(&Scheme::HTTPS);
        match is_https(&self.config.discovery_url) && !is_https(&url) {
            true => Err(io::Error::other(
                "the discovery document refers to a URL without HTTPS",
            )),
            false => Ok(url),
        }
    }

    async fn fetch_json<T: DeserializeOwned>(
        &self,
        url: &Uri,
        access_token: Option<&SecretKey>,
    ) -> io::Result<T> {
        let document = fetch(url, access_token, &self.tls).await?;
        serde_json::from_slice(&document).map_err(io::Error::other)
    }
}
