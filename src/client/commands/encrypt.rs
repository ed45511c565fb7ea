//! `encrypt`: how a bucket's new objects are encrypted whose clients say nothing.

use clap::{Args, Subcommand};
use http::Method;
use s3wire::{BucketEncryption, Encryption, encryption_configuration, parse_encryption};
use serde_json::json;

use crate::ask::Ask;
use crate::error::Error;
use crate::session::Session;

/// What is done about encryption.
#[derive(Subcommand)]
pub(crate) enum Word {
    /// Encrypt new objects with a key of the server's.
    #[command(subcommand)]
    Set(Set),
    /// Say whether new objects are encrypted, and how.
    Info(Bucket),
    /// Encrypt no more objects, and leave those that are.
    Clear(Bucket),
}

/// With which key.
#[derive(Subcommand)]
pub(crate) enum Set {
    /// With one that the server chooses.
    SseS3(Bucket),
    /// With one of this name.
    SseKms {
        /// The key's name.
        #[arg(value_name = "KEY")]
        key: String,
        /// ALIAS/BUCKET.
        #[arg(value_name = "PATH")]
        path: String,
    },
}

/// Of which bucket.
#[derive(Args)]
pub(crate) struct Bucket {
    /// ALIAS/BUCKET.
    #[arg(value_name = "PATH")]
    path: String,
}

impl Word {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (path, method, wished) = match self {
            Self::Set(Set::SseS3(Bucket { path })) => (path, Method::PUT, Some(Encryption::Server)),
            Self::Set(Set::SseKms { key, path }) => {
                let (key, context) = (Some(key), String::new());
                (path, Method::PUT, Some(Encryption::Named { key, context }))
            }
            Self::Info(Bucket { path }) => (path, Method::GET, None),
            Self::Clear(Bucket { path }) => (path, Method::DELETE, None),
        };
        let (server, at) = session.in_bucket(&path)?;
        let asks = method == Method::GET;
        let ask = Ask::new(method, &at.bucket, "").query("encryption", "");
        let ask = match &wished {
            Some(wished) => {
                let told = BucketEncryption {
                    default: wished.clone(),
                    bucket_key: None,
                };
                ask.body(encryption_configuration(&told)).summed()
            }
            None => ask,
        };
        let answered = match server.ask(&ask).await {
            Err(error) if asks && error.is_absent() => None,
            answered => Some(answered?),
        };
        let found = match answered.filter(|_| asks) {
            Some(answer) => parse_encryption(&answer.body)
                .ok()
                .map(BucketEncryption::wish),
            None => wished,
        };
        let algorithm = found.as_ref().map(|found| match found {
            Encryption::Server => ("sse-s3", ""),
            Encryption::Named { key, .. } => ("sse-kms", key.as_deref().unwrap_or_default()),
        });
        let (name, key) = algorithm.unwrap_or_default();
        let line = match (asks, name) {
            (true, "") => format!("{path} has no encryption of its own"),
            (true, name) => format!("{path} is encrypted by {name} {key}")
                .trim_end()
                .to_owned(),
            (false, "") => format!("Encryption of `{path}` is cleared."),
            (false, name) => format!("New objects in `{path}` are encrypted by {name}."),
        };
        // Of what it asks, `mc` prints the words of S3.
        let (word, name) = match (asks, name) {
            (true, "sse-s3") => ("info", "AES256"),
            (true, "sse-kms") => ("info", "aws:kms"),
            (true, name) => ("info", name),
            (false, "") => ("clear", ""),
            (false, name) => ("set", name),
        };
        let record =
            json!({ "op": word, "url": path, "encryption": { "algorithm": name, "keyId": key } });
        session.say.tell(record, line)
    }
}
