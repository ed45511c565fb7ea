//! The console's interface to the rest of the server.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::{HeaderValue, Request};
use iam::IncomingBody;
use server_http::listen::Caller;
use sts::OidcProvider;
use zeroize::Zeroizing;

use crate::response::ConsoleResponse;

/// A key that encrypts cookies. All nodes derive the same keys.
pub struct CookieKey {
    /// The ID of the session signing key that it is derived from.
    pub id: u64,
    /// The key material.
    pub bytes: Zeroizing<[u8; 32]>,
}

/// The runtime settings that affect the console.
pub struct ApiSettings {
    /// The region that requests must be signed for.
    pub region: String,
    /// Whether LDAP is configured.
    pub has_ldap: bool,
    /// The OIDC providers.
    pub oidc: Vec<OidcProvider>,
    /// The `Strict-Transport-Security` header of HTTPS responses.
    pub hsts: Option<HeaderValue>,
}

/// The services that the console needs from its node.
pub trait Backend: Send + Sync {
    /// Handles a request as if `caller` had sent it to the S3 port.
    fn call(
        &self,
        request: Request<IncomingBody>,
        caller: Caller,
    ) -> BoxFuture<'_, ConsoleResponse>;

    /// Returns cluster time.
    fn now(&self) -> types::Timestamp;

    /// Returns the current settings.
    fn settings(&self) -> Arc<ApiSettings>;

    /// Returns the key for new cookies; `None` if there is none and the cluster has no quorum.
    fn current_cookie_key(&self) -> BoxFuture<'_, Option<CookieKey>>;

    /// Returns the key with this ID, unless it is unknown or revoked.
    fn cookie_key(&self, id: u64) -> Option<CookieKey>;
}
