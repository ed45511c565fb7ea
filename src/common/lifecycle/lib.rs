//! Lifecycle rules, and the function that decides what they remove (decision 0055).
//!
//! The scanner, the leaseholder and the dry run all call [`Rules::due_actions`], and the
//! `x-amz-expiration` header comes from the same calculation.
//!
//! # Invariants
//!
//! - The crate is pure: the time is a parameter.
//! - Rules are part of the cluster state. Their field and variant names are a stored format.
//!
//! # Examples
//!
//! ```
//! use lifecycle::{DayLength, Expiration, Rule, Rules};
//! use types::Timestamp;
//!
//! let rules = Rules::from(vec![Rule {
//!     id: "logs".to_owned(),
//!     enabled: true,
//!     expiration: Some(Expiration::Days(1)),
//!     ..Rule::default()
//! }]);
//! let written = Timestamp::from_millis(5);
//! let deadline = rules.expiry("a.log", 100, &[], written, DayLength::default());
//! assert_eq!(deadline.map(|due| due.at.as_secs()), Some(2 * 86_400));
//! ```

mod evaluate;
mod rules;

pub use evaluate::{Action, ActionKind, Clock, DayLength, Deadline, Version, Versioning};
pub use rules::{Expiration, Filter, NoncurrentExpiration, Rule, Rules, Tag};
