//! IDs that tell apart the successive holders of a user name.

use types::Epoch;

use crate::identities::{Identities, IdentityChange, PolicyTarget, provider_of};
use crate::limits::{ANONYMOUS_PRINCIPAL, ROOT_PRINCIPAL};

impl Identities {
    /// Returns the ID of the principal that has this name now, or `None` if there is none. Only the
    /// name and the ID together are unique.
    pub fn user_id(&self, name: &str) -> Option<u64> {
        if let Some(user) = self.users.get(name) {
            return Some(user.created_epoch);
        }
        match provider_of(name) {
            Some(provider) => Some(self.issuer_epochs.get(provider).copied().unwrap_or(0)),
            None => matches!(name, ROOT_PRINCIPAL | ANONYMOUS_PRINCIPAL).then_some(0),
        }
    }

    /// Returns the user that `change` may create.
    pub(crate) fn new_user<'a>(&self, change: &'a IdentityChange) -> Option<&'a str> {
        let name = match change {
            IdentityChange::SetUser { credential, .. } => &credential.access_key,
            IdentityChange::SetLdapUser { name, .. }
            | IdentityChange::AssignPolicies {
                target: PolicyTarget::User(name),
                ..
            } => name,
            _ => return None,
        };
        (!self.users.contains_key(name)).then_some(name)
    }

    /// Gives a user who has just been created an ID.
    pub(crate) fn assign_user_id(&mut self, name: &str, epoch: Epoch) {
        if let Some(mut user) = self.users.get_mut(name) {
            user.created_epoch = epoch.as_u64();
        }
    }
}

/// Whether an ID is that of a user from before format level 10, which is not stored.
pub(crate) fn is_unassigned(id: &u64) -> bool {
    *id == 0
}

#[cfg(test)]
mod tests {
    use drive::FormatLevel;

    use super::*;
    use crate::{Command, Credential, Limits, Principal, State};

    fn change(state: &mut State, index: u64, change: IdentityChange) {
        let command = Command::Identity { change, now_ms: 1 };
        state.apply(index, &command).unwrap();
    }

    fn set_user(state: &mut State, index: u64) {
        let credential = Credential {
            access_key: "ann".into(),
            secret_key: format!("secret-{index}"),
        };
        let enabled = true;
        change(
            state,
            index,
            IdentityChange::SetUser {
                credential,
                enabled,
            },
        );
    }

    #[test]
    fn new_holder_of_a_name_has_another_id_and_owns_no_earlier_bucket() {
        let mut state = State::default();
        set_user(&mut state, 1);
        state.raise_level(FormatLevel::V10);
        set_user(&mut state, 2);
        assert_eq!(state.identities.user_id("ann"), Some(0));
        let create = Command::Limited {
            principal: Principal::Tenant("ann".into()),
            limits: Limits::default(),
            command: Box::new(Command::CreateBucket {
                name: "abc".into(),
                id: 1,
                created_ms: 1,
                object_lock: false,
            }),
        };
        let remove = || IdentityChange::RemoveUser { name: "ann".into() };
        change(&mut state, 3, remove());
        assert_eq!(state.identities.user_id("ann"), None);
        set_user(&mut state, 4);
        state.apply(5, &create).unwrap();
        change(&mut state, 6, remove());
        set_user(&mut state, 7);
        set_user(&mut state, 8);
        assert_eq!(state.identities.user_id("ann"), Some(7));
        assert_eq!(state.buckets["abc"].owner(), Some(("ann", 4)));
    }

    #[test]
    fn users_of_a_replaced_issuer_get_another_id() {
        let mut state = State::default();
        state.raise_level(FormatLevel::V10);
        for (index, issuer, expected) in [(1, "a", 0), (2, "a", 0), (3, "b", 3)] {
            let (provider, issuer) = ("openid".into(), issuer.into());
            change(
                &mut state,
                index,
                IdentityChange::BindIssuer { provider, issuer },
            );
            assert_eq!(state.identities.user_id("openid=ann"), Some(expected));
        }
    }
}
