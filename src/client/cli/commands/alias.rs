//! `alias`: manages server aliases.

use std::io::stdin;

use admin_types::routes::GetImportStatus;
use clap::Subcommand;
use clap::builder::PossibleValue;
use http::Method;
use s3_client::ApiRequest;
use serde_json::json;

use crate::config::{Alias, is_valid_alias};
use crate::error::Error;
use crate::import::Shape::Text;
use crate::import::{self, Fields};
use crate::input;
use crate::output::Output;
use crate::session::Session;

const ALIAS_FIELDS: Fields = &[
    ("url", Text),
    ("accessKey", Text),
    ("secretKey", Text),
    ("sessionToken", Text),
    ("api", Text),
    ("path", Text),
];

/// Subcommands of `alias`.
#[derive(Subcommand)]
pub(crate) enum AliasCommand {
    /// Add or update an alias, after testing the connection.
    #[command(alias = "add")]
    Set {
        /// Alias name.
        alias: String,
        /// Server URL, such as https://minio.example.net:9000.
        url: String,
        /// Access key. Prompted for if omitted; empty for anonymous access.
        access_key: Option<String>,
        /// Secret key. Prompted for if omitted.
        #[arg(allow_hyphen_values = true)]
        secret_key: Option<String>,
        /// Signature version for `mc`; this client always uses S3v4. Skips the connection test.
        #[arg(long, value_parser = ["S3v4", "S3v2"], ignore_case = true)]
        api: Option<String>,
        /// Whether to use path-style (on) or virtual-hosted-style (off) URLs.
        #[arg(long, alias = "lookup", ignore_case = true, value_parser = path_styles(), default_value = "auto")]
        path: String,
    },
    /// List aliases and their credentials.
    #[command(visible_alias = "ls")]
    List {
        /// Show only this alias.
        alias: Option<String>,
    },
    /// Remove an alias.
    #[command(visible_alias = "rm")]
    Remove {
        /// Alias name.
        alias: String,
    },
    /// Import an alias from a JSON file.
    Import {
        /// Alias name.
        alias: String,
        /// JSON file (default: standard input).
        file: Option<String>,
    },
    /// Print an alias as JSON, for `alias import`.
    Export {
        /// Alias name.
        alias: String,
    },
}

/// Returns the values of `--path`. Their aliases are those of the older `--lookup`.
fn path_styles() -> [PossibleValue; 3] {
    [
        PossibleValue::new("auto"),
        PossibleValue::new("on").alias("path"),
        PossibleValue::new("off").alias("dns"),
    ]
}

/// The legacy `config host` form of `alias`.
#[derive(Subcommand)]
pub(crate) enum LegacyConfigCommand {
    /// See `alias`.
    #[command(subcommand)]
    Host(AliasCommand),
}

impl AliasCommand {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Error> {
        match self {
            Self::Set {
                alias,
                url,
                access_key,
                secret_key,
                path,
                api,
            } => {
                let (access_key, secret_key) = read_credentials(access_key, secret_key)?;
                let mut entry = Alias::new(&url, access_key.trim(), secret_key.trim());
                let style = path_styles()
                    .into_iter()
                    .find(|style| style.matches(&path, true));
                entry.path = style.map_or(path, |style| style.get_name().to_owned());
                let should_test = api.is_none();
                entry.api = api.unwrap_or(entry.api);
                set(session, alias, entry, should_test).await
            }
            Self::Import { alias, file } => {
                let text = match file.as_deref() {
                    None | Some("-") => support::read_text(stdin()),
                    Some(path) => support::read_text_file(path),
                };
                let name = file.unwrap_or_else(|| "-".to_owned());
                let text = text.map_err(Error::file(name.as_ref()))?;
                let entry = serde_json::from_value(import::parse(&text, ALIAS_FIELDS)?);
                let entry = entry.map_err(|error| {
                    Error::Usage(format!("`{name}` is not a valid alias definition: {error}"))
                })?;
                set(session, alias, entry, false).await
            }
            Self::List { alias } => list(session, alias.as_deref()),
            Self::Remove { alias } => {
                if session
                    .config
                    .update_aliases(|aliases| aliases.remove(&alias))?
                    .is_none()
                {
                    return Err(unknown_alias(&alias));
                }
                let record = json!({ "alias": alias, "URL": "" });
                session
                    .output
                    .print(record, format!("Removed `{alias}` successfully."))
            }
            Self::Export { alias } => {
                let entry = session
                    .config
                    .alias(&alias)
                    .ok_or_else(|| unknown_alias(&alias))?;
                let text = serde_json::to_string(&entry);
                session
                    .output
                    .print_line(text.map_err(|_| Error::InvalidResponse(alias))?)
            }
        }
    }
}

fn unknown_alias(alias: &str) -> Error {
    Error::Usage(format!(
        "alias `{alias}` is not in the configuration: check `alias list`"
    ))
}

/// Returns the access key and secret key, reading missing ones from standard input without echo.
fn read_credentials(
    access_key: Option<String>,
    secret_key: Option<String>,
) -> Result<(String, String), Error> {
    let access_key = access_key.map_or_else(|| input::read_secret("Access key: "), Ok)?;
    let secret_key = match (access_key.trim(), secret_key) {
        (_, Some(secret_key)) => secret_key,
        ("", None) => String::new(),
        (_, None) => input::read_secret("Secret key: ")?,
    };
    Ok((access_key, secret_key))
}

/// Saves an alias. With `should_test`, the server must be reachable and accept the credentials.
async fn set(
    session: &mut Session,
    name: String,
    entry: Alias,
    should_test: bool,
) -> Result<(), Error> {
    if !is_valid_alias(&name) {
        let rule = "a letter followed by letters, digits, `-` and `_`";
        return Err(Error::Usage(format!(
            "invalid alias name `{name}`: use {rule}"
        )));
    }
    let client = session.new_client(&name, &entry)?;
    if should_test {
        let result = match client.send(&ApiRequest::service(Method::GET, "")).await {
            // Only a few routes respond during an import of MinIO's drives.
            Err(error) if error.code() == "XMinioServerNotInitialized" => {
                client.call(GetImportStatus).send().await
            }
            result => result.map(drop),
        };
        match result {
            // Valid credentials may lack permission to list buckets.
            Err(error) if error.code() != "AccessDenied" => return Err(error.into()),
            _ => {}
        }
    }
    if entry.api.eq_ignore_ascii_case("s3v2") {
        let message = "this client signs with S3v4, which Sarsen, MinIO and AWS all accept.";
        Output::print_warning(&session.program, message);
    }
    let record = json!({ "alias": name, "URL": entry.url, "accessKey": entry.access_key, "secretKey": entry.secret_key, "api": entry.api, "path": entry.path });
    session
        .config
        .update_aliases(|aliases| aliases.insert(name.clone(), entry))?;
    session
        .output
        .print(record, format!("Added `{name}` successfully."))
}

fn list(session: &Session, only: Option<&str>) -> Result<(), Error> {
    let aliases = session.config.aliases();
    if let Some(name) = only.filter(|name| !aliases.contains_key(*name)) {
        return Err(unknown_alias(name));
    }
    for (name, entry) in aliases
        .iter()
        .filter(|(name, _)| only.is_none_or(|only| only == name.as_str()))
    {
        let Alias {
            url,
            access_key,
            secret_key,
            api,
            path,
            ..
        } = entry;
        let record = json!({
            "alias": name, "URL": url, "accessKey": access_key, "secretKey": secret_key, "api": api, "path": path,
            "src": session.config.source(name),
        });
        let line = format!(
            "{}\n  URL       : {url}\n  AccessKey : {access_key}\n  SecretKey : {secret_key}\n  API       : {api}\n  Path      : {path}\n",
            session.output.bold(name)
        );
        session.output.print(record, line)?;
    }
    Ok(())
}
