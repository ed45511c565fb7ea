//! From identity to permit.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use types::{BucketName, ObjectKey};

use crate::action::Action;
use crate::key::AccessKey;
use crate::policy::{AccessRequest, ConditionValues, Effect, Policy, evaluate_all};
use crate::session::Session;
use crate::sigv4::Verified;

/// Whose request it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Identity {
    /// Nobody has signed.
    Anonymous,
    /// A user of this name, who may do what policies allow.
    User(VerifiedKey, String),
    /// The holder of the root credential, who may do everything.
    Root(VerifiedKey),
}

/// Whose an access key is: their own, one that they made for a program, or that of a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Owner {
    /// Root's.
    Root,
    /// That of the user of this name.
    User(String),
    /// That of a guest, whom another service knows: by a name that no user can have, and with policies of these names.
    #[serde(rename = "Guest")]
    Federated(String, BTreeSet<String>),
}

/// Proof that a request was signed with the secret of this access key, which may be that of a session. Only
/// [`Identity::of`] makes one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedKey(AccessKey, Option<Arc<Session>>);

impl Identity {
    /// The identity behind a signature that holds, by whose its key is at this moment.
    pub fn from_verified(verified: &Verified, owner: Owner, session: Option<Session>) -> Self {
        let key = VerifiedKey(verified.access_key().clone(), session.map(Arc::new));
        match owner {
            Owner::Root => Self::Root(key),
            Owner::User(name) | Owner::Federated(name, _) => Self::User(key, name),
        }
    }

    /// The access key, for logs and audit.
    pub fn access_key(&self) -> Option<&AccessKey> {
        match self {
            Self::Anonymous => None,
            Self::User(VerifiedKey(key, _), _) | Self::Root(VerifiedKey(key, _)) => Some(key),
        }
    }

    /// The session whose key that is, if it is one's.
    pub fn session(&self) -> Option<&Session> {
        match self {
            Self::Anonymous => None,
            Self::User(VerifiedKey(_, session), _) | Self::Root(VerifiedKey(_, session)) => {
                session.as_deref()
            }
        }
    }

    /// The name that policies know a user by.
    pub fn user(&self) -> Option<&str> {
        match self {
            Self::Anonymous | Self::Root(_) => None,
            Self::User(_, name) => Some(name),
        }
    }
}

/// What an action is done to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resource {
    /// The server as a whole.
    Service,
    /// A bucket.
    Bucket(BucketName),
    /// An object, of whatever version.
    Object(BucketName, ObjectKey),
    /// A master key.
    Key(String),
}

impl Resource {
    /// The bucket that it is, or is in.
    pub fn bucket(&self) -> Option<&BucketName> {
        match self {
            Self::Service | Self::Key(_) => None,
            Self::Bucket(bucket) | Self::Object(bucket, _) => Some(bucket),
        }
    }
}

/// Proof that an identity may do an action to a resource. Only [`authorize`] makes one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permit {
    identity: Identity,
    action: Action,
    resource: Resource,
}

impl Permit {
    /// Who may.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// May do what.
    pub fn action(&self) -> Action {
        self.action
    }

    /// To what.
    pub fn resource(&self) -> &Resource {
        &self.resource
    }
}

/// The answer is `AccessDenied`, and says nothing more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("access denied")]
pub struct Denied;

/// What the policy of a bucket gives to nobody, be it as wide as `s3:*` (S3 API Reference, "PutBucketPolicy"):
/// they would still be let in after it was made narrower.
const BUCKET_POLICY_ACTIONS: [Action; 3] = [
    Action::DeleteBucketPolicy,
    Action::GetBucketPolicy,
    Action::PutBucketPolicy,
];

/// The policies that have a say.
#[derive(Debug, Default)]
pub struct PolicySet {
    /// Those of the user and of their groups.
    pub user: Arc<[Arc<Policy>]>,
    /// That of the bucket.
    pub bucket: Option<Arc<Policy>>,
    /// That of the key, if it has one: what it does not allow is not allowed, though the owner may.
    pub inline: Option<Arc<Policy>>,
}

impl PolicySet {
    /// Whether one of them asks which tags an object has.
    pub fn uses_object_tags(&self) -> bool {
        let mut all = self.user.iter().chain(&self.bucket).chain(&self.inline);
        all.any(|policy| policy.uses_object_tags())
    }
}

/// Decides. Root may do everything; others, what some policy allows and none denies. A key that was made for a
/// program may do no more than its owner.
pub fn authorize(
    identity: &Identity,
    action: Action,
    resource: Resource,
    policy_set: &PolicySet,
    context: &ConditionValues,
) -> Result<Permit, Denied> {
    authorize_with_default(identity, action, resource, policy_set, context, None)
}

/// Decides on what everybody may do with what is theirs, unless a policy denies it.
pub fn authorize_self_service(
    identity: &Identity,
    action: Action,
    policy_set: &PolicySet,
    context: &ConditionValues,
) -> Result<Permit, Denied> {
    let default_effect = identity.access_key().map(|_| Effect::Allow);
    let resource = Resource::Service;
    authorize_with_default(
        identity,
        action,
        resource,
        policy_set,
        context,
        default_effect,
    )
}

/// `otherwise` is what holds if no policy says anything.
fn authorize_with_default(
    identity: &Identity,
    action: Action,
    resource: Resource,
    policy_set: &PolicySet,
    context: &ConditionValues,
    default_effect: Option<Effect>,
) -> Result<Permit, Denied> {
    let is_root = matches!(identity, Identity::Root(_));
    let allowed = || {
        let request = AccessRequest::new(identity.user(), action, &resource, context);
        let user_effect = evaluate_all(policy_set.user.iter().map(Arc::as_ref), &request);
        let bucket_effect = evaluate_all(policy_set.bucket.as_deref(), &request);
        let bucket_effect = bucket_effect
            .filter(|effect| *effect == Effect::Deny || !BUCKET_POLICY_ACTIONS.contains(&action));
        let owner_allowed = match (user_effect, bucket_effect) {
            _ if is_root => true,
            (Some(Effect::Deny), _) | (_, Some(Effect::Deny)) => false,
            (None, None) => default_effect == Some(Effect::Allow),
            _ => true,
        };
        let allows = |key: &Arc<Policy>| evaluate_all([&**key], &request) == Some(Effect::Allow);
        owner_allowed && policy_set.inline.as_ref().is_none_or(allows)
    };
    // Root itself is asked nothing, only its keys are.
    let unrestricted = is_root && policy_set.inline.is_none();
    if !unrestricted && !allowed() {
        return Err(Denied);
    }
    Ok(Permit {
        identity: identity.clone(),
        action,
        resource,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn root() -> Identity {
        Identity::Root(VerifiedKey(AccessKey::parse("root").unwrap(), None))
    }

    fn user() -> Identity {
        let key = VerifiedKey(AccessKey::parse("eves-key").unwrap(), None);
        Identity::User(key, "eve".to_owned())
    }

    fn bucket() -> BucketName {
        BucketName::parse("abc").unwrap()
    }

    /// What a bucket's policy for these and a user's own say together.
    fn make_policy_set(principal: &str, effect: &str, own: Option<&str>) -> PolicySet {
        let text = format!(
            r#"{{"Version":"2012-10-17","Statement":[{{"Effect":"{effect}","Principal":{principal},"Action":"s3:*",
            "Resource":["arn:aws:s3:::abc","arn:aws:s3:::abc/*"]}}]}}"#
        );
        let own =
            own.map(|name| Policy::parse_for_identity(crate::built_in(name).unwrap()).unwrap());
        PolicySet {
            user: own.map(Arc::new).into_iter().collect(),
            bucket: Some(Arc::new(
                Policy::parse_for_bucket(&text, &bucket()).unwrap(),
            )),
            inline: None,
        }
    }

    fn is_allowed(identity: &Identity, action: Action, policy_set: &PolicySet) -> bool {
        let resource = Resource::Bucket(bucket());
        authorize(
            identity,
            action,
            resource,
            policy_set,
            &ConditionValues::default(),
        )
        .is_ok()
    }

    #[test]
    fn denies_non_root_by_default() {
        for action in Action::ALL {
            for identity in [Identity::Anonymous, user()] {
                assert!(
                    !is_allowed(&identity, *action, &PolicySet::default()),
                    "{action:?}"
                );
            }
        }
    }

    #[test]
    fn bucket_policy_cannot_grant_access_to_itself() {
        let policy_set = make_policy_set("\"*\"", "Allow", None);
        for identity in [Identity::Anonymous, user()] {
            assert!(is_allowed(&identity, Action::ListBucket, &policy_set));
            assert!(BUCKET_POLICY_ACTIONS.into_iter().all(|action| !is_allowed(
                &identity,
                action,
                &policy_set
            )));
        }
    }

    #[test]
    fn bucket_policy_matches_principal_and_deny_wins() {
        let eve = r#"{"AWS":"arn:aws:iam::1:user/eve"}"#;
        let adam = r#"{"AWS":"arn:aws:iam::1:user/adam"}"#;
        for (principal, effect, own, expected) in [
            (eve, "Allow", None, true),
            (adam, "Allow", None, false),
            (adam, "Allow", Some("readwrite"), true),
            (eve, "Deny", Some("readwrite"), false),
            (adam, "Deny", Some("readwrite"), true),
        ] {
            let policy_set = make_policy_set(principal, effect, own);
            let label = format!("{effect} {principal} {own:?}");
            assert_eq!(
                is_allowed(&user(), Action::ListBucket, &policy_set),
                expected,
                "{label}"
            );
            assert!(!is_allowed(
                &Identity::Anonymous,
                Action::ListBucket,
                &PolicySet {
                    user: [].into(),
                    ..policy_set
                }
            ));
        }
    }

    #[test]
    fn self_service_is_allowed_unless_denied() {
        let allows = |identity: &Identity, policy_set: &PolicySet| {
            authorize_self_service(
                identity,
                Action::GetUser,
                policy_set,
                &ConditionValues::default(),
            )
            .is_ok()
        };
        let deny = r#"{"Statement":{"Effect":"Deny","Action":"admin:*"}}"#;
        let denied = PolicySet {
            user: [Arc::new(Policy::parse_for_identity(deny).unwrap())].into(),
            ..PolicySet::default()
        };
        assert!(allows(&user(), &PolicySet::default()) && !allows(&user(), &denied));
        assert!(!allows(&Identity::Anonymous, &PolicySet::default()));
    }

    #[test]
    fn inline_policy_intersects_with_owner_permissions() {
        let policy =
            |name| Arc::new(Policy::parse_for_identity(crate::built_in(name).unwrap()).unwrap());
        let key = |own, key| PolicySet {
            user: [policy(own)].into(),
            inline: Some(policy(key)),
            bucket: None,
        };
        let location = Action::GetBucketLocation;
        for (identity, policy_set, lists, locates) in [
            (user(), key("readwrite", "readwrite"), true, true),
            (user(), key("readwrite", "readonly"), false, true),
            (user(), key("readonly", "readwrite"), false, true),
            (user(), key("writeonly", "consoleAdmin"), false, false),
            (root(), key("writeonly", "readonly"), false, true),
        ] {
            assert_eq!(
                is_allowed(&identity, Action::ListBucket, &policy_set),
                lists,
                "{policy_set:?}"
            );
            assert_eq!(
                is_allowed(&identity, location, &policy_set),
                locates,
                "{policy_set:?}"
            );
        }
    }

    #[test]
    fn root_gets_matching_permit_for_every_action() {
        let bucket = Resource::Bucket(bucket());
        let policy_set = make_policy_set("\"*\"", "Deny", None);
        for action in Action::ALL {
            let context = ConditionValues::default();
            let permit =
                authorize(&root(), *action, bucket.clone(), &policy_set, &context).unwrap();
            assert_eq!(permit.action(), *action);
            assert_eq!((permit.identity(), permit.resource()), (&root(), &bucket));
        }
    }
}
