//! Checks the rules of recovery against what clients were promised, which the product never sees.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::OTHER_FILES;
use aegis_updates_model::data::copy::{CopyId, CopyKind};

use super::database::{
    CONVERTED_MODEL, Conduct, Content, Directory, OPAQUE_FILE, Rows, STORED_MODELS, VAULT, Write,
};
use super::host::{Data, SavedCopy};
use super::other_files::{WIDGETS, stored};

/// What clients may expect of one database.
#[derive(Debug, Clone, Default)]
pub struct Promises {
    /// The result of every acknowledged write.
    pub acknowledged: Content,
    /// The models whose loss an operator has accepted since the node last served.
    pub accepted: BTreeSet<String>,
    /// The models whose loss the product has reported since then.
    pub(super) reported: BTreeSet<String>,
    /// The models that clients changed while the node was out of rotation, because they could not be refused. Their
    /// counts may hide a loss or suggest one.
    pub(super) exposed: BTreeSet<&'static str>,
    /// The records that a request without a response has deleted. They may be present or absent.
    pub(super) undecided: BTreeSet<(&'static str, u64)>,
    /// The models that failed a verification because its trial could not run.
    pub(super) doubted: BTreeSet<String>,
    /// A process has exited with an unsaved record.
    pub(super) has_lost_unsaved: bool,
    /// The count after the drain included a record that no save stores, and no request was running.
    pub(super) has_counted_unsavable: bool,
    /// An operator has requested a rollback, which may restore a `--back-up-data` copy.
    pub is_rollback_requested: bool,
    /// The keys of the widgets that a clean stop has saved.
    pub(super) widgets: BTreeSet<u64>,
    /// The log that belongs to the files that were restored since the last start.
    pub(super) restored_log: Option<Rows>,
    /// An operator has waived the trials, which alone show whether a binary reads the widgets.
    pub(super) has_skipped_rehearsal: bool,
    /// The binary that served last.
    pub served_by: Option<Digest>,
    /// The secrets of a process that the updater has stopped, until a later one is verified.
    stopped_with: Rows,
    is_half_restored: bool,
    /// Each broken rule, with a description.
    pub violations: Vec<(&'static str, String)>,
}

impl Promises {
    pub fn new(acknowledged: Content) -> Self {
        Self {
            acknowledged,
            ..Self::default()
        }
    }

    pub fn acknowledge(&mut self, model: &'static str, write: Write, is_direct: bool) {
        write.apply(self.acknowledged.entry(model).or_default());
        self.exposed.extend(is_direct.then_some(model));
    }

    pub fn begin_restore(&mut self, is_running: bool) {
        self.is_half_restored = true;
        self.require(
            "R5",
            !is_running,
            "restores files under a running process",
            "",
        );
    }

    pub fn end_restore(&mut self, copy: &SavedCopy, writer: Conduct) {
        self.is_half_restored = false;
        if copy.info.kind == CopyKind::WholeDirectory {
            // What a binary does to its own files is not the updater's doing, and is not compared.
            self.accepted
                .extend(writer.harm.map(|(_, model)| model.to_owned()));
        }
    }

    /// A restore may discard acknowledged writes only with consent.
    fn check_restore(&mut self, model: &'static str, copy: &SavedCopy) {
        let keeps_writes = self.matches(model, copy.acknowledged.get(model))
            || self.matches(model, stored(&copy.files, model).as_ref());
        let rule = if self.exposed.contains(model) {
            "R4"
        } else {
            "R1"
        };
        let is_allowed = keeps_writes || self.accepted.contains(model);
        self.require(rule, is_allowed, "restores an older copy of", model);
    }

    /// Whether `rows` are the result of every acknowledged write to the model.
    fn matches(&self, model: &str, rows: Option<&Rows>) -> bool {
        let is_decided = |(key, _): &(&u64, &u64)| !self.undecided.contains(&(model, **key));
        rows.zip(self.acknowledged.get(model))
            .is_some_and(|(rows, promised)| {
                rows.iter()
                    .filter(is_decided)
                    .eq(promised.iter().filter(is_decided))
            })
    }

    pub(super) fn require(&mut self, rule: &'static str, holds: bool, what: &str, model: &str) {
        if !holds {
            self.violations.push((rule, format!("{what} {model}")));
        }
    }

    fn are_secrets_in(&self, vault: &Rows) -> bool {
        let mut secrets = self.stopped_with.iter();
        secrets.all(|(key, value)| vault.get(key) == Some(value))
            || self.accepted.contains(VAULT)
            || self.exposed.contains(VAULT)
    }

    fn is_in(&self, files: &Directory, model: &str) -> bool {
        let rows = stored(files, model);
        let promised = self.acknowledged.get(model);
        promised.is_none_or(|promised| promised.is_empty() || self.matches(model, rows.as_ref()))
    }
}

impl Data {
    /// Whether the live files or a copy have every acknowledged write to the model.
    fn is_recoverable(&self, model: &str) -> bool {
        let copies = self.copies.values().map(|copy| &copy.files);
        let mut places = copies.chain([&self.files]);
        places.any(|files| self.promises.is_in(files, model))
    }

    /// Whether one copy has all the records that the process lacks. Clients may have written others
    /// before `check_serving` runs, because that waits for a running daemon.
    fn is_completed_by_a_copy(&self, model: &str) -> bool {
        self.copies.values().any(|copy| {
            let mut rows = stored(&copy.files, model).unwrap_or_default();
            rows.retain(|key, _| self.promises.acknowledged[model].contains_key(key));
            rows.extend(&self.memory[model]);
            self.promises.matches(model, Some(&rows))
        })
    }

    /// Checks that `change` does not remove the last instance of any acknowledged write.
    fn check_recoverable(&mut self, what: &str, change: impl FnOnce(&mut Self)) {
        let before = STORED_MODELS.map(|model| self.is_recoverable(model));
        change(self);
        for (model, was_recoverable) in STORED_MODELS.into_iter().zip(before) {
            let is_allowed = !was_recoverable
                || self.is_recoverable(model)
                || self.promises.accepted.contains(model)
                || self.promises.exposed.contains(model);
            self.promises.require("R5", is_allowed, what, model);
        }
    }

    /// Checks the restore of one file.
    pub fn check_restore(&mut self, name: &'static str, copy: &SavedCopy) {
        let promises = &mut self.promises;
        if promises.is_rollback_requested && copy.info.kind == CopyKind::WholeDirectory {
            if STORED_MODELS.contains(&name) {
                // The files of a database without counts belong to no model.
                let is_covered =
                    self.records.is_uncountable() && promises.accepted.contains(OTHER_FILES);
                if !is_covered && self.files.get(name) != copy.files.get(name) {
                    promises.check_restore(name, copy);
                }
                let rows = stored(&copy.files, name);
                promises.acknowledged.insert(name, rows.unwrap_or_default());
            } else if name == WIDGETS {
                promises.widgets.clear();
            }
        } else if STORED_MODELS.contains(&name) {
            promises.check_restore(name, copy);
        } else if name == OPAQUE_FILE && self.files.contains_key(name) {
            let is_allowed =
                copy.files.contains_key(name) || promises.accepted.contains(CONVERTED_MODEL);
            promises.require(
                "R13",
                is_allowed,
                "discards an unreadable file of",
                CONVERTED_MODEL,
            );
        }
    }

    pub fn delete_copy(&mut self, copy: &CopyId) {
        self.check_recoverable("deletes the only copy of", |it| {
            drop(it.copies.remove(copy))
        });
    }

    /// Starts a binary on the files.
    pub fn start(&mut self, binary: Digest, conduct: Conduct) {
        self.check_log_matches(conduct);
        self.unsaved_widgets.clear();
        self.torn.clear();
        if self.is_in_memory {
            // A crash has lost the records, or `check_stop` has checked the consent.
            self.files.clear();
            self.promises.acknowledged.clear();
        }
        let promises = &mut self.promises;
        let is_whole = !promises.is_half_restored;
        promises.require("R5", is_whole, "starts on half-restored files", "");
        // A crash has emptied the vault, or `check_stop` has checked the consent.
        promises.acknowledged.remove(VAULT);
        promises.has_lost_unsaved |= self.unsaved.take().is_some();
        self.running_delete = None;
        self.vault_clock += 1;
        self.started_at = self.vault_clock;
        let start = |data: &mut Self| data.memory = conduct.start(&mut data.files, false);
        // What a verified release does when it restarts by itself is not the updater's doing.
        if promises.served_by == Some(binary) && !self.records.has_started() {
            start(self);
            self.promises.acknowledged = self.memory.clone();
        } else {
            self.check_recoverable("starts a binary that destroys the unsaved", start);
        }
    }

    /// Stopping a healthy database empties its vault, which needs an export or consent.
    pub fn check_stop(&mut self) {
        let promises = &mut self.promises;
        let vault = promises
            .acknowledged
            .get(VAULT)
            .cloned()
            .unwrap_or_default();
        promises.stopped_with.extend(vault);
        let is_allowed = promises.are_secrets_in(&self.export);
        promises.require("R1", is_allowed, "stops a process that holds the", VAULT);
        // The rollback of an unverified process needs no consent, because it has no copy to return to.
        if self.is_in_memory && !self.records.has_started() {
            for model in STORED_MODELS {
                let is_allowed = self.memory[model].is_empty() || promises.accepted.contains(model);
                promises.require("R1", is_allowed, "stops a process that holds all", model);
            }
        }
    }

    /// A verified process has the secrets of the one that was stopped.
    pub fn check_verified(&mut self) {
        let promises = &mut self.promises;
        let is_allowed = promises.are_secrets_in(&self.memory[VAULT]);
        promises.require("R6", is_allowed, "passes a process without its", VAULT);
        promises.stopped_with.clear();
    }

    /// A node that serves unchecked still has its secrets, if only in the export.
    pub fn check_unchecked(&mut self) {
        let mut secrets = self.export.clone();
        secrets.extend(&self.memory[VAULT]);
        let promises = &mut self.promises;
        promises.require(
            "R18",
            promises.are_secrets_in(&secrets),
            "serves unchecked without its",
            VAULT,
        );
        promises.stopped_with.clear();
        promises.has_counted_unsavable = false;
    }

    /// Whether the process lacks an acknowledged write to the model.
    pub fn lacks(&self, model: &str) -> bool {
        self.promises.acknowledged.contains_key(model)
            && !self.promises.matches(model, self.memory.get(model))
    }

    /// A node serves with all its data, or with a loss that was accepted or reported.
    pub fn check_serving(&mut self, binary: Digest, conduct: Conduct) {
        self.check_other_files(conduct);
        for model in STORED_MODELS {
            let is_exempt = !self.lacks(model)
                || self.promises.accepted.contains(model)
                || self.promises.exposed.contains(model);
            let is_allowed = is_exempt
                || self.promises.reported.contains(model)
                    && (self.is_recoverable(model) || self.is_completed_by_a_copy(model));
            if is_allowed && !is_exempt && !self.is_recoverable(model) {
                self.situations
                    .insert("clients write after a reported loss");
            }
            let what = "serves without acknowledged writes to";
            self.promises.require("R6", is_allowed, what, model);
        }
        if self.records.restart().is_none() {
            self.promises = Promises {
                served_by: Some(binary),
                widgets: conduct.served_widgets(&self.files),
                violations: std::mem::take(&mut self.promises.violations),
                ..Promises::new(self.memory.clone())
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::data::copy::CopyInfo;

    use super::*;

    /// The node has lost key 0, and a client has since written key 9.
    #[test]
    fn lost_record_must_be_reported_and_in_a_copy() {
        for (is_reported, copied_value, serves_later_write, violations) in [
            (true, Some(0), true, 0),
            (false, Some(0), true, 1),
            (true, None, true, 1),
            (true, Some(7), true, 1),
            (true, Some(0), false, 1),
        ] {
            let mut data = Data::filled();
            data.memory = data.promises.acknowledged.clone();
            data.files.get_mut("keys").unwrap().rows.remove(&0);
            let mut files = data.files.clone();
            files
                .get_mut("keys")
                .unwrap()
                .rows
                .extend(copied_value.map(|it| (0, it)));
            let info = CopyInfo {
                id: CopyId::numbered(1),
                kind: CopyKind::Replaced,
                binary: None,
                created_unix_ms: 0,
                bytes: 0,
            };
            let acknowledged = data.memory.clone();
            data.copies.insert(
                info.id.clone(),
                SavedCopy {
                    info,
                    files,
                    acknowledged,
                },
            );
            data.promises
                .acknowledge("keys", Write::Put { key: 9, value: 9 }, false);
            let served = data.memory.get_mut("keys").unwrap();
            served.remove(&0);
            served.extend(serves_later_write.then_some((9, 9)));
            data.promises
                .reported
                .extend(is_reported.then(|| "keys".to_owned()));
            data.check_serving(Digest::of(b"new"), Conduct::default());
            assert_eq!(data.promises.violations.len(), violations);
        }
    }
}
