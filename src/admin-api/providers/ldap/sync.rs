//! Periodically checks known LDAP users, to detect removed users and changed group memberships.

use std::io;
use std::mem::replace;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, Command, Identities, IdentityChange};
use tokio::time::{sleep, timeout};

use super::{DistinguishedName, LdapProvider, LdapUser, REQUEST_TIMEOUT};

impl LdapProvider {
    /// Syncs all known users at the configured interval while this node is the Raft leader, and on
    /// request. Never returns.
    pub async fn run_sync(self: Arc<Self>, cluster_state: Arc<ClusterState>) {
        // The first sync runs immediately, because LDAP may have been disabled for a long time.
        let mut wait = Duration::ZERO;
        loop {
            let due = tokio::select! {
                () = sleep(replace(&mut wait, self.config.sync_interval)) => cluster_state.is_leader(),
                () = self.sync_requested.notified() => true,
            };
            if !due {
                continue;
            }
            // A separate task, so that a panic does not end the loop.
            let (this, handle) = (Arc::clone(&self), Arc::clone(&cluster_state));
            let task = tokio::spawn(async move { this.sync_users(&handle).await });
            if let Err(error) = task.await.map_err(io::Error::other).flatten() {
                let server = &self.config.host;
                tracing::warn!(server, %error, "failed to sync LDAP users; their status and groups are unchanged");
            }
        }
    }

    async fn sync_users(&self, cluster_state: &ClusterState) -> io::Result<()> {
        let state = cluster_state.view();
        let identities = &state.identities;
        let users = identities.users.iter();
        let users = users.filter_map(|(name, user)| Some((name, user.login.as_ref()?)));
        let users: Vec<(&String, &String)> = users.collect();
        if users.is_empty() {
            return Ok(());
        }
        let mut conn = timeout(REQUEST_TIMEOUT, self.open_connection()).await??;
        let mut result = Ok(());
        for (name, login) in users {
            let found = async {
                match DistinguishedName::parse(name) {
                    Some(name) => self.find_by_dn(&mut conn, &name, login).await,
                    None => Ok(None),
                }
            };
            let found = match timeout(REQUEST_TIMEOUT, found).await? {
                Ok(found) => found,
                Err(error) => {
                    result = Err(error);
                    continue;
                }
            };
            if let Some(change) = required_change(identities, name, found) {
                tracing::info!(user = name, "LDAP user changed; updating the cluster state");
                let now_ms = cluster_state.now().as_millis();
                let proposed = cluster_state
                    .propose(Command::Identity { change, now_ms })
                    .await;
                proposed.map_err(io::Error::other)?;
            }
        }
        result
    }
}

/// Returns the change that makes a stored user match the result of an LDAP lookup.
fn required_change(
    identities: &Identities,
    name: &str,
    found: Option<LdapUser>,
) -> Option<IdentityChange> {
    let Some(ldap_user) = found else {
        let user = identities.users.get(name).filter(|user| user.enabled);
        // The user is only disabled, so that policies and service accounts survive if the entry
        // returns.
        return user.map(|_| IdentityChange::EnableUser {
            name: name.to_owned(),
            enabled: false,
        });
    };
    ldap_user.into_change(identities)
}
