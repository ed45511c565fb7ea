//! LDAP identity provider (RFC 4511).
//!
//! The LDAP server authenticates users and supplies their groups. Policies are stored in the
//! cluster state, under the distinguished names (DNs) of users and groups.

mod entries;
mod sync;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use auth::{DistinguishedName, SecretKey};
use cluster_state::User;
use iam::provider_config::{LdapConfig, LdapSearch, LdapTransport, NO_ATTRIBUTES};
use ldap3::controls::{Control, ControlType, PagedResults};
use ldap3::{
    LdapConnAsync, LdapConnSettings, Scope, SearchEntry, SearchOptions, SearchResult, StdStream,
};
use rustls::ClientConfig;
use s3_types::{ErrorCode, S3Error};
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};

use self::entries::IDENTITY_ATTRIBUTES;
pub use self::entries::{EntryIdentity, LdapGroup, LdapUser};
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

    /// Looks up a user by login name or DN. `stored` is the record of that DN.
    pub async fn find_user(
        &self,
        name: &str,
        stored: Option<&User>,
    ) -> Result<Option<LdapUser>, S3Error> {
        self.run_limited(async {
            let mut conn = self.open_connection().await?;
            if let Some(name) = DistinguishedName::parse(name) {
                return self.find_by_dn(&mut conn, &name, stored).await;
            }
            match self.find_by_login(&mut conn, name).await? {
                Some(entry) => self.load_user(&mut conn, &entry, name).await.map(Some),
                None => Ok(None),
            }
        })
        .await
    }

    /// Returns a group, if it exists below the group search bases.
    pub async fn find_group(&self, name: &str) -> Result<Option<LdapGroup>, S3Error> {
        let groups = self.config.groups.as_ref();
        let is_covered = |name: &DistinguishedName| groups.is_some_and(|all| all.covers(name));
        let Some(name) = DistinguishedName::parse(name).filter(is_covered) else {
            return Ok(None);
        };
        self.run_limited(async {
            let mut conn = self.open_connection().await?;
            let found = read_entry(&mut conn, &name, None, "(objectClass=*)", NO_ATTRIBUTES);
            Ok(found.await?.map(|entry| LdapGroup {
                dn: name.to_string(),
                identity: EntryIdentity::of(&entry),
            }))
        })
        .await
    }

    /// Requests an immediate sync of all known users, after the policies of a group changed.
    pub fn request_sync(&self) {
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

    /// Looks up a user by DN. `stored` is the record of that DN.
    async fn find_by_dn(
        &self,
        conn: &mut ldap3::Ldap,
        name: &DistinguishedName,
        stored: Option<&User>,
    ) -> io::Result<Option<LdapUser>> {
        let users = &self.config.users;
        if !users.covers(name) {
            return Ok(None);
        }
        let login = stored.and_then(|user| user.login.as_deref());
        let login = login.unwrap_or_default();
        let spelling = stored.and_then(|user| user.ldap_spelling.clone());
        let filter = users.wildcard_filter();
        let mut found = read_entry(conn, name, spelling, &filter, users.login_attribute()).await?;
        // A record of format level 9 lacks the server's spelling.
        if found.is_none() && !login.is_empty() && !name.to_string().is_ascii() {
            found = self.find_by_login(conn, login).await?;
            found.take_if(|entry| DistinguishedName::parse(&entry.dn).as_ref() != Some(name));
        }
        match found {
            Some(entry) => self.load_user(conn, &entry, login).await.map(Some),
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
        let users = &self.config.users;
        let login = users.canonical_login(entry, entered);
        let mut found = Vec::new();
        if let Some(groups) = &self.config.groups {
            let logins = users.login_spellings(entry, &login).into_iter();
            let mut filters =
                Vec::from_iter(logins.map(|login| groups.filter_for(login, &entry.dn)));
            filters.dedup();
            for filter in filters {
                found.extend(search_bases(conn, groups, &filter, NO_ATTRIBUTES, GROUPS_MAX).await?);
            }
        }
        let dn = normalize_dn(entry)?;
        Ok(LdapUser {
            spelling: (!dn.is_ascii()).then(|| entry.dn.clone()),
            dn,
            identity: EntryIdentity::of(entry),
            login,
            groups: collect_groups(&found)?,
        })
    }
}

/// Reads the entry `name` if it matches `filter`. `spelling` is how the server last wrote the name.
async fn read_entry(
    conn: &mut ldap3::Ldap,
    name: &DistinguishedName,
    spelling: Option<String>,
    filter: &str,
    attribute: &str,
) -> io::Result<Option<SearchEntry>> {
    // An archive has only normalized names. This restores the capitals that servers fold otherwise.
    let restored = name.to_string().replace("i\u{307}", "İ").replace('ς', "Σ");
    let mut bases = Vec::from_iter(spelling.into_iter().chain([name.spelling(), restored]));
    bases.dedup();
    for base in bases {
        let mut found = search(conn, &base, Scope::Base, filter, attribute, 1).await?;
        if let Some(entry) = found.pop() {
            return Ok(Some(entry));
        }
    }
    Ok(None)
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
        let base = base.spelling();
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
    let attributes = [&IDENTITY_ATTRIBUTES[..], &[attribute]].concat();
    loop {
        conn.with_search_options(SearchOptions::new().sizelimit(i32::from(max) + 1));
        if max >= PAGE_SIZE {
            conn.with_controls(PagedResults {
                size: PAGE_SIZE.into(),
                cookie,
            });
        }
        let SearchResult(entries, result) = conn.search(base, scope, filter, &attributes).await?;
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

/// Returns all groups by their normalized DNs, or an error if they exceed a limit.
fn collect_groups(entries: &[SearchEntry]) -> io::Result<BTreeMap<String, EntryIdentity>> {
    let mut groups = BTreeMap::new();
    for entry in entries {
        groups.insert(normalize_dn(entry)?, EntryIdentity::of(entry));
    }
    let bytes: usize = groups.keys().map(String::len).sum();
    // Two searches can return the same entry. Entries that differ only in spelling count twice, so
    // that a search which stopped at the limit is always noticed.
    let count = BTreeSet::from_iter(entries.iter().map(|entry| &entry.dn)).len();
    if count > usize::from(GROUPS_MAX) || bytes > GROUP_BYTES_MAX {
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
