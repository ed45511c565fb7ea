//! Parsing of STS request forms.

use std::time::Duration;

use auth::{Policy, SecretKey};
use s3_types::{ErrorCode, GrantType, Query, S3Error};
use settings::SESSION_DURATION_RANGE;

use crate::providers::oidc::OidcCredentials;

/// Maximum length of a `TokenRevokeType`, in bytes.
pub const REVOKE_TYPE_LEN_MAX: usize = 128;

const POLICY_MAX: usize = 2048;
const VERSION: &str = "2011-06-15";
/// Parameters that every action accepts. Roles apply only to external providers.
///
/// Other AWS parameters are rejected rather than ignored, because they would restrict the session
/// or affect policy conditions.
const COMMON_PARAMS: [&str; 8] = [
    "Action",
    "DurationSeconds",
    "ExternalId",
    "Policy",
    "RoleArn",
    "RoleSessionName",
    "TokenRevokeType",
    "Version",
];

/// A parsed STS request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StsRequest {
    pub(crate) auth: AuthMethod,
    pub(crate) duration: Option<Duration>,
    pub(crate) policy: Option<String>,
    pub(crate) revoke_type: Option<String>,
}

/// How an STS request authenticates.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AuthMethod {
    /// A SigV4 signature.
    Signature,
    /// An OIDC token, and which of the two equivalent actions was used.
    Oidc(OidcCredentials, GrantType),
    /// An LDAP login name and password.
    Ldap(String, SecretKey),
    /// The TLS client certificate of the connection.
    Certificate,
    /// A token for the identity plugin, and the requested role ARN.
    CustomToken(SecretKey, Option<String>),
}

impl AuthMethod {
    /// Parses the credentials for the form's action, and returns the names of their parameters.
    fn parse(form: &Query) -> Result<(Self, &'static [&'static str]), S3Error> {
        let required = |name: &str| {
            let missing = || invalid(&format!("{name} is missing."));
            form.value(name).ok_or_else(missing)
        };
        let secret = |name: &str| required(name).map(SecretKey::new);
        let role = form.value("RoleArn").map(str::to_owned);
        Ok(match form.value("Action") {
            Some("AssumeRole") => (Self::Signature, &[]),
            Some("AssumeRoleWithWebIdentity") => {
                let credentials = OidcCredentials {
                    token: secret("WebIdentityToken")?,
                    access_token: form.value("WebIdentityAccessToken").map(SecretKey::new),
                    role,
                };
                let names = &["WebIdentityToken", "WebIdentityAccessToken"];
                (Self::Oidc(credentials, GrantType::WebIdentity), names)
            }
            Some("AssumeRoleWithClientGrants") => {
                let token = secret("Token")?;
                // A client grant token is both the identity token and the access token.
                let access_token = Some(token.clone());
                let credentials = OidcCredentials {
                    token,
                    access_token,
                    role,
                };
                (Self::Oidc(credentials, GrantType::ClientGrants), &["Token"])
            }
            Some("AssumeRoleWithLDAPIdentity") => {
                let login = required("LDAPUsername")?.to_owned();
                let auth = Self::Ldap(login, secret("LDAPPassword")?);
                (auth, &["LDAPUsername", "LDAPPassword"])
            }
            Some("AssumeRoleWithCertificate") => (Self::Certificate, &[]),
            Some("AssumeRoleWithCustomToken") => {
                (Self::CustomToken(secret("Token")?, role), &["Token"])
            }
            Some(_) => return Err(S3Error::not_implemented("This STS action")),
            None => return Err(invalid("Action is missing.")),
        })
    }
}

fn invalid(reason: &str) -> S3Error {
    S3Error::new(ErrorCode::InvalidParameterValue, reason.to_owned())
}

fn parse_duration(seconds: &str) -> Result<Duration, S3Error> {
    let duration = seconds.parse().ok().map(Duration::from_secs);
    duration
        .filter(|duration| SESSION_DURATION_RANGE.contains(duration))
        .ok_or_else(|| invalid("DurationSeconds must be from 900 to 31536000."))
}

impl StsRequest {
    pub(crate) fn parse(form: &Query) -> Result<Self, S3Error> {
        let (auth, action_params) = AuthMethod::parse(form)?;
        if form.value("Version") != Some(VERSION) {
            return Err(invalid("Version must be 2011-06-15."));
        }
        let is_known = |name: &str| COMMON_PARAMS.contains(&name) || action_params.contains(&name);
        if let Some((name, _)) = form.pairs().find(|(name, _)| !is_known(name)) {
            return Err(S3Error::not_implemented(name));
        }
        let duration = form
            .value("DurationSeconds")
            .map(parse_duration)
            .transpose()?;
        let policy = form.value("Policy");
        if policy.is_some_and(|policy| policy.len() > POLICY_MAX) {
            return Err(invalid("Policy must not have more than 2048 characters."));
        }
        // An empty policy is an error. It must not be treated as "no restriction".
        let policy = policy.map(|text| {
            let text = auth::standardize_policy(text)?;
            Policy::validate_for_identity(&text).map(|()| text)
        });
        let policy = policy
            .transpose()
            .map_err(|error| S3Error::new(ErrorCode::MalformedPolicyDocument, error.to_string()))?;
        let revoke_type = form
            .value("TokenRevokeType")
            .filter(|revoke_type| !revoke_type.is_empty());
        if revoke_type.is_some_and(|revoke_type| revoke_type.len() > REVOKE_TYPE_LEN_MAX) {
            return Err(invalid(
                "TokenRevokeType must not have more than 128 characters.",
            ));
        }
        if revoke_type.is_some_and(|revoke_type| revoke_type.contains(char::is_control)) {
            return Err(invalid(
                "TokenRevokeType must not contain control characters.",
            ));
        }
        Ok(Self {
            auth,
            revoke_type: revoke_type.map(str::to_owned),
            duration,
            policy,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE_FORM: &str = "Action=AssumeRole&Version=2011-06-15";

    fn parse_with(extra: &str) -> Result<StsRequest, ErrorCode> {
        let form = Query::parse(&format!("{BASE_FORM}{extra}")).unwrap();
        StsRequest::parse(&form).map_err(|error| error.code)
    }

    #[test]
    fn rejects_parameters_it_cannot_enforce() {
        let malformed = Err(ErrorCode::MalformedPolicyDocument);
        for policy in ["", "{}", "null", "%7B%22Statement%22:[]%7D"] {
            assert_eq!(
                parse_with(&format!("&Policy={policy}")),
                malformed,
                "{policy}"
            );
        }
        let long = format!("&Policy={}", "x".repeat(POLICY_MAX + 1));
        let durations =
            ["899", "31536001", "", "-1"].map(|secs| format!("&DurationSeconds={secs}"));
        for extra in durations.iter().chain([&long]) {
            assert_eq!(
                parse_with(extra),
                Err(ErrorCode::InvalidParameterValue),
                "{extra}"
            );
        }
        for extra in [
            "&PolicyArns.member.1.arn=a",
            "&Tags.member.1.Key=a",
            "&LDAPUsername=a",
        ] {
            assert_eq!(parse_with(extra), Err(ErrorCode::NotImplemented), "{extra}");
        }
        let request = parse_with("&RoleArn=a&RoleSessionName=b&DurationSeconds=900").unwrap();
        assert_eq!(
            (request.duration, request.policy),
            (Some(Duration::from_secs(900)), None)
        );
    }

    #[test]
    fn distinguishes_unsupported_action_from_invalid_request() {
        let invalid = ErrorCode::InvalidParameterValue;
        for (form, code) in [
            ("", invalid),
            ("Action=AssumeRole", invalid),
            ("Action=AssumeRoleWithLDAPIdentity&LDAPUsername=a", invalid),
            ("Action=AssumeRoleWithClientGrants", invalid),
            ("Action=AssumeRoleWithCustomToken", invalid),
            ("Action=AssumeRoleWithSAML", ErrorCode::NotImplemented),
        ] {
            let parsed = StsRequest::parse(&Query::parse(form).unwrap());
            assert_eq!(parsed.map_err(|error| error.code), Err(code), "{form}");
        }
    }

    #[test]
    fn debug_output_hides_credentials() {
        for form in [
            "Action=AssumeRoleWithLDAPIdentity&LDAPUsername=a&LDAPPassword=canary",
            "Action=AssumeRoleWithWebIdentity&WebIdentityToken=canary&WebIdentityAccessToken=canary",
            "Action=AssumeRoleWithClientGrants&Token=canary",
            "Action=AssumeRoleWithCustomToken&Token=canary",
        ] {
            let form = Query::parse(&format!("{form}&Version=2011-06-15")).unwrap();
            let request = StsRequest::parse(&form).unwrap();
            assert!(!format!("{request:?}").contains("canary"), "{request:?}");
        }
    }
}
