//! An administrator's decision about the users of an OIDC provider whose issuer has changed.

use cluster_state::IdentityChange;
use s3_types::{ErrorCode, Query, S3Error};
use settings::DEFAULT_TARGET;

use crate::context::AdminContext;
use crate::providers::oidc::provider_name;
use crate::request::invalid_argument;
use crate::response::{AdminResponse, no_content_response};

/// A request to accept the current issuer of a provider.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RebindRequest {
    /// The prefix of the names of its users.
    provider: String,
    /// Whether the subjects of the former issuer are the same people.
    keeps_users: bool,
}

impl RebindRequest {
    pub(crate) fn parse(query: &Query) -> Result<Self, S3Error> {
        let keeps_users = match query.value("users") {
            Some("keep") => true,
            Some("remove") => false,
            _ => return Err(invalid_argument("Set `users` to `keep` or `remove`.")),
        };
        let name = query
            .value("configName")
            .filter(|name| *name != DEFAULT_TARGET);
        Ok(Self {
            provider: provider_name(name.unwrap_or_default()),
            keeps_users,
        })
    }

    pub(crate) async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let provider = self.provider;
        let source = ctx.iam.issuer(&provider).ok_or_else(|| {
            invalid_argument("No enabled OIDC provider has that name. Check `idp openid list`.")
        })?;
        let issuer = source.fetch_name().await.ok_or_else(|| {
            let message = "The OIDC provider does not respond. Restore it, and try again.";
            S3Error::new(ErrorCode::ServiceUnavailable, message)
        })?;
        let change = if self.keeps_users {
            IdentityChange::ConfirmIssuer { provider, issuer }
        } else {
            IdentityChange::BindIssuer { provider, issuer }
        };
        ctx.change_iam(change).await?;
        Ok(no_content_response())
    }
}
