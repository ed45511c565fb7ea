//! An administrator's decision about the users of an OIDC provider whose issuer has changed.

use admin_types::routes;
use admin_types::routes::parameters::{FormerUsers, invalid_argument};
use cluster_state::IdentityChange;
use s3_types::{ErrorCode, S3Error};
use settings::DEFAULT_TARGET;
use sts::provider_name;

use crate::context::AdminContext;
use crate::handler::Handler;

impl Handler for routes::RebindIssuer {
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let name = Some(self.provider).filter(|name| name != DEFAULT_TARGET);
        let provider = provider_name(&name.unwrap_or_default());
        let source = ctx.admin.node.iam.issuer(&provider).ok_or_else(|| {
            invalid_argument("No enabled OIDC provider has that name. Check `idp openid list`.")
        })?;
        let issuer = source.fetch_name().await.ok_or_else(|| {
            let message = "The OIDC provider does not respond. Restore it, and try again.";
            S3Error::new(ErrorCode::ServiceUnavailable, message)
        })?;
        let change = if self.users == FormerUsers::Keep {
            IdentityChange::ConfirmIssuer { provider, issuer }
        } else {
            IdentityChange::BindIssuer { provider, issuer }
        };
        ctx.change_iam(change).await
    }
}
