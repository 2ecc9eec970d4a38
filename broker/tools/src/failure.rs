//! The errors of the tools, and their exit codes.
//!
//! A tool that stops returns a [`Failure`]. A tool that reports a failed item and continues calls [`set_incomplete`], usually
//! through `write_error!` or `print_error!`. Both exit with code 1, also where Kafka's tool exits with 0.

use std::io;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use milena_client::{ClientError, Refused};

use crate::java;
use crate::options::{Help, usage};

static IS_INCOMPLETE: AtomicBool = AtomicBool::new(false);

/// Records that a part of the requested work was not done.
pub(crate) fn set_incomplete() {
    IS_INCOMPLETE.store(true, Ordering::Relaxed);
}

/// Returns the exit code of a tool that has run to its end.
pub(crate) fn exit_code() -> ExitCode {
    if IS_INCOMPLETE.load(Ordering::Relaxed) { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

#[derive(Debug)]
pub(crate) enum Failure {
    /// The arguments are invalid.
    Usage(String),
    /// The user asked one of Kafka's tools for help.
    Help(Help),
    /// The operation failed.
    Failed(String),
    /// The operation failed, and the tool has already printed the reason.
    Reported,
    /// A usage error or help request in one of Milena's own commands.
    Clap(clap::Error),
    /// Standard output was closed by its reader.
    Closed,
}

impl Failure {
    /// Prints the error to standard error, and returns the exit code.
    pub(crate) fn report(self, tool: &str) -> ExitCode {
        match self {
            Self::Usage(message) => eprintln!("{message}\nTry {tool} --help"),
            Self::Failed(message) => eprintln!("{message}"),
            Self::Help(help) => eprintln!("{}", usage(&help)),
            Self::Clap(error) => {
                error.print().ok();
                return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
            }
            Self::Reported | Self::Closed => {}
        }
        ExitCode::FAILURE
    }

    /// Returns the error message, which is empty for variants without one.
    pub(crate) fn message(&self) -> &str {
        match self {
            Self::Usage(message) | Self::Failed(message) => message,
            Self::Reported | Self::Help(_) | Self::Clap(_) | Self::Closed => "",
        }
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Refused(rejection) => rejection.into(),
            ClientError::Version { api: "MetadataRequest", .. } => {
                Self::Failed(format!("{error}; this may be the address of a controller, not of a broker"))
            }
            error => Self::Failed(error.to_string()),
        }
    }
}

impl From<Refused> for Failure {
    fn from(rejection: Refused) -> Self {
        Self::Failed(java::message(&rejection))
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe { Self::Closed } else { Self::Failed(error.to_string()) }
    }
}
