//! `mc idp`: who else says who may have sessions. The same settings as `mc admin config` has.

use http::Method;
use s3wire::{ErrorCode, S3Error};
use serde::Serialize;

use crate::call::{Answer, Call};
use crate::configure::{change, kept, sections};
use crate::openid::ROLE;
use crate::settings::{FIRST, Key, PLACES, SUBSYSTEMS, Section, Settings, Subsystem, wrong};

/// Before the kind of providers, in the names of their subsystems.
const PREFIX: &str = "identity_";

/// What guests ask for who want the policies of a provider's role. It follows from the rest.
const ROLE_KEY: &str = "roleARN";

/// What is to be done about a provider, or about all of a kind.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Add(Section),
    Update(Section),
    Remove(Section),
    Info(Section),
    List(&'static Subsystem),
}

#[derive(Serialize)]
struct Listed {
    #[serde(rename = "type")]
    kind: &'static str,
    name: String,
    enabled: bool,
    #[serde(rename = "roleARN", skip_serializing_if = "Option::is_none")]
    role: Option<String>,
}

#[derive(Serialize)]
struct Info {
    #[serde(rename = "type")]
    kind: &'static str,
    name: String,
    info: Vec<Value>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Value {
    key: &'static str,
    value: String,
    is_cfg: bool,
    is_env: bool,
}

fn kind(subsystem: &Subsystem) -> &'static str {
    subsystem.name.trim_start_matches(PREFIX)
}

impl Order {
    /// Reads what follows `idp-config/`. `None` if there is no such thing here.
    pub(crate) fn parse(method: &Method, path: &str) -> Result<Option<Self>, S3Error> {
        let (of, name) = path.split_once('/').unwrap_or((path, ""));
        let mut kinds = SUBSYSTEMS.iter();
        let subsystem = kinds.find(|known| known.name.strip_prefix(PREFIX) == Some(of));
        let subsystem = subsystem.ok_or(ErrorCode::XMinioAdminConfigInvalidIDPType)?;
        if name.is_empty() {
            return Ok((*method == Method::GET).then_some(Self::List(subsystem)));
        }
        let section = Section::parse(&format!("{}:{name}", subsystem.name))?;
        Ok(match method.as_str() {
            "GET" => Some(Self::Info(section)),
            "PUT" => Some(Self::Add(section)),
            "POST" => Some(Self::Update(section)),
            "DELETE" => Some(Self::Remove(section)),
            _ => None,
        })
    }

    pub(crate) async fn act(self, call: &Call) -> Result<Answer, S3Error> {
        let settings = kept(call);
        let is_set = |section: &Section| settings.section(section).is_some();
        let is_known = |section: &Section| !info(section, &settings, call).is_empty();
        match self {
            Self::List(subsystem) => {
                let sections = sections(subsystem, &settings, call).into_iter();
                let listed = sections.filter_map(|section| listed(section, &settings, call));
                call.secret_answer(&listed.collect::<Vec<_>>()).await
            }
            Self::Info(section) => {
                let info = Info {
                    kind: kind(section.subsystem),
                    info: info(&section, &settings, call),
                    name: section.target,
                };
                if info.info.is_empty() {
                    return Err(ErrorCode::XMinioAdminNoSuchConfigTarget.into());
                }
                call.secret_answer(&info).await
            }
            Self::Remove(section) if !is_set(&section) && is_known(&section) => {
                let why = "Variables of nodes name it. It can be disabled.";
                Err(S3Error::new(ErrorCode::XMinioConfigError, why))
            }
            Self::Remove(section) if !is_set(&section) => {
                Err(ErrorCode::XMinioAdminNoSuchConfigTarget.into())
            }
            Self::Add(section) if is_set(&section) => {
                Err(ErrorCode::XMinioAdminConfigIDPCfgNameAlreadyExists.into())
            }
            Self::Update(section) if !is_known(&section) => {
                Err(ErrorCode::XMinioAdminConfigIDPCfgNameDoesNotExist.into())
            }
            Self::Remove(section) => {
                change(call, |settings| settings.reset(&section.to_string())).await
            }
            Self::Update(section) => {
                let line = line(&section, call).await?;
                change(call, |settings| settings.set(&line)).await
            }
            Self::Add(section) => {
                let line = line(&section, call).await?;
                change(call, |settings| {
                    settings.set(&line)?;
                    let mut keys = section.subsystem.keys.iter();
                    let place = keys.find(|key| PLACES.contains(&key.name));
                    let values = settings.section(&section);
                    match place {
                        Some(place) if values.is_none_or(|values| !values.contains_key(place)) => {
                            Err(wrong(format!("{section} needs {}", place.name)))
                        }
                        _ => Ok(()),
                    }
                })
                .await
            }
        }
    }
}

/// What is said of a provider, as settings are written.
async fn line(section: &Section, call: &Call) -> Result<String, S3Error> {
    let pairs = call.opened_text().await?;
    Ok(format!("{section} {}", pairs.trim()))
}

/// `None` if nothing is known of it.
fn listed(section: Section, settings: &Settings, call: &Call) -> Option<Listed> {
    let info = info(&section, settings, call);
    let value = |name: &str| info.iter().find(|value| value.key == name);
    let is_off = value("enable").is_some_and(|value| {
        let value = value.value.to_ascii_lowercase();
        matches!(
            &*value,
            "off" | "false" | "0" | "no" | "disable" | "disabled"
        )
    });
    Some(Listed {
        role: value(ROLE_KEY).map(|value| value.value.clone()),
        kind: kind(section.subsystem),
        enabled: PLACES.iter().any(|name| value(name).is_some()) && !is_off,
        name: Some(section.target).filter(|_| !info.is_empty())?,
    })
}

/// What counts on this node.
fn info(section: &Section, settings: &Settings, call: &Call) -> Vec<Value> {
    let values = settings.section(section);
    let value = |key: &'static Key| {
        let variable = call.deployment.variable(&section.variable(key));
        let kept = || values.and_then(|values| values.get(key)).cloned();
        let is_env = variable.is_some();
        let value = variable.map(|(_, value)| value).or_else(kept)?;
        Some(Value {
            key: key.name,
            value: key.shown(&value).to_owned(),
            // And not something that follows from others.
            is_cfg: true,
            is_env,
        })
    };
    let mut info: Vec<Value> = section.subsystem.keys.iter().filter_map(value).collect();
    if info.iter().any(|value| value.key == "role_policy") {
        let name = Some(&*section.target).filter(|name| *name != FIRST);
        info.push(Value {
            key: ROLE_KEY,
            value: format!("{ROLE}{}", name.unwrap_or_default()),
            is_cfg: false,
            is_env: false,
        });
    }
    info
}
