//! Crash injection for tests. A fail point is a labeled location around a durable write, at which a
//! test can have the process killed. Without the `testing` feature, fail points compile to nothing.

#[cfg(not(feature = "testing"))]
#[inline]
pub const fn fail_point(_label: &str) {}

#[cfg(feature = "testing")]
pub use armed::{IMAGE_EVERY, VARIABLE, at_each, fail_point, image_every};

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
    pub const VARIABLE: &str = "AEGIS_UPDATES_FAIL_POINT";
    /// The environment variable that sets the number of entries between Raft snapshots. The default
    /// is too large for a test to reach.
    pub const IMAGE_EVERY: &str = "AEGIS_UPDATES_IMAGE_EVERY";
    /// The subcommand of the database supervisor. Fail points are disabled there, because the
    /// supervisor is meant to outlive the daemon and is not the process under test.
    const SUPERVISOR: &str = "run-database";

    static FILE: OnceLock<Option<PathBuf>> = OnceLock::new();
    static PASSED: AtomicU64 = AtomicU64::new(0);

    /// Kills this process with SIGKILL if the trigger file names `label`.
    ///
    /// It first changes the file's extension to `.reached`. That shows the test that the label was
    /// hit, and keeps the restarted process from crashing again.
    pub fn fail_point(label: &str) {
        PASSING.with_borrow_mut(|passing| {
            if let Some(passing) = passing {
                passing(label);
            }
        });
        let Some(file) = FILE.get_or_init(file) else {
            return;
        };
        let Ok(text) = fs::read_to_string(file) else {
            return;
        };
        let mut words = text.split_whitespace();
        if words.next() != Some(label) {
            return;
        }
        let nth = words.next().and_then(|word| word.parse().ok()).unwrap_or(1);
        if PASSED.fetch_add(1, Ordering::Relaxed) + 1 < nth {
            return;
        }
        // Crash even if the rename fails.
        let _ = fs::rename(file, file.with_extension("reached"));
        let _ = kill_process(getpid(), Signal::KILL);
        loop {
            std::thread::park();
        }
    }

    pub fn image_every() -> Option<u64> {
        std::env::var(IMAGE_EVERY).ok()?.parse().ok()
    }

    type Passing = Box<dyn FnMut(&str)>;

    thread_local! {
        static PASSING: std::cell::RefCell<Option<Passing>> = const { std::cell::RefCell::new(None) };
    }

    /// Runs `work` and calls `inspect` at every fail point that it hits on this thread. Returns the
    /// results in order.
    pub fn at_each<T: 'static>(
        mut look: impl FnMut(&str) -> T + 'static,
        work: impl FnOnce(),
    ) -> Vec<T> {
        let (sender, found) = std::sync::mpsc::channel();
        let passing = move |label: &str| drop(sender.send(look(label)));
        PASSING.set(Some(Box::new(passing)));
        work();
        PASSING.set(None);
        found.into_iter().collect()
    }

    fn file() -> Option<PathBuf> {
        let supervisor = std::env::args().nth(1).as_deref() == Some(SUPERVISOR);
        let named = std::env::var_os(VARIABLE).map(PathBuf::from);
        named.filter(|_| !supervisor)
    }
}
