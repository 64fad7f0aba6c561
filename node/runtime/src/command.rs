//! A command's environment, output, interruption and exit status.

use std::fmt;
use std::process::ExitCode;

/// The exit status of a setup error.
pub const EXIT_SETUP: u8 = 2;

/// The exit status of a command that ran and failed.
pub const EXIT_FAILED: u8 = 1;

/// A failure as the shell sees it.
#[derive(Debug)]
pub struct Failure {
    /// The exit status.
    pub status: u8,
    /// One line.
    pub line: String,
}

impl Failure {
    /// Something is not set up as it must be.
    #[must_use]
    pub fn setup(error: impl fmt::Display) -> Self {
        Self { status: EXIT_SETUP, line: error.to_string() }
    }

    /// Something was tried and failed.
    #[must_use]
    pub fn failed(error: impl fmt::Display) -> Self {
        Self { status: EXIT_FAILED, line: error.to_string() }
    }

    /// Tells the user, and gives the exit status.
    pub fn report(&self, program: &str) -> ExitCode {
        // Whatever an error is made of, the user gets one line.
        let line: Vec<&str> = self.line.split_whitespace().collect();
        eprintln!("{program}: {}", line.join(" "));
        ExitCode::from(self.status)
    }
}

/// Waits until the command is told to end (SIGINT, SIGTERM) or its terminal has gone (SIGHUP). Never, if
/// the system gives no signals: they end the process then.
pub async fn interrupted() {
    use tokio::signal::unix::{SignalKind, signal};
    let (Ok(mut int), Ok(mut term), Ok(mut hangup)) = (
        signal(SignalKind::interrupt()),
        signal(SignalKind::terminate()),
        signal(SignalKind::hangup()),
    ) else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = int.recv() => {}
        _ = term.recv() => {}
        _ = hangup.recv() => {}
    }
}

/// Prints text; a reader that has gone, such as `head`, is no error.
pub fn print_ignoring_closed_pipe(text: &str) {
    use std::io::Write;
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
}

/// The environment, as far as it is text.
pub fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}
