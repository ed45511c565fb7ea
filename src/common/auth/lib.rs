//! Request signatures (SigV4 and SigV2), session tokens and IAM policy evaluation.
//!
//! A request carries an unverified [`SignatureClaim`]. Checking its signature yields
//! [`VerifiedSignature`], from which an [`Identity`] is built. [`authorize`] turns an identity into
//! a [`Permit`] for one action on one resource. Handlers require permits, so none of these steps
//! can be skipped.
//!
//! [`encrypt_payload`] encrypts confidential admin API payloads with the caller's secret key.
//!
//! # Invariants
//!
//! - The crate does no I/O and reads no clock. Time and secrets are arguments.
//! - Secrets are compared in constant time, never printed, and zeroized on drop.
//!
//! # Examples
//!
//! ```
//! use auth::{Action, ConditionValues, Identity, PolicySet, Resource, authorize};
//!
//! // Access is denied unless a policy allows it.
//! let result = authorize(
//!     &Identity::Anonymous,
//!     Action::ListAllMyBuckets,
//!     Resource::Service,
//!     &PolicySet::default(),
//!     &ConditionValues::default(),
//! );
//! assert!(result.is_err());
//! ```

mod action;
mod dn;
mod encrypted_payload;
mod error;
mod json;
mod key;
mod metrics_token;
mod permit;
mod policy;
mod session;
mod sigv2;
mod sigv4;

pub use action::Action;
pub use dn::{DistinguishedName, normalize_name};
pub use encrypted_payload::{
    PayloadKey, Salt, decrypt_payload, decrypt_with_one_time_key, encrypt_payload,
    encrypt_with_one_time_key,
};
pub use error::Error;
pub use json::parse_unambiguous_json;
pub use key::{AccessKey, SecretKey};
pub use metrics_token::verify_metrics_token;
pub use permit::{
    BUCKET_POLICY_ACTIONS, Denied, Identity, Owner, Permit, PolicySet, PublicAcls, Resource,
    authorize, authorize_self_service, is_administrator,
};
pub use policy::spelling::{standardize_policy, standardize_policy_json};
pub use policy::{
    Applies, BUILT_IN, Caller, ConditionTrace, ConditionValues, Effect, Grantee, GranteeKind,
    Grants, JWT_CLAIMS, KeyPattern, MalformedPolicy, MinioPolicy, Mismatch, Network, Policy,
    RightsChange, StatementTrace, Statements, Translation, built_in, deny_all_policy, end_grants,
    is_condition_key, may_name_grantee, normalize_policy, wildcard_match,
};
pub use session::{ISSUER_KEY, Session, SessionKey};
pub use sigv2::ClaimV2;
pub use sigv4::{
    CLOCK_SKEW_MAX_MS, ChunkSigner, ClaimV4, Endpoint, FormClaim, PayloadHash, RequestView, Scope,
    SignatureClaim, Signer, SigningKey, VerifiedSignature, url_decode, url_encode,
};
