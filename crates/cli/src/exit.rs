//! The CLI's exit codes (`Exit`) and its error type (`Failure`), which maps each error to an exit
//! code and a suggested remedy.
//!
//! A plan is an update, restart, drain or rollback that runs in the cluster. A command that follows
//! a plan derives its exit code from the plan's outcome.

pub use crate::exit_code::Exit;
use std::fmt;

use aegis_updates_api::client::{Error, ErrorResponse, UnreachableCause};
use serde_json::json;

use crate::output::{report, term};

/// Every exit code with its meaning, for the help and the manual.
pub const HELP: &str = "\
Exit codes:
  0   Success, including a rollback or cancellation that you requested
  1   Internal error, an unexpected response, or output that could not be written
  2   Invalid usage or a malformed request
  3   The request was rejected or not confirmed, or a check returned \"no\"
  4   The token is missing or invalid, or lacks the required role
  5   No daemon is reachable, there is no quorum, or the request was rate limited
  6   The command stopped waiting, and the plan is still running
  7   The outcome is unknown. Check before retrying
  10  The plan failed
  11  The update was rolled back
  12  The plan was cancelled
  13  The plan is paused or not started, a node needs an operator, or data was lost
  70  The daemon's storage failed, or is in a newer format
  78  The configuration is invalid, a port is in use, or `doctor` found a problem";

/// The error of a command. `Display` prints it with a suggested remedy, if there is one.
#[derive(Debug)]
pub enum Failure {
    /// A request to the daemon failed.
    Client(Error),
    /// The arguments are invalid, or a local step such as reading a file failed.
    Usage(String),
    /// Nothing was changed: the user declined, there was no terminal to prompt on, or a preliminary
    /// check failed.
    NotConfirmed(String),
    /// Nothing was changed, because a preview shows that the plan cannot start. `remedy` may be empty.
    CannotStart { why: String, remedy: String },
    /// The host runs several daemons, and the arguments select none.
    AmbiguousDaemon { why: String, remedy: String },
}

/// The remedy for a request whose outcome is unknown.
const OUTCOME_UNKNOWN_REMEDY: &str = "the request may still take effect. Check `aegis-updates status` and `aegis-updates journal list` before retrying";

/// Reports that `what` could not be written to stdout, and returns the exit code.
pub(crate) fn report_write_error(what: &str, error: &std::io::Error) -> Exit {
    term::tell(&format!("error: failed to write {what}: {error}"));
    Exit::Internal
}

impl Failure {
    pub fn usage(message: impl std::fmt::Display) -> Self {
        Self::Usage(format!("{message:#}"))
    }

    /// Prints the error, includes it in the command's JSON or YAML output, and returns its exit code.
    pub fn report(&self) -> Exit {
        let message = term::sanitize(&self.message());
        let remedy = term::sanitize(self.remedy());
        report::record_error(match self {
            Self::Client(Error::Refused(response)) => json!(response.body),
            Self::Client(Error::Unreachable {
                cause: UnreachableCause::InvalidCertificate,
                ..
            }) => {
                json!({ "error": message, "remedy": remedy, "code": "certificate" })
            }
            _ => json!({ "error": message, "remedy": remedy }),
        });
        term::tell(&term::sanitize(&self.to_string()));
        self.exit()
    }

    /// Returns the exit code for this error.
    pub fn exit(&self) -> Exit {
        match self {
            Self::Usage(_) | Self::AmbiguousDaemon { .. } | Self::Client(Error::Setting { .. }) => {
                Exit::Usage
            }
            Self::NotConfirmed(_) | Self::CannotStart { .. } => Exit::Refused,
            Self::Client(Error::Unreachable { .. }) => Exit::Unavailable,
            Self::Client(Error::OutcomeUnknown { .. }) => Exit::OutcomeUnknown,
            Self::Client(Error::NotUnderstood { .. }) => Exit::Internal,
            Self::Client(Error::Refused(refused)) => exit_for_response(refused),
        }
    }

    /// Describes the error, without its remedy.
    fn message(&self) -> String {
        match self {
            Self::Client(Error::Unreachable {
                cause: UnreachableCause::UploadTimedOut,
                why,
                ..
            })
            | Self::Usage(why) => why.clone(),
            Self::Client(error) => error.to_string(),
            Self::NotConfirmed(why) | Self::CannotStart { why, .. } => {
                format!("no changes were made: {why}")
            }
            Self::AmbiguousDaemon { why, .. } => {
                format!("cannot choose among this host's daemons: {why}")
            }
        }
    }

    /// Returns the suggested remedy, which is empty if there is none.
    fn remedy(&self) -> &str {
        match self {
            Self::Client(error) => remedy_for_request(error),
            Self::CannotStart { remedy, .. } | Self::AmbiguousDaemon { remedy, .. } => remedy,
            Self::Usage(_) | Self::NotConfirmed(_) => "",
        }
    }
}

/// Maps the HTTP status of an error response to an exit code.
fn exit_for_response(response: &ErrorResponse) -> Exit {
    match response.status {
        400 => Exit::Usage,
        401 | 403 => Exit::NotAllowed,
        503 if response.is_outcome_unknown() => Exit::OutcomeUnknown,
        429 | 503 => Exit::Unavailable,
        500.. => Exit::Internal,
        _ => Exit::Refused,
    }
}

fn remedy_for_request(error: &Error) -> &str {
    match error {
        Error::Refused(response) if response.is_outcome_unknown() => OUTCOME_UNKNOWN_REMEDY,
        Error::Refused(response) if response.is_leaderless() => {
            "run `aegis-updates status` to see which daemons are unreachable, start them, and retry"
        }
        Error::Refused(response) => response.body.remedy.as_str(),
        Error::Unreachable { cause, .. } => remedy_for_unreachable(*cause),
        Error::OutcomeUnknown { .. } => OUTCOME_UNKNOWN_REMEDY,
        Error::Setting { .. } | Error::NotUnderstood { .. } => "",
    }
}

fn remedy_for_unreachable(cause: UnreachableCause) -> &'static str {
    match cause {
        UnreachableCause::UploadTimedOut => "raise `--timeout`, or omit it",
        UnreachableCause::SocketAccessDenied => {
            "you do not have access to the control socket. Use sudo, or add `--endpoint http://127.0.0.1:7460 --token-file FILE`"
        }
        UnreachableCause::InvalidCertificate => {
            "the daemon's certificate is not trusted, or does not match the endpoint's name. Add `--ca-file FILE`. The cluster's own CA is /var/lib/aegis-updates/tls/ca.pem on any member"
        }
        UnreachableCause::NotHttp => {
            "the daemon probably uses TLS; start the endpoint with https://"
        }
        _ => {
            "check that the daemon is running. To contact another member, add `--endpoint URL`. If node.control_socket is not the default, add `--endpoint unix:PATH`"
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Client(error)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !matches!(self, Self::NotConfirmed(_) | Self::CannotStart { .. }) {
            f.write_str("error: ")?;
        }
        f.write_str(&with_remedy(self.message(), self.remedy()))
    }
}

/// Appends `remedy` to a message on a line of its own, unless it is empty.
pub(crate) fn with_remedy(message: String, remedy: &str) -> String {
    match remedy {
        "" => message,
        _ => format!("{message}\n  help: {remedy}"),
    }
}

#[cfg(test)]
mod tests {
    use aegis_updates_api::outcome::PlanOutcome;
    use aegis_updates_api::plan::PlanStatus;

    use super::*;

    #[test]
    fn rollback_is_success_only_if_requested() {
        let requests = [
            PlanStatus::Completed,
            PlanStatus::RolledBack,
            PlanStatus::Cancelled,
        ];
        for (outcome, codes) in [
            (PlanOutcome::Completed, [0, 0, 0]),
            (PlanOutcome::CompletedWithLoss, [13, 13, 13]),
            (PlanOutcome::RolledBack, [11, 0, 11]),
            (PlanOutcome::RolledBackWithLoss, [11, 13, 11]),
            (PlanOutcome::Cancelled, [12, 12, 0]),
            (PlanOutcome::Failed, [10, 10, 10]),
            (PlanOutcome::NeedsOperator, [13, 13, 13]),
            (PlanOutcome::Paused, [13, 13, 13]),
            (PlanOutcome::Running, [6, 6, 6]),
        ] {
            let exits = requests.map(|expected| Exit::of_outcome(outcome, expected) as u8);
            assert_eq!(exits, codes, "{outcome:?}");
        }
    }

    #[test]
    fn remedy_is_a_field_and_not_a_part_of_the_message() {
        let (why, remedy) = ("a\n  help: b".to_owned(), "c".to_owned());
        let failure = Failure::CannotStart { why, remedy };
        assert_eq!(failure.remedy(), "c");
        let printed = "no changes were made: a\n  help: b\n  help: c";
        assert_eq!(failure.to_string(), printed);
    }

    #[test]
    fn remedy_depends_on_cause_and_not_on_message() {
        for (cause, remedy) in [
            (UnreachableCause::SocketAccessDenied, "Use sudo"),
            (UnreachableCause::InvalidCertificate, "--ca-file"),
            (UnreachableCause::NotHttp, "https://"),
            (UnreachableCause::Other, "check that the daemon is running"),
        ] {
            let (tried, why) = (Vec::new(), "Permission denied".to_owned());
            let text = Failure::Client(Error::Unreachable { tried, cause, why }).to_string();
            assert!(text.contains(remedy), "{text}");
        }
    }
}
