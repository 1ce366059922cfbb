//! Schedules the check of a binary that was installed outside a plan (R26). `data::procedure` decides
//! what it reports.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{DataError, LostData};
use aegis_updates_model::fleet::observation::Database;
use aegis_updates_node::data::procedure;
use tokio::time::{Instant, sleep};

use super::Protector;
use super::session::Session;

/// The least time between two counts of a binary that skips files.
const COUNT_INTERVAL: Duration = Duration::from_secs(10);
/// The least time between two trials of a binary that has not started. Clients keep changing the files.
const TRIAL_INTERVAL: Duration = Duration::from_secs(600);
/// The least time before a failed check is repeated. It doubles up to `TRIAL_INTERVAL`.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Once the retries are this far apart, the advice stops waiting for the check.
const GIVE_UP_INTERVAL: Duration = Duration::from_secs(8);
/// The pause after a check is at least this many times as long as the check.
const PAUSE_FACTOR: u32 = 20;
const SUPERSEDED_CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Binaries {
    running: Digest,
    installed: Digest,
}

#[derive(Default)]
pub struct ProbedBinaries {
    /// The binaries of the last probe, if it found a healthy database.
    last: Mutex<Option<Binaries>>,
    /// The last ones whose first check has ended, or that need none.
    examined: Mutex<BTreeSet<Digest>>,
}

impl ProbedBinaries {
    pub(crate) fn record(&self, database: &Database) {
        let running = database.digest.filter(|_| database.healthy);
        *self.last.locked() = running.map(|running| Binaries {
            running,
            installed: database.installed.unwrap_or(running),
        });
    }

    fn get(&self) -> Option<Binaries> {
        *self.last.locked()
    }

    /// Returns `DataStatus::examined_binaries`.
    pub(super) fn examined(&self) -> Option<BTreeSet<Digest>> {
        self.get().map(|_| self.examined.locked().clone())
    }

    fn record_examined(&self, Binaries { running, installed }: Binaries) {
        *self.examined.locked() = [running, installed].into();
    }
}

pub(crate) struct ReplacementMonitor<'a> {
    protector: &'a Protector,
    /// The binaries of the last check, and when to examine them again.
    next: Option<(Binaries, Instant)>,
    retry_pause: Duration,
}

impl<'a> ReplacementMonitor<'a> {
    pub(crate) const fn new(protector: &'a Protector) -> Self {
        Self {
            protector,
            next: None,
            retry_pause: RETRY_INTERVAL,
        }
    }

    /// Whether a plan has work for this node. A plan that a replaced binary has paused has none.
    fn has_work(&self) -> bool {
        let applied = self.protector.site.link.applied();
        applied.is_some_and(|it| it.is_plan_active && it.intent.is_some() && it.result.is_none())
    }

    /// Returns the binaries to examine. An observe-only host starts no binary that its operator has not.
    fn binaries(&self) -> Option<Binaries> {
        let mut binaries = self.protector.probed_binaries.get()?;
        if self.protector.site.link.applied()?.observe_only {
            binaries.installed = binaries.running;
        }
        Some(binaries)
    }

    /// Returns the losses to report, until `confirm_reported`. A report would pause a plan, so they
    /// wait for its end.
    pub(crate) fn losses(&self) -> Vec<LostData> {
        let applied = self.protector.site.link.applied();
        let state = self.protector.state_file.published();
        let state = state.filter(|_| applied.is_some_and(|it| !it.is_plan_active));
        state.map_or_else(Vec::new, |it| it.records.overwritten().to_vec())
    }

    pub(crate) async fn confirm_reported(&self, reported: &[LostData]) -> Result<(), DataError> {
        let mut session = Session::begin(self.protector).await?;
        procedure::confirm_overwritten(&mut session, reported).await
    }

    /// Runs the check if it is due.
    pub(crate) async fn run_pass(&mut self) -> Result<(), DataError> {
        let probes = &self.protector.probed_binaries;
        let Some((probed, binaries)) = probes.get().zip(self.binaries()) else {
            return Ok(());
        };
        if self.has_work() || !self.needs_check(binaries) {
            probes.record_examined(probed);
            (self.next, self.retry_pause) = (None, RETRY_INTERVAL);
            return Ok(());
        }
        let began = Instant::now();
        if self
            .next
            .is_some_and(|(last, due)| last == probed && began < due)
        {
            return Ok(());
        }
        let Some(mut session) = Session::try_begin(self.protector).await? else {
            return Ok(());
        };
        session.is_impatient = true;
        session.is_background = true;
        let result = tokio::select! {
            result = procedure::check_replacement(&mut session, binaries.installed) => result,
            () = self.wait_until_superseded(binaries) => return Ok(()),
        };
        let unreadable = session.state.records.status().unreadable;
        let is_running_affected = unreadable.is_some_and(|it| it.binary == binaries.running);
        let pause = match &result {
            Err(_) => self.retry_pause,
            Ok(()) if is_running_affected => COUNT_INTERVAL,
            Ok(()) => TRIAL_INTERVAL,
        };
        self.retry_pause = match &result {
            Err(_) => (self.retry_pause * 2).min(TRIAL_INTERVAL),
            Ok(()) => RETRY_INTERVAL,
        };
        let pause = pause.max(began.elapsed() * PAUSE_FACTOR);
        self.next = Some((probed, Instant::now() + pause));
        let may_pass = result.as_ref().is_err_and(DataError::may_pass);
        if !may_pass || pause >= GIVE_UP_INTERVAL {
            probes.record_examined(probed);
        }
        result
    }

    fn needs_check(&self, Binaries { running, installed }: Binaries) -> bool {
        let state = self.protector.state_file.published();
        self.protector.site.adapter.surveys_files()
            && state.is_none_or(|it| it.records.needs_replacement_check(running, installed))
    }

    /// A check holds the state's lock, for which neither a plan nor the import after a restart may wait.
    async fn wait_until_superseded(&self, binaries: Binaries) {
        while !self.has_work() && self.binaries() == Some(binaries) {
            sleep(SUPERSEDED_CHECK_INTERVAL).await;
        }
    }
}
