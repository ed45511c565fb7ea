//! Configuration errors.

/// An invalid command line or environment. Errors print as one line.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Help or the version was requested. Not a failure: the text goes to standard output.
    #[error("{0}")]
    Help(String),
    /// The command line cannot be parsed.
    #[error("{0}")]
    Usage(String),
    /// A variable or flag is invalid, or requests an unimplemented feature.
    #[error("{name}: {problem}")]
    Setting {
        /// The name under which the value was given, for error messages.
        name: String,
        /// What is wrong with it.
        problem: String,
    },
    /// The drive arguments or storage classes do not form valid erasure sets.
    #[error(transparent)]
    Drives(#[from] placement::Error),
}

impl Error {
    pub(crate) fn setting(name: impl Into<String>, problem: impl Into<String>) -> Self {
        Self::Setting {
            name: name.into(),
            problem: problem.into(),
        }
    }

    /// Returns the process exit code: 0 for help, 2 for usage errors, otherwise 1.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Help(_) => 0,
            Self::Usage(_) => 2,
            Self::Setting { .. } | Self::Drives(_) => 1,
        }
    }
}
