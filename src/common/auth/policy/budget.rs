//! Limits the work that policy evaluation may do for one request (decision 0042).
//!
//! A step takes a few nanoseconds: one piece of a pattern, or a few bytes of a search.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Steps for one decision. Bounds how long a thread runs without yielding.
const DECISION_STEPS_MAX: usize = 2_000_000;
/// Steps that all decisions of a request share.
const REQUEST_STEPS: usize = 64_000_000;
/// Steps that each decision adds, so that ordinary policies suffice for any number of buckets.
const STEPS_PER_DECISION: usize = 2_000;

/// The steps that a request has left.
///
/// One task uses a budget at a time, so the step counts are updated by plain loads and stores.
/// A race could miscount steps, but cannot hide an overrun.
#[derive(Debug)]
pub(super) struct Budget {
    /// Steps that the current decision has left.
    current: AtomicUsize,
    /// Steps for later decisions.
    reserve: AtomicUsize,
    /// How often [`spend`](Self::spend) failed. Never decreases.
    overruns: AtomicUsize,
}

impl Budget {
    pub(super) fn new() -> Self {
        Self {
            current: AtomicUsize::new(0),
            reserve: AtomicUsize::new(REQUEST_STEPS),
            overruns: AtomicUsize::new(0),
        }
    }

    /// Assigns steps to the next decision.
    pub(super) fn begin_decision(&self) {
        let left = self.reserve.load(Relaxed) + self.current.load(Relaxed);
        let total = left.min(REQUEST_STEPS) + STEPS_PER_DECISION;
        let assigned = total.min(DECISION_STEPS_MAX);
        self.current.store(assigned, Relaxed);
        self.reserve.store(total - assigned, Relaxed);
    }

    /// Takes steps from the current decision. Records an overrun if it has too few.
    pub(super) fn spend(&self, steps: usize) -> Option<()> {
        let left = self.current.load(Relaxed).checked_sub(steps);
        self.current.store(left.unwrap_or(0), Relaxed);
        if left.is_none() {
            self.overruns.fetch_add(1, Relaxed);
        }
        left.map(drop)
    }

    pub(super) fn overruns(&self) -> usize {
        self.overruns.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use types::{BucketName, ObjectKey};

    use super::super::{AccessRequest, ConditionValues, Effect, Policy, evaluate_all};
    use super::*;
    use crate::action::Action;
    use crate::permit::Resource;

    fn context_with_budget(referer: &str) -> ConditionValues {
        let mut context = ConditionValues::default();
        context.set("aws:Referer", referer);
        context.limit_work();
        context
    }

    fn object(bucket: &str, key: &str) -> Resource {
        let bucket = BucketName::parse(bucket).unwrap();
        Resource::Object(bucket, ObjectKey::parse(key).unwrap())
    }

    fn get(policy: &Policy, resource: &Resource, context: &ConditionValues) -> Option<Effect> {
        let request = AccessRequest::new(Some("eve"), Action::GetObject, resource, context);
        evaluate_all([policy], &request)
    }

    /// Allows everything, and has one more statement with this effect and these fields.
    fn policy_with(effect: &str, fields: &str) -> Policy {
        let text = format!(
            r#"{{"Statement": [{{"Effect": "{effect}", "Action": "s3:*", {fields}}},
            {{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}}]}}"#
        );
        Policy::parse_for_identity(&text).unwrap()
    }

    fn on_referer(operator: &str, pattern: &str) -> String {
        format!(r#""Resource": "*", "Condition": {{"{operator}": {{"aws:Referer": "{pattern}"}}}}"#)
    }

    /// Matches no run of `a`, but nearly does at every position.
    fn expensive(pairs: usize) -> String {
        format!("*{}b*", "a?".repeat(pairs))
    }

    #[test]
    fn an_overrun_denies_whatever_the_effect_and_operator() {
        let resources = vec![format!("\"arn:aws:s3:::abc/{}\"", expensive(250)); 20].join(",");
        let resource = object("abc", &"a".repeat(1024));
        let referer = "a".repeat(4096);
        for effect in ["Allow", "Deny"] {
            for fields in [
                on_referer("StringLike", &expensive(900)),
                on_referer("StringNotLike", &expensive(900)),
                on_referer("ForAllValues:StringNotLikeIfExists", &expensive(900)),
                format!(r#""Resource": [{resources}]"#),
                format!(r#""NotResource": [{resources}]"#),
            ] {
                let policy = policy_with(effect, &fields);
                let context = context_with_budget(&referer);
                let label = format!("{effect} {fields:.70}");
                let result = get(&policy, &resource, &context);
                assert_eq!(result, Some(Effect::Deny), "{label}");
                assert!(context.overruns() > 0, "{label}");
                let denies = policy.denies(None, Action::GetObject, &resource, &context);
                assert!(denies, "{label}");
            }
        }
    }

    #[test]
    fn decisions_share_a_reserve_and_cheap_ones_work_without_it() {
        let budget = Budget::new();
        let decide = |steps| {
            budget.begin_decision();
            budget.spend(steps).is_some()
        };
        assert!(!decide(DECISION_STEPS_MAX + 1));
        let grant = (0..1000).filter(|_| decide(DECISION_STEPS_MAX)).count();
        assert_eq!(grant, REQUEST_STEPS / DECISION_STEPS_MAX - 1);
        assert!((0..1000).all(|_| decide(STEPS_PER_DECISION)));
    }

    #[test]
    fn a_pattern_with_one_star_costs_no_more_than_its_length() {
        let pattern = format!("*{}b", "?".repeat(1900));
        let policy = policy_with("Deny", &on_referer("StringLike", &pattern));
        let resource = object("abc", "k");
        let context = context_with_budget(&"a".repeat(4096));
        for _ in 0..1000 {
            assert_eq!(get(&policy, &resource, &context), Some(Effect::Allow));
        }
    }

    #[test]
    fn the_largest_policy_suffices_for_many_keys_and_buckets() {
        let denying = |resource: fn(usize) -> String| {
            let arns = (0..600).map(|n| format!("\"arn:aws:s3:::{}\"", resource(n)));
            let arns = arns.collect::<Vec<_>>().join(",");
            assert!((19_000..Policy::LEN_MAX).contains(&arns.len()));
            policy_with("Deny", &format!(r#""Resource": [{arns}]"#))
        };
        let policy = denying(|n| format!("abc/*/team-{n:03}/*"));
        let context = context_with_budget("");
        for key in 0..1000 {
            let resource = object("abc", &format!("{key:0200}"));
            assert_eq!(get(&policy, &resource, &context), Some(Effect::Allow));
        }
        let policy = denying(|n| format!("tenant-{n:07}/*"));
        let context = context_with_budget("");
        for bucket in 0..100_000 {
            get(
                &policy,
                &object(&format!("tenant-{bucket:06}"), "k"),
                &context,
            );
        }
        assert_eq!(context.overruns(), 0);
    }
}
