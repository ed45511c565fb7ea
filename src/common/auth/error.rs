//! Authentication errors.

/// An authentication failure. Each variant documents its S3 error code; none contains a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// `InvalidRequest`: the request carries more than one credential.
    #[error("only one authentication mechanism is allowed")]
    MultipleCredentials,
    /// `InvalidRequest`: an unknown scheme, or SigV2 where it is not accepted.
    #[error("the authorization mechanism is not supported, use AWS4-HMAC-SHA256")]
    UnsupportedMechanism,
    /// `AuthorizationHeaderMalformed`.
    #[error("the authorization header is malformed: {0}")]
    HeaderMalformed(&'static str),
    /// `AuthorizationQueryParametersError`.
    #[error("the authorization query parameters are malformed: {0}")]
    QueryMalformed(&'static str),
    /// `InvalidArgument`.
    #[error("the signature of the form is malformed: {0}")]
    FormMalformed(&'static str),
    /// `AuthorizationHeaderMalformed`, or `AuthorizationQueryParametersError` when presigned, with
    /// the element `Region`.
    #[error("the region is wrong, expecting {expected}")]
    RegionMismatch {
        /// The server's region.
        expected: String,
        /// Whether the request was presigned.
        presigned: bool,
    },
    /// `AccessDenied`: neither `x-amz-date` nor `date` holds a valid timestamp.
    #[error("authentication needs a valid date or x-amz-date header")]
    MissingDate,
    /// `InvalidRequest`: header authentication requires `x-amz-content-sha256`.
    #[error("missing required header for this request: x-amz-content-sha256")]
    MissingContentSha256,
    /// `InvalidArgument`.
    #[error(
        "x-amz-content-sha256 must be UNSIGNED-PAYLOAD, STREAMING-UNSIGNED-PAYLOAD-TRAILER, STREAMING-AWS4-HMAC-SHA256-PAYLOAD, STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER or a valid sha256 value"
    )]
    InvalidContentSha256,
    /// `AccessDenied`, with the element `HeadersNotSigned`.
    #[error("there were headers present in the request which were not signed: {0}")]
    HeadersNotSigned(String),
    /// `RequestTimeTooSkewed`.
    #[error("the difference between the request time and the server's time is too large")]
    Skewed,
    /// `AccessDenied`: the presigned URL has expired.
    #[error("request has expired")]
    Expired,
    /// `AccessDenied`: the presigned URL is dated in the future.
    #[error("request is not valid yet")]
    NotValidYet,
    /// `InvalidTokenId`: the session token was not issued by this deployment, or was revoked.
    #[error("the session token is not valid")]
    InvalidToken,
    /// `ExpiredToken`: the session has expired.
    #[error("the session has expired")]
    ExpiredToken,
    /// `SignatureDoesNotMatch`, of a request, a chunk or a trailer.
    #[error("the request signature does not match")]
    SignatureMismatch,
}
