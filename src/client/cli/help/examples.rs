//! The examples in `--help`. CONTRIBUTING.md describes their files.

use clap::{Command, CommandFactory};

use super::{build_tree, descendants};
use crate::commands::Cli;
use crate::syntax::Position;

const FILES: [&str; 7] = [
    include_str!("examples/admin.txt"),
    include_str!("examples/buckets.txt"),
    include_str!("examples/identity.txt"),
    include_str!("examples/objects.txt"),
    include_str!("examples/server.txt"),
    include_str!("examples/sites.txt"),
    include_str!("examples/undo.txt"),
];

/// A comment and a line of shell code.
pub(super) struct Example {
    text: &'static str,
    /// The first `sarsen` command in the code.
    words: Vec<String>,
    /// The full name of that command.
    path: String,
}

/// Returns all examples, each assigned to a command below `root`.
pub(super) fn load(root: &Command) -> Vec<Example> {
    let paragraphs = FILES.into_iter().flat_map(|file| file.trim().split("\n\n"));
    let examples = paragraphs.map(|text| {
        let words = split_command(text).unwrap_or_default();
        let path = Position::after(root, &words).path;
        Example { text, words, path }
    });
    examples.collect()
}

fn split_command(text: &str) -> Option<Vec<String>> {
    let (_, code) = text.strip_prefix("# ")?.split_once('\n')?;
    let command = code.get(code.find("sarsen ")?..)?;
    let words = shlex::split(command.replace("\\\n", "").trim_end_matches(')'))?.into_iter();
    let is_argument = |word: &String| !matches!(word.as_str(), "|" | "<" | ">" | "&&");
    Some(words.take_while(is_argument).collect())
}

/// Formats the examples of the command with the full name `path`.
pub(super) fn format(examples: &[Example], path: &str, indent: &str) -> String {
    let own = examples.iter().filter(|example| example.path == path);
    let newline = format!("\n{indent}");
    let texts = own.map(|example| format!("{indent}{}", example.text.replace('\n', &newline)));
    texts.collect::<Vec<_>>().join("\n\n")
}

/// Returns a message for each command without an example and each example that does not parse.
/// `server` is the parser of the server's commands.
pub fn find_example_errors(mut server: Command) -> Vec<String> {
    let tree = build_tree(server.clone());
    let examples = load(&tree);
    let mut errors = Vec::new();
    for (path, command) in descendants(&tree, "sarsen".to_owned()) {
        let is_runnable = !command.is_subcommand_required_set();
        if is_runnable && examples.iter().all(|example| example.path != path) {
            errors.push(format!("`{path}` has no example"));
        }
    }
    let mut client = Cli::command();
    for Example { text, words, path } in &examples {
        let name = path.split(' ').nth(1).unwrap_or_default();
        let parser = if server.find_subcommand(name).is_some() {
            &mut server
        } else {
            &mut client
        };
        if let Err(error) = parser.try_get_matches_from_mut(words) {
            errors.push(format!("invalid example:\n{text}\n{error}"));
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_invalid_examples_are_reported() {
        let server = Command::new("sarsen").subcommands(["new", "server"].map(Command::new));
        let errors = find_example_errors(server).join("\n");
        assert!(errors.contains("`sarsen new` has no example"));
        assert!(errors.contains("sarsen server /data\nerror: unexpected argument"));
    }
}
