//! Decisions beside those of another reading of the language, which is slow and keeps nothing ready.
//!
//! `SARSEN_POLICY_CASES` says how many, and `SARSEN_POLICY_FROM` where they begin; `scripts/soak policies` asks for more.

mod chance;
mod naive;

use std::env::var;
use std::sync::Arc;

use serde_json::Value;
use types::{BucketName, ObjectKey};

use self::chance::Chance;
use self::naive::{Asked, Who, may};
use super::{Context, Policy};
use crate::action::Action;
use crate::key::AccessKey;
use crate::permit::{Identity, Owner, Resource, Say, authorize};
use crate::sigv4::{PayloadHash, Verified};

/// Questions that are put to the same policies.
const QUESTIONS: u64 = 50;
/// So many cases take a second or two.
const CASES: u64 = 50_000;

fn setting(name: &str, default: u64) -> u64 {
    var(name).map_or(default, |text| text.parse().unwrap())
}

/// Policies as they are written, and as they decide.
#[derive(Debug)]
struct Written {
    user: Vec<Value>,
    bucket: Option<Value>,
    key: Option<Value>,
}

fn read(written: &Written, bucket: &BucketName) -> Option<Say> {
    let of_identity = |policy: &Value| Policy::of_identity(&policy.to_string()).ok().map(Arc::new);
    let of_bucket = |policy: &Value| Policy::of_bucket(&policy.to_string(), bucket).ok();
    Some(Say {
        user: written
            .user
            .iter()
            .map(of_identity)
            .collect::<Option<_>>()?,
        bucket: match &written.bucket {
            Some(policy) => Some(Arc::new(of_bucket(policy)?)),
            None => None,
        },
        key: match &written.key {
            Some(policy) => Some(of_identity(policy)?),
            None => None,
        },
    })
}

fn identity(who: Who) -> Identity {
    let owner = match who {
        Who::Nobody => return Identity::Anonymous,
        Who::Root => Owner::Root,
        Who::User(name) => Owner::User(name.to_owned()),
    };
    let verified = Verified::unchunked(AccessKey::parse("key").unwrap(), PayloadHash::Unsigned);
    Identity::of(&verified, owner, None)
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
fn decisions_are_those_of_a_naive_reading() {
    let (from, cases) = (
        setting("SARSEN_POLICY_FROM", 1),
        setting("SARSEN_POLICY_CASES", CASES),
    );
    let bucket = BucketName::parse("abc").unwrap();
    let (mut asked, mut allowed, mut refused, mut seed) = (0, 0, 0, from);
    while asked < cases {
        seed += 1;
        let mut chance = Chance::new(seed);
        let written = chance.policies();
        let Some(say) = read(&written, &bucket) else {
            refused += 1;
            continue;
        };
        let of_owner = Say {
            user: Arc::clone(&say.user),
            bucket: say.bucket.clone(),
            key: None,
        };
        for _ in 0..QUESTIONS {
            let question: Asked = chance.question();
            let mut context = Context::default();
            for (key, values) in &question.facts {
                values.iter().for_each(|value| context.set(key, *value));
            }
            let mut actions = Action::ALL.iter();
            let action = actions.find(|action| action.as_str() == question.action);
            let (who, what) = (identity(question.who), resource(question.resource));
            let decide =
                |say: &Say| authorize(&who, *action.unwrap(), what.clone(), say, &context).is_ok();
            let decided = decide(&say);
            let told = || format!("seed {seed}: {question:?}\n{written:?}");
            assert_eq!(decided, may(&written, &question), "{}", told());
            assert!(
                !decided || decide(&of_owner),
                "more than its owner: {}",
                told()
            );
            asked += 1;
            allowed += u64::from(decided);
        }
    }
    let sets = seed - from;
    assert!(refused * 2 < sets, "{refused} of {sets} are no policies");
    let share = allowed * 100 / asked;
    assert!(
        (10..90).contains(&share),
        "{share} % are allowed, which says little"
    );
}
