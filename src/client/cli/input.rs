//! Reads confirmations and secrets from standard input. Other users can see command-line arguments.

use std::io::{BufRead, IsTerminal, stdin};
use std::thread;
use std::time::Duration;

use terminal::Term;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::error::Error;

/// How long to wait for piped input. Schedulers and remote shells leave unused pipes open.
const PIPE_TIMEOUT: Duration = Duration::from_secs(3);

/// Reads one line. On a terminal, shows `prompt` and disables echo.
pub(crate) fn read_secret(prompt: &str) -> Result<String, Error> {
    if !stdin().is_terminal() {
        let line = stdin().lines().next().transpose().map_err(Error::Input)?;
        return support::decode_text(line.unwrap_or_default().as_bytes()).map_err(Error::Input);
    }
    let terminal = Term::stderr();
    terminal.write_str(prompt)?;
    terminal.read_secure_line().map_err(Error::Input)
}

/// Shows a warning and returns whether the user accepts it. Returns `false` without a terminal.
pub(crate) fn ask_to_continue(warning: &str) -> Result<bool, Error> {
    if !stdin().is_terminal() {
        return Ok(false);
    }
    let terminal = Term::stderr();
    terminal.write_str(&format!("Warning: {warning}. Continue? [y/N] "))?;
    let answer = terminal.read_line().map_err(Error::Input)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

/// Reads one line if standard input is not a terminal and provides data in time.
pub(crate) async fn read_piped_line() -> Result<Option<String>, Error> {
    if stdin().is_terminal() {
        return Ok(None);
    }
    let (ready_tx, ready_rx) = oneshot::channel();
    // Use a plain thread, because the runtime waits for its blocking tasks at shutdown.
    thread::spawn(move || ready_tx.send(stdin().lock().fill_buf().is_ok()));
    match timeout(PIPE_TIMEOUT, ready_rx).await {
        Ok(Ok(true)) => Ok(Some(read_secret("")?).filter(|line| !line.is_empty())),
        _ => Ok(None),
    }
}
