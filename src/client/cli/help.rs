//! Help texts, the command reference and shell completion.
//!
//! The parser carries no examples or groups. They are added only when help is shown.

pub(crate) mod completion;
pub(crate) mod examples;
pub(crate) mod reference;

use clap::error::ContextKind;
use clap::{Arg, Command, CommandFactory};

use self::examples::Example;
use crate::commands::Cli;
use crate::syntax::Position;

/// The headings in long lists of subcommands: the parent command, the heading and its members.
const GROUPS: [(&str, &str, &str); 11] = [
    ("sarsen", "Server", "server certs cluster-state"),
    ("sarsen", "Client setup", "alias completion update"),
    ("sarsen", "Listing", "ls tree find du stat diff watch"),
    (
        "sarsen",
        "Object",
        "cp mv rm mirror cat head pipe undo job share tag retention legalhold",
    ),
    (
        "sarsen",
        "Bucket",
        "mb rb version anonymous acl public-access ownership website cors encrypt quota ilm event",
    ),
    ("sarsen", "Multi-site", "replicate standby migrate"),
    (
        "sarsen",
        "Administration",
        "admin idp batch doctor ready ping od support",
    ),
    (
        "admin",
        "Identity",
        "user group policy accesskey whoami access root",
    ),
    (
        "admin",
        "Configuration",
        "config apply cluster limit kms node-ca secret",
    ),
    (
        "admin",
        "Monitoring",
        "info fault-tolerance top usage metrics-history prometheus audit trace logs scanner event replicate",
    ),
    (
        "admin",
        "Maintenance",
        "service update node jobs heal damage layout parity decommission rebalance import",
    ),
];

/// Adds examples and the list of client commands to the server's parser, for its help and for
/// suggestions after a typo.
pub fn extend_server_help(server: Command) -> Command {
    let client = Cli::command();
    extend(server.subcommands(visible_subcommands(&client).cloned()))
}

/// Adds examples and groups to the help of all commands.
pub(crate) fn extend(root: Command) -> Command {
    let examples = examples::load(&root);
    extend_at(root, "sarsen", &examples)
}

fn extend_at(mut command: Command, path: &str, examples: &[Example]) -> Command {
    let own = examples::format(examples, path, "  ");
    if !own.is_empty() {
        let notes = command.get_after_help().map(|notes| format!("{notes}\n\n"));
        command = command.after_help(format!("{}Examples:\n{own}", notes.unwrap_or_default()));
    }
    if GROUPS.iter().any(|group| group.0 == command.get_name()) {
        let template = grouped_template(&command);
        command = command.help_template(template);
    }
    command.mut_subcommands(|child| {
        let path = format!("{path} {}", child.get_name());
        extend_at(child, &path, examples)
    })
}

fn grouped_template(command: &Command) -> String {
    let widths = visible_subcommands(command).map(|child| child.get_name().len());
    let width = widths.max().unwrap_or_default();
    let mut template = "{about-with-newline}\nUsage: {usage}\n".to_owned();
    for (heading, members) in group_subcommands(command) {
        template.push_str(&format!("\n{heading} commands:\n"));
        for member in members {
            template.push_str(&format!(
                "  {:width$}  {}\n",
                member.get_name(),
                summary(member)
            ));
        }
    }
    let heading = command.get_arguments().find_map(Arg::get_help_heading);
    let heading = heading.unwrap_or("Global options");
    format!(
        "{template}\n{heading}:\n{{options}}\n\nAdd --help to a command for its options and examples."
    )
}

/// Returns the visible subcommands by heading. Those that [`GROUPS`] omits are under "Other".
fn group_subcommands(parent: &Command) -> Vec<(&'static str, Vec<&Command>)> {
    let mut rest: Vec<&Command> = visible_subcommands(parent).collect();
    let mut groups: Vec<(&str, Vec<&Command>)> = Vec::new();
    for (_, heading, names) in GROUPS
        .into_iter()
        .filter(|group| group.0 == parent.get_name())
    {
        let members = names.split(' ').filter_map(|name| {
            let index = rest.iter().position(|child| child.get_name() == name)?;
            Some(rest.remove(index))
        });
        groups.push((heading, members.collect()));
    }
    groups.push(("Other", rest));
    groups.retain(|(_, members)| !members.is_empty());
    groups
}

fn visible_subcommands(parent: &Command) -> impl Iterator<Item = &Command> {
    parent
        .get_subcommands()
        .filter(|child| !child.is_hide_set())
}

fn summary(command: &Command) -> String {
    command
        .get_about()
        .map(ToString::to_string)
        .unwrap_or_default()
}

/// Returns the commands of the client and the server in one tree, each with its own global flags.
fn build_tree(server: Command) -> Command {
    let [client, server] = [Cli::command(), server].map(|root| {
        let mut root = root.disable_help_subcommand(true);
        root.build();
        root
    });
    client.subcommands(server.get_subcommands().cloned())
}

/// Returns the visible commands at and below `command` with their full names, parents first.
fn descendants(command: &Command, path: String) -> Vec<(String, &Command)> {
    let mut commands = vec![(path.clone(), command)];
    for child in visible_subcommands(command) {
        commands.extend(descendants(child, format!("{path} {}", child.get_name())));
    }
    commands
}

/// Suggests a subcommand where the parser takes a misspelt one for an alias, as in
/// `admin update stauts mystore`.
pub(crate) fn suggest_subcommand(words: &[String]) -> Option<String> {
    let root = Cli::command();
    let position = Position::after(&root, words);
    position.command.get_positionals().next()?;
    let word = *position.operands.first()?;
    let parser = Command::new("sarsen").subcommands(position.command.get_subcommands().cloned());
    let error = parser.try_get_matches_from(["sarsen", word]).err()?;
    let similar = error.get(ContextKind::SuggestedSubcommand)?.to_string();
    // The best match is the last.
    let similar = similar.rsplit(", ").next()?;
    Some(format!(
        "`{word}` was taken as an alias. Did you mean the subcommand `{similar}`?"
    ))
}
