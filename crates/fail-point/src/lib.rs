//! Labelled places around durable steps, at which a test ends this process as a crash would. A build
//! without the feature `testing` has none. Nothing is decided here but whether to die.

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

    /// Names a file that need not exist. While it does, it says at which label this process ends:
    /// `label`, or `label n` for the n-th passage. A file can be written while the process runs.
    pub const VARIABLE: &str = "AEGIS_UPDATES_FAIL_POINT";
    /// Has an image built each so many entries: by default none comes within a test's time.
    pub const IMAGE_EVERY: &str = "AEGIS_UPDATES_IMAGE_EVERY";
    /// The parent of a database outlives daemons on purpose, and is not what is swept.
    const SUPERVISOR: &str = "run-database";

    static FILE: OnceLock<Option<PathBuf>> = OnceLock::new();
    static PASSED: AtomicU64 = AtomicU64::new(0);

    /// Dies by SIGKILL when it is told to, and renames the file to `….reached` first: the test sees that
    /// the label was met, and the next process lives.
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
        // Whether or not the name could be changed: what matters is the crash.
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

    /// What `look` finds at each label that `work` comes past on this thread, in their order.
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
