//! Describes the problems with the export of the secrets, for `status`, `doctor` and a host that leaves its
//! cluster.
//!
//! An import is *due* if the process that had the secrets has exited, and they are not yet restored. A *stop
//! export* is a separate file, written when systemd stopped the database outside a plan.

use std::path::PathBuf;

use aegis_updates_host_os::{MutexExt as _, shell_quote};
use aegis_updates_model::data::carry::{AWAITS_UNSEALING, Carry};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::status::DataStatus;
use aegis_updates_model::fleet::problem::{HostProblem, ProblemKind};

use super::carried::{self, Carried, paths};
use super::replaced::replaced_problem;
use super::{Secrets, stop_export};
use crate::protection::launcher::Helper;
use crate::protection::runs::running_holder;
use crate::protection::state::State;

impl Secrets {
    /// Checks whether the export's key is lost, whether names of lost secrets are on record, and whether the
    /// database refuses the login. An operator thus learns of a lost key before an import needs it.
    pub(super) async fn refresh_problems(&self) {
        let failure = Carried::read(&self.site.helper).await.err();
        let lost_key = failure.filter(|why| matches!(why, DataError::ExportKeyLost { .. }));
        *self.lost_key.locked() = lost_key;
        self.lost_names.refresh(&self.site.helper).await;
        let state = self.state_file.published();
        let carry = state
            .as_ref()
            .and_then(|it| it.records.carry_between_restarts());
        self.login.refresh(&self.site, carry);
    }

    pub(in crate::protection) fn add_status(&self, status: &mut DataStatus) {
        status.lists_lost_secrets = self.lost_names.exist();
        status.is_export_login_refused = self.login.is_refused();
    }

    pub(crate) fn lost_key_problem(&self) -> Option<HostProblem> {
        let why = self.lost_key.locked().clone()?;
        let path = self.site.helper.directory.join(carried::FILE);
        if !path.exists() {
            return None;
        }
        let path = shell_quote(&path.to_string_lossy());
        Some(HostProblem {
            kind: ProblemKind::ExportKeyLost,
            text: format!(
                "{why}. The export is kept, so restore the key. To give up the export instead, run `mv {path} {path}.kept`"
            ),
        })
    }

    /// Describes why an import that is due has failed. If none has, describes any exported secrets that
    /// were not imported because an application had already set newer values.
    pub(crate) fn import_problem(&self) -> Option<String> {
        match self.import_refusal() {
            Some(why) if why == DataError::sealed() => Some(AWAITS_UNSEALING.to_owned()),
            Some(why) => Some(format!(
                "the secrets from before a restart cannot be imported: {why}"
            )),
            None => replaced_problem(&self.site.helper),
        }
    }

    /// Returns a warning while an import is due after a restart outside a plan. Such a restart does not
    /// shut clients out, so they can request a secret before it is imported.
    pub(crate) fn describe_due_import(&self) -> Option<String> {
        // After a reboot, the database can serve before the daemon has read its state, adopted the export
        // from the shutdown, or recorded the exit of the exported process.
        let has_stop_export = stop_export::path(&self.site.helper).exists();
        let is_due = match self.state_file.published() {
            None => has_stop_export,
            Some(state) => {
                let carry = state.records.carry_between_restarts()?;
                let has_export = carry.holder().is_some() && carry.export().secrets > 0;
                let has_exited = running_holder(carry).is_none();
                has_secrets_to_import(carry) || (has_exited && (has_export || has_stop_export))
            }
        };
        is_due.then(|| {
            "the daemon is importing the secrets from before a restart. Until it has finished, clients get \
             404 for some of them"
                .to_owned()
        })
    }

    pub(crate) fn awaits_unsealing(&self) -> bool {
        self.import_refusal() == Some(DataError::sealed())
    }

    /// Returns why the last import failed, but only while secrets still await an import, either in the
    /// export file or in a stop export.
    fn import_refusal(&self) -> Option<DataError> {
        let why = self.last_refusal.locked().clone()?;
        let state = self.state_file.published()?;
        let carry = state.records.carry_between_restarts()?;
        let awaits_import =
            has_secrets_to_import(carry) || stop_export::path(&self.site.helper).exists();
        awaits_import.then_some(why)
    }
}

fn has_secrets_to_import(carry: &Carry) -> bool {
    carry.is_import_due() && carry.export().secrets > 0
}

/// Returns a message for `doctor` if an export exists whose import is due although no planned restart is in
/// progress, or if the host's state cannot be read. Any other export is a normal part of a plan or a drain,
/// and the daemon deletes it afterwards.
pub async fn remaining_export(helper: &Helper) -> Option<String> {
    let path = paths(helper).into_iter().find(|path| path.exists())?;
    let records = State::load(helper).await.ok().map(|it| it.records);
    let is_overdue = records.is_none_or(|it| it.carry().is_import_due() && it.restart().is_none());
    is_overdue.then(|| {
        format!(
            "{} holds secrets or shield settings that are not imported yet. The daemon imports them once the \
             database runs, accepts the login and has an unsealed vault, and the export's key is in place",
            path.display()
        )
    })
}

/// Returns the path of an export that may hold the only copy of some secrets. A stop export always counts.
/// The daemon's own export counts unless the host's state shows that a running process has its secrets.
pub async fn unimported_export(helper: &Helper) -> Option<PathBuf> {
    let from_stop = stop_export::path(helper);
    if from_stop.exists() {
        return Some(from_stop);
    }
    let path = paths(helper).into_iter().find(|path| path.exists())?;
    let records = State::load(helper).await.ok().map(|it| it.records);
    let is_imported = records
        .is_some_and(|it| !it.carry().is_import_due() && running_holder(it.carry()).is_some());
    (!is_imported).then_some(path)
}
