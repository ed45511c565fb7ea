//! One command line, one exit code.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Arg, CommandFactory, FromArgMatches};
use parking_lot::Mutex;
use tokio::runtime::Runtime;

use crate::commands::{Common, Line};
use crate::config::Config;
use crate::error::Error;
use crate::pace::Pace;
use crate::resolver;
use crate::say::Say;
use crate::server::Transit;
use crate::session::Session;
use crate::tls::Trust;

/// The name under which everything is a word of the client.
const MC: &str = "mc";

/// Whether a command line is for the client: the program is called `mc`, or the first word is one of its.
pub fn is_for_client(arguments: &[OsString]) -> bool {
    let mut words = arguments.iter().map(|word| word.to_string_lossy()).skip(1);
    if program(arguments) == MC {
        return true;
    }
    let grammar = Line::command();
    while let Some(word) = words.next() {
        match &*word {
            "help" => {}
            flag if grammar
                .get_arguments()
                .any(|known| takes_value(known, flag)) =>
            {
                drop(words.next())
            }
            flag if flag.starts_with('-') => {}
            word => return grammar.find_subcommand(word).is_some(),
        }
    }
    false
}

/// Whether the next word belongs to a flag that is written so.
fn takes_value(known: &Arg, flag: &str) -> bool {
    let longs = known
        .get_long()
        .into_iter()
        .chain(known.get_all_aliases().into_iter().flatten());
    let short = known.get_short().map(|short| format!("-{short}"));
    let mut ways = longs.map(|long| format!("--{long}")).chain(short);
    known.get_action().takes_values() && ways.any(|way| way == flag)
}

/// The words of the client, each with what it is for.
pub fn words() -> String {
    let grammar = Line::command();
    let words = grammar.get_subcommands().filter(|word| !word.is_hide_set());
    let lines = words.map(|word| {
        let about = word
            .get_about()
            .map(ToString::to_string)
            .unwrap_or_default();
        format!("  {:10} {about}", word.get_name())
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Does what a command line says; the program's name is first.
pub fn run(arguments: &[OsString], variables: &BTreeMap<String, String>) -> ExitCode {
    let program = program(arguments);
    let grammar = Line::command().bin_name(program.clone());
    let line = grammar
        .try_get_matches_from(arguments)
        .and_then(|matches| Line::from_arg_matches(&matches));
    let line = match line {
        Ok(line) => line,
        Err(error) => {
            // Nobody is left to tell if this fails.
            let _ = error.print();
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
        }
    };
    let say = say(&line, variables);
    let done = session(&program, &line.common, say, variables)
        .and_then(|session| Runtime::new()?.block_on(line.command.run(session)));
    match done {
        Ok(()) => ExitCode::SUCCESS,
        // A reader that has seen enough, such as `head`, is no failure.
        Err(Error::Output(error)) if error.kind() == ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        // What failed alone was told.
        Err(Error::Incomplete(1)) => ExitCode::FAILURE,
        Err(error) => {
            say.failure(&program, &error);
            ExitCode::FAILURE
        }
    }
}

/// Whether one of `mc`'s variables says yes.
fn is_on(variables: &BTreeMap<String, String>, name: &str) -> bool {
    let value = variables.get(name).map(String::as_str);
    matches!(value, Some("1" | "on" | "true" | "yes"))
}

fn say(Line { command, common }: &Line, variables: &BTreeMap<String, String>) -> Say {
    Say {
        aside: command.works_through(),
        json: common.json || is_on(variables, "MC_JSON"),
        quiet: common.quiet || is_on(variables, "MC_QUIET"),
        plain: common.no_color
            || is_on(variables, "MC_NO_COLOR")
            || variables.contains_key("NO_COLOR"),
    }
}

fn session(
    program: &str,
    common: &Common,
    say: Say,
    variables: &BTreeMap<String, String>,
) -> Result<Session, Error> {
    let named = variables
        .get("MC_RESOLVE")
        .into_iter()
        .flat_map(|all| all.split_terminator(','));
    let pins: Result<Vec<_>, _> = named.map(resolver::pin).collect();
    let pins = pins.map_err(|why| Error::Usage(format!("MC_RESOLVE: {why}")))?;
    Ok(Session {
        program: program.to_owned(),
        say,
        config: Config::read(directory(common, variables), variables)?,
        trust: match common.insecure || is_on(variables, "MC_INSECURE") {
            true => Trust::Anybody,
            false => Trust::Known,
        },
        debug: common.debug || is_on(variables, "MC_DEBUG"),
        transit: Transit {
            up: common.limit_upload.and_then(Pace::new),
            down: common.limit_download.and_then(Pace::new),
            pins: [common.resolve.clone(), pins].concat(),
            headers: common.custom_header.iter().cloned().collect(),
            ..Transit::default()
        },
        servers: Mutex::default(),
    })
}

/// What the program was called as.
fn program(arguments: &[OsString]) -> String {
    let name = arguments
        .first()
        .and_then(|name| Path::new(name).file_name());
    name.map_or_else(|| MC.to_owned(), |name| name.to_string_lossy().into_owned())
}

/// Where the configuration is: with `mc`'s, whatever the program is called.
fn directory(common: &Common, variables: &BTreeMap<String, String>) -> PathBuf {
    let variable = |name: &str| {
        variables
            .get(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    let home = || variable("HOME").unwrap_or_default().join(".mc");
    common
        .config_dir
        .clone()
        .or_else(|| variable("MC_CONFIG_DIR"))
        .unwrap_or_else(home)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(text: &str) -> Vec<OsString> {
        text.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn words_of_the_client_are_told_from_those_of_the_server() {
        for text in [
            "sarsen",
            "sarsen server /d",
            "sarsen --json server ls",
            "sarsen help",
            "sarsen serve",
            "minio server x",
            "sarsen -C ls pool",
        ] {
            assert!(!is_for_client(&line(text)), "{text}");
        }
        for text in [
            "sarsen ls",
            "/usr/bin/sarsen --json -C x ls a",
            "sarsen help cp",
            "mc",
            "/bin/mc --version",
            "mc server",
            "sarsen list",
        ] {
            assert!(is_for_client(&line(text)), "{text}");
        }
        assert!(words().contains("  cp         Copy objects"));
        assert!(!words().contains("config"));
    }

    #[test]
    fn the_configuration_is_where_mc_has_it() {
        let parse = |text: &str| {
            Line::command()
                .try_get_matches_from(line(text))
                .and_then(|matches| Line::from_arg_matches(&matches))
                .unwrap()
        };
        let mut variables = BTreeMap::from([("HOME".to_owned(), "/h".to_owned())]);
        assert_eq!(
            directory(&parse("mc ls").common, &variables),
            Path::new("/h/.mc")
        );
        variables.insert("MC_CONFIG_DIR".to_owned(), "/v".to_owned());
        assert_eq!(
            directory(&parse("mc ls").common, &variables),
            Path::new("/v")
        );
        assert_eq!(
            directory(&parse("mc ls --config-dir /f x").common, &variables),
            Path::new("/f")
        );
    }
}
