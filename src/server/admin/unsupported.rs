//! The MinIO admin routes and options that Sarsen rejects with `NotImplemented`.

use s3_types::{ErrorCode, S3Error};

/// Path prefixes and their error messages.
const UNSUPPORTED_ROUTES: &[(&str, &str)] = &[
    ("site-replication/", REPLICATION_MESSAGE),
    ("speedtest/site", REPLICATION_MESSAGE),
    ("tier", "Tiering is not supported yet."),
];
const REPLICATION_MESSAGE: &str = "Site replication is not supported. Use bucket replication.";

// Messages for unsupported options of supported routes.
pub(crate) const BATCH_JOB_MESSAGE: &str =
    "Only keyrotate batch jobs are supported; replicate and expire are not supported yet.";
pub(crate) const BUCKET_SETTING_MESSAGE: &str = "This bucket setting is not supported yet.";
pub(crate) const TARGET_OPTION_MESSAGE: &str =
    "Synchronous replication is not supported: writes never wait for the target. Omit --sync.";
pub(crate) const TRACE_TYPE_MESSAGE: &str =
    "Replication, tiering, expiry and FTP cannot be traced.";

/// Returns a `NotImplemented` error with the given message.
pub(crate) fn feature_error(reason: &'static str) -> S3Error {
    S3Error::new(ErrorCode::NotImplemented, reason)
}

/// Returns the error for a request that matches no route.
pub(crate) fn unknown_route_error(path: &str) -> S3Error {
    match UNSUPPORTED_ROUTES
        .iter()
        .find(|(prefix, _)| path.starts_with(prefix))
    {
        Some((_, reason)) => feature_error(reason),
        // This error makes `mc batch generate` fall back to its built-in templates.
        None if matches!(path, "generate-job" | "list-supported-job-types") => {
            ErrorCode::XMinioAdminVersionMismatch.into()
        }
        None => ErrorCode::MethodNotAllowed.into(),
    }
}

#[cfg(test)]
mod routes;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_routes_return_not_implemented() {
        for (path, code) in [
            ("site-replication/add", ErrorCode::NotImplemented),
            ("tier/COLD", ErrorCode::NotImplemented),
            ("generate-job", ErrorCode::XMinioAdminVersionMismatch),
            ("add-user", ErrorCode::MethodNotAllowed),
            ("", ErrorCode::MethodNotAllowed),
        ] {
            assert_eq!(unknown_route_error(path).code, code, "{path}");
        }
    }
}
