//! The error for failures of the test harness itself. If the update under test misbehaves, that is
//! reported as a failed check (`Verdict`) instead.

use std::fmt;

/// A message that says which operation failed, on what, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error(pub String);

impl Error {
    /// Returns a `map_err` adapter that produces "failed to ACTION TARGET: CAUSE".
    pub fn io<P: fmt::Display>(
        action: &str,
        target: P,
    ) -> impl FnOnce(std::io::Error) -> Self + use<P> {
        let context = format!("failed to {action} {target}");
        move |why| Self(format!("{context}: {why}"))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

impl From<Error> for String {
    fn from(error: Error) -> Self {
        error.0
    }
}
