//! What is typed or piped in, because a command line is seen by everybody.

use std::io::{BufRead, IsTerminal, stdin};
use std::thread;
use std::time::Duration;

use terminal::Term;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::error::Error;

/// Schedulers and remote shells leave pipes open into which nobody ever writes.
const PIPE_TIMEOUT: Duration = Duration::from_secs(3);

/// The next line, unseen by whoever looks on.
pub(crate) fn read_secret(prompt: &str) -> Result<String, Error> {
    if !stdin().is_terminal() {
        return Ok(stdin().lines().next().transpose()?.unwrap_or_default());
    }
    let terminal = Term::stderr();
    terminal.write_str(prompt)?;
    Ok(terminal.read_secure_line()?)
}

/// The next line, if something is piped in.
pub(crate) async fn read_piped_line() -> Result<Option<String>, Error> {
    if stdin().is_terminal() {
        return Ok(None);
    }
    let (ready_tx, ready_rx) = oneshot::channel();
    // No thread of the runtime, which would wait for it at the end.
    thread::spawn(move || ready_tx.send(stdin().lock().fill_buf().is_ok()));
    match timeout(PIPE_TIMEOUT, ready_rx).await {
        Ok(Ok(true)) => Ok(Some(read_secret("")?).filter(|line| !line.is_empty())),
        _ => Ok(None),
    }
}
