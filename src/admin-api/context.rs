//! One request on its way to its handler, and the answer to it.

use std::sync::{Arc, Weak};

use auth::{
    AccessKey, Action, Identity, Permit, Resource, Salt, SecretKey, decrypt_payload,
    encrypt_payload,
};
use bytes::Bytes;
use cluster_state::{
    ClusterState, Command, CommandError, IdentityChange, IndexKey, Limit, ProposeError,
    ServiceAccount, State,
};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use http_body_util::{Either, Full};
use iam::RequestContext;
use kms::Keyring;
use s3_types::{ErrorCode, S3Error, iso8601};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::spawn_blocking;
use types::Timestamp;
use zeroize::Zeroizing;

use crate::delegation;
use crate::deployment::Deployment;
use crate::ldap::LdapProvider;
use crate::op::normalize_name;
use crate::streaming::{StreamLimiter, StreamingBody};

/// The body of an answer: a document, or lines as they come.
pub type ResponseBody = Either<Full<Bytes>, StreamingBody>;

pub(crate) type AdminResponse = Response<ResponseBody>;

/// What lets a request be served beside few others.
pub(crate) type ConcurrencyPermits = [Option<OwnedSemaphorePermit>; 3];

/// A request of somebody who may.
pub(crate) struct AdminContext {
    /// Proof of that.
    pub(crate) permit: Permit,
    pub(crate) requester: Arc<RequestContext>,
    /// Now.
    pub(crate) now: Timestamp,
    /// All intent, as of the beginning of the request.
    pub(crate) state: Arc<State>,
    pub(crate) cluster_state: Arc<ClusterState>,
    pub(crate) deployment: Arc<dyn Deployment>,
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) streams: StreamLimiter,
    pub(crate) ldap: Option<Arc<LdapProvider>>,
    /// The caller's secret, with which some documents are encrypted.
    pub(crate) secret: SecretKey,
    pub(crate) body: Bytes,
    /// Until its answer begins.
    pub(crate) permits: Weak<ConcurrencyPermits>,
}

impl AdminContext {
    /// The access key of whoever asks.
    pub(crate) fn access_key(&self) -> &str {
        let key = self.requester.identity().access_key();
        key.map_or("", |key| key.as_str())
    }

    /// The name under which things are theirs.
    pub(crate) fn account_name(&self) -> &str {
        account_name(self.requester.identity(), &self.state)
    }

    /// The directory that knows more users.
    pub(crate) fn ldap(&self) -> Result<&LdapProvider, S3Error> {
        let ldap = self.ldap.as_deref();
        let reason = "No directory is asked here: `idp ldap add` names one.";
        ldap.ok_or_else(|| S3Error::new(ErrorCode::XMinioAdminInvalidArgument, reason))
    }

    /// The name in the ledger of whoever is there by this one, or calls themselves so in a directory.
    pub(crate) fn resolve_user_name<'a>(&'a self, name: &'a str) -> &'a str {
        let users = &self.state.identities.users;
        if users.contains_key(name) {
            return name;
        }
        let user = users.find(IndexKey::Login(name.to_lowercase())).next();
        user.map_or(name, |(name, _)| name)
    }

    /// The distinguished name of whom the directory knows by this one or by what they call themselves. The ledger learns of
    /// them.
    pub(crate) async fn sync_ldap_user(&self, name: &str) -> Result<Option<String>, S3Error> {
        let stored = self.state.identities.users.get(&normalize_name(name));
        let login = stored.and_then(|user| user.login.as_deref());
        let login = login.unwrap_or_default();
        let Some(ldap_user) = self.ldap()?.find_user(name, login).await? else {
            return Ok(None);
        };
        let name = ldap_user.dn.clone();
        if let Some(change) = ldap_user.into_change(&self.state.identities) {
            self.change_iam(change).await?;
        }
        Ok(Some(name))
    }

    /// The user whose access key that is, or root.
    pub(crate) fn parent_user(&self) -> &str {
        self.requester
            .identity()
            .user()
            .unwrap_or(self.root_access_key())
    }

    /// What root is called now.
    pub(crate) fn root_access_key(&self) -> &str {
        let root = self.state.root.as_ref();
        root.map_or("", |root| &root.access_key)
    }

    /// Whose a key is.
    pub(crate) fn owner_of<'a>(&'a self, key: &'a ServiceAccount) -> &'a str {
        key.owner.as_deref().unwrap_or(self.root_access_key())
    }

    /// Proof that whoever asks may do this, too; for requests whose document says what they are about.
    pub(crate) fn authorize(&self, action: Action) -> Result<Permit, S3Error> {
        self.requester
            .authorize(&self.state, action, Resource::Service)
    }

    /// Fails if a policy explicitly denies the caller this cluster-wide action.
    pub(crate) fn check_not_denied(&self, action: Action) -> Result<(), S3Error> {
        self.requester
            .check_not_denied(&self.state, action, &Resource::Service)
    }

    /// The document of the request.
    pub(crate) fn json_body<T: DeserializeOwned>(&self) -> Result<T, S3Error> {
        from_json(&self.body)
    }

    /// The document of the request, if it must be encrypted.
    pub(crate) async fn decrypt_json_body<T: DeserializeOwned>(&self) -> Result<T, S3Error> {
        from_json(&self.decrypt_body().await?)
    }

    /// Likewise, if it is a text.
    pub(crate) async fn decrypt_text_body(&self) -> Result<Zeroizing<String>, S3Error> {
        let plaintext = self.decrypt_body().await?;
        let text = str::from_utf8(&plaintext).map_err(|_| ErrorCode::XMinioAdminConfigBadJSON)?;
        Ok(Zeroizing::new(text.to_owned()))
    }

    async fn decrypt_body(&self) -> Result<Zeroizing<Vec<u8>>, S3Error> {
        let (secret, body) = (self.secret.clone(), self.body.clone());
        let plaintext = self
            .run_key_derivation(move || decrypt_payload(&secret, &body))
            .await;
        plaintext.ok_or_else(|| ErrorCode::XMinioAdminConfigBadJSON.into())
    }

    /// Changes who may do what, on every living node.
    pub(crate) async fn change_iam(&self, change: IdentityChange) -> Result<(), S3Error> {
        delegation::check_change(&change, self)?;
        let now_ms = self.now.as_millis();
        self.propose(Command::Identity { change, now_ms }).await
    }

    /// Changes intent, on every living node.
    pub(crate) async fn propose(&self, command: Command) -> Result<(), S3Error> {
        let principal = self.requester.principal(&self.state);
        let result = self.cluster_state.propose_as(principal, command).await;
        result.map(drop).map_err(|error| map_propose_error(&error))
    }

    /// An answer that only the caller can read.
    pub(crate) async fn encrypted_json_response<T: Serialize>(
        &self,
        document: &T,
    ) -> Result<AdminResponse, S3Error> {
        self.encrypted_response(Zeroizing::new(to_json(document)?))
            .await
    }

    /// Likewise, a text.
    pub(crate) async fn encrypted_text_response(
        &self,
        text: String,
    ) -> Result<AdminResponse, S3Error> {
        self.encrypted_response(Zeroizing::new(text.into_bytes()))
            .await
    }

    async fn encrypted_response(
        &self,
        plaintext: Zeroizing<Vec<u8>>,
    ) -> Result<AdminResponse, S3Error> {
        let mut salt: Salt = [0; _];
        getrandom::fill(&mut salt).map_err(|_| ErrorCode::InternalError)?;
        let secret = self.secret.clone();
        let ciphertext =
            self.run_key_derivation(move || encrypt_payload(&secret, &salt, &plaintext));
        Ok(raw_json_response(
            ciphertext.await.ok_or(ErrorCode::InternalError)?,
        ))
    }

    /// Work that derives a key, in 64 MiB. It goes on when its client is gone, and so keeps the request's turn.
    async fn run_key_derivation<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let permits = self.permits.upgrade();
        let task = spawn_blocking(move || {
            let _permits = permits;
            work()
        });
        task.await.ok().flatten()
    }
}

/// The name under which things are somebody's own: that of the key with which they sign. Whom a directory knows has none, and
/// may have a session instead, unless its policy makes it less than they are.
pub(crate) fn account_name<'a>(identity: &'a Identity, state: &State) -> &'a str {
    let user = identity.user().filter(|name| {
        let user = state.identities.users.get(name);
        let is_unrestricted = identity
            .session()
            .is_some_and(|session| session.policy.is_none());
        is_unrestricted && user.is_some_and(|user| user.login.is_some())
    });
    let key = identity.access_key().map(AccessKey::as_str);
    user.or(key).unwrap_or_default()
}

/// An answer without a document.
pub(crate) fn empty_response() -> AdminResponse {
    Response::new(Either::Left(Full::default()))
}

/// An answer that says as much by its status.
pub(crate) fn no_content_response() -> AdminResponse {
    let mut response = empty_response();
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// An answer that everybody can read.
pub(crate) fn json_response<T: Serialize>(document: &T) -> Result<AdminResponse, S3Error> {
    to_json(document).map(raw_json_response)
}

pub(crate) fn raw_json_response(document: impl Into<Bytes>) -> AdminResponse {
    response_with_type("application/json", document.into())
}

/// An answer that people save as a file.
pub(crate) fn zip_response(archive: Vec<u8>) -> AdminResponse {
    response_with_type("application/zip", archive.into())
}

pub(crate) fn response_with_type(content_type: &'static str, document: Bytes) -> AdminResponse {
    let mut response = Response::new(Either::Left(Full::new(document)));
    let content_type = HeaderValue::from_static(content_type);
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

/// When something changed, for people.
pub(crate) fn format_time(millis: u64) -> String {
    iso8601(Timestamp::from_millis(millis))
}

pub(crate) fn from_json<T: DeserializeOwned>(document: &[u8]) -> Result<T, S3Error> {
    // What is wrong is not told: it may be a secret.
    serde_json::from_slice(document).map_err(|_| ErrorCode::XMinioAdminConfigBadJSON.into())
}

fn to_json<T: Serialize>(document: &T) -> Result<Vec<u8>, S3Error> {
    serde_json::to_vec(document).map_err(|_| ErrorCode::InternalError.into())
}

/// What a refused change of intent is to clients.
pub(crate) fn map_propose_error(error: &ProposeError) -> S3Error {
    let cause = match error {
        ProposeError::Rejected(cause) => cause,
        ProposeError::Unavailable(reason) => {
            tracing::warn!(reason, "intent cannot be changed now");
            return ErrorCode::ServiceUnavailable.into();
        }
    };
    let code = match cause {
        CommandError::NoSuchUser => ErrorCode::XMinioAdminNoSuchUser,
        CommandError::NoSuchGroup => ErrorCode::XMinioAdminNoSuchGroup,
        CommandError::NoSuchPolicy => ErrorCode::XMinioAdminNoSuchPolicy,
        CommandError::NoSuchKey => ErrorCode::XMinioAdminNoSuchAccessKey,
        CommandError::NoSuchJob => ErrorCode::XMinioAdminNoSuchJob,
        CommandError::TooManyJobs => ErrorCode::SlowDown,
        CommandError::Conflict => ErrorCode::OperationAborted,
        CommandError::NoSuchRevision => ErrorCode::XMinioAdminInvalidArgument,
        CommandError::NameTaken | CommandError::NameUsedByRoot => {
            ErrorCode::XMinioInvalidIAMCredentials
        }
        CommandError::PolicyInUse => ErrorCode::XMinioIAMPolicyInUse,
        CommandError::GroupNotEmpty => ErrorCode::XMinioAdminGroupNotEmpty,
        CommandError::NoChange => ErrorCode::XMinioAdminPolicyChangeAlreadyApplied,
        CommandError::BucketExists => ErrorCode::BucketAlreadyOwnedByYou,
        CommandError::NoSuchBucket => ErrorCode::NoSuchBucket,
        CommandError::BucketDeleting => ErrorCode::OperationAborted,
        CommandError::BucketsFull => ErrorCode::TooManyBuckets,
        CommandError::NoOtherPool => {
            let message = "There is no such pool, or no other one that takes its objects.";
            return S3Error::new(ErrorCode::XMinioAdminInvalidArgument, message);
        }
        CommandError::Full => {
            let message = "The change, the settings or the built-in keyring would be too large.";
            return S3Error::new(ErrorCode::XMinioAdminConfigTooLarge, message);
        }
        CommandError::Limit(exceeded) => {
            let code = match exceeded.limit {
                Limit::UserBuckets | Limit::UserBucketSize => ErrorCode::TooManyBuckets,
                _ => ErrorCode::XMinioAdminConfigTooLarge,
            };
            return S3Error::new(code, exceeded.to_string());
        }
        _ => {
            tracing::error!(%cause, "a change of users or policies was refused");
            ErrorCode::InternalError
        }
    };
    code.into()
}
