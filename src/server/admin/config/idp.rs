//! `mc idp`: identity provider configuration. It edits the same settings as `mc admin config`.

use admin_types::config::{IdpConfig, IdpSetting, IdpSummary};
use http::Method;
use s3_types::{ErrorCode, S3Error};
use settings::table::identity_openid;
use settings::{DEFAULT_TARGET, Group, Key, Section, Settings, subsystems};

use crate::config::{config_error, sections, stored_settings, update_settings};
use crate::context::AdminContext;
use crate::providers::ROLE_ARN_PREFIX;
use crate::response::AdminResponse;

/// Prefix of the names of identity provider subsystems.
const PREFIX: &str = "identity_";

/// Key of the derived role ARN, which clients specify to get a provider's role policies.
const ROLE_KEY: &str = "roleARN";

/// An operation on identity provider configuration.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum IdpOp {
    Add(Section),
    Update(Section),
    Remove(Section),
    Info(Section),
    List(&'static Group),
}

fn kind(subsystem: &Group) -> String {
    subsystem.name.trim_start_matches(PREFIX).to_owned()
}

impl IdpOp {
    /// Parses the path after `idp-config/`. Returns `None` for an unknown route.
    pub(crate) fn parse(method: &Method, path: &str) -> Result<Option<Self>, S3Error> {
        let (idp_type, name) = path.split_once('/').unwrap_or((path, ""));
        let mut kinds = subsystems();
        let subsystem = kinds.find(|def| def.name.strip_prefix(PREFIX) == Some(idp_type));
        let subsystem = subsystem.ok_or(ErrorCode::XMinioAdminConfigInvalidIDPType)?;
        if name.is_empty() {
            return Ok((*method == Method::GET).then_some(Self::List(subsystem)));
        }
        let section =
            Section::parse(&format!("{}:{name}", subsystem.name)).map_err(config_error)?;
        Ok(match method.as_str() {
            "GET" => Some(Self::Info(section)),
            "PUT" => Some(Self::Add(section)),
            "POST" => Some(Self::Update(section)),
            "DELETE" => Some(Self::Remove(section)),
            _ => None,
        })
    }

    pub(crate) async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let settings = stored_settings(ctx);
        let is_set = |section: &Section| settings.section(section).is_some();
        let is_known = |section: &Section| !effective_values(section, &settings, ctx).is_empty();
        match self {
            Self::List(subsystem) => {
                let sections = sections(subsystem, &settings, ctx).into_iter();
                let entries = sections.filter_map(|section| list_entry(section, &settings, ctx));
                ctx.encrypted_json_response(&entries.collect::<Vec<_>>())
                    .await
            }
            Self::Info(section) => {
                let info = IdpConfig {
                    kind: kind(section.subsystem),
                    info: effective_values(&section, &settings, ctx),
                    name: section.target,
                };
                if info.info.is_empty() && info.name != DEFAULT_TARGET {
                    return Err(ErrorCode::XMinioAdminNoSuchConfigTarget.into());
                }
                ctx.encrypted_json_response(&info).await
            }
            Self::Remove(section) if !is_set(&section) && is_known(&section) => {
                let reason = "The provider is configured by environment variables and cannot be removed. \
                     Disable it instead.";
                Err(S3Error::new(ErrorCode::XMinioConfigError, reason))
            }
            Self::Remove(section) if !is_set(&section) && section.target != DEFAULT_TARGET => {
                Err(ErrorCode::XMinioAdminNoSuchConfigTarget.into())
            }
            Self::Add(section) if is_set(&section) => {
                Err(ErrorCode::XMinioAdminConfigIDPCfgNameAlreadyExists.into())
            }
            Self::Update(section) if !is_known(&section) => {
                Err(ErrorCode::XMinioAdminConfigIDPCfgNameDoesNotExist.into())
            }
            Self::Remove(section) => {
                update_settings(ctx, |settings| {
                    settings.reset(&section.to_string()).map_err(config_error)
                })
                .await
            }
            Self::Update(section) => {
                let line = config_line(&section, ctx).await?;
                update_settings(ctx, |settings| settings.set(&line).map_err(config_error)).await
            }
            Self::Add(section) => {
                let line = config_line(&section, ctx).await?;
                update_settings(ctx, |settings| {
                    settings.set(&line).map_err(config_error)?;
                    let values = settings.section(&section);
                    match section.subsystem.endpoint() {
                        Some(endpoint)
                            if values.is_none_or(|values| !values.contains_key(endpoint)) =>
                        {
                            Err(config_error(format!("{section} needs {}", endpoint.name)))
                        }
                        _ => Ok(()),
                    }
                })
                .await
            }
        }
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
        let variable = ctx.deployment.env_override(&section.env_name(key));
        let stored = || values.and_then(|values| values.get(key)).cloned();
        let is_env = variable.is_some();
        let value = variable.map(|(_, value)| value).or_else(stored)?;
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
