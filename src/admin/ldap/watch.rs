//! Whoever had a session once is looked up again from time to time: they may have left the directory, or some of their groups.

use std::io;
use std::mem::replace;
use std::sync::Arc;
use std::time::Duration;

use ledger::{Command, Identities, IdentityChange, Ledger};
use tokio::time::{sleep, timeout};

use super::{DistinguishedName, Ldap, Member, WAIT};
use crate::door::now;

impl Ldap {
    /// Looks everybody up as often as operators want, on the node that leads the ledger. Never ends.
    pub async fn watch(self: Arc<Self>, ledger: Arc<Ledger>) {
        // It may have been switched off for long.
        let mut wait = Duration::ZERO;
        loop {
            let due = tokio::select! {
                () = sleep(replace(&mut wait, self.directory.check_every)) => ledger.leads(),
                () = self.hurry.notified() => true,
            };
            if !due {
                continue;
            }
            // Apart, since the next look must come whatever becomes of this one.
            let (this, known) = (Arc::clone(&self), Arc::clone(&ledger));
            let looked = tokio::spawn(async move { this.look(&known).await });
            if let Err(error) = looked.await.map_err(io::Error::other).flatten() {
                let directory = &self.directory.host;
                tracing::warn!(directory, %error, "users of a directory stay as they are: it does not say who is gone");
            }
        }
    }

    async fn look(&self, ledger: &Ledger) -> io::Result<()> {
        let state = ledger.view();
        let identities = &state.identities;
        let users = identities.users.iter();
        let users = users.filter_map(|(name, user)| Some((name, user.login.as_ref()?)));
        let users: Vec<(&String, &String)> = users.collect();
        if users.is_empty() {
            return Ok(());
        }
        let mut line = timeout(WAIT, self.line()).await??;
        let mut looked = Ok(());
        for (name, login) in users {
            let found = async {
                match DistinguishedName::parse(name) {
                    Some(name) => self.again(&mut line, &name, login).await,
                    None => Ok(None),
                }
            };
            let found = match timeout(WAIT, found).await? {
                Ok(found) => found,
                Err(error) => {
                    looked = Err(error);
                    continue;
                }
            };
            if let Some(change) = due(identities, name, found) {
                tracing::info!(user = name, "a directory says something else of a user");
                let now_ms = now().as_millis();
                let made = ledger.propose(Command::Identity { change, now_ms }).await;
                made.map_err(io::Error::other)?;
            }
        }
        looked
    }
}

/// What changes for a user, by what a directory says now.
fn due(identities: &Identities, name: &str, found: Option<Member>) -> Option<IdentityChange> {
    let Some(member) = found else {
        let user = identities.users.get(name).filter(|user| user.enabled);
        // What is theirs stays, for the case that they come back.
        return user.map(|_| IdentityChange::EnableUser {
            name: name.to_owned(),
            enabled: false,
        });
    };
    member.news(identities)
}
