//! Answers of the Security Token Service (AWS STS API Reference, "AssumeRole" and "Common errors").

use types::Timestamp;

use crate::error::S3Error;
use crate::xml::error::ERROR_TEXT_MAX;
use crate::xml::write::{Document, truncate_echo};

const NAMESPACE: &str = "https://sts.amazonaws.com/doc/2011-06-15/";

/// How somebody came to a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrantType {
    /// By a signature.
    Role,
    /// By a token of an OpenID provider.
    WebIdentity,
    /// By such a token, as MinIO called it first.
    ClientGrants,
    /// By a password that a directory knows.
    Ldap,
    /// By a client certificate.
    Certificate,
    /// By a token that a service of the operator's own knows.
    CustomToken,
}

impl GrantType {
    /// How the answer is called, and what is in it.
    fn element_names(self) -> (&'static str, &'static str) {
        match self {
            Self::Role => ("AssumeRoleResponse", "AssumeRoleResult"),
            Self::WebIdentity => (
                "AssumeRoleWithWebIdentityResponse",
                "AssumeRoleWithWebIdentityResult",
            ),
            Self::ClientGrants => (
                "AssumeRoleWithClientGrantsResponse",
                "AssumeRoleWithClientGrantsResult",
            ),
            Self::Ldap => (
                "AssumeRoleWithLDAPIdentityResponse",
                "AssumeRoleWithLDAPIdentityResult",
            ),
            Self::Certificate => (
                "AssumeRoleWithCertificateResponse",
                "AssumeRoleWithCertificateResult",
            ),
            Self::CustomToken => (
                "AssumeRoleWithCustomTokenResponse",
                "AssumeRoleWithCustomTokenResult",
            ),
        }
    }

    /// The element that says whom it is for, if there is one.
    fn subject_element(self) -> Option<&'static str> {
        match self {
            Self::WebIdentity => Some("SubjectFromWebIdentityToken"),
            Self::ClientGrants => Some("SubjectFromClientGrantsToken"),
            Self::CustomToken => Some("AssumedUser"),
            Self::Role | Self::Ldap | Self::Certificate => None,
        }
    }
}

/// A temporary credential, as its holder is told this once.
pub struct NewSession<'a> {
    /// In whose name to sign.
    pub access_key: &'a str,
    /// With what to sign.
    pub secret_key: &'a str,
    /// What to send along.
    pub token: &'a str,
    /// When it ends.
    pub expiration: Timestamp,
    /// How they came to it.
    pub grant: GrantType,
    /// The name of a guest, whom another service knows.
    pub subject: Option<&'a str>,
}

/// The answer to `AssumeRole` and its like. There are no roles here: who was assumed is left empty.
pub fn assume_role_result(session: &NewSession<'_>, request_id: &str) -> String {
    let (response, result) = session.grant.element_names();
    let mut document = Document::with_namespace(NAMESPACE, response);
    document.element(result, |d| {
        if let Some(subject) = session.grant.subject_element() {
            d.optional(subject, session.subject);
        }
        d.element("AssumedRoleUser", |d| {
            d.text("Arn", "");
            d.text("AssumedRoleId", "");
        });
        d.element("Credentials", |d| {
            d.text("AccessKeyId", session.access_key);
            d.text("SecretAccessKey", session.secret_key);
            d.text("SessionToken", session.token);
            d.time("Expiration", session.expiration);
        });
    });
    document.element("ResponseMetadata", |d| d.text("RequestId", request_id));
    document.finish()
}

impl S3Error {
    /// The body of an error answer of STS.
    pub fn to_sts_xml(&self, request_id: &str) -> String {
        let is_client_error = self.code.status().is_client_error();
        let mut document = Document::with_namespace(NAMESPACE, "ErrorResponse");
        document.element("Error", |d| {
            d.text(
                "Type",
                if is_client_error {
                    "Sender"
                } else {
                    "Receiver"
                },
            );
            d.text("Code", self.code.as_str());
            d.text("Message", &truncate_echo(&self.message, ERROR_TEXT_MAX));
        });
        document.text("RequestId", request_id);
        document.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorCode;

    #[test]
    fn sts_responses_match_aws() {
        let session = NewSession {
            access_key: "ASIA",
            secret_key: "s",
            token: "1.a.b",
            expiration: Timestamp::from_millis(1_255_369_830_000),
            grant: GrantType::Role,
            subject: None,
        };
        let declaration = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";
        let expected = "<AssumeRoleResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><AssumeRoleResult>\
            <AssumedRoleUser><Arn></Arn><AssumedRoleId></AssumedRoleId></AssumedRoleUser><Credentials>\
            <AccessKeyId>ASIA</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>1.a.b</SessionToken>\
            <Expiration>2009-10-12T17:50:30.000Z</Expiration></Credentials></AssumeRoleResult>\
            <ResponseMetadata><RequestId>7</RequestId></ResponseMetadata></AssumeRoleResponse>";
        let xml = assume_role_result(&session, "7");
        assert_eq!(xml, format!("{declaration}{expected}"));
        let expected = "<ErrorResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><Error><Type>Sender</Type>\
            <Code>AccessDenied</Code><Message>Access Denied</Message></Error><RequestId>7</RequestId></ErrorResponse>";
        let xml = S3Error::from(ErrorCode::AccessDenied).to_sts_xml("7");
        assert_eq!(xml, format!("{declaration}{expected}"));
    }
}
