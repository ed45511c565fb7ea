//! S3 error codes and the error type of all API handlers.

use std::borrow::Cow;
use std::fmt;

use http::{HeaderName, StatusCode};
use types::format_size;

/// Expands to a code's wire name: the identifier, or a literal if the name is no valid identifier.
macro_rules! text {
    ($code:ident) => {
        stringify!($code)
    };
    ($code:ident $text:literal) => {
        $text
    };
}

macro_rules! codes {
    ($($code:ident $(= $text:literal)? $status:ident $message:literal)*) => {
        /// An error code that this server can return (S3 API Reference, "Error responses").
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[allow(missing_docs, reason = "a code is documented by its message in the table")]
        pub enum ErrorCode { $($code),* }

        impl ErrorCode {
            /// All error codes.
            pub const ALL: &[ErrorCode] = &[$(ErrorCode::$code),*];

            /// Returns the text of the `<Code>` element.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$code => text!($code $($text)?)),* }
            }

            /// Returns the code's HTTP status.
            pub fn status(self) -> StatusCode {
                match self { $(Self::$code => StatusCode::$status),* }
            }

            /// Returns the default message.
            pub fn message(self) -> &'static str {
                match self { $(Self::$code => $message),* }
            }
        }
    };
}

codes! {
    AccessControlListNotSupported BAD_REQUEST "The bucket does not allow ACLs."
    AccessDenied FORBIDDEN "Access Denied"
    AccessForbidden FORBIDDEN "CORSResponse: This CORS request is not allowed. No CORS rule of the bucket matches its origin, method and headers."
    AllAccessDisabled FORBIDDEN "All access to this resource has been disabled."
    AuthorizationHeaderMalformed BAD_REQUEST "The authorization header that you provided is not valid."
    AuthorizationQueryParametersError BAD_REQUEST "The authorization query parameters that you provided are not valid."
    BadDigest BAD_REQUEST "The Content-MD5 or checksum value that you specified did not match what the server received."
    BadRequest BAD_REQUEST "Bad Request"
    BucketAlreadyExists CONFLICT "The requested bucket name is not available. The bucket namespace is shared by all users of the system. Specify a different name and try again."
    BucketAlreadyOwnedByYou CONFLICT "The bucket that you tried to create already exists, and you own it."
    BucketNotEmpty CONFLICT "The bucket that you tried to delete is not empty."
    ConditionalRequestConflict CONFLICT "The conditional request cannot succeed because of a conflicting operation against this resource."
    EntityTooLarge BAD_REQUEST "Your proposed upload exceeds the maximum allowed object size."
    EntityTooSmall BAD_REQUEST "Your proposed upload is smaller than the minimum allowed object size."
    ExpiredToken BAD_REQUEST "The provided token has expired."
    ExpiredTokenException BAD_REQUEST "The web identity token that was passed is expired."
    IllegalLocationConstraintException BAD_REQUEST "The location constraint that you specified is not the region of this server."
    IllegalVersioningConfigurationException BAD_REQUEST "The versioning configuration specified in the request is not valid."
    IncompleteBody BAD_REQUEST "You did not provide the number of bytes specified by the Content-Length HTTP header."
    InternalError INTERNAL_SERVER_ERROR "We encountered an internal error. Please try again."
    InvalidAccessKeyId FORBIDDEN "The AWS Access Key Id you provided does not exist in our records."
    InvalidArgument BAD_REQUEST "Invalid Argument"
    InvalidBucketAclWithObjectOwnership BAD_REQUEST "Bucket cannot have ACLs set with ObjectOwnership's BucketOwnerEnforced setting"
    InvalidBucketName BAD_REQUEST "The specified bucket is not valid."
    InvalidBucketState CONFLICT "The request is not valid for the current state of the bucket."
    InvalidClientTokenId FORBIDDEN "The security token included in the request is invalid."
    InvalidDigest BAD_REQUEST "The Content-MD5 or checksum value that you specified is not valid."
    InvalidEncryptionAlgorithmError BAD_REQUEST "The Encryption request you specified is not valid. Supported value: AES256."
    InvalidIdentityToken BAD_REQUEST "The web identity token that was passed could not be validated."
    InvalidLocationConstraint BAD_REQUEST "The specified location constraint is not valid."
    InvalidObjectState FORBIDDEN "The operation is not valid for the current state of the object."
    InvalidParameterValue BAD_REQUEST "An invalid or out-of-range value was supplied for the input parameter."
    InvalidPart BAD_REQUEST "One or more of the specified parts could not be found. The part may not have been uploaded, or the specified entity tag may not match the part's entity tag."
    InvalidPartNumber RANGE_NOT_SATISFIABLE "The requested partnumber is not satisfiable."
    InvalidPartOrder BAD_REQUEST "The list of parts was not in ascending order. Parts must be ordered by part number."
    InvalidPolicyDocument BAD_REQUEST "The POST policy must be JSON with an expiration and conditions."
    InvalidRange RANGE_NOT_SATISFIABLE "The requested range is not satisfiable."
    InvalidRedirectLocation BAD_REQUEST "The website redirect location must have a prefix of 'http://' or 'https://' or '/'."
    InvalidRequest BAD_REQUEST "Invalid Request"
    InvalidStorageClass BAD_REQUEST "The storage class you specified is not valid."
    InvalidTag BAD_REQUEST "The tag provided was not a valid tag."
    InvalidTokenId FORBIDDEN "The security token included in the request is invalid."
    InvalidURI BAD_REQUEST "Couldn't parse the specified URI."
    KMSAlreadyExists = "KMS.AlreadyExistsException" CONFLICT "A master key with this name already exists."
    KMSInvalidCiphertext = "KMS.InvalidCiphertextException" BAD_REQUEST "The master key with this name is not the one that encrypted the object."
    KMSInvalidKeyUsage = "KMS.InvalidKeyUsageException" BAD_REQUEST "The master key has an unusable format."
    KMSNotFound = "KMS.NotFoundException" BAD_REQUEST "The specified master key does not exist."
    KeyTooLongError BAD_REQUEST "Your key is too long."
    MalformedACLError BAD_REQUEST "The ACL that you provided was not well formed or did not validate against our published schema."
    MalformedPOSTRequest BAD_REQUEST "The body of your POST request is not well-formed multipart/form-data."
    MalformedPolicy BAD_REQUEST "Policy has invalid resource."
    MalformedPolicyDocument BAD_REQUEST "The request was rejected because the policy document was malformed."
    MalformedTrailerError BAD_REQUEST "The request contained trailing data that was not well-formed or did not conform to our published schema."
    MalformedXML BAD_REQUEST "The XML you provided was not well-formed or did not validate against our published schema."
    MaxMessageLengthExceeded BAD_REQUEST "Your request was too large."
    MaxPostPreDataLengthExceededError BAD_REQUEST "Your POST request fields preceding the upload file were too large."
    MetadataTooLarge BAD_REQUEST "Your metadata headers exceed the maximum allowed metadata size."
    MethodNotAllowed METHOD_NOT_ALLOWED "The specified method is not allowed against this resource."
    MissingContentLength LENGTH_REQUIRED "You must provide the Content-Length HTTP header."
    MissingRequestBodyError BAD_REQUEST "Request Body is empty"
    NoSuchBucket NOT_FOUND "The specified bucket does not exist"
    NoSuchBucketPolicy NOT_FOUND "The bucket policy does not exist"
    NoSuchCORSConfiguration NOT_FOUND "The CORS configuration does not exist"
    NoSuchKey NOT_FOUND "The specified key does not exist."
    NoSuchLifecycleConfiguration NOT_FOUND "The lifecycle configuration does not exist"
    NoSuchObjectLockConfiguration NOT_FOUND "The specified object does not have an Object Lock configuration"
    NoSuchPublicAccessBlockConfiguration NOT_FOUND "The public access block configuration was not found"
    NoSuchTagSet NOT_FOUND "The TagSet does not exist"
    NoSuchUpload NOT_FOUND "The specified multipart upload does not exist. The upload ID might not be valid, or the multipart upload might have been aborted or completed."
    NoSuchVersion NOT_FOUND "The specified version does not exist."
    NoSuchWebsiteConfiguration NOT_FOUND "The specified bucket does not have a website configuration"
    NotImplemented NOT_IMPLEMENTED "A header or query you provided implies functionality that is not implemented."
    NotModified NOT_MODIFIED "Not Modified"
    ObjectLockConfigurationNotFoundError NOT_FOUND "Object Lock configuration does not exist for this bucket"
    OperationAborted CONFLICT "A conflicting conditional operation is currently in progress against this resource. Try again."
    OwnershipControlsNotFoundError NOT_FOUND "The bucket ownership controls were not found"
    PolicyTooLarge BAD_REQUEST "Policy exceeds the maximum allowed document size."
    PreconditionFailed PRECONDITION_FAILED "At least one of the pre-conditions you specified did not hold"
    RemoteTargetNotVersionedError BAD_REQUEST "The target bucket is not versioned. Enable its versioning first."
    ReplicationBucketLockMismatch BAD_REQUEST "The source bucket has Object Lock, but the target bucket does not. Enable it on the target."
    ReplicationConfigurationNotFoundError NOT_FOUND "The replication configuration was not found"
    ReplicationPermissionCheck BAD_REQUEST "The request is authorized. It was not executed, because it only checks the permissions for replication."
    ReplicationSourceNotVersionedError BAD_REQUEST "The source bucket is not versioned. Enable its versioning first."
    RequestHeaderSectionTooLarge BAD_REQUEST "Your request header section exceeds the maximum allowed size."
    RequestTimeTooSkewed FORBIDDEN "The difference between the request time and the server's time is too large."
    RequestTimeout BAD_REQUEST "Your socket connection to the server was not read from or written to within the timeout period."
    ServerSideEncryptionConfigurationNotFoundError NOT_FOUND "The server side encryption configuration was not found"
    ServiceUnavailable SERVICE_UNAVAILABLE "Service is unable to handle request."
    SignatureDoesNotMatch FORBIDDEN "The request signature we calculated does not match the signature you provided. Check your key and signing method."
    SlowDown SERVICE_UNAVAILABLE "Please reduce your request rate."
    TooManyBuckets BAD_REQUEST "You have attempted to create more buckets than allowed."
    UnexpectedContent BAD_REQUEST "This request contains unsupported content."
    UnsupportedNotification BAD_REQUEST "Only QueueConfiguration is supported. Topic, Cloud Function and EventBridge notifications are not."
    XAmzContentSHA256Mismatch BAD_REQUEST "The provided 'x-amz-content-sha256' header does not match what was computed."
    VersionConflict CONFLICT "Another version of this key has, or recently had, the same version ID."
    // Provisioning tools compare the messages for missing and duplicate items with MinIO's.
    XMinioAdminBucketQuotaExceeded BAD_REQUEST "Bucket quota exceeded"
    XMinioAdminConfigBadJSON BAD_REQUEST "The request body is not valid for this operation."
    XMinioAdminConfigIDPCfgNameAlreadyExists BAD_REQUEST "An identity provider with this name already exists. Update or remove it."
    XMinioAdminConfigIDPCfgNameDoesNotExist BAD_REQUEST "No such IDP configuration exists"
    XMinioAdminConfigInvalidIDPType BAD_REQUEST "The identity provider type must be openid or ldap."
    XMinioAdminConfigTooLarge BAD_REQUEST "The request body exceeds the maximum allowed size."
    XMinioAdminGroupNotEmpty BAD_REQUEST "The specified group is not empty - cannot remove it. (Specified group is not empty - cannot remove it)"
    XMinioAdminInvalidAccessKey BAD_REQUEST "The access key is invalid. Use 3 to 128 bytes of printable characters, without commas, \
         equals signs, or spaces at either end."
    XMinioAdminInvalidArgument BAD_REQUEST "An argument is missing or invalid."
    XMinioAdminInvalidSecretKey BAD_REQUEST "The secret key is invalid. Use 8 to 256 characters."
    XMinioAdminNoSuchAccessKey NOT_FOUND "The specified access key does not exist."
    XMinioAdminNoSuchConfigTarget BAD_REQUEST "No such named configuration target exists"
    XMinioAdminNoSuchGroup NOT_FOUND "The specified group does not exist. (Specified group does not exist)"
    XMinioAdminNoSuchJob NOT_FOUND "The specified job does not exist."
    XMinioAdminNoSuchPolicy NOT_FOUND "The canned policy does not exist. (Specified canned policy does not exist)"
    XMinioAdminNoSuchServiceAccount = "XMinioInvalidIAMCredentials" NOT_FOUND "The specified service account is not found (Specified service account does not exist)"
    XMinioAdminNoSuchUser NOT_FOUND "The specified user does not exist. (Specified user does not exist)"
    XMinioAdminPolicyChangeAlreadyApplied BAD_REQUEST "The specified policy change is already in effect. (Specified policy update has no net effect)"
    XMinioAdminRemoteIdenticalToSource BAD_REQUEST "A bucket cannot be its own replication target."
    XMinioAdminRemoteRemoveDisallowed BAD_REQUEST "A replication rule uses this remote target. Remove the rule first."
    XMinioAdminRemoteTargetNotFoundError NOT_FOUND "The remote target does not exist"
    XMinioAdminReplicationRemoteConnectionError BAD_REQUEST "The remote target cannot be used."
    XMinioAdminUpdateApplyFailure BAD_REQUEST "The release cannot be applied."
    XMinioAdminUpdateURLNotReachable BAD_REQUEST "The release cannot be downloaded."
    XMinioAdminVersionMismatch UPGRADE_REQUIRED "This server supports only version 3 of the admin API."
    XMinioConfigError BAD_REQUEST "The setting is unknown or its value is invalid."
    XMinioConfigNotFoundError NOT_FOUND "The configuration target does not exist."
    XMinioHealAlreadyRunning BAD_REQUEST "A heal job is already running on this path. Stop it first, or force a new start."
    XMinioHealNoSuchProcess BAD_REQUEST "The specified heal job is not running and has not finished recently."
    XMinioIAMActionNotAllowed FORBIDDEN "This IAM action is not allowed."
    XMinioIAMPolicyInUse BAD_REQUEST "The policy cannot be removed, as it is in use"
    XMinioIAMServiceAccountNotAllowed BAD_REQUEST "Specified service account action is not allowed"
    XMinioInvalidIAMCredentials FORBIDDEN "The access key is already in use."
    XMinioMalformedIAMPolicy BAD_REQUEST "The policy is malformed."
    XMinioStorageFull INSUFFICIENT_STORAGE "The drives have reached the minimum free space threshold. Delete objects or add \
         capacity."
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// An error response: code, message, and the extra elements that AWS sends with that code, such as
/// `ArgumentName`.
///
/// The message is sent to clients verbatim. It must not contain secrets, paths or internal details.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {message}")]
pub struct S3Error {
    /// The error code, which determines the HTTP status.
    pub code: ErrorCode,
    /// The text of the `<Message>` element.
    pub message: Cow<'static, str>,
    /// Elements after `<Message>`, in order: name and text.
    pub details: Vec<(&'static str, String)>,
    /// Additional response headers.
    pub headers: Vec<(HeaderName, String)>,
}

impl S3Error {
    /// Creates an error with a custom message.
    pub fn new(code: ErrorCode, message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code,
            message: message.into(),
            details: Vec::new(),
            headers: Vec::new(),
        }
    }

    /// Creates an error that has the usual message of `code`, and states a limit in bytes.
    pub fn too_large(code: ErrorCode, max: u64) -> Self {
        let (message, size) = (code.message(), format_size(max));
        Self::new(
            code,
            format!("{message} The limit is {max} bytes ({size})."),
        )
        .with_detail("MaxSizeAllowed", max.to_string())
    }

    /// Adds an element to the response, for example `("Key", key)`.
    pub fn with_detail(mut self, element: &'static str, text: impl Into<String>) -> Self {
        self.details.push((element, text.into()));
        self
    }

    /// Adds a response header.
    pub fn with_header(mut self, name: HeaderName, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    /// Creates an `InvalidArgument` error with AWS's `ArgumentName` and `ArgumentValue` elements.
    pub fn invalid_argument(
        name: &str,
        value: &str,
        message: impl Into<Cow<'static, str>>,
    ) -> Self {
        Self::new(ErrorCode::InvalidArgument, message)
            .with_detail("ArgumentName", name)
            .with_detail("ArgumentValue", value)
    }

    /// Creates an `InvalidRequest` error with a custom message.
    pub fn invalid_request(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorCode::InvalidRequest, message)
    }

    /// Creates a `NotImplemented` error. `feature` starts the message.
    pub fn not_implemented(feature: &str) -> Self {
        Self::new(
            ErrorCode::NotImplemented,
            format!("{feature} is not implemented."),
        )
    }
}

impl From<ErrorCode> for S3Error {
    fn from(code: ErrorCode) -> Self {
        Self::new(code, code.message())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statuses_match_aws() {
        let table = [
            (ErrorCode::NoSuchKey, 404),
            (ErrorCode::InvalidRange, 416),
            (ErrorCode::PreconditionFailed, 412),
            (ErrorCode::NotModified, 304),
            (ErrorCode::ConditionalRequestConflict, 409),
            (ErrorCode::SlowDown, 503),
            (ErrorCode::MissingContentLength, 411),
            (ErrorCode::NotImplemented, 501),
            (ErrorCode::XAmzContentSHA256Mismatch, 400),
            (ErrorCode::RequestTimeTooSkewed, 403),
        ];
        for (code, status) in table {
            assert_eq!(code.status().as_u16(), status, "{code}");
        }
    }

    #[test]
    fn every_code_has_error_status_and_message() {
        for code in ErrorCode::ALL {
            assert!(code.status().as_u16() >= 300, "{code}");
            assert!(!code.message().is_empty(), "{code}");
        }
    }
}
