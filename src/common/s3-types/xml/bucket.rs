//! Documents about buckets.

use serde::{Deserialize, Serialize};
use types::{ObjectKey, Timestamp};

use crate::error::{ErrorCode, S3Error};
use crate::op::ListBuckets;
use crate::tags::{TagSet, TagTarget};
use crate::token::continuation_token;
use crate::xml::Owner;
use crate::xml::read::Element;
use crate::xml::tagging;
use crate::xml::write::Document;

/// Maximum size of a bucket configuration body.
const BODY_MAX: usize = 64 << 10;

/// A bucket in a list.
#[derive(Debug, Clone, Copy)]
pub struct ListedBucket<'a> {
    /// The name.
    pub name: &'a str,
    /// The creation time.
    pub created: Timestamp,
}

/// Serializes the `ListBuckets` response. `next` is the page's last name if it is truncated.
pub fn bucket_list(
    request: &ListBuckets,
    buckets: &[ListedBucket<'_>],
    next: Option<&str>,
    owner: &Owner,
) -> String {
    let mut document = Document::new("ListAllMyBucketsResult");
    owner.write(&mut document, "Owner");
    document.element("Buckets", |xml| {
        for bucket in buckets {
            xml.element("Bucket", |xml| {
                xml.text("Name", bucket.name);
                xml.time("CreationDate", bucket.created);
            });
        }
    });
    if let Some(next) = next {
        document.text("ContinuationToken", &continuation_token(next));
    }
    if !request.prefix.is_empty() {
        document.text("Prefix", &request.prefix);
    }
    document.finish()
}

/// Serializes the `GetBucketLocation` response. As in AWS, `us-east-1` is reported as empty.
pub fn location_constraint(region: &str) -> String {
    let mut document = Document::new("LocationConstraint");
    document.body(if region == "us-east-1" { "" } else { region });
    document.finish()
}

/// The body of `CreateBucket`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewBucket {
    /// The location constraint. The caller must compare it with the server's region.
    pub region: Option<String>,
    /// The initial tags.
    pub tags: TagSet,
}

/// Parses the body of `CreateBucket`, which may be empty.
///
/// # Errors
///
/// Fails for invalid XML or tags, and with `NotImplemented` for zonal and directory buckets.
pub fn parse_create_bucket(body: &[u8]) -> Result<NewBucket, S3Error> {
    if body.trim_ascii().is_empty() {
        return Ok(NewBucket::default());
    }
    let root = Element::parse(body, "CreateBucketConfiguration", tagging::BODY_MAX)?;
    root.allow_only(&["LocationConstraint", "Location", "Bucket", "Tags"])?;
    for (element, feature) in [
        ("Location", "A bucket in a zone"),
        ("Bucket", "A directory bucket"),
    ] {
        if root.child(element)?.is_some() {
            return Err(S3Error::not_implemented(feature));
        }
    }
    let constraint = root.child("LocationConstraint")?;
    let region = constraint.map(Element::trimmed_text).transpose()?;
    let tags = root.child("Tags")?;
    let tags = tags.map(|tags| tagging::parse_tag_set(tags, TagTarget::Bucket));
    Ok(NewBucket {
        region: region.filter(|text| !text.is_empty()).map(str::to_owned),
        tags: tags.transpose()?.unwrap_or_default(),
    })
}

/// The status of a bucket on which versioning has been configured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Versioning {
    /// Each write creates a new version.
    Enabled,
    /// Each write replaces the null version.
    Suspended,
}

/// The keys that keep no versions although versioning is enabled (a MinIO extension).
///
/// The cluster state stores this type, so its serialized names must not change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersioningExclusions {
    /// Key prefixes, in which `*` and `?` are wildcards.
    pub prefixes: Vec<String>,
    /// Whether keys that end with `/` are excluded.
    pub folders: bool,
}

impl VersioningExclusions {
    /// Maximum number of prefixes, as in MinIO.
    const PREFIXES_MAX: usize = 10;

    /// Returns whether no key is excluded.
    pub fn is_empty(&self) -> bool {
        self.prefixes.is_empty() && !self.folders
    }

    fn parse(root: &Element) -> Result<Self, S3Error> {
        let mut prefixes = Vec::new();
        for list in root
            .children
            .iter()
            .filter(|child| child.name == "ExcludedPrefixes")
        {
            list.allow_only(&["Prefix"])?;
            for prefix in &list.children {
                prefixes.push(prefix.raw_text()?.to_owned());
            }
        }
        let is_valid = |prefix: &String| (1..=ObjectKey::LEN_MAX).contains(&prefix.len());
        if prefixes.len() > Self::PREFIXES_MAX || !prefixes.iter().all(is_valid) {
            return Err(S3Error::new(
                ErrorCode::IllegalVersioningConfigurationException,
                "Exclude at most 10 prefixes, each of 1 to 1,024 bytes.",
            ));
        }
        let folders = root.child_flag("ExcludeFolders")?;
        Ok(Self { prefixes, folders })
    }
}

/// Serializes a versioning configuration. `None` means it was never configured.
pub fn versioning_configuration(versioning: Option<Versioning>) -> String {
    versioning_configuration_with_exclusions(versioning, &VersioningExclusions::default())
}

/// Like [`versioning_configuration`], with MinIO's elements for excluded keys.
pub fn versioning_configuration_with_exclusions(
    versioning: Option<Versioning>,
    exclusions: &VersioningExclusions,
) -> String {
    let mut document = Document::new("VersioningConfiguration");
    match versioning {
        Some(Versioning::Enabled) => document.text("Status", "Enabled"),
        Some(Versioning::Suspended) => document.text("Status", "Suspended"),
        None => {}
    }
    for prefix in &exclusions.prefixes {
        document.element("ExcludedPrefixes", |xml| xml.text("Prefix", prefix));
    }
    if exclusions.folders {
        document.text("ExcludeFolders", "true");
    }
    document.finish()
}

/// Serializes the `GetBucketPolicyStatus` response.
pub fn policy_status(public: bool) -> String {
    let mut document = Document::new("PolicyStatus");
    document.text("IsPublic", if public { "true" } else { "false" });
    document.finish()
}

/// Parses the body of `PutBucketVersioning`.
///
/// # Errors
///
/// Fails for invalid XML, a missing status, or exclusions while versioning is suspended. MFA delete
/// is `NotImplemented`.
pub fn parse_versioning(body: &[u8]) -> Result<(Versioning, VersioningExclusions), S3Error> {
    let root = Element::parse(body, "VersioningConfiguration", BODY_MAX)?;
    root.allow_only(&[
        "Status",
        "MfaDelete",
        "MFADelete",
        "ExcludedPrefixes",
        "ExcludeFolders",
    ])?;
    // MinIO's SDKs use the second spelling.
    let mfa = root.child("MfaDelete")?.or(root.child("MFADelete")?);
    match mfa.map(Element::trimmed_text).transpose()? {
        None | Some("Disabled") => {}
        Some("Enabled") => return Err(S3Error::not_implemented("MFA delete")),
        Some(_) => return Err(ErrorCode::MalformedXML.into()),
    }
    let exclusions = VersioningExclusions::parse(&root)?;
    match root
        .child("Status")?
        .map(Element::trimmed_text)
        .transpose()?
    {
        Some("Enabled") => Ok((Versioning::Enabled, exclusions)),
        Some("Suspended") if exclusions.is_empty() => Ok((Versioning::Suspended, exclusions)),
        Some("Suspended") => Err(S3Error::new(
            ErrorCode::IllegalVersioningConfigurationException,
            "Keys can be excluded only while versioning is enabled.",
        )),
        Some(_) => Err(ErrorCode::MalformedXML.into()),
        None => Err(ErrorCode::IllegalVersioningConfigurationException.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_configurations() {
        let create = |body: &str| parse_create_bucket(body.as_bytes()).map_err(|error| error.code);
        assert_eq!(create("<X/>"), Err(ErrorCode::MalformedXML));
        let other = "<CreateBucketConfiguration><X/></CreateBucketConfiguration>";
        assert_eq!(create(other), Err(ErrorCode::MalformedXML));
        let zone = "<CreateBucketConfiguration><Location/></CreateBucketConfiguration>";
        assert_eq!(create(zone), Err(ErrorCode::NotImplemented));
        let table = [
            ("", ErrorCode::IllegalVersioningConfigurationException),
            ("<Status>On</Status>", ErrorCode::MalformedXML),
            (
                "<Status>Enabled</Status><Status>Enabled</Status>",
                ErrorCode::MalformedXML,
            ),
            (
                "<Status>Enabled</Status><MfaDelete>Enabled</MfaDelete>",
                ErrorCode::NotImplemented,
            ),
            (
                "<Status>Suspended</Status><ExcludeFolders>true</ExcludeFolders>",
                ErrorCode::IllegalVersioningConfigurationException,
            ),
        ];
        for (inner, code) in table {
            let body = format!("<VersioningConfiguration>{inner}</VersioningConfiguration>");
            let result = parse_versioning(body.as_bytes()).map_err(|error| error.code);
            assert_eq!(result, Err(code), "{inner}");
        }
    }

    #[test]
    fn configurations_round_trip() {
        for versioning in [Versioning::Enabled, Versioning::Suspended] {
            let text = versioning_configuration(Some(versioning));
            assert_eq!(
                parse_versioning(text.as_bytes()),
                Ok((versioning, VersioningExclusions::default()))
            );
        }
        let none = versioning_configuration(None);
        assert!(none.ends_with("doc/2006-03-01/\"></VersioningConfiguration>"));
        let body = "<CreateBucketConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
                    <LocationConstraint>eu-west-1</LocationConstraint></CreateBucketConfiguration>";
        let region = parse_create_bucket(body.as_bytes()).unwrap().region;
        assert_eq!(region.as_deref(), Some("eu-west-1"));
        assert_eq!(parse_create_bucket(b" "), Ok(NewBucket::default()));
        assert!(location_constraint("eu-west-1").contains("\">eu-west-1</LocationConstraint>"));
        assert!(location_constraint("us-east-1").contains("\"></LocationConstraint>"));
    }

    #[test]
    fn bucket_list_matches_aws() {
        let request = ListBuckets {
            prefix: "a".to_owned(),
            after: None,
            buckets_max: Some(1),
            region: None,
        };
        let bucket = ListedBucket {
            name: "abc",
            created: Timestamp::from_millis(1_255_369_830_000),
        };
        let owner = Owner {
            id: "1".to_owned(),
            display_name: "root".to_owned(),
        };
        let expected = "<Owner><ID>1</ID><DisplayName>root</DisplayName></Owner><Buckets><Bucket>\
            <Name>abc</Name><CreationDate>2009-10-12T17:50:30.000Z</CreationDate></Bucket>\
            </Buckets><ContinuationToken>YWJj</ContinuationToken><Prefix>a</Prefix>\
            </ListAllMyBucketsResult>";
        let text = bucket_list(&request, &[bucket], Some("abc"), &owner);
        assert!(text.ends_with(expected), "{text}");
    }
}
