//! Runs the demo binary.

use std::process::Command;

use aegis_updates_testbed::stage::updater;
use aegis_updates_testbed::support::release::reference_node;

#[test]
fn demo_rolls_a_good_release() {
    let text = run_scenario("a");
    assert!(text.contains("n1 1.1.0, n2 1.1.0, n3 1.1.0;"), "{text}");
    assert_eq!(text.matches(" updated").count(), 3, "{text}");
}

#[test]
fn demo_reports_a_refused_release_in_a_few_lines() {
    let text = run_scenario("f");
    assert!(text.contains("n1 1.0.0, n2 1.0.0, n3 1.0.0;"), "{text}");
    assert_eq!(text.matches("still PID").count(), 3, "{text}");
    let data = "refused: the rehearsal lost 1 of 20; 20 read back from every node";
    assert!(text.contains(data), "{text}");
}

/// Runs one scenario and returns its output. No check may fail except the request rate, which a
/// busy machine can miss.
fn run_scenario(name: &str) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_aegis-updates-demo"))
        .args(["--act", name, "--updater"])
        .arg(updater())
        .arg("--reference-node")
        .arg(reference_node())
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let (failures, lines): (Vec<_>, Vec<_>) =
        text.lines().partition(|line| line.starts_with("  FAIL"));
    assert!(
        failures
            .iter()
            .all(|line| line.starts_with("  FAIL     rate:")),
        "{text}"
    );
    assert_eq!(output.status.success(), failures.is_empty(), "{text}");
    assert!(text.contains("Clients: 0 of"), "{text}");
    let routine = lines.iter().filter(|line| !line.starts_with("  BUSY"));
    assert!(routine.count() <= 7, "{text}");
    assert!(
        lines.iter().all(|line| line.chars().count() <= 80),
        "{text}"
    );
    assert!(!text.contains('\x1b'), "a pipe must get no progress line");
    text
}
