//! Lists and describes access keys: service accounts and STS sessions.

use std::collections::BTreeMap;

use admin_types::access_keys::{AccessKeyInfo, OidcProviderKeys, UserKeys};
use admin_types::routes::parameters::{KeyTypes, SessionRealm};
use admin_types::routes::{
    GetAccessKey, GetServiceAccount, GetSession, ListAccessKeys, ListLdapKeys, ListOidcKeys,
    ListServiceAccounts,
};
use clap::Args;
use s3_types::parse_iso8601;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::error::Error;
use crate::session::Session;

/// The type of access key to describe. Each has its own route.
#[derive(Clone, Copy)]
pub(crate) enum KeyKind {
    Any,
    ServiceAccount,
    Session,
}

/// Selects the access keys to list.
#[derive(Args)]
#[group(skip)]
pub(crate) struct ListKeysArgs {
    /// Server alias, or ALIAS:NAME to select one OIDC provider.
    alias: String,
    /// Users whose keys to list (default: all that the alias's user may view).
    #[arg(value_name = "USER", group = "whose")]
    users: Vec<String>,
    /// List the keys of all users.
    #[arg(long, group = "whose")]
    all: bool,
    /// List the keys of the alias's own user.
    #[arg(long = "self", group = "whose")]
    own: bool,
    /// List only service accounts.
    #[arg(long, group = "only")]
    svcacc_only: bool,
    /// List only temporary (STS) credentials.
    #[arg(long, group = "only")]
    temp_only: bool,
    /// List only the users, without their keys.
    #[arg(long, group = "only")]
    users_only: bool,
}

impl ListKeysArgs {
    /// Lists keys grouped by user.
    pub(crate) async fn run(self, session: &Session, idp: SessionRealm) -> Result<(), Error> {
        if idp == SessionRealm::Openid {
            let (providers, json): (Vec<OidcProviderKeys>, _) = self.fetch(session, idp).await?;
            for (index, provider) in providers.iter().enumerate() {
                let users = provider.users.iter();
                let users = users.map(|user| format_user_keys(&user.subject, &user.keys));
                let users = users.collect::<Vec<_>>().join("\n");
                let text = format!("Provider: {}\n{users}", provider.config_name);
                session.output.print(json[index].clone(), text)?;
            }
            return Ok(());
        }
        let (users, json): (BTreeMap<String, UserKeys>, _) = self.fetch(session, idp).await?;
        for (user, keys) in &users {
            let record = json!({ "user": user, "stsKeys": json[user]["stsKeys"], "svcaccs": json[user]["serviceAccounts"] });
            session.output.print(record, format_user_keys(user, keys))?;
        }
        Ok(())
    }

    /// Lists service accounts with one request per user, which older servers also support.
    pub(crate) async fn run_flat(self, session: &Session) -> Result<(), Error> {
        if self.users.is_empty() || self.temp_only || self.users_only {
            return self.run(session, SessionRealm::Builtin).await;
        }
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        for user in &self.users {
            let user = Some(user.clone());
            let (list, json) = client.call(ListServiceAccounts { user }).document().await?;
            for (index, key) in list.accounts.iter().enumerate() {
                let header = if index == 0 {
                    "   Access Key        | Expiry\n"
                } else {
                    ""
                };
                let line = format!(
                    "{header}{:20} | {}",
                    key.access_key,
                    format_expiration(key.expiration.as_deref())
                );
                session
                    .output
                    .print(json["accounts"][index].clone(), line)?;
            }
        }
        Ok(())
    }

    async fn fetch<T: DeserializeOwned + Default>(
        &self,
        session: &Session,
        idp: SessionRealm,
    ) -> Result<(T, Value), Error> {
        let provider = self
            .alias
            .split_once(':')
            .filter(|_| idp == SessionRealm::Openid);
        let alias = provider.map_or(self.alias.as_str(), |(alias, _)| alias);
        let client = session.client(&session.parse_remote(alias)?.alias)?;
        let types = match (self.svcacc_only, self.temp_only, self.users_only) {
            (true, ..) => KeyTypes::ServiceAccounts,
            (_, true, _) => KeyTypes::Sessions,
            (.., true) => KeyTypes::None,
            _ => KeyTypes::All,
        };
        let list = async |all| {
            let users = self.users.iter().cloned().collect();
            let call = match idp {
                SessionRealm::Builtin => client.call(ListAccessKeys { users, all, types }),
                SessionRealm::Ldap => client.call(ListLdapKeys { users, all, types }),
                SessionRealm::Openid => {
                    let request = ListOidcKeys {
                        provider: provider.map(|(_, name)| name.to_owned()),
                        all_providers: provider.is_none(),
                        users,
                        all,
                        types,
                    };
                    return client.call(request).document_as::<T>().await;
                }
            };
            call.or_query("allConfigs", "true").document_as().await
        };
        if self.users.is_empty() && !self.own {
            match list(true).await {
                Err(error) if error.code() == "AccessDenied" && !self.all => {}
                response => return Ok(response?),
            }
        }
        Ok(list(false).await?)
    }
}

fn format_user_keys(user: &str, keys: &UserKeys) -> String {
    let mut lines = vec![format!("User: {user}")];
    for (keys, is_session) in [(&keys.sts_keys, true), (&keys.service_accounts, false)] {
        for key in keys {
            let name = &key.access_key;
            let expiration = format_expiration(key.expiration.as_deref());
            lines.push(format!(
                "  {name}, expires: {expiration}, sts: {is_session}"
            ));
        }
    }
    lines.join("\n")
}

/// Returns a key's expiration time, or `no-expiry` if it is missing or the Unix epoch.
pub(super) fn format_expiration(expiration: Option<&str>) -> &str {
    let expiration = expiration.unwrap_or_default();
    match parse_iso8601(expiration) {
        Some(time) if time.as_millis() > 0 => expiration,
        _ => "no-expiry",
    }
}

/// Selects the access keys to describe.
#[derive(Args)]
pub(crate) struct KeyInfoArgs {
    /// Server alias.
    alias: String,
    /// Access keys to show.
    #[arg(value_name = "ACCESS-KEY", required = true)]
    names: Vec<String>,
    /// Print only the key's policy.
    #[arg(long)]
    policy: bool,
}

impl KeyInfoArgs {
    pub(crate) async fn run(self, session: &Session, kind: KeyKind) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let show = async |name: &str| {
            let request = |kind| {
                let access_key = name.to_owned();
                let call = match kind {
                    KeyKind::Any => client.call(GetAccessKey { access_key }),
                    KeyKind::ServiceAccount => client.call(GetServiceAccount { access_key }),
                    KeyKind::Session => client.call(GetSession { access_key }),
                };
                call.document()
            };
            let (info, record) = match request(kind).await {
                // Older MinIO releases only have a separate route for each key type.
                Err(error) if error.code() == "XMinioAdminVersionMismatch" => {
                    match request(KeyKind::ServiceAccount).await {
                        Err(error) => request(KeyKind::Session).await.map_err(|_| error),
                        response => response,
                    }
                }
                response => response,
            }?;
            self.print(session, name, info, record)
        };
        session.for_each(&self.names, show).await
    }

    fn print(
        &self,
        session: &Session,
        name: &str,
        info: AccessKeyInfo,
        mut record: Value,
    ) -> Result<(), Error> {
        record["accessKey"] = name.into();
        record["provider"] = info.user_provider.into();
        record["policy"] =
            serde_json::from_str(&info.policy.unwrap_or_default()).unwrap_or_default();
        if self.policy {
            return match &record["policy"] {
                Value::Null => Err(Error::Usage(format!(
                    "`{name}` has no policy of its own and inherits those of its user"
                ))),
                policy => session.output.print_line(format!("{policy:#}")),
            };
        }
        let policy = if info.implied_policy {
            "implied"
        } else {
            "embedded"
        };
        let lines = [
            ("AccessKey", name),
            ("ParentUser", info.parent_user.as_str()),
            ("Status", info.account_status.as_str()),
            ("Policy", policy),
            ("Name", info.name.as_str()),
            ("Description", info.description.as_str()),
            ("Expiration", format_expiration(info.expiration.as_deref())),
        ];
        let lines = lines.iter().filter(|(_, value)| !value.is_empty());
        let lines: Vec<_> = lines
            .map(|(title, value)| format!("{title}: {value}"))
            .collect();
        session.output.print(record, lines.join("\n"))
    }
}
