//! Limits repeated log lines.

use std::mem::take;
use std::time::Duration;

use tokio::time::Instant;

/// Admits a fixed number of log lines per window. The default is one line per minute.
#[derive(Debug)]
pub struct LogLimiter {
    lines_max: u32,
    window: Duration,
    window_end: Option<Instant>,
    logged: u32,
    suppressed: u64,
}

impl Default for LogLimiter {
    fn default() -> Self {
        Self::new(1, Duration::from_secs(60))
    }
}

impl LogLimiter {
    /// Creates a limiter. Each window starts with its first line.
    pub fn new(lines_max: u32, window: Duration) -> Self {
        Self {
            lines_max,
            window,
            window_end: None,
            logged: 0,
            suppressed: 0,
        }
    }

    /// Returns how many lines were suppressed before this one, or `None` to suppress it too.
    pub fn admit(&mut self, now: Instant) -> Option<u64> {
        if self.window_end.is_none_or(|end| end <= now) {
            self.window_end = Some(now + self.window);
            self.logged = 0;
        }
        if self.logged == self.lines_max {
            self.suppressed += 1;
            return None;
        }
        self.logged += 1;
        Some(take(&mut self.suppressed))
    }
}
