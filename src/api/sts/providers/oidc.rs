//! OIDC identity providers (OpenID Connect Core 1.0).
//!
//! A token signed by the provider states a federated user's identity and policies.

mod cache;
pub(crate) mod code_flow;
mod errors;
#[cfg(feature = "fuzz")]
pub(crate) mod fuzz;
mod token;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use auth::{ISSUER_KEY, Owner, SecretKey, built_in};
use cluster_state::Identities;
use futures_util::future::BoxFuture;
use http::uri::Scheme;
use http::{StatusCode, Uri};
use iam::provider_config::OidcConfig;
use iam::{Claims, Issuer};
use parking_lot::Mutex;
use rustls::ClientConfig;
use s3_types::{ErrorCode, S3Error};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};
use support::LogLimiter;
use tokio::time::Instant;
use types::Timestamp;

use self::cache::RefreshingCache;
use self::code_flow::CodeFlowMetadata;
use self::errors::{describe_response, new_log_limiter, sanitize};
use self::token::{Jwk, Token};
use crate::outbound::fetch;
use crate::providers::ROLE_ARN_PREFIX;

/// The claim of a session with the discovery URL that its provider had at the login.
const DISCOVERY_CLAIM: &str = "sarsen:discovery";
const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";

/// An authenticated OIDC user, with the claims that policy conditions can use.
pub(crate) struct OidcUser {
    pub(crate) owner: Owner,
    /// The prefix of the user's name.
    pub(crate) provider: String,
    pub(crate) issuer: String,
    pub(crate) claims: BTreeMap<String, Vec<String>>,
    pub(crate) token_expiry: Timestamp,
}

/// Returns the name of a federated user.
///
/// It includes the provider, because subjects are unique only per provider. No built-in user can
/// have such a name.
pub(crate) fn user_name(provider: &str, subject: &str) -> String {
    format!("{}={subject}", provider_name(provider))
}

/// Returns the prefix of the names of a provider's users.
pub fn provider_name(provider: &str) -> String {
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
    providers: &[Arc<OidcProvider>],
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
    let all = providers.iter().map(Arc::as_ref);
    let mut candidates: Vec<&OidcProvider> = all.filter(is_selected).collect();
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
    cache: OnceLock<RefreshingCache<ProviderMetadata>>,
    log_limiter: Mutex<LogLimiter>,
}

/// The cached discovery document and signing keys.
struct ProviderMetadata {
    issuer: String,
    keys: Vec<Jwk>,
    /// The userinfo endpoint.
    userinfo: Option<Uri>,
    code_flow: CodeFlowMetadata,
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
    /// Creates the provider. Its keys are fetched on the first login, and then periodically.
    pub fn new(config: OidcConfig, tls: ClientConfig) -> Self {
        Self {
            config,
            tls,
            cache: OnceLock::new(),
            log_limiter: Mutex::new(new_log_limiter()),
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
    /// Fails if the discovery document or the signing keys cannot be fetched or used.
    pub async fn probe(&self) -> io::Result<()> {
        discover(&self.config.discovery_url, &self.tls)
            .await
            .map(drop)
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
        let metadata = self.verify_signature(&token).await?;
        let mut claims = token.validate_claims(&metadata.issuer, &self.config.client_id, now)?;
        if self.config.use_userinfo {
            let url = metadata.userinfo.clone();
            let userinfo = self.fetch_userinfo(url, credentials).await?;
            claims
                .merge_userinfo(userinfo)
                .ok_or(ErrorCode::InvalidIdentityToken)?;
        }
        if let Some(claim) = claims.find_omitted() {
            let reason = format!(
                "The provider left the claim `{claim}` out of the token, so policies cannot be \
                 evaluated. Configure it to send fewer values."
            );
            return Err(S3Error::new(ErrorCode::AccessDenied, reason));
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
        let mut values = claims.condition_values();
        values.insert(DISCOVERY_CLAIM.to_owned(), self.discovery_claim());
        Ok(OidcUser {
            provider: self.provider_name(),
            issuer: metadata.issuer.clone(),
            owner: Owner::Federated(user_name(&self.config.name, &claims.sub), policies),
            claims: values,
            token_expiry: claims.expiry(),
        })
    }

    /// Returns a digest of the discovery URL, which users can read in their session token.
    fn discovery_claim(&self) -> Vec<String> {
        let digest = Sha256::digest(self.config.discovery_url.to_string());
        vec![hex::encode(digest.split_at(16).0)]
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
            Ok(url) => fetch_json(&url, Some(access_token), &self.tls).await,
            Err(error) => Err(error),
        };
        fetched.map_err(|error| {
            self.log_failure("failed to fetch OIDC user info", None, &error.to_string());
            ErrorCode::InvalidIdentityToken.into()
        })
    }

    /// Verifies a token's signature, and returns the metadata that holds its key.
    async fn verify_signature(
        &self,
        token: &Token<'_>,
    ) -> Result<Arc<ProviderMetadata>, ErrorCode> {
        let is_signed = |metadata: &Arc<ProviderMetadata>| {
            let mut keys = metadata.keys.iter().filter(|key| token.matches_key(key));
            keys.any(|key| token.is_signed_by(key))
        };
        if let Some(metadata) = self.cache().get().filter(is_signed) {
            return Ok(metadata);
        }
        // Not all tokens have a key ID, so a failed signature check may be the only sign of a key
        // rotation.
        match self.cache().refresh().await {
            Some(metadata) if is_signed(&metadata) => Ok(metadata),
            Some(_) => Err(ErrorCode::InvalidIdentityToken),
            None => Err(ErrorCode::ServiceUnavailable),
        }
    }

    /// Returns the cache, and starts its task on first use.
    fn cache(&self) -> &RefreshingCache<ProviderMetadata> {
        self.cache.get_or_init(|| {
            let url = self.config.discovery_url.clone();
            let tls = self.tls.clone();
            RefreshingCache::spawn(move || discover_or_log(url.clone(), tls.clone()))
        })
    }

    /// Logs a failed sign-in, within limits on length and rate. `error` must not contain tokens.
    pub fn log_failure(&self, event: &'static str, from: Option<IpAddr>, error: &str) {
        let Some(suppressed) = self.log_limiter.lock().admit(Instant::now()) else {
            return;
        };
        let provider = &self.config.discovery_url;
        let from = from.map(tracing::field::display);
        tracing::warn!(%provider, from, error = sanitize(error), suppressed, "{event}");
    }
}

impl Issuer for OidcProvider {
    fn fetch_name(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async move { Some(self.cache().refresh().await?.issuer.clone()) })
    }

    fn has_issued<'a>(&'a self, claims: &'a Claims) -> BoxFuture<'a, Result<bool, S3Error>> {
        Box::pin(async move {
            let Some(issuer) = claims.get(ISSUER_KEY).and_then(|values| values.first()) else {
                return Ok(false);
            };
            if let Some(metadata) = self.cache().get() {
                return Ok(metadata.issuer == *issuer);
            }
            // These need no request, so that credentials outlast an outage of the provider.
            let standard_url = format!("{}{DISCOVERY_PATH}", issuer.trim_end_matches('/'));
            if self.config.discovery_url == *standard_url
                || claims.get(DISCOVERY_CLAIM) == Some(&self.discovery_claim())
            {
                return Ok(true);
            }
            let metadata = self.cache().refresh().await;
            Ok(metadata.ok_or(ErrorCode::ServiceUnavailable)?.issuer == *issuer)
        })
    }
}

async fn discover_or_log(url: Uri, tls: ClientConfig) -> Option<ProviderMetadata> {
    let result = discover(&url, &tls).await;
    if let Err(error) = &result {
        let error = sanitize(&error.to_string());
        tracing::warn!(provider = %url, error, "failed to fetch OIDC signing keys");
    }
    result.ok()
}

/// Fetches the discovery document and the signing keys.
async fn discover(url: &Uri, tls: &ClientConfig) -> io::Result<ProviderMetadata> {
    let discovery: DiscoveryDocument = fetch_json(url, None, tls).await?;
    // Microsoft Entra ID does this at its endpoints `common` and `organizations`.
    if discovery.issuer.contains("{tenantid}") {
        return Err(io::Error::other(
            "the issuer is a template for all tenants, which no token matches; use the discovery \
             URL of your tenant, with its ID in place of `common` or `organizations`",
        ));
    }
    let parse_url = |text: &str| parse_endpoint(url, text);
    let set: KeySet = fetch_json(&parse_url(&discovery.jwks_uri)?, None, tls).await?;
    let userinfo = discovery.userinfo_endpoint.as_deref().map(parse_url);
    Ok(ProviderMetadata {
        issuer: discovery.issuer,
        keys: set.keys,
        userinfo: userinfo.transpose()?,
        code_flow: discovery.code_flow,
    })
}

/// Parses a URL of the discovery document, which must not downgrade from HTTPS.
fn parse_endpoint(discovery_url: &Uri, text: &str) -> io::Result<Uri> {
    let url: Uri = text.parse().map_err(io::Error::other)?;
    let is_https = |url: &Uri| url.scheme() == Some(&Scheme::HTTPS);
    if is_https(discovery_url) && !is_https(&url) {
        return Err(io::Error::other(
            "the discovery document refers to a URL without HTTPS",
        ));
    }
    Ok(url)
}

async fn fetch_json<T: DeserializeOwned>(
    url: &Uri,
    access_token: Option<&SecretKey>,
    tls: &ClientConfig,
) -> io::Result<T> {
    let response = fetch(url, access_token, tls).await?;
    if response.status() != StatusCode::OK {
        let secret = access_token.map(SecretKey::reveal);
        return Err(io::Error::other(describe_response(
            &response,
            secret.as_slice(),
        )));
    }
    serde_json::from_slice(response.body()).map_err(io::Error::other)
}
