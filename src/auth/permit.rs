//! From identity to permit.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use types::{BucketName, ObjectKey};

use crate::action::Action;
use crate::key::AccessKey;
use crate::policy::{Context, Effect, Policy, Question, decide};
use crate::session::Session;
use crate::sigv4::Verified;

/// Whose request it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Identity {
    /// Nobody has signed.
    Anonymous,
    /// A user of this name, who may do what policies allow.
    User(ProvenKey, String),
    /// The holder of the root credential, who may do everything.
    Root(ProvenKey),
}

/// Whose an access key is: their own, one that they made for a program, or that of a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Owner {
    /// Root's.
    Root,
    /// That of the user of this name.
    User(String),
    /// That of a guest, whom another service knows: by a name that no user can have, and with policies of these names.
    Guest(String, BTreeSet<String>),
}

/// Proof that a request was signed with the secret of this access key, which may be that of a session. Only
/// [`Identity::of`] makes one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProvenKey(AccessKey, Option<Arc<Session>>);

impl Identity {
    /// The identity behind a signature that holds, by whose its key is at this moment.
    pub fn of(verified: &Verified, owner: Owner, session: Option<Session>) -> Self {
        let proven = ProvenKey(verified.access_key().clone(), session.map(Arc::new));
        match owner {
            Owner::Root => Self::Root(proven),
            Owner::User(name) | Owner::Guest(name, _) => Self::User(proven, name),
        }
    }

    /// The access key, for logs and audit.
    pub fn access_key(&self) -> Option<&AccessKey> {
        match self {
            Self::Anonymous => None,
            Self::User(ProvenKey(key, _), _) | Self::Root(ProvenKey(key, _)) => Some(key),
        }
    }

    /// The session whose key that is, if it is one's.
    pub fn session(&self) -> Option<&Session> {
        match self {
            Self::Anonymous => None,
            Self::User(ProvenKey(_, session), _) | Self::Root(ProvenKey(_, session)) => {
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
const OWNERS: [Action; 3] = [
    Action::DeleteBucketPolicy,
    Action::GetBucketPolicy,
    Action::PutBucketPolicy,
];

/// The policies that have a say.
#[derive(Debug, Default)]
pub struct Say {
    /// Those of the user and of their groups.
    pub user: Arc<[Arc<Policy>]>,
    /// That of the bucket.
    pub bucket: Option<Arc<Policy>>,
    /// That of the key, if it has one: what it does not allow is not allowed, though the owner may.
    pub key: Option<Arc<Policy>>,
}

impl Say {
    /// Whether one of them asks which tags an object has.
    pub fn asks_for_tags(&self) -> bool {
        let mut all = self.user.iter().chain(&self.bucket).chain(&self.key);
        all.any(|policy| policy.asks_for_tags())
    }
}

/// Decides. Root may do everything; others, what some policy allows and none denies. A key that was made for a
/// program may do no more than its owner.
pub fn authorize(
    identity: &Identity,
    action: Action,
    resource: Resource,
    say: &Say,
    context: &Context,
) -> Result<Permit, Denied> {
    permit(identity, action, resource, say, context, None)
}

/// Decides on what everybody may do with what is theirs, unless a policy denies it.
pub fn authorize_own(
    identity: &Identity,
    action: Action,
    say: &Say,
    context: &Context,
) -> Result<Permit, Denied> {
    let unless_denied = identity.access_key().map(|_| Effect::Allow);
    let own = Resource::Service;
    permit(identity, action, own, say, context, unless_denied)
}

/// `otherwise` is what holds if no policy says anything.
fn permit(
    identity: &Identity,
    action: Action,
    resource: Resource,
    say: &Say,
    context: &Context,
    otherwise: Option<Effect>,
) -> Result<Permit, Denied> {
    let is_root = matches!(identity, Identity::Root(_));
    let allowed = || {
        let question = Question::new(identity.user(), action, &resource, context);
        let of_user = decide(say.user.iter().map(Arc::as_ref), &question);
        let of_bucket = decide(say.bucket.as_deref(), &question);
        let of_bucket = of_bucket.filter(|said| *said == Effect::Deny || !OWNERS.contains(&action));
        let owner_may = match (of_user, of_bucket) {
            _ if is_root => true,
            (Some(Effect::Deny), _) | (_, Some(Effect::Deny)) => false,
            (None, None) => otherwise == Some(Effect::Allow),
            _ => true,
        };
        let within = |key: &Arc<Policy>| decide([&**key], &question) == Some(Effect::Allow);
        owner_may && say.key.as_ref().is_none_or(within)
    };
    // Root itself is asked nothing, only its keys are.
    let may_all = is_root && say.key.is_none();
    if !may_all && !allowed() {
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
        Identity::Root(ProvenKey(AccessKey::parse("root").unwrap(), None))
    }

    fn user() -> Identity {
        let key = ProvenKey(AccessKey::parse("eves-key").unwrap(), None);
        Identity::User(key, "eve".to_owned())
    }

    fn bucket() -> BucketName {
        BucketName::parse("abc").unwrap()
    }

    /// What a bucket's policy for these and a user's own say together.
    fn say(principal: &str, effect: &str, own: Option<&str>) -> Say {
        let text = format!(
            r#"{{"Version":"2012-10-17","Statement":[{{"Effect":"{effect}","Principal":{principal},"Action":"s3:*",
            "Resource":["arn:aws:s3:::abc","arn:aws:s3:::abc/*"]}}]}}"#
        );
        let own = own.map(|name| Policy::of_identity(crate::built_in(name).unwrap()).unwrap());
        Say {
            user: own.map(Arc::new).into_iter().collect(),
            bucket: Some(Arc::new(Policy::of_bucket(&text, &bucket()).unwrap())),
            key: None,
        }
    }

    fn may(identity: &Identity, action: Action, say: &Say) -> bool {
        let resource = Resource::Bucket(bucket());
        authorize(identity, action, resource, say, &Context::default()).is_ok()
    }

    #[test]
    fn without_a_policy_nobody_but_root_may_do_anything() {
        for action in Action::ALL {
            for identity in [Identity::Anonymous, user()] {
                assert!(!may(&identity, *action, &Say::default()), "{action:?}");
            }
        }
    }

    #[test]
    fn a_policy_for_everybody_is_not_theirs_to_change() {
        let say = say("\"*\"", "Allow", None);
        for identity in [Identity::Anonymous, user()] {
            assert!(may(&identity, Action::ListBucket, &say));
            assert!(
                OWNERS
                    .into_iter()
                    .all(|action| !may(&identity, action, &say))
            );
        }
    }

    #[test]
    fn a_bucket_names_users_and_none_of_both_overrules_a_denial() {
        let eve = r#"{"AWS":"arn:aws:iam::1:user/eve"}"#;
        let adam = r#"{"AWS":"arn:aws:iam::1:user/adam"}"#;
        for (principal, effect, own, expected) in [
            (eve, "Allow", None, true),
            (adam, "Allow", None, false),
            (adam, "Allow", Some("readwrite"), true),
            (eve, "Deny", Some("readwrite"), false),
            (adam, "Deny", Some("readwrite"), true),
        ] {
            let say = say(principal, effect, own);
            let what = format!("{effect} {principal} {own:?}");
            assert_eq!(may(&user(), Action::ListBucket, &say), expected, "{what}");
            assert!(!may(
                &Identity::Anonymous,
                Action::ListBucket,
                &Say {
                    user: [].into(),
                    ..say
                }
            ));
        }
    }

    #[test]
    fn what_is_ones_own_is_open_until_it_is_denied() {
        let may = |identity: &Identity, say: &Say| {
            authorize_own(identity, Action::GetUser, say, &Context::default()).is_ok()
        };
        let deny = r#"{"Statement":{"Effect":"Deny","Action":"admin:*"}}"#;
        let denied = Say {
            user: [Arc::new(Policy::of_identity(deny).unwrap())].into(),
            ..Say::default()
        };
        assert!(may(&user(), &Say::default()) && !may(&user(), &denied));
        assert!(!may(&Identity::Anonymous, &Say::default()));
    }

    #[test]
    fn a_key_may_do_no_more_than_its_owner_and_no_more_than_it_says() {
        let policy = |name| Arc::new(Policy::of_identity(crate::built_in(name).unwrap()).unwrap());
        let key = |own, key| Say {
            user: [policy(own)].into(),
            key: Some(policy(key)),
            bucket: None,
        };
        let location = Action::GetBucketLocation;
        for (identity, say, lists, locates) in [
            (user(), key("readwrite", "readwrite"), true, true),
            (user(), key("readwrite", "readonly"), false, true),
            (user(), key("readonly", "readwrite"), false, true),
            (user(), key("writeonly", "consoleAdmin"), false, false),
            (root(), key("writeonly", "readonly"), false, true),
        ] {
            assert_eq!(may(&identity, Action::ListBucket, &say), lists, "{say:?}");
            assert_eq!(may(&identity, location, &say), locates, "{say:?}");
        }
    }

    #[test]
    fn root_may_do_everything_and_the_permit_says_what() {
        let bucket = Resource::Bucket(bucket());
        let say = say("\"*\"", "Deny", None);
        for action in Action::ALL {
            let context = Context::default();
            let permit = authorize(&root(), *action, bucket.clone(), &say, &context).unwrap();
            assert_eq!(permit.action(), *action);
            assert_eq!((permit.identity(), permit.resource()), (&root(), &bucket));
        }
    }
}
