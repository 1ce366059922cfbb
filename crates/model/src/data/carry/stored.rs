//! Converts a `Carry`, the record of the secrets that a host keeps across a restart, to and from its stored
//! form.
//!
//! In memory, a `Carry` is an enum, so that each state has only its own data. The stored form keeps the
//! flat fields that earlier releases wrote. Every field has a default, so the files of those releases still
//! load.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::state::{Carry, Contents, Debt, Holder};
use super::{Export, Run};

/// The stored form of a `Carry`. `is_import_due` and `may_have_lost` encode the `Debt`, which together with
/// `holder` selects the variant. `Contents` documents the other fields.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Stored {
    holder: Option<Holder>,
    export: Export,
    is_export_partial: bool,
    /// The exported secrets must still be imported into a process.
    is_import_due: bool,
    /// A holder has exited, and the host has yet to check whether secrets that the export lacks were lost.
    may_have_lost: bool,
    lost: BTreeSet<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_from_stop: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    keeps_secrets: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    import_target: Option<Run>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    doubts_only_recent_changes: bool,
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
