//! Black-box load and crash test tools that run against the real server binary on real disks.
//!
//! This library shares no code with the server, so a server bug cannot hide in both.
//!
//! # Examples
//!
//! ```
//! use cluster_tests::crash::oracle::Oracle;
//! use cluster_tests::load::body::Bodies;
//!
//! let mut oracle = Oracle::new(1, Bodies::new());
//! let put = oracle.begin("key", Some(100));
//! oracle.acknowledge("key", put);
//! // An acknowledged object must not be missing.
//! assert!(oracle.check_read("key", None).is_err());
//! ```

pub mod crash;
pub mod load;
