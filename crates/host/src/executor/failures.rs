//! Converts host errors into the `Failure` values that the agent's state machine handles. The
//! failure's kind tells it whether a retry can help.

use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::base::failure::Class;
use aegis_updates_core::host_machine::{Failure, FailureKind};

use crate::{adapter, binary, data, process, trust};

pub fn of_binary(error: binary::Error) -> Failure {
    let kind = match error.class() {
        _ if matches!(error, binary::Error::TooLate) => FailureKind::Lapsed,
        Class::DiskFull => FailureKind::DiskFull,
        _ if error.is_worth_a_retry() => FailureKind::Passing,
        _ => FailureKind::Lasting,
    };
    Failure::new(kind, coded(&with_source(&error), error.code()))
}

/// Treats every trust error as permanent.
pub fn of_trust(error: &trust::Error) -> Failure {
    Failure::new(
        FailureKind::Lasting,
        coded(&error.to_string(), error.code()),
    )
}

/// Appends the stable error code for scripts and log searches. The message itself may change
/// between versions.
fn coded(sentence: &str, code: &str) -> String {
    format!("{sentence} ({code})")
}

pub fn of_process(error: process::Error) -> Failure {
    let kind = match &error {
        _ if error.class() == Class::DiskFull => FailureKind::DiskFull,
        process::Error::StillStopping { .. } => FailureKind::TimedOut,
        process::Error::NotAllowed { .. } | process::Error::ForeignDatabase { .. } => {
            FailureKind::Lasting
        }
        process::Error::Manager { .. }
        | process::Error::Io(_)
        | process::Error::NoSupervisor { .. }
        | process::Error::StartFailed { .. } => FailureKind::Passing,
    };
    Failure::new(kind, with_source(&error))
}

pub fn of_data(error: data::Trouble) -> Failure {
    let kind = match &error {
        data::Trouble::Files(error) if error.is_disk_full() => FailureKind::DiskFull,
        data::Trouble::TookTooLong(_) => FailureKind::TimedOut,
        data::Trouble::Files(_) | data::Trouble::Copy(_) => FailureKind::Passing,
    };
    Failure::new(kind, with_source(&error))
}

pub fn of_adapter(error: adapter::Error) -> Failure {
    Failure::new(FailureKind::Passing, with_source(&error))
}

pub fn timed_out(doing: &str, after: Millis) -> Failure {
    Failure::new(
        FailureKind::TimedOut,
        format!("{doing} timed out after {after}"),
    )
}

/// Formats an error with its cause, because a remote operator sees only this text.
fn with_source(error: &(dyn std::error::Error + 'static)) -> String {
    match error.source() {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}
