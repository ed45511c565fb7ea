//! Guests: users of an OpenID provider (OpenID Connect Core 1.0). Who one is, and which policies they have, is in a
//! token that the provider signed.

#[cfg(feature = "fuzz")]
pub(crate) mod fuzz;
mod token;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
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
use tokio_rustls::TlsConnector;
use types::Timestamp;

use self::token::{Jwk, Token};
use crate::http_client::fetch;

/// How long keys count until the provider is asked again: it may have taken one back.
const JWKS_TTL: Duration = Duration::from_secs(3600);
/// It is asked no more often than this, whoever makes keys up.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(5);

/// How the roles of those begin who say who somebody is.
pub(crate) const ROLE_ARN_PREFIX: &str = "arn:minio:iam:::role/";

/// A provider that an operator trusts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OidcConfig {
    /// What operators call it, in lower case. One may have no name.
    pub name: String,
    /// Where it describes itself.
    pub discovery_url: Uri,
    /// For which client its tokens must be.
    pub client_id: String,
    /// The claim that names a guest's policies.
    pub policy_claim: String,
    /// Whether the provider is asked for claims: tokens may have some alone.
    pub use_userinfo: bool,
    /// The policies of every guest, whatever is claimed.
    pub role_policies: Option<BTreeSet<String>>,
}

/// Who a ticket is for, and what policies may ask of them.
pub(crate) struct OidcUser {
    pub(crate) owner: Owner,
    pub(crate) claims: BTreeMap<String, Vec<String>>,
}

impl OidcConfig {
    /// Whether it describes itself where its issuer says that it does (OpenID Connect Discovery 1.0, section 4).
    fn matches_issuer(&self, issuer: &str) -> bool {
        let url = self.discovery_url.to_string();
        let path = url.strip_prefix(issuer.trim_end_matches('/'));
        path.is_some_and(|path| path.starts_with('/'))
    }
}

/// The name of a guest: two providers may know two people by the same one. No user here can have such a name.
pub(crate) fn user_name(provider: &str, subject: &str) -> String {
    format!("{}={subject}", provider_name(provider))
}

fn provider_name(provider: &str) -> String {
    match provider {
        "" => "openid".to_owned(),
        provider => format!("openid-{provider}"),
    }
}

/// What a guest shows.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OidcCredentials {
    /// Who they are.
    pub(crate) token: SecretKey,
    /// That they may have their provider asked about them.
    pub(crate) access_token: Option<SecretKey>,
    /// Which provider's role they want. One that is none of ours says nothing: clients bring those of other servers.
    pub(crate) role: Option<String>,
}

/// Who shows a ticket, if one of these providers signed it for this server.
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
    // Whoever seems to have signed it goes first, so that nobody waits for another provider; then those who claim policies.
    candidates.sort_by_key(|oidc| {
        let is_role = oidc.config.role_policies.is_some();
        (!oidc.config.matches_issuer(token.issuer()), is_role)
    });
    let mut last_error = S3Error::from(ErrorCode::InvalidIdentityToken);
    for oidc in candidates {
        match oidc.authenticate(credentials, identities, now).await {
            Err(error) if error.code == ErrorCode::InvalidIdentityToken => {}
            // Another one may still know them.
            Err(error) if error.code == ErrorCode::ServiceUnavailable => last_error = error,
            result => return result,
        }
    }
    Err(last_error)
}

/// Tells whose tokens are.
pub struct OidcProvider {
    config: OidcConfig,
    tls: TlsConnector,
    cache: Mutex<ProviderCache>,
}

/// What the provider said last.
#[derive(Default)]
struct ProviderCache {
    issuer: String,
    keys: Vec<Jwk>,
    /// Where it tells more of a guest.
    userinfo: Option<Uri>,
    /// When it did.
    fetched_at: Option<Instant>,
    /// When it was asked last.
    attempted_at: Option<Instant>,
}

#[derive(Deserialize)]
struct DiscoveryDocument {
    issuer: String,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
}

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Jwk>,
}

impl OidcProvider {
    /// The provider is asked when the first guest comes.
    pub fn new(config: OidcConfig, tls: ClientConfig) -> Self {
        Self {
            config,
            tls: TlsConnector::from(Arc::new(tls)),
            cache: Mutex::default(),
        }
    }

    /// What the names of its guests begin with.
    pub(crate) fn provider_name(&self) -> String {
        provider_name(&self.config.name)
    }

    /// Fails unless the provider says its keys now.
    pub async fn probe(&self) -> io::Result<()> {
        self.discover().await.map(drop)
    }

    /// Who a ticket is for, if the provider signed it for this server.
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
        // Not all tokens name their key, so that only their signature tells that there is a new one.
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
            // A claim such as `groups` names much that is no policy.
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

    /// What the provider says of whoever shows a ticket.
    async fn fetch_userinfo(
        &self,
        url: Option<Uri>,
        credentials: &OidcCredentials,
    ) -> Result<Map<String, Value>, S3Error> {
        let missing = || {
            let reason = "WebIdentityAccessToken is missing: the provider is asked with it.";
            S3Error::new(ErrorCode::InvalidParameterValue, reason)
        };
        let access_token = credentials.access_token.as_ref().ok_or_else(missing)?;
        let no_endpoint = || io::Error::other("it does not say where it tells of guests");
        let fetched = match url.ok_or_else(no_endpoint) {
            Ok(url) => self.fetch_json(&url, Some(access_token)).await,
            Err(error) => Err(error),
        };
        fetched.map_err(|error| {
            let provider = &self.config.discovery_url;
            tracing::warn!(%provider, %error, "an OpenID provider does not tell of a guest");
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
                tracing::warn!(%provider, %error, "an OpenID provider does not say its keys");
            }
        }
    }

    /// The provider's name, the keys that it signs with, and where it tells more.
    async fn discover(&self) -> io::Result<ProviderCache> {
        let url = &self.config.discovery_url;
        let discovery: DiscoveryDocument = self.fetch_json(url, None).await?;
        let parse_url = |text: &str| {
            let uri: Uri = text.parse().map_err(io::Error::other)?;
            match url.scheme() == Some(&Scheme::HTTPS) && uri.scheme() != Some(&Scheme::HTTPS) {
                true => Err(io::Error::other("what it says is not to be had safely")),
                false => Ok(uri),
            }
        };
        let set: KeySet = self
            .fetch_json(&parse_url(&discovery.jwks_uri)?, None)
            .await?;
        let userinfo = discovery.userinfo_endpoint.as_deref().map(parse_url);
        Ok(ProviderCache {
            issuer: discovery.issuer,
            keys: set.keys,
            userinfo: userinfo.transpose()?,
            ..ProviderCache::default()
        })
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
