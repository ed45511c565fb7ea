//! Converts bucket encryption settings between their S3 and cluster state representations.

use cluster_state::{Bucket, Command};
use s3_types::{BucketEncryption, Encryption};

/// Returns the default encryption configured for a bucket.
pub fn bucket_encryption(bucket: &Bucket) -> Option<BucketEncryption> {
    let default = match bucket.encryption.clone()? {
        cluster_state::Encryption::SseS3 => Encryption::SseS3,
        cluster_state::Encryption::SseKms(key) => Encryption::SseKms {
            key,
            context: String::new(),
        },
    };
    Some(BucketEncryption {
        default,
        bucket_key: bucket.bucket_key,
    })
}

/// Returns the command that sets or removes a bucket's default encryption.
pub fn set_encryption_command(name: String, config: Option<BucketEncryption>) -> Command {
    Command::SetBucketEncryption {
        name,
        bucket_key: config.as_ref().and_then(|config| config.bucket_key),
        encryption: config.map(|config| match config.default {
            Encryption::SseS3 => cluster_state::Encryption::SseS3,
            Encryption::SseKms { key, .. } => cluster_state::Encryption::SseKms(key),
        }),
    }
}
