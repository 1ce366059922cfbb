//! Determines which of a node's files can be trusted, from what has run on them during a restart.
//!
//! A restart can take several *attempts* to start a binary, such as an update and then its rollback. They
//! share one origin, and a binary that has started since is *unverified*.
//!
//! The host may replace the live files with the origin's copy without the operator's consent only if no
//! client has written since that copy was made. One fence that has lasted since then proves this
//! (`Situation::Fenced`). Without that proof, clients are assumed to have written (`Situation::Exposed`).

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{CopyId, Fence, Loss, is_unbroken};

use crate::data::records::{Records, Restart};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Situation {
    /// Only a verified binary has run on the live files, so they can be trusted. This holds until the host
    /// next starts a binary for a plan.
    Verified,
    /// An unverified binary has run, and clients were shut out throughout. The live files may be
    /// damaged, and hold nothing that `copy` lacks. Ends when the data is verified or the fence ends.
    Fenced {
        copy: CopyId,
        /// An earlier attempt converted data into an older binary's format. Restoring the copy undoes
        /// that.
        was_converted: bool,
        /// The records that the last attempt lost, if its unverified binary is about to be tried again.
        /// Otherwise empty. The host assumes that the binary would lose them again.
        lost_by_target: Vec<Loss>,
    },
    /// An unverified binary has run, and clients may have written through it. The live files lack the
    /// records in `missing`, and no copy is known to be current. Ends when the data is verified.
    Exposed {
        missing: Vec<Loss>,
        /// The models in which an earlier attempt lost records without consent. Their
        /// counts prove nothing, because clients may have added as many records as were lost.
        suspect: BTreeSet<String>,
    },
}

impl Situation {
    /// Returns the situation before a start of the binary `target`.
    ///
    /// - The argument `records` is the host's stored state, including the restart in progress.
    /// - `fence` is the current fence, if there is one.
    /// - `in_memory` are the models that a restart erases, such as the secrets. The host exports them from
    ///   one process, and imports them into the next.
    pub(crate) fn of(
        records: &Records,
        fence: Option<&Fence>,
        target: Digest,
        in_memory: &BTreeSet<String>,
    ) -> Self {
        let restart = match records.restart() {
            Some(Restart::Planned(_)) | None => return Self::Verified,
            // The last attempt restored a copy that `roll --back-up-data` made. Such a copy is the whole
            // directory as a verified binary left it, so the live files are verified again.
            //
            // This arm also covers an interrupted restore, which leaves a mix of old and new files. While
            // the copy exists, `Step::require_repair` allows only a start that repeats the restore. If the
            // copy is gone, there are no better files than the mixed ones.
            Some(restart) if restart.restores_backup() => return Self::Verified,
            Some(restart) => restart,
        };
        let mut missing = restart.missing().to_vec();
        if records.carry().is_import_due() {
            // The host has yet to import the in-memory models. Their records are missing from the database,
            // but safe in the export.
            missing.retain(|loss| !in_memory.contains(&loss.model));
        }
        match &restart.origin().copy {
            Some((copy, fence_at_copy)) if is_unbroken(fence_at_copy.as_ref(), fence) => {
                let is_retry = restart.last_binary() == target && target != restart.origin().binary;
                Self::Fenced {
                    copy: copy.clone(),
                    was_converted: restart.has_converted(),
                    lost_by_target: if is_retry { missing } else { Vec::new() },
                }
            }
            _ => Self::Exposed {
                missing,
                suspect: restart.suspect() - restart.accepted(),
            },
        }
    }

    /// Whether restoring the origin's copy undoes a conversion, which must then be repeated.
    pub(crate) const fn undoes_conversion(&self) -> bool {
        matches!(self, Self::Fenced { was_converted, .. } if *was_converted)
    }

    /// Returns the records that the trusted files are known to lack. In `Fenced`, the trusted files are
    /// the origin's copy, which lacks nothing.
    pub(crate) fn missing(&self) -> Vec<Loss> {
        match self {
            Self::Exposed { missing, .. } => missing.clone(),
            Self::Verified | Self::Fenced { .. } => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::data::reading::Amount;

    use super::*;
    use crate::data::records::tests::load;

    #[test]
    fn copy_is_current_only_behind_an_unbroken_fence() {
        let [old, new] = ["old", "new"].map(|name| Digest::of(name.as_bytes()));
        let fence = |name: &str| (!name.is_empty()).then(|| Fence(name.to_owned()));
        let lost = || vec![Loss::new("keys", Amount::Uncounted)];
        let exposed = || Situation::Exposed {
            missing: lost(),
            suspect: ["documents".to_owned()].into(),
        };
        let fenced = |lost_by_target| Situation::Fenced {
            copy: CopyId::numbered(1),
            was_converted: false,
            lost_by_target,
        };
        for (started, fence_of_copy, fence_now, target, expected) in [
            (None, Some("a"), "a", new, Situation::Verified),
            (Some(new), Some("a"), "a", old, fenced(Vec::new())),
            (Some(new), Some("a"), "a", new, fenced(lost())),
            (Some(old), Some("a"), "a", old, fenced(Vec::new())),
            (Some(new), Some("a"), "b", old, exposed()),
            (Some(new), Some("a"), "", old, exposed()),
            (Some(new), Some(""), "", old, exposed()),
            (Some(new), None, "a", old, exposed()),
        ] {
            let copy = fence_of_copy.map(|name| (CopyId::numbered(1), fence(name)));
            let records = load(serde_json::json!({
                "origin": { "binary": old, "copy": copy },
                "started": started,
                "missing": lost(),
                "suspect": ["documents", "sql"],
                "accepted": ["sql"],
            }));
            let now = fence(fence_now);
            let actual = Situation::of(&records, now.as_ref(), target, &BTreeSet::new());
            assert_eq!(actual, expected, "{fence_of_copy:?}, then {fence_now:?}");
        }
    }
}
