//! Records what a script sees when `roll` is given a bad release: the exit code, the error code and
//! the failure class. These depend on the check that finds the fault, so adding an earlier check can
//! change them.
//!
//! `tests/e2e/failure_classes.rs` covers the failures of a host or of a later step.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_testbed::releases::Recipe;

use crate::host::{Host, documents};
use crate::manifest::Manifest;

/// This case has the class `launcher_activation_failed` if the process exits before the daemon sees
/// it, and `health_gate_failed` otherwise. The manifest records both as the latter.
const UNREHEARSED_CRASH: &str = "crash-at-start --skip-rehearsal";
/// Each case is a fault of the test database, followed by any flags for `roll`.
const FAULTY_RELEASES: [&str; 8] = [
    "wrong-version",
    "crash-at-start",
    "loses-documents",
    "data-routes-fail",
    "wrong-version --skip-rehearsal",
    UNREHEARSED_CRASH,
    "data-routes-fail --skip-rehearsal",
    // Last, because it leaves its plan paused.
    "loses-documents --skip-rehearsal --on-node-failure pause",
];

pub fn manifest() -> Manifest {
    let mut host = Host::new("db1");
    host.start();
    host.write("data/documents/items", "a\nb\nc\n");
    let mut manifest = Manifest::default();
    let mut record = |cause: &str, arguments: &str| {
        for mut property in roll(&host, arguments) {
            if cause == UNREHEARSED_CRASH {
                property = property.replace("launcher_activation_failed", "health_gate_failed");
            }
            manifest.add(cause, property);
        }
    };

    let text_file = host.roll_arguments("1.0.1", &Digest::of(b"text").to_string());
    record(
        "URL not allowed",
        &text_file.replace("file://", "file:///other"),
    );
    record("file not found", &text_file);
    host.write("1.0.1", "text");
    record("not an executable", &text_file);
    Recipe::healthy("1.0.2").build_blocking(&host.path("1.0.2"));
    record(
        "wrong digest",
        &host.roll_arguments("1.0.2", &"0".repeat(64)),
    );

    for (minor, case) in (1..).zip(FAULTY_RELEASES) {
        let version = format!("1.{minor}.0");
        let (fault, flags) = case.split_at(case.find(' ').unwrap_or(case.len()));
        let release = Recipe::faulty(&version, fault).build_blocking(&host.path(&version));
        record(
            case,
            &(host.roll_arguments(&version, &release.sha256) + flags),
        );
    }
    manifest
}

/// Runs `roll`, and returns its result as manifest properties.
fn roll(host: &Host, arguments: &str) -> Vec<String> {
    host.wait_until_healthy();
    let output = host.run(&format!(
        "roll {arguments} --soak 10ms --yes --timeout 5m -o json"
    ));
    let document = documents(&output.stdout).pop().unwrap_or_default();
    let plan = &document["plan"];
    let fields = [
        ("code", &document["code"]),
        ("status", &plan["status"]),
        ("failure", &plan["failure"]),
        ("node.class", &plan["nodes"][0]["class"]),
    ];
    let mut properties = vec![format!("exit={}", output.status.code().unwrap())];
    for (name, value) in fields {
        properties.extend(value.as_str().map(|value| format!("{name}={value}")));
    }
    println!("{properties:?}: {} {}", document["error"], plan["detail"]);
    properties
}
