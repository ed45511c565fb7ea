//! Entry point: parses the command line, runs the command and sets the exit code.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};
use parking_lot::Mutex;
use s3_client::{TlsVerification, TransportOptions};
use support::RateLimiter;
use tokio::runtime::Runtime;

use crate::commands::{Cli, GlobalArgs};
use crate::config::Config;
use crate::error::Error;
use crate::help;
use crate::output::Output;
use crate::session::Session;
use crate::syntax::{normalize_flags, takes_value};

/// When the binary has this name, the client handles every command line.
const MC: &str = "mc";

/// Returns whether the client should handle a command line: the program is named `mc`, or the
/// subcommand is a client command.
pub fn is_client_command(arguments: &[OsString]) -> bool {
    let mut args = arguments.iter().map(|arg| arg.to_string_lossy()).skip(1);
    if program_name(arguments) == MC {
        return true;
    }
    let cli = Cli::command();
    while let Some(arg) = args.next() {
        match &*arg {
            "help" => {}
            flag if cli.get_arguments().any(|option| takes_value(option, flag)) => {
                drop(args.next())
            }
            flag if flag.starts_with('-') => {}
            arg => return cli.find_subcommand(arg).is_some(),
        }
    }
    false
}

/// Runs a client command and returns its exit code. `arguments` starts with the program name.
/// `server` is the parser of the server's commands, for completion and the command reference.
///
/// Creates its own Tokio runtime, so it must not be called from async code.
pub fn run(
    arguments: &[OsString],
    env_vars: &BTreeMap<String, String>,
    server: clap::Command,
) -> ExitCode {
    let program = program_name(arguments);
    let cli = || Cli::command().bin_name(program.clone());
    let parser = cli();
    let arguments = &normalize_flags(&parser, arguments);
    let parsed = parser
        .try_get_matches_from(arguments)
        .or_else(|_| help::extend(cli()).try_get_matches_from(arguments))
        .and_then(|matches| Cli::from_arg_matches(&matches));
    let parsed = match parsed {
        Ok(parsed) => parsed,
        Err(error) => {
            // A failure to print cannot be reported.
            let _ = error.print();
            print_suggestion(&program, arguments);
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
        }
    };
    let output = output_options(&parsed, env_vars);
    let result = new_session(&program, &parsed.global, output, env_vars)
        .and_then(|session| Runtime::new()?.block_on(parsed.command.run(session, server)));
    match result {
        Ok(()) => ExitCode::SUCCESS,
        // A reader such as `head` may close the pipe early.
        Err(Error::Output(error)) if error.kind() == ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        // The only failure has already been printed.
        Err(Error::PartialFailure(1)) => ExitCode::FAILURE,
        Err(error) => {
            output.print_error(&program, &error);
            if matches!(error, Error::UnknownAlias(_)) {
                print_suggestion(&program, arguments);
            }
            ExitCode::FAILURE
        }
    }
}

fn print_suggestion(program: &str, arguments: &[OsString]) {
    let words = arguments
        .iter()
        .map(|word| word.to_string_lossy().into_owned());
    if let Some(suggestion) = help::suggest_subcommand(&words.collect::<Vec<_>>()) {
        Output::print_warning(program, &suggestion);
    }
}

/// Returns whether a boolean environment variable is enabled.
fn env_flag(env_vars: &BTreeMap<String, String>, name: &str) -> bool {
    let value = env_vars.get(name).map(String::as_str);
    value.and_then(types::parse_bool).unwrap_or(false)
}

fn output_options(Cli { command, global }: &Cli, env_vars: &BTreeMap<String, String>) -> Output {
    Output {
        ignore_broken_pipe: command.ignores_broken_pipe(),
        json: global.json || env_flag(env_vars, "MC_JSON"),
        quiet: global.quiet || env_flag(env_vars, "MC_QUIET"),
        no_color: global.no_color
            || env_flag(env_vars, "MC_NO_COLOR")
            || env_vars.contains_key("NO_COLOR"),
    }
}

fn new_session(
    program: &str,
    global: &GlobalArgs,
    output: Output,
    env_vars: &BTreeMap<String, String>,
) -> Result<Session, Error> {
    let specs = env_vars
        .get("MC_RESOLVE")
        .into_iter()
        .flat_map(|list| list.split_terminator(','));
    let overrides: Result<Vec<_>, _> = specs.map(s3_client::parse_override).collect();
    let overrides = overrides.map_err(|reason| Error::Usage(format!("MC_RESOLVE: {reason}")))?;
    Ok(Session {
        program: program.to_owned(),
        output,
        config: Config::read(config_dir(global, env_vars), env_vars)?,
        verification: if global.insecure || env_flag(env_vars, "MC_INSECURE") {
            TlsVerification::Disabled
        } else {
            TlsVerification::Enabled
        },
        transport: TransportOptions {
            debug: global.debug || env_flag(env_vars, "MC_DEBUG"),
            upload_limit: global.limit_upload.and_then(RateLimiter::new),
            download_limit: global.limit_download.and_then(RateLimiter::new),
            host_overrides: [global.resolve.clone(), overrides].concat(),
            headers: global.custom_header.iter().cloned().collect(),
            ..TransportOptions::default()
        },
        clients: Mutex::default(),
    })
}

/// Returns the file name under which the program was invoked.
fn program_name(arguments: &[OsString]) -> String {
    let name = arguments
        .first()
        .and_then(|name| Path::new(name).file_name());
    name.map_or_else(|| MC.to_owned(), |name| name.to_string_lossy().into_owned())
}

/// Returns the configuration directory, which is shared with `mc` regardless of the program name.
fn config_dir(global: &GlobalArgs, env_vars: &BTreeMap<String, String>) -> PathBuf {
    let variable = |name: &str| {
        env_vars
            .get(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    let home = || variable("HOME").unwrap_or_default().join(".mc");
    global
        .config_dir
        .clone()
        .or_else(|| variable("MC_CONFIG_DIR"))
        .unwrap_or_else(home)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split_args(text: &str) -> Vec<OsString> {
        text.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn distinguishes_client_from_server_commands() {
        for text in [
            "sarsen",
            "sarsen server /d",
            "sarsen --json server ls",
            "sarsen help",
            "sarsen serve",
            "minio server x",
            "sarsen -C ls pool",
        ] {
            assert!(!is_client_command(&split_args(text)), "{text}");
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
            assert!(is_client_command(&split_args(text)), "{text}");
        }
    }

    #[test]
    fn config_dir_follows_mc_precedence() {
        let parse = |text: &str| {
            Cli::command()
                .try_get_matches_from(split_args(text))
                .and_then(|matches| Cli::from_arg_matches(&matches))
                .unwrap()
        };
        let mut env_vars = BTreeMap::from([("HOME".to_owned(), "/h".to_owned())]);
        assert_eq!(
            config_dir(&parse("mc ls").global, &env_vars),
            Path::new("/h/.mc")
        );
        env_vars.insert("MC_CONFIG_DIR".to_owned(), "/v".to_owned());
        assert_eq!(
            config_dir(&parse("mc ls").global, &env_vars),
            Path::new("/v")
        );
        assert_eq!(
            config_dir(&parse("mc ls --config-dir /f x").global, &env_vars),
            Path::new("/f")
        );
    }
}
