//! Rotation of the root credential.

use admin_types::routes;
use cluster_state::{Command, Credential};
use s3_types::{ErrorCode, S3Error};

use crate::context::AdminContext;
use crate::handler::Handler;
use crate::iam::users::check_user_credential;

impl Handler for routes::RotateRoot {
    /// Replaces root's secret key, and optionally its access key.
    ///
    /// The caller supplies the secret. If the server generated it, a lost response would lock root
    /// out.
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let new = Self::read_body(ctx).await?;
        let old = ctx.state.root.clone().ok_or(ErrorCode::AccessDenied)?;
        let name = new.access_key.filter(|name| !name.is_empty());
        let credential = Credential {
            access_key: name.unwrap_or_else(|| old.access_key.clone()),
            secret_key: new.secret_key,
        };
        check_user_credential(&credential)?;
        if credential.access_key.contains('/') {
            // Such an access key could not be configured through the environment.
            let message = "The user name of root must not contain a slash.";
            return Err(S3Error::new(
                ErrorCode::XMinioAdminInvalidAccessKey,
                message,
            ));
        }
        let set = Command::SetRoot {
            credential,
            replaces: Some(old),
        };
        ctx.propose(set).await
    }
}
