//! Runs the shell blocks of the getting-started tutorial.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::read;

/// Returns the page's code blocks in one language.
fn blocks<'a>(page: &'a str, language: &str) -> Vec<&'a str> {
    let fenced = page.split("```").skip(1).step_by(2);
    fenced
        .filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'))
        .collect()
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

#[test]
fn tutorial_runs_as_written() {
    let page = read("docs/getting-started/try-it.md");
    let home = tempfile::tempdir().unwrap();
    install_programs(home.path());
    let mut steps = blocks(&page, "sh");
    // The first block builds the programs and runs the demo, which has its own test.
    assert_eq!(steps.remove(0), "cargo xtask demo\n");
    // The last block cleans up. Run it from a trap, so that it also runs after a failure.
    let clean_up = steps.pop().unwrap();
    let script = format!(
        "clean_up() {{\nset +e\n{clean_up}}}\ntrap clean_up EXIT\nset -e\n{}",
        steps.concat()
    );
    std::fs::write(home.path().join("tutorial.sh"), script).unwrap();
    let log = tempfile::NamedTempFile::new().unwrap();
    let status = Command::new("timeout")
        .args(["300", "bash", "tutorial.sh"])
        .current_dir(home.path())
        .env("HOME", home.path())
        .stdin(Stdio::null())
        .stdout(log.as_file().try_clone().unwrap())
        .stderr(log.as_file().try_clone().unwrap())
        .status()
        .unwrap();
    let output = read(log.path());
    println!("{output}");
    assert!(status.success());
    assert!(output.contains("roll 1.1.0 exited with 0"));
    // The tutorial's second release is broken. Exit code 10 means that the plan failed.
    assert!(output.contains("roll 1.2.0 exited with 10"));
    for expected_output in blocks(&page, "text") {
        assert!(
            output.contains(expected_output),
            "the tutorial shows output that was not printed:\n{expected_output}"
        );
    }
    // The tutorial must leave no directory or process behind.
    assert!(!home.path().join("aegis-tour").exists());
    let leftover_processes = Command::new("pgrep")
        .arg("-af")
        .arg(home.path())
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&leftover_processes.stdout), "");
}
