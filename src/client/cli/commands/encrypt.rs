//! `encrypt`: manages a bucket's default encryption.

use clap::{Args, Subcommand};
use http::Method;
use s3_client::ApiRequest;
use s3_types::{BucketEncryption, Encryption, encryption_configuration, parse_encryption};
use serde_json::json;

use crate::error::Error;
use crate::session::Session;

/// Subcommands of `encrypt`.
#[derive(Subcommand)]
pub(crate) enum EncryptCommand {
    /// Set the default encryption for new objects.
    #[command(subcommand)]
    Set(SetCommand),
    /// Show the default encryption.
    Info(BucketArgs),
    /// Remove the default encryption. Existing objects stay encrypted.
    Clear(BucketArgs),
}

/// Subcommands of `encrypt set`.
#[derive(Subcommand)]
pub(crate) enum SetCommand {
    /// Use a server-managed key (SSE-S3).
    SseS3(BucketArgs),
    /// Use a named master key (SSE-KMS).
    SseKms {
        /// Master key name.
        #[arg(value_name = "KEY")]
        key: String,
        /// ALIAS/BUCKET.
        #[arg(value_name = "PATH")]
        path: String,
    },
}

/// Identifies a bucket.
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
                let key = Some(key);
                let context = String::new();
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
            (true, "") => format!("{path} has no default encryption"),
            (true, name) => format!("{path} is encrypted by {name} {key}")
                .trim_end()
                .to_owned(),
            (false, "") => format!("Cleared the default encryption of `{path}`."),
            (false, name) => format!("New objects in `{path}` are encrypted by {name}."),
        };
        // For `info`, `mc` prints the S3 algorithm names.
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
