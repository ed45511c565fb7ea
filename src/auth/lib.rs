//! Who asks, and may they: signatures of version 4, links of version 2, sessions, identities, policies, and permits.
//!
//! A request carries a [`Claim`]; a claim that holds becomes [`Verified`]; what is verified has an
//! [`Identity`]; and [`authorize`] alone turns an identity into a [`Permit`] for one action on one
//! resource. Handlers take permits, so none of these steps can be forgotten.
//!
//! Some documents are for nobody but whoever holds a secret: [`seal_document`] encrypts them.
//!
//! This room reads no clock and knows no HTTP server, no ledger and no S3 document: time and
//! secrets come as arguments. Secrets are compared in constant time, are never printed, and are
//! wiped when they are dropped.

mod action;
mod encrypted_payload;
mod error;
mod key;
mod metrics_token;
mod permit;
mod policy;
mod session;
mod sigv2;
mod sigv4;

pub use action::Action;
pub use encrypted_payload::{
    Salt, decrypt_payload, decrypt_with_one_time_key, encrypt_payload, encrypt_with_one_time_key,
};
pub use error::Error;
pub use key::{AccessKey, SecretKey};
pub use metrics_token::verify_metrics_token;
pub use permit::{
    Denied, Identity, Owner, Permit, PolicySet, Resource, authorize, authorize_self_service,
};
pub use policy::{
    BUILT_IN, ConditionValues, Effect, JWT_CLAIMS, MalformedPolicy, Network, Policy, built_in,
    wildcard_match,
};
pub use session::{Session, SessionKey};
pub use sigv2::ClaimV2;
pub use sigv4::{
    ChunkSigner, Claim, ClaimV4, Endpoint, FormClaim, PayloadHash, RequestView, Scope, Signer,
    SigningKey, Verified, url_decode, url_encode,
};
