//! Starts the database for the supervisor, and schedules another attempt if that fails.
//!
//! 1. `LeaderGuard` delays the start of a crashed primary, for as long as it would overwrite its replicas' data.
//! 2. `selection` picks the binary. If the installed one is not allowed, an automatic start may *fall back* to
//!    a saved copy of the binary that last opened the data.
//! 3. `select_launch` picks the `Launch`: the arguments, environment, user and limits.
//! 4. `spawn_database` starts the process, and records it in the state.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_host_os::{Launch, proc, run_blocking, start_lock};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_node::host_machine::LaunchConfig;
use anyhow::bail;
use tokio::time::Instant;

use super::SupervisorLoop;
use crate::supervisor::child::DatabaseProcess;
use crate::supervisor::protocol::Outcome;
use crate::supervisor::selection::{self, AllowedBinary};

/// How often a start that `LeaderGuard` delays is tried again.
const GUARD_RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// The cause of a start.
#[derive(Clone, Copy)]
pub(super) enum Start {
    /// The daemon has asked for it, so only the binary that the request names may run.
    Requested(LaunchConfig),
    Automatic,
}

impl SupervisorLoop {
    pub(super) async fn start(&mut self, start: Start) -> Outcome {
        self.start_at = None;
        if let Some(why) = self.leader_guard.check().await {
            if self.problem.as_ref() != Some(&why) {
                tracing::error!("{why}");
            }
            self.problem = Some(why.clone());
            self.start_at = Some(Instant::now() + GUARD_RETRY_INTERVAL);
            return Outcome::NotAllowed { why };
        }
        self.rotate_log().await;
        let outcome = self.try_start(start).await;
        if let Outcome::NotAllowed { why } | Outcome::StartFailed { why } = &outcome {
            tracing::error!(%why, "failed to start the database");
            self.problem = Some(why.clone());
            let now = Instant::now();
            let uptime = Duration::ZERO;
            self.start_at = Some(now + self.backoff.record_failure(now, uptime));
        }
        self.set_database(self.database_identity()).await;
        outcome
    }

    async fn try_start(&mut self, start: Start) -> Outcome {
        let program = match self.select_binary(start).await {
            Ok(program) => program,
            Err(why) => {
                let why = format!("{why:#}");
                return Outcome::NotAllowed { why };
            }
        };
        if let Err(why) = self.spawn_database(&program, start).await {
            let why = format!("{why:#}");
            return Outcome::StartFailed { why };
        }
        self.problem = program.fallback_reason;
        Outcome::Done
    }

    async fn select_binary(&self, start: Start) -> anyhow::Result<AllowedBinary> {
        let digests = Arc::clone(&self.digests);
        let settings = self.settings.clone();
        // The binary of the last start request, which may run even if the allowlist lacks it.
        let expected = self.expected_digest;
        let is_requested = matches!(start, Start::Requested(_));
        let last = self.state.last_binary;
        run_blocking(move || selection::select(&settings, &digests, expected, is_requested, last))
            .await
    }

    /// Chooses the `Launch` for the binary with this digest. A plan's update (`Configured`) applies the
    /// configuration file. A rollback (`Previous`) or an automatic start reuses the `Launch` that this binary
    /// had before, if one is recorded.
    async fn select_launch(&mut self, digest: &Digest, start: Start) -> Launch {
        let recorded = match start {
            Start::Requested(LaunchConfig::Configured { .. }) => None,
            Start::Requested(LaunchConfig::Previous { plan }) => self.state.launch_of(digest, plan),
            Start::Automatic => self.state.launch_of(digest, None),
        };
        match recorded {
            Some(launch) => launch.clone(),
            None => self.reload_launch().await,
        }
    }

    /// Reloads the configuration file into `self.settings`, and returns its `Launch`.
    async fn reload_launch(&mut self) -> Launch {
        let load_settings = Arc::clone(&self.load_settings);
        match run_blocking(move || load_settings()).await {
            Ok(settings) => self.settings = settings,
            Err(why) => {
                tracing::error!(why = %format!("{why:#}"), "failed to reload the configuration; using the previous settings")
            }
        }
        let mut launch = self.settings.launch();
        // Never lower the open file limit below that of the previous process.
        let previous = self.state.newest_launch();
        let previous = previous.and_then(|previous| previous.limits.open_files);
        launch.limits.open_files = launch.limits.open_files.max(previous);
        launch
    }

    /// Starts the process, verifies that it runs the chosen binary, and records how it was launched.
    async fn spawn_database(
        &mut self,
        program: &AllowedBinary,
        start: Start,
    ) -> anyhow::Result<()> {
        let digest = program.digest;
        let launch = self.select_launch(&digest, start).await;
        let database = self.spawn_process(program, &launch).await?;
        self.kill_if_replaced(&database, digest).await?;
        let pid = database.identity.pid;
        match &program.fallback_reason {
            None => tracing::info!(pid, %digest, "database started"),
            Some(why) => tracing::error!(pid, %digest, "{why}"),
        }
        self.state.started = Some(database.identity);
        let plan = match start {
            Start::Requested(LaunchConfig::Configured { plan }) => Some(plan),
            Start::Requested(LaunchConfig::Previous { .. }) | Start::Automatic => None,
        };
        self.state.record_launch(Some(digest), launch, plan);
        self.state.installed = self.digests.cached_at(&program.path, &digest);
        self.database = Some(database);
        Ok(())
    }

    /// Stores the binary as `last_binary`, and then spawns it. In the other order, after a power loss, the
    /// supervisor could fall back to an older binary that cannot read what this one wrote.
    async fn spawn_process(
        &mut self,
        program: &AllowedBinary,
        launch: &Launch,
    ) -> anyhow::Result<DatabaseProcess> {
        let earlier = self.state.last_binary.replace(program.digest);
        // Under the start lock, skip the write, because this start will fail and open no data.
        if earlier != Some(program.digest) && !start_lock::is_locked(&self.settings.install()) {
            self.state_file.write(self.state.clone()).await;
        }
        // The database's user cannot reach a fallback binary by its path, because it is in the daemon's
        // private directory. With `release_link`, it is in its own release directory instead.
        let is_private = program.fallback_reason.is_some() && self.settings.release_link.is_none();
        let spawned =
            DatabaseProcess::start(&program.path, is_private, launch, &self.settings.log).await;
        if spawned.is_err() {
            self.state.last_binary = earlier;
        }
        Ok(spawned?)
    }

    /// Kills the new process and fails if it is known to run another binary than `digest`. That happens if the
    /// file was replaced after `select_binary` hashed it.
    async fn kill_if_replaced(
        &self,
        database: &DatabaseProcess,
        digest: Digest,
    ) -> anyhow::Result<()> {
        let digests = Arc::clone(&self.digests);
        let pid = database.identity.pid;
        let hash = move || proc::open_executable(pid).and_then(|file| digests.hash_file(&file));
        if let Ok(running_digest) = run_blocking(hash).await
            && running_digest != digest
        {
            let _ = database.kill();
            bail!("the binary was replaced with {running_digest} while the database was starting");
        }
        Ok(())
    }
}
