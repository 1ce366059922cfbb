//! The one task that follows the database's runs between planned restarts (R31).
//!
//! Each pass gathers the facts, asks `due_steps` in the `node` crate what to do, and reports the outbox
//! after each step. This module adds only the timing. A pass runs every second, and the exit of the
//! database interrupts it, because the next process overwrites the evidence of a crash.

mod binaries;
mod pace;

use std::future::pending;
use std::time::Duration;

use aegis_updates_host_database::aegis::VAULT_MODEL;
use aegis_updates_host_os::ProcessIdentity;
use aegis_updates_model::data::DataError;
use aegis_updates_node::data::carry_step::PlanActivity;
use aegis_updates_node::data::follow_up::{Binaries, Facts, FollowUp, due_steps};
use aegis_updates_node::data::procedure;
use aegis_updates_node::data::records::{CrashWatch, Delivery};
use tokio::time::{Instant, sleep, sleep_until};

pub(super) use self::binaries::ProbedBinaries;
use self::pace::Pace;
use super::Protector;
use super::peers::peer_arguments;
use super::runs::running_process;
use super::secrets::{SecretsUpkeep, names};
use super::session::Session;
use super::state::State;

const PASS_INTERVAL: Duration = Duration::from_secs(1);
/// The limits of the pause before the check of an exit is repeated. It stays due until the next
/// process has been counted.
const EXIT_RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// A daemon counts an idle database this long after its start, and then at this interval.
const FIRST_READING_DELAY: Duration = Duration::from_secs(60);
const READING_INTERVAL: Duration = Duration::from_secs(600);
/// The pause after that count is at least this many times as long as the count.
const READING_PAUSE_FACTOR: u32 = 1_000;
/// How often an idle database's tables are compared with the peers'. That takes one request to each peer.
const TABLES_INTERVAL: Duration = Duration::from_secs(60);
/// The least time between two counts of a replaced binary that skips files.
const SKIPPED_FILES_INTERVAL: Duration = Duration::from_secs(10);
/// The least time between two trials of a replaced binary that has not started.
const TRIAL_INTERVAL: Duration = Duration::from_secs(600);
const TRIAL_RETRY_MIN: Duration = Duration::from_secs(2);
/// Once the retries of that check are this far apart, the advice stops waiting for it.
const TRIAL_GIVE_UP_PAUSE: Duration = Duration::from_secs(8);
/// The pause after that check is at least this many times as long as the check.
const TRIAL_PAUSE_FACTOR: u32 = 20;
/// How often a step in the background looks whether it must give way.
const PREEMPTION_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct RunMonitor<'a> {
    protector: &'a Protector,
    secrets: SecretsUpkeep<'a>,
    /// The result of the last pass's probe. A change makes the waiting checks due at once.
    probed: Option<Binaries>,
    /// The process of the followed run, until `note_exit` has handled its exit.
    watched: Option<ProcessIdentity>,
    files_pace: Pace,
    run_pace: Pace,
    outbox_pace: Pace,
    carry_pace: Pace,
    reading_pace: Pace,
    replacement_pace: Pace,
    tables_pace: Pace,
}

impl<'a> RunMonitor<'a> {
    pub(crate) fn new(protector: &'a Protector) -> Self {
        let mut reading_pace = Pace::default();
        reading_pace.pause(FIRST_READING_DELAY);
        Self {
            protector,
            secrets: SecretsUpkeep::new(protector),
            probed: None,
            watched: None,
            files_pace: Pace::default(),
            run_pace: Pace::default(),
            outbox_pace: Pace::default(),
            carry_pace: Pace::default(),
            reading_pace,
            replacement_pace: Pace::default(),
            tables_pace: Pace::default(),
        }
    }

    /// Runs until it is dropped. `report` returns whether a delivery has reached the ledger.
    pub(crate) async fn run<F: Future<Output = bool>>(mut self, report: impl Fn(Delivery) -> F) {
        loop {
            if self.run_pass(&report).await == Wakeup::Exit
                || self.wait_for_next_pass().await == Wakeup::Exit
            {
                self.note_exit().await;
            }
        }
    }

    async fn run_pass<F: Future<Output = bool>>(
        &mut self,
        report: impl Fn(Delivery) -> F,
    ) -> Wakeup {
        let Some(state) = self.protector.state_file.published() else {
            return Wakeup::Done;
        };
        self.watched = followed_process(&state).or(self.watched);
        if state.was_daemon_stopped && self.watched.is_some() {
            // The next pass repeats this if it fails.
            let _ = self.protector.state_file.record_daemon_stop(false).await;
        }
        for step in self.choose_steps(&state).await {
            let exit = wait_for_exit(self.watched);
            tokio::select! {
                () = Box::pin(self.run_step(step, &state)) => {}
                () = exit => return Wakeup::Exit,
            }
            self.report_outbox(&report).await;
        }
        self.report_outbox(&report).await;
        Wakeup::Done
    }

    async fn choose_steps(&mut self, state: &State) -> Vec<FollowUp> {
        let protector = self.protector;
        if followed_process(state).is_some() {
            self.files_pace = Pace::default();
        }
        let probed = protector.probed_binaries.get();
        if self.probed != probed {
            self.probed = probed;
            self.carry_pace = Pace::default();
            self.run_pace = Pace::default();
            self.replacement_pace = Pace::default();
        }
        let carry = match self.carry_pace.is_due() {
            true => self.secrets.facts(state).await,
            false => Ok(None),
        };
        let carry = carry.inspect_err(|why| self.back_off_carry(why));
        let facts = Facts {
            plan: protector.plan_activity(),
            is_node_failing: protector.is_failing(),
            is_run_alive: followed_process(state).is_some(),
            knows_files: protector.site.adapter.surveys_files(),
            has_peers: !peer_arguments(state.last_launch()).is_empty(),
            serving: serving_binaries(protector),
            carry: carry.ok().flatten(),
        };
        let steps = due_steps(&state.records, &facts);
        // This makes the comparison due as soon as a plan or an outage has ended.
        if !steps.contains(&FollowUp::CompareTables) {
            self.tables_pace = Pace::default();
        }
        let is_replacement = |step: &FollowUp| matches!(step, FollowUp::CheckReplacement { .. });
        if facts.serving.is_some() && !steps.iter().any(is_replacement) {
            self.record_examined();
        }
        steps
    }

    /// Runs a step if its pace allows that, and sets the pause before its repeat.
    async fn run_step(&mut self, step: FollowUp, state: &State) {
        match step {
            FollowUp::InspectFiles => update_run(self.protector, step, &mut self.files_pace).await,
            FollowUp::CompareRun { .. } | FollowUp::EndPlan { .. } | FollowUp::BeginFollowing => {
                update_run(self.protector, step, &mut self.run_pace).await;
            }
            FollowUp::Carry { step, .. } => match self.secrets.run(step, state).await {
                Ok(()) => self.carry_pace.pause(PASS_INTERVAL),
                Err(why) => self.back_off_carry(&why),
            },
            FollowUp::RefreshReading => self.refresh_reading().await,
            FollowUp::CompareTables => self.compare_tables().await,
            FollowUp::CheckReplacement { .. } => self.check_replacement(step).await,
        }
    }

    fn back_off_carry(&mut self, why: &DataError) {
        tracing::warn!(%why, "cannot check or import the secrets after a restart");
        self.carry_pace.back_off(PASS_INTERVAL * 2, RETRY_MAX);
    }

    async fn refresh_reading(&mut self) {
        if !self.reading_pace.is_due() {
            return;
        }
        let began = Instant::now();
        match in_background(self.protector, FollowUp::RefreshReading).await {
            Ok(Attempt::Locked) => return,
            Ok(Attempt::Done) => {}
            Err(why) => tracing::debug!(%why, "cannot count the idle database"),
        }
        let pause = READING_INTERVAL.max(began.elapsed() * READING_PAUSE_FACTOR);
        self.reading_pace.pause(pause);
    }

    async fn compare_tables(&mut self) {
        if !self.tables_pace.is_due() {
            return;
        }
        match in_background(self.protector, FollowUp::CompareTables).await {
            Ok(Attempt::Locked) => {}
            Ok(Attempt::Done) => self.tables_pace.pause(TABLES_INTERVAL),
            Err(why) => {
                tracing::debug!(%why, "cannot compare the tables with the peers'");
                self.tables_pace.back_off(PASS_INTERVAL, RETRY_MAX);
            }
        }
    }

    async fn check_replacement(&mut self, step: FollowUp) {
        if has_work(self.protector) {
            return self.record_examined();
        }
        if !self.replacement_pace.is_due() {
            return;
        }
        let began = Instant::now();
        let is_settled = match in_background(self.protector, step).await {
            Ok(Attempt::Locked) => return,
            Ok(Attempt::Done) => {
                self.replacement_pace.pause(self.replacement_interval());
                true
            }
            Err(why) => {
                tracing::warn!(%why, "cannot check whether the replaced binary reads the data");
                let pace = &mut self.replacement_pace;
                let pause = pace.back_off(TRIAL_RETRY_MIN, TRIAL_INTERVAL);
                let pause = pause.max(began.elapsed() * TRIAL_PAUSE_FACTOR);
                !why.may_pass() || pause >= TRIAL_GIVE_UP_PAUSE
            }
        };
        let pause = began.elapsed() * TRIAL_PAUSE_FACTOR;
        self.replacement_pace.extend_to(pause);
        if is_settled {
            self.record_examined();
        }
    }

    /// A running binary that skips files can overwrite them at any time, so it is checked more often.
    fn replacement_interval(&self) -> Duration {
        let state = self.protector.state_file.published();
        let unreadable = state.and_then(|it| it.records.status().unreadable);
        match unreadable.zip(self.probed) {
            Some((unreadable, probed)) if unreadable.binary == probed.running => {
                SKIPPED_FILES_INTERVAL
            }
            _ => TRIAL_INTERVAL,
        }
    }

    fn record_examined(&self) {
        if let Some(probed) = self.probed {
            self.protector.probed_binaries.record_examined(probed);
        }
    }

    async fn wait_for_next_pass(&mut self) -> Wakeup {
        let exit = wait_for_exit(self.watched);
        let retries = [&self.files_pace, &self.run_pace].map(Pace::next);
        let regular = Instant::now() + PASS_INTERVAL;
        let next_pass = retries.into_iter().flatten().fold(regular, Instant::min);
        let wait = async {
            self.secrets.check_access().await;
            sleep_until(next_pass).await;
        };
        tokio::select! {
                   () = wait => Wakeup::Done,
        () = exit => Wakeup::Exit,
               }
    }

    /// Looks at the files at once, without the lock, and makes the checks of an exit due.
    async fn note_exit(&mut self) {
        self.watched = None;
        self.files_pace = Pace::default();
        self.run_pace = Pace::default();
        self.carry_pace = Pace::default();
        let site = &self.protector.site;
        if let Some(state) = self.protector.state_file.published()
            && state.records.restart().is_none()
            && site.adapter.surveys_files()
            && let Some(location) = site.location_of(state.last_launch())
        {
            self.protector
                .files_at_exit
                .record(&site.adapter, location)
                .await;
        }
    }

    async fn report_outbox<F: Future<Output = bool>>(&mut self, report: impl Fn(Delivery) -> F) {
        if !self.outbox_pace.is_due() {
            return;
        }
        match Box::pin(deliver(self.protector, report)).await {
            Ok(()) => self.outbox_pace = Pace::default(),
            Err(why) => {
                tracing::warn!(%why, "cannot record that a finding was reported");
                self.outbox_pace.back_off(PASS_INTERVAL, RETRY_MAX);
            }
        }
    }
}

/// What has ended a pass, or the wait for the next one.
#[derive(PartialEq, Eq)]
enum Wakeup {
    Done,
    /// The followed process has exited.
    Exit,
}

enum Attempt {
    Done,
    /// Another step of the data checks has the lock, or needs it.
    Locked,
}

/// Runs a step that records an exit or the next run. It is repeated, ever less often, until the records
/// follow a process that is alive.
async fn update_run(protector: &Protector, step: FollowUp, pace: &mut Pace) {
    if !pace.is_due() {
        return;
    }
    let result = try_follow_up(protector, step).await;
    let state = protector.state_file.published();
    let is_following = state.is_some_and(|it| followed_process(&it).is_some());
    match result {
        Ok(Attempt::Locked) => pace.extend_to(EXIT_RETRY_MIN),
        Ok(Attempt::Done) if is_following => *pace = Pace::default(),
        result => {
            if let Err(why) = result {
                tracing::warn!(%why, "cannot check the data after the database's exit");
            }
            pace.back_off(EXIT_RETRY_MIN, RETRY_MAX);
        }
    }
}

async fn try_follow_up(protector: &Protector, step: FollowUp) -> Result<Attempt, DataError> {
    let Some(mut session) = Session::try_begin(protector).await? else {
        return Ok(Attempt::Locked);
    };
    session.is_impatient = true;
    session.is_background = true;
    Box::pin(procedure::follow_up(&mut session, step)).await?;
    Ok(Attempt::Done)
}

/// Runs a slow step, but gives it up once a plan or the import after a restart needs the lock.
async fn in_background(protector: &Protector, step: FollowUp) -> Result<Attempt, DataError> {
    let binaries = serving_binaries(protector);
    let preemption = async {
        while !has_work(protector) && serving_binaries(protector) == binaries {
            sleep(PREEMPTION_INTERVAL).await;
        }
    };
    tokio::select! {
        result = try_follow_up(protector, step) => result,
        () = preemption => Ok(Attempt::Locked),
    }
}

/// Reports the outbox, and removes from it what has reached the ledger.
async fn deliver<F: Future<Output = bool>>(
    protector: &Protector,
    report: impl Fn(Delivery) -> F,
) -> Result<(), DataError> {
    let is_between_plans = protector.plan_activity() == PlanActivity::Idle;
    let published = protector.state_file.published();
    if published.is_none_or(|it| it.records.delivery(is_between_plans).is_empty()) {
        return Ok(());
    }
    // A step that has the lock may be about to report the same findings.
    let Some(state) = protector.state_file.try_lock().await? else {
        return Ok(());
    };
    let delivery = state.records.delivery(is_between_plans);
    drop(state);
    if delivery.losses.iter().any(|it| it.model == VAULT_MODEL) {
        names::record_lost(&protector.site).await;
    }
    if !report(delivery.clone()).await {
        return Ok(());
    }
    let mut session = Session::begin(protector).await?;
    procedure::confirm_delivery(&mut session, &delivery).await
}

/// Returns the process of the run that the records follow, unless it has exited.
fn followed_process(state: &State) -> Option<ProcessIdentity> {
    let run = state.records.crash_watch().and_then(CrashWatch::run);
    run.and_then(running_process)
}

/// Never returns without a process, or if it cannot be watched. The next pass then finds the exit.
async fn wait_for_exit(process: Option<ProcessIdentity>) {
    match process {
        Some(process) if process.wait_for_exit().await.is_ok() => {}
        _ => pending().await,
    }
}

/// An observe-only host starts no binary that its operator has not, so it ignores the installed one.
fn serving_binaries(protector: &Protector) -> Option<Binaries> {
    let mut binaries = protector.probed_binaries.get()?;
    if protector.site.link.applied()?.observe_only {
        binaries.installed = binaries.running;
    }
    Some(binaries)
}

/// Whether a plan has work for this node. A plan that a replaced binary has paused has none.
fn has_work(protector: &Protector) -> bool {
    let applied = protector.site.link.applied();
    applied.is_some_and(|it| it.is_plan_active && it.intent.is_some() && it.result.is_none())
}
