//! Stores the load balancers that poll this host, so that a restarted daemon still waits for all of them in
//! a drain. The file exists from the first poll until none has come for `ABSENCE_TIME`.

use std::path::{Path, PathBuf};

use aegis_updates_host_os::files::remove_durably;
use aegis_updates_host_os::{json_file, run_blocking, since_boot_ms};
use tokio::sync::watch;
use tokio::time::timeout;

use super::ReadinessSwitch;
use crate::availability::balancers::{ABSENCE_TIME, Balancers, KnownBalancers};

impl ReadinessSwitch {
    /// Loads from `path` the load balancers that polled before the daemon restarted. Returns the task that
    /// keeps the file current. Call this before any poll is served. Blocking.
    pub fn remember_balancers(&self, path: PathBuf) -> impl Future<Output = ()> + use<> {
        let stored = json_file::read::<KnownBalancers>(&path).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read the known load balancers");
            // The unreadable file may have listed any balancer.
            self.record_anonymous_poll();
            None
        });
        if let Some(known) = stored.clone() {
            self.balancers
                .send_modify(|balancers| balancers.resume(known));
        }
        keep_current(path, stored, self.balancers.subscribe())
    }

    /// Records a poll from an unidentified balancer. While such a poll is recent, `acknowledgement`
    /// returns `None`, because the host cannot tell how many balancers there are.
    fn record_anonymous_poll(&self) {
        self.balancers
            .send_modify(|balancers| balancers.record_anonymous(since_boot_ms()));
    }
}

/// Rewrites the file, which now holds `stored`, whenever a poll changes the known balancers. Ends when the
/// switch is dropped.
async fn keep_current(
    path: PathBuf,
    mut stored: Option<KnownBalancers>,
    mut balancers: watch::Receiver<Balancers>,
) {
    loop {
        match timeout(ABSENCE_TIME.as_duration(), balancers.changed()).await {
            Ok(Ok(())) => {
                let known = Some(balancers.borrow().known(since_boot_ms()));
                if known == stored {
                    continue;
                }
                stored = known;
            }
            Ok(Err(_dropped)) => return,
            Err(_no_poll) => stored = None,
        }
        write_or_remove(&path, stored.clone()).await;
    }
}

async fn write_or_remove(path: &Path, known: Option<KnownBalancers>) {
    let path = path.to_owned();
    let store = move || match known {
        Some(known) => json_file::write(&path, &known),
        None => remove_durably(&path),
    };
    if let Err(error) = run_blocking(store).await {
        tracing::warn!(%error, "failed to store the known load balancers");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::availability::readiness::State;

    #[tokio::test(start_paused = true)]
    async fn next_daemon_expects_no_balancer_that_has_stopped_polling() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("balancers.json");
        let switch = ReadinessSwitch::new(State::Ready, "");
        tokio::spawn(switch.remember_balancers(path.clone()));
        switch.record_anonymous_poll();
        for is_expected in [true, false] {
            tokio::time::sleep(Duration::from_secs(400)).await;
            assert_eq!(path.exists(), is_expected);
        }
    }

    #[tokio::test]
    async fn known_balancers_survive_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("balancers.json");
        let [first, second] = [(); 2].map(|()| ReadinessSwitch::new(State::Ready, ""));
        let store = first.remember_balancers(path.clone());
        first.record_anonymous_poll();
        drop(first);
        store.await;
        drop(second.remember_balancers(path));
        let known = second.balancers.borrow().known(since_boot_ms());
        assert_ne!(known, KnownBalancers::default());
    }
}
