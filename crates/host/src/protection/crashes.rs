//! The host's side of the checks after a crash (R24). `data::procedure` decides what they report.

use aegis_updates_host_database::aegis;
use aegis_updates_model::data::carry::Run;
use aegis_updates_model::data::{DataError, Finding};
use aegis_updates_node::data::procedure;
use aegis_updates_node::data::records::Records;

use super::Protector;
use super::live_files::inspector;
use super::runs::running_process;
use super::session::Session;
use crate::helper::file_jobs::FileJob;

#[derive(Debug, Clone, Copy)]
enum Watch {
    /// No plan has verified the node, or a planned restart is in progress.
    Off,
    Following(Run),
    /// A comparison or a report is due.
    Due,
}

impl Watch {
    fn of(records: &Records) -> Self {
        match records.crash_watch() {
            Some(watch) if !watch.findings().is_empty() => Self::Due,
            Some(watch) if records.restart().is_none() => {
                watch.run().map_or(Self::Due, Self::Following)
            }
            Some(_) | None => Self::Off,
        }
    }
}

/// Notices the exit of a process that a plan has verified.
pub(crate) struct CrashMonitor<'a> {
    protector: &'a Protector,
}

impl<'a> CrashMonitor<'a> {
    pub(crate) const fn new(protector: &'a Protector) -> Self {
        Self { protector }
    }

    fn watch(&self) -> Watch {
        let state = self.protector.state_file.published();
        state.map_or(Watch::Off, |it| Watch::of(&it.records))
    }

    /// Whether the host is watching for a crash, and has not found one.
    pub(crate) fn is_following(&self) -> bool {
        matches!(self.watch(), Watch::Following(_))
    }

    /// Checks the data if the watched process has exited, and ends the watch after the plan. Returns the
    /// findings until `confirm_reported`.
    pub(crate) async fn run_pass(&self) -> Result<Vec<Finding>, DataError> {
        let applied = self.protector.site.link.applied();
        let is_needed = applied.is_none_or(|it| it.is_plan_active) || self.protector.is_failing();
        let is_due = match self.watch() {
            Watch::Off => false,
            Watch::Following(run) => !is_needed || running_process(run).is_none(),
            Watch::Due => true,
        };
        if !is_due {
            return Ok(Vec::new());
        }
        let Some(mut session) = Session::try_begin(self.protector).await? else {
            return Ok(Vec::new());
        };
        session.is_impatient = true;
        procedure::check_after_crash(&mut session, is_needed).await
    }

    pub(crate) async fn confirm_reported(&self, reported: &[Finding]) -> Result<(), DataError> {
        let mut session = Session::begin(self.protector).await?;
        procedure::confirm_crash_findings(&mut session, reported).await
    }
}

impl Session<'_> {
    /// Implements `DataHost::has_saved_since`. Clients are waiting, so it avoids the root helper if it can.
    pub(super) async fn find_save_since(&self, unix_ms: u64) -> bool {
        let location = self.state.location();
        let Some(location) = location.filter(|_| self.site.adapter.surveys_files()) else {
            return true;
        };
        match inspector(&location.path).and_then(|it| aegis::has_saved_since(unix_ms, it)) {
            Ok(has_saved) => has_saved,
            Err(_) => self.file_job(FileJob::HasSavedSince(unix_ms)).await == Ok(true),
        }
    }
}
