//! The context passed to admin route handlers. It holds the proof of authorization.

mod changes;
pub(crate) mod delegation;
pub(crate) mod read_only;
pub(crate) mod response_keys;

use std::sync::{Arc, Weak};

use admin_types::routes::parameters::invalid_argument;
use admission::Connection;
use auth::{
    AccessKey, Action, ConditionValues, Identity, Permit, Resource, SecretKey, decrypt_payload,
    normalize_name,
};
use bulk::BulkService;
use bytes::Bytes;
use cluster_state::{
    ClusterState, Command, IdentityChange, IndexKey, PolicyTarget, ProposeError, ServiceAccount,
    State, Subject, Suspension,
};
use http::{HeaderMap, HeaderValue};
use http_body_util::{Either, Full};
use iam::{ClientConnection, RequestContext, RequestedChanges, map_propose_error};
use kms::Keyring;
use parking_lot::Mutex;
use replication::Replicator;
use s3_types::{ErrorCode, S3Error};
use serde::de::DeserializeOwned;
use sts::{LdapProvider, LdapUser};
use tokio::task::spawn_blocking;
use types::Timestamp;
use zeroize::Zeroizing;

use crate::cluster::ClusterAdmin;
use crate::context::response_keys::ResponseKeys;
use crate::request::from_json;
use crate::response::{AdminResponse, Content, HttpResponse, http_response};

/// An authorized admin request and the services that its handler needs.
pub(crate) struct AdminContext {
    /// Proof of authorization.
    pub(crate) permit: Permit,
    /// The caller's identity and policies.
    pub(crate) requester: Arc<RequestContext>,
    /// The condition values that do not depend on the caller's identity, for simulated requests.
    pub(crate) base_conditions: ConditionValues,
    /// When the request arrived.
    pub(crate) now: Timestamp,
    /// Snapshot of the cluster state at the start of the request.
    pub(crate) state: Arc<State>,
    pub(crate) cluster_state: Arc<ClusterState>,
    pub(crate) admin: Arc<ClusterAdmin>,
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) replicator: Arc<Replicator>,
    pub(crate) bulk: Arc<BulkService>,
    pub(crate) client: ClientConnection,
    /// The connection that resources are charged to.
    pub(crate) connection: Arc<Connection>,
    /// The LDAP identity provider, if any.
    pub(crate) ldap: Option<Arc<LdapProvider>>,
    /// The caller's secret key, which encrypts sensitive request and response bodies.
    pub(crate) secret: SecretKey,
    pub(crate) response_keys: Arc<ResponseKeys>,
    /// The token of the caller's session, or empty.
    pub(crate) session_token: String,
    /// Whether the console gateway built the request. Its bodies are then not encrypted.
    pub(crate) is_console: bool,
    /// See [`s3_types::has_strict_parser`].
    pub(crate) has_strict_parser: bool,
    /// The request body.
    pub(crate) body: Bytes,
    /// The value of `x-sarsen-if-revision`, until a command has been committed with it.
    pub(crate) if_revision: Mutex<Option<String>>,
    /// The headers that the handler has added to a successful response.
    pub(crate) response_headers: Mutex<HeaderMap>,
    /// What the request has proposed, for the logs.
    pub(crate) changes: RequestedChanges,
    /// The admin request slot, which the handler holds until the response starts.
    pub(crate) slot: Weak<admission::Permit>,
}

impl AdminContext {
    /// Returns the access key that signed the request.
    pub(crate) fn access_key(&self) -> &str {
        let key = self.requester.identity().access_key();
        key.map_or("", |key| key.as_str())
    }

    /// Returns the name that identifies the caller for self-service operations.
    pub(crate) fn account_name(&self) -> &str {
        account_name(self.requester.identity(), &self.state, self.is_console)
    }

    /// Returns whether the caller is signed in to the console, and so acts as the user.
    pub(crate) fn is_console_session(&self) -> bool {
        self.is_console && self.requester.identity().session().is_some()
    }

    /// Returns the LDAP identity provider, or an error if there is none.
    pub(crate) fn ldap(&self) -> Result<&LdapProvider, S3Error> {
        let ldap = self.ldap.as_deref();
        let reason = "LDAP is not configured. Configure it with `idp ldap add`.";
        ldap.ok_or_else(|| S3Error::new(ErrorCode::XMinioAdminInvalidArgument, reason))
    }

    /// Maps an LDAP login name to the user's name in the cluster state. Other names are returned
    /// unchanged.
    pub(crate) fn resolve_user_name<'a>(&'a self, name: &'a str) -> &'a str {
        let users = &self.state.identities.users;
        if users.contains_key(name) {
            return name;
        }
        let user = users.find(IndexKey::Login(name.to_lowercase())).next();
        user.map_or(name, |(name, _)| name)
    }

    /// Looks up an LDAP user by DN or login name, records the user in the cluster state, and
    /// returns the DN.
    pub(crate) async fn sync_ldap_user(&self, name: &str) -> Result<Option<String>, S3Error> {
        let stored = self.state.identities.users.get(&normalize_name(name));
        let Some(ldap_user) = self.ldap()?.find_user(name, stored).await? else {
            return Ok(None);
        };
        let is_replaced = ldap_user.suspend_predecessors(&self.cluster_state).await;
        if is_replaced.map_err(|error| map_propose_error(&error))? {
            let message = Suspension::Replaced.message();
            return Err(S3Error::new(ErrorCode::XMinioIAMActionNotAllowed, message));
        }
        self.store_ldap_user(&ldap_user).await?;
        Ok(Some(ldap_user.dn))
    }

    /// Gives the record of a replaced LDAP user to the entry that has its DN now.
    pub(crate) async fn rebind_ldap_user(&self, name: String) -> Result<(), S3Error> {
        let stored = self.state.identities.users.get(&name);
        let ldap_user = self.ldap()?.find_user(&name, stored).await?;
        let ldap_user = ldap_user.ok_or(ErrorCode::XMinioAdminNoSuchUser)?;
        let checked = ldap_user.suspend_predecessors(&self.cluster_state).await;
        checked.map_err(|error| map_propose_error(&error))?;
        let enabled = true;
        self.change_iam(IdentityChange::EnableUser { name, enabled })
            .await?;
        self.store_ldap_user(&ldap_user).await
    }

    async fn store_ldap_user(&self, user: &LdapUser) -> Result<(), S3Error> {
        let principal = self.requester.principal(&self.state);
        let stored = user.store(&self.cluster_state, principal).await;
        stored.map_err(|error| map_propose_error(&error))
    }

    /// Checks that the DN of an LDAP user or group does not belong to another entry than the one
    /// with the ID `id`, for which grants were exported. Changes nothing.
    ///
    /// # Errors
    ///
    /// Fails if it does, or if the LDAP server cannot be queried.
    pub(crate) async fn check_ldap_entry(
        &self,
        target: &PolicyTarget,
        id: &str,
    ) -> Result<(), S3Error> {
        let ldap = self.ldap()?;
        let identity = match target {
            PolicyTarget::User(name) => {
                let stored = self.state.identities.users.get(&normalize_name(name));
                ldap.find_user(name, stored)
                    .await?
                    .map(|user| user.identity)
            }
            PolicyTarget::Group(name) => ldap.find_group(name).await?.map(|group| group.identity),
        };
        if identity
            .and_then(|identity| identity.id)
            .is_none_or(|current| current == id)
        {
            return Ok(());
        }
        let message =
            "Another LDAP entry has this DN now. Grant it access anew, if it should have any.";
        Err(S3Error::new(ErrorCode::XMinioIAMActionNotAllowed, message))
    }

    /// Returns the user that owns the signing access key, or root's access key.
    pub(crate) fn parent_user(&self) -> &str {
        self.requester
            .identity()
            .user()
            .unwrap_or(self.root_access_key())
    }

    /// Returns whether the request comes from the primary site of this standby.
    pub(crate) fn is_primary_site(&self) -> bool {
        self.state
            .sites
            .primary_credential(self.access_key())
            .is_some()
    }

    /// Returns the current root access key.
    pub(crate) fn root_access_key(&self) -> &str {
        let root = self.state.root.as_ref();
        root.map_or("", |root| &root.access_key)
    }

    /// Returns the parent user of a service account.
    pub(crate) fn owner_of<'a>(&'a self, key: &'a ServiceAccount) -> &'a str {
        key.owner.as_deref().unwrap_or(self.root_access_key())
    }

    /// Authorizes an additional action, for requests whose body determines the action.
    pub(crate) fn authorize(&self, action: Action) -> Result<Permit, S3Error> {
        self.requester
            .authorize(&self.state, action, Resource::Service)
    }

    /// Fails if a policy explicitly denies the caller this cluster-wide action.
    pub(crate) fn check_not_denied(&self, action: Action) -> Result<(), S3Error> {
        self.requester
            .check_not_denied(&self.state, action, &Resource::Service)
    }

    /// Parses the request body as JSON.
    pub(crate) fn json_body<T: DeserializeOwned>(&self) -> Result<T, S3Error> {
        from_json(&self.body)
    }

    /// Decrypts the request body and parses it as JSON.
    pub(crate) async fn decrypt_json_body<T: DeserializeOwned>(&self) -> Result<T, S3Error> {
        from_json(&self.decrypt_body().await?)
    }

    /// Decrypts the request body as UTF-8 text.
    pub(crate) async fn decrypt_text_body(&self) -> Result<Zeroizing<String>, S3Error> {
        let plaintext = self.decrypt_body().await?;
        let text = str::from_utf8(&plaintext).map_err(|_| ErrorCode::XMinioAdminConfigBadJSON)?;
        Ok(Zeroizing::new(text.to_owned()))
    }

    async fn decrypt_body(&self) -> Result<Zeroizing<Vec<u8>>, S3Error> {
        if self.is_console {
            return Ok(Zeroizing::new(self.body.to_vec()));
        }
        let secret = self.secret.clone();
        let body = self.body.clone();
        let plaintext = self
            .run_blocking(move || decrypt_payload(&secret, &body))
            .await;
        plaintext.ok_or_else(|| ErrorCode::XMinioAdminConfigBadJSON.into())
    }

    /// Commits an IAM change and waits until every live node has applied it.
    pub(crate) async fn change_iam(&self, change: IdentityChange) -> Result<(), S3Error> {
        delegation::check_change(&change, self)?;
        let now_ms = self.now.as_millis();
        self.propose(Command::Identity { change, now_ms }).await
    }

    /// Commits a command and waits until every live node has applied it.
    ///
    /// If the request requires a revision, its first change is conditional on that.
    pub(crate) async fn propose(&self, command: Command) -> Result<(), S3Error> {
        read_only::check_writable(&command, self)?;
        let change = changes::describe(&command, &self.state);
        let command = self.conditional(command)?;
        // Recorded first, because the command can commit after the client has disconnected.
        if let Some(change) = change {
            self.changes.record(&change);
        }
        let principal = self.requester.principal(&self.state);
        let result = self.cluster_state.propose_as(principal, command).await;
        result.map_err(|error| map_propose_error(&error))?;
        *self.if_revision.lock() = None;
        Ok(())
    }

    fn conditional(&self, command: Command) -> Result<Command, S3Error> {
        let Some(revision) = self.if_revision.lock().clone() else {
            return Ok(command);
        };
        if command.subject().is_none() {
            return Err(invalid_argument(
                "This request changes nothing that has a revision. Omit x-sarsen-if-revision.",
            ));
        }
        let command = command.if_unchanged(&revision, &self.cluster_state.view());
        command.map_err(|cause| map_propose_error(&ProposeError::Rejected(cause)))
    }

    /// Adds a header to the response, if the request succeeds.
    pub(crate) fn set_header(&self, name: &'static str, value: &str) {
        if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
            self.response_headers.lock().insert(name, value);
        }
    }

    /// Reports the revision of the record that the response describes. A change can be conditional
    /// on it: see [`Self::propose`].
    pub(crate) fn report_revision(&self, subject: Subject<'_>) {
        self.set_header(s3_types::REVISION, &self.state.revision(subject));
    }

    /// Logs and reports a part of an accepted request that has no effect, or an unexpected one.
    pub(crate) fn warn(&self, warning: Option<&str>) {
        if let Some(warning) = warning {
            tracing::warn!(warning, "accepted a setting with a warning");
            let earlier = self
                .response_headers
                .lock()
                .remove(s3_types::WARNING_HEADER);
            let earlier = earlier.as_ref().and_then(|value| value.to_str().ok());
            let all = Vec::from_iter(earlier.into_iter().chain([warning]));
            self.set_header(s3_types::WARNING_HEADER, &all.join(" "));
        }
    }

    /// Encrypts a confidential response, and adds the handler's headers.
    pub(crate) async fn finish(&self, response: AdminResponse) -> Result<HttpResponse, S3Error> {
        let body = match response.content {
            Content::Plain(bytes) => Either::Left(Full::new(bytes)),
            Content::Confidential(plaintext) => Either::Left(self.encrypt(plaintext).await?.into()),
            Content::Stream(stream) => Either::Right(stream),
        };
        let mut response = http_response(response.status, response.content_type, body);
        let headers = std::mem::take(&mut *self.response_headers.lock());
        response.headers_mut().extend(headers);
        Ok(response)
    }

    async fn encrypt(&self, plaintext: Zeroizing<Vec<u8>>) -> Result<Vec<u8>, S3Error> {
        if self.is_console {
            return Ok(plaintext.to_vec());
        }
        let keys = Arc::clone(&self.response_keys);
        let (access_key, secret) = (self.access_key().to_owned(), self.secret.clone());
        let ciphertext = self.run_blocking(move || keys.encrypt(&access_key, &secret, &plaintext));
        ciphertext
            .await
            .ok_or_else(|| ErrorCode::InternalError.into())
    }

    /// Runs CPU-bound `work`, such as a key derivation, on a blocking thread.
    ///
    /// The work continues if the client disconnects, so it holds the request's slot.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let slot = self.slot.upgrade();
        let span = tracing::Span::current();
        let task = spawn_blocking(move || {
            let _slot = slot;
            span.in_scope(work)
        });
        task.await.ok().flatten()
    }
}

/// Returns the name that identifies a caller for self-service operations.
///
/// This is normally the signing access key. An LDAP user has no permanent access key, so the user's
/// sessions act under the user's name, unless a session policy restricts them. So do all console
/// sessions.
pub(crate) fn account_name<'a>(
    identity: &'a Identity,
    state: &'a State,
    is_console: bool,
) -> &'a str {
    if is_console && identity.session().is_some() {
        let root = state.root.as_ref().map(|root| root.access_key.as_str());
        return identity.user().or(root).unwrap_or_default();
    }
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
