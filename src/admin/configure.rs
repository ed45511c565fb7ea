//! `mc admin config`: settings of all nodes, which the ledger keeps. A variable of a node goes before them there.

use std::collections::BTreeSet;

use http::{HeaderValue, Method};
use ledger::{Command, Revision, SettingsChange};
use s3wire::{ErrorCode, Query, S3Error};
use serde::Serialize;

use crate::call::{Answer, Call, answer, done, time};
use crate::settings::{
    COMMENT, Key, PLACES, SUBSYSTEMS, Section, Settings, Subsystem, line, wrong,
};

/// Says that nothing has to be restarted.
const APPLIED: &str = "x-minio-config-applied";
/// So many revisions are told of, where nobody says how many.
const HISTORY: usize = 10;

/// What is asked about settings.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// All of a subsystem, or one of several.
    Get(String),
    Set,
    Reset,
    /// What there is: all subsystems, the keys of one, or one of them; and whether variables are asked for.
    Help(String, String, bool),
    /// The last ones that were set, as many at most.
    History(usize),
    /// One revision is to be forgotten, or all.
    Forget(Option<u64>),
    Restore(u64),
    Export,
    Import,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Help {
    sub_sys: &'static str,
    description: &'static str,
    multiple_targets: bool,
    keys_help: Vec<HelpKey>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct HelpKey {
    key: String,
    #[serde(rename = "type")]
    kind: &'static str,
    description: &'static str,
    optional: bool,
    multiple_targets: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Past {
    restore_id: String,
    create_time: String,
    data: String,
}

impl Order {
    /// Reads the head of a request. `None` if it is about something else.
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
        Ok(Some(match (method.as_str(), path) {
            // Whoever asks for nothing wants to know what there is.
            ("GET", "get-config-kv") if value("key").is_empty() => {
                Self::Help(String::new(), String::new(), false)
            }
            ("GET", "get-config-kv") => Self::Get(value("key")),
            ("PUT", "set-config-kv") => Self::Set,
            ("DELETE", "del-config-kv") => Self::Reset,
            ("GET", "help-config-kv") => {
                Self::Help(value("subSys"), value("key"), query.value("env").is_some())
            }
            ("GET", "list-config-history-kv") => {
                // A count below nothing means all.
                let count = match value("count").as_str() {
                    "" => HISTORY,
                    count => count.parse::<i64>().map_or(HISTORY, |count| {
                        usize::try_from(count).unwrap_or(usize::MAX)
                    }),
                };
                Self::History(count)
            }
            ("DELETE", "clear-config-history-kv") if value("restoreId") == "all" => {
                Self::Forget(None)
            }
            ("DELETE", "clear-config-history-kv") => Self::Forget(Some(revision()?)),
            ("PUT", "restore-config-history-kv") => Self::Restore(revision()?),
            ("GET", "config") => Self::Export,
            ("PUT", "config") => Self::Import,
            _ => return Ok(None),
        }))
    }

    pub(crate) async fn act(self, call: &Call) -> Result<Answer, S3Error> {
        match self {
            Self::Get(named) => {
                let (settings, section) = (kept(call), Section::parse(&named)?);
                let sections = match named.contains(':') {
                    true => BTreeSet::from([section]),
                    false => sections(section.subsystem, &settings, call),
                };
                let sections = sections.iter();
                let told = sections.map(|section| told(section, &settings, call, false));
                call.secret_text(told.collect()).await
            }
            Self::Set => {
                let text = call.opened_text().await?;
                change(call, |settings| settings.set_all(&text)).await
            }
            Self::Reset => {
                let text = call.opened_text().await?;
                change(call, |settings| settings.reset(&text)).await
            }
            Self::Help(subsystem, key, variables) => help(&subsystem, &key, variables),
            Self::History(count) => history(count, call).await,
            Self::Forget(revision) => {
                propose(SettingsChange::Forget(revision), call).await?;
                Ok(done())
            }
            Self::Restore(id) => {
                let mut history = call.state.settings.history.iter();
                let past = history.find(|revision| revision.id == id);
                let past = past.ok_or_else(no_such_revision)?;
                replace(call, &past.text).await
            }
            Self::Export => {
                let settings = kept(call);
                let all = SUBSYSTEMS.iter();
                let all = all.flat_map(|known| sections(known, &settings, call));
                // Whoever keeps them must be able to give them back.
                let told = all.map(|section| told(&section, &settings, call, true));
                call.secret_text(told.collect()).await
            }
            Self::Import => replace(call, &call.opened_text().await?).await,
        }
    }
}

fn no_such_revision() -> S3Error {
    let why = "No earlier settings have this id: `admin config history` lists them.";
    S3Error::new(ErrorCode::XMinioAdminInvalidArgument, why)
}

/// The settings that the ledger has.
pub(crate) fn kept(call: &Call) -> Settings {
    Settings::of_ledger(&call.state.settings.now.text)
}

/// All of a subsystem that settings or variables of this node name; the one without a name always.
pub(crate) fn sections(
    subsystem: &'static Subsystem,
    settings: &Settings,
    call: &Call,
) -> BTreeSet<Section> {
    let first = Section::first(subsystem);
    let places = subsystem.keys.iter();
    let places = places.filter(|key| PLACES.contains(&key.name));
    let names = places.map(|key| first.variable(key));
    let targets = names.flat_map(|name| call.deployment.targets(&name));
    let named = targets.filter_map(|target| {
        let target = target.strip_prefix('_')?;
        Section::parse(&format!("{}:{target}", subsystem.name)).ok()
    });
    let named: BTreeSet<Section> = named.collect();
    let set = settings.sections(subsystem).cloned();
    set.chain(named).chain([first]).collect()
}

/// One section, with what it is by default, after the variables of this node that go before it.
fn told(section: &Section, settings: &Settings, call: &Call, with_secrets: bool) -> String {
    let values = settings.section(section);
    let keys = section.subsystem.keys.iter();
    let variables = keys.clone().filter_map(|key| {
        let (name, value) = call.deployment.variable(&section.variable(key))?;
        Some(format!("# {name}={}\n", key.shown(&value)))
    });
    let value = |key: &'static Key| {
        let value = values.and_then(|values| values.get(key));
        let value = value.map_or(key.default, String::as_str);
        let shown = match with_secrets {
            true => value,
            false => key.shown(value),
        };
        (key.name, shown)
    };
    let text: String = variables.collect();
    let values = keys.map(value).filter(|told| *told != (COMMENT.name, ""));
    text + &line(section, values) + "\n"
}

async fn replace(call: &Call, text: &str) -> Result<Answer, S3Error> {
    let new = Settings::import(text)?;
    change(call, |settings| {
        *settings = new;
        Ok(())
    })
    .await
}

/// Changes settings on all nodes, if they would do. They count as soon as this is answered.
pub(crate) async fn change(
    call: &Call,
    change: impl FnOnce(&mut Settings) -> Result<(), S3Error>,
) -> Result<Answer, S3Error> {
    let old = kept(call);
    let mut settings = old.clone();
    change(&mut settings)?;
    settings.reveal(&old)?;
    let checked = call.deployment.check(&settings);
    checked.map_err(|why| wrong(settings.spoken(&why)))?;
    let probed = call.deployment.probe_providers(&old, &settings).await;
    probed.map_err(wrong)?;
    let made = Revision {
        id: call.state.settings.now.id,
        since_ms: 0,
        text: settings.to_string(),
    };
    propose(SettingsChange::Set(made), call).await?;
    let mut answer = done();
    let applied = HeaderValue::from_static("true");
    answer.headers_mut().insert(APPLIED, applied);
    Ok(answer)
}

async fn propose(change: SettingsChange, call: &Call) -> Result<(), S3Error> {
    let now_ms = call.now.as_millis();
    call.propose(Command::Settings { change, now_ms }).await
}

async fn history(count: usize, call: &Call) -> Result<Answer, S3Error> {
    let history = &call.state.settings.history;
    let past = history.iter().skip(history.len().saturating_sub(count));
    let past = past.map(|revision| Past {
        restore_id: revision.id.to_string(),
        create_time: time(revision.since_ms),
        data: Settings::of_ledger(&revision.text).shown(),
    });
    call.secret_answer(&past.collect::<Vec<_>>()).await
}

fn help(subsystem: &str, key: &str, variables: bool) -> Result<Answer, S3Error> {
    if subsystem.is_empty() {
        let subsystem = |known: &'static Subsystem| HelpKey {
            key: known.name.to_owned(),
            kind: "",
            description: known.about,
            optional: true,
            multiple_targets: known.is_many,
        };
        return answer(&Help {
            sub_sys: "",
            description: "",
            multiple_targets: false,
            keys_help: SUBSYSTEMS.iter().map(subsystem).collect(),
        });
    }
    let section = Section::parse(subsystem)?;
    let keys = match key {
        "" => section.subsystem.keys.iter().collect(),
        key => vec![section.key(key)?],
    };
    let told = |key: &'static Key| HelpKey {
        key: match variables {
            true => format!("MINIO_{}", section.variable(key)),
            false => key.name.to_owned(),
        },
        kind: key.kind,
        description: key.about,
        optional: true,
        multiple_targets: section.subsystem.is_many,
    };
    answer(&Help {
        sub_sys: section.subsystem.name,
        description: section.subsystem.about,
        multiple_targets: section.subsystem.is_many,
        keys_help: keys.into_iter().map(told).collect(),
    })
}
