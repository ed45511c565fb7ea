//! The server side of the web console: assets, sign-in, and a gateway to the S3 and admin APIs
//! (decision 0051). The browser application is in `web`.
//!
//! Sign-in obtains STS credentials and stores them in an encrypted cookie. The gateway signs each
//! API call with them, and passes it to the service that also handles the S3 port.
//!
//! # Invariants
//!
//! - This crate has no credential of its own and makes no authorization decision. It reaches the
//!   rest of the server only through [`Backend`].
//! - A request that uses the cookie needs a custom header, unless it only downloads objects.
//! - Object data is never served as active content.
//!
//! # Examples
//!
//! ```
//! use std::sync::Arc;
//!
//! use console::{Backend, Console, ConsoleOptions};
//! use server_http::listen::Service;
//!
//! fn service(options: ConsoleOptions, backend: Arc<dyn Backend>) -> impl Service {
//!     Console::new(options, backend)
//! }
//! ```

mod api_client;
mod archive;
mod assets;
mod backend;
mod context;
mod cookie;
mod error;
mod gateway;
mod links;
mod manual;
mod objects;
mod oidc;
mod response;
mod router;
mod s3_port;
mod session;
mod website;

pub use assets::AssetPack;
pub use backend::{ApiSettings, Backend, CookieKey};
pub use context::{Console, ConsoleOptions};
pub use response::ConsoleResponse;
pub use s3_port::BrowserSupport;
