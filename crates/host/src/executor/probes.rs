//! Probes the database's process, installed binary and health endpoint. The host state machine interprets
//! the result.
//!
//! A probe first *inspects* the process and the binary, which can be slow, and then sends the health
//! request. In that order, a response from a previous process is never attributed to the current one.

use aegis_updates_host_database::Probe;
use aegis_updates_host_managers::{INSPECTION_MAX, ManagerError, RunningProcess};
use aegis_updates_host_os::{ProcessIdentity, proc, run_blocking, since_boot_ms};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::fleet::observation::Database;
use aegis_updates_node::host_machine::{HealthProbe, ManagerStatus, Process};

use super::{Executor, HostPaths};

/// What a probe finds before it sends the health request.
#[derive(Default)]
struct Inspection {
    running: Option<RunningProcess>,
    installed: Option<Digest>,
    /// Why the process manager or the disk could not be queried. If set, the other fields are `None`, and
    /// imply nothing about the database.
    error: Option<String>,
}

impl Executor {
    /// Runs one health probe, and passes the digests of the running and the installed binary to the
    /// protector. `drained` is whether the node is out of rotation.
    pub(super) async fn probe_database(
        &self,
        drained: bool,
        response_timeout: Millis,
    ) -> HealthProbe {
        let at_ms = since_boot_ms();
        let inspection = self.inspect().await.unwrap_or_else(|error| Inspection {
            error: Some(error.to_string()),
            ..Inspection::default()
        });
        let identity = inspection.running.map(|running| running.identity);
        let manager = self.manager_status(identity).await;

        let asked_ms = since_boot_ms();
        let peers = self.link.peers();
        let mut response = self.adapter.probe(&peers, response_timeout).await;
        let waited_ms = (since_boot_ms() - asked_ms).min(response_timeout.0);
        let inspected_ms = excused_inspection_ms(asked_ms - at_ms, identity, &response);
        // The probe succeeded, so store the TLS certificates that it trusted.
        if response.health.healthy
            && let Ok(aegis) = self.adapter.as_aegis()
        {
            aegis.store_trust().await;
        }
        // With a `process_error`, the state machine does not act on the database.
        let process_error = match inspection.error {
            Some(error) => Some(error),
            None => self.find_mismatch(identity, &mut response, drained).await,
        };

        let health = response.health;
        let is_running = identity.is_some();
        let is_access_refused = response.is_access_refused && is_running;
        // `unknown_reason` means that the health check could not be run at all. If a process may exist, that
        // counts as a response, so that the database is not treated as dead.
        let may_be_alive =
            response.unknown_reason.is_some() && (is_running || process_error.is_some());
        let database = Database {
            digest: inspection.running.map(|running| running.digest),
            installed: inspection.installed,
            version: health.version.filter(|_| is_running || health.healthy),
            healthy: health.healthy && is_running,
            drained,
        };
        let detail = if !is_running {
            Some(why_down(&manager))
        } else if !health.healthy {
            Some(health.detail)
        } else {
            None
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
            has_response: response.has_response || may_be_alive,
            process_error,
            process: identity.map(|identity| self.to_process(identity)),
            detail,
            serves_alone: self.adapter.serves_without_peers(),
            replication: response.replication,
            manager: self.with_settings(manager),
        }
    }

    async fn inspect(&self) -> Result<Inspection, ManagerError> {
        Ok(Inspection {
            running: RunningProcess::find(&*self.process, &self.digests).await?,
            installed: self.installed().await?,
            error: None,
        })
    }

    /// Returns the process manager's status, with the start lock or the cause of a recent crash added.
    async fn manager_status(&self, running: Option<ProcessIdentity>) -> ManagerStatus {
        let mut status = self.process.manager_status().await;
        if running.is_some() {
            // A database that is slow to exit looks like one that hangs. Only its manager can tell them
            // apart, and a healthy database is not worth the query.
            status.is_stop_requested =
                self.was_unhealthy() && self.process.has_stop_under_way().await;
        }
        status.is_start_locked = running.is_none() && self.is_start_locked().await;
        if !status.is_start_locked {
            status.failure = self.crashes.observe(self.describe_failure(), running).await;
        }
        status
    }

    /// Whether the previous probe found the database unhealthy.
    fn was_unhealthy(&self) -> bool {
        let latest = self.latest.borrow();
        latest.probe.as_ref().is_some_and(|it| !it.database.healthy)
    }

    /// Returns why `response` does not show the health of the `running` process: another process has
    /// responded, the check could not be run, or it went to the wrong port. Returns `None` if the response
    /// can be trusted. For a `drained` node, a wrong port is only added to the response's detail.
    async fn find_mismatch(
        &self,
        running: Option<ProcessIdentity>,
        response: &mut Probe,
        drained: bool,
    ) -> Option<String> {
        let is_healthy = response.health.healthy;
        let Some(ProcessIdentity { pid, .. }) = running else {
            return is_healthy.then(|| self.process_not_found_message());
        };
        if is_healthy {
            return None;
        }
        if response.unknown_reason.is_some() {
            return response.unknown_reason.clone();
        }
        let port = self.paths.port;
        // `None` means that the process has the configured port, or none yet, so it really is unhealthy.
        let actual_port = run_blocking(move || proc::listens_elsewhere(pid, port)).await?;
        // A drained node may be in the middle of an update, and its new release may hang before it opens
        // the client port. Leave that as bad health, so that the update is rolled back.
        if drained {
            response.health.detail +=
                &format!("; it listens on port {actual_port}, but not on port {port}");
            return None;
        }
        // A wrong port in the configuration is not bad health. An unhealthy node is taken out of rotation,
        // so the same mistake on every host would leave no node serving.
        Some(format!(
            "the database listens on port {actual_port}, but `database.address` has port {port}; correct the \
             configuration and restart the daemon"
        ))
    }

    fn process_not_found_message(&self) -> String {
        let HostPaths { install, port, .. } = &self.paths;
        let path = install.program().display();
        format!("a database is responding, but no process running {path} was found on port {port}")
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

    pub(super) fn to_process(&self, identity: ProcessIdentity) -> Process {
        Process {
            pid: identity.pid,
            start_time: identity.start_ticks,
            supervised: self.process.restarts_after_crash(),
        }
    }
}

pub(super) const fn to_identity(process: Process) -> ProcessIdentity {
    ProcessIdentity {
        pid: process.pid,
        start_ticks: process.start_time,
    }
}

/// Returns how much of the inspection's `elapsed_ms` does not count towards the probe's age.
///
/// The state machine treats an old probe as unknown health, so a slow inspection must not make a fresh
/// response look old. But if a process has exited or started meanwhile, the inspection is out of date, and
/// all of its time counts.
fn excused_inspection_ms(
    elapsed_ms: u64,
    inspected: Option<ProcessIdentity>,
    response: &Probe,
) -> u64 {
    let is_up_to_date = match inspected {
        Some(process) => process.is_running(),
        None => !response.has_response,
    };
    if !is_up_to_date {
        return 0;
    }
    // The daemon abandons a probe whose inspection exceeds `INSPECTION_MAX`. A longer time therefore means
    // that the host was suspended, and the excess must count.
    elapsed_ms.min(INSPECTION_MAX.0)
}

/// Explains why no database process runs.
fn why_down(manager: &ManagerStatus) -> String {
    if manager.is_start_locked {
        "the binary is locked until a plan starts the database".to_owned()
    } else if manager.stopped_by_operator {
        format!("stopped through {}", manager.name)
    } else {
        "no database process found".to_owned()
    }
}
