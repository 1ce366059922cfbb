//! Builds the health sample that this host sends to the leader every second.
//!
//! The leader's safety checks read the sample, and `status` shows it. A sample has room for only one
//! problem, so `most_urgent_problem` ranks them.

use std::path::Path;
use std::sync::atomic::Ordering;

use aegis_updates_host_database::aegis::CommandLine;
use aegis_updates_host_os::{free_space, proc, run_blocking, shell_quote, since_boot_ms};
use aegis_updates_model::fleet::problem::{HostProblem, ProblemKind};
use aegis_updates_model::fleet::view::{Remarks, Sample};
use aegis_updates_node::host_machine::{HealthProbe, Ledger};

use super::Executor;
use crate::availability::readiness::{ReadinessSwitch, State};

impl Executor {
    /// Builds the sample. `switch` holds the readiness that load balancers see.
    pub(super) async fn build_sample(
        &self,
        ledger: &Ledger,
        probe: &HealthProbe,
        switch: &ReadinessSwitch,
    ) -> Sample {
        let database = &probe.database;
        let protector = self.protector.as_ref();
        // The protector holds each data loss until the loss is moved to the ledger. Read it before the
        // first `await`: a loss that moved during the wait would be in neither the protector nor this
        // version of the ledger.
        let data = protector.map(|it| it.status_with(ledger));
        let artifacts = self.paths.artifacts.clone();
        let space = run_blocking(move || free_space(&artifacts)).await;
        let start_refusal = match probe.process {
            None => self.restart_guard_refusal().await,
            Some(_) => None,
        };
        let start_refusal = start_refusal.as_deref();
        let problem = self.most_urgent_problem(ledger, probe, switch, start_refusal);
        let has_process_error = probe.process_error.is_some();
        let is_binary_replaced = database.digest.is_some() && database.digest != database.installed;
        let is_running =
            |file: &&Path| probe.process.is_some_and(|it| proc::executes(it.pid, file));
        let shared_binary = self.paths.install.shared().filter(is_running);
        let forecasts = || protector.map(|it| it.forecasts());
        Sample {
            replication: probe.replication.clone(),
            has_response: probe.has_response,
            is_health_unknown: probe.is_access_refused
                || (has_process_error && !probe.reports_healthy),
            // A database that responds as healthy serves clients, even if its process was not found.
            healthy: database.healthy || (has_process_error && probe.reports_healthy),
            version: database.version.clone(),
            digest: database.digest,
            ready: switch.current().state == State::Ready,
            drained: database.drained,
            safe_to_stop: self
                .adapter
                .safe_to_stop()
                .await
                .map_err(|why| format!("{why:#}")),
            disk_free_bytes: space.map_or(0, |space| space.bytes),
            generation: ledger.newest_generation,
            step: ledger.step(),
            remarks: Remarks {
                has_crashed: !has_process_error && probe.manager.failure.is_some(),
                crashes: ledger.crash_count(),
                recent_crashes: ledger.recent_crashes(since_boot_ms()),
                rolls_back_at_exit: ledger.rolls_back_at_exit(),
                is_stopped_on_request: ledger.is_stopped_on_request(),
                unhealthy_reason: self.unhealthy_reason(ledger, probe, start_refusal),
                manager: Some(probe.manager.name.clone()).filter(|name| !name.is_empty()),
                changed_settings: probe.manager.changed_settings.clone(),
                pending_changes: probe.manager.pending_changes.clone(),
                unit_to_reload: probe.manager.unit_to_reload.clone(),
                replaced_binary: is_binary_replaced
                    .then(|| shell_quote(&self.paths.install.program().to_string_lossy())),
                shared_binary: shared_binary.map(|it| it.display().to_string()),
                awaits_unsealing: protector.is_some_and(|it| it.secrets.awaits_unsealing()),
                peers: self.read_peers(probe).await,
                // The caller sets these two with `FenceCause::add_to`, if a fence outlasts a failed restart.
                is_problem_passing: false,
                fence_cause: None,
                problem_kind: problem.as_ref().map(|it| it.kind.clone()),
                problem: problem.map(|it| it.text),
                rehearsal: protector.and_then(|it| it.last_rehearsal.result()),
                restart_ms: forecasts().and_then(|it| it.restart_ms()),
                expected_restart_ms: forecasts().and_then(|it| it.expected_restart_ms()),
                rollback_rehearsal_ms: forecasts().and_then(|it| it.rollback_rehearsal_ms()),
                rollback_restart_ms: forecasts().and_then(|it| it.rollback_restart_ms()),
                skips_balancer_waits: protector.is_some_and(|it| it.fence.skips_balancer_waits()),
                balancers_acknowledge: switch.acknowledgement().is_some(),
                has_saved_list_edit: self.has_saved_list_edit.load(Ordering::Relaxed),
                boot_warning: self.boot_warning.borrow().clone(),
                rehearsing: protector.is_some() && ledger.is_rehearsing(),
                daemon_version: Some(env!("CARGO_PKG_VERSION").to_owned()),
                // The member adds these when it sends the sample.
                receivers: None,
                data: data.unwrap_or_default(),
            },
        }
    }

    /// Returns the first problem in order of priority. `start_refusal` is set if the host keeps a former
    /// primary down, because its start would overwrite its replicas' newer data.
    fn most_urgent_problem(
        &self,
        ledger: &Ledger,
        probe: &HealthProbe,
        switch: &ReadinessSwitch,
        start_refusal: Option<&str>,
    ) -> Option<HostProblem> {
        let is_serving = probe.database.healthy && switch.current().state == State::Ready;
        process_error_or_missing_data(ledger, probe)
            .map(HostProblem::other)
            .or_else(|| self.secrets_problem(is_serving))
            .or_else(|| replication_lag(probe))
            .or_else(|| self.manager_problem(probe).map(HostProblem::other))
            .or_else(|| start_refusal.map(|why| HostProblem::other(why.to_owned())))
            .or_else(|| self.hook_runner.problem(ledger.step()))
            .or_else(|| self.shared_file_problem())
            .or_else(|| switch.stale_poll_warning().map(HostProblem::other))
    }

    fn secrets_problem(&self, is_serving: bool) -> Option<HostProblem> {
        let secrets = &self.protector.as_ref()?.secrets;
        if let Some(problem) = secrets.lost_key_problem() {
            return Some(problem);
        }
        if let Some(why) = secrets.import_problem() {
            return Some(HostProblem::other(why));
        }
        // A pending import finishes without an operator. It is a problem only if the node already serves
        // clients, who find their secrets missing.
        if !is_serving {
            return None;
        }
        secrets.describe_due_import().map(HostProblem::other)
    }

    fn manager_problem(&self, probe: &HealthProbe) -> Option<String> {
        let manager = &probe.manager;
        if manager.other_program.is_some() {
            return manager.other_program.clone();
        }
        // Drift is a change that was made outside aegis-updates. The active plan may have accepted it.
        if manager.drift.is_some() && !self.link.will_apply_drift() {
            return manager.drift.clone();
        }
        manager.problem.clone()
    }

    fn shared_file_problem(&self) -> Option<HostProblem> {
        self.shared_file.as_ref()?.problem()
    }

    /// Joins everything that explains why the database is unhealthy. Returns `None` if it is healthy.
    fn unhealthy_reason(
        &self,
        ledger: &Ledger,
        probe: &HealthProbe,
        start_refusal: Option<&str>,
    ) -> Option<String> {
        if probe.process_error.is_some() {
            return probe.process_error.clone();
        }
        let mut parts = vec![probe.detail.clone()?];
        parts.extend(probe.manager.failure.clone());
        parts.extend(start_refusal.map(str::to_owned));
        parts.extend(self.shared_file_problem().map(|it| it.text));
        // Advise a start by hand only if the host neither is about to start the database nor keeps it down.
        let is_updating = ledger.step().is_some() && !ledger.is_stopped_on_request();
        let is_kept_down = start_refusal.is_some() || probe.manager.is_start_locked;
        if !is_updating && !is_kept_down {
            parts.extend(self.process.start_advice());
        }
        Some(parts.join("; "))
    }

    /// Returns the `--peers` of a running Aegis server.
    async fn read_peers(&self, probe: &HealthProbe) -> Option<Vec<String>> {
        self.adapter.as_aegis().ok()?;
        let pid = probe.process.as_ref()?.pid;
        let arguments = run_blocking(move || proc::command_line(pid)).await?;
        // A process that has just exited has no arguments.
        (!arguments.is_empty()).then(|| CommandLine::parse(&arguments).peers)
    }
}

/// Returns why the probe could not inspect the database's process, or the report of missing data. If there are
/// both, the probe's error takes priority only if the database responds as healthy.
fn process_error_or_missing_data(ledger: &Ledger, probe: &HealthProbe) -> Option<String> {
    let process_error = probe.process_error.clone();
    let missing_data = ledger.data.missing_data.as_ref();
    let missing_data = missing_data.map(|why| format!("{why}; the node is reported as not ready"));
    if probe.reports_healthy {
        process_error.or(missing_data)
    } else {
        missing_data.or(process_error)
    }
}

fn replication_lag(probe: &HealthProbe) -> Option<HostProblem> {
    if !probe.database.healthy {
        return None;
    }
    let why = probe.replication.as_ref()?.caught_up.as_ref().err()?;
    Some(ProblemKind::NotCaughtUp.because(why))
}
