//! What MinIO's admin API has and this one has not. Nothing else is answered with `NotImplemented` for its path.

use s3_types::{ErrorCode, S3Error};

/// How the paths begin, and what whoever asks should know.
const UNSUPPORTED_ROUTES: &[(&str, &str)] = &[
    ("list-remote-targets", REPLICATION),
    ("remove-remote-target", REPLICATION),
    ("replication/", REPLICATION),
    ("set-remote-target", REPLICATION),
    ("site-replication/", REPLICATION),
    ("speedtest/site", REPLICATION),
    ("tier", "Objects cannot move to other services yet."),
    (
        "update",
        "Install another release on each node; a restart of the service begins with it.",
    ),
];
const REPLICATION: &str = "There is no replication to other deployments yet.";

// What is not there of requests that are served.
pub(crate) const JOBS: &str =
    "Batch jobs rotate keys; they do not replicate or expire objects yet.";
pub(crate) const SETTING: &str = "Buckets have no such setting yet.";
pub(crate) const EVENTS: &str =
    "There is no replication, tiering, expiry or FTP yet that could be followed.";

/// What to say to somebody who asks for one of these.
pub(crate) fn not_implemented(reason: &'static str) -> S3Error {
    S3Error::new(ErrorCode::NotImplemented, reason)
}

/// What to say to a request that is none of those that are served.
pub(crate) fn unknown_route_error(path: &str) -> S3Error {
    match UNSUPPORTED_ROUTES
        .iter()
        .find(|(prefix, _)| path.starts_with(prefix))
    {
        Some((_, reason)) => not_implemented(reason),
        // Upon this answer `mc batch generate` takes its own templates.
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
            ("update", ErrorCode::NotImplemented),
            ("tier/COLD", ErrorCode::NotImplemented),
            ("generate-job", ErrorCode::XMinioAdminVersionMismatch),
            ("add-user", ErrorCode::MethodNotAllowed),
            ("", ErrorCode::MethodNotAllowed),
        ] {
            assert_eq!(unknown_route_error(path).code, code, "{path}");
        }
    }
}
