//! Probes the database's process, installed binary and health endpoint, and builds the health sample for
//! the leader. The host state machine interprets the results.
//!
//! A probe first *inspects* the process and the binary, which can be slow, and then sends the health
//! request. The state machine treats an old probe as unknown health, so a slow inspection must not make a
//! fresh response look old. The probe's *age* therefore counts from the health request. If the process has
//! exited or started meanwhile, the inspection is out of date, and the age counts from the probe's start.

use std::sync::atomic::Ordering;

use aegis_updates_host_database::Probe;
use aegis_updates_host_database::aegis::CommandLine;
use aegis_updates_host_managers::{INSPECTION_MAX, ManagerError, RunningProcess};
use aegis_updates_host_os::{
    ProcessIdentity, free_space, proc, run_blocking, shell_quote, since_boot_ms, start_lock,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::fleet::observation::Database;
use aegis_updates_model::fleet::problem::{HostProblem, ProblemKind};
use aegis_updates_model::fleet::view::{Remarks, Sample};
use aegis_updates_node::host_machine::{HealthProbe, Ledger};

use super::process::to_process;
use super::{Executor, HostPaths};
use crate::availability::readiness::{ReadinessSwitch, State};

/// The health detail for a database that is down because of a *start lock*: the daemon has removed the
/// binary's execute permission, so that nothing starts it too early.
const LOCKED_DETAIL: &str = "the binary is locked until a plan starts the database";

impl Executor {
    /// Runs one health probe, and passes the digests of the running and the installed binary to the data
    /// checks. `drained` is whether the node is out of rotation.
    pub(super) async fn probe_database(
        &self,
        drained: bool,
        response_timeout: Millis,
    ) -> HealthProbe {
        let at_ms = since_boot_ms();
        // Identify the process first, so that a response from a previous process is never
        // attributed to this one.
        let inspected = self.inspect_process().await;
        // Do all slow work before the health request, so that it does not add to the probe's age.
        let found = inspected.as_ref().ok().and_then(|(running, _)| *running);
        let identity = found.map(|running| running.identity);
        let mut manager_state = self.process.manager_status().await;
        let is_locked = identity.is_none() && self.is_locked().await;
        manager_state.is_start_locked = is_locked;
        if !is_locked {
            manager_state.failure = self
                .crashes
                .observe(self.describe_failure(), identity)
                .await;
        }
        let asked_ms = since_boot_ms();
        let peers = self.link.peers();
        let Probe {
            mut health,
            has_response,
            is_access_refused,
            unknown_reason,
            replication,
        } = self.adapter.probe(&peers, response_timeout).await;
        let is_unknown = unknown_reason.is_some();
        let waited_ms = (since_boot_ms() - asked_ms).min(response_timeout.0);
        // `inspected_ms` is subtracted from the probe's age. It is zero unless the inspection still holds:
        // the same process runs, or no process was found and nothing responded.
        let is_confirmed = identity.map_or(!has_response, ProcessIdentity::is_running);
        // The daemon abandons a probe whose inspection exceeds `INSPECTION_MAX`. A longer time therefore
        // means that the host was suspended, and the excess must count towards the age.
        let inspected_ms = if is_confirmed {
            (asked_ms - at_ms).min(INSPECTION_MAX.0)
        } else {
            0
        };
        // The probe succeeded, so store the TLS certificates that it trusted for its connection to Aegis.
        if let Some(aegis) = self.adapter.as_aegis().ok().filter(|_| health.healthy) {
            aegis.store_trust().await;
        }
        // `process_error` means that the probe cannot judge the database's health. It is set if the
        // inspection failed, if a healthy response came although no process was found, if the health
        // request could not be made, or if the process listens on another port than the configured one.
        let (running, installed, process_error) = match inspected {
            Ok((None, installed)) if health.healthy => {
                (None, installed, Some(self.process_not_found_message()))
            }
            Ok((running, installed)) => {
                let unhealthy_process = running.as_ref().filter(|_| !health.healthy);
                let process_error = match unhealthy_process {
                    Some(_) if is_unknown => unknown_reason,
                    Some(running) => match self.other_port(running.identity.pid).await {
                        // A drained node may be in the middle of an update, and its new release may hang
                        // before it opens the client port. Report bad health, so that the update is rolled
                        // back.
                        Some(port) if drained => {
                            health.detail += &format!(
                                "; it listens on port {port}, but not on port {}",
                                self.paths.port
                            );
                            None
                        }
                        port => port.map(|port| self.wrong_port_message(port)),
                    },
                    None => None,
                };
                (running, installed, process_error)
            }
            Err(error) => (None, None, Some(error.to_string())),
        };
        let (is_running, healthy) = (running.is_some(), health.healthy && running.is_some());
        let is_access_refused = is_access_refused && is_running;
        let database = Database {
            digest: running.as_ref().map(|running| running.digest),
            installed,
            version: health.version.filter(|_| is_running || health.healthy),
            healthy,
            drained,
        };
        if let Some(protector) = &self.protector {
            protector.probed_binaries.record(&database);
        }
        HealthProbe {
            at_ms,
            inspected_ms,
            waited_ms,
            database,
            reports_healthy: health.healthy || is_access_refused,
            is_access_refused,
            // A database that could not be asked must not be treated as dead.
            has_response: has_response || (is_unknown && (is_running || process_error.is_some())),
            process_error,
            process: running
                .map(|running| to_process(running.identity, self.process.restarts_after_crash())),
            detail: match (is_running, manager_state.stopped_by_operator) {
                (true, _) => (!healthy).then_some(health.detail),
                (false, _) if is_locked => Some(LOCKED_DETAIL.to_owned()),
                (false, true) => Some(format!("stopped through {}", manager_state.name)),
                (false, false) => Some("no database process found".to_owned()),
            },
            serves_alone: self.adapter.serves_without_peers(),
            replication,
            manager: self.with_settings(manager_state),
        }
    }

    /// Whether the installed binary's execute permission has been removed to delay its start.
    pub(super) async fn is_locked(&self) -> bool {
        let install = self.paths.install.clone();
        run_blocking(move || start_lock::is_locked(&install)).await
    }

    /// Describes the case that a database responds but its process cannot be found.
    fn process_not_found_message(&self) -> String {
        let HostPaths { install, port, .. } = &self.paths;
        let path = install.program().display();
        format!("a database is responding, but no process running {path} was found on port {port}")
    }

    /// Returns the port on which the process listens, if it does not listen on the configured one.
    async fn other_port(&self, pid: u32) -> Option<u16> {
        let port = self.paths.port;
        run_blocking(move || proc::listens_elsewhere(pid, port)).await
    }

    /// Describes a wrong port in the daemon's configuration. The probe reports this as `process_error` and
    /// not as bad health. An unhealthy node is taken out of rotation, so the same mistake on every host
    /// would otherwise leave no node serving.
    fn wrong_port_message(&self, actual_port: u16) -> String {
        let port = self.paths.port;
        format!(
            "the database listens on port {actual_port}, but `database.address` has port {port}; correct the \
             configuration and restart the daemon"
        )
    }

    /// Returns the running process and the installed binary's digest. An error means that the
    /// process manager or the disk could not be queried, and implies nothing about the database's
    /// health.
    async fn inspect_process(
        &self,
    ) -> Result<(Option<RunningProcess>, Option<Digest>), ManagerError> {
        let running = RunningProcess::find(&*self.process, &self.digests).await?;
        Ok((running, self.installed().await?))
    }

    /// Returns the installed binary's digest, or `None` if the file is missing.
    pub(super) async fn installed(&self) -> Result<Option<Digest>, ManagerError> {
        let (digests, path) = (
            self.digests.clone(),
            self.paths.install.program().to_owned(),
        );
        run_blocking(move || match digests.hash_path(&path) {
            Ok(digest) => Ok(Some(digest)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(ManagerError::Io(error)),
        })
        .await
    }

    /// Returns the `--peers` of a running Aegis server.
    async fn read_peers(&self, probe: &HealthProbe) -> Option<Vec<String>> {
        self.adapter.as_aegis().ok()?;
        let pid = probe.process.as_ref()?.pid;
        let arguments = run_blocking(move || proc::command_line(pid)).await?;
        // A process that has just exited has no arguments.
        (!arguments.is_empty()).then(|| CommandLine::parse(&arguments).peers)
    }

    /// Builds the health sample that is sent to the leader every second. It combines the latest `probe`,
    /// the `ledger` (the host's record of its update progress) and the `switch`, which holds the
    /// readiness that load balancers see.
    pub(super) async fn build_sample(
        &self,
        ledger: &Ledger,
        probe: &HealthProbe,
        switch: &ReadinessSwitch,
    ) -> Sample {
        let Database {
            digest,
            installed,
            version,
            healthy,
            drained,
        } = probe.database.clone();
        // The protector, which runs the data checks, holds each data loss until the loss is moved to the
        // ledger. Read the protector before the first `await`. A loss that moved during the wait would be
        // in neither the protector nor this version of the ledger.
        let data = self.protector.as_ref().map(|it| it.status_with(ledger));
        // If the database responds as healthy but its process was not found, it still serves clients. The
        // sample then reports it as healthy, with this error as its problem.
        let error_while_healthy = probe
            .process_error
            .clone()
            .filter(|_| probe.reports_healthy);
        let artifacts = self.paths.artifacts.clone();
        let space = run_blocking(move || free_space(&artifacts)).await;
        // Some databases elect a leader among themselves. If this one crashed as that leader, the daemon
        // may delay its start, so that it does not overwrite newer data on its replicas. `hold` is the
        // message that explains the delay.
        let hold = match probe.process {
            None => self.crashed_leader_hold().await,
            Some(_) => None,
        };
        // Aegis forgets its secrets at a restart, and the daemon then imports them from a file. A pending
        // import finishes without an operator, so it is normally no problem. It is reported only while the
        // node is already serving clients, who find their secrets missing.
        let is_serving = healthy && switch.current().state == State::Ready;
        let protector = self.protector.as_ref().filter(|_| is_serving);
        let due_import = protector.and_then(|it| it.secrets.describe_due_import());
        let replication = probe.replication.as_ref().filter(|_| healthy);
        let lag = replication.and_then(|replication| replication.caught_up.as_ref().err());
        // Drift is a change to the process's settings that was made outside aegis-updates. It is no
        // problem if the active plan has accepted it.
        let drift = probe.manager.drift.clone();
        let missing_data = ledger.data.missing_data.as_ref();
        let process_problem = || {
            probe
                .manager
                .other_program
                .clone()
                .or(drift.filter(|_| !self.link.will_apply_drift()))
                .or(probe.manager.problem.clone())
                .or(hold.clone())
        };
        let secrets = self.protector.as_ref().map(|it| &it.secrets);
        // Only one problem is reported, so these are in order of priority. `self.follower` is the
        // component that updates a binary file which several nodes of this host share.
        let problem = error_while_healthy
            .clone()
            .or(missing_data.map(|why| format!("{why}; the node stays out of rotation")))
            .or(probe.process_error.clone())
            .map(HostProblem::other)
            .or_else(|| secrets?.lost_key_problem())
            .or_else(|| secrets?.import_problem().map(HostProblem::other))
            .or(due_import.map(HostProblem::other))
            .or(lag.map(|why| ProblemKind::NotCaughtUp.because(why)))
            .or_else(|| process_problem().map(HostProblem::other))
            .or_else(|| self.hook_runner.problem(ledger.step()))
            .or_else(|| self.follower.as_ref()?.problem())
            .or_else(|| switch.stale_poll_warning().map(HostProblem::other));
        Sample {
            replication: probe.replication.clone(),
            has_response: probe.has_response,
            is_health_unknown: probe.is_access_refused
                || probe.process_error.is_some() && !probe.reports_healthy,
            healthy: healthy || error_while_healthy.is_some(),
            version,
            digest,
            ready: switch.current().state == State::Ready,
            drained,
            safe_to_stop: self
                .adapter
                .safe_to_stop()
                .await
                .map_err(|why| format!("{why:#}")),
            disk_free_bytes: space.map_or(0, |space| space.bytes),
            generation: ledger.newest_generation,
            step: ledger.step(),
            remarks: Remarks {
                has_crashed: probe.process_error.is_none() && probe.manager.failure.is_some(),
                crashes: ledger.crash_count(),
                recent_crashes: ledger.recent_crashes(since_boot_ms()),
                rolls_back_at_exit: ledger.rolls_back_at_exit(),
                is_stopped_on_request: ledger.is_stopped_on_request(),
                unhealthy_reason: probe.process_error.clone().or_else(|| {
                    let detail = probe.detail.as_ref()?;
                    let mut parts = vec![detail.clone()];
                    parts.extend(probe.manager.failure.clone());
                    parts.extend(hold.clone());
                    parts.extend(
                        self.follower
                            .as_ref()
                            .and_then(|it| it.problem())
                            .map(|it| it.text),
                    );
                    // Advise the operator to start the database only if the daemon will not start it. The
                    // daemon starts it after the delay in `hold`, after a start lock, and during an update,
                    // unless the database was stopped on request.
                    let is_idle = ledger.step().is_none() || ledger.is_stopped_on_request();
                    if hold.is_none() && is_idle && !probe.manager.is_start_locked {
                        parts.extend(self.process.start_advice());
                    }
                    Some(parts.join("; "))
                }),
                manager: Some(probe.manager.name.clone()).filter(|name| !name.is_empty()),
                changed_settings: probe.manager.changed_settings.clone(),
                pending_changes: probe.manager.pending_changes.clone(),
                unit_to_reload: probe.manager.unit_to_reload.clone(),
                replaced_binary: (digest.is_some() && digest != installed)
                    .then(|| shell_quote(&self.paths.install.program().to_string_lossy())),
                awaits_unsealing: self
                    .protector
                    .as_ref()
                    .is_some_and(|it| it.secrets.awaits_unsealing()),
                peers: self.read_peers(probe).await,
                is_problem_passing: false,
                fence_cause: None,
                problem_kind: problem.as_ref().map(|it| it.kind.clone()),
                problem: problem.map(|it| it.text),
                rehearsal: self
                    .protector
                    .as_ref()
                    .and_then(|it| it.last_rehearsal.result()),
                restart_ms: self
                    .protector
                    .as_ref()
                    .and_then(|it| it.forecasts().restart_ms()),
                expected_restart_ms: self
                    .protector
                    .as_ref()
                    .and_then(|it| it.forecasts().expected_restart_ms()),
                rollback_rehearsal_ms: self
                    .protector
                    .as_ref()
                    .and_then(|it| it.forecasts().rollback_rehearsal_ms()),
                rollback_restart_ms: self
                    .protector
                    .as_ref()
                    .and_then(|it| it.forecasts().rollback_restart_ms()),
                skips_balancer_waits: self
                    .protector
                    .as_ref()
                    .is_some_and(|it| it.fence.skips_balancer_waits()),
                balancers_acknowledge: switch.acknowledgement().is_some(),
                has_saved_list_edit: self.has_saved_list_edit.load(Ordering::Relaxed),
                boot_warning: self.boot_warning.borrow().clone(),
                rehearsing: self.protector.is_some() && ledger.is_rehearsing(),
                daemon_version: Some(env!("CARGO_PKG_VERSION").to_owned()),
                data: data.unwrap_or_default(),
            },
        }
    }
}
