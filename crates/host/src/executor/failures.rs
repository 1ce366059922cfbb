//! Converts errors on this host into `Failure` values for the host state machine, which decides
//! each step of the update. The failure's kind determines whether the step is retried.

use aegis_updates_host_database::AdapterError;
use aegis_updates_host_managers::ManagerError;
use aegis_updates_host_release::{BinaryError, TrustError};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::failure::Class;
use aegis_updates_node::host_machine::{Failure, FailureKind};

/// Converts an error in downloading, checking or installing a binary.
pub(crate) fn binary_failure(error: BinaryError) -> Failure {
    let kind = match error.class() {
        // The host may replace the binary only while the leader's permit is valid, and the permit expired
        // first.
        _ if matches!(error, BinaryError::PermitExpired) => FailureKind::LeaseExpired,
        Class::DiskFull => FailureKind::DiskFull,
        _ if error.is_worth_a_retry() => FailureKind::Transient,
        _ => FailureKind::Permanent,
    };
    Failure::new(kind, with_code(&with_source(&error), error.code()))
}

/// Converts a failed verification of a release's signature. It is always permanent.
pub(crate) fn trust_failure(error: &TrustError) -> Failure {
    Failure::new(
        FailureKind::Permanent,
        with_code(&error.to_string(), error.code()),
    )
}

/// Appends the stable error code for scripts and log searches. The message itself may change
/// between versions.
fn with_code(message: &str, code: &str) -> String {
    format!("{message} ({code})")
}

/// Converts an error of the process manager that stops and starts the database.
pub(crate) fn process_failure(error: ManagerError) -> Failure {
    let kind = match &error {
        _ if error.class() == Class::DiskFull => FailureKind::DiskFull,
        ManagerError::StillStopping { .. } => FailureKind::TimedOut,
        // A retry would not help: the host refuses to start the database, or another program has its port.
        ManagerError::NotAllowed { .. } | ManagerError::ForeignDatabase { .. } => {
            FailureKind::Permanent
        }
        ManagerError::Manager { .. }
        | ManagerError::Io(_)
        | ManagerError::NoSupervisor { .. }
        | ManagerError::StartFailed { .. } => FailureKind::Transient,
    };
    Failure {
        // A failure with `is_own` is blamed on this host and not on the release. Only a failed start
        // can be the release's fault. Every other error concerns the old process, the process manager
        // or the host.
        is_own: !matches!(error, ManagerError::StartFailed { .. }),
        ..Failure::new(kind, with_source(&error))
    }
}

/// Converts a failed request to the database. It is always worth a retry.
pub(crate) fn adapter_failure(error: AdapterError) -> Failure {
    Failure::new(FailureKind::Transient, with_source(&error))
}

pub(crate) fn timed_out(operation: &str, time_limit: Millis) -> Failure {
    Failure::new(
        FailureKind::TimedOut,
        format!("{operation} timed out after {time_limit}"),
    )
}

/// Formats an error with its cause, because a remote operator sees only this text.
fn with_source(error: &(dyn std::error::Error + 'static)) -> String {
    match error.source() {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_start_blames_the_release_and_a_manager_error_does_not() {
        let why = String::new;
        let manager = "PM2".to_owned();
        assert!(
            process_failure(ManagerError::Manager {
                manager,
                why: why()
            })
            .is_own
        );
        assert!(!process_failure(ManagerError::StartFailed { why: why() }).is_own);
    }
}
