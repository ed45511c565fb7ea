//! The Security Token Service ([`StsHandler`]), and the identity providers that authenticate its
//! callers.
//!
//! # Invariants
//!
//! - Sessions are not stored in the cluster state. The token contains the session
//!   (`auth::Session`), so every node accepts it immediately.

#[cfg(feature = "fuzz")]
pub mod fuzz;
mod handler;
mod keyed_semaphore;
mod outbound;
mod providers;
mod request;

pub use handler::StsHandler;
pub use outbound::REQUEST_TIMEOUT;
pub use providers::ldap::{EntryIdentity, LdapGroup, LdapProvider, LdapUser};
pub use providers::oidc::code_flow::{AuthorizationRequest, OidcTokens, encode_form};
pub use providers::oidc::{OidcProvider, provider_name};
pub use providers::plugin::IdentityPlugin;
pub use providers::throttle::{LoginAttempt, LoginThrottle};
pub use providers::{IdentityProviders, ROLE_ARN_PREFIX};
pub use request::REVOKE_TYPE_LEN_MAX;
