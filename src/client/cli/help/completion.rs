//! Shell completion. The scripts pass the command line to the hidden command `__complete`.

use std::path::Path;
use std::time::Duration;

use clap::{Arg, ArgAction, Command};
use clap_complete::{Shell, generate};
use tokio::time::timeout;

use super::{build_tree, visible_subcommands};
use crate::error::Error;
use crate::list::{BucketLister, Depth, ListMode};
use crate::location::{Location, RemotePath};
use crate::session::Session;
use crate::syntax::Position;

/// How long the shell may block on a server.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of keys to offer.
const MAX_KEYS: usize = 5000;

/// Prints the completion script. Elvish and PowerShell complete only commands and flags.
pub(crate) fn print_script(session: &Session, shell: Shell, server: Command) -> Result<(), Error> {
    let program = session.program.as_str();
    let script = match shell {
        Shell::Bash => include_str!("completion/script.bash"),
        Shell::Fish => include_str!("completion/script.fish"),
        Shell::Zsh => include_str!("completion/script.zsh"),
        _ => {
            let mut script = Vec::new();
            generate(shell, &mut build_tree(server), program, &mut script);
            return session.output.print_line(String::from_utf8_lossy(&script));
        }
    };
    session
        .output
        .print_line(script.replace("PROGRAM", program))
}

/// Prints the completions of the last word of `line`.
///
/// Bash replaces only `bash_word`, the text after the last `=` or `:`, and does not quote.
pub(crate) async fn print_candidates(
    session: &Session,
    line: &str,
    bash_word: Option<&str>,
    server: Command,
) -> Result<(), Error> {
    // The empty quotes start a new word after a space.
    let mut words = shlex::split(&format!("{line}''")).unwrap_or_default();
    let Some(word) = words.pop() else {
        return Ok(());
    };
    let tree = build_tree(server);
    let position = Position::after(&tree, &words);
    let mut candidates: Vec<String> = Vec::new();
    if position.option.is_none() && position.operands.is_empty() {
        let children = visible_subcommands(position.command);
        candidates.extend(children.map(|child| child.get_name().to_owned()));
    }
    if word.starts_with('-') {
        let options = position
            .command
            .get_arguments()
            .filter(|arg| !arg.is_hide_set());
        candidates.extend(
            options
                .filter_map(Arg::get_long)
                .map(|long| format!("--{long}")),
        );
    } else if let Some(arg) = next_argument(&position) {
        candidates.extend(list_values(session, arg, &word).await);
    }
    candidates.retain(|candidate| !candidate.contains(char::is_control));
    for rest in candidates
        .iter()
        .filter_map(|candidate| candidate.strip_prefix(word.as_str()))
    {
        session.output.print_line(match bash_word {
            Some(typed) => format!("{typed}{}", quote(rest)),
            None => format!("{word}{rest}"),
        })?;
    }
    Ok(())
}

fn next_argument<'a>(position: &Position<'a>) -> Option<&'a Arg> {
    let command = position.command;
    let repeated = command
        .get_positionals()
        .find(|arg| matches!(arg.get_action(), ArgAction::Append));
    let next = command.get_positionals().nth(position.operands.len());
    position.option.or(next).or(repeated)
}

/// Lists the values of an argument. Its help shows whether it takes an alias or a remote path.
async fn list_values(session: &Session, arg: &Arg, word: &str) -> Vec<String> {
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let aliases = session.config.aliases().into_keys();
    if arg.get_id().as_str() == "alias" || help.starts_with("Alias") {
        return aliases.collect();
    }
    if !help.contains("ALIAS") {
        let values = arg.get_possible_values();
        return values
            .iter()
            .map(|value| value.get_name().to_owned())
            .collect();
    }
    let folder = word.trim_end_matches(|ch: char| ch != '/');
    let names: Vec<String> = match session.parse_location(word) {
        Location::Remote(remote) if !folder.is_empty() => {
            let is_in_bucket = folder.matches('/').count() > 1;
            let listed = timeout(LIST_TIMEOUT, list_remote(session, &remote, is_in_bucket)).await;
            listed.ok().and_then(Result::ok).unwrap_or_default()
        }
        _ => {
            let aliases = aliases.filter(|_| folder.is_empty());
            let mut names: Vec<String> = aliases.map(|alias| format!("{alias}/")).collect();
            if ["file", "director", "local"]
                .into_iter()
                .any(|term| help.contains(term))
            {
                names.extend(list_local(folder));
            }
            names
        }
    };
    names.iter().map(|name| format!("{folder}{name}")).collect()
}

async fn list_remote(
    session: &Session,
    remote: &RemotePath,
    is_in_bucket: bool,
) -> Result<Vec<String>, Error> {
    let client = session.client(&remote.alias)?;
    if !is_in_bucket {
        let buckets = client.list_buckets().await?;
        return Ok(buckets
            .into_iter()
            .map(|(name, _)| format!("{name}/"))
            .collect());
    }
    let mut lister = BucketLister::with_prefix(client, remote, ListMode::Objects, Depth::Shallow);
    let mut names = Vec::new();
    while names.len() < MAX_KEYS
        && let Some(entry) = lister.next().await?
    {
        names.push(entry.name);
    }
    Ok(names)
}

fn list_local(folder: &str) -> Vec<String> {
    let entries = Path::new(".").join(folder).read_dir().into_iter().flatten();
    let names = entries.flatten().map(|entry| {
        let slash = if entry.path().is_dir() { "/" } else { "" };
        format!("{}{slash}", entry.file_name().to_string_lossy())
    });
    names.collect()
}

/// Escapes shell syntax with backslashes. Object keys are untrusted.
fn quote(text: &str) -> String {
    let mut quoted = String::new();
    for ch in text.chars() {
        if !ch.is_alphanumeric() && !"/.-_".contains(ch) {
            quoted.push('\\');
        }
        quoted.push(ch);
    }
    quoted
}
