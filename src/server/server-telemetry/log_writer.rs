//! Writes log lines on a separate thread, so that a stalled log collector never blocks a request.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use metrics_page::{Page, Scope};
use parking_lot::{Condvar, Mutex};

/// Lines are dropped while this many bytes are waiting.
const BACKLOG_LEN_MAX: usize = 4 << 20;
/// How long a write may take before the output counts as blocked.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Backlog {
    lines: Vec<u8>,
    /// When the write in progress started.
    writing_since: Option<Instant>,
    dropped_lines: u64,
}

/// A bounded queue in front of standard error. Each call of `write` must be one whole line.
#[derive(Default)]
pub struct LogWriter {
    backlog: Mutex<Backlog>,
    changed: Condvar,
}

impl LogWriter {
    /// Starts the thread that writes to `output`. It runs until the process exits.
    pub(crate) fn start(
        self: &Arc<Self>,
        mut output: impl Write + Send + 'static,
    ) -> io::Result<()> {
        let writer = Arc::clone(self);
        let run = move || {
            loop {
                // There is nowhere to report a failure.
                let _ = output.write_all(&writer.take_lines());
            }
        };
        thread::Builder::new()
            .name("log-writer".to_owned())
            .spawn(run)
            .map(drop)
    }

    fn take_lines(&self) -> Vec<u8> {
        let mut backlog = self.backlog.lock();
        backlog.writing_since = None;
        self.changed.notify_all();
        self.changed
            .wait_while(&mut backlog, |backlog| backlog.lines.is_empty());
        backlog.writing_since = Some(Instant::now());
        std::mem::take(&mut backlog.lines)
    }

    /// Blocks until all lines are written, for at most two seconds.
    pub fn drain(&self) {
        let is_busy =
            |backlog: &mut Backlog| !backlog.lines.is_empty() || backlog.writing_since.is_some();
        self.changed
            .wait_while_for(&mut self.backlog.lock(), is_busy, WRITE_TIMEOUT);
    }

    /// Whether the output has stopped accepting lines.
    pub fn is_blocked(&self) -> bool {
        let since = self.backlog.lock().writing_since;
        since.is_some_and(|since| since.elapsed() >= WRITE_TIMEOUT)
    }

    /// Returns the number of lines that did not fit in the queue.
    fn dropped_lines(&self) -> u64 {
        self.backlog.lock().dropped_lines
    }

    /// Writes the number of dropped lines.
    pub fn write_metrics(&self, page: &mut Page) {
        if page.covers(&[Scope::Cluster, Scope::Node]) {
            let help = "Log lines dropped because standard error was blocked.";
            page.counter("sarsen_log_dropped_total", help, self.dropped_lines());
        }
    }
}

impl Write for &LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut backlog = self.backlog.lock();
        if backlog.lines.len() < BACKLOG_LEN_MAX {
            backlog.lines.extend_from_slice(line);
            self.changed.notify_all();
        } else {
            backlog.dropped_lines += 1;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes `text`, but blocks for at most two seconds. The write then continues in the background.
///
/// # Errors
///
/// Returns an error if the thread cannot start, or if the write fails before the timeout.
pub fn write_with_timeout(mut output: impl Write + Send + 'static, text: String) -> io::Result<()> {
    let (sender, result) = channel();
    thread::Builder::new().spawn(move || sender.send(output.write_all(text.as_bytes())))?;
    result.recv_timeout(WRITE_TIMEOUT).unwrap_or(Ok(()))
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn blocked_output_drops_whole_lines_and_keeps_the_others() {
        const LINE_LEN: usize = 1 << 10;
        let (mut reader, output) = io::pipe().unwrap();
        let writer = Arc::<LogWriter>::default();
        writer.start(output).unwrap();
        let lines = 3 * BACKLOG_LEN_MAX / LINE_LEN;
        for _ in 0..lines {
            (&*writer).write_all(&[b'x'; LINE_LEN]).unwrap();
        }
        let dropped = usize::try_from(writer.dropped_lines()).unwrap();
        assert!(dropped > 0);
        reader
            .read_exact(&mut vec![0; (lines - dropped) * LINE_LEN])
            .unwrap();
        writer.drain();
        assert!(!writer.is_blocked());
    }
}
