//! Watches the database between planned restarts, to detect data loss after a crash, a reboot or a manual
//! restart. One background task does this in *passes*, about one a second.
//!
//! Each pass gathers facts, asks `due_steps` in the `node` crate which steps (`FollowUp`) are due, and
//! runs them. This module adds only the timing: each kind of step has a `Pace`, which holds the earliest
//! time of its next attempt. An exit of the database interrupts the pass, because the next process would
//! overwrite the files that show what a crash has damaged.
//!
//! The *followed* run is the database process that the stored state names, and whose exit must be noticed. A
//! *replacement* is a binary that was installed outside a plan, and may be unable to read the data.

mod attempt;
mod binaries;
mod outbox;
mod pace;
mod periodic;
mod replacement;

use std::future::pending;
use std::time::Duration;

use aegis_updates_host_os::ProcessIdentity;
use aegis_updates_model::data::DataError;
use aegis_updates_node::data::follow_up::{Binaries, Facts, FollowUp, due_steps};
use aegis_updates_node::data::records::{CrashWatch, Delivery};
use tokio::time::{Instant, sleep_until};

use self::attempt::{Attempt, serving_binaries, try_step};
pub(super) use self::binaries::ProbedBinaries;
use self::pace::Pace;
use self::periodic::FIRST_READING_DELAY;
use super::Protector;
use super::peers::peer_arguments;
use super::runs::{running_holder, running_process};
use super::secrets::SecretsUpkeep;
use super::state::State;

const PASS_INTERVAL: Duration = Duration::from_secs(1);
/// The first pause before a step that handles an exit is repeated. Such a step stays due until the next
/// run is up and its data has been counted.
const EXIT_RETRY_MIN: Duration = Duration::from_millis(50);
/// The longest pause of a backoff, except in the check of a replacement.
const RETRY_MAX: Duration = Duration::from_secs(30);

/// The state of the task: the process that it watches, and when each kind of step may run next.
pub(crate) struct RunMonitor<'a> {
    protector: &'a Protector,
    secrets: SecretsUpkeep<'a>,
    /// The running and the installed binary, as the last pass took them from the health probe.
    probed: Option<Binaries>,
    /// The process of the followed run, until `note_exit` has handled its exit.
    watched: Option<ProcessIdentity>,
    /// Paces the search for the files that an exit has damaged.
    files_pace: Pace,
    /// Paces the steps that compare the next run with the exited one, and that begin or end following a run.
    run_pace: Pace,
    outbox_pace: Pace,
    /// Paces the export and import of the secrets.
    carry_pace: Pace,
    /// Paces the periodic count of the records, with which the next exit is compared.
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

    /// Runs passes until the future is dropped. `report` sends a batch of results (see `outbox`) to the
    /// ledger, and returns whether the ledger has stored it.
    pub(crate) async fn run<F: Future<Output = bool>>(mut self, report: impl Fn(Delivery) -> F) {
        loop {
            let mut wakeup = self.run_pass(&report).await;
            if wakeup == Wakeup::Done {
                wakeup = self.wait_for_next_pass().await;
            }
            if wakeup == Wakeup::Exit {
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
        if state.was_daemon_stopped && has_judged_last_exit(&state) {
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

    /// Returns the steps that are due. It also ends the pauses that no longer apply (resets their `Pace`).
    async fn choose_steps(&mut self, state: &State) -> Vec<FollowUp> {
        if followed_process(state).is_some() {
            self.files_pace = Pace::default();
        }
        self.note_probed_binaries();
        let facts = self.gather_facts(state).await;
        let steps = due_steps(&state.records, &facts);
        // The tables cannot be compared with the peers' during a plan or an outage. Clear that step's
        // pause, so that it runs as soon as the plan or the outage has ended.
        if !steps.contains(&FollowUp::CompareTables) {
            self.tables_pace = Pace::default();
        }
        // The leader advises an operator to accept a replacement only once this host has marked it as
        // *examined*. If the database is healthy and no check is due, the leader has nothing to wait for.
        let is_replacement = |step: &FollowUp| matches!(step, FollowUp::CheckReplacement { .. });
        if facts.serving.is_some() && !steps.iter().any(is_replacement) {
            self.record_examined();
        }
        steps
    }

    /// Takes the binaries from the last health probe. A change ends the pauses of the steps that depend on
    /// them.
    fn note_probed_binaries(&mut self) {
        let probed = self.protector.probed_binaries.get();
        if self.probed != probed {
            self.probed = probed;
            self.carry_pace = Pace::default();
            self.run_pace = Pace::default();
            self.replacement_pace = Pace::default();
        }
    }

    async fn gather_facts(&mut self, state: &State) -> Facts {
        let mut carry = None;
        if self.carry_pace.is_due() {
            match self.secrets.facts(state).await {
                Ok(facts) => carry = facts,
                Err(why) => self.back_off_carry(&why),
            }
        }
        let protector = self.protector;
        Facts {
            plan: protector.plan_activity(),
            is_node_failing: protector.is_failing(),
            is_run_alive: followed_process(state).is_some(),
            knows_files: protector.site.adapter.surveys_files(),
            has_peers: !peer_arguments(state.last_launch()).is_empty(),
            serving: serving_binaries(protector),
            carry,
        }
    }

    /// Runs a step if its pace allows that, and sets the pause before its repeat.
    async fn run_step(&mut self, step: FollowUp, state: &State) {
        match step {
            FollowUp::InspectFiles => {
                run_exit_step(self.protector, step, &mut self.files_pace).await
            }
            FollowUp::CompareRun { .. } | FollowUp::EndPlan { .. } | FollowUp::BeginFollowing => {
                run_exit_step(self.protector, step, &mut self.run_pace).await;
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
    /// notes which data files the exit has damaged. It does not lock the state file, because the process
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
}

/// What has ended a pass, or the wait for the next one.
#[derive(PartialEq, Eq)]
enum Wakeup {
    /// The pass or the wait has ended normally.
    Done,
    /// The followed process has exited.
    Exit,
}

/// Runs a step that handles an exit or begins to follow the next run, if `pace` allows it. The pause
/// before a repeat doubles until the followed run is a live process.
async fn run_exit_step(protector: &Protector, step: FollowUp, pace: &mut Pace) {
    if !pace.is_due() {
        return;
    }
    let result = try_step(protector, step).await;
    let state = protector.state_file.published();
    let is_following = state.is_some_and(|it| followed_process(&it).is_some());
    match result {
        Ok(Attempt::Postponed) => pace.extend_to(EXIT_RETRY_MIN),
        Ok(Attempt::Done) if is_following => *pace = Pace::default(),
        Ok(Attempt::Done) => {
            pace.back_off(EXIT_RETRY_MIN, RETRY_MAX);
        }
        Err(why) => {
            tracing::warn!(%why, "cannot check the data after the database's exit");
            pace.back_off(EXIT_RETRY_MIN, RETRY_MAX);
        }
    }
}

/// Whether the host follows a live process, and has therefore dealt with the exit before it. Without a data
/// directory no run is followed, and the holder of the secrets shows that instead.
fn has_judged_last_exit(state: &State) -> bool {
    match state.records.crash_watch() {
        Some(_) => followed_process(state).is_some(),
        None => running_holder(state.records.carry()).is_some(),
    }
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
