//! Authentication and authorization for the S3, STS and admin APIs.
//!
//! This crate applies the pure signature and policy logic of `auth` to the users, keys and policies
//! in the cluster state. [`Iam`] authenticates a request, and its [`RequestContext`] issues the
//! permits that handlers require.
//!
//! # Invariants
//!
//! - Decisions fail closed: a missing or unparsable policy denies the request.
//! - A request is rejected for an unknown access key only after a read barrier, so a new key works
//!   on every node at once.
//! - This crate neither parses operations nor builds responses.
//!
//! # Examples
//!
//! ```
//! use auth::{Action, Resource};
//! use iam::{AuthenticatedRequest, Iam};
//!
//! fn can_list_buckets(iam: &Iam, request: &AuthenticatedRequest) -> bool {
//!     let ctx = iam.request_context(request, Default::default);
//!     ctx.authorize(&request.state, Action::ListAllMyBuckets, Resource::Service).is_ok()
//! }
//! ```

mod account;
mod authenticator;
mod bucket_editor;
mod error;
mod export;
mod federation;
mod guardrails;
mod incoming;
mod key_owner;
mod pause;
mod policy_cache;
pub mod provider_config;
mod redact;
mod request;
mod request_context;
mod request_info;
mod session_registry;
mod simulator;

pub use authenticator::{AuthenticatedRequest, Iam, ScrapeError};
pub use bucket_editor::{
    BucketEditor, RuleCheck, SettingRoute, authorize_acls, bucket_document, bucket_documents,
    bucket_encryption, check_import_not_denied,
};
pub use error::{BUCKET_REGION, map_auth_error, map_kms_error, map_propose_error};
pub use export::{RootKeys, export_identities};
pub use federation::{Claims, Issuer, bind_policies};
pub use guardrails::{Guardrails, exceeds_clock_skew};
pub use incoming::{ConsoleRequest, IncomingBody, WebsiteRequest, read_body};
pub use key_owner::LDAP_PROVIDER;
pub use redact::{REDACTED, is_secret_name, redact_parameter, redact_query, redact_unknown_key};
pub use request::{REQUEST_ID, current_request_id, new_request_id, request_span, span_request_id};
pub use request_context::{ClientConnection, RequestContext, base_conditions, display_name};
pub use request_info::{
    ClientCertificate, ExternalLogin, IssuedSession, ObjectChange, ObjectSink, OutcomeInBody,
    RequestInfo, RequestInfoCell, RequestObjects, RequestedChanges, claimed_key, key_of_credential,
    run_to_completion,
};
pub use session_registry::SessionRegistry;
pub use simulator::{AccessSimulator, AppliedPolicy, PolicySource};
