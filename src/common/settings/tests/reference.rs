//! Generates the tables of the configuration reference, and checks the table of settings.
//!
//! To rewrite the page, run `UPDATE_DOCS=1 cargo test -p settings --test reference`.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeSet;
use std::{env, fs};

use settings::table::{LOGGER_WEBHOOK, UNSUPPORTED, api, identity_ldap, target};
use settings::{Group, Key, Scope, Support, groups, subsystems};

const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../../docs/reference/configuration.md"
);
/// Starts a table. It is followed by `subsystems`, `unsupported` or the IDs of groups.
const START: &str = "<!-- settings: ";
const END: &str = "<!-- end of generated table -->";

fn code_list(names: impl Iterator<Item = impl AsRef<str>>) -> String {
    let names: Vec<_> = names.map(|name| format!("`{}`", name.as_ref())).collect();
    names.join(", ")
}

fn render_row(group: &Group, key: &Key) -> String {
    let prefix = if group.scope == Scope::Shared {
        ""
    } else {
        "SARSEN_"
    };
    let name = group.variable(key);
    let mark = if key.has_file { " †" } else { "" };
    let default = match key.default {
        "" => key.if_unset.to_owned(),
        default => format!("`{default}`"),
    };
    let doc = key.doc.trim_end_matches('.');
    format!("| `{prefix}{name}`{mark} | {default} | {doc} |\n")
}

fn render_group(id: &str) -> String {
    let group = groups().find(|group| group.id == id).unwrap();
    let keys = group.keys.iter().filter(|key| **key != target::COMMENT.key);
    let (own, shared): (Vec<&Key>, Vec<&Key>) = keys.partition(|key| key.prefix == group.name);
    let mut rows: String = own.iter().map(|key| render_row(group, key)).collect();
    if !shared.is_empty() {
        let prefix = group.name.to_uppercase();
        let names = code_list(shared.iter().map(|key| key.variable()));
        rows += &format!("| `SARSEN_{prefix}_*` | | Common settings: {names} |\n");
    }
    rows
}

fn render_subsystem(group: &Group) -> String {
    let target = if group.has_targets() { "[:NAME]" } else { "" };
    let keys = code_list(group.runtime_keys().map(|key| key.name));
    format!("| `{}{target}` | {keys} |\n", group.name)
}

fn render_unsupported(support: Support, patterns: &[&str]) -> String {
    let effect = match support {
        Support::Rejected => "Prevents startup",
        Support::Warned => "Warning",
        _ => "Silently ignored",
    };
    format!("| {effect} | {} |\n", code_list(patterns.iter()))
}

fn render_table(subject: &str) -> String {
    match subject {
        "subsystems" => {
            let rows: String = subsystems().map(render_subsystem).collect();
            format!("| Subsystem | Keys |\n|---|---|\n{rows}")
        }
        "unsupported" => {
            let rows = UNSUPPORTED.map(|(support, patterns)| render_unsupported(support, patterns));
            format!("| Effect | Variables |\n|---|---|\n{}", rows.concat())
        }
        ids => {
            let rows: String = ids.split(' ').map(render_group).collect();
            format!("| Variable | Default | Description |\n|---|---|---|\n{rows}")
        }
    }
}

#[test]
fn reference_page_is_current_and_complete() {
    let page = fs::read_to_string(PAGE).unwrap();
    let mut parts = page.split(START);
    let mut expected = parts.next().unwrap().to_owned();
    // The page describes log webhooks together with audit webhooks.
    let mut listed = BTreeSet::from([LOGGER_WEBHOOK.id]);
    for part in parts {
        let (subject, rest) = part.split_once(" -->").unwrap();
        let (_, prose) = rest.split_once(END).unwrap();
        expected += &format!(
            "{START}{subject} -->\n\n{}\n{END}{prose}",
            render_table(subject)
        );
        listed.extend(subject.split(' '));
    }
    for Group { id, .. } in groups() {
        assert!(listed.contains(id), "add {id} to a marker in {PAGE}");
    }
    if env::var_os("UPDATE_DOCS").is_some() {
        fs::write(PAGE, expected).unwrap();
    } else {
        assert!(
            page == expected,
            "{PAGE} is stale: run this test with UPDATE_DOCS=1"
        );
    }
}

#[test]
fn variables_are_unique() {
    let mut names = BTreeSet::new();
    let settable = groups().filter(|group| group.scope != Scope::Shared);
    for name in settable.flat_map(Group::variables) {
        assert!(names.insert(name.clone()), "{name}");
    }
}

#[test]
fn help_is_the_first_sentence_without_markup() {
    assert_eq!(
        api::REQUESTS_DEADLINE.help(),
        "how long a request may wait for a free request slot"
    );
    assert_eq!(
        identity_ldap::SERVER_ADDR.help(),
        "LDAP server address: HOST or HOST:PORT"
    );
    for key in subsystems().flat_map(Group::runtime_keys) {
        assert!(!key.help().contains("]("), "{}", key.name);
    }
}
