//! The host's side of the checks after a crash (R24). `data::procedure` decides what they report.

use aegis_updates_host_database::adapter::aegis::survey::exit;
use aegis_updates_model::data::carry::Run;
use aegis_updates_model::data::{Finding, Unknown};
use aegis_updates_node::data::procedure;
use aegis_updates_node::data::records::Records;
use tokio::sync::watch;

use super::Protector;
use super::carry::{inspector, running_process};
use super::session::Session;
use crate::helper::file_jobs::FileJob;

/// What the monitor reads without the lock of the state.
#[derive(Default)]
pub(super) struct Crashes {
    watch: watch::Sender<Watch>,
    /// `None` until the driver has run.
    is_failing: watch::Sender<Option<bool>>,
}

#[derive(Debug, Clone, Copy, Default)]
enum Watch {
    /// No plan has verified the node, or a planned restart is in progress.
    #[default]
    Off,
    Following(Run),
    /// A comparison or a report is due.
    Due,
}

impl Crashes {
    pub(super) fn publish(&self, records: &Records) {
        self.watch.send_replace(match records.crash_watch() {
            Some(watch) if !watch.findings().is_empty() => Watch::Due,
            Some(watch) if records.restart().is_none() => {
                watch.run().map_or(Watch::Due, Watch::Following)
            }
            Some(_) | None => Watch::Off,
        });
    }
}

impl Protector {
    /// Records the result of `Host::is_failing`.
    pub fn note_failing(&self, is_failing: bool) {
        self.memory
            .crashes
            .is_failing
            .send_replace(Some(is_failing));
    }

    pub(super) fn is_failing(&self) -> bool {
        *self.memory.crashes.is_failing.borrow() != Some(false)
    }

    /// Whether the host is watching for a crash, and has not found one.
    pub fn watches_for_crash(&self) -> bool {
        matches!(*self.memory.crashes.watch.borrow(), Watch::Following(_))
    }

    /// Checks the data if the watched process has exited, and ends the watch after the plan. Returns the
    /// findings until `confirm_crash_findings`.
    pub async fn check_after_crash(&self) -> Result<Vec<Finding>, Unknown> {
        let is_plan_active = self.link.applied().is_none_or(|it| it.is_plan_active);
        let is_needed = is_plan_active || self.is_failing();
        let watch = *self.memory.crashes.watch.borrow();
        let is_due = match watch {
            Watch::Off => false,
            Watch::Following(run) => !is_needed || running_process(run).is_none(),
            Watch::Due => true,
        };
        if !is_due {
            return Ok(Vec::new());
        }
        let Some(mut session) = Session::try_open(self).await.transpose()? else {
            return Ok(Vec::new());
        };
        session.is_impatient = true;
        procedure::check_after_crash(&mut session, is_needed).await
    }

    pub async fn confirm_crash_findings(&self, reported: &[Finding]) -> Result<(), Unknown> {
        procedure::confirm_crash_findings(&mut Session::open(self).await?, reported).await
    }
}

impl Session<'_> {
    /// Implements `DataHost::has_saved_since`. Clients are waiting, so it avoids the root helper if it can.
    pub(super) async fn find_save_since(&self, unix_ms: u64) -> bool {
        let location = self.location();
        let Some(location) = location.filter(|_| self.protector.adapter.surveys_files()) else {
            return true;
        };
        match inspector(&location.path).and_then(|it| exit::has_saved_since(unix_ms, it)) {
            Ok(has_saved) => has_saved,
            Err(_) => self.file_job(FileJob::HasSavedSince(unix_ms)).await == Ok(true),
        }
    }
}
