//! `mc idp`: identity provider configuration. It edits the same settings as `mc admin config`.

use admin_types::config::{IdpConfig, IdpSetting, IdpSummary};
use admin_types::routes;
use s3_types::{ErrorCode, S3Error};
use settings::table::identity_openid;
use settings::{DEFAULT_TARGET, Group, Key, Section, Settings, subsystems};
use sts::ROLE_ARN_PREFIX;

use crate::config::{commit_settings, config_error, sections, stored_settings};
use crate::context::AdminContext;
use crate::handler::Handler;

/// Prefix of the names of identity provider subsystems.
const PREFIX: &str = "identity_";

/// Key of the derived role ARN, which clients specify to get a provider's role policies.
const ROLE_KEY: &str = "roleARN";

fn kind(subsystem: &Group) -> String {
    subsystem.name.trim_start_matches(PREFIX).to_owned()
}

fn find_subsystem(kind: &str) -> Result<&'static Group, S3Error> {
    let subsystem = subsystems().find(|def| def.name.strip_prefix(PREFIX) == Some(kind));
    subsystem.ok_or_else(|| ErrorCode::XMinioAdminConfigInvalidIDPType.into())
}

fn find_section(kind: &str, name: &str) -> Result<Section, S3Error> {
    Section::parse(&format!("{}:{name}", find_subsystem(kind)?.name)).map_err(config_error)
}

impl Handler for routes::ListProviders {
    fn validate(&self) -> Result<(), S3Error> {
        find_subsystem(&self.kind).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<Vec<IdpSummary>, S3Error> {
        let (subsystem, settings) = (find_subsystem(&self.kind)?, stored_settings(ctx));
        let sections = sections(subsystem, &settings, ctx).into_iter();
        let entries = sections.filter_map(|section| list_entry(section, &settings, ctx));
        Ok(entries.collect())
    }
}

impl Handler for routes::GetProvider {
    fn validate(&self) -> Result<(), S3Error> {
        find_section(&self.kind, &self.name).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<IdpConfig, S3Error> {
        let section = find_section(&self.kind, &self.name)?;
        let settings = stored_settings(ctx);
        let info = IdpConfig {
            kind: kind(section.subsystem),
            info: effective_values(&section, &settings, ctx),
            name: section.target,
        };
        if info.info.is_empty() && info.name != DEFAULT_TARGET {
            return Err(ErrorCode::XMinioAdminNoSuchConfigTarget.into());
        }
        Ok(info)
    }
}

impl Handler for routes::AddProvider {
    fn validate(&self) -> Result<(), S3Error> {
        find_section(&self.kind, &self.name).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let section = find_section(&self.kind, &self.name)?;
        let settings = stored_settings(ctx);
        if settings.section(&section).is_some() {
            return Err(ErrorCode::XMinioAdminConfigIDPCfgNameAlreadyExists.into());
        }
        let line = config_line(&section, ctx).await?;
        commit_settings(ctx, false, |settings| {
            settings.set(&line).map_err(config_error)?;
            let values = settings.section(&section);
            match section.subsystem.endpoint() {
                Some(endpoint) if values.is_none_or(|values| !values.contains_key(endpoint)) => {
                    Err(config_error(format!("{section} needs {}", endpoint.name)))
                }
                _ => Ok(()),
            }
        })
        .await
    }
}

impl Handler for routes::UpdateProvider {
    fn validate(&self) -> Result<(), S3Error> {
        find_section(&self.kind, &self.name).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let section = find_section(&self.kind, &self.name)?;
        let settings = stored_settings(ctx);
        if effective_values(&section, &settings, ctx).is_empty() {
            return Err(ErrorCode::XMinioAdminConfigIDPCfgNameDoesNotExist.into());
        }
        let line = config_line(&section, ctx).await?;
        commit_settings(ctx, false, |settings| {
            settings.set(&line).map_err(config_error)
        })
        .await
    }
}

impl Handler for routes::RemoveProvider {
    fn validate(&self) -> Result<(), S3Error> {
        find_section(&self.kind, &self.name).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let section = find_section(&self.kind, &self.name)?;
        let settings = stored_settings(ctx);
        if settings.section(&section).is_none() {
            if !effective_values(&section, &settings, ctx).is_empty() {
                let reason = "The provider is configured by environment variables and cannot be \
                              removed. Disable it instead.";
                return Err(S3Error::new(ErrorCode::XMinioConfigError, reason));
            }
            if section.target != DEFAULT_TARGET {
                return Err(ErrorCode::XMinioAdminNoSuchConfigTarget.into());
            }
        }
        commit_settings(ctx, false, |settings| {
            settings.reset(&section.to_string()).map_err(config_error)
        })
        .await
    }
}

/// Converts the request body into a settings line for `section`.
async fn config_line(section: &Section, ctx: &AdminContext) -> Result<String, S3Error> {
    let pairs = ctx.decrypt_text_body().await?;
    Ok(format!("{section} {}", pairs.trim()))
}

/// Returns `None` if the provider is not configured.
fn list_entry(section: Section, settings: &Settings, ctx: &AdminContext) -> Option<IdpSummary> {
    let info = effective_values(&section, settings, ctx);
    let value = |name: &str| info.iter().find(|value| value.key == name);
    let enable = identity_openid::ENABLE;
    let is_off = value(enable.name).and_then(|setting| enable.parse(&setting.value)) == Some(false);
    Some(IdpSummary {
        role_arn: value(ROLE_KEY).map(|value| value.value.clone()),
        kind: kind(section.subsystem),
        enabled: value(section.subsystem.endpoint()?.name).is_some() && !is_off,
        name: (!info.is_empty()).then_some(section.target)?,
    })
}

/// Returns the values in effect on this node, with secrets redacted.
fn effective_values(section: &Section, settings: &Settings, ctx: &AdminContext) -> Vec<IdpSetting> {
    let values = settings.section(section);
    let value = |key: &'static Key| {
        let variable = ctx.admin.config.env_override(&section.env_name(key));
        let stored = || values.and_then(|values| values.get(key)).cloned();
        let is_env = variable.is_some();
        let value = variable.map(|variable| variable.value).or_else(stored)?;
        Some(IdpSetting {
            key: key.name.to_owned(),
            value: key.redact(&value).to_owned(),
            is_cfg: true,
            is_env,
        })
    };
    let mut info: Vec<IdpSetting> = section.subsystem.runtime_keys().filter_map(value).collect();
    if info
        .iter()
        .any(|value| value.key == identity_openid::ROLE_POLICY.name)
    {
        let name = Some(&*section.target).filter(|name| *name != DEFAULT_TARGET);
        info.push(IdpSetting {
            key: ROLE_KEY.to_owned(),
            value: format!("{ROLE_ARN_PREFIX}{}", name.unwrap_or_default()),
            is_cfg: false,
            is_env: false,
        });
    }
    info
}
