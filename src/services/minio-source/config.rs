//! Converts `.minio.sys/config/config.json` to the text of `mc admin config export`.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::error::{Error, Obstacle, UNKNOWN_FORMAT};
use crate::source::Source;

const PATH: &str = "config/config.json";
/// The target name of a subsystem's default section.
const DEFAULT_TARGET: &str = "_";
/// Subsystems of old releases, which MinIO still stores but does not export.
const RETIRED: [&str; 4] = ["cache", "crawler", "credentials", "region"];
/// Subsystems that are off while this key is empty. Only a variable turns `identity_tls` on.
const REQUIRED_KEYS: [(&str, &str); 7] = [
    ("etcd", "endpoints"),
    ("identity_ldap", "server_addr"),
    ("identity_openid", "config_url"),
    ("identity_plugin", "url"),
    ("identity_tls", "enable"),
    ("policy_opa", "url"),
    ("policy_plugin", "url"),
];

#[derive(Deserialize)]
struct Pair {
    key: String,
    value: String,
}

/// The pairs by subsystem and target.
type Sections = BTreeMap<String, BTreeMap<String, Option<Vec<Pair>>>>;

/// The server settings.
#[derive(Default)]
pub(crate) struct Config {
    text: String,
    pub(crate) obstacle: Option<Obstacle>,
}

impl Config {
    fn parse(file: &[u8]) -> Result<Self, String> {
        let sections = serde_json::from_slice(file).map_err(|_| UNKNOWN_FORMAT)?;
        Ok(Self::render(&sections))
    }

    fn render(sections: &Sections) -> Self {
        let default_section = |name| sections.get(name)?.get(DEFAULT_TARGET)?.as_deref();
        let default_value = |name, key| find(default_section(name)?, key);
        let mut text = String::new();
        let mut unfit = Vec::new();
        for (subsystem, targets) in sections {
            for (target, pairs) in targets {
                let pairs = pairs.as_deref().unwrap_or_default();
                let name = match target.as_str() {
                    DEFAULT_TARGET => subsystem.clone(),
                    _ => format!("{subsystem}:{target}"),
                };
                if is_active(subsystem, pairs) {
                    let pairs = pairs.iter().map(|pair| (&*pair.key, &*pair.value));
                    match format_line(&name, pairs) {
                        Some(line) => text += &line,
                        None => unfit.push(name),
                    }
                }
            }
        }
        if let (Some(region), None) = (
            default_value("region", "name"),
            default_value("site", "region"),
        ) {
            text.extend(format_line("site", [("region", region)].into_iter()));
        }
        let obstacle = (!unfit.is_empty()).then(|| {
            obstacle(&format!(
                "a value of {} has a quotation mark or a line break",
                unfit.join(" and ")
            ))
        });
        Self { text, obstacle }
    }
}

/// Returns the value of a key, unless it is empty.
fn find<'a>(pairs: &'a [Pair], key: &str) -> Option<&'a str> {
    let pair = pairs.iter().find(|pair| pair.key == key)?;
    Some(pair.value.as_str()).filter(|value| !value.is_empty())
}

fn is_active(subsystem: &str, pairs: &[Pair]) -> bool {
    let mut required = REQUIRED_KEYS.iter().filter(|(name, _)| *name == subsystem);
    !pairs.is_empty()
        && !RETIRED.contains(&subsystem)
        && find(pairs, "enable") != Some("off")
        && required.all(|(_, key)| find(pairs, key).is_some())
}

/// Returns `None` if the format cannot represent a value.
fn format_line<'a>(name: &str, pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Option<String> {
    let mut line = name.to_owned();
    for (key, value) in pairs.filter(|pair| !matches!(pair, ("enable", "on") | (_, ""))) {
        if value.contains(['"', '\n', '\r']) {
            return None;
        }
        let has_space = value.contains(char::is_whitespace);
        let quote = if has_space { "\"" } else { "" };
        line.extend([" ", key, "=", quote, value, quote]);
    }
    Some(line + "\n")
}

fn obstacle(cause: &str) -> Obstacle {
    let message = format!(
        "{cause}. Set them with variables before you accept that, above all those that restrict access"
    );
    Obstacle::new("server settings", message)
}

impl Source {
    /// Returns the stored server settings in the format of `mc admin config export`, without
    /// disabled sections and empty values. The text contains secrets.
    ///
    /// # Errors
    ///
    /// Fails if some cannot be read, unless their loss is accepted.
    pub async fn server_settings(&self) -> Result<String, Error> {
        let config = self.read_config().await?;
        self.require_accepted(&config.obstacle)?;
        Ok(config.text)
    }

    pub(crate) async fn read_config(&self) -> Result<Config, Error> {
        let file = self.read_system_file(PATH).await?;
        let config = file.and_then(|file| file.map(|file| Config::parse(&file)).transpose());
        Ok(match config {
            Ok(config) => config.unwrap_or_default(),
            Err(cause) => Config {
                text: String::new(),
                obstacle: Some(obstacle(&cause)),
            },
        })
    }
}
