//! Tests that a session or service account has the intersection of its owner's current permissions
//! and its inline policy, and none once it is revoked.

use std::collections::BTreeMap;

use auth::{Policy, PolicySet, authorize};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use s3_types::ErrorCode::{
    ExpiredToken, InvalidAccessKeyId, InvalidTokenId, SignatureDoesNotMatch,
};
use tokio::runtime::Runtime;
use types::{BucketName, Epoch, ObjectKey};

use super::*;

/// Policies that allow or deny different subsets of the sample requests.
const POLICIES: [&str; 6] = [
    r#"{"Statement": {"Effect": "Allow", "Action": ["s3:*", "admin:*"], "Resource": "arn:aws:s3:::*"}}"#,
    r#"{"Statement": {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::abc/*"}}"#,
    r#"{"Statement": {"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::abc/${aws:username}/*"}}"#,
    r#"{"Statement": {"Effect": "Allow", "NotAction": "s3:PutObject", "Resource": "arn:aws:s3:::*"}}"#,
    r#"{"Statement": {"Effect": "Deny", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::abc/*"}}"#,
    r#"{"Statement": {"Effect": "Deny", "Action": "admin:*"}}"#,
];
const NAMES: [&str; 2] = ["one", "other"];

#[derive(Debug, Clone)]
enum Step {
    /// Replaces the text of a named policy.
    SetPolicy(&'static str, &'static str),
    /// Makes this the only policy of Eve, or of her group.
    Assign(&'static str, bool),
    /// Enables or disables Eve.
    Enable(bool),
    /// Sets a bucket policy with this effect for Eve.
    SetBucketPolicy(&'static str),
    /// Deletes Eve and creates a new user of the same name.
    RecreateUser,
    RevokeSessions,
    CreateSession(Option<&'static str>),
    /// Creates a service account for Eve.
    CreateServiceAccount(Option<&'static str>),
}

fn step() -> impl Strategy<Value = Step> {
    let name = || select(&NAMES[..]);
    let text = || select(&POLICIES[..]);
    prop_oneof![
        3 => (name(), text()).prop_map(|(name, text)| Step::SetPolicy(name, text)),
        3 => (name(), any::<bool>()).prop_map(|(name, group)| Step::Assign(name, group)),
        2 => any::<bool>().prop_map(Step::Enable),
        1 => select(&["Allow", "Deny"][..]).prop_map(Step::SetBucketPolicy),
        1 => Just(Step::RecreateUser),
        1 => Just(Step::RevokeSessions),
        4 => proptest::option::of(text()).prop_map(Step::CreateSession),
        2 => proptest::option::of(text()).prop_map(Step::CreateServiceAccount),
    ]
}

/// A session or service account, with its expected validity.
struct DerivedCredential {
    name: String,
    secret: SecretKey,
    token: Option<String>,
    policy: Option<String>,
    is_valid: bool,
}

async fn create_session(iam: &Iam, owner: Owner, policy: Option<&str>) -> DerivedCredential {
    let generation = iam
        .cluster_state
        .view()
        .identities
        .sessions_since(&owner, None);
    let session = Session {
        revoke_type: None,
        access_key: Credential::random().unwrap().access_key,
        owner,
        generation: generation.unwrap().as_u64(),
        expires_ms: NOW + 1,
        policy: policy.map(str::to_owned),
        claims: BTreeMap::new(),
    };
    let now = Timestamp::from_millis(NOW);
    let (id, key) = iam.cluster_state.session_key(now).await.unwrap();
    let (token, secret) = key.issue(id, &session);
    DerivedCredential {
        name: session.access_key,
        secret,
        token: Some(token),
        policy: session.policy,
        is_valid: true,
    }
}

async fn create_service_account(iam: &Iam, policy: Option<&str>) -> DerivedCredential {
    let credential = Credential::random().unwrap();
    let child = DerivedCredential {
        name: credential.access_key.clone(),
        secret: SecretKey::new(credential.secret_key.clone()),
        token: None,
        policy: policy.map(str::to_owned),
        is_valid: true,
    };
    let key = Box::new(ServiceAccount {
        credential,
        owner: Some("eve".to_owned()),
        policy: child.policy.clone(),
        enabled: true,
        expires_ms: None,
        name: String::new(),
        description: String::new(),
        federated: None,
        revision: Epoch::ZERO,
    });
    let replaces = None;
    change(iam, IdentityChange::SetServiceAccount { key, replaces }).await;
    child
}

async fn apply_step(iam: &Iam, step: Step, children: &mut Vec<DerivedCredential>) {
    let eve = || "eve".to_owned();
    let staff = || "staff".to_owned();
    let join = || IdentityChange::AddGroupMembers {
        group: staff(),
        users: BTreeSet::from([eve()]),
    };
    let changes = match step {
        Step::SetPolicy(name, text) => vec![IdentityChange::SetPolicy {
            name: name.to_owned(),
            text: cluster_state::PolicyText::new(text),
        }],
        Step::Assign(name, by_group) => vec![IdentityChange::AssignPolicies {
            target: if by_group {
                PolicyTarget::Group(staff())
            } else {
                PolicyTarget::User(eve())
            },
            mode: AssignMode::Replace,
            policies: BTreeSet::from([name.to_owned()]),
        }],
        Step::Enable(enabled) => vec![IdentityChange::EnableUser {
            name: eve(),
            enabled,
        }],
        Step::RecreateUser => {
            children.iter_mut().for_each(|child| child.is_valid = false);
            let credential = credential("eve");
            let enabled = true;
            let again = IdentityChange::SetUser {
                credential,
                enabled,
            };
            vec![IdentityChange::RemoveUser { name: eve() }, again, join()]
        }
        Step::RevokeSessions => {
            let sessions = children.iter_mut().filter(|child| child.token.is_some());
            sessions.for_each(|session| session.is_valid = false);
            vec![IdentityChange::RevokeSessions { owner: Some(eve()) }]
        }
        Step::CreateSession(policy) => {
            children.push(create_session(iam, Owner::User(eve()), policy).await);
            Vec::new()
        }
        Step::CreateServiceAccount(policy) => {
            children.push(create_service_account(iam, policy).await);
            Vec::new()
        }
        Step::SetBucketPolicy(effect) => {
            let policy = format!(
                r#"{{"Statement": {{"Effect": "{effect}", "Principal": {{"AWS": "arn:aws:iam::1:user/eve"}},
                "Action": "s3:PutObject", "Resource": "arn:aws:s3:::abc/*"}}}}"#
            );
            let name = "abc".to_owned();
            let policy = Some(policy);
            let set = Command::SetBucketPolicy { name, policy };
            iam.cluster_state.propose(set).await.unwrap();
            Vec::new()
        }
    };
    for update in changes {
        change(iam, update).await;
    }
}

fn sample_requests() -> Vec<(Action, Resource)> {
    let bucket = || BucketName::parse("abc").unwrap();
    let object = |key| Resource::Object(bucket(), ObjectKey::parse(key).unwrap());
    vec![
        (Action::GetObject, object("k")),
        (Action::PutObject, object("k")),
        (Action::PutObject, object("eve/k")),
        (Action::ListBucket, Resource::Bucket(bucket())),
        (Action::CreateUser, Resource::Service),
    ]
}

/// Returns for each sample request whether the caller is allowed.
fn decisions(iam: &Iam, authenticated: &Result<AuthenticatedRequest, ErrorCode>) -> Vec<bool> {
    let requests = sample_requests().into_iter();
    let outcome = requests.map(|(action, resource)| {
        let authenticated = authenticated.as_ref().ok()?;
        let ctx = iam.request_context(authenticated, ConditionValues::default);
        ctx.authorize(&authenticated.state, action, resource).ok()
    });
    outcome.map(|permit| permit.is_some()).collect()
}

/// Returns for each sample request whether `policy` alone allows it.
fn allowed_by_policy(identity: &Identity, policy: Option<&str>) -> Vec<bool> {
    let Some(policy) = policy else {
        return vec![true; sample_requests().len()];
    };
    let mut context = ConditionValues::default();
    context.set("aws:username", "eve");
    let policy_set = PolicySet {
        user: [Arc::new(Policy::parse_for_identity(policy).unwrap())].into(),
        ..PolicySet::default()
    };
    let requests = sample_requests().into_iter();
    let outcome = requests
        .map(|(action, resource)| authorize(identity, action, resource, &policy_set, &context));
    outcome.map(|permit| permit.is_ok()).collect()
}

async fn check_history(history: Vec<Step>) {
    let iam = new_iam().await;
    let name = "abc".to_owned();
    let created_ms = 1;
    let create = Command::CreateBucket {
        name,
        id: 1,
        created_ms,
        object_lock: false,
    };
    iam.cluster_state.propose(create).await.unwrap();
    let mut children = Vec::new();
    for (name, text) in NAMES.into_iter().zip(POLICIES) {
        apply_step(&iam, Step::SetPolicy(name, text), &mut children).await;
    }
    apply_step(&iam, Step::RecreateUser, &mut children).await;
    for step in history {
        apply_step(&iam, step.clone(), &mut children).await;
        let own = SecretKey::new(credential("eve").secret_key);
        let eve = authenticate(&iam, "eve", own, None, NOW).await;
        let owner_allowed = decisions(&iam, &eve);
        for derived in &children {
            let child = authenticate(
                &iam,
                derived.name.as_str(),
                derived.secret.clone(),
                derived.token.as_deref(),
                NOW,
            )
            .await;
            assert_eq!(child.is_ok(), derived.is_valid && eve.is_ok(), "{step:?}");
            let expected = match (&child, &eve) {
                (Ok(_), Ok(eve)) => allowed_by_policy(&eve.identity, derived.policy.as_deref()),
                _ => vec![false; owner_allowed.len()],
            };
            let both = owner_allowed.iter().zip(expected);
            let both: Vec<bool> = both.map(|(owner, own)| *owner && own).collect();
            assert_eq!(
                decisions(&iam, &child),
                both,
                "{step:?} {:?}",
                derived.policy
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]
    #[test]
    fn permissions_are_intersection_of_owner_and_inline_policy(history in vec(step(), 1..40)) {
        Runtime::new().unwrap().block_on(check_history(history));
    }
}

#[tokio::test]
async fn sessions_survive_signing_key_rotation() {
    let iam = new_iam().await;
    let old = create_session(&iam, Owner::Root, None).await;
    let tomorrow = Timestamp::from_millis(NOW + 86_400_000);
    let mut changes = iam.cluster_state.watch_applied();
    let (first, _) = iam.cluster_state.session_key(tomorrow).await.unwrap();
    let rotated = |_: &u64| {
        !iam.cluster_state
            .view()
            .session_keys
            .may_be_unreplicated(first + 1)
    };
    changes.wait_for(rotated).await.unwrap();
    let new = create_session(&iam, Owner::Root, None).await;
    let key_id =
        |child: &DerivedCredential| SessionKey::key_id_of(child.token.as_ref().unwrap()).unwrap();
    assert!(key_id(&old) == first && key_id(&new) > first);
    for child in [&old, &new] {
        let try_auth = async |token: &str| {
            authenticate(
                &iam,
                child.name.as_str(),
                child.secret.clone(),
                Some(token),
                NOW,
            )
            .await
            .map(drop)
        };
        let token = child.token.as_ref().unwrap();
        assert_eq!(try_auth(token).await, Ok(()));
        for other in [0, key_id(&old) ^ key_id(&new) ^ key_id(child), u64::MAX] {
            let renamed = token.replacen(&key_id(child).to_string(), &other.to_string(), 1);
            assert_eq!(try_auth(&renamed).await, Err(InvalidTokenId), "{other}");
        }
    }
}

#[tokio::test]
async fn session_token_requires_matching_key_and_secret() {
    let iam = new_iam().await;
    let one = create_session(&iam, Owner::Root, None).await;
    let other = create_session(&iam, Owner::User("eve".to_owned()), None).await;
    let try_auth = async |name: &str, secret: &SecretKey, token: Option<&str>, now_ms| {
        let authenticated = authenticate(&iam, name, secret.clone(), token, now_ms).await;
        authenticated.map(|authenticated| authenticated.uses_primary_key())
    };
    let name = &one.name;
    let own = SecretKey::new("secret of eve");
    let root_token = one.token.as_deref();
    let user_token = other.token.as_deref();
    assert_eq!(
        try_auth(name, &one.secret, root_token, NOW).await,
        Ok(false)
    );
    for (name, secret, token, now_ms, code) in [
        (name.as_str(), &one.secret, None, NOW, InvalidAccessKeyId),
        (name, &one.secret, user_token, NOW, InvalidTokenId),
        (name, &one.secret, Some("made.up"), NOW, InvalidTokenId),
        (name, &other.secret, root_token, NOW, SignatureDoesNotMatch),
        (name, &one.secret, root_token, NOW + 1, ExpiredToken),
        ("eve", &own, root_token, NOW, InvalidTokenId),
    ] {
        let outcome = try_auth(name, secret, token, now_ms).await;
        assert_eq!(outcome, Err(code), "{name} {token:?}");
    }
    assert_eq!(try_auth("eve", &own, None, NOW).await, Ok(true));
}

/// Fails if a federated user is mistaken for a local user of the same name, or for root, which has
/// no user entry either.
#[tokio::test]
async fn federated_user_has_only_their_own_policies() {
    let iam = new_iam().await;
    for (name, policies, allowed) in [
        (
            "openid=ann",
            &["readonly"][..],
            [true, false, false, false, false],
        ),
        (
            "openid=ann",
            &["readonly", "writeonly"],
            [true, true, true, false, false],
        ),
        ("eve", &["writeonly"], [false, true, true, false, false]),
        ("openid=ann", &["readwrite", "none"], [false; 5]),
        ("openid=ann", &[], [false; 5]),
    ] {
        let policies = policies.iter().map(|&policy| policy.to_owned());
        let owner = Owner::Federated(name.to_owned(), policies.collect());
        let label = format!("{owner:?}");
        let session = create_session(&iam, owner, None).await;
        for (providers, allowed) in [
            (["openid", "eve"], allowed),
            (["openid-staff", "tls"], [false; 5]),
        ] {
            iam.set_enabled_providers(providers.map(str::to_owned).into());
            let authenticated = authenticate(
                &iam,
                &session.name,
                session.secret.clone(),
                session.token.as_deref(),
                NOW,
            )
            .await;
            assert_eq!(
                decisions(&iam, &authenticated),
                allowed,
                "{label} by {providers:?}"
            );
        }
    }
}

#[tokio::test]
async fn reauthentication_fails_after_session_expiry() {
    let iam = new_iam().await;
    let session = create_session(&iam, Owner::Root, None).await;
    let authenticated = authenticate(
        &iam,
        session.name.as_str(),
        session.secret,
        session.token.as_deref(),
        NOW,
    )
    .await;
    let ctx = iam.request_context(&authenticated.unwrap(), ConditionValues::default);
    for (now_ms, expected) in [(NOW, Ok(())), (NOW + 1, Err(ExpiredToken))] {
        let again = iam.reauthenticate(&ctx, Timestamp::from_millis(now_ms));
        let again = again.await.map(drop).map_err(|error| error.code);
        assert_eq!(again, expected);
    }
}
