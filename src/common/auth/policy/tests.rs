use types::ObjectKey;

use super::*;

fn bucket() -> BucketName {
    BucketName::parse("abc").unwrap()
}

fn bucket_policy(statement: &str) -> Result<Policy, MalformedPolicy> {
    let text = format!("{{\"Version\": \"2012-10-17\", \"Statement\": {statement}}}");
    Policy::parse_for_bucket(&text, &bucket())
}

fn object(key: &str) -> Resource {
    Resource::Object(bucket(), ObjectKey::parse(key).unwrap())
}

/// Evaluates an anonymous request for an object.
fn anonymous_effect(
    policy: &Policy,
    action: Action,
    key: &str,
    context: &ConditionValues,
) -> Option<Effect> {
    evaluate_all(
        [policy],
        &AccessRequest::new(None, action, &object(key), context),
    )
}

/// As `mc anonymous set download` writes it.
const DOWNLOAD: &str = r#"[
    {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": ["s3:GetBucketLocation", "s3:ListBucket"],
     "Resource": ["arn:aws:s3:::abc"]},
    {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::abc/*"]}]"#;

#[test]
fn accepts_aws_and_minio_spelling_of_id() {
    for id in ["Id", "ID"] {
        assert!(bucket_policy(&format!("{DOWNLOAD}, \"{id}\": \"x\"")).is_ok());
    }
}

#[test]
fn download_policy_allows_only_reads() {
    let policy = bucket_policy(DOWNLOAD).unwrap();
    let context = ConditionValues::default();
    let allow = Some(Effect::Allow);
    assert_eq!(
        anonymous_effect(&policy, Action::GetObject, "a/b", &context),
        allow
    );
    assert_eq!(
        anonymous_effect(&policy, Action::PutObject, "a/b", &context),
        None
    );
    assert_eq!(
        anonymous_effect(&policy, Action::GetObjectVersion, "a/b", &context),
        None
    );
    let effect = |action, resource| {
        let request = AccessRequest::new(None, action, resource, &context);
        evaluate_all([&policy], &request)
    };
    let bucket_resource = Resource::Bucket(bucket());
    assert_eq!(effect(Action::ListBucket, &bucket_resource), allow);
    assert_eq!(effect(Action::DeleteBucket, &bucket_resource), None);
    let other = Resource::Bucket(BucketName::parse("abcd").unwrap());
    assert_eq!(effect(Action::ListBucket, &other), None);
    assert!(policy.is_public());
}

#[test]
fn deny_overrides_allow() {
    let policy = bucket_policy(
        r#"[{"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::abc/secret/*",
             "Condition": {"Bool": {"aws:SecureTransport": false}}},
            {"Effect": "Allow", "Principal": "*", "Action": "s3:get*", "Resource": "arn:aws:s3:::abc/*"}]"#,
    );
    let policy = policy.unwrap();
    let effect = |key, secure: &str| {
        let mut context = ConditionValues::default();
        context.set("aws:SecureTransport", secure);
        anonymous_effect(&policy, Action::GetObject, key, &context)
    };
    assert_eq!(effect("secret/a", "false"), Some(Effect::Deny));
    assert_eq!(effect("secret/a", "true"), Some(Effect::Allow));
    assert_eq!(effect("open", "false"), Some(Effect::Allow));
}

#[test]
fn not_elements_match_everything_else() {
    let policy = bucket_policy(
        r#"{"Effect": "Deny", "NotPrincipal": {"AWS": "arn:aws:iam::1:user/eve"}, "NotAction": "s3:PutObject",
            "Resource": "arn:aws:s3:::abc/*"}"#,
    );
    let policy = policy.unwrap();
    let context = ConditionValues::default();
    assert_eq!(
        anonymous_effect(&policy, Action::GetObject, "a", &context),
        Some(Effect::Deny)
    );
    assert_eq!(
        anonymous_effect(&policy, Action::PutObject, "a", &context),
        None
    );
    let object = object("a");
    let effect_for = |user| {
        let request = AccessRequest::new(Some(user), Action::GetObject, &object, &context);
        evaluate_all([&policy], &request)
    };
    assert_eq!(
        (effect_for("eve"), effect_for("adam")),
        (None, Some(Effect::Deny))
    );
}

#[test]
fn stored_allow_with_not_principal_parses_and_grants_nothing() {
    let policy = bucket_policy(
        r#"{"Effect": "Allow", "NotPrincipal": {"AWS": "arn:aws:iam::1:user/eve"}, "Action": "s3:*",
            "Resource": "arn:aws:s3:::abc/*"}"#,
    );
    let policy = policy.unwrap();
    assert!(!policy.is_public());
    let context = ConditionValues::default();
    for user in [None, Some("eve"), Some("adam")] {
        let request = AccessRequest::new(user, Action::GetObject, &object("a"), &context);
        assert_eq!(evaluate_all([&policy], &request), None, "{user:?}");
    }
}

#[test]
fn policy_limited_by_source_ip_is_not_public() {
    let is_public = |operator: &str| {
        let condition = format!("{{\"{operator}\": {{\"aws:SourceIp\": \"203.0.113.0/24\"}}}}");
        let policy = bucket_policy(&format!(
            "{{\"Effect\": \"Allow\", \"Principal\": \"*\", \"Action\": \"s3:GetObject\", \
              \"Resource\": \"arn:aws:s3:::abc/*\", \"Condition\": {condition}}}"
        ));
        policy.unwrap().is_public()
    };
    assert!(!is_public("IpAddress") && is_public("NotIpAddress"));
}

#[test]
fn rejects_invalid_bucket_policy_with_reason() {
    let statement = |change: &str, to: &str| {
        let valid = r#"{"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::abc/*"}"#;
        assert!(
            bucket_policy(valid).is_ok() && valid.contains(change),
            "{change}"
        );
        bucket_policy(&valid.replace(change, to))
            .unwrap_err()
            .to_string()
    };
    for (change, to, reason) in [
        ("\"Allow\"", "\"Maybe\"", "Invalid effect"),
        (
            r#""Principal": "*","#,
            "",
            "Missing required field Principal",
        ),
        (
            r#""Principal": "*""#,
            r#""Principal": "eve""#,
            "Invalid principal",
        ),
        (
            r#""Principal": "*""#,
            r#""Principal": {"Service": "*"}"#,
            "Invalid principal",
        ),
        ("s3:GetObject", "s3:Fly", "Policy has invalid action"),
        (
            "s3:GetObject",
            "s3:ListBucket",
            "Action does not apply to any resource",
        ),
        ("abc/*", "abc", "Action does not apply to any resource"),
        ("abc/*", "abcd/*", "Policy has invalid resource"),
        ("Effect", "Affect", "unknown field `Affect`"),
        (
            "\"Effect\"",
            "\"Effect\": \"Deny\", \"Effect\"",
            "duplicate field",
        ),
        (
            "{",
            r#"{"Condition": {"Bool": {"aws:SecureTransprot": "true"}}, "#,
            "invalid condition key: aws:SecureTransprot",
        ),
        (
            "{",
            r#"{"Condition": {"StringLike": {"s3:prefix": "a*"}}, "#,
            "does not apply to any action in statement: s3:prefix",
        ),
        (
            "{",
            r#"{"Condition": {"Bool": {"aws:SourceIp": "b"}, "Bool": {}}, "#,
            "duplicate field",
        ),
        (
            "{",
            r#"{"Condition": {"Is": {"aws:SourceIp": "b"}}, "#,
            "Invalid Condition type : Is",
        ),
        ("}", "", "valid JSON"),
    ] {
        let message = statement(change, to);
        assert!(message.contains(reason), "{to}: {message}");
    }
}

#[test]
fn rejects_bucket_policy_that_is_empty_or_of_unknown_version() {
    assert!(
        bucket_policy("[]")
            .unwrap_err()
            .to_string()
            .contains("empty")
    );
    let unknown_version = r#"{"Version": "2013-10-17", "Statement": []}"#;
    assert!(Policy::parse_for_bucket(unknown_version, &bucket()).is_err());
}

fn user_policy(statements: &str) -> Result<Policy, MalformedPolicy> {
    let text = format!("{{\"Version\": \"2012-10-17\", \"Statement\": {statements}}}");
    Policy::parse_for_identity(&text)
}

#[test]
fn built_in_policies_grant_expected_actions() {
    let context = ConditionValues::default();
    let allows = |name: &str, action, resource: &Resource| {
        let policy = Policy::parse_for_identity(built_in(name).unwrap()).unwrap();
        let request = AccessRequest::new(Some("eve"), action, resource, &context);
        evaluate_all([&policy], &request) == Some(Effect::Allow)
    };
    let object = object("a");
    let bucket_resource = Resource::Bucket(bucket());
    for (name, read, write, list, manage) in [
        ("readonly", true, false, false, false),
        ("writeonly", false, true, false, false),
        ("readwrite", true, true, true, false),
        ("consoleAdmin", true, true, true, true),
        ("diagnostics", false, false, false, false),
    ] {
        assert_eq!(
            allows(name, Action::GetObject, &object),
            read,
            "{name} reads"
        );
        assert_eq!(
            allows(name, Action::PutObject, &object),
            write,
            "{name} writes"
        );
        assert_eq!(
            allows(name, Action::ListBucket, &bucket_resource),
            list,
            "{name} lists"
        );
        let service = Resource::Service;
        assert_eq!(
            allows(name, Action::CreateUser, &service),
            manage,
            "{name} manages"
        );
    }
    assert_eq!(BUILT_IN.len(), 5);
}

#[test]
fn object_wildcard_covers_bucket_in_identity_policy() {
    let statement = r#"{"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::ab?/*"}"#;
    let policy = user_policy(statement).unwrap();
    let context = ConditionValues::default();
    let lists = |name| {
        let resource = Resource::Bucket(BucketName::parse(name).unwrap());
        let request = AccessRequest::new(Some("eve"), Action::ListBucket, &resource, &context);
        evaluate_all([&policy], &request)
    };
    assert_eq!((lists("abc"), lists("abcd")), (Some(Effect::Allow), None));
}

#[test]
fn deny_overrides_allow_across_policies() {
    let allow = user_policy(r#"{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}"#).unwrap();
    let deny = r#"{"Effect": "Deny", "Action": "s3:Get*", "Resource": "arn:aws:s3:::abc/${aws:username}/*"}"#;
    let deny = user_policy(deny).unwrap();
    let mut context = ConditionValues::default();
    context.set("aws:username", "eve");
    let effect = |key| {
        let object = object(key);
        let request = AccessRequest::new(Some("eve"), Action::GetObject, &object, &context);
        let orders = [[&allow, &deny], [&deny, &allow]];
        orders.map(|policies| evaluate_all(policies, &request).unwrap())
    };
    assert_eq!(effect("eve/a"), [Effect::Deny; 2]);
    assert_eq!(effect("adam/a"), [Effect::Allow; 2]);
}

#[test]
fn rejects_invalid_identity_policy_with_reason() {
    for (statement, reason) in [
        (
            r#"{"Effect": "Allow", "Action": "s3:GetObject"}"#,
            "Missing required field Resource",
        ),
        (
            r#"{"Effect": "Allow", "NotAction": "admin:*"}"#,
            "Missing required field Resource",
        ),
        (
            r#"{"Effect": "Allow", "Resource": "*"}"#,
            "Missing required field Action",
        ),
        (
            r#"{"Effect": "Deny", "Action": "admin:MakeUser"}"#,
            "invalid action",
        ),
        (
            r#"{"Effect": "Deny", "Action": "s3:*", "Resource": "abc"}"#,
            "invalid resource",
        ),
        (
            r#"{"Effect": "Deny", "Action": "s3:*", "Resource": "*", "Condition": {"Null": {"jwt:subject": "true"}}}"#,
            "invalid condition key",
        ),
        (
            r#"{"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::${aws:user}/*"}"#,
            "unknown variable ${aws:user}",
        ),
    ] {
        let message = user_policy(statement).unwrap_err().to_string();
        assert!(message.contains(reason), "{statement}: {message}");
    }
    for valid in [
        r#"{"Effect": "Allow", "Action": ["admin:CreateUser", "kms:*"]}"#,
        r#"{"Effect": "Deny", "Action": "s3:*", "Resource": "*", "Condition": {"Null": {"jwt:sub": "true"}}}"#,
        r#"{"Effect": "Deny", "Action": "s3:*", "Resource": "*", "Condition": {"StringLike": {"s3:prefix": "a*"}}}"#,
        r#"{"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": "*", "Resource": "arn:aws:s3:::abc"}"#,
    ] {
        assert!(user_policy(valid).is_ok(), "{valid}");
    }
}

/// Decides for a user whose only policy has these statements, as loaded from the cluster state.
fn is_allowed(statements: &str, action: Action, resource: &Resource) -> bool {
    let policy = user_policy(statements).unwrap();
    let context = ConditionValues::default();
    let request = AccessRequest::new(Some("eve"), action, resource, &context);
    evaluate_all([&policy], &request) == Some(Effect::Allow)
}

#[test]
fn stored_statements_that_are_now_rejected_load_and_fail_closed() {
    let key = Resource::Key("k".to_owned());
    for (action, resource) in [
        (Action::CreateUser, &Resource::Service),
        (Action::Heal, &Resource::Service),
        (Action::CreateKey, &key),
    ] {
        let statement = |effect| {
            let name = action.as_str();
            format!(
                r#"{{"Effect": "{effect}", "Action": "{name}", "Resource": "arn:aws:s3:::abc"}}"#
            )
        };
        let allow = statement("Allow");
        assert!(Policy::validate_for_identity(&format!(r#"{{"Statement": {allow}}}"#)).is_err());
        assert!(!is_allowed(&allow, action, resource), "{action:?}");
        let everything = r#"{"Effect": "Allow", "Action": "*", "Resource": "*"}"#;
        assert!(is_allowed(everything, action, resource), "{action:?}");
        let denied = format!("[{everything}, {}]", statement("Deny"));
        assert!(!is_allowed(&denied, action, resource), "{action:?}");
    }
    let with_empty_arn = r#"{"Effect": "Allow", "Action": "s3:*", "Resource": ["arn:aws:s3:::", "arn:aws:s3:::abc/*"]}"#;
    assert!(is_allowed(with_empty_arn, Action::GetObject, &object("a")));
}

#[test]
fn denying_an_action_also_denies_its_equivalents() {
    for (first, second) in action_names::IMPLIED_DENIALS {
        let name = first.as_str();
        for statements in [
            format!(r#"{{"Effect": "Allow", "NotAction": "{name}", "Resource": "*"}}"#),
            format!(
                r#"[{{"Effect": "Allow", "Action": "*", "Resource": "*"}}, {{"Effect": "Deny", "Action": "{name}"}}]"#
            ),
        ] {
            let allows = |action| is_allowed(&statements, action, &Resource::Service);
            assert!(allows(Action::Heal) && !allows(second), "{statements}");
        }
    }
}

#[test]
fn built_in_policies_pass_validation() {
    for (name, text) in BUILT_IN {
        assert_eq!(Policy::validate_for_identity(text), Ok(()), "{name}");
    }
}

#[test]
fn networks_of_all_statements_together_decide_whether_a_policy_is_public() {
    for (operator, networks, expected) in [
        ("IpAddress", "11.0.0.0/8 11.1.0.0/16 2001:db8::/32", false),
        (
            "IpAddress",
            "10.0.0.0/8 192.168.0.0/16 203.0.113.0/24",
            false,
        ),
        ("IpAddress", "11.0.0.0/8 13.0.0.0/8", true),
        ("IpAddress", "11.0.0.0/8 ::ffff:13.0.0.0/104", true),
        ("IpAddress", "2001:db8::/32 2001:dba::/32", true),
        ("IpAddress", "10.0.0.0/7", true),
        ("IpAddress", "::/0", true),
        ("ArnLike", "*:*:*:*:*:1", true),
    ] {
        let statement = |network| {
            serde_json::json!({"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject",
                "Resource": "*", "Condition": {operator: {"aws:SourceIp": network}}})
        };
        let statements: serde_json::Value = networks.split(' ').map(statement).collect();
        let policy = bucket_policy(&statements.to_string()).unwrap();
        assert_eq!(policy.is_public(), expected, "{networks}");
    }
}
