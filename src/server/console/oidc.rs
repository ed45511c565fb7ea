//! Sign-in through an OIDC provider. A cookie holds the state, so any node can finish it.

use std::io;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use iam::IncomingBody;
use s3_types::{ErrorCode, S3Error};
use serde::{Deserialize, Serialize};
use serde_json::json;
use server_http::console_counters::AuthResult;
use sts::{AuthorizationRequest, OidcProvider};

use crate::backend::ApiSettings;
use crate::context::{RequestContext, read_json};
use crate::cookie::{Cookie, TOO_LARGE};
use crate::error::Error;
use crate::response::{ConsoleResponse, json_response, redirect};
use crate::session::{Session, SignInMethod};

/// The path of the redirect URI. It is MinIO's, so that existing client registrations work.
pub(crate) const CALLBACK_PATH: &str = "oauth_callback";
/// How long a user may take at the provider, in milliseconds.
const SIGN_IN_TIMEOUT_MS: u64 = 15 * 60 * 1000;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct StartRequest {
    provider: String,
    #[serde(default)]
    return_to: String,
    page_url: String,
}

/// A sign-in that is waiting for the provider.
#[derive(Serialize, Deserialize)]
struct PendingSignIn {
    provider: String,
    request: AuthorizationRequest,
    /// The console route to open afterwards, without `#/`.
    route: String,
    expires_ms: u64,
}

impl Cookie for PendingSignIn {
    const KIND: &str = "oidc";
    // The callback is a navigation from the provider's site.
    const SAME_SITE: &str = "Lax";

    fn expires_ms(&self) -> u64 {
        self.expires_ms
    }
}

/// Why a sign-in failed. The page gets only a code, so a link cannot make it show arbitrary text.
#[derive(Clone, Copy)]
enum Failure {
    UnknownState,
    Refused,
    Unavailable,
    Throttled,
    InvalidToken,
    NoPolicy,
    TooLarge,
}

impl Failure {
    fn code(self) -> &'static str {
        match self {
            Self::UnknownState => "oidc-state",
            Self::Refused => "oidc-refused",
            Self::Unavailable | Self::Throttled => "oidc-unavailable",
            Self::InvalidToken => "oidc-token",
            Self::NoPolicy => "oidc-no-policy",
            Self::TooLarge => "oidc-too-large",
        }
    }

    fn from_provider(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::PermissionDenied => Self::Refused,
            io::ErrorKind::InvalidData => Self::InvalidToken,
            _ => Self::Unavailable,
        }
    }

    fn from_session(error: &Error) -> Self {
        match error.code {
            TOO_LARGE => Self::TooLarge,
            code if code == ErrorCode::XMinioAdminConfigTooLarge.as_str() => Self::TooLarge,
            code if code == ErrorCode::AccessDenied.as_str() => Self::NoPolicy,
            _ if error.status.is_server_error() => Self::Unavailable,
            _ => Self::InvalidToken,
        }
    }
}

/// Starts a sign-in, and returns the URL that the page must open.
pub(crate) async fn start(
    ctx: &RequestContext<'_>,
    body: IncomingBody,
) -> Result<ConsoleResponse, Error> {
    let start: StartRequest = read_json(body).await?;
    let base_url = ctx.base_url(&start.page_url)?;
    let settings = ctx.console.backend.settings();
    let unknown = || Error::invalid("This identity provider is not configured. Reload the page.");
    let provider = find_provider(&settings, &start.provider).ok_or_else(unknown)?;
    let config = &provider.config().code_flow;
    let public_url = ctx.console.options.config.public_url.as_ref();
    let redirect_uri = match (config.is_redirect_dynamic, &config.redirect_uri, public_url) {
        (false, Some(uri), _) => uri.clone(),
        (false, None, Some(url)) => format!("{url}{CALLBACK_PATH}"),
        _ => format!("{base_url}{CALLBACK_PATH}"),
    };
    let request = AuthorizationRequest {
        redirect_uri,
        state: random_text()?,
        nonce: random_text()?,
        verifier: random_text()?,
    };
    let url = provider
        .authorization_url(&request)
        .await
        .map_err(|error| {
            let message = format!(
                "Cannot use the identity provider: {error}. Try again, or sign in with a password."
            );
            S3Error::new(ErrorCode::ServiceUnavailable, message)
        })?;
    let pending = PendingSignIn {
        provider: start.provider,
        request,
        route: start.return_to.strip_prefix("#/").unwrap_or("").to_owned(),
        expires_ms: ctx.cookies().backend.now().as_millis() + SIGN_IN_TIMEOUT_MS,
    };
    let mut response = json_response(&json!({ "url": url }));
    ctx.cookies()
        .set(&pending, &base_url, response.headers_mut())
        .await?;
    Ok(response)
}

/// Handles the browser's return from the provider.
pub(crate) async fn callback(ctx: &RequestContext<'_>) -> ConsoleResponse {
    let report = |failure: Failure| redirect(&format!("./#/sign-in?error={}", failure.code()));
    let pending = ctx.cookies().get::<PendingSignIn>();
    let result = match pending {
        Some(pending) if ctx.query.value("state") == Some(&pending.request.state) => {
            finish(ctx, &pending).await
        }
        _ => Err(Failure::UnknownState),
    };
    let outcome = match result {
        Ok(_) => AuthResult::Success,
        Err(Failure::Throttled) => AuthResult::Throttled,
        Err(Failure::Unavailable | Failure::TooLarge) => AuthResult::Error,
        Err(_) => AuthResult::Rejected,
    };
    ctx.console
        .counters()
        .record_sign_in(SignInMethod::Oidc.name(), outcome);
    let mut response = result.unwrap_or_else(report);
    ctx.cookies()
        .remove::<PendingSignIn>(response.headers_mut());
    response
}

async fn finish(
    ctx: &RequestContext<'_>,
    pending: &PendingSignIn,
) -> Result<ConsoleResponse, Failure> {
    let settings = ctx.console.backend.settings();
    let provider = find_provider(&settings, &pending.provider).ok_or(Failure::Unavailable)?;
    let from = Some(ctx.caller.address.ip());
    let log = |error: &str| provider.log_failure("OIDC sign-in to the console failed", from, error);
    let Some(code) = ctx.query.value("code") else {
        let error = ctx.query.value("error").unwrap_or("no authorization code");
        let description = ctx.query.value("error_description").unwrap_or_default();
        log(&format!("the provider returned {error}: {description}"));
        return Err(Failure::Refused);
    };
    // Any caller can get this far, so the requests to the provider are limited like passwords.
    let attempt = ctx
        .console
        .throttle
        .admit(ctx.caller.address.ip(), &pending.request.state)
        .await;
    let attempt = attempt.map_err(|_| Failure::Throttled)?;
    let tokens = provider
        .redeem_code(&pending.request, code)
        .await
        .map_err(|error| {
            log(&error.to_string());
            Failure::from_provider(&error)
        })?;
    attempt.refund();
    let role = provider.role_arn();
    let mut params = vec![("WebIdentityToken", &*tokens.id_token), ("RoleArn", &role)];
    if provider.config().use_userinfo
        && let Some(token) = &tokens.access_token
    {
        params.push(("WebIdentityAccessToken", token));
    }
    let create = async {
        let session = Session::create(ctx, ctx.client(None), SignInMethod::Oidc, &params).await?;
        let mut response = redirect(&format!("./#/{}", pending.route));
        ctx.cookies()
            .set(
                &session,
                &pending.request.redirect_uri,
                response.headers_mut(),
            )
            .await?;
        Ok(response)
    };
    create.await.map_err(|error: Error| {
        log(&error.message);
        Failure::from_session(&error)
    })
}

fn find_provider<'a>(settings: &'a ApiSettings, name: &str) -> Option<&'a OidcProvider> {
    settings
        .oidc
        .iter()
        .find(|provider| provider.config().name == name)
}

fn random_text() -> Result<String, Error> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(Error::internal)?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}
