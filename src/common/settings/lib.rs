//! The settings of the server, each declared once in [`table`].
//!
//! The known environment variables, `admin config`, the console's forms and the tables of
//! `docs/reference/configuration.md` all derive from that table. [`Settings`] holds the values that
//! `admin config` stores.
//!
//! # Invariants
//!
//! The crate is pure. `server-config` reads the environment, and checks the rules that involve
//! several settings, files, or the types of higher crates.
//!
//! # Examples
//!
//! ```
//! use settings::table::api;
//!
//! assert_eq!(api::ROOT_ACCESS.variable(), "API_ROOT_ACCESS");
//! assert_eq!(api::ROOT_ACCESS.parse("off"), Some(false));
//! ```

mod choices;
mod declare;
mod ignored;
mod names;
mod stored;
mod syntax;
pub mod table;

pub use choices::{
    AcmeChallenge, Compression, EventFormat, LogFormat, MetricsAccess, Overflow, SaslMechanism,
    UpdateMethod,
};
pub use declare::{Group, Key, REDACTED, Scope, Setting, may_hold_credentials};
pub use names::{Support, classify, groups, is_of_security_subsystem, subsystems, suggest_name};
pub use stored::{ConfigError, DEFAULT_TARGET, Section, Settings, format_line};
pub use syntax::{SESSION_DURATION_RANGE, parse_http_url, parse_names};
