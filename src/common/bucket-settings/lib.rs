//! The table of bucket settings, and the order in which a copy changes them.
//!
//! The S3 handlers, the bucket export and import, `migrate`, the standby site and the setup file all
//! take the names, permissions and parsers from here. This crate is pure.
//!
//! # Examples
//!
//! ```
//! use bucket_settings::SettingKind;
//!
//! let bucket = types::BucketName::parse("photos").unwrap();
//! let kind = SettingKind::from_file("quota.json").unwrap();
//! let setting = kind.parse(&bucket, br#"{"size":0}"#).unwrap();
//! assert_eq!(setting.render(), None);
//! ```

mod mistakes;
mod setting;
mod table;
mod update;

pub use setting::{Setting, parse_quota};
pub use table::{Row, SettingKind};
pub use update::{Destination, Documents, Update, block_public_access, deny_all_bucket_policy};
