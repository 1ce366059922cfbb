//! Notices the short-lived database processes of a wrapper that restarts its child in a loop.
//!
//! The manager reports such a service as up and counts no restarts, and each process exits between
//! two queries. Only the processes themselves distinguish that from a wrapper that is slow.

use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_host_os::{ProcessIdentity, proc, run_blocking};
use tokio::time::{Instant, sleep};

/// Loading a binary alone takes about this long.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(1);

/// Returns the descendants of `wrapper` that are seen to execute one of `programs` within `time`.
pub(super) async fn watch(
    wrapper: u32,
    programs: Vec<PathBuf>,
    time: Duration,
) -> Vec<ProcessIdentity> {
    let (end, mut seen) = (Instant::now() + time, Vec::new());
    while Instant::now() < end {
        let programs = programs.clone();
        let sample = run_blocking(move || {
            let mut descendants = proc::descendants(wrapper).into_iter();
            let database = descendants.find(|it| proc::is_executing(*it, &programs));
            database.and_then(ProcessIdentity::from_pid)
        });
        seen.extend(sample.await);
        sleep(SAMPLE_INTERVAL).await;
    }
    seen.dedup();
    seen
}
