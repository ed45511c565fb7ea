//! The authorization code flow with PKCE, by which console users obtain an ID token (OpenID Connect
//! Core 1.0, section 3.1; RFC 7636).

use std::io;

use auth::{SecretKey, url_encode};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use http::Uri;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::errors::describe_response;
use super::token::Token;
use super::{OidcConfig, OidcProvider, parse_endpoint};
use crate::outbound::post_form;
use crate::providers::ROLE_ARN_PREFIX;

/// The scopes to request if none are configured, as far as the provider supports them.
const DEFAULT_SCOPES: [&str; 3] = ["profile", "email", "groups"];

/// The part of a discovery document that describes the code flow.
#[derive(Clone, Deserialize)]
pub(super) struct CodeFlowMetadata {
    authorization_endpoint: Option<String>,
    token_endpoint: Option<String>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
    scopes_supported: Option<Vec<String>>,
}

/// The values that tie an authorization response to the sign-in that requested it.
#[derive(Serialize, Deserialize)]
pub struct AuthorizationRequest {
    /// Where the provider sends the browser afterwards.
    pub redirect_uri: String,
    /// A random value that the provider returns with the code.
    pub state: String,
    /// A random value that the provider puts into the ID token.
    pub nonce: String,
    /// The random PKCE code verifier.
    pub verifier: String,
}

/// The response of a token endpoint.
#[derive(Deserialize)]
pub struct OidcTokens {
    /// The JWT that identifies the user. STS verifies its signature.
    pub id_token: String,
    /// The token for the userinfo endpoint.
    pub access_token: Option<String>,
}

impl OidcProvider {
    /// Returns the provider's configuration.
    pub fn config(&self) -> &OidcConfig {
        &self.config
    }

    /// Returns the `RoleArn` that selects this provider in an STS request.
    pub fn role_arn(&self) -> String {
        format!("{ROLE_ARN_PREFIX}{}", self.config.name)
    }

    /// Returns the URL of the provider's sign-in page.
    ///
    /// # Errors
    ///
    /// Fails if the provider is unreachable or has no usable authorization endpoint.
    pub async fn authorization_url(&self, request: &AuthorizationRequest) -> io::Result<String> {
        let metadata = self.code_flow_metadata().await?;
        let endpoint = self.required_endpoint(metadata.authorization_endpoint.as_deref())?;
        let mut scopes = self.config.code_flow.scopes.clone().unwrap_or_else(|| {
            let mut supported = metadata.scopes_supported.unwrap_or_default();
            supported.retain(|scope| DEFAULT_SCOPES.contains(&scope.as_str()));
            supported
        });
        scopes.retain(|scope| scope != "openid");
        scopes.insert(0, "openid".to_owned());
        let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(&request.verifier));
        let query = encode_form(&[
            ("response_type", "code"),
            ("client_id", &self.config.client_id),
            ("redirect_uri", &request.redirect_uri),
            ("scope", &scopes.join(" ")),
            ("state", &request.state),
            ("nonce", &request.nonce),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ]);
        let separator = if endpoint.query().is_some() { '&' } else { '?' };
        Ok(format!("{endpoint}{separator}{query}"))
    }

    /// Exchanges an authorization code for tokens.
    ///
    /// # Errors
    ///
    /// - `PermissionDenied` if the provider rejects the code or the client.
    /// - `InvalidData` if there is no ID token, or it was issued for another sign-in.
    /// - Any other kind if the provider is unavailable.
    pub async fn redeem_code(
        &self,
        request: &AuthorizationRequest,
        code: &str,
    ) -> io::Result<OidcTokens> {
        let metadata = self.code_flow_metadata().await?;
        let endpoint = self.required_endpoint(metadata.token_endpoint.as_deref())?;
        let client_id = self.config.client_id.as_str();
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &request.redirect_uri),
            ("code_verifier", &request.verifier),
        ];
        let methods = metadata.token_endpoint_auth_methods_supported;
        let supports_basic =
            methods.is_none_or(|all| all.iter().any(|method| method == "client_secret_basic"));
        let mut authorization = None;
        match &self.config.code_flow.client_secret {
            Some(secret) if supports_basic => {
                let pair = format!("{}:{}", url_encode(client_id), url_encode(secret.reveal()));
                authorization = Some(format!("Basic {}", STANDARD.encode(pair)));
            }
            Some(secret) => {
                form.extend([("client_id", client_id), ("client_secret", secret.reveal())]);
            }
            None => form.push(("client_id", client_id)),
        }
        let response = post_form(&endpoint, authorization, encode_form(&form), &self.tls).await?;
        let status = response.status();
        if !status.is_success() {
            let kind = if status.is_client_error() {
                io::ErrorKind::PermissionDenied
            } else {
                io::ErrorKind::Other
            };
            let secret = self.config.code_flow.client_secret.as_ref();
            let secrets = [
                code,
                &request.verifier,
                secret.map_or("", SecretKey::reveal),
            ];
            let reason = describe_response(&response, &secrets);
            return Err(io::Error::new(kind, reason));
        }
        let invalid = |reason| io::Error::new(io::ErrorKind::InvalidData, reason);
        let tokens: OidcTokens = serde_json::from_slice(response.body())
            .map_err(|_| invalid("the token endpoint returned no ID token"))?;
        let token = Token::parse(&tokens.id_token);
        if token.is_some_and(|token| token.nonce() == Some(&request.nonce)) {
            Ok(tokens)
        } else {
            Err(invalid("the ID token lacks the nonce of this sign-in"))
        }
    }

    async fn code_flow_metadata(&self) -> io::Result<CodeFlowMetadata> {
        let metadata = match self.cache().get() {
            None => self.cache().refresh().await,
            cached => cached,
        };
        let unavailable = || io::Error::other("the discovery document is unavailable");
        Ok(metadata.ok_or_else(unavailable)?.code_flow.clone())
    }

    fn required_endpoint(&self, url: Option<&str>) -> io::Result<Uri> {
        let missing =
            || io::Error::other("the provider does not offer the authorization code flow");
        let url = url.filter(|url| url.starts_with("https://") || url.starts_with("http://"));
        parse_endpoint(&self.config.discovery_url, url.ok_or_else(missing)?)
    }
}

/// Encodes names and values as a query string or form body.
pub fn encode_form(pairs: &[(&str, &str)]) -> String {
    let encode =
        |(name, value): &(&str, &str)| format!("{}={}", url_encode(name), url_encode(value));
    pairs.iter().map(encode).collect::<Vec<_>>().join("&")
}
