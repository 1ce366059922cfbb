//! Watches the database between planned restarts, to detect data loss after a crash, a reboot or a manual
//! restart. One background task does this in *passes*, about one a second.
//!
//! Each pass gathers facts, asks `due_steps` in the `node` crate which steps (`FollowUp`) are due, and
//! runs them. This module adds only the timing: each kind of step has a `Pace`, which holds the earliest
//! time of its next attempt. An exit of the database interrupts the pass, because the next process would
//! overwrite the files that show what a crash has damaged.
//!
//! | Term | Meaning |
//! |---|---|
//! | Run | One process of the database, from its start to its exit |
//! | `state.records` | What the data checks store on this host. It names the *followed* run, whose exit must be noticed |
//! | Reading | A count of the database's data. After an exit, the next run's count is compared with the last reading |
//! | Carry | The export of the secrets, which Aegis forgets at a restart, and their import into the next run |
//! | Replacement | A binary that was installed outside a plan. It may skip data files that it cannot read |
//! | Trial | A test of a binary on a scratch copy of the data |
//! | Outbox | The results of these checks, such as losses, that are not in the host's ledger yet. A `Delivery` is a batch of them |
//! | The lock | The lock on `state.records`. A `Session` holds it for one step, of this task or of a plan |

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
/// The first pause before a step that handles an exit is repeated. Such a step stays due until the next
/// run is up and its data has been counted.
const EXIT_RETRY_MIN: Duration = Duration::from_millis(50);
/// The longest pause of a backoff, except in the check of a replacement.
const RETRY_MAX: Duration = Duration::from_secs(30);
/// The first reading is taken this long after the daemon's start, and later ones every
/// `READING_INTERVAL`.
const FIRST_READING_DELAY: Duration = Duration::from_secs(60);
const READING_INTERVAL: Duration = Duration::from_secs(600);
/// The pause after a reading is at least this many times as long as the reading took, which limits the
/// load on a large database.
const READING_PAUSE_FACTOR: u32 = 1_000;
/// How often the row counts of the SQL tables are compared with the peers', to find missed writes. Each
/// comparison sends one request to each peer.
const TABLES_INTERVAL: Duration = Duration::from_secs(60);
/// The least time between two checks of a replacement that is running and skips data files that it cannot
/// read.
const SKIPPED_FILES_INTERVAL: Duration = Duration::from_secs(10);
/// The least time between two checks of any other replacement, such as one that has not started yet.
const TRIAL_INTERVAL: Duration = Duration::from_secs(600);
/// The first pause before a failed check of a replacement is repeated.
const TRIAL_RETRY_MIN: Duration = Duration::from_secs(2);
/// The leader advises the operator to accept a replacement only after this host has marked it as examined
/// (`record_examined`). If the check keeps failing and its retries are this far apart, the host sets the
/// mark anyway, so that the operator does not wait for that advice indefinitely.
const TRIAL_GIVE_UP_PAUSE: Duration = Duration::from_secs(8);
/// The pause after the check of a replacement is at least this many times as long as the check took.
const TRIAL_PAUSE_FACTOR: u32 = 20;
/// How often `in_background` checks whether it must cancel its step.
const PREEMPTION_INTERVAL: Duration = Duration::from_millis(100);

/// The state of the task: the process that it watches, and when each kind of step may run next.
pub(crate) struct RunMonitor<'a> {
    protector: &'a Protector,
    secrets: SecretsUpkeep<'a>,
    /// The running and the installed binary, as the last pass took them from the health probe. If either
    /// changes, `choose_steps` ends the pauses of the steps that depend on them.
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

    /// Runs passes until the future is dropped. `report` sends a batch from the outbox to the ledger, and
    /// returns whether the ledger has stored it.
    pub(crate) async fn run<F: Future<Output = bool>>(mut self, report: impl Fn(Delivery) -> F) {
        loop {
            if self.run_pass(&report).await == Wakeup::Exit
                || self.wait_for_next_pass().await == Wakeup::Exit
            {
                self.note_exit().await;
            }
        }
    }

    /// Runs the steps that are due, and reports the outbox after each. Returns early if the database
    /// exits.
    async fn run_pass<F: Future<Output = bool>>(
        &mut self,
        report: impl Fn(Delivery) -> F,
    ) -> Wakeup {
        let Some(state) = self.protector.state_file.published() else {
            return Wakeup::Done;
        };
        self.watched = followed_process(&state).or(self.watched);
        if state.was_daemon_stopped && self.watched.is_some() {
            // `was_daemon_stopped` means that the previous daemon shut down cleanly, so a reboot since
            // then was orderly and not a power cut. Clear the flag now that the database runs, so that it
            // cannot excuse a later power cut. If this write fails, the next pass repeats it.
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

    /// Gathers the facts, and returns the steps that are due. It also ends the pauses that no longer
    /// apply, and marks the binaries as examined if they need no check.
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
        // The tables cannot be compared with the peers' during a plan or an outage. Clear that step's
        // pause, so that it runs as soon as the plan or the outage has ended.
        if !steps.contains(&FollowUp::CompareTables) {
            self.tables_pace = Pace::default();
        }
        // If the database is healthy and no check of a replacement is due, there is nothing to examine.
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

    /// Takes a new reading if one is due, so that the next exit is judged against recent counts.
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

    /// Compares the SQL tables with the peers', if that is due.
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

    /// Checks whether a replacement can read the data, if that is due, and marks the binaries as
    /// examined. After a failed check, the mark is postponed only if the error may be temporary and the
    /// retry is near. While a plan has work for this node, the mark is set without a check.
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

    /// Returns the pause before the next check of a replacement. A running binary that skips files can
    /// overwrite them at any time, so it is checked more often.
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

    /// Marks the running and the installed binary as examined, which means that the leader need not wait
    /// for a check of them before it advises the operator about a replacement.
    fn record_examined(&self) {
        if let Some(probed) = self.probed {
            self.protector.probed_binaries.record_examined(probed);
        }
    }

    /// Sleeps until the next pass. It wakes early if the database exits, or to retry a step that handles
    /// an exit. Before it sleeps, it periodically checks that the key that encrypts the exported secrets
    /// is still usable.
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

    /// Handles the exit of the watched process: ends the pauses of the steps that follow an exit, and
    /// notes which data files the exit has damaged. It does not wait for the lock, because the process
    /// manager may start the next run at once. During a planned restart it skips the files, because that
    /// restart checks them itself.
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

    /// Calls `deliver`, and backs off after a failure.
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
    /// The pass or the wait has ended normally.
    Done,
    /// The followed process has exited.
    Exit,
}

/// The result of an attempt to run a step.
enum Attempt {
    Done,
    /// Another step of the data checks has the lock, or needs it.
    Locked,
}

/// Runs a step that handles an exit or begins to follow the next run, if `pace` allows it. The pause
/// before a repeat doubles until the followed run is a live process.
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

/// Runs `step`, unless another step holds the lock. The step stops counting early if the database hangs,
/// and runs any trial at a low priority.
async fn try_follow_up(protector: &Protector, step: FollowUp) -> Result<Attempt, DataError> {
    let Some(mut session) = Session::try_begin(protector).await? else {
        return Ok(Attempt::Locked);
    };
    session.is_impatient = true;
    session.is_background = true;
    Box::pin(procedure::follow_up(&mut session, step)).await?;
    Ok(Attempt::Done)
}

/// Runs a slow step, but cancels it if something more urgent needs the lock. That is the case once a plan
/// has work for this node. It is also the case once the database becomes unhealthy or its binaries
/// change, because the secrets must be imported after a restart.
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
    // Wait for a later pass if a step has the lock, because that step may report the same results itself.
    let Some(state) = protector.state_file.try_lock().await? else {
        return Ok(());
    };
    let delivery = state.records.delivery(is_between_plans);
    drop(state);
    // The vault is Aegis's secret store. Record the names of the lost secrets before the loss is
    // reported.
    if delivery.losses.iter().any(|it| it.model == VAULT_MODEL) {
        names::record_lost(&protector.site).await;
    }
    if !report(delivery.clone()).await {
        return Ok(());
    }
    let mut session = Session::begin(protector).await?;
    procedure::confirm_delivery(&mut session, &delivery).await
}

/// Returns the process of the followed run, unless it has exited.
fn followed_process(state: &State) -> Option<ProcessIdentity> {
    let run = state.records.crash_watch().and_then(CrashWatch::run);
    run.and_then(running_process)
}

/// Waits until `process` exits. Never returns if there is no process or if it cannot be watched. A later
/// pass then notices any exit.
async fn wait_for_exit(process: Option<ProcessIdentity>) {
    match process {
        Some(process) if process.wait_for_exit().await.is_ok() => {}
        _ => pending().await,
    }
}

/// Returns the running and the installed binary, or `None` unless the last probe found a healthy
/// database.
///
/// An observe-only host only watches its database and never starts a binary, so the installed binary
/// needs no check there. This function then returns the running binary as the installed one too.
fn serving_binaries(protector: &Protector) -> Option<Binaries> {
    let mut binaries = protector.probed_binaries.get()?;
    if protector.site.link.applied()?.observe_only {
        binaries.installed = binaries.running;
    }
    Some(binaries)
}

/// Whether an active plan has given this node an intent that has no result yet. A plan that has paused
/// because of a replacement has no such work, so the replacement is still checked.
fn has_work(protector: &Protector) -> bool {
    let applied = protector.site.link.applied();
    applied.is_some_and(|it| it.is_plan_active && it.intent.is_some() && it.result.is_none())
}
