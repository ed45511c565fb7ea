//! The values of bucket settings, and their documents.

use admin_types::buckets::BucketQuota;
use auth::Policy;
use lifecycle::Rules;
use s3_types::{
    BucketEncryption, CorsRule, ErrorCode, NotificationRule, ObjectOwnership, PublicAccessBlock,
    S3Error, TagSet, TagTarget, Versioning, VersioningExclusions, Website,
};
use serde_json::{Value, json};
use types::{BucketName, ObjectLockConfig};

use crate::mistakes;
use crate::table::SettingKind;

/// A valid value of one bucket setting. `None` and empty lists mean that it is not set.
#[derive(Debug)]
pub enum Setting {
    /// The versioning state, and the keys that keep no versions.
    Versioning(Versioning, VersioningExclusions),
    /// The default retention. Setting it enables object lock.
    ObjectLock(ObjectLockConfig),
    /// The policy, as submitted.
    Policy(Option<String>),
    /// The object ownership.
    Ownership(Option<ObjectOwnership>),
    /// Whether the bucket's ACL is `public-read`.
    Acl(bool),
    /// The public access block.
    PublicAccessBlock(Option<PublicAccessBlock>),
    /// The tags.
    Tags(TagSet),
    /// The CORS rules.
    Cors(Option<Vec<CorsRule>>),
    /// The website configuration.
    Website(Option<Website>),
    /// The default encryption.
    Encryption(Option<BucketEncryption>),
    /// The quota.
    Quota(BucketQuota),
    /// The notification rules.
    Notification(Vec<NotificationRule>),
    /// The lifecycle rules.
    Lifecycle(Option<Rules>),
}

impl SettingKind {
    /// Parses and validates a document of this setting.
    ///
    /// # Errors
    ///
    /// The error that the S3 API returns for the document.
    pub fn parse(self, bucket: &BucketName, body: &[u8]) -> Result<Setting, S3Error> {
        self.parse_with_warning(bucket, body)
            .map(|(setting, _)| setting)
    }

    /// Like [`Self::parse`], but also describes a part that may not do what its author intended.
    ///
    /// # Errors
    ///
    /// As for [`Self::parse`].
    pub fn parse_with_warning(
        self,
        bucket: &BucketName,
        body: &[u8],
    ) -> Result<(Setting, Option<String>), S3Error> {
        let setting = match self {
            Self::Versioning => {
                let (status, exclusions) = s3_types::parse_versioning(body)?;
                Setting::Versioning(status, exclusions)
            }
            Self::ObjectLock => Setting::ObjectLock(s3_types::parse_object_lock(body)?),
            Self::Policy => Setting::Policy(Some(parse_policy(bucket, body)?)),
            Self::Ownership => Setting::Ownership(Some(s3_types::parse_ownership_controls(body)?)),
            Self::Acl => Setting::Acl(s3_types::parse_acl(body)?),
            Self::PublicAccessBlock => {
                Setting::PublicAccessBlock(Some(s3_types::parse_public_access_block(body)?))
            }
            Self::Tags => Setting::Tags(s3_types::parse_tagging(body, TagTarget::Bucket)?),
            Self::Cors => {
                let rules = s3_types::parse_cors(body)?;
                let warning = mistakes::in_cors(&rules);
                return Ok((Setting::Cors(Some(rules)), warning));
            }
            Self::Website => {
                let website = s3_types::parse_website(body)?;
                let warning = mistakes::in_website(&website);
                return Ok((Setting::Website(Some(website)), warning));
            }
            Self::Encryption => Setting::Encryption(Some(s3_types::parse_encryption(body)?)),
            Self::Quota => Setting::Quota(parse_quota(body)?),
            Self::Notification => {
                let rules = s3_types::parse_notification(body)?;
                let warning = rules.iter().rev().find_map(NotificationRule::warning);
                return Ok((Setting::Notification(rules), warning));
            }
            Self::Lifecycle => {
                let (rules, warning) = s3_types::parse_lifecycle_with_warning(body)?;
                let warning = warning.or_else(|| mistakes::in_lifecycle(&rules));
                return Ok((Setting::Lifecycle(Some(rules)), warning));
            }
            Self::Replication => {
                let message = "Importing replication rules is not supported, because archives lack \
                    the credentials of their targets. Add the rules with `replicate add`.";
                return Err(S3Error::new(ErrorCode::NotImplemented, message));
            }
        };
        Ok((setting, None))
    }

    /// Returns the value that removes this setting, or `None` if there is no such value.
    pub fn removal(self) -> Option<Setting> {
        Some(match self {
            Self::Versioning | Self::ObjectLock | Self::Replication => return None,
            Self::Policy => Setting::Policy(None),
            Self::Ownership => Setting::Ownership(None),
            Self::Acl => Setting::Acl(false),
            Self::PublicAccessBlock => Setting::PublicAccessBlock(None),
            Self::Tags => Setting::Tags(TagSet::default()),
            Self::Cors => Setting::Cors(None),
            Self::Website => Setting::Website(None),
            Self::Encryption => Setting::Encryption(None),
            Self::Quota => Setting::Quota(BucketQuota {
                objects: Some(0),
                ..BucketQuota::default()
            }),
            Self::Notification => Setting::Notification(Vec::new()),
            Self::Lifecycle => Setting::Lifecycle(None),
        })
    }

    /// Returns the document that stands for no value, if the setting is not removed with DELETE.
    pub fn empty_document(self) -> Option<String> {
        Some(match self {
            Self::Versioning => s3_types::versioning_configuration(None),
            Self::Acl => s3_types::access_control_policy(false),
            Self::Quota => json!(BucketQuota::default()).to_string(),
            Self::Notification => s3_types::notification_configuration(&[]),
            _ => return None,
        })
    }
}

impl Setting {
    /// Returns which setting this is a value of.
    pub fn kind(&self) -> SettingKind {
        match self {
            Self::Versioning(..) => SettingKind::Versioning,
            Self::ObjectLock(_) => SettingKind::ObjectLock,
            Self::Policy(_) => SettingKind::Policy,
            Self::Ownership(_) => SettingKind::Ownership,
            Self::Acl(_) => SettingKind::Acl,
            Self::PublicAccessBlock(_) => SettingKind::PublicAccessBlock,
            Self::Tags(_) => SettingKind::Tags,
            Self::Cors(_) => SettingKind::Cors,
            Self::Website(_) => SettingKind::Website,
            Self::Encryption(_) => SettingKind::Encryption,
            Self::Quota(_) => SettingKind::Quota,
            Self::Notification(_) => SettingKind::Notification,
            Self::Lifecycle(_) => SettingKind::Lifecycle,
        }
    }

    /// Returns the document of the value, or `None` if the value is "not set".
    pub fn render(&self) -> Option<String> {
        Some(match self {
            Self::Versioning(status, exclusions) => {
                s3_types::versioning_configuration_with_exclusions(Some(*status), exclusions)
            }
            Self::ObjectLock(config) => s3_types::object_lock_configuration(*config),
            Self::Policy(text) => text.clone()?,
            Self::Ownership(ownership) => s3_types::ownership_controls((*ownership)?),
            Self::Acl(is_public) => is_public.then(|| s3_types::access_control_policy(true))?,
            Self::PublicAccessBlock(block) => {
                s3_types::public_access_block_configuration((*block)?)
            }
            Self::Tags(tags) => (!tags.is_empty()).then(|| s3_types::tagging(tags))?,
            Self::Cors(rules) => s3_types::cors_configuration(rules.as_ref()?),
            Self::Website(website) => s3_types::website_configuration(website.as_ref()?),
            Self::Encryption(config) => s3_types::encryption_configuration(config.as_ref()?),
            Self::Quota(quota) => {
                let quota = BucketQuota::from_limits(quota.size_limit(), quota.object_limit())?;
                json!(quota).to_string()
            }
            Self::Notification(rules) => {
                (!rules.is_empty()).then(|| s3_types::notification_configuration(rules))?
            }
            Self::Lifecycle(rules) => s3_types::lifecycle_configuration(rules.as_ref()?),
        })
    }
}

fn parse_policy(bucket: &BucketName, body: &[u8]) -> Result<String, S3Error> {
    if body.len() > Policy::LEN_MAX {
        return Err(S3Error::too_large(
            ErrorCode::PolicyTooLarge,
            Policy::LEN_MAX as u64,
        ));
    }
    let malformed = |reason: String| S3Error::new(ErrorCode::MalformedPolicy, reason);
    // A replaced character would make a Deny match nothing.
    let text =
        str::from_utf8(body).map_err(|_| malformed("Policies must be valid UTF-8.".into()))?;
    let text = auth::standardize_policy(text).map_err(|error| malformed(error.to_string()))?;
    Policy::validate_for_bucket(&text, bucket).map_err(|error| malformed(error.to_string()))?;
    Ok(text)
}

/// Parses a quota.
///
/// # Errors
///
/// Fails for invalid JSON, and for the kinds of quota that are not supported.
pub fn parse_quota(body: &[u8]) -> Result<BucketQuota, S3Error> {
    let parsed = serde_json::from_slice(body).and_then(|mut value: Value| {
        if let Some(fields) = value.as_object_mut() {
            fields.retain(|_, field| !field.is_null());
        }
        serde_json::from_value::<BucketQuota>(value)
    });
    let quota = parsed.map_err(|_| ErrorCode::XMinioAdminConfigBadJSON)?;
    let reject = |reason| Err(S3Error::new(ErrorCode::XMinioAdminInvalidArgument, reason));
    if !matches!(quota.kind.as_str(), "" | "hard") {
        return reject("Only hard quotas are supported.");
    }
    if quota.rate > 0 || quota.requests > 0 {
        return reject("Only size quotas are supported, not bandwidth or request limits.");
    }
    Ok(quota)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a valid document of each setting that can be copied.
    fn example(kind: SettingKind) -> Option<String> {
        let element = |name: &str, content: &str| format!("<{name}>{content}</{name}>");
        let (root, content) = match kind {
            SettingKind::Versioning => ("VersioningConfiguration", "<Status>Enabled</Status>"),
            SettingKind::ObjectLock => (
                "ObjectLockConfiguration",
                "<ObjectLockEnabled>Enabled</ObjectLockEnabled>",
            ),
            SettingKind::Policy => return Some(crate::deny_all_bucket_policy("abc")),
            SettingKind::Ownership => (
                "OwnershipControls",
                "<Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule>",
            ),
            SettingKind::Acl => return Some(s3_types::access_control_policy(true)),
            SettingKind::PublicAccessBlock => ("PublicAccessBlockConfiguration", ""),
            SettingKind::Tags => (
                "Tagging",
                "<TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet>",
            ),
            SettingKind::Cors => (
                "CORSConfiguration",
                "<CORSRule><AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod>\
                 </CORSRule>",
            ),
            SettingKind::Website => (
                "WebsiteConfiguration",
                "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>",
            ),
            SettingKind::Encryption => (
                "ServerSideEncryptionConfiguration",
                "<Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>\
                 </ApplyServerSideEncryptionByDefault></Rule>",
            ),
            SettingKind::Quota => return Some(r#"{"size":5,"objects":6}"#.to_owned()),
            SettingKind::Notification => (
                "NotificationConfiguration",
                "<QueueConfiguration><Id>a</Id><Queue>arn:minio:sqs::one:webhook</Queue>\
                 <Event>s3:ObjectCreated:*</Event></QueueConfiguration>",
            ),
            SettingKind::Lifecycle => (
                "LifecycleConfiguration",
                "<Rule><ID>a</ID><Status>Enabled</Status><Filter/>\
                 <Expiration><Days>1</Days></Expiration></Rule>",
            ),
            SettingKind::Replication => return None,
        };
        Some(element(root, content))
    }

    #[test]
    fn every_setting_survives_rendering_and_rejects_garbage() {
        let bucket = BucketName::parse("abc").unwrap();
        for &kind in SettingKind::ALL {
            assert_eq!(SettingKind::from_file(kind.row().file), Some(kind));
            assert!(kind.parse(&bucket, b"<Other/>").is_err(), "{kind:?}");
            let Some(document) = example(kind) else {
                continue;
            };
            let parse = |text: &str| kind.parse(&bucket, text.as_bytes()).unwrap();
            assert_eq!(parse(&document).kind(), kind);
            let rendered = parse(&document).render().unwrap();
            assert_eq!(parse(&rendered).render(), Some(rendered));
        }
    }

    #[test]
    fn unset_setting_has_either_an_error_or_an_empty_document() {
        for &kind in SettingKind::ALL {
            let absent = kind.row().absent;
            assert_ne!(
                absent.is_some(),
                kind.empty_document().is_some(),
                "{kind:?}"
            );
            if let Some(removal) = kind.removal() {
                assert_eq!((removal.kind(), removal.render()), (kind, None));
            }
        }
    }

    #[test]
    fn parses_old_and_new_quota_formats() {
        let parse = |text: &str| {
            let quota = parse_quota(text.as_bytes()).map_err(|error| error.code);
            quota.map(|quota| quota.size_limit())
        };
        let invalid = Err(ErrorCode::XMinioAdminInvalidArgument);
        let malformed = Err(ErrorCode::XMinioAdminConfigBadJSON);
        for (text, expected) in [
            (r#"{"quota":5,"quotatype":"hard"}"#, Ok(Some(5))),
            (
                r#"{"quota":0,"size":7,"rate":0,"requests":0,"quotatype":"hard"}"#,
                Ok(Some(7)),
            ),
            (r#"{"quota":0,"quotatype":""}"#, Ok(None)),
            ("{}", Ok(None)),
            (r#"{"quota":5,"quotatype":"fifo"}"#, invalid),
            (r#"{"quota":5,"rate":9}"#, invalid),
            (r#"{"quota":-1}"#, malformed),
            ("", malformed),
        ] {
            assert_eq!(parse(text), expected, "{text}");
        }
        assert_eq!(
            parse(&json!(BucketQuota::new(Some(9))).to_string()),
            Ok(Some(9))
        );
    }
}
