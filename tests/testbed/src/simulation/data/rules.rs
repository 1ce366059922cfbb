//! Checks the rules of recovery against what clients were promised, which the product never sees.

use std::collections::BTreeSet;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::data::copy::CopyId;
use aegis_updates_core::data::reading::{Amount, Loss};
use aegis_updates_core::data::reasons::{Finding, Hold};

use super::database::{Conduct, Content, Directory, Rows, STORED_MODELS, VAULT, Write};
use super::host::{Data, SavedCopy};

/// What clients may expect of one database.
#[derive(Debug, Clone, Default)]
pub struct Promises {
    /// The result of every acknowledged write.
    pub acknowledged: Content,
    /// The models whose loss an operator has accepted since the node last served.
    pub accepted: BTreeSet<String>,
    /// The models whose loss the product has reported since then.
    reported: BTreeSet<String>,
    /// The models that clients changed while the node was out of rotation, because they could not be refused. Their
    /// counts may hide a loss or suggest one.
    exposed: BTreeSet<&'static str>,
    /// The binary that served last.
    served_by: Option<Digest>,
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

    pub const fn end_restore(&mut self) {
        self.is_half_restored = false;
    }

    /// A restore may discard acknowledged writes only with consent.
    pub fn check_restore(&mut self, model: &'static str, copy: &SavedCopy) {
        let promised = self.acknowledged.get(model);
        let keeps_writes = copy.acknowledged.get(model) == promised
            || copy.files.get(model).map(|file| &file.rows) == promised;
        let rule = if self.exposed.contains(model) {
            "R4"
        } else {
            "R1"
        };
        let is_allowed = keeps_writes || self.accepted.contains(model);
        self.require(rule, is_allowed, "restores an older copy of", model);
    }

    fn require(&mut self, rule: &'static str, holds: bool, what: &str, model: &str) {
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
        let rows = files.get(model).map(|file| &file.rows);
        let promised = self.acknowledged.get(model);
        promised.is_none_or(|promised| promised.is_empty() || rows == Some(promised))
    }
}

impl Data {
    /// Whether the live files or a copy have every acknowledged write to the model.
    fn is_recoverable(&self, model: &str) -> bool {
        let copies = self.copies.values().map(|copy| &copy.files);
        let mut places = copies.chain([&self.files]);
        places.any(|files| self.promises.is_in(files, model))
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

    pub fn delete_copy(&mut self, copy: &CopyId) {
        self.check_recoverable("deletes the only copy of", |it| {
            drop(it.copies.remove(copy))
        });
    }

    /// Starts a binary on the files.
    pub fn start(&mut self, binary: Digest, conduct: Conduct) {
        let promises = &mut self.promises;
        let is_whole = !promises.is_half_restored;
        promises.require("R5", is_whole, "starts on half-restored files", "");
        // A crash has emptied the vault, or `check_stop` has checked the consent.
        promises.acknowledged.remove(VAULT);
        self.vault_clock += 1;
        self.started_at = self.vault_clock;
        let start = |data: &mut Self| data.memory = conduct.start(&mut data.files, false);
        // What a verified release does when it restarts by itself is not the updater's doing.
        let has_started = self.records.restart.as_ref().and_then(|it| it.started);
        if promises.served_by == Some(binary) && has_started.is_none() {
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
    }

    /// A verified process has the secrets of the one that was stopped.
    pub fn check_verified(&mut self) {
        let promises = &mut self.promises;
        let is_allowed = promises.are_secrets_in(&self.memory[VAULT]);
        promises.require("R6", is_allowed, "passes a process without its", VAULT);
        promises.stopped_with.clear();
    }

    /// Whether the process lacks an acknowledged write to the model.
    pub fn lacks(&self, model: &str) -> bool {
        let promised = self.promises.acknowledged.get(model);
        promised.is_some_and(|promised| self.memory.get(model) != Some(promised))
    }

    /// A node serves with all its data, or with a loss that was accepted or reported.
    pub fn check_serving(&mut self, binary: Digest) {
        for model in STORED_MODELS {
            let is_allowed = !self.lacks(model)
                || self.promises.accepted.contains(model)
                || self.promises.exposed.contains(model)
                || self.promises.reported.contains(model) && self.is_recoverable(model);
            let what = "serves without acknowledged writes to";
            self.promises.require("R6", is_allowed, what, model);
        }
        if self.records.restart.is_none() {
            self.promises = Promises {
                served_by: Some(binary),
                violations: std::mem::take(&mut self.promises.violations),
                ..Promises::new(self.memory.clone())
            };
        }
    }

    /// Records the reported losses, and checks that each is real. A restore may have undone the
    /// `earlier` ones since they were found.
    pub fn check_findings(&mut self, findings: &[Finding], earlier: &[Finding]) {
        for finding in findings {
            if let Finding::Lost(lost) = finding {
                self.promises.reported.insert(lost.model.clone());
                if !earlier.contains(finding) {
                    self.check_alarm(&lost.model);
                }
            }
        }
    }

    /// Checks that a refusal names only losses that are real. `target` is the binary to be started.
    pub fn check_hold(&mut self, hold: &Hold, target: Conduct) {
        let is_predicted = |loss: &&Loss| !matches!(loss.amount, Amount::Changes { .. });
        match hold {
            Hold::Missing(losses) => losses.iter().for_each(|it| self.check_alarm(&it.model)),
            Hold::WouldLose { losses, .. } => {
                for Loss { model, .. } in losses.iter().filter(is_predicted) {
                    if target.keeps(&self.files, model) {
                        self.check_alarm(model);
                    }
                }
            }
            _ => {}
        }
    }

    fn check_alarm(&mut self, model: &str) {
        // A model's file may be gone or unreadable although clients had deleted all its records.
        let is_real = self
            .files
            .get(model)
            .is_none_or(|file| file.rows.is_empty())
            || self.lacks(model)
            || self.promises.exposed.contains(model);
        let what = "reports a loss that did not happen in";
        self.promises.require("R3", is_real, what, model);
    }
}
