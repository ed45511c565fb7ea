//! STS responses (AWS STS API Reference, "AssumeRole" and "Common errors").

use types::Timestamp;

use crate::error::S3Error;
use crate::xml::error::ERROR_TEXT_MAX;
use crate::xml::write::{Document, truncate_echo};

const NAMESPACE: &str = "https://sts.amazonaws.com/doc/2011-06-15/";

/// How a caller authenticated to obtain a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrantType {
    /// `AssumeRole`: a signed request.
    Role,
    /// An OIDC token.
    WebIdentity,
    /// An OIDC token, under MinIO's older operation name.
    ClientGrants,
    /// An LDAP user name and password.
    Ldap,
    /// A TLS client certificate.
    Certificate,
    /// A token verified by the identity plugin.
    CustomToken,
}

impl GrantType {
    /// Returns the names of the response and result elements.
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

    /// Returns the name of the element that identifies the user, if the response has one.
    fn subject_element(self) -> Option<&'static str> {
        match self {
            Self::WebIdentity => Some("SubjectFromWebIdentityToken"),
            Self::ClientGrants => Some("SubjectFromClientGrantsToken"),
            Self::CustomToken => Some("AssumedUser"),
            Self::Role | Self::Ldap | Self::Certificate => None,
        }
    }
}

/// Newly issued temporary credentials, which are sent to the caller only once.
pub struct NewSession<'a> {
    /// The temporary access key.
    pub access_key: &'a str,
    /// The temporary secret key.
    pub secret_key: &'a str,
    /// The session token.
    pub token: &'a str,
    /// The expiry time.
    pub expiration: Timestamp,
    /// How the caller authenticated.
    pub grant: GrantType,
    /// The name of a federated user.
    pub subject: Option<&'a str>,
}

/// Serializes the response of an `AssumeRole*` operation. This server has no IAM roles, so
/// `AssumedRoleUser` is empty.
pub fn assume_role_result(session: &NewSession<'_>, request_id: &str) -> String {
    let (response, result) = session.grant.element_names();
    let mut document = Document::with_namespace(NAMESPACE, response);
    document.element(result, |xml| {
        if let Some(subject) = session.grant.subject_element() {
            xml.optional(subject, session.subject);
        }
        xml.element("AssumedRoleUser", |xml| {
            xml.text("Arn", "");
            xml.text("AssumedRoleId", "");
        });
        xml.element("Credentials", |xml| {
            xml.text("AccessKeyId", session.access_key);
            xml.text("SecretAccessKey", session.secret_key);
            xml.text("SessionToken", session.token);
            xml.time("Expiration", session.expiration);
        });
    });
    document.element("ResponseMetadata", |xml| xml.text("RequestId", request_id));
    document.finish()
}

impl S3Error {
    /// Serializes the error in STS's format.
    pub fn to_sts_xml(&self, request_id: &str) -> String {
        let is_client_error = self.code.status().is_client_error();
        let mut document = Document::with_namespace(NAMESPACE, "ErrorResponse");
        document.element("Error", |xml| {
            xml.text(
                "Type",
                if is_client_error {
                    "Sender"
                } else {
                    "Receiver"
                },
            );
            xml.text("Code", self.code.as_str());
            xml.text("Message", &truncate_echo(&self.message, ERROR_TEXT_MAX));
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
