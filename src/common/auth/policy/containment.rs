//! Compares policy documents by their statements, for copies that must not grant more than their
//! source.
//!
//! Whether one policy includes another cannot be decided in general. The comparison is therefore
//! textual, and errs only towards "may grant more". It also reads documents that are invalid.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::anonymous::is_anonymous_only;
use super::spelling::standardize_policy;

const VERSION: &str = "2012-10-17";

/// A statement in normal form, and its document's version if it may contain a policy variable.
type StatementKey = (String, Option<String>);

/// The statements of one or more policies.
#[derive(Debug, Clone, Default)]
pub struct Statements {
    allow: BTreeMap<StatementKey, Value>,
    deny: BTreeMap<StatementKey, Value>,
}

impl Statements {
    /// Reads a document. Whatever is not clearly an Allow counts as a Deny.
    pub fn of(document: &str) -> Self {
        let standard = standardize_policy(document).unwrap_or_default();
        let mut policy: Value = serde_json::from_str(&standard).unwrap_or_default();
        let list = match policy.get_mut("Statement").map(Value::take) {
            Some(Value::Array(list)) => list,
            Some(Value::Null) => Vec::new(),
            Some(single) => vec![single],
            None => Vec::from_iter(document.contains("Deny").then(|| json!(document))),
        };
        let mut statements = Self::default();
        for mut statement in list {
            if !is_anonymous_only(statement["Sid"].as_str())
                && let Some(fields) = statement.as_object_mut()
            {
                fields.remove("Sid");
            }
            let mut normal = statement.clone();
            normalize_policy(&mut normal);
            let text = normal.to_string();
            let version = policy["Version"].as_str().unwrap_or_default();
            let version = text.contains("${").then(|| version.to_owned());
            let same_effect = match statement["Effect"].as_str() {
                Some("Allow") => &mut statements.allow,
                _ => &mut statements.deny,
            };
            same_effect.insert((text, version), statement);
        }
        statements
    }

    /// Returns whether there is a Deny statement.
    pub fn has_deny(&self) -> bool {
        !self.deny.is_empty()
    }

    /// Returns whether these statements certainly grant nothing that `other` does not, together
    /// with any further policies.
    pub fn is_within(&self, other: &Self) -> bool {
        self.allow.keys().all(|key| other.allow.contains_key(key))
            && other.deny.keys().all(|key| self.deny.contains_key(key))
    }

    /// Returns statements that are within both: the common Allows, and all Denies.
    #[must_use]
    pub fn intersect(&self, other: &Self) -> Self {
        let mut both = self.clone();
        both.allow.retain(|key, _| other.allow.contains_key(key));
        both.deny.extend(other.deny.clone());
        both
    }

    /// Returns the Allow statements that may grant something that `other` does not: those that it
    /// lacks, or all of them if it has further Denies.
    #[must_use]
    pub fn excess_over(&self, other: &Self) -> Self {
        let mut allow = self.allow.clone();
        if self.denials().is_within(other) {
            allow.retain(|key, _| !other.allow.contains_key(key));
        }
        let deny = BTreeMap::new();
        Self { allow, deny }
    }

    /// Returns only the Deny statements.
    #[must_use]
    pub fn denials(&self) -> Self {
        let deny = self.deny.clone();
        let allow = BTreeMap::new();
        Self { allow, deny }
    }

    /// Adds the statements of another policy.
    pub fn extend(&mut self, other: Self) {
        self.allow.extend(other.allow);
        self.deny.extend(other.deny);
    }

    /// Returns a document with these statements, or `None` if there are none.
    ///
    /// The document is invalid if a statement is, or if their variables need different versions.
    pub fn to_document(&self) -> Option<String> {
        let (keys, list): (Vec<_>, Vec<_>) = self.deny.iter().chain(&self.allow).unzip();
        let mut versions = Vec::from_iter(keys.iter().filter_map(|key| key.1.as_deref()));
        versions.dedup();
        let policy = match versions[..] {
            [] => json!({ "Version": VERSION, "Statement": list }),
            [""] => json!({ "Statement": list }),
            _ => json!({ "Version": versions.join(" or "), "Statement": list }),
        };
        (!list.is_empty()).then(|| policy.to_string())
    }

    /// Returns an identity policy that every server accepts, to store in place of these statements.
    /// It denies everything if they have a Deny, and otherwise has no effect.
    pub fn to_placeholder(&self) -> String {
        let deny = |action: &str| json!({ "Effect": "Deny", "Action": [action] });
        let (mut list, resource) = if self.has_deny() {
            (vec![deny("admin:*"), deny("kms:*")], "*")
        } else {
            // No bucket can have this name.
            (Vec::new(), "migration_placeholder")
        };
        let mut deny_s3 = deny("s3:*");
        deny_s3["Resource"] = json!([format!("arn:aws:s3:::{resource}")]);
        list.push(deny_s3);
        let mut policy = json!({ "Version": VERSION, "Statement": list });
        normalize_policy(&mut policy);
        policy.to_string()
    }
}

/// Returns an identity policy that denies every action.
pub fn deny_all_policy() -> String {
    Statements::of("Deny").to_placeholder()
}

/// Spells a policy as MinIO returns it, with lists in place of single values, and sorts those lists.
///
/// The result is for comparisons. It is longer, and so may exceed a server's size limit.
pub fn normalize_policy(policy: &mut Value) {
    match policy {
        Value::Array(items) if items.iter().all(Value::is_string) => {
            items.sort_by(|a, b| a.as_str().cmp(&b.as_str()));
            items.dedup();
        }
        Value::Array(items) => items.iter_mut().for_each(normalize_policy),
        Value::Object(fields) => {
            fields.retain(|name, value| name != "Sid" || value != "");
            fields.sort_keys();
            for (name, value) in fields.iter_mut() {
                // The key of a condition has a colon.
                let is_list = ["Statement", "Action", "Resource", "AWS"]
                    .iter()
                    .any(|suffix| name.ends_with(suffix))
                    || name.contains(':') && !value.is_object();
                if name == "Principal" && value == "*" {
                    *value = json!({ "AWS": "*" });
                } else if is_list && !value.is_array() && !value.is_null() {
                    *value = Value::Array(vec![value.take()]);
                }
            }
            fields.values_mut().for_each(normalize_policy);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Policy;

    fn policy(version: &str, words: &str) -> Statements {
        let list = words.split_whitespace().map(|word| {
            let (effect, key) = word.split_once('=').unwrap();
            let resource = format!("arn:aws:s3:::b/{key}");
            json!({ "Effect": effect, "Action": "s3:GetObject", "Resource": resource })
        });
        let document = json!({ "Version": version, "Statement": Vec::from_iter(list) });
        Statements::of(&document.to_string())
    }

    #[test]
    fn intersection_is_within_both_policies() {
        let old = policy(VERSION, "Allow=a Allow=b Deny=c");
        let new = policy(VERSION, "Allow=b Allow=d Deny=e");
        assert!(!old.is_within(&new) && !new.is_within(&old));
        let both = Statements::of(&old.intersect(&new).to_document().unwrap());
        let expected = policy(VERSION, "Allow=b Deny=c Deny=e");
        assert!(both.is_within(&expected) && expected.is_within(&both));
    }

    #[test]
    fn statements_with_variables_differ_between_versions() {
        let [old, new] =
            ["2008-10-17", VERSION].map(|version| policy(version, "Deny=${aws:username}"));
        assert!(!old.is_within(&new));
        let validate = |all: Statements| Policy::validate_for_identity(&all.to_document().unwrap());
        assert!(validate(old.intersect(&new)).is_err());
        assert!(validate(old).is_ok());
    }

    #[test]
    fn unreadable_document_with_a_deny_gets_a_placeholder_that_denies_everything() {
        for (text, denies) in [(r#"{"Statement":[{"Effect":"Deny""#, true), ("[", false)] {
            let placeholder = Statements::of(text).to_placeholder();
            assert!(Policy::validate_for_identity(&placeholder).is_ok());
            assert_eq!(placeholder == deny_all_policy(), denies, "{text}");
        }
    }
}
