//! The errors that the console itself returns. They have the JSON format of admin API errors.

use http::StatusCode;
use s3_types::{ErrorCode, S3Error};
use serde_json::json;
use server_http::console_counters::AuthResult;

use crate::response::{ConsoleResponse, json_response};

/// An error response.
#[derive(Debug)]
pub(crate) struct Error {
    pub(crate) status: StatusCode,
    pub(crate) code: &'static str,
    pub(crate) message: String,
}

impl Error {
    pub(crate) fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        Self {
            status,
            code,
            message: message.into(),
        }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "InvalidRequest", message)
    }

    pub(crate) fn not_found() -> Self {
        Self::new(
            StatusCode::NOT_FOUND,
            "NotFound",
            "The console has no such resource.",
        )
    }

    /// The only error with status 401, on which the page shows the sign-in form.
    pub(crate) fn session_expired() -> Self {
        let message = "Your session has ended. Sign in again.";
        Self::new(StatusCode::UNAUTHORIZED, "SessionExpired", message)
    }

    /// Covers all reasons for rejecting a password, so that it does not reveal which users exist.
    pub(crate) fn invalid_credentials() -> Self {
        let message = "The user name or password is incorrect, or this account may not sign in.";
        Self::new(StatusCode::FORBIDDEN, "InvalidCredentials", message)
    }

    /// Logs an unexpected failure, and returns an error without its details.
    pub(crate) fn internal(error: impl std::fmt::Display) -> Self {
        tracing::error!(%error, "console request failed");
        S3Error::from(ErrorCode::InternalError).into()
    }

    pub(crate) fn into_response(self) -> ConsoleResponse {
        let mut response = json_response(&json!({"Code": self.code, "Message": self.message}));
        *response.status_mut() = self.status;
        response
    }
}

/// Classifies the result of checking a credential, for metrics.
pub(crate) fn auth_result<T>(result: &Result<T, Error>) -> AuthResult {
    match result {
        Ok(_) => AuthResult::Success,
        Err(error) if error.code == ErrorCode::SlowDown.as_str() => AuthResult::Throttled,
        Err(error) if error.status.is_client_error() => AuthResult::Rejected,
        Err(_) => AuthResult::Error,
    }
}

impl From<S3Error> for Error {
    fn from(error: S3Error) -> Self {
        Self::new(error.code.status(), error.code.as_str(), error.message)
    }
}
