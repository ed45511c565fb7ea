//! The bucket policy statements of `mc`'s anonymous permissions.

use serde_json::{Value, json};

/// What anonymous users may do.
#[derive(Debug, Clone, Copy)]
pub struct AnonymousAccess {
    /// List and download objects.
    pub read: bool,
    /// Upload and delete objects.
    pub write: bool,
}

impl AnonymousAccess {
    /// Returns the statements that grant this access to the keys that start with `prefix`.
    pub fn statements(self, bucket: &str, prefix: &str) -> Vec<Value> {
        let mut on_bucket = vec!["s3:GetBucketLocation"];
        let mut on_objects = Vec::new();
        if self.read {
            on_bucket.push("s3:ListBucket");
            on_objects.push("s3:GetObject");
        }
        if self.write {
            on_bucket.push("s3:ListBucketMultipartUploads");
            on_objects.extend([
                "s3:PutObject",
                "s3:DeleteObject",
                "s3:AbortMultipartUpload",
                "s3:ListMultipartUploadParts",
            ]);
        }
        let objects = allow(&on_objects, &format!("{bucket}/{prefix}*"));
        if on_objects.is_empty() {
            Vec::new()
        } else if prefix.is_empty() {
            vec![allow(&on_bucket, bucket), objects]
        } else if self.read {
            // Other servers reject an `s3:prefix` condition on the other two bucket actions.
            let mut listing = allow(&["s3:ListBucket"], bucket);
            listing["Condition"] = json!({ "StringEquals": { "s3:prefix": [prefix] } });
            vec![listing, objects]
        } else {
            vec![objects]
        }
    }
}

fn allow(actions: &[&str], resource: &str) -> Value {
    json!({
        "Effect": "Allow",
        "Principal": { "AWS": ["*"] },
        "Action": actions,
        "Resource": [format!("arn:aws:s3:::{resource}")],
    })
}
