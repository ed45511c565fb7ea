//! Who sends a request, and what they may do by what is intended now: joins signatures and policies with the ledger, for
//! every door.
//!
//! It must not know what a request asks for, nor answer one.

mod admission;
mod authenticator;
mod encryption;
mod error;
mod key_owner;
mod network;
mod pause;
mod policy_cache;
mod request;
mod request_context;
mod request_info;
mod session_registry;

pub use admission::{Admission, SlotFuture, admission_of};
pub use authenticator::{AuthenticatedRequest, Iam, ScrapeError};
pub use encryption::{bucket_encryption, set_encryption_command};
pub use error::{map_auth_error, map_kms_error};
pub use key_owner::LDAP_PROVIDER;
pub use network::client_network;
pub use request::{REQUEST_ID, current_request_id, new_request_id, request_span, span_request_id};
pub use request_context::{ClientConnection, RequestContext, base_conditions};
pub use request_info::{
    ExternalLogin, RequestInfo, RequestInfoSlot, RequestObjects, claimed_key, run_to_completion,
};
pub use session_registry::SessionRegistry;
