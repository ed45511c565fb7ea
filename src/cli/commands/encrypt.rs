//! `encrypt`: how a bucket's new objects are encrypted whose clients say nothing.

use clap::{Args, Subcommand};
use http::Method;
use s3_types::{BucketEncryption, Encryption, encryption_configuration, parse_encryption};
use serde_json::json;

use crate::error::Error;
use crate::request::ApiRequest;
use crate::session::Session;

/// What is done about encryption.
#[derive(Subcommand)]
pub(crate) enum EncryptCommand {
    /// Encrypt new objects with a key of the server's.
    #[command(subcommand)]
    Set(SetCommand),
    /// Say whether new objects are encrypted, and how.
    Info(BucketArgs),
    /// Encrypt no more objects, and leave those that are.
    Clear(BucketArgs),
}

/// With which key.
#[derive(Subcommand)]
pub(crate) enum SetCommand {
    /// With one that the server chooses.
    SseS3(BucketArgs),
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
pub(crate) struct BucketArgs {
    /// ALIAS/BUCKET.
    #[arg(value_name = "PATH")]
    path: String,
}

impl EncryptCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (path, method, requested) = match self {
            Self::Set(SetCommand::SseS3(BucketArgs { path })) => {
                (path, Method::PUT, Some(Encryption::SseS3))
            }
            Self::Set(SetCommand::SseKms { key, path }) => {
                let (key, context) = (Some(key), String::new());
                (path, Method::PUT, Some(Encryption::SseKms { key, context }))
            }
            Self::Info(BucketArgs { path }) => (path, Method::GET, None),
            Self::Clear(BucketArgs { path }) => (path, Method::DELETE, None),
        };
        let (client, target) = session.resolve_bucket(&path)?;
        let is_info = method == Method::GET;
        let request = ApiRequest::new(method, &target.bucket, "").query("encryption", "");
        let request = match &requested {
            Some(requested) => {
                let config = BucketEncryption {
                    default: requested.clone(),
                    bucket_key: None,
                };
                request
                    .body(encryption_configuration(&config))
                    .with_content_md5()
            }
            None => request,
        };
        let result = match client.send(&request).await {
            Err(error) if is_info && error.is_not_found() => None,
            result => Some(result?),
        };
        let current = match result.filter(|_| is_info) {
            Some(response) => parse_encryption(&response.body)
                .ok()
                .map(BucketEncryption::into_encryption),
            None => requested,
        };
        let algorithm = current.as_ref().map(|current| match current {
            Encryption::SseS3 => ("sse-s3", ""),
            Encryption::SseKms { key, .. } => ("sse-kms", key.as_deref().unwrap_or_default()),
        });
        let (name, key) = algorithm.unwrap_or_default();
        let line = match (is_info, name) {
            (true, "") => format!("{path} has no encryption of its own"),
            (true, name) => format!("{path} is encrypted by {name} {key}")
                .trim_end()
                .to_owned(),
            (false, "") => format!("Encryption of `{path}` is cleared."),
            (false, name) => format!("New objects in `{path}` are encrypted by {name}."),
        };
        // Of what it asks, `mc` prints the words of S3.
        let (op, name) = match (is_info, name) {
            (true, "sse-s3") => ("info", "AES256"),
            (true, "sse-kms") => ("info", "aws:kms"),
            (true, name) => ("info", name),
            (false, "") => ("clear", ""),
            (false, name) => ("set", name),
        };
        let record =
            json!({ "op": op, "url": path, "encryption": { "algorithm": name, "keyId": key } });
        session.output.print(record, line)
    }
}
