//! The values of settings that are one of several words.

use crate::syntax::{Syntax, choice};

macro_rules! choices {
    ($(#[$doc:meta] $name:ident { $($variant:ident = $word:literal $(| $alias:literal)*),+ })*) => {$(
        #[$doc]
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name {
            $(#[doc = concat!("`", $word, "`")] $variant),+
        }

        impl $name {
            pub(crate) const SYNTAX: Syntax<Self> = choice!($($word $(| $alias)* => Self::$variant),+);
        }
    )*};
}

choices! {
    /// The challenge that proves control of a domain to an ACME server.
    AcmeChallenge { TlsAlpn = "tls-alpn-01", Http = "http-01" }

    /// The compression of Kafka record batches.
    Compression { None = "none", Gzip = "gzip", Snappy = "snappy", Lz4 = "lz4", Zstd = "zstd" }

    /// Whether a database stores the last event of each object, or every event.
    EventFormat { Namespace = "namespace", Access = "access" }

    /// The log format: human-readable lines, or one JSON object per line.
    LogFormat { Human = "human", Json = "json" }

    /// The authentication required for metrics: a JWT signed with a user's secret key, or none.
    MetricsAccess { Token = "jwt", Public = "public" }

    /// Whether a full backlog rejects writes, or drops their events.
    Overflow { Reject = "reject", Drop = "drop" }

    /// How to authenticate to Kafka.
    SaslMechanism {
        Plain = "plain",
        ScramSha256 = "sha256" | "scram-sha-256",
        ScramSha512 = "sha512" | "scram-sha-512"
    }

    /// Whether a node replaces its own binary, or waits for a new image or package.
    UpdateMethod { Auto = "auto", External = "external" }
}
