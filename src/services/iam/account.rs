//! Connects authentication to admission control (decision 0078).

use std::sync::Arc;

use admission::{Account, CallerClass, Connection};
use auth::ConditionValues;
use cluster_state::{Principal, ROOT_PRINCIPAL};
use s3_types::S3Error;
use types::{BucketName, Timestamp};

use crate::authenticator::{AuthenticatedRequest, Iam};

impl Iam {
    /// Charges the rest of a request to its caller's account. An anonymous caller is charged to the
    /// user who has configured `bucket`.
    ///
    /// # Errors
    ///
    /// `SlowDown` if the account has too many requests in progress.
    pub async fn admit(
        &self,
        connection: &Connection,
        request: &AuthenticatedRequest,
        bucket: Option<&BucketName>,
    ) -> Result<(), S3Error> {
        connection
            .identify(self.account(request, bucket), &request.state.rate_limits)
            .await
    }

    /// Ends a request if its credential is disabled, removed, revoked or changed, or if the site
    /// is replaced and no longer serves the caller.
    ///
    /// `started` is when it was authenticated. As in S3, a download may outlast its session.
    pub fn end_on_revocation(
        self: &Arc<Self>,
        connection: &Connection,
        request: &AuthenticatedRequest,
        started: Timestamp,
    ) {
        let key = request.identity.access_key().cloned();
        let credential = key.zip(request.key_owner.clone());
        let holds_credential = request.credential_holder().is_some();
        let iam = Arc::clone(self);
        connection.watch_credential(move || {
            if !holds_credential {
                iam.check_not_replaced()?;
            }
            let Some((key, owner)) = &credential else {
                return Ok(());
            };
            let state = iam.cluster_state.view();
            iam.revalidate(key, owner, &state, started).map(drop)
        });
    }

    fn account(&self, request: &AuthenticatedRequest, bucket: Option<&BucketName>) -> Account {
        let (Some(owner), Some(signature)) = (&request.key_owner, &request.verified) else {
            let bucket = bucket.and_then(|name| request.state.buckets.get(name.as_str()));
            let host = bucket
                .filter(|bucket| bucket.policy.is_some() || bucket.has_acls())
                .and_then(|bucket| bucket.charged_to.as_deref());
            return Account {
                class: CallerClass::Anonymous,
                user: host.unwrap_or_default().into(),
            };
        };
        let account = owner.account.get_or_init(|| {
            // The result is cached, so it cannot depend on the condition values of a request.
            let ctx = self.request_context(request, ConditionValues::default);
            let class = if owner.is_link {
                CallerClass::Link
            } else if ctx.principal(&request.state) == Principal::Administrator {
                CallerClass::Administrator
            } else {
                CallerClass::User
            };
            let user = owner.owner.user().unwrap_or(ROOT_PRINCIPAL).into();
            Account { class, user }
        });
        let mut account = account.clone();
        if signature.is_presigned() || signature.is_form() {
            account.class = CallerClass::Link;
        }
        account
    }
}
