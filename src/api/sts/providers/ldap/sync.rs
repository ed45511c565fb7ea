//! Periodically checks known LDAP users, to detect removed users and changed group memberships.
//!
//! Failures are recorded in the cluster state, so that neither a restart nor a new leader postpones
//! a suspension.

use std::collections::BTreeMap;
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use auth::DistinguishedName;
use cluster_state::{ClusterState, Command, IdentityChange, LookupOutcome, Principal, State, User};
use futures_util::FutureExt;
use tokio::time::{sleep, timeout};

use super::{LdapProvider, LdapUser, NO_ATTRIBUTES, REQUEST_TIMEOUT, search_bases};

/// The number of failed lookups after which a user is suspended.
const FAILURES_MAX: u8 = 3;
/// The longest wait for a sync during an outage, and after this node becomes the Raft leader.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of users whose outcome one Raft entry records.
const BATCH_USERS_MAX: usize = 128;
/// The login name and DN of a nonexistent user, whose lookup tests the server.
const PROBE_LOGIN: &str = "sarsen-probe";
const PROBE_DN: &str = "cn=sarsen-probe";

impl LdapProvider {
    /// Syncs all known users at the configured interval while this node is the Raft leader, and on
    /// request. Never returns.
    pub async fn run_sync(self: Arc<Self>, cluster_state: Arc<ClusterState>) {
        // The first sync runs immediately, because LDAP may have been disabled for a long time.
        let mut wait = Duration::ZERO;
        loop {
            let due = tokio::select! {
                () = sleep(wait) => cluster_state.is_leader(),
                () = self.sync_requested.notified() => true,
            };
            wait = self.config.sync_interval.min(RETRY_INTERVAL);
            if !due {
                continue;
            }
            match self.sync_users(&cluster_state).await {
                Ok(()) => wait = self.config.sync_interval,
                Err(error) => {
                    let server = &self.config.host;
                    let grace = self.config.outage_grace;
                    tracing::warn!(server, %error, ?grace, "failed to sync LDAP users");
                }
            }
        }
    }

    /// Syncs every user. Fails during an outage of the server, or without a Raft quorum.
    async fn sync_users(&self, cluster_state: &ClusterState) -> io::Result<()> {
        let users = list_users(&cluster_state.view());
        if users.is_empty() {
            return Ok(());
        }
        let mut pass = SyncPass {
            provider: self,
            cluster_state,
            connection: self.connect().await,
        };
        for batch in users.chunks(BATCH_USERS_MAX) {
            let mut outcomes: BTreeMap<LookupOutcome, Vec<String>> = BTreeMap::new();
            for name in batch {
                let outcome = pass.sync_user(name).await;
                outcomes.entry(outcome).or_default().push(name.clone());
            }
            for (outcome, users) in outcomes {
                pass.record(users, outcome).await?;
            }
        }
        pass.connection?.probe_result
    }

    /// Opens a connection, and tests whether the configured searches work at all.
    async fn connect(&self) -> io::Result<Connection> {
        let mut ldap = run_guarded(self.open_connection()).await?;
        let probe = async {
            let searches = [Some(&self.config.users), self.config.groups.as_ref()];
            for search in searches.into_iter().flatten() {
                let filter = search.filter_for(PROBE_LOGIN, PROBE_DN);
                search_bases(&mut ldap, search, &filter, NO_ATTRIBUTES, 1).await?;
            }
            Ok(())
        };
        match run_guarded(probe).await {
            // Every lookup would wait as long.
            Err(error) if error.kind() == io::ErrorKind::TimedOut => Err(error),
            probe_result => Ok(Connection { ldap, probe_result }),
        }
    }
}

/// A connection, and whether searches worked when it was opened.
struct Connection {
    ldap: ldap3::Ldap,
    /// Lookups continue after an error: a broken group search must not hide a user's removal.
    probe_result: io::Result<()>,
}

/// One sync of all users.
struct SyncPass<'a> {
    provider: &'a LdapProvider,
    cluster_state: &'a ClusterState,
    connection: io::Result<Connection>,
}

impl SyncPass<'_> {
    /// Looks up one user, and stores any change.
    async fn sync_user(&mut self, name: &str) -> LookupOutcome {
        let grace_ms = self.provider.config.outage_grace.as_secs() * 1000;
        let Ok(connection) = &mut self.connection else {
            return LookupOutcome::Unavailable { grace_ms };
        };
        let state = self.cluster_state.view();
        let stored = state.identities.users.get(name);
        let lookup = async {
            match DistinguishedName::parse(name) {
                Some(dn) => {
                    self.provider
                        .find_by_dn(&mut connection.ldap, &dn, stored)
                        .await
                }
                None => Ok(None),
            }
        };
        let result = match run_guarded(lookup).await {
            Ok(found) => self.store(name, found).await,
            Err(error) => Err(error),
        };
        let Err(error) = result else {
            return LookupOutcome::Succeeded;
        };
        // The failure may have broken the connection, or be the start of an outage.
        self.connection = self.provider.connect().await;
        if !self
            .connection
            .as_ref()
            .is_ok_and(|new| new.probe_result.is_ok())
        {
            return LookupOutcome::Unavailable { grace_ms };
        }
        tracing::warn!(user = name, %error, "failed to sync an LDAP user");
        LookupOutcome::Failed {
            failures_max: FAILURES_MAX,
        }
    }

    /// Makes a stored user match the result of a lookup.
    async fn store(&self, name: &str, found: Option<LdapUser>) -> io::Result<()> {
        if let Some(user) = &found {
            let is_replaced = user.suspend_predecessors(self.cluster_state).await;
            if is_replaced.map_err(io::Error::other)? {
                return Ok(());
            }
        }
        let state = self.cluster_state.view();
        let is_current = |stored: &User| match &found {
            Some(user) => user.is_stored(&state),
            None => !stored.enabled,
        };
        if state.identities.users.get(name).is_none_or(is_current) {
            return Ok(());
        }
        tracing::info!(user = name, "LDAP user changed; updating the cluster state");
        let Some(user) = found else {
            // The user is only disabled, so that policies and service accounts survive if the same
            // entry returns.
            let (name, enabled) = (name.to_owned(), false);
            return self
                .propose(IdentityChange::EnableUser { name, enabled })
                .await;
        };
        let stored = user.store(self.cluster_state, Principal::Administrator);
        stored.await.map_err(io::Error::other)
    }

    /// Records an outcome for those of `users` whose record it changes.
    async fn record(&self, mut users: Vec<String>, outcome: LookupOutcome) -> io::Result<()> {
        let before = self.cluster_state.view();
        let now_ms = self.cluster_state.now().as_millis();
        let is_affected = |user: &User| {
            // A user who was removed from the directory has no access to suspend.
            (user.enabled || outcome == LookupOutcome::Succeeded)
                && !user.is_replaced()
                && outcome.apply_to(user.lookup_failure, now_ms) != user.lookup_failure
        };
        users.retain(|name| before.identities.users.get(name).is_some_and(is_affected));
        if users.is_empty() {
            return Ok(());
        }
        let change = IdentityChange::RecordLdapLookups {
            users: users.clone(),
            outcome,
        };
        self.propose(change).await?;
        let after = self.cluster_state.view();
        for user in &users {
            let suspension = |state: &State| state.identities.users.get(user)?.suspension();
            match (suspension(&before), suspension(&after)) {
                (None, Some(cause)) => tracing::warn!(user, ?cause, "suspended an LDAP user"),
                (Some(_), None) => tracing::info!(user, "ended the suspension of an LDAP user"),
                _ => {}
            }
        }
        Ok(())
    }

    async fn propose(&self, change: IdentityChange) -> io::Result<()> {
        let now_ms = self.cluster_state.now().as_millis();
        let proposed = self
            .cluster_state
            .propose(Command::Identity { change, now_ms });
        proposed.await.map(drop).map_err(io::Error::other)
    }
}

/// Runs an operation with a timeout. Catches panics, which `ldap3` raises on malformed responses.
async fn run_guarded<T>(operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let result = timeout(REQUEST_TIMEOUT, AssertUnwindSafe(operation).catch_unwind()).await?;
    result.map_err(|_| io::Error::other("the server sent a malformed response"))?
}

/// Returns the DN of each LDAP user. Those with failing lookups come last, so that their timeouts do
/// not delay the others.
fn list_users(state: &State) -> Vec<String> {
    let mut users: Vec<(&String, &User)> = state.identities.users.iter().collect();
    users.retain(|(_, user)| user.login.is_some());
    users.sort_by_key(|(_, user)| user.lookup_failure.is_some());
    users.into_iter().map(|(name, _)| name.clone()).collect()
}
