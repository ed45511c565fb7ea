//! `mc admin config`: cluster-wide settings stored in the cluster state.
//!
//! An environment variable overrides the stored setting on the node where it is set.

pub(crate) mod idp;

use std::collections::BTreeSet;

use admin_types::config::{ConfigHelp, ConfigHistoryEntry, KeyHelp};
use auth::{Action, Identity, Resource};
use cluster_state::{Command, FormatLevel, Revision, SettingsChange};
use http::{HeaderValue, Method};
use http_client::is_link_local_endpoint;
use s3_types::{ErrorCode, Query, S3Error};
use settings::table::{api, target};
use settings::{Group, Key, Section, Settings, format_line, subsystems};
use types::format_size;

use crate::context::AdminContext;
use crate::response::{AdminResponse, empty_response, format_time, json_response, with_warning};

/// Response header that indicates that no restart is needed.
const APPLIED_HEADER: &str = "x-minio-config-applied";
/// Number of revisions listed if the request has no `count`.
const DEFAULT_HISTORY_COUNT: usize = 10;

/// An operation on the settings. `force` confirms a change that lowers the fault tolerance.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ConfigOp {
    /// Returns all targets of a subsystem, or one `subsystem:target`.
    Get(String),
    Set {
        force: bool,
    },
    /// Checks the body of a `Set`, without storing it or contacting external services.
    Validate,
    Reset {
        force: bool,
    },
    /// Describes settings: the subsystem and key (empty for all), and whether to show environment
    /// variable names.
    Help(String, String, bool),
    /// Lists at most this many of the latest revisions.
    History(usize),
    /// Deletes one revision from the history, or all.
    ClearHistory(Option<u64>),
    Restore {
        id: u64,
        force: bool,
    },
    Export,
    Import {
        force: bool,
    },
}

impl ConfigOp {
    /// Routes a request. Returns `None` for other routes.
    pub(crate) fn parse(
        method: &Method,
        path: &str,
        query: &Query,
    ) -> Result<Option<Self>, S3Error> {
        let value = |name: &str| query.value(name).unwrap_or_default().to_owned();
        let revision = || {
            let id = value("restoreId").parse::<u64>();
            id.map_err(|_| no_such_revision())
        };
        let force = query.value("force") == Some("true");
        Ok(Some(match (method.as_str(), path) {
            // An empty key lists the subsystems.
            ("GET", "get-config-kv") if value("key").is_empty() => {
                Self::Help(String::new(), String::new(), false)
            }
            ("GET", "get-config-kv") => Self::Get(value("key")),
            ("PUT", "set-config-kv") => Self::Set { force },
            ("POST", "validate-config-kv") => Self::Validate,
            ("DELETE", "del-config-kv") => Self::Reset { force },
            ("GET", "help-config-kv") => {
                Self::Help(value("subSys"), value("key"), query.value("env").is_some())
            }
            ("GET", "list-config-history-kv") => {
                // A negative count means all.
                let count = match value("count").as_str() {
                    "" => DEFAULT_HISTORY_COUNT,
                    count => count.parse::<i64>().map_or(DEFAULT_HISTORY_COUNT, |count| {
                        usize::try_from(count).unwrap_or(usize::MAX)
                    }),
                };
                Self::History(count)
            }
            ("DELETE", "clear-config-history-kv") if value("restoreId") == "all" => {
                Self::ClearHistory(None)
            }
            ("DELETE", "clear-config-history-kv") => Self::ClearHistory(Some(revision()?)),
            ("PUT", "restore-config-history-kv") => Self::Restore {
                id: revision()?,
                force,
            },
            ("GET", "config") => Self::Export,
            ("PUT", "config") => Self::Import { force },
            _ => return Ok(None),
        }))
    }

    pub(crate) async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        match self {
            Self::Get(name) => ctx.encrypted_text_response(get(&name, ctx)?).await,
            Self::Set { force } => {
                let text = ctx.decrypt_text_body().await?;
                let warning = Settings::parse(&text).map_err(config_error)?.warning();
                let set = |settings: &mut Settings| settings.set_all(&text).map_err(config_error);
                Ok(with_warning(
                    commit_settings(ctx, force, set).await?,
                    warning.as_deref(),
                ))
            }
            Self::Validate => {
                let text = ctx.decrypt_text_body().await?;
                let old = stored_settings(ctx);
                let mut settings = old.clone();
                settings.set_all(&text).map_err(config_error)?;
                validate(&mut settings, &old, ctx)?;
                check_tolerance(&settings, ctx)?;
                Ok(empty_response())
            }
            Self::Reset { force } => {
                let text = ctx.decrypt_text_body().await?;
                let name = text.split_whitespace().next().unwrap_or_default();
                let section = Section::parse(name).map_err(config_error)?;
                if !sections(section.subsystem, &stored_settings(ctx), ctx).contains(&section) {
                    let message = format!("sub-system {name} already deleted or does not exist");
                    return Err(S3Error::new(ErrorCode::XMinioConfigNotFoundError, message));
                }
                commit_settings(ctx, force, |settings| {
                    settings.reset(&text).map_err(config_error)
                })
                .await
            }
            Self::Help(subsystem, key, variables) => help(&subsystem, &key, variables, ctx),
            Self::History(count) => history(count, ctx).await,
            Self::ClearHistory(revision) => {
                propose(SettingsChange::ClearHistory(revision), ctx).await?;
                Ok(empty_response())
            }
            Self::Restore { id, force } => {
                let mut history = ctx.state.settings.history.iter();
                let entry = history.find(|revision| revision.id == id);
                let entry = entry.ok_or_else(no_such_revision)?;
                replace(
                    ctx,
                    force,
                    Settings::parse(&entry.text).map_err(config_error)?,
                )
                .await
            }
            Self::Export => {
                let settings = stored_settings(ctx);
                let all = subsystems();
                let all = all.flat_map(|subsystem_def| sections(subsystem_def, &settings, ctx));
                let all: BTreeSet<Section> = all.chain(settings.all_sections().cloned()).collect();
                // Secrets are included, so that the export can be imported again.
                let lines = all
                    .iter()
                    .map(|section| format_section(section, &settings, ctx, true));
                ctx.encrypted_text_response(lines.collect()).await
            }
            Self::Import { force } => {
                let text = ctx.decrypt_text_body().await?;
                replace(ctx, force, Settings::import(&text).map_err(config_error)?).await
            }
        }
    }
}

/// Formats `SUBSYSTEM` with all its targets, `SUBSYSTEM:TARGET`, or the default one, `SUBSYSTEM:`.
fn get(key: &str, ctx: &AdminContext) -> Result<String, S3Error> {
    let settings = stored_settings(ctx);
    let name = key.strip_suffix(':').unwrap_or(key);
    let section = Section::parse(name).map_err(config_error)?;
    let all = sections(section.subsystem, &settings, ctx);
    let render = |section: &Section| format_section(section, &settings, ctx, false);
    match key.split_once(':') {
        None => Ok(all.iter().map(render).collect()),
        // Target names are stored in lower case, but clients search for their own spelling.
        Some(_) if all.contains(&section) => {
            Ok(render(&section).replacen(&name.to_lowercase(), name, 1))
        }
        Some((subsystem, target)) => Err(config_error(format!(
            "there is no target `{target}` for subsystem `{subsystem}`"
        ))),
    }
}

fn config_error(reason: impl ToString) -> S3Error {
    S3Error::new(ErrorCode::XMinioConfigError, reason.to_string())
}

fn no_such_revision() -> S3Error {
    let reason =
        "No settings revision has this ID. List the revisions with `admin config history`.";
    S3Error::new(ErrorCode::XMinioAdminInvalidArgument, reason)
}

/// Returns the settings stored in the cluster state.
pub(crate) fn stored_settings(ctx: &AdminContext) -> Settings {
    Settings::from_stored(&ctx.state.settings.current.text)
}

/// Returns the default section of a subsystem, and all named ones in `settings` or in this node's
/// environment.
pub(crate) fn sections(
    subsystem: &'static Group,
    settings: &Settings,
    ctx: &AdminContext,
) -> BTreeSet<Section> {
    let default = Section::default_for(subsystem);
    let endpoint = subsystem.endpoint().into_iter();
    let targets = endpoint.flat_map(|key| ctx.deployment.env_targets(&default.env_name(key)));
    let from_env = targets.filter_map(|target| {
        let target = target.strip_prefix('_')?;
        Section::parse(&format!("{}:{target}", subsystem.name)).ok()
    });
    let from_env: BTreeSet<Section> = from_env.collect();
    let stored = settings.sections(subsystem).cloned();
    stored.chain(from_env).chain([default]).collect()
}

/// Formats a section with defaults filled in. Overriding environment variables precede it as
/// comments.
fn format_section(
    section: &Section,
    settings: &Settings,
    ctx: &AdminContext,
    with_secrets: bool,
) -> String {
    let values = settings.section(section);
    let keys = section.subsystem.runtime_keys();
    let variables = keys.clone().filter_map(|key| {
        let (name, value) = ctx.deployment.env_override(&section.env_name(key))?;
        Some(format!("# {name}={}\n", key.redact(&value)))
    });
    let value = |key: &'static Key| {
        let value = values.and_then(|values| values.get(key));
        let value = value.map_or(key.default, String::as_str);
        let displayed = if with_secrets {
            value
        } else {
            key.redact(value)
        };
        (key.name, displayed)
    };
    let text: String = variables.collect();
    // Tuning without effect appears only once it is set.
    let stored = values.into_iter().flat_map(|values| values.keys().copied());
    let tuning = stored.filter(|key| !section.subsystem.keys.contains(*key));
    let values = keys
        .chain(tuning)
        .map(value)
        .filter(|pair| *pair != (target::COMMENT.name, ""));
    text + &format_line(section, values) + "\n"
}

async fn replace(ctx: &AdminContext, force: bool, new: Settings) -> Result<AdminResponse, S3Error> {
    let warning = new.warning();
    let updated = commit_settings(ctx, force, |settings| {
        *settings = new;
        Ok(())
    });
    Ok(with_warning(updated.await?, warning.as_deref()))
}

/// Validates and commits a settings change. It is in effect on all nodes when this returns.
pub(crate) async fn update_settings(
    ctx: &AdminContext,
    change: impl FnOnce(&mut Settings) -> Result<(), S3Error>,
) -> Result<AdminResponse, S3Error> {
    commit_settings(ctx, false, change).await
}

async fn commit_settings(
    ctx: &AdminContext,
    force: bool,
    change: impl FnOnce(&mut Settings) -> Result<(), S3Error>,
) -> Result<AdminResponse, S3Error> {
    let old = stored_settings(ctx);
    let mut settings = old.clone();
    change(&mut settings)?;
    validate(&mut settings, &old, ctx)?;
    if !force {
        check_tolerance(&settings, ctx)?;
    }
    if disables_root(&settings) && !disables_root(&old) {
        check_other_administrator(ctx).await?;
    }
    let probed = ctx.deployment.probe_providers(&old, &settings).await;
    probed.map_err(config_error)?;
    let revision = Revision {
        id: ctx.state.settings.current.id,
        since_ms: 0,
        text: settings.to_string(),
    };
    propose(SettingsChange::Set(revision), ctx).await?;
    let mut response = empty_response();
    let applied = HeaderValue::from_static("true");
    response.headers_mut().insert(APPLIED_HEADER, applied);
    Ok(response)
}

/// Restores the redacted secrets of new settings, and checks that nodes can apply them.
fn validate(settings: &mut Settings, old: &Settings, ctx: &AdminContext) -> Result<(), S3Error> {
    settings.restore_secrets(old).map_err(config_error)?;
    check_size(settings, ctx.state.format_level)?;
    check_new_endpoints(settings, old)?;
    let checked = ctx.deployment.validate_settings(settings);
    checked.map_err(|reason| config_error(settings.replace_env_names(&reason)))
}

/// Fails if the cluster state would reject the settings for their size.
fn check_size(settings: &Settings, level: FormatLevel) -> Result<(), S3Error> {
    let len = settings.to_string().len();
    let max = cluster_state::Settings::text_len_max(level);
    if len <= max {
        return Ok(());
    }
    let remedy = if len <= cluster_state::Settings::text_len_max(FormatLevel::NEWEST) {
        "To raise it, update all nodes, then run `sarsen admin update finalize`."
    } else {
        "Remove unused targets, or configure some with environment variables."
    };
    let max = format_size(max as u64);
    let message = format!("The settings would have {len} bytes, and the limit is {max}. {remedy}");
    Err(S3Error::new(ErrorCode::XMinioAdminConfigTooLarge, message))
}

/// Fails if new objects would survive fewer failures with validated settings.
fn check_tolerance(settings: &Settings, ctx: &AdminContext) -> Result<(), S3Error> {
    let Some(loss) = ctx.deployment.tolerance_loss(settings) else {
        return Ok(());
    };
    let message =
        format!("{loss} To confirm, make the change with `sarsen admin config` and --force.");
    Err(S3Error::new(ErrorCode::PreconditionFailed, message))
}

/// Returns whether validated settings have `api root_access=off`, in any of its spellings.
fn disables_root(settings: &Settings) -> bool {
    settings.get(&api::ROOT_ACCESS) == Some(false)
}

/// Rejects a link-local address for an external service, unless it is already stored.
fn check_new_endpoints(settings: &Settings, old: &Settings) -> Result<(), S3Error> {
    for endpoint in settings.endpoints() {
        let (section, key, address) = endpoint;
        if is_link_local_endpoint(address) && !old.endpoints().any(|stored| stored == endpoint) {
            let reason = format!(
                "{section} {}: link-local addresses are not allowed",
                key.name
            );
            return Err(config_error(reason));
        }
    }
    Ok(())
}

/// Fails unless the caller or a local user could turn root access on again.
async fn check_other_administrator(ctx: &AdminContext) -> Result<(), S3Error> {
    if matches!(ctx.requester.identity(), Identity::User(..)) {
        return Ok(());
    }
    let users = ctx.state.identities.users.iter();
    // The record of an LDAP user outlives the configuration that lets the user sign in.
    for (name, _) in users.filter(|(_, user)| user.login.is_none()) {
        ctx.requester.yield_if_busy().await;
        let name = Some(name.as_str());
        let keys = ctx.base_conditions.clone();
        let user = ctx
            .requester
            .simulate_other(&ctx.state, name, keys, ctx.now);
        if user.is_some_and(|user| {
            user.is_allowed(Action::ConfigUpdate, &Resource::Service, &user.context)
        }) {
            return Ok(());
        }
    }
    Err(config_error(
        "root_access=off would leave no administrator. Attach the consoleAdmin policy to an enabled \
         user, or run this command as an OIDC or LDAP administrator.",
    ))
}

async fn propose(change: SettingsChange, ctx: &AdminContext) -> Result<(), S3Error> {
    let now_ms = ctx.now.as_millis();
    ctx.propose(Command::Settings { change, now_ms }).await
}

async fn history(count: usize, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let history = &ctx.state.settings.history;
    let entries = history.iter().skip(history.len().saturating_sub(count));
    let entries = entries.map(|revision| ConfigHistoryEntry {
        restore_id: revision.id.to_string(),
        create_time: format_time(revision.since_ms),
        data: Settings::from_stored(&revision.text).to_redacted_string(),
    });
    ctx.encrypted_json_response(&entries.collect::<Vec<_>>())
        .await
}

fn help(
    subsystem: &str,
    key: &str,
    variables: bool,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    if subsystem.is_empty() {
        let subsystem = |def: &'static Group| KeyHelp {
            key: def.name.to_owned(),
            kind: String::new(),
            description: def.description.to_owned(),
            optional: true,
            multiple_targets: def.has_targets(),
            ..KeyHelp::default()
        };
        return json_response(&ConfigHelp {
            keys_help: subsystems().map(subsystem).collect(),
            ..ConfigHelp::default()
        });
    }
    let section = Section::parse(subsystem).map_err(config_error)?;
    let keys = match key {
        "" => section.subsystem.runtime_keys().collect(),
        key => vec![section.key(key).map_err(config_error)?],
    };
    let key_help = |key: &'static Key| KeyHelp {
        key: if variables {
            format!("MINIO_{}", section.env_name(key))
        } else {
            key.name.to_owned()
        },
        kind: key.kind.to_owned(),
        description: key.help(),
        optional: !key.is_required(),
        // `mc` rejects a response with fields that it does not know.
        label: if ctx.is_console {
            key.label()
        } else {
            String::new()
        },
        default_text: match (key.default, key.if_unset) {
            _ if !ctx.is_console => String::new(),
            ("", text) if text != "none" && !key.is_required() => text.replace('`', ""),
            (value, _) => value.to_owned(),
        },
        compatibility_only: ctx.is_console && key.is_compatibility_only,
        multiple_targets: section.subsystem.has_targets(),
    };
    json_response(&ConfigHelp {
        sub_sys: section.subsystem.name.to_owned(),
        description: section.subsystem.description.to_owned(),
        multiple_targets: section.subsystem.has_targets(),
        keys_help: keys.into_iter().map(key_help).collect(),
    })
}
