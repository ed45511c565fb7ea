//! Reports how each statement of a policy relates to a request, and which prefixes it names.
//!
//! Parsed policies merge statements and drop their text, so a trace parses the document again.

use std::collections::BTreeSet;

use types::BucketName;

use super::context::ConditionValues;
use super::document::{Document, Statement as RawStatement};
use super::statement::Statement;
use super::{AccessRequest, Effect, MalformedPolicy, Policy, S3_ARN_PREFIX, expands_variables};
use crate::action::Action;
use crate::permit::Resource;

/// Maximum number of request values that the trace of a condition repeats.
const QUOTED_VALUES_MAX: usize = 16;
/// Maximum length of each, in characters.
const QUOTED_VALUE_LEN_MAX: usize = 256;

/// The result of matching one statement against a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatementTrace {
    /// The effect of the statement if it matches.
    pub effect: Effect,
    /// The first element that does not match. `None` if the statement applies.
    pub mismatch: Option<Mismatch>,
    /// Whether the action is privileged, and the statement allows it by name.
    pub names_action: bool,
}

/// The element of a statement that excludes a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mismatch {
    /// `Action` or `NotAction`.
    Action,
    /// `Principal` or `NotPrincipal`.
    Principal,
    /// `Resource` or `NotResource`.
    Resource,
    /// These conditions are false.
    Conditions(Vec<ConditionTrace>),
}

/// A condition as written in the policy, with the request's values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConditionTrace {
    /// The operator, such as `IpAddress`.
    pub operator: String,
    /// The condition key.
    pub key: String,
    /// The values in the policy.
    pub expected: Vec<String>,
    /// The first values in the request, shortened if they are long.
    pub actual: Vec<String>,
}

impl Policy {
    /// Matches each statement of `text`, the source of this policy, in document order.
    ///
    /// The result is arbitrary if the work budget of `context` is exceeded.
    ///
    /// # Errors
    ///
    /// Fails if `text` is not a valid policy.
    pub fn trace(
        &self,
        text: &str,
        user: Option<&str>,
        action: Action,
        resource: &Resource,
        context: &ConditionValues,
    ) -> Result<Vec<StatementTrace>, MalformedPolicy> {
        let document: Document =
            serde_json::from_str(text).map_err(|error| MalformedPolicy(error.to_string()))?;
        let variables = expands_variables(&document, self.kind)?;
        let request = AccessRequest::new(user, action, resource, context);
        let trace_statement = |raw: RawStatement| {
            let written = list_conditions(&raw);
            let (statement, _) = Statement::parse(raw, self.kind, variables)?;
            let mismatch = if !statement.actions.contains(action) {
                Some(Mismatch::Action)
            } else if !statement.matches_principal(user, context) {
                Some(Mismatch::Principal)
            } else if !statement.matches_resource(self.kind, &request) {
                Some(Mismatch::Resource)
            } else {
                find_false_conditions(&statement, written, context)
            };
            Ok(StatementTrace {
                effect: statement.effect,
                mismatch,
                names_action: statement.named_actions.contains(action),
            })
        };
        let statements = document.into_statements(self.kind);
        statements.into_iter().map(trace_statement).collect()
    }

    /// Returns the key prefixes of `bucket` that Allow statements name in a resource or an
    /// `s3:prefix` condition. Other statements may still deny access to them.
    pub fn named_prefixes(
        &self,
        bucket: &BucketName,
        context: &ConditionValues,
    ) -> BTreeSet<String> {
        let bucket_arn = format!("{S3_ARN_PREFIX}{bucket}/");
        let mut prefixes = BTreeSet::new();
        context.begin_decision();
        for statement in self
            .statements
            .iter()
            .filter(|statement| statement.effect == Effect::Allow)
        {
            for pattern in &statement.resources.items {
                let arn = pattern.expand_prefix(context).unwrap_or_default();
                prefixes.extend(arn.strip_prefix(&bucket_arn).map(str::to_owned));
            }
            let conditions = statement.conditions.iter();
            let on_prefix = conditions.filter(|condition| condition.key() == "s3:prefix");
            let patterns = on_prefix.flat_map(|condition| condition.string_patterns());
            prefixes.extend(patterns.filter_map(|pattern| pattern.expand_prefix(context)));
        }
        prefixes
    }
}

/// Lists the conditions in the order of [`Statement::conditions`], without request values.
fn list_conditions(raw: &RawStatement) -> Vec<ConditionTrace> {
    let mut all = Vec::new();
    for (operator, keys) in &raw.condition.0 {
        all.extend(keys.0.iter().map(|(key, values)| ConditionTrace {
            operator: operator.clone(),
            key: key.clone(),
            expected: values.0.iter().map(|value| value.text.clone()).collect(),
            actual: Vec::new(),
        }));
    }
    all
}

fn find_false_conditions(
    statement: &Statement,
    written: Vec<ConditionTrace>,
    context: &ConditionValues,
) -> Option<Mismatch> {
    let mut failed = Vec::new();
    for (condition, mut trace) in statement.conditions.iter().zip(written) {
        if !condition.evaluate(context) {
            let values = context.get_all(condition.key()).take(QUOTED_VALUES_MAX);
            let shorten = |value: &str| String::from_iter(value.chars().take(QUOTED_VALUE_LEN_MAX));
            trace.actual = values.map(shorten).collect();
            failed.push(trace);
        }
    }
    (!failed.is_empty()).then_some(Mismatch::Conditions(failed))
}
