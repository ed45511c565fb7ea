//! Configuration of bucket notification targets. An invalid target does not prevent startup.

use std::cell::RefCell;
use std::collections::BTreeMap;

use notify::{Kind, TargetName, TargetSettings};
use settings::table::target;

use crate::variables::PREFIXES;

type ValuesByName = BTreeMap<String, String>;

/// Returns the name of a key's variable for the default target, without a prefix.
fn variable_name(kind: Kind, key: &str) -> String {
    format!("{}_{key}", kind.subsystem()).to_ascii_uppercase()
}

/// Returns the target ID if `variable`, which has no prefix, is `name` with an optional suffix.
fn target_id<'a>(variable: &'a str, name: &str) -> Option<&'a str> {
    match variable.strip_prefix(name)? {
        "" => Some(TargetName::DEFAULT_ID),
        suffix => suffix.strip_prefix('_').filter(|id| !id.is_empty()),
    }
}

/// Returns the target ID and the value of each variable for `name`, in order of precedence.
fn values<'a>(variables: &'a ValuesByName, name: &str) -> Vec<(&'a str, &'a String)> {
    let with_prefix = |prefix: &'static str| {
        variables.iter().filter_map(move |(variable, value)| {
            Some((target_id(variable.strip_prefix(prefix)?, name)?, value))
        })
    };
    PREFIXES.into_iter().flat_map(with_prefix).collect()
}

/// Returns the values for `name` by target ID in lower case. Earlier `sources` take precedence.
fn values_by_id(sources: [&ValuesByName; 2], name: &str) -> ValuesByName {
    let all = sources.into_iter().flat_map(|source| values(source, name));
    let mut by_id = ValuesByName::new();
    for (id, value) in all {
        by_id
            .entry(id.to_ascii_lowercase())
            .or_insert_with(|| value.clone());
    }
    by_id
}

/// Reads the targets. `stored` holds the runtime settings as variables; `environment` overrides it.
///
/// A target keeps the spelling of its ID in the environment. Stored IDs are in lower case.
pub(crate) fn read(environment: &ValuesByName, stored: &ValuesByName) -> Vec<TargetSettings> {
    let mut targets: Vec<TargetSettings> = Vec::new();
    for kind in Kind::ALL {
        let ids = |variables| {
            let keys = [
                target::ENABLE.name,
                kind.endpoint_key(),
                target::QUEUE_LIMIT.name,
                target::QUEUE_OVERFLOW.name,
                target::BUCKETS.name,
            ];
            let names = keys.into_iter().map(move |key| variable_name(kind, key));
            names
                .flat_map(move |name| values(variables, &name))
                .map(|(id, _)| id)
        };
        // Searching all variables for each key of each target would take quadratic time.
        let by_key = RefCell::new(BTreeMap::<String, ValuesByName>::new());
        let from_environment = ids(environment).map(str::to_owned);
        for id in from_environment.chain(ids(stored).map(str::to_ascii_lowercase)) {
            let name = TargetName { kind, id };
            let lookup = |key: &str| {
                let mut by_key = by_key.borrow_mut();
                let by_id = by_key.entry(key.to_owned()).or_insert_with(|| {
                    values_by_id([environment, stored], &variable_name(kind, key))
                });
                by_id.get(&name.id.to_ascii_lowercase()).cloned()
            };
            if !targets.iter().any(|target| target.name == name) {
                targets.push(TargetSettings::parse(name.clone(), &lookup));
            }
        }
    }
    targets
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_and_stored_settings_combine_whatever_their_case() {
        let parse = |text: &str| crate::environment::parse_file(text).unwrap();
        let environment = parse(
            "MINIO_NOTIFY_WEBHOOK_ENDPOINT_Main=http://a:1\nSARSEN_NOTIFY_WEBHOOK_ENDPOINT_Main=http://b:2\n\
             MINIO_NOTIFY_WEBHOOK_ENABLE=on",
        );
        let stored = parse(
            "MINIO_NOTIFY_WEBHOOK_ENDPOINT_MAIN=http://c:3\nMINIO_NOTIFY_WEBHOOK_ENDPOINT_OFF=http://d\n\
             MINIO_NOTIFY_WEBHOOK_ENABLE_OFF=off",
        );
        let describe = |target: &TargetSettings| match &target.config {
            Ok(Some(config)) => format!("{} {}", target.name.id, config.endpoint()),
            Ok(None) => format!("{} disabled", target.name.id),
            Err(error) => format!("{} invalid {}", target.name.id, error.key),
        };
        let targets: Vec<String> = read(&environment, &stored).iter().map(describe).collect();
        assert_eq!(targets, ["_ invalid endpoint", "Main b:2", "off disabled"]);
    }
}
