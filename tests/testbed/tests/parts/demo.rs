//! Runs the demo binary.

use std::process::Command;

use aegis_updates_testbed::stage::updater;
use aegis_updates_testbed::support::release::reference_node;

#[test]
fn demo_reports_a_refused_release_in_a_few_lines() {
    let output = Command::new(env!("CARGO_BIN_EXE_aegis-updates-demo"))
        .args(["--act", "f", "--updater"])
        .arg(updater())
        .arg("--reference-node")
        .arg(reference_node())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("n1 1.0.0, n2 1.0.0, n3 1.0.0;"), "{text}");
    assert_eq!(text.matches("still PID").count(), 3, "{text}");
    let data = "refused: the rehearsal lost 1 of 20; 20 read back from every node";
    assert!(text.contains(data), "{text}");
    // A busy machine can fail the check of the request rate.
    assert_eq!(output.status.success(), !text.contains("FAIL"), "{text}");
    let lines: Vec<_> = text.lines().filter(|line| !line.contains("FAIL")).collect();
    assert!(lines.len() <= 7, "{text}");
    assert!(
        lines.iter().all(|line| line.chars().count() <= 80),
        "{text}"
    );
    assert!(!text.contains('\x1b'), "a pipe must get no progress line");
}
