//! Sets up logging to standard error, as text or JSON.

use std::io::{IsTerminal, stderr};
use std::sync::Arc;

use server_config::{LogFormat, Output};
use tracing_subscriber::filter::{LevelFilter, ParseError, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};
use tracing_subscriber::{Layer, fmt, registry};

use crate::log_buffer::{LogBuffer, LogBufferLayer};

/// Libraries that log only if the filter names them. They log errors for routine events, such as
/// shutdown or each retry, and their callers log the ones that matter.
const SILENCED_LIBRARIES: [&str; 4] = ["async_nats", "lapin", "openraft", "rskafka"];

/// An error in setting up logging.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The filter is not a list of `target=level` directives.
    #[error(
        "SARSEN_LOG: invalid filter {filter:?}: {reason}; expected a list such as \
         info,store=debug"
    )]
    Filter {
        /// The filter as given.
        filter: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The writer thread could not be started.
    #[error("cannot start logging: {0}")]
    Thread(#[from] std::io::Error),
    /// This process already has a global subscriber.
    #[error(transparent)]
    AlreadyInitialized(#[from] TryInitError),
}

/// Installs the global subscriber. Lines at `INFO` and above also go to `log_buffer`.
///
/// # Errors
///
/// Fails if the log filter is invalid or a subscriber is already installed.
pub fn start(output: &Output, log_buffer: &Arc<LogBuffer>) -> Result<(), Error> {
    let filter = filter(&output.filter)?;
    let writer = Arc::clone(&log_buffer.writer);
    writer.start(stderr())?;
    let logs = match output.format {
        LogFormat::Human => {
            let colours = stderr().is_terminal();
            fmt::layer().with_ansi(colours).with_writer(writer).boxed()
        }
        LogFormat::Json => fmt::layer()
            .json()
            .flatten_event(true)
            .with_writer(writer)
            .boxed(),
    };
    let buffer_layer = LogBufferLayer(Arc::clone(log_buffer)).with_filter(filter.clone());
    let subscriber = registry().with(logs.with_filter(filter)).with(buffer_layer);
    Ok(subscriber.try_init()?)
}

/// Parses the value of `SARSEN_LOG`.
///
/// # Errors
///
/// [`Error::Filter`] if it is invalid.
pub fn filter(text: &str) -> Result<Targets, Error> {
    let invalid = |reason: String| Error::Filter {
        filter: text.to_owned(),
        reason,
    };
    // A bare word other than a level would be parsed as a target, and hide all other logs.
    let mut words = text.split(',').filter(|part| !part.contains('='));
    if let Some(word) = words.find(|word| word.parse::<LevelFilter>().is_err()) {
        return Err(invalid(format!("{word:?} is not a log level")));
    }
    let mut targets: Targets = text
        .parse()
        .map_err(|reason: ParseError| invalid(reason.to_string()))?;
    for library in SILENCED_LIBRARIES {
        if !targets.iter().any(|(target, _)| target == library) {
            targets = targets.with_target(library, LevelFilter::OFF);
        }
    }
    // Always enable the request span, so that every logged line has its request ID.
    Ok(targets.with_target("iam::request", LevelFilter::ERROR))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openraft_logs_only_when_named() {
        let logs = |text| {
            filter(text)
                .unwrap()
                .would_enable("openraft::raft", &tracing::Level::ERROR)
        };
        assert!(!logs("info") && logs("info,openraft=warn") && logs("openraft::raft=warn"));
    }

    #[test]
    fn filters_are_lists_of_targets_and_levels() {
        for good in ["info", "debug,hyper=warn", "off", "store=trace"] {
            assert!(filter(good).is_ok(), "{good}");
        }
        for bad in ["deubg", "info, debug", "store"] {
            assert!(filter(bad).is_err(), "{bad}");
        }
        let error = filter("store=loud").unwrap_err().to_string();
        assert!(
            error.starts_with("SARSEN_LOG: invalid filter \"store=loud\""),
            "{error}"
        );
        assert_eq!(error.lines().count(), 1);
    }
}
