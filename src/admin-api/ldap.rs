//! Users of a directory that speaks LDAP (RFC 4511): it says who they are, and in which groups. What they may do is in the
//! ledger, by their distinguished names and those of their groups.

mod dn;
mod sync;
mod throttle;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use auth::SecretKey;
use cluster_state::{Identities, IdentityChange};
use ldap3::{
    LdapConnAsync, LdapConnSettings, Scope, SearchEntry, SearchOptions, SearchResult, StdStream,
};
use rustls::ClientConfig;
use s3_types::{ErrorCode, S3Error};
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};

use crate::http_client::connect;
pub use dn::DistinguishedName;
use throttle::LoginThrottle;

/// How long a directory may take to say who somebody is.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// So many sign in at once: more of them wait, and not the directory.
const CONNECTIONS_MAX: usize = 16;
/// How long a refusal takes at least, so that its time does not tell whether there is such a user.
const FAILED_LOGIN_DELAY: Duration = Duration::from_millis(250);
/// Somebody who is in more groups is not let in: one that is left out may be the one that denies.
const GROUPS_MAX: u16 = 1000;
/// What directories answer (RFC 4511, section 4.1.9).
const SUCCESS: u32 = 0;
const SIZE_LIMIT_EXCEEDED: u32 = 4;
const NO_SUCH_OBJECT: u32 = 32;
/// No attributes but the name, which is none (RFC 4511, section 4.5.1.8).
const NO_ATTRIBUTES: &str = "1.1";

/// A directory that an operator trusts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LdapConfig {
    /// Its name or address.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// How it is spoken to.
    pub transport: LdapTransport,
    /// In whose name it is asked.
    pub bind_dn: String,
    /// Their password.
    pub bind_password: SecretKey,
    /// Where its users are.
    pub users: LdapSearch,
    /// Where their groups are, if those count.
    pub groups: Option<LdapSearch>,
    /// How often it is asked whether it still knows those who had a session.
    pub sync_interval: Duration,
}

/// How a directory is spoken to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LdapTransport {
    /// Over TLS.
    Tls,
    /// Over TLS, for which it is asked first.
    StartTls,
    /// In the clear.
    Plain,
}

/// Where something is in a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LdapSearch {
    bases: Vec<DistinguishedName>,
    filter: String,
}

impl LdapSearch {
    /// Below these names, with `;` in between, by a filter (RFC 4515) that has `%s` for what somebody calls themselves,
    /// and perhaps `%d` for their distinguished name. `None` if one of both cannot be.
    pub fn parse(bases: &str, filter: &str) -> Option<Self> {
        let bases = bases.split(';').map(DistinguishedName::parse);
        let search = Self {
            bases: bases.collect::<Option<_>>()?,
            filter: filter.to_owned(),
        };
        let example = search.filter_for("a", "b=c");
        ldap3::parse_filter(example).ok().map(|_| search)
    }

    /// Whatever is in these texts stands for itself.
    fn filter_for(&self, login: &str, name: &str) -> String {
        let name = ldap3::ldap_escape(name);
        let parts = self
            .filter
            .split("%s")
            .map(|part| part.replace("%d", &name));
        let parts: Vec<String> = parts.collect();
        parts.join(&ldap3::ldap_escape(login))
    }

    fn wildcard_filter(&self) -> String {
        self.filter.replace("%s", "*")
    }

    fn covers(&self, name: &DistinguishedName) -> bool {
        self.bases.iter().any(|base| name.is_below(base))
    }

    /// The attribute that says what somebody calls themselves: the first that the filter compares with that.
    fn login_attribute(&self) -> &str {
        let before = self.filter.split_once("=%s)").map(|(before, _)| before);
        let name = before.and_then(|before| before.rsplit_once('('));
        let name = name.map(|(_, name)| name).filter(|name| is_attribute(name));
        name.unwrap_or(NO_ATTRIBUTES)
    }

    /// What somebody calls themselves, who is called so here, unless their entry says otherwise: one who signs in by another
    /// name of theirs must not become somebody else to policies.
    fn canonical_login(&self, entry: &SearchEntry, entered: &str) -> String {
        // Directories take both cases for the same, and policies would not.
        let entered = entered.to_lowercase();
        let attribute = self.login_attribute();
        let logins = entry.attrs.iter();
        let logins = logins.filter(|(name, _)| name.eq_ignore_ascii_case(attribute));
        let logins = logins.flat_map(|(_, values)| values);
        let logins: BTreeSet<String> = logins.map(|value| value.to_lowercase()).collect();
        match logins.first() {
            Some(first) if !logins.contains(&entered) => first.clone(),
            _ => entered,
        }
    }
}

/// Somebody whom a directory knows.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LdapUser {
    /// Their distinguished name.
    pub(crate) dn: String,
    /// What they call themselves.
    pub(crate) login: String,
    /// The distinguished names of their groups.
    pub(crate) groups: BTreeSet<String>,
}

impl LdapUser {
    /// What the ledger does not know of them yet.
    pub(crate) fn into_change(self, identities: &Identities) -> Option<IdentityChange> {
        let Self { dn, login, groups } = self;
        let is_known = identities.is_ldap_user_current(&dn, &login, &groups);
        (!is_known).then_some(IdentityChange::SyncLdapUser {
            name: dn,
            login,
            groups,
        })
    }
}

/// Asks a directory.
pub struct LdapProvider {
    config: LdapConfig,
    tls: Arc<ClientConfig>,
    connections: Semaphore,
    throttle: LoginThrottle,
    /// That it is to be asked about all at once.
    sync_requested: Notify,
}

impl LdapProvider {
    /// It is asked when the first user comes.
    pub fn new(config: LdapConfig, tls: ClientConfig) -> Self {
        Self {
            config,
            tls: Arc::new(tls),
            connections: Semaphore::new(CONNECTIONS_MAX),
            throttle: LoginThrottle::new(),
            sync_requested: Notify::new(),
        }
    }

    /// Fails unless the directory lets its reader in now.
    pub async fn probe(&self) -> io::Result<()> {
        timeout(REQUEST_TIMEOUT, self.open_connection())
            .await?
            .map(drop)
    }

    /// Who signs in with this password. Whether there is somebody of that name is not told.
    pub(crate) async fn authenticate(
        &self,
        login: &str,
        password: &SecretKey,
        client_ip: IpAddr,
    ) -> Result<LdapUser, S3Error> {
        // Without a password a directory takes whoever comes for nobody, and says yes (RFC 4513, section 5.1.2).
        if login.is_empty() || password.reveal().is_empty() {
            return Err(ErrorCode::AccessDenied.into());
        }
        let operation = async {
            let mut conn = self.open_connection().await?;
            let Some(entry) = self.find_by_login(&mut conn, login).await? else {
                return Ok(None);
            };
            let bound = conn.simple_bind(&entry.dn, password.reveal()).await?;
            if bound.rc != SUCCESS {
                let (user, result) = (&entry.dn, bound.rc);
                tracing::info!(user, result, "a directory does not let a user in");
                return Ok(None);
            }
            // Groups are read by whoever may: users often may not.
            self.bind_lookup_user(&mut conn).await?;
            self.load_user(&mut conn, &entry, login).await.map(Some)
        };
        let attempt = self.throttle.admit(client_ip, login).await?;
        let started = Instant::now();
        let outcome = self.run_limited(operation).await;
        match &outcome {
            Ok(Some(_)) => attempt.succeed(),
            Ok(None) => sleep_until(started + FAILED_LOGIN_DELAY).await,
            // An unavailable directory reveals nothing about the password.
            Err(_) => attempt.refund(),
        }
        outcome?.ok_or_else(|| ErrorCode::AccessDenied.into())
    }

    /// Who is meant by what they call themselves, or by their distinguished name. Then `login` is what they called themselves
    /// before, if they did.
    pub(crate) async fn find_user(
        &self,
        name: &str,
        login: &str,
    ) -> Result<Option<LdapUser>, S3Error> {
        self.run_limited(async {
            let mut conn = self.open_connection().await?;
            if let Some(name) = DistinguishedName::parse(name) {
                return self.find_by_dn(&mut conn, &name, login).await;
            }
            match self.find_by_login(&mut conn, name).await? {
                Some(entry) => self.load_user(&mut conn, &entry, name).await.map(Some),
                None => Ok(None),
            }
        })
        .await
    }

    /// The group of this distinguished name.
    pub(crate) async fn find_group(&self, name: &str) -> Result<Option<String>, S3Error> {
        let (Some(groups), Some(name)) = (&self.config.groups, DistinguishedName::parse(name))
        else {
            return Ok(None);
        };
        let name = Some(name).filter(|name| groups.covers(name));
        let Some(name) = name.map(|name| name.to_string()) else {
            return Ok(None);
        };
        self.run_limited(async {
            let mut conn = self.open_connection().await?;
            let any = "(objectClass=*)";
            let found = search(&mut conn, &name, Scope::Base, any, NO_ATTRIBUTES, 1).await?;
            Ok(Some(name).filter(|_| !found.is_empty()))
        })
        .await
    }

    /// Has all who had a session looked up now: a group has other policies.
    pub(crate) fn request_sync(&self) {
        self.sync_requested.notify_one();
    }

    /// Why a directory does not answer is for operators.
    async fn run_limited<T>(
        &self,
        operation: impl Future<Output = io::Result<T>>,
    ) -> Result<T, S3Error> {
        let operation = async {
            let permit = self.connections.acquire().await;
            let _permit = permit.map_err(io::Error::other)?;
            operation.await
        };
        let result = timeout(REQUEST_TIMEOUT, operation).await;
        result
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .map_err(|error| {
                let server = &self.config.host;
                tracing::warn!(server, %error, "a directory does not say who somebody is");
                ErrorCode::ServiceUnavailable.into()
            })
    }

    /// A connection, on which users and groups may be looked up.
    async fn open_connection(&self) -> io::Result<ldap3::Ldap> {
        let LdapConfig {
            host,
            port,
            transport: link,
            ..
        } = &self.config;
        let stream = connect(host, *port).await?;
        let settings = LdapConnSettings::new()
            .set_std_stream(StdStream::Tcp(stream.into_std()?))
            .set_config(Arc::clone(&self.tls))
            .set_starttls(*link == LdapTransport::StartTls);
        let scheme = if *link == LdapTransport::Tls {
            "ldaps"
        } else {
            "ldap"
        };
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host.clone()
        };
        let url = format!("{scheme}://{host}:{port}");
        let (connection, mut link) = LdapConnAsync::with_settings(settings, &url).await?;
        // It ends with its last user.
        tokio::spawn(connection.drive());
        self.bind_lookup_user(&mut link).await?;
        Ok(link)
    }

    async fn bind_lookup_user(&self, conn: &mut ldap3::Ldap) -> io::Result<()> {
        let LdapConfig {
            bind_dn,
            bind_password,
            ..
        } = &self.config;
        let bound = conn.simple_bind(bind_dn, bind_password.reveal()).await?;
        bound.success()?;
        Ok(())
    }

    /// The entry of whoever calls themselves so, if that is one.
    async fn find_by_login(
        &self,
        conn: &mut ldap3::Ldap,
        login: &str,
    ) -> io::Result<Option<SearchEntry>> {
        let users = &self.config.users;
        let filter = users.filter_for(login, "");
        let mut entries = search_bases(conn, users, &filter, users.login_attribute(), 1).await?;
        if entries.len() > 1 {
            tracing::warn!(
                login,
                "a directory has several users of a name: none is let in"
            );
            return Ok(None);
        }
        Ok(entries.pop())
    }

    /// Who has a distinguished name now, and called themselves so before.
    async fn find_by_dn(
        &self,
        conn: &mut ldap3::Ldap,
        name: &DistinguishedName,
        login: &str,
    ) -> io::Result<Option<LdapUser>> {
        let users = &self.config.users;
        if !users.covers(name) {
            return Ok(None);
        }
        let (name, filter) = (name.to_string(), users.wildcard_filter());
        let found = search(
            conn,
            &name,
            Scope::Base,
            &filter,
            users.login_attribute(),
            1,
        )
        .await?;
        match found.first() {
            Some(entry) => self.load_user(conn, entry, login).await.map(Some),
            None => Ok(None),
        }
    }

    /// Whose an entry is, who is called so.
    async fn load_user(
        &self,
        conn: &mut ldap3::Ldap,
        entry: &SearchEntry,
        entered: &str,
    ) -> io::Result<LdapUser> {
        let login = self.config.users.canonical_login(entry, entered);
        let normalize = |name: &str| {
            let name = DistinguishedName::parse(name);
            let invalid = || io::Error::other("it has a name that is not understood");
            name.map(|name| name.to_string()).ok_or_else(invalid)
        };
        let groups = match &self.config.groups {
            Some(groups) => {
                let filter = groups.filter_for(&login, &entry.dn);
                search_bases(conn, groups, &filter, NO_ATTRIBUTES, GROUPS_MAX).await?
            }
            None => Vec::new(),
        };
        if groups.len() > usize::from(GROUPS_MAX) {
            return Err(io::Error::other("somebody is in too many groups"));
        }
        let groups = groups.iter().map(|group| normalize(&group.dn));
        Ok(LdapUser {
            dn: normalize(&entry.dn)?,
            login,
            groups: groups.collect::<Result<_, _>>()?,
        })
    }
}

fn is_attribute(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
}

/// What is below all bases of a search, with one attribute. If there is more than `max`, then one more at least.
async fn search_bases(
    conn: &mut ldap3::Ldap,
    spec: &LdapSearch,
    filter: &str,
    attribute: &str,
    max: u16,
) -> io::Result<Vec<SearchEntry>> {
    let mut found = Vec::new();
    for base in &spec.bases {
        let base = base.to_string();
        found.extend(search(conn, &base, Scope::Subtree, filter, attribute, max).await?);
    }
    Ok(found)
}

async fn search(
    conn: &mut ldap3::Ldap,
    base: &str,
    scope: Scope,
    filter: &str,
    attribute: &str,
    max: u16,
) -> io::Result<Vec<SearchEntry>> {
    conn.with_search_options(SearchOptions::new().sizelimit(i32::from(max) + 1));
    let SearchResult(entries, result) = conn.search(base, scope, filter, [attribute]).await?;
    match result.rc {
        SUCCESS => {}
        // Else the directory has a lower limit, and what it left out may matter.
        SIZE_LIMIT_EXCEEDED if entries.len() > usize::from(max) => {}
        NO_SUCH_OBJECT if scope == Scope::Base => {}
        _ => return Err(ldap3::LdapError::from(result).into()),
    }
    Ok(entries.into_iter().map(SearchEntry::construct).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_values_are_escaped() {
        let search = LdapSearch::parse("dc=a", "(&(uid=%s)(member=%d))").unwrap();
        let filter = search.filter_for("*)(uid=\\a\0", "cn=(b)");
        assert_eq!(
            filter,
            "(&(uid=\\2a\\29\\28uid=\\5ca\\00)(member=cn=\\28b\\29))"
        );
        assert_eq!(search.filter_for("%d", "%s"), "(&(uid=%d)(member=%s))");
    }

    #[test]
    fn login_alias_maps_to_canonical_login() {
        let entry = |uids: &[&str]| SearchEntry {
            dn: "cn=bob,dc=a".to_owned(),
            attrs: [(
                "UID".to_owned(),
                uids.iter().map(|&uid| uid.to_owned()).collect(),
            )]
            .into(),
            bin_attrs: [].into(),
        };
        for (filter, uids, entered, login) in [
            ("(uid=%s)", &["Ann"][..], "ANN", "ann"),
            ("(&(a=b)(|(uid=%s)(mail=%s)))", &["Ann"], "ann@a", "ann"),
            ("(uid=%s)", &["ann", "lee"], "lee", "lee"),
            ("(uid=%s)", &["lee", "ann"], "", "ann"),
            ("(uid=%s)", &[], "ann", "ann"),
            ("(mail=%s@a)", &["eve"], "ann", "ann"),
        ] {
            let search = LdapSearch::parse("dc=a", filter).unwrap();
            assert_eq!(
                search.canonical_login(&entry(uids), entered),
                login,
                "{filter} {entered}"
            );
        }
    }

    #[test]
    fn rejects_invalid_base_or_filter() {
        for (bases, filter) in [
            ("", "(uid=%s)"),
            ("people", "(uid=%s)"),
            ("dc=a;", "(uid=%s)"),
            ("dc=a", "(uid=%s"),
            ("dc=a", ""),
        ] {
            assert_eq!(LdapSearch::parse(bases, filter), None, "{bases} {filter}");
        }
        assert!(LdapSearch::parse("ou=a,dc=b;ou=c,dc=b", "(uid=%s)").is_some());
    }
}
