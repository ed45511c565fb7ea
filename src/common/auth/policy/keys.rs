//! The supported condition keys. Others never have a value; see `foreign` for those of AWS.

use crate::action::Action;
use crate::dn::{normalize_name, normalize_pattern};

/// The key for the TLS version.
const TLS_VERSION: &str = "s3:tlsversion";

/// Supported keys in lower case, other than those for headers, claims and tags.
const KEYS: [&str; 31] = [
    "aws:currenttime",
    "aws:epochtime",
    "aws:groups",
    "aws:principalarn",
    "aws:principaltype",
    "aws:referer",
    "aws:securetransport",
    "aws:sourceip",
    "aws:useragent",
    "aws:userid",
    "aws:username",
    "ldap:groups",
    "ldap:user",
    "ldap:username",
    "s3:authtype",
    "s3:delimiter",
    "s3:locationconstraint",
    "s3:max-keys",
    "s3:object-lock-legal-hold",
    "s3:object-lock-mode",
    "s3:object-lock-remaining-retention-days",
    "s3:object-lock-retain-until-date",
    "s3:objectcreationoperation",
    "s3:prefix",
    "s3:signatureage",
    "s3:signatureversion",
    "s3:versionid",
    "s3:x-amz-content-sha256",
    "s3:x-amz-copy-source",
    "sts:durationseconds",
    "svc:durationseconds",
];

/// Headers that are condition keys with the prefix `s3:`.
const HEADERS: [&str; 15] = [
    "if-match",
    "if-none-match",
    "x-amz-acl",
    "x-amz-grant-full-control",
    "x-amz-grant-read",
    "x-amz-grant-read-acp",
    "x-amz-grant-write",
    "x-amz-grant-write-acp",
    "x-amz-metadata-directive",
    "x-amz-object-ownership",
    "x-amz-server-side-encryption",
    "x-amz-server-side-encryption-aws-kms-key-id",
    "x-amz-server-side-encryption-customer-algorithm",
    "x-amz-storage-class",
    "x-amz-website-redirect-location",
];

/// OIDC claims that are condition keys with the prefix `jwt:`.
pub const JWT_CLAIMS: [&str; 22] = [
    "address",
    "aud",
    "birthdate",
    "client_id",
    "email",
    "family_name",
    "gender",
    "given_name",
    "groups",
    "iss",
    "jti",
    "middle_name",
    "name",
    "nickname",
    "phone_number",
    "picture",
    "preferred_username",
    "profile",
    "scope",
    "sub",
    "upn",
    "website",
];

/// Prefix of the keys for an object's existing tags.
pub(super) const OBJECT_TAG: &str = "s3:existingobjecttag/";
/// Prefix of the keys for the tags that a request sets.
const REQUEST_TAG: &str = "s3:requestobjecttag/";
const REQUEST_TAGS: &str = "s3:requestobjecttagkeys";

/// Returns whether a lower-case key may be used as a policy variable.
pub(super) fn is_variable(key: &str) -> bool {
    let known = |prefix, names: &[&str]| {
        let name = key.strip_prefix(prefix);
        name.is_some_and(|name| names.contains(&name))
    };
    KEYS.contains(&key) || known("s3:", &HEADERS) || known("jwt:", &JWT_CLAIMS)
}

/// Returns a policy's value for a lower-case key in the spelling that requests use. This changes
/// only LDAP names, which have many equivalent spellings.
pub(super) fn normalize_value(key: &str, value: &str) -> String {
    match key {
        "ldap:groups" | "ldap:user" => normalize_pattern(value),
        "ldap:username" => value.to_lowercase(),
        // The names of local groups are case-sensitive, and have no commas.
        "aws:groups" if value.contains(',') && value.contains('=') => normalize_pattern(value),
        "aws:username" | "aws:userid" => normalize_name(value),
        "aws:principalarn" => match value.split_once(":user/") {
            Some((account, user)) => format!("{account}:user/{}", normalize_name(user)),
            None => value.to_owned(),
        },
        _ => value.to_owned(),
    }
}

/// Returns whether a key in lower case is the value of a tag.
pub(super) fn is_tag(key: &str) -> bool {
    let has_name = |prefix| key.strip_prefix(prefix).is_some_and(|tag| !tag.is_empty());
    has_name(OBJECT_TAG) || has_name(REQUEST_TAG)
}

/// Returns whether a key in lower case has a separate value for each object of a request.
pub(super) fn is_per_object(key: &str) -> bool {
    key == "s3:versionid" || key.starts_with(OBJECT_TAG)
}

/// Returns whether a lower-case key is supported in conditions.
pub(super) fn is_known(key: &str) -> bool {
    is_variable(key) || key == REQUEST_TAGS || key == TLS_VERSION || is_tag(key)
}

/// Returns whether requests for `action` can have a value for a supported key.
pub(super) fn applies_to(key: &str, action: Action) -> bool {
    match key {
        "s3:delimiter" | "s3:max-keys" | "s3:prefix" => matches!(
            action,
            Action::ListBucket | Action::ListBucketVersions | Action::ListBucketMultipartUploads
        ),
        "s3:versionid" => action.is_on_object(),
        _ if key.starts_with(OBJECT_TAG) => action.is_on_object(),
        _ if key.starts_with(REQUEST_TAG) || key == REQUEST_TAGS => matches!(
            action,
            Action::PutObject
                | Action::PutObjectTagging
                | Action::PutObjectVersionTagging
                | Action::ReplicateObject
                | Action::ReplicateTags
        ),
        _ => true,
    }
}
