//! Gives a test a process of its own. `cargo test` runs tests as threads, which share the process's
//! resource counters, and whose children hold copies of all open descriptors until they call `exec`.

use std::process::Command;

const CHILD_ENV: &str = "TEST_HAS_OWN_PROCESS";

/// Returns false if the current test already has its own process. Otherwise runs the test in a
/// child, panics unless it passes, and returns true. Call it on the test's own thread.
#[must_use]
pub fn passed_in_own_process() -> bool {
    if std::env::var_os(CHILD_ENV).is_some() || std::env::var_os("NEXTEST").is_some() {
        return false;
    }
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", std::thread::current().name().unwrap()])
        .args(["--include-ignored", "--nocapture", "--quiet"])
        .env(CHILD_ENV, "1")
        .output()
        .unwrap();
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    let (printed, result) = stdout.rsplit_once("test result:").unwrap_or((&stdout, ""));
    assert!(
        result.starts_with(" ok. 1 passed"),
        "{}{printed}{stderr}",
        output.status
    );
    true
}
