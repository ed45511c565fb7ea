//! From a request's claim to an identity.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use auth::{
    AccessKey, Action, Claim, Context, Endpoint, FormClaim, Identity, Owner, RequestView, Resource,
    SecretKey, Session, SessionKey, Verified, verify_scraper,
};
use ledger::{Credential, Ledger, State};
use s3wire::{Domains, ErrorCode, S3Error};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use types::Timestamp;

use crate::asker::{Asker, set_name};
use crate::error::of_auth;
use crate::keys::SigningKeys;
use crate::pause::{PAUSE, Pauses};
use crate::policies::Policies;
use crate::roll::Roll;

/// So many requests at once may ask the ledger's leader for a key that nobody knows here. Whoever makes keys up must
/// not hold up others while the leader does not answer.
const UNKNOWN_MAX: usize = 32;
/// For so long after a pause requests wait for what was missed. Then this node counts as cut off.
const CATCH_UP: Duration = Duration::from_secs(3);

/// Tells who sends requests, and what they may do.
pub struct Access {
    ledger: Arc<Ledger>,
    keys: SigningKeys,
    policies: Arc<Policies>,
    roll: Roll,
    pauses: Pauses,
    unknown: Semaphore,
    staleness_max: Option<Duration>,
}

/// A request whose signature holds, or that has none.
pub struct Identified {
    /// Whose it is.
    pub identity: Identity,
    /// What was verified of it.
    pub verified: Option<Verified>,
    /// All intent, as of then.
    pub state: Arc<State>,
    secret: Option<SecretKey>,
}

impl Identified {
    /// Whether a user signed themselves, or root: no program, and no session.
    pub fn is_in_person(&self) -> bool {
        let key = self.identity.access_key().map(AccessKey::as_str);
        let root = self
            .state
            .root
            .as_ref()
            .map(|root| root.access_key.as_str());
        key.is_some() && key == self.identity.user().or(root)
    }
}

/// Whose secret a signature must be made with.
struct Holder {
    owner: Owner,
    secret: SecretKey,
    enabled: bool,
    session: Option<Session>,
}

impl Access {
    /// By what this ledger holds, whenever it is asked; on a node that is cut off, for no longer than `staleness_max`.
    pub fn new(ledger: Arc<Ledger>, staleness_max: Option<Duration>) -> Self {
        Self {
            ledger,
            keys: SigningKeys::default(),
            policies: Arc::default(),
            unknown: Semaphore::new(UNKNOWN_MAX),
            roll: Roll::default(),
            pauses: Pauses::default(),
            staleness_max,
        }
    }

    /// The sessions that this node knows of.
    pub fn roll(&self) -> &Roll {
        &self.roll
    }

    /// Notices when this process stands still, for as long as it is polled.
    pub async fn notice_pauses(&self) {
        self.pauses.pulse().await;
    }

    /// Applies first what this node missed while it stood still.
    async fn catch_up(&self) {
        if self.ledger.age() <= PAUSE {
            return;
        }
        let until = self.pauses.woke().map(|woke| woke + CATCH_UP);
        if let Some(until) = until.filter(|until| *until > Instant::now()) {
            let _ = timeout_at(until, self.ledger.barrier()).await;
        }
    }

    /// Refuses once this node is cut off for too long to know who may do what.
    pub fn check_age(&self) -> Result<(), S3Error> {
        match self.staleness_max {
            Some(max) if self.ledger.age() > max => {
                let why =
                    "This node is cut off from the others, and no longer knows who may do what.";
                Err(S3Error::new(ErrorCode::ServiceUnavailable, why))
            }
            _ => Ok(()),
        }
    }

    /// Who sent a request to this endpoint.
    pub async fn identify(
        &self,
        view: &RequestView<'_>,
        domains: &Domains,
        endpoint: Endpoint<'_>,
        now: Timestamp,
    ) -> Result<Identified, S3Error> {
        let claim = Claim::read(view).map_err(|error| of_auth(&error))?;
        let verify = |claimed: &AccessKey, secret: &SecretKey| match &claim {
            Claim::Anonymous => Err(auth::Error::SignatureMismatch),
            Claim::Signed(claim) => {
                let key = self.keys.key(claimed, secret, claim.scope());
                claim.verify(view, &key, endpoint, now)
            }
            Claim::Link(claim) => {
                let bucket = domains.bucket_in(view.headers);
                claim.verify(view, bucket.as_deref(), secret, now)
            }
        };
        self.believe(claim.credential(), verify, now).await
    }

    /// Who signed the policy of a form, by its fields.
    pub async fn identify_form(
        &self,
        fields: &BTreeMap<String, String>,
        endpoint: Endpoint<'_>,
        now: Timestamp,
    ) -> Result<Identified, S3Error> {
        let claim = FormClaim::read(fields).map_err(|error| of_auth(&error))?;
        let verify = |_: &AccessKey, secret: &SecretKey| {
            claim
                .as_ref()
                .ok_or(auth::Error::SignatureMismatch)?
                .verify(secret, endpoint)
        };
        self.believe(claim.as_ref().map(FormClaim::credential), verify, now)
            .await
    }

    /// The identity of an access key and its token, once a signature holds by their secret.
    async fn believe(
        &self,
        credential: Option<(&AccessKey, Option<&str>)>,
        verify: impl FnOnce(&AccessKey, &SecretKey) -> Result<Verified, auth::Error>,
        now: Timestamp,
    ) -> Result<Identified, S3Error> {
        self.catch_up().await;
        self.check_age()?;
        let Some((claimed, token)) = credential else {
            return Ok(Identified {
                identity: Identity::Anonymous,
                verified: None,
                state: self.ledger.view(),
                secret: None,
            });
        };
        let (state, holder) = match token {
            None => self.holder(claimed, now).await?,
            Some(token) => self.holder_of_session(claimed, token, now).await?,
        };
        let verified = verify(claimed, &holder.secret).map_err(|error| of_auth(&error))?;
        if !holder.enabled {
            let message = "Your account is disabled; please contact your administrator.";
            return Err(S3Error::new(ErrorCode::InvalidAccessKeyId, message));
        }
        if let Some(session) = &holder.session {
            self.roll.note(session, now);
        }
        Ok(Identified {
            identity: Identity::of(&verified, holder.owner, holder.session),
            verified: Some(verified),
            state,
            secret: Some(holder.secret),
        })
    }

    /// Whoever is behind an identity, to be asked about. Root is asked nothing.
    pub fn asker(&self, of: &Identified, context: impl FnOnce() -> Context) -> Asker {
        let policies = Arc::clone(&self.policies);
        Asker::new(of.identity.clone(), &of.state, policies, context)
    }

    /// Whether the token of a scraper is of somebody who may read metrics. The ledger is asked nothing: a node that is cut off
    /// says so there.
    pub fn may_scrape(&self, token: &str, context: Context, now: Timestamp) -> bool {
        let state = self.ledger.view();
        let holder = |key: &AccessKey| find(key, &state, now).ok()?.filter(|holder| holder.enabled);
        let verified = verify_scraper(token, now, |key| Some(holder(key)?.secret));
        let identity =
            verified.and_then(|it| Some(Identity::of(&it, holder(it.access_key())?.owner, None)));
        identity.is_some_and(|identity| {
            let asker = Asker::new(identity, &state, Arc::clone(&self.policies), || context);
            asker
                .may(&state, Action::Prometheus, Resource::Service)
                .is_ok()
        })
    }

    /// Whether the policies that a guest is to have deny them a session.
    pub fn denies_guest(&self, guest: &Owner, mut context: Context) -> bool {
        let (Owner::Guest(name, policies), state) = (guest, self.ledger.view()) else {
            return false;
        };
        set_name(&mut context, name);
        let mut policies = policies
            .iter()
            .filter_map(|policy| self.policies.named(&state, policy));
        let action = Action::AssumeRoleWithWebIdentity;
        policies.any(|policy| policy.denies(Some(name), action, &Resource::Service, &context))
    }

    /// The secret of whoever signed, for documents that nobody else may read.
    pub fn secret(&self, of: &Identified) -> Option<SecretKey> {
        of.secret.clone()
    }

    /// Who has an access key.
    async fn holder(
        &self,
        claimed: &AccessKey,
        now: Timestamp,
    ) -> Result<(Arc<State>, Holder), S3Error> {
        let found = self.known(|state| find(claimed, state, now)).await?;
        found.ok_or_else(|| ErrorCode::InvalidAccessKeyId.into())
    }

    /// Whose session a token is of. Only one that was signed here, or names a key that may be new, has the ledger asked.
    async fn holder_of_session(
        &self,
        claimed: &AccessKey,
        token: &str,
        now: Timestamp,
    ) -> Result<(Arc<State>, Holder), S3Error> {
        let invalid = || of_auth(&auth::Error::InvalidToken);
        let id = SessionKey::named_by(token).ok_or_else(invalid)?;
        let find = |state: &State| {
            if state.session_keys.may_lack(id) {
                return Ok(None);
            }
            let key = state.session_keys.get(id).ok_or_else(invalid)?;
            let (session, secret) = key.open(token, now).map_err(|error| of_auth(&error))?;
            match session.access_key == claimed.as_str() {
                true => Ok(find_session(&session, &secret, state)),
                false => Err(ErrorCode::InvalidTokenId.into()),
            }
        };
        let found = self.known(find).await?;
        found.ok_or_else(|| ErrorCode::InvalidTokenId.into())
    }

    /// Looks somebody up. If nobody is known here, another node may have made them a moment ago.
    async fn known(
        &self,
        find: impl Fn(&State) -> Result<Option<Holder>, S3Error>,
    ) -> Result<Option<(Arc<State>, Holder)>, S3Error> {
        let state = self.ledger.view();
        if let Some(holder) = find(&state)? {
            return Ok(Some((state, holder)));
        }
        let busy = |_| S3Error::from(ErrorCode::SlowDown);
        let _turn = self.unknown.try_acquire().map_err(busy)?;
        if let Err(error) = self.ledger.barrier().await {
            tracing::warn!(%error, "a key is not known here, and nobody says whether there is one");
            return Err(ErrorCode::ServiceUnavailable.into());
        }
        let state = self.ledger.view();
        let found = find(&state)?;
        Ok(found.map(|holder| (state, holder)))
    }
}

/// Whose a session is, if it still counts.
fn find_session(session: &Session, secret: &SecretKey, state: &State) -> Option<Holder> {
    let owner = &session.owner;
    let user = match owner {
        Owner::User(name) => Some(name.as_str()),
        Owner::Root | Owner::Guest(..) => None,
    };
    let holder = || Holder {
        owner: owner.clone(),
        enabled: owner_of(user, state).1,
        secret: secret.clone(),
        session: Some(session.clone()),
    };
    state.identities.counts(session).then(holder)
}

/// Whose a key is that this user made, or root if it is nobody's, and whether they may do anything.
fn owner_of(name: Option<&str>, state: &State) -> (Owner, bool) {
    let Some(name) = name else {
        return (Owner::Root, true);
    };
    let user = state.identities.users.get(name);
    let enabled = user.is_some_and(|user| user.enabled);
    (Owner::User(name.to_owned()), enabled)
}

fn find(claimed: &AccessKey, state: &State, now: Timestamp) -> Result<Option<Holder>, S3Error> {
    let root = state.root.as_ref().ok_or(ErrorCode::ServiceUnavailable)?;
    let identities = &state.identities;
    let holder = |credential: &Credential, owner, enabled| Holder {
        owner,
        secret: SecretKey::new(credential.secret_key.clone()),
        enabled,
        session: None,
    };
    let name = claimed.as_str();
    if name == root.access_key {
        return Ok(Some(holder(root, Owner::Root, true)));
    }
    // Whom a directory knows has no secret to sign with.
    let user = identities.users.get(name);
    if let Some(user) = user.filter(|user| user.login.is_none()) {
        let owner = Owner::User(name.to_owned());
        return Ok(Some(holder(&user.credential, owner, user.enabled)));
    }
    Ok(identities.keys.get(name).map(|key| {
        let ended = key.expires_ms.is_some_and(|end| end <= now.as_millis());
        let (owner, enabled) = owner_of(key.owner.as_deref(), state);
        holder(&key.credential, owner, enabled && key.enabled && !ended)
    }))
}

#[cfg(test)]
mod tests;
