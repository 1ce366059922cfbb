//! Tests the script through which nextest runs every test.

use std::fs;
use std::process::Command;

const SCRIPT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../.config/report-starvation.sh"
);
/// Longer than any run of the script.
const HOUR_US: u64 = 3_600_000_000;

#[test]
fn only_a_failure_on_an_overloaded_machine_is_called_starved() {
    for (code, waited_us, load, is_starved) in [
        (101, HOUR_US, 100_000, true),
        (0, HOUR_US, 100_000, false),
        (101, HOUR_US, 1, false),
        (101, 0, 100_000, false),
    ] {
        let proc = tempfile::tempdir().unwrap();
        let pressure = proc.path().join("pressure/cpu");
        fs::create_dir(proc.path().join("pressure")).unwrap();
        fs::write(&pressure, "some avg10=0.00 total=0\n").unwrap();
        let averages = format!("{load}.08 0.09 0.00 1/99 7\n");
        fs::write(proc.path().join("loadavg"), averages).unwrap();
        let test = format!("echo some total={waited_us} > \"$0\"; exit {code}");
        let output = Command::new(SCRIPT)
            .env("STARVATION_PROC", proc.path())
            .args(["sh", "-c", &test])
            .arg(&pressure)
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(stderr.contains("STARVED"), is_starved, "{output:?}");
    }
}
