//! Converts a `Carry` to and from its stored form.
//!
//! Aegis normally loses its secrets at a restart, so the host *exports* them to a file and *imports* them
//! into the next process. The `Carry` records what the export holds, and which process has the secrets (the
//! *holder*). After the holder has exited, it also records a `Debt`: the host must import the export, check
//! whether secrets were lost, or do both.
//!
//! In memory, a `Carry` is an enum, so that each state has only its own data. The stored form keeps the
//! flat fields that earlier releases wrote. Every field has a default, so the files of those releases still
//! load.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::state::{Carry, Contents, Debt, Holder};
use super::{Export, Run};

/// The stored form of a `Carry`. `is_import_due` and `may_have_lost` encode the `Debt`. The debt and
/// `holder` together select the enum's variant. The other fields are those of `Contents`, the data that
/// every variant has.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Stored {
    /// The database process that has the secrets.
    holder: Option<Holder>,
    /// What the export file holds.
    export: Export,
    /// The holder had more secrets than the export when it was last seen.
    is_export_partial: bool,
    /// The export must still be imported into a process.
    is_import_due: bool,
    /// A holder has exited, and may have had secrets that the export lacks. They are lost unless the next
    /// process reads them from the database's own files, which the host has yet to check.
    may_have_lost: bool,
    /// The kinds of data, such as `vault` (the secrets), that were lost. The host has yet to report the
    /// loss.
    lost: BTreeSet<String>,
    /// The export was made while systemd stopped the holder, and has not been imported yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_from_stop: bool,
    /// With its version and settings, this database reads its secrets back from its files after a restart.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    keeps_secrets: bool,
    /// The process into which the host has begun an import that has not finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    import_target: Option<Run>,
    /// The export was complete when it was made. `may_have_lost` is then only about secrets that clients
    /// may have changed between the export and the exit.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    doubts_only_recent_changes: bool,
    /// The kinds of data that were exported, but may have lost the changes made after the export. The host
    /// has yet to report that.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    outdated: BTreeSet<String>,
}

impl From<Stored> for Carry {
    fn from(stored: Stored) -> Self {
        let contents = Contents {
            export: stored.export,
            is_export_partial: stored.is_export_partial,
            is_from_stop: stored.is_from_stop,
            import_target: stored.import_target,
            keeps_secrets: stored.keeps_secrets,
            lost: stored.lost,
            doubts_only_recent_changes: stored.doubts_only_recent_changes,
            outdated: stored.outdated,
        };
        let debt = Debt::of(stored.may_have_lost, stored.is_import_due);
        Self::new(contents, debt, stored.holder)
    }
}

impl From<Carry> for Stored {
    fn from(carry: Carry) -> Self {
        Self {
            holder: carry.holder().cloned(),
            export: carry.export(),
            is_export_partial: carry.contents().is_export_partial,
            is_import_due: carry.is_import_due(),
            may_have_lost: carry.is_in_doubt(),
            lost: carry.contents().lost.clone(),
            doubts_only_recent_changes: carry.contents().doubts_only_recent_changes,
            outdated: carry.contents().outdated.clone(),
            is_from_stop: carry.is_from_stop(),
            keeps_secrets: carry.keeps_secrets(),
            import_target: carry.contents().import_target,
        }
    }
}
