//! The entry point of the `sarsen` binary, for both server and client commands.

mod allocator;

use std::env::{args_os, vars_os};
use std::ffi::OsString;
use std::io::{Write, stderr, stdout};
use std::process::ExitCode;

use admin::update::Process;
use server::run;
use server_config::{Error as ConfigError, ProcessEnvironment, parser, read};
use server_telemetry::log_writer::write_with_timeout;

fn main() -> ExitCode {
    let arguments: Vec<OsString> = args_os().collect();
    if cli::is_client_command(&arguments) {
        let text = |(name, value): (OsString, OsString)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        };
        return cli::run(&arguments, &vars_os().filter_map(text).collect(), parser());
    }
    let process = match Process::inherit() {
        Ok(process) => process,
        Err(error) => return fail(&format!("cannot start: {error}"), 1),
    };
    if let Some(exit) = process.supervise() {
        return exit.unwrap_or_else(|error| fail(&format!("cannot restart: {error}"), 1));
    }
    let arguments = cli::normalize_flags(&parser(), &arguments);
    let command = match read(arguments, &ProcessEnvironment, cli::extend_server_help) {
        Ok(command) => command,
        Err(ConfigError::Help(text)) => {
            // A closed pipe, as with `head`, is not an error.
            let _ = stdout().write_all(text.as_bytes());
            return ExitCode::SUCCESS;
        }
        Err(error) => return fail(&error.to_string(), error.exit_code()),
    };
    match run(command, process) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&error.to_string(), 1),
    }
}

fn fail(line: &str, code: u8) -> ExitCode {
    // There is nowhere left to report a failure of this write.
    let _ = write_with_timeout(stderr(), format!("sarsen: {line}\n"));
    ExitCode::from(code)
}
