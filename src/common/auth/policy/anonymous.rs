//! Limits a bucket policy to anonymous callers, as MinIO does with every bucket policy.
//!
//! A Deny whose `Sid` starts with [`ANONYMOUS_ONLY_SID`] applies only to them. So does every public
//! Allow of that policy, because a signature would otherwise bypass the Deny.
//!
//! The mark is a `Sid` because `mc anonymous set` does not remove an Allow that has a condition. A
//! server that ignores it applies the Deny to everyone.

use super::PolicyKind;
use super::document::{OneOrMany, Pairs, Principal, Scalar, Statement};

pub(super) const ANONYMOUS_ONLY_SID: &str = "AnonymousOnlyAsOnMinIO";

/// Returns whether a `Sid` limits a Deny to anonymous callers.
pub(super) fn is_anonymous_only(sid: Option<&str>) -> bool {
    sid.is_some_and(|sid| sid.starts_with(ANONYMOUS_ONLY_SID))
}

/// Adds a condition to the statements that apply only to anonymous callers.
pub(super) fn add_conditions(statements: &mut [Statement], kind: PolicyKind) {
    let is_marked = |it: &Statement| it.effect == "Deny" && is_anonymous_only(it.sid.as_deref());
    if kind != PolicyKind::Bucket || !statements.iter().any(is_marked) {
        return;
    }
    for statement in statements {
        if is_marked(statement) || is_public_allow(statement) {
            let values = OneOrMany(vec![Scalar::new("Anonymous")]);
            let keys = Pairs(vec![("aws:principaltype".to_owned(), values)]);
            let conditions = &mut statement.condition.0;
            conditions.push(("StringEquals".to_owned(), keys));
        }
    }
}

fn is_public_allow(statement: &Statement) -> bool {
    let names_everyone = |principal: &Principal| match principal {
        Principal::Anyone => true,
        Principal::Kinds(Pairs(kinds)) => {
            let mut names = kinds.iter().flat_map(|(_, names)| &names.0);
            names.any(|name| name == "*")
        }
    };
    statement.effect == "Allow" && statement.principal.as_ref().is_some_and(names_everyone)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use types::{BucketName, ObjectKey};

    use super::*;
    use crate::{Action, ConditionValues, Owner, Policy, PolicySet, Resource, Statements};

    fn rule(effect: &str, sid: &str, principal: &str, keys: &str) -> Value {
        json!({
            "Sid": sid, "Effect": effect, "Principal": { "AWS": principal },
            "Action": "s3:GetObject", "Resource": format!("arn:aws:s3:::abc/{keys}"),
        })
    }

    #[test]
    fn marked_deny_limits_only_itself_and_the_public_allows() {
        let bucket = BucketName::parse("abc").unwrap();
        let statements = [
            rule("Allow", "", "*", "*"),
            rule("Deny", "AnonymousOnlyAsOnMinIO1", "*", "private"),
            rule("Deny", "", "*", "closed"),
            rule("Allow", "", "arn:aws:iam:::user/guest", "shared"),
        ];
        let text = json!({ "Statement": statements }).to_string();
        let own = Policy::parse_for_identity(crate::built_in("readwrite").unwrap()).unwrap();
        for (user, expected) in [
            (None, &["open", "shared"][..]),
            (Some("owner"), &["open", "private", "shared"]),
            (Some("guest"), &["shared"]),
        ] {
            let own = (user == Some("owner")).then(|| own.clone().into());
            let policies = PolicySet {
                user: own.into_iter().collect(),
                bucket: Some(Policy::parse_for_bucket(&text, &bucket).unwrap().into()),
                ..PolicySet::default()
            };
            let mut context = ConditionValues::default();
            context.set("aws:principaltype", user.map_or("Anonymous", |_| "User"));
            let owner = user.map(|name| Owner::User(name.to_owned()));
            let mut keys = vec!["open", "private", "closed", "shared"];
            keys.retain(|key| {
                let object = Resource::Object(bucket.clone(), ObjectKey::parse(key).unwrap());
                policies.would_allow(owner.as_ref(), Action::GetObject, &object, &context)
            });
            assert_eq!(keys, expected, "{user:?}");
        }
    }

    #[test]
    fn copies_keep_the_mark_and_do_not_take_it_for_a_full_deny() {
        let [marked, plain] = [ANONYMOUS_ONLY_SID, "Other"].map(|sid| {
            Statements::of(&json!({ "Statement": rule("Deny", sid, "*", "*") }).to_string())
        });
        assert!(!marked.is_within(&plain));
        assert!(marked.to_document().unwrap().contains(ANONYMOUS_ONLY_SID));
    }
}
