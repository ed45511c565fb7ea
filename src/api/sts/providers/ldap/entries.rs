//! Records LDAP users and groups in the cluster state.
//!
//! Records are keyed by DN, which a directory reuses. What was granted to an entry therefore stops
//! working when another entry appears under its DN. Nothing is deleted, because a reload of the
//! directory looks the same: an administrator decides whether the new entry inherits the record.

use std::collections::BTreeMap;

use cluster_state::{
    ClusterState, Command, CommandError, FormatLevel, IdentityChange, LookupOutcome, Principal,
    ProposeError, State, User,
};
use ldap3::SearchEntry;
use types::Timestamp;

/// The attributes that identify an entry: those of Active Directory, of 389 Directory Server and of
/// RFC 4530, and then its creation time (RFC 4512, and Active Directory's global catalog).
pub(super) const IDENTITY_ATTRIBUTES: [&str; 5] = [
    "objectGUID",
    "nsUniqueId",
    "entryUUID",
    "createTimestamp",
    "whenCreated",
];
/// Maximum length of an ID, in bytes.
const ID_LEN_MAX: usize = 64;

/// What distinguishes an entry from earlier ones with its DN.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntryIdentity {
    /// The permanent ID, if the server reports one.
    pub id: Option<String>,
    /// In Unix milliseconds, rounded down to seconds.
    created_ms: Option<u64>,
}

impl EntryIdentity {
    pub(super) fn of(entry: &SearchEntry) -> Self {
        // `ldap3` counts a binary value as text if it happens to be UTF-8.
        let value = |attribute: &str| {
            let texts = entry.attrs.iter();
            let texts = texts.map(|(name, values)| (name, values.first().map(String::as_bytes)));
            let binary = entry.bin_attrs.iter();
            let binary = binary.map(|(name, values)| (name, values.first().map(Vec::as_slice)));
            let mut all = texts.chain(binary);
            let (_, value) = all.find(|(name, _)| name.eq_ignore_ascii_case(attribute))?;
            value.filter(|value| (1..=ID_LEN_MAX).contains(&value.len()))
        };
        let text = |attribute| str::from_utf8(value(attribute)?).ok();
        let [guid, unique_id, uuid, created, when_created] = IDENTITY_ATTRIBUTES;
        let guid = value(guid).map(hex::encode);
        Self {
            id: guid.or_else(|| text(unique_id).or(text(uuid)).map(str::to_ascii_lowercase)),
            created_ms: text(created).or(text(when_created)).and_then(parse_time),
        }
    }

    /// Returns whether this is not the entry of a record, or `None` if there is no evidence.
    ///
    /// Format level 9 stores no ID. Its record is of another entry if it was last changed before
    /// this one was created.
    fn differs_from(&self, stored_id: Option<&String>, changed_ms: u64) -> Option<bool> {
        match (stored_id, &self.id) {
            (Some(stored), Some(id)) => Some(stored != id),
            _ => Some(self.created_ms? > changed_ms),
        }
    }
}

/// Parses a generalized time in UTC, such as `20270102030405.0Z`, without its fraction.
fn parse_time(text: &str) -> Option<u64> {
    let seconds = text.strip_suffix('Z')?.get(..14)?;
    Timestamp::parse_utc("%Y%m%d%H%M%S", seconds).map(Timestamp::as_millis)
}

/// A user as the LDAP server reports it.
#[derive(Debug, PartialEq, Eq)]
pub struct LdapUser {
    /// The normalized DN.
    pub dn: String,
    /// The server's spelling of a DN that is not ASCII.
    pub(super) spelling: Option<String>,
    /// What distinguishes the entry from earlier ones with its DN.
    pub identity: EntryIdentity,
    /// The login name, in lower case.
    pub(crate) login: String,
    /// The user's groups, by normalized DN.
    pub(crate) groups: BTreeMap<String, EntryIdentity>,
}

impl LdapUser {
    /// Returns whether `stored`, the record of this DN, is that of another person.
    fn has_replaced(&self, stored: &User) -> bool {
        if let (Some(stored), Some(id)) = (&stored.ldap_id, &self.identity.id) {
            return stored != id;
        } else if stored.is_replaced() {
            // Later changes of the record have erased the evidence of the times.
            return true;
        } else if stored.enabled {
            return self.identity.differs_from(None, stored.changed_ms) == Some(true);
        }
        // The entry was missing, so it takes evidence that the same one has returned.
        let missing_since_ms = stored.changed_ms.saturating_sub(1000);
        self.identity.differs_from(None, missing_since_ms) != Some(false)
            || stored
                .login
                .iter()
                .any(|login| !login.is_empty() && *login != self.login)
    }

    /// Suspends what was granted to earlier entries with the DN of this user or of one of the groups.
    ///
    /// Returns whether the record of this user's DN is that of an earlier entry.
    pub async fn suspend_predecessors(
        &self,
        cluster_state: &ClusterState,
    ) -> Result<bool, ProposeError> {
        let state = cluster_state.view();
        for (dn, identity) in &self.groups {
            if state.identities.groups.contains_key(dn) {
                let (dn, identity) = (dn.clone(), identity.clone());
                let group = LdapGroup { dn, identity };
                group.disable_predecessor(cluster_state).await?;
            }
        }
        let state = cluster_state.view();
        let stored = state.identities.users.get(&self.dn);
        let Some(stored) = stored.filter(|stored| self.has_replaced(stored)) else {
            return Ok(false);
        };
        if !stored.is_replaced() {
            tracing::warn!(
                user = self.dn,
                "suspended an LDAP user because another entry has its DN; run `sarsen admin user \
                 enable` if that is the same person, and otherwise `sarsen admin user rm`"
            );
            let change = IdentityChange::RecordLdapLookups {
                users: vec![self.dn.clone()],
                outcome: LookupOutcome::REPLACED,
            };
            propose(cluster_state, change).await?;
        }
        Ok(true)
    }

    /// Returns whether the cluster state has everything that the LDAP server reports.
    pub(super) fn is_stored(&self, state: &State) -> bool {
        let groups = self.groups.keys().cloned().collect();
        let identities = &state.identities;
        let is_bound = |user: &User| {
            (self.identity.id.is_none() || user.ldap_id == self.identity.id)
                && user.ldap_spelling == self.spelling
        };
        identities.is_ldap_user_current(&self.dn, &self.login, &groups)
            && identities.users.get(&self.dn).is_some_and(|user| {
                !user.is_replaced() && (state.format_level < FormatLevel::V10 || is_bound(user))
            })
    }

    /// Records the user and ends a suspension. Call [`Self::suspend_predecessors`] first.
    pub async fn store(
        &self,
        cluster_state: &ClusterState,
        principal: Principal,
    ) -> Result<(), ProposeError> {
        let state = cluster_state.view();
        let stored = state.identities.users.get(&self.dn);
        if self.is_stored(&state) && stored.is_some_and(|user| user.lookup_failure.is_none()) {
            return Ok(());
        }
        let (change, now_ms) = (self.to_change(&state), cluster_state.now().as_millis());
        let command = Command::Identity { change, now_ms };
        cluster_state.propose_as(principal, command).await.map(drop)
    }

    fn to_change(&self, state: &State) -> IdentityChange {
        let can_bind = state.format_level >= FormatLevel::V10;
        IdentityChange::SetLdapUser {
            name: self.dn.clone(),
            login: self.login.clone(),
            groups: self.groups.keys().cloned().collect(),
            id: self.identity.id.clone().filter(|_| can_bind),
            spelling: self.spelling.clone().filter(|_| can_bind),
        }
    }
}

/// A group as the LDAP server reports it.
pub struct LdapGroup {
    /// The normalized DN.
    pub dn: String,
    /// What distinguishes the entry from earlier ones with its DN.
    pub identity: EntryIdentity,
}

impl LdapGroup {
    /// Disables the record of an earlier entry with this DN, and binds the record to this entry.
    ///
    /// Only the Deny statements of a disabled group stay in force.
    pub async fn disable_predecessor(
        &self,
        cluster_state: &ClusterState,
    ) -> Result<(), ProposeError> {
        let state = cluster_state.view();
        let Some(stored) = state.identities.groups.get(&self.dn) else {
            return Ok(());
        };
        let stored_id = stored.ldap_id.as_ref();
        if self.identity.differs_from(stored_id, stored.changed_ms) == Some(true) {
            let (name, enabled) = (self.dn.clone(), false);
            tracing::warn!(
                group = name,
                policies = ?stored.policies,
                "disabled an LDAP group because another entry has its DN; review its policies, and \
                 run `sarsen admin group enable`"
            );
            propose(cluster_state, IdentityChange::EnableGroup { name, enabled }).await?;
        }
        self.bind(cluster_state).await
    }

    /// Stores the ID of this entry in the group's record, if it has one.
    pub async fn bind(&self, cluster_state: &ClusterState) -> Result<(), ProposeError> {
        let state = cluster_state.view();
        let stored = state.identities.groups.get(&self.dn);
        let is_due = state.format_level >= FormatLevel::V10
            && stored.is_some_and(|group| group.ldap_id != self.identity.id);
        match self.identity.id.clone().filter(|_| is_due) {
            Some(id) => {
                let name = self.dn.clone();
                propose(cluster_state, IdentityChange::BindLdapGroup { name, id }).await
            }
            None => Ok(()),
        }
    }
}

/// Commits a change, unless its group has been removed meanwhile.
async fn propose(cluster_state: &ClusterState, change: IdentityChange) -> Result<(), ProposeError> {
    let now_ms = cluster_state.now().as_millis();
    match cluster_state
        .propose(Command::Identity { change, now_ms })
        .await
    {
        Err(ProposeError::Rejected(CommandError::NoSuchGroup)) => Ok(()),
        result => result.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guid_of_active_directory_is_read_whether_or_not_it_is_utf8() {
        let created = (
            "whenCreated".to_owned(),
            vec!["19700101000102.0Z".to_owned()],
        );
        let mut entry = SearchEntry {
            dn: "cn=a,dc=b".to_owned(),
            attrs: [created].into(),
            bin_attrs: [("objectGUID".to_owned(), vec![vec![0xff, 0x41]])].into(),
        };
        let identity = |id: &str| EntryIdentity {
            id: Some(id.to_owned()),
            created_ms: Some(62_000),
        };
        assert_eq!(EntryIdentity::of(&entry), identity("ff41"));
        entry.bin_attrs.clear();
        let text = vec!["Aa".to_owned()];
        entry.attrs.insert("objectguid".to_owned(), text);
        assert_eq!(EntryIdentity::of(&entry), identity("4161"));
    }
}
