//! Converts between the target of a share link and the inline policy of its service account.
//!
//! The policy is the only record of the target, so the two cannot disagree. It is a stored format:
//! if [`link_policy`] changes, existing links are no longer recognized.

use serde_json::{Value, json};
use stored_types::links::{LinkKind, LinkTarget};
use types::BucketName;

const ARN_PREFIX: &str = "arn:aws:s3:::";
/// Characters with a meaning in policy patterns. `${c}` stands for the literal character.
const SPECIAL: [char; 3] = ['*', '?', '$'];

/// Returns the policy that grants exactly the access of a link.
pub fn link_policy(target: &LinkTarget) -> Value {
    let bucket = format!("{ARN_PREFIX}{}", target.bucket);
    let key = escape(&target.key);
    let (actions, wildcard): (&[&str], _) = match (target.kind, &target.version_id) {
        (LinkKind::Object, None) => (&["s3:GetObject"], ""),
        (LinkKind::Object, Some(_)) => (&["s3:GetObjectVersion"], ""),
        (LinkKind::Folder, _) => (&["s3:GetObject"], "*"),
        (LinkKind::Upload, _) => (
            &[
                "s3:PutObject",
                "s3:AbortMultipartUpload",
                "s3:ListMultipartUploadParts",
            ],
            "*",
        ),
    };
    let mut objects = json!({
        "Sid": target.kind,
        "Effect": "Allow",
        "Action": actions,
        "Resource": format!("{bucket}/{key}{wildcard}"),
    });
    if let Some(version) = &target.version_id {
        objects["Condition"] = json!({ "StringEquals": { "s3:VersionId": version } });
    }
    let mut statements = vec![objects];
    if target.kind == LinkKind::Folder {
        statements.push(json!({
            "Effect": "Allow",
            "Action": "s3:ListBucket",
            "Resource": bucket,
            "Condition": { "StringLike": { "s3:prefix": format!("{key}*") } },
        }));
    }
    if target.kind == LinkKind::Upload {
        // Tags can grant access to others, and an upload may set them unless that is denied.
        statements.push(json!({
            "Effect": "Deny",
            "Action": "s3:PutObjectTagging",
            "Resource": format!("{bucket}/*"),
        }));
    }
    json!({ "Version": "2012-10-17", "Statement": statements })
}

/// Returns the target from which [`link_policy`] produces this policy, if there is one.
pub(super) fn parse(text: &str) -> Option<LinkTarget> {
    let policy: Value = serde_json::from_str(text).ok()?;
    let first = &policy["Statement"][0];
    let path = first["Resource"].as_str()?.strip_prefix(ARN_PREFIX)?;
    let (bucket, key) = path.trim_end_matches('*').split_once('/')?;
    let version = &first["Condition"]["StringEquals"]["s3:VersionId"];
    let target = LinkTarget {
        kind: serde_json::from_value(first["Sid"].clone()).ok()?,
        bucket: bucket.to_owned(),
        key: unescape(key),
        version_id: version.as_str().map(str::to_owned),
    };
    (link_policy(&target) == policy).then_some(target)
}

/// Returns the bucket of a link's policy, even if the policy was edited or a copy has rewritten it.
pub(super) fn parse_bucket(text: &str) -> Option<BucketName> {
    fn first(value: &Value) -> &Value {
        value.get(0).unwrap_or(value)
    }
    let policy: Value = serde_json::from_str(text).ok()?;
    let resource = first(&first(&policy["Statement"])["Resource"]).as_str()?;
    BucketName::parse(resource.strip_prefix(ARN_PREFIX)?.split('/').next()?).ok()
}

fn escape(key: &str) -> String {
    let replace = |text: String, c: &char| text.replace(*c, &format!("${{{c}}}"));
    SPECIAL.iter().rfold(key.to_owned(), replace)
}

fn unescape(pattern: &str) -> String {
    let replace = |text: String, c: &char| text.replace(&format!("${{{c}}}"), &c.to_string());
    SPECIAL.iter().fold(pattern.to_owned(), replace)
}

#[cfg(test)]
mod tests {
    use auth::{Action, ConditionValues, Owner, Policy, PolicySet, Resource};
    use proptest::proptest;
    use types::ObjectKey;

    use super::*;

    proptest! {
        #[test]
        fn object_link_round_trips_and_covers_only_its_key(
            key in "[a*?${}]{1,6}",
            other in "[a*?${}]{1,3}",
        ) {
            let bucket = "abc".to_owned();
            let target = LinkTarget { bucket, key: key.clone(), ..LinkTarget::default() };
            let text = link_policy(&target).to_string();
            assert_eq!(parse(&text), Some(target));
            assert!(allows_download(&text, &key));
            assert_eq!(allows_download(&text, &other), other == key);
        }
    }

    fn allows_download(text: &str, key: &str) -> bool {
        let policies = PolicySet {
            inline: Some(Policy::parse_for_identity(text).unwrap().into()),
            ..PolicySet::default()
        };
        let object = Resource::Object(
            BucketName::parse("abc").unwrap(),
            ObjectKey::parse(key).unwrap(),
        );
        policies.would_allow(
            Some(&Owner::Root),
            Action::GetObject,
            &object,
            &ConditionValues::default(),
        )
    }

    #[test]
    fn stored_policy_is_recognized_unless_it_was_widened() {
        let text = r#"{"Version":"2012-10-17","Statement":[{"Sid":"object","Effect":"Allow",
            "Action":["s3:GetObject"],"Resource":"arn:aws:s3:::abc/a${*}"}]}"#;
        assert_eq!(parse(text).unwrap().key, "a*");
        assert_eq!(parse(&text.replace("${*}", "*")), None);
        assert_eq!(parse(&text.replace("GetObject", "*")), None);
        let as_list = text
            .replace(r#""arn"#, r#"["arn"#)
            .replace(r#"*}""#, r#"*}"]"#);
        assert_eq!(parse(&as_list), None);
        assert_eq!(parse_bucket(&as_list).unwrap().as_str(), "abc");
    }
}
