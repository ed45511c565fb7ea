//! `mc admin config`: cluster-wide settings stored in the cluster state.
//!
//! An environment variable overrides the stored setting on the node where it is set.

mod idp;
mod providers;

use std::collections::BTreeSet;

use admin_types::config::{ConfigHelp, ConfigHistoryEntry, KeyHelp};
use admin_types::routes;
use auth::{Action, Identity, Resource};
use cluster_state::{Command, FormatLevel, Revision, SettingsChange, Subject};
use http_client::is_link_local_endpoint;
use s3_types::{ErrorCode, S3Error};
use settings::table::{api, target};
use settings::{Group, Key, Section, Settings, format_line, subsystems};
use types::format_size;

use crate::context::AdminContext;
use crate::handler::Handler;
use crate::layout::parity::describe_loss;
use crate::response::{AdminResponse, confidential_response, format_time, json_response};

/// Response header that indicates that no restart is needed.
const APPLIED_HEADER: &str = "x-minio-config-applied";
/// Number of revisions listed if the request has no `count`.
const DEFAULT_HISTORY_COUNT: usize = 10;
/// Maximum number of buckets that a warning names.
const NAMED_BUCKETS_MAX: usize = 20;

impl Handler for routes::GetSettings {
    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        // An empty key lists the subsystems.
        if self.key.is_empty() {
            return json_response(&list_subsystems());
        }
        ctx.report_revision(Subject::Settings);
        Ok(confidential_response(get(&self.key, ctx)?.into_bytes()))
    }
}

impl Handler for routes::SetSettings {
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let text = Self::read_body(ctx).await?;
        let warning = Settings::parse(&text).map_err(config_error)?.warning();
        let set = |settings: &mut Settings| settings.set_all(&text).map_err(config_error);
        commit_settings(ctx, self.force, set).await?;
        ctx.warn(warning.as_deref());
        Ok(())
    }
}

impl Handler for routes::ValidateSettings {
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let text = Self::read_body(ctx).await?;
        let old = stored_settings(ctx);
        let mut settings = old.clone();
        settings.set_all(&text).map_err(config_error)?;
        validate(&mut settings, &old, ctx)?;
        check_confirmation(&settings, None, ctx)
    }
}

impl Handler for routes::ResetSettings {
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let text = Self::read_body(ctx).await?;
        let name = text.split_whitespace().next().unwrap_or_default();
        let section = Section::parse(name).map_err(config_error)?;
        if !sections(section.subsystem, &stored_settings(ctx), ctx).contains(&section) {
            let message = format!("sub-system {name} already deleted or does not exist");
            return Err(S3Error::new(ErrorCode::XMinioConfigNotFoundError, message));
        }
        commit_settings(ctx, self.force, |settings| {
            settings.reset(&text).map_err(config_error)
        })
        .await
    }
}

impl Handler for routes::ClearSettingsHistory {
    fn validate(&self) -> Result<(), S3Error> {
        parse_cleared(&self.id).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        propose(SettingsChange::ClearHistory(parse_cleared(&self.id)?), ctx).await
    }
}

impl Handler for routes::RestoreSettings {
    fn validate(&self) -> Result<(), S3Error> {
        parse_revision(&self.id).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let id = parse_revision(&self.id)?;
        let mut history = ctx.state.settings.history.iter();
        let entry = history.find(|revision| revision.id == id);
        let entry = entry.ok_or_else(no_such_revision)?;
        replace(
            ctx,
            self.force,
            Settings::parse(&entry.text).map_err(config_error)?,
        )
        .await
    }
}

impl Handler for routes::ExportSettings {
    async fn handle(self, ctx: &AdminContext) -> Result<String, S3Error> {
        let settings = stored_settings(ctx);
        let all = subsystems();
        let all = all.flat_map(|subsystem_def| sections(subsystem_def, &settings, ctx));
        let all: BTreeSet<Section> = all.chain(settings.all_sections().cloned()).collect();
        // Secrets are included, so that the export can be imported again.
        let lines = all
            .iter()
            .map(|section| format_section(section, &settings, ctx, true));
        Ok(lines.collect())
    }
}

impl Handler for routes::ImportSettings {
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let text = Self::read_body(ctx).await?;
        replace(
            ctx,
            self.force,
            Settings::import(&text).map_err(config_error)?,
        )
        .await
    }
}

fn parse_revision(id: &str) -> Result<u64, S3Error> {
    id.parse().map_err(|_| no_such_revision())
}

/// Returns the revision to delete, or `None` for all.
fn parse_cleared(id: &str) -> Result<Option<u64>, S3Error> {
    (id != "all").then(|| parse_revision(id)).transpose()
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
    let targets = endpoint.flat_map(|key| ctx.admin.config.env_targets(&default.env_name(key)));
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
        let variable = ctx.admin.config.env_override(&section.env_name(key))?;
        Some(format!(
            "# {}={}\n",
            variable.name,
            key.redact(&variable.value)
        ))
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

async fn replace(ctx: &AdminContext, force: bool, new: Settings) -> Result<(), S3Error> {
    let warning = new.warning();
    let updated = commit_settings(ctx, force, |settings| {
        *settings = new;
        Ok(())
    });
    updated.await?;
    ctx.warn(warning.as_deref());
    Ok(())
}

/// Validates and commits a settings change. It is in effect on all nodes when this returns.
///
/// `force` confirms a change that lowers the fault tolerance, or in the console stops uploads.
async fn commit_settings(
    ctx: &AdminContext,
    force: bool,
    change: impl FnOnce(&mut Settings) -> Result<(), S3Error>,
) -> Result<(), S3Error> {
    let old = stored_settings(ctx);
    let mut settings = old.clone();
    change(&mut settings)?;
    validate(&mut settings, &old, ctx)?;
    let stopped_uploads = describe_stopped_uploads(&settings, ctx);
    if !force {
        // Other clients may have no means to confirm, and get a warning instead.
        let unconfirmed = stopped_uploads.as_deref().filter(|_| ctx.is_console);
        check_confirmation(&settings, unconfirmed, ctx)?;
    }
    if disables_root(&settings) && !disables_root(&old) {
        check_other_administrator(ctx).await?;
    }
    let probed = providers::probe_changed(&old, &settings, &ctx.admin).await;
    probed.map_err(config_error)?;
    let revision = Revision {
        id: ctx.state.settings.current.id,
        since_ms: 0,
        text: settings.to_string(),
    };
    propose(SettingsChange::Set(revision), ctx).await?;
    ctx.set_header(APPLIED_HEADER, "true");
    ctx.warn(stopped_uploads.as_deref());
    Ok(())
}

/// Restores the redacted secrets of new settings, and checks that nodes can apply them.
fn validate(settings: &mut Settings, old: &Settings, ctx: &AdminContext) -> Result<(), S3Error> {
    settings.restore_secrets(old).map_err(config_error)?;
    check_size(settings, ctx.state.format_level)?;
    check_new_endpoints(settings, old)?;
    let checked = ctx
        .admin
        .node
        .validate_settings(&ctx.admin.config, settings);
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

/// Names the buckets whose default retention exceeds a changed maximum.
fn describe_stopped_uploads(settings: &Settings, ctx: &AdminContext) -> Option<String> {
    let config = ctx.admin.config.with_settings(settings).ok()?;
    let guardrails = config.trust.guardrails;
    let current = ctx.requester.guardrails().max_retention;
    let max = guardrails
        .max_retention
        .filter(|max| Some(*max) != current)?;
    let mut names = Vec::new();
    for (name, bucket) in &ctx.state.buckets {
        let lock = bucket.object_lock;
        if lock.is_some_and(|lock| guardrails.check_default_retention(lock).is_err()) {
            names.push(name.to_string());
        }
    }
    let omitted = names.len().saturating_sub(NAMED_BUCKETS_MAX);
    names.truncate(NAMED_BUCKETS_MAX);
    names.extend((omitted > 0).then(|| format!("and {omitted} more")));
    (!names.is_empty()).then(|| {
        format!(
            "With a maximum retention of {max}, uploads to these buckets fail until their default \
             retention is shortened: {}.",
            names.join(", ")
        )
    })
}

/// Fails if new objects would survive fewer failures with validated settings, or if the change has
/// another `consequence` that needs a confirmation.
fn check_confirmation(
    settings: &Settings,
    consequence: Option<&str>,
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    let node = &ctx.admin.node;
    let config = ctx.admin.config.with_settings(settings).ok();
    let parity = config.map(|config| node.effective_parity(config.parity, Some(settings)));
    let loss = parity.and_then(|parity| describe_loss(node, parity));
    let loss = Vec::from_iter(loss.as_deref().into_iter().chain(consequence)).join(" ");
    if loss.is_empty() {
        return Ok(());
    }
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

impl Handler for routes::ListSettingsHistory {
    async fn handle(self, ctx: &AdminContext) -> Result<Vec<ConfigHistoryEntry>, S3Error> {
        ctx.report_revision(Subject::Settings);
        let count = self.count.map_or(DEFAULT_HISTORY_COUNT, |count| {
            usize::try_from(count).unwrap_or(usize::MAX)
        });
        let history = &ctx.state.settings.history;
        let entries = history.iter().skip(history.len().saturating_sub(count));
        let entries = entries.map(|revision| ConfigHistoryEntry {
            restore_id: revision.id.to_string(),
            create_time: format_time(revision.since_ms),
            data: Settings::from_stored(&revision.text).to_redacted_string(),
        });
        Ok(entries.collect())
    }
}

impl Handler for routes::GetSettingsHelp {
    async fn handle(self, ctx: &AdminContext) -> Result<ConfigHelp, S3Error> {
        if self.subsystem.is_empty() {
            return Ok(list_subsystems());
        }
        let section = Section::parse(&self.subsystem).map_err(config_error)?;
        let keys = match self.key.as_str() {
            "" => section.subsystem.runtime_keys().collect(),
            key => vec![section.key(key).map_err(config_error)?],
        };
        let key_help = |key: &'static Key| KeyHelp {
            key: if self.env {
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
        Ok(ConfigHelp {
            sub_sys: section.subsystem.name.to_owned(),
            description: section.subsystem.description.to_owned(),
            multiple_targets: section.subsystem.has_targets(),
            keys_help: keys.into_iter().map(key_help).collect(),
        })
    }
}

fn list_subsystems() -> ConfigHelp {
    let subsystem = |def: &'static Group| KeyHelp {
        key: def.name.to_owned(),
        kind: String::new(),
        description: def.description.to_owned(),
        optional: true,
        multiple_targets: def.has_targets(),
        ..KeyHelp::default()
    };
    ConfigHelp {
        keys_help: subsystems().map(subsystem).collect(),
        ..ConfigHelp::default()
    }
}
