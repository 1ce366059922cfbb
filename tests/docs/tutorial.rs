//! Runs the shell blocks of the getting-started tutorial, and of the pages that can run on its cluster.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

use crate::read;

const TUTORIAL: &str = "docs/getting-started/try-it.md";

/// The tutorial's cluster has fixed ports, so the tests in this process take turns. Under nextest, a test group does that.
static PORTS: Mutex<()> = Mutex::new(());

/// Returns the page's code blocks in one language.
fn blocks<'a>(page: &'a str, language: &str) -> Vec<&'a str> {
    let fenced = page.split("```").skip(1).step_by(2);
    fenced
        .filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'))
        .collect()
}

/// Returns the shell commands between a heading and the next one.
fn section(page: &str, heading: &str) -> String {
    let (_, rest) = page.split_once(&format!("## {heading}\n")).expect(heading);
    blocks(rest.split("\n##").next().unwrap(), "sh").concat()
}

/// Creates a checkout whose `target/debug` holds the programs that the tutorial uses.
///
/// `aegis-updates` is a wrapper that answers the confirmation, records each roll's exit code, and shortens the waits
/// from minutes to seconds.
fn install_programs(checkout: &Path) {
    let binary = Path::new(env!("CARGO_BIN_EXE_aegis-updates"));
    let directory = checkout.join("target/debug");
    std::fs::create_dir_all(&directory).unwrap();
    symlink(
        binary.with_file_name("examples"),
        directory.join("examples"),
    )
    .unwrap();
    let binary = binary.display();
    let wrapper = format!(
        "#!/bin/sh\n\
         [ \"$1\" = roll ] || exec '{binary}' \"$@\"\n\
         '{binary}' \"$@\" --yes --drain-grace 100ms --ready-settle 100ms --verify-deadline 10s\n\
         echo \"roll $2 exited with $?\"\n"
    );
    // A child writes the executable, to avoid "text file busy" if another thread forks meanwhile.
    let source = directory.join("wrapper");
    std::fs::write(&source, wrapper).unwrap();
    let installed = Command::new("install")
        .arg(source)
        .arg(directory.join("aegis-updates"))
        .status();
    assert!(installed.unwrap().success());
}

/// Runs `steps` and then the tutorial's clean-up, and returns their output.
fn run(steps: &str) -> String {
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let home = tempfile::tempdir().unwrap();
    install_programs(home.path());
    // Clean up from a trap, so that it also happens after a failure.
    let clean_up = section(&read(TUTORIAL), "Clean up");
    let script =
        format!("clean_up() {{\nset +e\n{clean_up}}}\ntrap clean_up EXIT\nset -e\n{steps}");
    std::fs::write(home.path().join("tutorial.sh"), script).unwrap();
    let log = tempfile::NamedTempFile::new().unwrap();
    let status = Command::new("timeout")
        .args(["300", "bash", "tutorial.sh"])
        .current_dir(home.path())
        .env("HOME", home.path())
        .env("no_proxy", "127.0.0.1")
        .stdin(Stdio::null())
        .stdout(log.as_file().try_clone().unwrap())
        .stderr(log.as_file().try_clone().unwrap())
        .status()
        .unwrap();
    let output = read(log.path());
    println!("{output}");
    assert!(status.success());
    // The tutorial must leave no directory or process behind.
    assert!(!home.path().join("aegis-tour").exists());
    let leftover_processes = Command::new("pgrep")
        .arg("-af")
        .arg(home.path())
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&leftover_processes.stdout), "");
    output
}

#[test]
fn tutorial_runs_as_written() {
    let page = read(TUTORIAL);
    let mut steps = blocks(&page, "sh");
    // The first block builds the programs and runs the demo, which has its own test.
    assert_eq!(steps.remove(0), "cargo xtask demo\n");
    assert_eq!(steps.pop().unwrap(), section(&page, "Clean up"));
    let output = run(&steps.concat());
    assert!(output.contains("roll 1.1.0 exited with 0"));
    // The tutorial's second release is broken. Exit code 10 means that the plan failed.
    assert!(output.contains("roll 1.2.0 exited with 10"));
    for expected_output in blocks(&page, "text") {
        assert!(
            output.contains(expected_output),
            "the tutorial shows output that was not printed:\n{expected_output}"
        );
    }
}

/// Both pages run on one cluster, to save the time of forming a second.
#[test]
fn main_endpoints_and_maintenance_guide_run_as_written() {
    let tutorial = read(TUTORIAL);
    let http_page = read("docs/reference/http-api.md");
    let guide = read("docs/guides/maintenance.md");
    // The HTTP page is written for Aegis after `adopt --set-up`. Use the test database, and shorten the waits.
    let quick_plan = r#"{"version": "1.0.1", "strategy": {"deadlines": {"soak": "0s", "drain_grace": "100ms", "ready_settle": "100ms"}}}"#;
    let steps = [
        section(&tutorial, "Create three hosts"),
        section(&tutorial, "Form the cluster"),
        "aegis-updates cluster set --url-allow upload://\n".to_owned(),
        "reference-node mint --version 1.0.1 --out aegis-server-1.0.1\n".to_owned(),
        section(&http_page, "Authentication").replace(":7460", ":7461"),
        section(&http_page, "Call the main endpoints")
            .replace(r#"{"version": "0.3.0"}"#, quick_plan)
            .replace("0.3.0", "1.0.1"),
        blocks(&guide, "sh").concat(),
    ];
    let output = run(&steps.concat());
    assert!(output.contains(r#""status":"Completed""#));
    // The soft fork and the hard fork.
    assert_eq!(output.matches("roll 1.1.0 exited with 0").count(), 2);
    assert!(output.contains("apples=3"));
    assert!(output.contains("prices must be fetched again"));
    assert!(output.contains("alice is locked out"));
}
