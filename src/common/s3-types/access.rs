//! The bucket settings that restrict ACLs and public policies: public access block and object
//! ownership.
//!
//! The cluster state stores these types, so their serialized names must not change.

use serde::{Deserialize, Serialize};

use crate::error::{ErrorCode, S3Error};
use crate::xml::{Document, Element};

/// Maximum size of a configuration body.
const BODY_MAX: usize = 64 << 10;
const BLOCK_ROOT: &str = "PublicAccessBlockConfiguration";
const BLOCK_ELEMENTS: [&str; 4] = [
    "BlockPublicAcls",
    "IgnorePublicAcls",
    "BlockPublicPolicy",
    "RestrictPublicBuckets",
];

/// A bucket's public access block (S3 User Guide, "Blocking public access").
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicAccessBlock {
    /// Rejects requests that carry a public ACL.
    pub block_public_acls: bool,
    /// Makes public ACLs grant nothing.
    pub ignore_public_acls: bool,
    /// Rejects new bucket policies that are public.
    pub block_public_policy: bool,
    /// Denies all anonymous requests while the bucket policy is public.
    pub restrict_public_buckets: bool,
}

/// Parses the body of `PutPublicAccessBlock`. Omitted settings are off.
///
/// # Errors
///
/// `MalformedXML` for an unknown element or a value that is not a boolean.
pub fn parse_public_access_block(body: &[u8]) -> Result<PublicAccessBlock, S3Error> {
    let root = Element::parse(body, BLOCK_ROOT, BODY_MAX)?;
    root.allow_only(&BLOCK_ELEMENTS)?;
    let [block_acls, ignore_acls, block_policy, restrict] =
        BLOCK_ELEMENTS.map(|name| root.child_flag(name));
    Ok(PublicAccessBlock {
        block_public_acls: block_acls?,
        ignore_public_acls: ignore_acls?,
        block_public_policy: block_policy?,
        restrict_public_buckets: restrict?,
    })
}

/// Serializes the `GetPublicAccessBlock` response.
pub fn public_access_block_configuration(block: PublicAccessBlock) -> String {
    let values = [
        block.block_public_acls,
        block.ignore_public_acls,
        block.block_public_policy,
        block.restrict_public_buckets,
    ];
    let mut document = Document::new(BLOCK_ROOT);
    for (name, value) in BLOCK_ELEMENTS.into_iter().zip(values) {
        document.unescaped_text(name, value);
    }
    document.finish()
}

/// A bucket's object ownership (S3 User Guide, "Controlling ownership of objects").
///
/// All buckets and objects have the same owner, so the values differ only in whether ACLs are
/// enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectOwnership {
    /// ACLs are disabled, and requests that set one fail.
    BucketOwnerEnforced,
    /// The bucket's owner owns the objects that grant it full control.
    BucketOwnerPreferred,
    /// The uploader owns an object.
    ObjectWriter,
}

impl ObjectOwnership {
    /// Returns whether ACLs are stored and enforced under this setting.
    pub fn enables_acls(self) -> bool {
        self != Self::BucketOwnerEnforced
    }

    /// Returns the name used in `x-amz-object-ownership` and in XML.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::BucketOwnerEnforced => "BucketOwnerEnforced",
            Self::BucketOwnerPreferred => "BucketOwnerPreferred",
            Self::ObjectWriter => "ObjectWriter",
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let all = [
            Self::BucketOwnerEnforced,
            Self::BucketOwnerPreferred,
            Self::ObjectWriter,
        ];
        all.into_iter().find(|ownership| ownership.as_str() == text)
    }
}

/// Parses the body of `PutBucketOwnershipControls`.
///
/// # Errors
///
/// `MalformedXML` unless it has exactly one rule with a known value.
pub fn parse_ownership_controls(body: &[u8]) -> Result<ObjectOwnership, S3Error> {
    let root = Element::parse(body, "OwnershipControls", BODY_MAX)?;
    root.allow_only(&["Rule"])?;
    let rule = root.required_child("Rule")?;
    rule.allow_only(&["ObjectOwnership"])?;
    let name = rule.required_child("ObjectOwnership")?.trimmed_text()?;
    ObjectOwnership::parse(name).ok_or_else(|| ErrorCode::MalformedXML.into())
}

/// Serializes the `GetBucketOwnershipControls` response.
pub fn ownership_controls(ownership: ObjectOwnership) -> String {
    let mut document = Document::new("OwnershipControls");
    document.element("Rule", |xml| {
        xml.text("ObjectOwnership", ownership.as_str())
    });
    document.finish()
}
