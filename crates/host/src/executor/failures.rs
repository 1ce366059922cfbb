//! How the host's errors read to the machine: would another try help?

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

/// What this host may not run.
pub fn of_trust(error: &trust::Error) -> Failure {
    Failure::new(
        FailureKind::Lasting,
        coded(&error.to_string(), error.code()),
    )
}

/// The code is for those who search logs, and for programs: the words before it may change.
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

/// The sentence and its cause: the machine's report is all that an operator far away will see.
fn with_source(error: &(dyn std::error::Error + 'static)) -> String {
    match error.source() {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}
