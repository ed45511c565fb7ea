//! Credentials of AWS ("AWS SDKs and Tools Reference Guide", standardized credential providers).

use std::time::Duration;

use auth::{AccessKey, SecretKey};

use crate::Error;
use crate::server::message::{Request, Response, malformed};
use crate::server::session::{Credential, TOKEN_TTL_MAX};
use crate::server::transport::Transport;

/// Metadata services replace credentials at least this long before they expire.
const METADATA_TTL: Duration = Duration::from_secs(300);
/// The default duration of an STS session.
const ROLE_SESSION_TTL: Duration = Duration::from_secs(3600);

/// Credentials for signing AWS requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AwsCredentials {
    /// The access key ID.
    pub access_key: AccessKey,
    /// The secret access key.
    pub secret_key: SecretKey,
    /// The token of a temporary key.
    pub session_token: Option<SecretKey>,
}

/// Where credentials come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AwsLogin {
    /// From the configuration.
    Static(AwsCredentials),
    /// From STS, for the token of a service account in EKS.
    WebIdentity {
        /// The URL of STS.
        url: String,
        /// The ARN of the role.
        role: String,
        /// The token.
        token: Credential,
    },
    /// From the agent of ECS or of EKS Pod Identity.
    Container {
        /// The URL of the credentials.
        url: String,
        /// The value of the `Authorization` header for the agent.
        token: Option<Credential>,
    },
    /// From the instance metadata service of EC2 (IMDSv2) at this URL.
    Instance(String),
}

impl AwsLogin {
    pub(super) async fn credentials(
        &self,
        transport: &Transport,
    ) -> Result<(AwsCredentials, Duration), Error> {
        let response = match self {
            Self::Static(credentials) => return Ok((credentials.clone(), TOKEN_TTL_MAX)),
            Self::WebIdentity { url, role, token } => {
                let request = Request::post("/").form(&[
                    ("Action", "AssumeRoleWithWebIdentity"),
                    ("Version", "2011-06-15"),
                    ("RoleArn", role),
                    ("RoleSessionName", "sarsen"),
                    ("WebIdentityToken", token.read().await?.reveal()),
                ]);
                let response = transport.log_in(url, request).await?;
                let fields = ["AccessKeyId", "SecretAccessKey", "SessionToken"];
                return Ok((
                    temporary_credentials(fields.map(|name| response.xml_element(name)))?,
                    ROLE_SESSION_TTL,
                ));
            }
            Self::Container { url, token } => {
                let mut request = Request::get("");
                if let Some(token) = token {
                    request = request.header("authorization", token.read().await?.reveal());
                }
                transport.log_in(url, request).await?
            }
            Self::Instance(url) => instance_role(transport, url).await?,
        };
        let fields = ["/AccessKeyId", "/SecretAccessKey", "/Token"];
        Ok((
            temporary_credentials(fields.map(|field| response.text(field)))?,
            METADATA_TTL,
        ))
    }
}

async fn instance_role(transport: &Transport, url: &str) -> Result<Response, Error> {
    let request = Request::put("/latest/api/token")
        .header("content-length", "0")
        .header("x-aws-ec2-metadata-token-ttl-seconds", "60");
    let token = transport.log_in(url, request).await?;
    let role_request = |role: &str| {
        Request::get(format!("/latest/meta-data/iam/security-credentials/{role}"))
            .header("x-aws-ec2-metadata-token", token.body())
    };
    let role = transport.log_in(url, role_request("")).await?;
    transport
        .log_in(url, role_request(role.body().trim()))
        .await
}

fn temporary_credentials(
    [id, secret, token]: [Result<&str, Error>; 3],
) -> Result<AwsCredentials, Error> {
    Ok(AwsCredentials {
        access_key: AccessKey::parse(id?).ok_or_else(|| malformed("AccessKeyId"))?,
        secret_key: SecretKey::new(secret?),
        session_token: Some(SecretKey::new(token?)),
    })
}
