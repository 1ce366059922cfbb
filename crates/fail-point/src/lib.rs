//! Crash injection for tests. A fail point is a labeled location around a durable write, at which a
//! test can have the process killed or inspect its files. Without the `testing` feature, fail
//! points compile to nothing.
//!
//! The feature also lets tests make Raft snapshots more frequent.

/// Does nothing, because the `testing` feature is off.
#[cfg(not(feature = "testing"))]
#[inline]
pub const fn fail_point(_label: &str) {}

#[cfg(feature = "testing")]
pub use armed::{
    FAIL_POINT_ENV, RAFT_SNAPSHOT_EVERY_ENV, collect_at_each, fail_point, raft_snapshot_every,
};

#[cfg(feature = "testing")]
mod armed {
    use std::fs;
    use std::path::PathBuf;
    use std::sync::OnceLock;
    use std::sync::atomic::{AtomicU64, Ordering};

    use rustix::process::{Signal, getpid, kill_process};

    /// The environment variable that holds the path of the trigger file. The file contains `label`,
    /// or `label n` to crash on the n-th hit. It need not exist, and a test can create it while the
    /// process runs.
    pub const FAIL_POINT_ENV: &str = "AEGIS_UPDATES_FAIL_POINT";
    /// The environment variable that sets the number of entries between Raft snapshots. The default
    /// is too large for a test to reach.
    pub const RAFT_SNAPSHOT_EVERY_ENV: &str = "AEGIS_UPDATES_IMAGE_EVERY";
    /// The subcommand of the database supervisor. Fail points are disabled there, because the
    /// supervisor is meant to outlive the daemon and is not the process under test.
    const SUPERVISOR_SUBCOMMAND: &str = "run-database";

    /// The trigger file's path, read from the environment once.
    static TRIGGER_FILE: OnceLock<Option<PathBuf>> = OnceLock::new();
    /// How often this process has reached the label in the trigger file.
    static HITS: AtomicU64 = AtomicU64::new(0);

    /// Kills this process with SIGKILL if the trigger file names `label`.
    ///
    /// It first changes the file's extension to `.reached`. That shows the test that the label was
    /// hit, and keeps the restarted process from crashing again.
    pub fn fail_point(label: &str) {
        HIT_HOOK.with_borrow_mut(|hook| {
            if let Some(hook) = hook {
                hook(label);
            }
        });
        let Some(trigger_file) = TRIGGER_FILE.get_or_init(trigger_file_path) else {
            return;
        };
        let Ok(text) = fs::read_to_string(trigger_file) else {
            return;
        };
        let mut words = text.split_whitespace();
        if words.next() != Some(label) {
            return;
        }
        let crash_on_hit = words.next().and_then(|word| word.parse().ok()).unwrap_or(1);
        if HITS.fetch_add(1, Ordering::Relaxed) + 1 < crash_on_hit {
            return;
        }
        // Crash even if the rename fails.
        let _ = fs::rename(trigger_file, trigger_file.with_extension("reached"));
        let _ = kill_process(getpid(), Signal::KILL);
        // Never run past the fail point while the signal is being delivered.
        loop {
            std::thread::park();
        }
    }

    /// Returns the number of entries between Raft snapshots, if a test has set one.
    pub fn raft_snapshot_every() -> Option<u64> {
        std::env::var(RAFT_SNAPSHOT_EVERY_ENV).ok()?.parse().ok()
    }

    type HitHook = Box<dyn FnMut(&str)>;

    thread_local! {
        static HIT_HOOK: std::cell::RefCell<Option<HitHook>> = const { std::cell::RefCell::new(None) };
    }

    /// Runs `work` and calls `inspect` at every fail point that it hits on this thread. Returns the
    /// results in order.
    pub fn collect_at_each<T: 'static>(
        mut inspect: impl FnMut(&str) -> T + 'static,
        work: impl FnOnce(),
    ) -> Vec<T> {
        let (sender, results) = std::sync::mpsc::channel();
        let hook = move |label: &str| drop(sender.send(inspect(label)));
        HIT_HOOK.set(Some(Box::new(hook)));
        work();
        HIT_HOOK.set(None);
        results.into_iter().collect()
    }

    /// Returns the trigger file's path. Returns `None` if none is set or this process is the
    /// supervisor.
    fn trigger_file_path() -> Option<PathBuf> {
        let is_supervisor = std::env::args().nth(1).as_deref() == Some(SUPERVISOR_SUBCOMMAND);
        let configured_path = std::env::var_os(FAIL_POINT_ENV).map(PathBuf::from);
        configured_path.filter(|_| !is_supervisor)
    }
}
