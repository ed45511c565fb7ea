//! Sign-in with a password, sign-out, and the session cookie.

use std::sync::atomic::Ordering;

use admin_types::routes::RevokeSessions;
use admin_types::routes::parameters::SessionRealm;
use http::StatusCode;
use iam::IncomingBody;
use s3_types::{Element, ErrorCode, S3Error, parse_iso8601};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::api_client::{
    ApiClient, ApiRequest, Credentials, check_status, find_text, read_document,
};
use crate::context::{RequestContext, read_json};
use crate::cookie::Cookie;
use crate::error::{Error, auth_result};
use crate::response::{ConsoleResponse, empty_response, json_response};

/// The number of `TokenRevokeType` values that sessions use in turn.
///
/// A sign-out revokes its session's type if the session cannot be revoked on its own. The cluster
/// state keeps 256 revoked types per user, and beyond that revokes all of the user's typed sessions.
/// Reusing types keeps any number of sign-outs below that limit.
const REVOKE_TYPES: u32 = 128;

/// How a user signs in.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SignInMethod {
    #[default]
    Password,
    Ldap,
    Oidc,
}

impl SignInMethod {
    /// Returns the value of the `method` label in metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Password => "password",
            Self::Ldap => "ldap",
            Self::Oidc => "oidc",
        }
    }
}

/// The contents of the session cookie. Nodes of adjacent releases must be able to read it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Session {
    /// The name that the user entered, or the OIDC subject.
    pub(crate) user: String,
    pub(crate) method: SignInMethod,
    pub(crate) credentials: Credentials,
    expires_ms: u64,
}

impl Cookie for Session {
    const KIND: &str = "session";
    const SAME_SITE: &str = "Strict";

    fn expires_ms(&self) -> u64 {
        self.expires_ms
    }
}

impl Session {
    /// Reads the session cookie. The API handlers check whether the session was revoked.
    pub(crate) fn from_request(ctx: &RequestContext<'_>) -> Result<Self, Error> {
        ctx.cookies().get().ok_or_else(Error::session_expired)
    }

    /// Requests temporary credentials from STS. `params` are those of the method's STS action.
    pub(crate) async fn create(
        ctx: &RequestContext<'_>,
        client: ApiClient,
        method: SignInMethod,
        params: &[(&str, &str)],
    ) -> Result<Self, Error> {
        let action = match method {
            SignInMethod::Password => "AssumeRole",
            SignInMethod::Ldap => "AssumeRoleWithLDAPIdentity",
            SignInMethod::Oidc => "AssumeRoleWithWebIdentity",
        };
        let duration = ctx.console.options.config.session_duration;
        let number = ctx.console.sign_ins.fetch_add(1, Ordering::Relaxed) % REVOKE_TYPES;
        let seconds = duration.as_secs().to_string();
        let revoke_type = format!("console-{number}");
        let mut form = vec![
            ("Action", action),
            ("Version", "2011-06-15"),
            ("DurationSeconds", &seconds),
            ("TokenRevokeType", &revoke_type),
        ];
        form.extend(params);
        let body = read_document(client.send_sts(&form).await?).await?;
        let document = Element::parse(&body, &format!("{action}Response"), body.len())?;
        Self::from_sts(&document, method).ok_or_else(|| Error::internal("incomplete STS response"))
    }

    fn from_sts(document: &Element, method: SignInMethod) -> Option<Self> {
        let text = |name| find_text(document, name).map(str::to_owned);
        Some(Self {
            user: text("SubjectFromWebIdentityToken").unwrap_or_default(),
            method,
            credentials: Credentials {
                access_key: text("AccessKeyId")?,
                secret_key: text("SecretAccessKey")?,
                token: Some(text("SessionToken")?),
            },
            expires_ms: parse_iso8601(&text("Expiration")?)?.as_millis(),
        })
    }

    /// Describes the session to the page, without its credentials.
    pub(crate) fn describe(&self) -> ConsoleResponse {
        json_response(&json!({
            "user": self.user,
            "method": self.method,
            "expiresMs": self.expires_ms,
        }))
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SignInRequest {
    username: String,
    password: String,
    #[serde(default)]
    method: SignInMethod,
    page_url: String,
}

/// Signs in root, a local user or an LDAP user.
pub(crate) async fn sign_in(
    ctx: &RequestContext<'_>,
    body: IncomingBody,
) -> Result<ConsoleResponse, Error> {
    let request: SignInRequest = read_json(body).await?;
    let method = request.method.name();
    let result = sign_in_with_password(ctx, request).await;
    ctx.console
        .counters()
        .record_sign_in(method, auth_result(&result));
    result
}

async fn sign_in_with_password(
    ctx: &RequestContext<'_>,
    request: SignInRequest,
) -> Result<ConsoleResponse, Error> {
    let SignInRequest {
        username,
        password,
        method,
        page_url,
    } = request;
    let base_url = ctx.base_url(&page_url)?;
    let created = match method {
        SignInMethod::Password => {
            let client = ctx.client(Some(Credentials::long_term(&username, &password)));
            throttle_password(ctx, &username, Session::create(ctx, client, method, &[])).await
        }
        // The LDAP provider has its own throttle.
        SignInMethod::Ldap => {
            let params = [("LDAPUsername", &*username), ("LDAPPassword", &*password)];
            Session::create(ctx, ctx.client(None), method, &params).await
        }
        SignInMethod::Oidc => Err(Error::invalid("OIDC sign-in does not take a password.")),
    };
    let mut session = created.map_err(|error| match error.status {
        StatusCode::FORBIDDEN => Error::invalid_credentials(),
        _ => error,
    })?;
    session.user = username;
    let mut response = session.describe();
    ctx.cookies()
        .set(&session, &base_url, response.headers_mut())
        .await?;
    Ok(response)
}

/// Runs `call`, which checks a password of `user`, within the limits on wrong passwords.
pub(crate) async fn throttle_password<T>(
    ctx: &RequestContext<'_>,
    user: &str,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let attempt = ctx
        .console
        .throttle
        .admit(ctx.caller.address.ip(), user)
        .await;
    let message = "Too many incorrect passwords. Wait a minute, then try again.";
    let attempt = attempt.map_err(|_| S3Error::new(ErrorCode::SlowDown, message))?;
    call.await.inspect(|_| attempt.succeed())
}

/// Revokes the session on all nodes. Deletes the cookie even if that fails.
pub(crate) async fn sign_out(ctx: &RequestContext<'_>) -> ConsoleResponse {
    let revoke = async {
        let client = ctx.client(Some(Session::from_request(ctx)?.credentials));
        let request = ApiRequest::admin(&RevokeSessions {
            realm: SessionRealm::Builtin,
            user: None,
            revoke_type: None,
            all_types: false,
        })?;
        check_status(client.send(request).await?).await
    };
    let mut response = match revoke.await {
        Err(error) if error.status != StatusCode::UNAUTHORIZED => error.into_response(),
        _ => empty_response(StatusCode::NO_CONTENT),
    };
    ctx.cookies().remove::<Session>(response.headers_mut());
    response
}
