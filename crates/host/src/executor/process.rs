//! Actions that stop and start the database's process through its process manager.

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::host_machine::{Failure, FailureKind, Gave, Process, With};
use aegis_updates_fail_point::fail_point;
use tokio::time::timeout;

use super::Executor;
use super::failures::{of_process, timed_out};
use crate::binary::install::start_lock;
use crate::files::off_runtime;
use crate::process::{Error, Life, Running};

impl Executor {
    /// Stops the database. The process manager must not restart it if `stays_down` is set or its
    /// data must be restored first.
    pub(super) async fn stop(&self, within: Millis, stays_down: bool) -> Result<Gave, Failure> {
        fail_point("stop.before");
        let stays_down = stays_down || self.must_stay_down().await;
        let stopped = self.process.stop(within.as_duration(), stays_down).await;
        stopped.map_err(of_process)?;
        fail_point("stop.after");
        Ok(Gave::Nothing)
    }

    /// Releases the start lock, starts the database, and verifies that it runs the binary with this
    /// digest.
    pub(super) async fn start(
        &self,
        digest: &Digest,
        with: With,
        within: Millis,
    ) -> Result<Gave, Failure> {
        fail_point("start.before");
        let install = self.places.install.clone();
        let unlocked = off_runtime(move || start_lock::unlock(&install)).await;
        unlocked.map_err(|error| of_process(Error::Io(error)))?;
        let installed = self.digests.known_at(self.places.install.program(), digest);
        self.process.knows(installed);
        let started = async {
            let life = self.process.start(*digest, with).await?;
            let running = Running::of(life, &self.digests).await?;
            running.ok_or_else(|| Error::StartFailed {
                why: "the process exited immediately".to_owned(),
            })
        };
        let running = timeout(within.as_duration(), started)
            .await
            .map_err(|_| timed_out("starting the database", within))?
            .map_err(of_process)?;
        fail_point("start.after");
        if running.digest != *digest {
            let (found, wanted) = (running.digest.short(), digest.short());
            return Err(Failure::new(
                FailureKind::Lasting,
                format!("the database started with binary {found} instead of {wanted}"),
            ));
        }
        Ok(Gave::Started {
            process: seen(running.life, self.process.restarts()),
            digest: running.digest,
        })
    }
}

/// Converts a process identity to the state machine's `Process`. The flag is whether the process
/// manager restarts it after a crash.
pub fn seen(life: Life, kept: bool) -> Process {
    Process {
        pid: life.pid,
        started: life.start_ticks,
        kept,
    }
}
