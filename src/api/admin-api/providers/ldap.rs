//! LDAP identity provider (RFC 4511).
//!
//! The LDAP server authenticates users and supplies their groups. Policies are stored in the
//! cluster state, under the distinguished names (DNs) of users and groups.

mod sync;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use auth::{DistinguishedName, SecretKey};
use cluster_state::{IdentityChange, State};
use iam::provider_config::{LdapConfig, LdapSearch, LdapTransport, NO_ATTRIBUTES};
use ldap3::controls::{Control, ControlType, PagedResults};
use ldap3::{
    LdapConnAsync, LdapConnSettings, Scope, SearchEntry, SearchOptions, SearchResult, StdStream,
};
use rustls::ClientConfig;
use s3_types::{ErrorCode, S3Error};
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};

use crate::providers::throttle::LoginThrottle;

/// Timeout of one login or lookup.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of concurrent logins and lookups. Further ones queue here, to protect the server.
const CONNECTIONS_MAX: usize = 16;
/// Minimum duration of a failed login, so that timing does not reveal whether the user exists.
const FAILED_LOGIN_DELAY: Duration = Duration::from_millis(250);
/// A user in more groups is rejected, because an omitted group might have a Deny policy.
const GROUPS_MAX: u16 = 1000;
/// The same for the total length of the groups' DNs, which the cluster state stores.
const GROUP_BYTES_MAX: usize = 128 * 1024;
/// Entries per page of a search. It is below the default limits of common servers.
const PAGE_SIZE: u16 = 250;
/// This and the next are LDAP result codes (RFC 4511, section 4.1.9).
const SUCCESS: u32 = 0;
const NO_SUCH_OBJECT: u32 = 32;

/// A user as the LDAP server reports it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LdapUser {
    /// The normalized DN.
    pub(crate) dn: String,
    /// The login name, in lower case.
    pub(crate) login: String,
    /// The normalized DNs of the user's groups.
    pub(crate) groups: BTreeSet<String>,
}

impl LdapUser {
    /// Returns whether the cluster state has this login name and these groups.
    fn is_stored(&self, state: &State) -> bool {
        state
            .identities
            .is_ldap_user_current(&self.dn, &self.login, &self.groups)
    }

    /// Returns the change that records this user, or `None` if the cluster state is up to date.
    pub(crate) fn into_change(self, state: &State) -> Option<IdentityChange> {
        let stored = state.identities.users.get(&self.dn);
        if self.is_stored(state) && stored.is_some_and(|user| user.lookup_failure.is_none()) {
            return None;
        }
        Some(IdentityChange::SetLdapUser {
            name: self.dn,
            login: self.login,
            groups: self.groups,
        })
    }
}

/// Authenticates and looks up users on an LDAP server.
pub struct LdapProvider {
    config: LdapConfig,
    tls: Arc<ClientConfig>,
    connections: Semaphore,
    throttle: LoginThrottle,
    /// Triggers an immediate sync of all users.
    sync_requested: Notify,
}

impl LdapProvider {
    /// Creates the provider without connecting to the server.
    pub fn new(config: LdapConfig, tls: ClientConfig) -> Self {
        Self {
            config,
            tls: Arc::new(tls),
            connections: Semaphore::new(CONNECTIONS_MAX),
            throttle: LoginThrottle::default(),
            sync_requested: Notify::new(),
        }
    }

    /// Tests the connection to the server.
    ///
    /// # Errors
    ///
    /// Fails if the server is unreachable or rejects the lookup account.
    pub async fn probe(&self) -> io::Result<()> {
        timeout(REQUEST_TIMEOUT, self.open_connection())
            .await?
            .map(drop)
    }

    /// Verifies a password. The error does not reveal whether the user exists.
    pub(crate) async fn authenticate(
        &self,
        login: &str,
        password: &SecretKey,
        client_ip: IpAddr,
    ) -> Result<LdapUser, S3Error> {
        // An empty password would be an unauthenticated bind, which succeeds (RFC 4513, section
        // 5.1.2).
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
                let user = &entry.dn;
                let result = bound.rc;
                tracing::info!(user, result_code = result, "LDAP server rejected a login");
                return Ok(None);
            }
            // Bind as the lookup account again: users often cannot read groups.
            self.bind_lookup_user(&mut conn).await?;
            self.load_user(&mut conn, &entry, login).await.map(Some)
        };
        let attempt = self.throttle.admit(client_ip, login).await?;
        let started = Instant::now();
        let outcome = self.run_limited(operation).await;
        match &outcome {
            Ok(Some(_)) => attempt.succeed(),
            Ok(None) => sleep_until(started + FAILED_LOGIN_DELAY).await,
            // An unavailable server reveals nothing about the password.
            Err(_) => attempt.refund(),
        }
        outcome?.ok_or_else(|| ErrorCode::AccessDenied.into())
    }

    /// Looks up a user by login name or DN. For a DN, `login` is the previously stored login name,
    /// or empty.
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

    /// Returns the normalized DN of a group, if it exists below the group search bases.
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
            Ok((!found.is_empty()).then_some(name))
        })
        .await
    }

    /// Requests an immediate sync of all known users, after the policies of a group changed.
    pub(crate) fn request_sync(&self) {
        self.sync_requested.notify_one();
    }

    /// Runs `operation` under the connection limit and timeout. The cause of a failure is logged,
    /// and not sent to the client.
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
                tracing::warn!(server, %error, "LDAP request failed");
                ErrorCode::ServiceUnavailable.into()
            })
    }

    /// Opens a connection and binds as the lookup account.
    async fn open_connection(&self) -> io::Result<ldap3::Ldap> {
        let LdapConfig {
            host,
            port,
            transport: link,
            ..
        } = &self.config;
        let stream = http_client::connect(host, *port).await?;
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
        // The task ends when the last handle is dropped.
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

    /// Returns the entry for a login name, if exactly one matches.
    async fn find_by_login(
        &self,
        conn: &mut ldap3::Ldap,
        login: &str,
    ) -> io::Result<Option<SearchEntry>> {
        let users = &self.config.users;
        let filter = users.filter_for(login, "");
        let mut entries = search_bases(conn, users, &filter, users.login_attribute(), 1).await?;
        if entries.len() > 1 {
            tracing::warn!(login, "LDAP login name matches several users; rejecting it");
            return Ok(None);
        }
        Ok(entries.pop())
    }

    /// Looks up a user by DN. `login` is the previously stored login name.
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
        let name = name.to_string();
        let filter = users.wildcard_filter();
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

    /// Resolves the login name and groups of a user entry.
    async fn load_user(
        &self,
        conn: &mut ldap3::Ldap,
        entry: &SearchEntry,
        entered: &str,
    ) -> io::Result<LdapUser> {
        let login = self.config.users.canonical_login(entry, entered);
        let groups = match &self.config.groups {
            Some(groups) => {
                let filter = groups.filter_for(&login, &entry.dn);
                search_bases(conn, groups, &filter, NO_ATTRIBUTES, GROUPS_MAX).await?
            }
            None => Vec::new(),
        };
        Ok(LdapUser {
            dn: normalize_dn(entry)?,
            login,
            groups: collect_groups(&groups)?,
        })
    }
}

/// Searches below all base DNs. If more than `max` entries match, at least `max + 1` are returned.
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

/// Returns all matching entries, or more than `max` of them. Large searches are paged (RFC 2696).
///
/// # Errors
///
/// Fails if the server ends the search early, such as at its own size or time limit.
async fn search(
    conn: &mut ldap3::Ldap,
    base: &str,
    scope: Scope,
    filter: &str,
    attribute: &str,
    max: u16,
) -> io::Result<Vec<SearchEntry>> {
    let mut found = Vec::new();
    let mut cookie = Vec::new();
    loop {
        conn.with_search_options(SearchOptions::new().sizelimit(i32::from(max) + 1));
        if max >= PAGE_SIZE {
            conn.with_controls(PagedResults {
                size: PAGE_SIZE.into(),
                cookie,
            });
        }
        let SearchResult(entries, result) = conn.search(base, scope, filter, [attribute]).await?;
        found.extend(entries.into_iter().map(SearchEntry::construct));
        if found.len() > usize::from(max) || (result.rc == NO_SUCH_OBJECT && scope == Scope::Base) {
            return Ok(found);
        }
        cookie = next_page_cookie(&result.success()?.ctrls);
        if cookie.is_empty() {
            return Ok(found);
        }
    }
}

/// Returns the cookie for the next page. It is empty after the last page, and if the server does
/// not support paging.
fn next_page_cookie(controls: &[Control]) -> Vec<u8> {
    let paging = controls
        .iter()
        .find(|control| matches!(control.0, Some(ControlType::PagedResults)));
    paging.map_or_else(Vec::new, |control| control.1.parse::<PagedResults>().cookie)
}

/// Returns the normalized DN of a search result.
fn normalize_dn(entry: &SearchEntry) -> io::Result<String> {
    let invalid = || io::Error::other("the server returned an invalid or overlong DN");
    let name = DistinguishedName::parse(&entry.dn).ok_or_else(invalid)?;
    Ok(name.to_string())
}

/// Returns the normalized DNs of all groups, or an error if they exceed a limit.
fn collect_groups(entries: &[SearchEntry]) -> io::Result<BTreeSet<String>> {
    let groups: BTreeSet<String> = entries.iter().map(normalize_dn).collect::<Result<_, _>>()?;
    let bytes: usize = groups.iter().map(String::len).sum();
    if entries.len() > usize::from(GROUPS_MAX) || bytes > GROUP_BYTES_MAX {
        return Err(io::Error::other(format!(
            "the user has more than {GROUPS_MAX} groups, or their DNs exceed {GROUP_BYTES_MAX} \
             bytes; narrow group_search_filter"
        )));
    }
    Ok(groups)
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
    fn groups_beyond_a_limit_are_rejected_and_not_truncated() {
        let collect = |count: usize, width: usize| {
            let entry = |number| SearchEntry {
                dn: format!("cn={number:0width$},o=a"),
                attrs: [].into(),
                bin_attrs: [].into(),
            };
            let entries: Vec<SearchEntry> = (0..count).map(entry).collect();
            collect_groups(&entries).ok().map(|groups| groups.len())
        };
        assert_eq!(collect(1000, 100), Some(1000));
        assert_eq!(collect(1001, 4), None);
        assert_eq!(collect(200, 1000), None);
        assert_eq!(collect(1, 2000), None);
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
