//! Writes the command reference of the manual, in Markdown.

use std::fs;
use std::path::Path;

use clap::{Arg, Command};

use super::examples::{self, Example};
use super::{build_tree, descendants, group_subcommands, summary, visible_subcommands};
use crate::error::Error;
use crate::output::Output;

const INTRODUCTION: &str = "\
# Command reference

These pages have the same content as `sarsen COMMAND --help`. In the examples, `mystore` is an
[alias](alias.md) for your deployment.
";

/// Writes `README.md` and one page for each top-level command.
pub(crate) fn write(directory: &Path, server: Command) -> Result<(), Error> {
    for message in examples::find_example_errors(server.clone()) {
        Output::print_warning("sarsen", &message);
    }
    fs::create_dir_all(directory).map_err(Error::file(directory))?;
    let write_page = |name: &str, text: String| {
        let path = directory.join(format!("{name}.md"));
        fs::write(&path, text).map_err(Error::file(&path))
    };
    let tree = build_tree(server);
    let examples = examples::load(&tree);
    let mut index = INTRODUCTION.to_owned();
    for (heading, members) in group_subcommands(&tree) {
        let table = command_table(&members, |name| format!("{name}.md"));
        index.push_str(&format!("\n## {heading} commands\n{table}"));
        for member in members {
            let name = member.get_name();
            let commands = descendants(member, format!("sarsen {name}"));
            let sections = commands
                .iter()
                .map(|(path, command)| section(path, command, &examples));
            write_page(name, sections.collect::<Vec<_>>().join("\n"))?;
        }
    }
    for command in [Some(&tree), tree.find_subcommand("server")]
        .into_iter()
        .flatten()
    {
        let options: Vec<&Arg> = command
            .get_arguments()
            .filter(|arg| is_shared(arg))
            .collect();
        let heading = options
            .first()
            .and_then(|arg| arg.get_help_heading())
            .unwrap_or_default();
        index.push_str(&format!("\n## {heading}\n{}", argument_table(options)));
    }
    write_page("README", index)
}

/// Returns whether an option is described once, in the index.
fn is_shared(arg: &Arg) -> bool {
    arg.is_global_set() && arg.get_help_heading().is_some()
}

fn section(path: &str, command: &Command, examples: &[Example]) -> String {
    let level = "#".repeat(path.matches(' ').count());
    let about = command
        .get_long_about()
        .map_or_else(|| summary(command), ToString::to_string);
    let mut text = format!(
        "{level} {path}\n\n{}.\n",
        escape(about.trim_end_matches('.'))
    );
    let aliases: Vec<&str> = command.get_visible_aliases().collect();
    if !aliases.is_empty() {
        text.push_str(&format!(
            "\nAlso available as `{}`.\n",
            aliases.join("`, `")
        ));
    }
    if !command.is_subcommand_required_set() {
        text.push_str(&format!(
            "\n```text\n{}\n```\n",
            command.clone().render_usage()
        ));
        let own = command
            .get_arguments()
            .filter(|arg| !is_shared(arg) && arg.get_id().as_str() != "help");
        text.push_str(&argument_table(own.collect()));
    }
    if let Some(notes) = command.get_after_help() {
        text.push_str(&format!("\n```text\n{notes}\n```\n"));
    }
    let examples = examples::format(examples, path, "");
    if !examples.is_empty() {
        text.push_str(&format!("\n```bash\n{examples}\n```\n"));
    }
    let children: Vec<&Command> = visible_subcommands(command).collect();
    let anchor = path.replace(' ', "-");
    text.push_str(&command_table(&children, |name| {
        format!("#{anchor}-{name}")
    }));
    text
}

fn command_table(commands: &[&Command], link: impl Fn(&str) -> String) -> String {
    let rows = commands.iter().map(|command| {
        let name = command.get_name();
        [
            format!("[`{name}`]({})", link(name)),
            escape(&summary(command)),
        ]
    });
    table("Command", rows)
}

fn argument_table(mut args: Vec<&Arg>) -> String {
    args.retain(|arg| !arg.is_hide_set());
    args.sort_by_key(|arg| !arg.is_positional());
    let rows = args.iter().map(|arg| {
        let name = match (arg.get_short(), arg.get_long()) {
            (Some(short), Some(_)) => format!("`-{short}`, `{arg}`"),
            _ => format!("`{arg}`"),
        };
        [name, describe(arg)]
    });
    table("Argument", rows)
}

fn describe(arg: &Arg) -> String {
    let help = arg
        .get_long_help()
        .or(arg.get_help())
        .map(ToString::to_string);
    let mut text = format!(
        "{}.",
        escape(help.unwrap_or_default().trim_end_matches('.'))
    );
    if !arg.get_action().takes_values() {
        return text;
    }
    if let ([default], false) = (arg.get_default_values(), arg.is_hide_default_value_set()) {
        text.push_str(&format!(" Default: `{}`.", default.to_string_lossy()));
    }
    if let Some(variable) = arg.get_env() {
        text.push_str(&format!(" Variable: `{}`.", variable.to_string_lossy()));
    }
    for value in arg.get_possible_values() {
        if !value.is_hide_set() && !arg.is_hide_possible_values_set() {
            let help = value.get_help().map(|help| escape(&format!(": {help}")));
            text.push_str(&format!(
                "<br>`{}`{}",
                value.get_name(),
                help.unwrap_or_default()
            ));
        }
    }
    text
}

fn table(heading: &str, rows: impl Iterator<Item = [String; 2]>) -> String {
    let mut text = String::new();
    for row in rows {
        if text.is_empty() {
            text = format!("\n| {heading} | Description |\n|---|---|\n");
        }
        let [name, description] = row.map(|cell| cell.replace('|', "\\|").replace('\n', " "));
        text.push_str(&format!("| {name} | {description} |\n"));
    }
    text
}

/// Escapes Markdown syntax outside code spans. Smart punctuation would turn `--` into a dash.
fn escape(text: &str) -> String {
    let mut parts: Vec<String> = text.split('`').map(str::to_owned).collect();
    for part in parts.iter_mut().step_by(2) {
        for syntax in ["\\", "*", "<", "[", "--", "..."] {
            *part = part.replace(
                syntax,
                &syntax.chars().flat_map(|ch| ['\\', ch]).collect::<String>(),
            );
        }
    }
    parts.join("`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_outside_code_spans_is_escaped() {
        assert_eq!(escape("* `*.jpg` --all <"), r"\* `*.jpg` \-\-all \<");
    }
}
