//! Differential test of policy evaluation against a naive reference implementation.
//!
//! `SARSEN_POLICY_CASES` sets the number of cases and `SARSEN_POLICY_FROM` the first seed.
//! `scripts/soak policies` runs more.

mod generator;
mod naive;

use std::env::var;
use std::sync::Arc;

use serde_json::Value;
use types::{BucketName, ObjectKey};

use self::generator::Rng;
use self::naive::{TestCaller, TestRequest, is_authorized};
use super::{AccessRequest, ConditionValues, Effect, Policy};
use crate::action::Action;
use crate::key::AccessKey;
use crate::permit::{Identity, Owner, PolicySet, Resource, authorize};
use crate::sigv4::{PayloadHash, VerifiedSignature};

/// Number of requests evaluated against each generated policy set.
const REQUESTS_PER_POLICY_SET: u64 = 50;
/// Default number of cases, which takes a second or two.
const CASES: u64 = 50_000;

fn env_or(name: &str, default: u64) -> u64 {
    var(name).map_or(default, |text| text.parse().unwrap())
}

/// The JSON documents of a policy set.
#[derive(Debug)]
struct PolicyDocuments {
    user: Vec<Value>,
    bucket: Option<Value>,
    inline: Option<Value>,
}

fn parse(documents: &PolicyDocuments, bucket: &BucketName) -> Option<PolicySet> {
    let parse_identity = |policy: &Value| {
        Policy::parse_for_identity(&policy.to_string())
            .ok()
            .map(Arc::new)
    };
    let parse_bucket = |policy: &Value| Policy::parse_for_bucket(&policy.to_string(), bucket).ok();
    Some(PolicySet {
        acls: None,
        user: documents
            .user
            .iter()
            .map(parse_identity)
            .collect::<Option<_>>()?,
        bucket: match &documents.bucket {
            Some(policy) => Some(Arc::new(parse_bucket(policy)?)),
            None => None,
        },
        inline: match &documents.inline {
            Some(policy) => Some(parse_identity(policy)?),
            None => None,
        },
    })
}

fn identity(caller: TestCaller) -> Identity {
    let owner = match caller {
        TestCaller::Anonymous => return Identity::Anonymous,
        TestCaller::Root => Owner::Root,
        TestCaller::User(name) => Owner::User(name.to_owned()),
    };
    let verified = VerifiedSignature::without_chunk_signer(
        AccessKey::parse("key").unwrap(),
        PayloadHash::Unsigned,
    );
    Identity::from_verified(&verified, owner, None)
}

fn resource(name: &str) -> Resource {
    let bucket = |name| BucketName::parse(name).unwrap();
    match name.split_once('/') {
        _ if name.is_empty() => Resource::Service,
        None => Resource::Bucket(bucket(name)),
        Some((name, key)) => Resource::Object(bucket(name), ObjectKey::parse(key).unwrap()),
    }
}

#[test]
fn decisions_match_reference_implementation() {
    let first_seed = env_or("SARSEN_POLICY_FROM", 1);
    let cases = env_or("SARSEN_POLICY_CASES", CASES);
    let bucket = BucketName::parse("abc").unwrap();
    let mut evaluated = 0;
    let mut allowed = 0;
    let mut rejected = 0;
    let mut seed = first_seed;
    while evaluated < cases {
        seed += 1;
        let mut rng = Rng::new(seed);
        let documents = rng.policies();
        let Some(policy_set) = parse(&documents, &bucket) else {
            rejected += 1;
            continue;
        };
        let owner_only = PolicySet {
            user: Arc::clone(&policy_set.user),
            bucket: policy_set.bucket.clone(),
            ..PolicySet::default()
        };
        for _ in 0..REQUESTS_PER_POLICY_SET {
            let request: TestRequest = rng.request();
            let mut context = ConditionValues::default();
            for (key, values) in &request.values {
                values.iter().for_each(|value| context.set(key, *value));
            }
            let mut actions = Action::ALL.iter();
            let action = actions.find(|action| action.as_str() == request.action);
            let caller = identity(request.caller);
            let target = resource(request.resource);
            let decide = |policy_set: &PolicySet| {
                authorize(
                    &caller,
                    *action.unwrap(),
                    target.clone(),
                    policy_set,
                    &context,
                )
                .is_ok()
            };
            let is_allowed = decide(&policy_set);
            let describe = || format!("seed {seed}: {request:?}\n{documents:?}");
            assert_eq!(
                is_allowed,
                is_authorized(&documents, &request),
                "{}",
                describe()
            );
            assert!(
                !is_allowed || decide(&owner_only),
                "inline policy granted more than the owner has: {}",
                describe()
            );
            evaluated += 1;
            allowed += u64::from(is_allowed);
        }
    }
    let sets = seed - first_seed;
    assert!(
        rejected * 2 < sets,
        "{rejected} of {sets} generated policy sets are invalid"
    );
    let percent = allowed * 100 / evaluated;
    assert!(
        (10..90).contains(&percent),
        "{percent}% of requests are allowed; the sample is too one-sided"
    );
}

#[test]
fn traced_statements_add_up_to_the_effect_of_their_policy() {
    let bucket = BucketName::parse("abc").unwrap();
    let mut effects = Vec::new();
    for seed in 1..200 {
        let mut rng = Rng::new(seed);
        let documents = rng.policies();
        let Some(policy_set) = parse(&documents, &bucket) else {
            continue;
        };
        let texts = documents.user.iter().chain(&documents.bucket);
        let policies = policy_set.user.iter().chain(&policy_set.bucket);
        for (policy, text) in policies.zip(texts).flat_map(|pair| [pair; 10]) {
            let request = rng.request();
            let mut context = ConditionValues::default();
            for (key, values) in &request.values {
                values.iter().for_each(|value| context.set(key, *value));
            }
            let mut actions = Action::ALL.iter();
            let action = *actions
                .find(|action| action.as_str() == request.action)
                .unwrap();
            let caller = identity(request.caller);
            let target = resource(request.resource);
            let traces = policy.trace(&text.to_string(), caller.user(), action, &target, &context);
            let matched = traces
                .unwrap()
                .into_iter()
                .filter(|trace| trace.mismatch.is_none());
            let effect = matched
                .map(|trace| trace.effect)
                .max_by_key(|effect| *effect == Effect::Deny);
            let access = AccessRequest::new(caller.user(), action, &target, &context);
            assert_eq!(
                effect,
                policy.evaluate(None, &access),
                "{request:?}\n{text}"
            );
            effects.push(effect);
        }
    }
    for effect in [None, Some(Effect::Allow), Some(Effect::Deny)] {
        assert!(
            effects.contains(&effect),
            "no case had the effect {effect:?}"
        );
    }
}
