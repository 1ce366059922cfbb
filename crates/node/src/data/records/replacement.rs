//! Remembers the data files that the database's binary cannot read, if that binary was installed outside
//! a plan, for example by a package manager. Such a *replaced* binary has passed no data checks. It may
//! *skip* a file, which means that it starts without loading it, and later overwrite that file.
//!
//! The *reader* is the last binary that is known to read all the data. The *finding* (`Unread`) is a
//! replaced binary and the files that it skips. `procedure::replacement` detects those files, and
//! `aegis-updates status` reports them.
//!
//! For example, B has written `documents/a.json`, and a package manager installs the older A, which skips
//! that file. The reader stays B, and the finding is A with `a.json`.
//!
//! | A finding ends when | Result |
//! |---|---|
//! | The binary is removed before it has started | Nothing was lost |
//! | Another binary reads the files | Nothing was lost |
//! | A plan with `--accept-loss` for the model verifies the node | The loss is accepted |
//! | The same binary no longer skips the files | They were overwritten or removed, which is a loss |

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{LossCause, LostData, Reading, UnreadableData};
use serde::{Deserialize, Serialize};

use super::{Records, Restart};

/// File names by model. No model has an empty set.
pub(crate) type ModelFiles = BTreeMap<String, BTreeSet<String>>;

/// What the host stores about a replaced binary.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Replacement {
    /// The reader. `None` means that the writer (`Records::writer`) is also the reader. The reader needs
    /// its own field because the host records any running binary as the writer, even during the preview of
    /// a plan, without checking that the binary reads all the data.
    reader: Option<Digest>,
    unread: Option<Unread>,
}

/// The finding: a binary, and the files that it skips.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Unread {
    binary: Digest,
    /// The binary has run on the live files. Otherwise the finding comes from a trial.
    has_started: bool,
    files: ModelFiles,
}

/// Returns the files that were skipped in `reading`, but not in `reference`, a reading by a binary that is
/// trusted to read all the data.
///
/// A file that both binaries skipped was already damaged, so the new binary is not at fault. If the new
/// binary does not support a model at all (`lacks`) and `reference` has no records in that model, its files
/// are left out too, because they hold no data.
pub(crate) fn newly_skipped(reference: &Reading, reading: &Reading) -> ModelFiles {
    let mut by_model = ModelFiles::new();
    for model in reading.unread_files.keys().chain(reading.states.keys()) {
        let Some(skipped) = reading.skipped_files(model) else {
            continue;
        };
        let already_damaged = reference.skipped_files(model).unwrap_or_default();
        let files = &skipped - &already_damaged;
        let is_unused = reading.lacks(model) && reference.total_with_expiring(model) == Some(0);
        if !is_unused && !files.is_empty() {
            by_model.insert(model.clone(), files);
        }
    }
    by_model
}

impl Replacement {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Records {
    /// Returns the last binary that is known to read the data.
    pub(crate) fn reader(&self) -> Option<Digest> {
        self.replacement.reader.or(self.writer)
    }

    /// Whether the host must check for skipped files: the running or the installed binary is not the
    /// reader, or a finding is open. Returns false during a planned restart, which has its own checks, and
    /// for a database whose API cannot count records (`is_uncountable`), which yields no reading to check.
    pub(crate) fn needs_replacement_check(&self, running: Digest, installed: Digest) -> bool {
        if self.restart.is_some() || self.is_uncountable {
            return false;
        }
        let is_replaced = self.reader() != Some(running) || installed != running;
        is_replaced || self.replacement.unread.is_some()
    }

    /// Returns the finding in the form that `status` reports.
    pub(super) fn unreadable(&self) -> Option<UnreadableData> {
        let unread = self.replacement.unread.as_ref()?;
        let models = unread.files.keys().cloned().collect();
        Some(UnreadableData::new(unread.binary, self.reader()?, models))
    }

    /// Returns the files that the running binary is known to skip.
    pub(crate) fn skipped_by_running(&self) -> Option<&ModelFiles> {
        let unread = self.replacement.unread.as_ref()?;
        unread.has_started.then_some(&unread.files)
    }

    /// Replaces the finding with the `files` that the running `binary` skips. If it skips none, the finding
    /// ends and `binary` becomes the reader.
    pub(crate) fn record_running(&mut self, binary: Digest, files: ModelFiles) {
        if files.is_empty() {
            self.replacement.reader = Some(binary);
        }
        self.record_unread(Unread {
            binary,
            has_started: true,
            files,
        });
    }

    /// Replaces the finding with the `files` that an installed `binary` skipped in a trial, before it has
    /// run on the live files. If it skipped none, the finding ends.
    pub(crate) fn record_installed(&mut self, binary: Digest, files: ModelFiles) {
        self.record_unread(Unread {
            binary,
            has_started: false,
            files,
        });
    }

    /// Replaces the finding with `unread`, or ends it if `unread` has no files.
    fn record_unread(&mut self, unread: Unread) {
        self.replacement.unread = Some(unread).filter(|it| !it.files.is_empty());
    }

    /// Stores the current reader, before the caller records `writer` as the new writer. Without this,
    /// `reader()` would fall back to the new writer, which would then be trusted without a check.
    pub(super) fn keep_reader(&mut self, writer: Digest) {
        if self.writer != Some(writer) {
            self.replacement.reader = self.reader();
        }
    }

    /// Updates the finding with a `reading` of the running `binary`. Files that `binary` does not skip
    /// leave the finding, and the remaining files are attributed to `binary`.
    ///
    /// If the finding was already about `binary`, a file that it no longer skips is reported as a loss. The
    /// same binary cannot have learned to read the file, so the file must have been overwritten or removed.
    pub(crate) fn review_unread(&mut self, binary: Digest, reading: &Reading) {
        // If the finding is about another binary that is installed but has not started, this reading does
        // not affect it.
        let is_affected = |it: &mut Unread| it.has_started || it.binary == binary;
        let Some(mut unread) = self.replacement.unread.take_if(is_affected) else {
            return;
        };
        // The reader is running again, so the finding ends.
        if self.reader() == Some(binary) {
            return;
        }
        let cause = if unread.has_started {
            LossCause::Restart
        } else {
            // The binary skipped the file only in a trial, and clients may have deleted that data before
            // the binary started.
            LossCause::Unexplained
        };
        for (model, files) in &mut unread.files {
            // If the reading does not show which of the model's files are skipped, they all stay.
            let Some(skipped) = reading.skipped_files(model) else {
                continue;
            };
            if unread.binary == binary && !files.is_subset(&skipped) {
                let loss = LostData::new(model, None, cause);
                self.outbox.add_overwritten(loss);
            }
            files.retain(|file| skipped.contains(file));
        }
        unread.files.retain(|_, files| !files.is_empty());
        self.record_unread(Unread {
            binary,
            has_started: true,
            files: unread.files,
        });
    }

    /// Updates the finding once the planned restart `ended` has verified `binary`.
    ///
    /// A planned restart compares the record counts from before and after it. A file that the stopped
    /// binary skipped was missing from the first count, so that comparison proves nothing about it. Such
    /// files stay in the finding, unless the operator has accepted the loss of their model.
    pub(super) fn settle_replacement(&mut self, ended: &Restart, binary: Digest) {
        let replacement = &mut self.replacement;
        let mut is_all_accepted = false;
        if let Some(unread) = &mut replacement.unread {
            let accepted = ended.accepted();
            unread.files.retain(|model, _| !accepted.contains(model));
            is_all_accepted = unread.files.is_empty();
            // A finding about a binary that never started ends too, because the plan has installed `binary`.
            if is_all_accepted || !unread.has_started {
                replacement.unread = None;
            }
        }
        if replacement.unread.is_some() {
            // `binary` may skip the remaining files too, so it must not become the reader.
            self.keep_reader(binary);
        } else if is_all_accepted || ended.origin().binary != binary {
            // The operator has accepted the loss, or the plan has verified a change of binary. `binary`
            // is about to become the writer, and clearing this field makes it the reader too.
            replacement.reader = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::data::DataTask;
    use aegis_updates_model::data::reading::{ModelState, reading};

    use super::*;
    use crate::data::records::Origin;

    fn binaries() -> [Digest; 2] {
        ["old", "new"].map(|name| Digest::of(name.as_bytes()))
    }

    fn skipping(files: &[&str]) -> Reading {
        let files = files.iter().map(ToString::to_string).collect();
        Reading {
            unread_files: [("documents".to_owned(), files)].into(),
            ..reading("documents/other=1")
        }
    }

    fn downgraded() -> Records {
        let [old, new] = binaries();
        let mut records = Records::default();
        records.record_writer(new, None);
        records.record_running(old, newly_skipped(&skipping(&[]), &skipping(&["a"])));
        records
    }

    fn run_plan(records: &mut Records, target: Digest, accepted: &[&str], after: Reading) {
        let [old, _] = binaries();
        let accepted = accepted.iter().map(ToString::to_string).collect();
        records.record_writer(old, Some(&skipping(&["a"])));
        let task = DataTask::recovery(target);
        records.begin_attempt(&task, Origin::uncounted(old), true, accepted);
        records.end_compared(target, Some(after), Vec::new());
    }

    #[test]
    fn earlier_damage_and_unused_models_are_not_blamed_on_the_binary() {
        assert!(newly_skipped(&skipping(&["a"]), &skipping(&["a"])).is_empty());
        let state = ModelState {
            filled: ["objects.ncb".to_owned()].into(),
            ..ModelState::default()
        };
        let lacking = Reading {
            states: [("objects".to_owned(), state)].into(),
            ..Reading::default()
        };
        assert!(newly_skipped(&reading("objects=0"), &lacking).is_empty());
        assert!(newly_skipped(&reading("objects=1"), &lacking).contains_key("objects"));
    }

    #[test]
    fn finding_outlasts_a_restart_plan_unless_it_accepts_the_loss() {
        let [old, new] = binaries();
        let mut records = downgraded();
        run_plan(&mut records, old, &["vault"], skipping(&["a"]));
        let expected = UnreadableData::new(old, new, ["documents".to_owned()].into());
        assert_eq!(records.status().unreadable, Some(expected));

        run_plan(&mut records, old, &["documents"], skipping(&["a"]));
        assert!(records.status().is_clear());
        assert!(!records.needs_replacement_check(old, old));
    }

    #[test]
    fn roll_ends_the_finding_only_if_its_binary_reads_the_files() {
        let other = Digest::of(b"other");
        let mut records = downgraded();
        run_plan(&mut records, other, &[], skipping(&["a"]));
        assert_eq!(records.status().unreadable.unwrap().binary, other);
        for target in [other, binaries()[1]] {
            let mut records = downgraded();
            run_plan(&mut records, target, &[], skipping(&[]));
            assert!(records.status().is_clear());
        }
    }

    #[test]
    fn overwritten_file_is_a_loss_and_a_failed_count_changes_nothing() {
        let [old, _] = binaries();
        let mut records = downgraded();
        records.review_unread(old, &Reading::default());
        assert_eq!(records, downgraded());

        records.record_writer(old, Some(&skipping(&[])));
        let status = records.status();
        let loss = LostData::new("documents", None, LossCause::Restart);
        assert_eq!(
            (status.unreadable, status.pending_losses),
            (None, vec![loss])
        );
    }
}
