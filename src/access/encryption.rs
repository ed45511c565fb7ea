//! The encryption of a bucket, between the words of S3 and those of the ledger.

use ledger::{Bucket, Command};
use s3wire::{BucketEncryption, Encryption};

/// What a bucket was told.
pub fn encryption_of(bucket: &Bucket) -> Option<BucketEncryption> {
    let default = match bucket.encryption.clone()? {
        ledger::Encryption::Server => Encryption::Server,
        ledger::Encryption::Named(key) => Encryption::Named {
            key,
            context: String::new(),
        },
    };
    Some(BucketEncryption {
        default,
        bucket_key: bucket.bucket_key,
    })
}

/// What tells a bucket so.
pub fn set_encryption(name: String, told: Option<BucketEncryption>) -> Command {
    Command::SetBucketEncryption {
        name,
        bucket_key: told.as_ref().and_then(|told| told.bucket_key),
        encryption: told.map(|told| match told.default {
            Encryption::Server => ledger::Encryption::Server,
            Encryption::Named { key, .. } => ledger::Encryption::Named(key),
        }),
    }
}
