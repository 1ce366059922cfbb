//! Records the exit code of `doctor` on a healthy host and for each kind of problem. Provisioning
//! scripts stop if it fails, so turning a warning into a failure breaks them.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use crate::host::{Host, documents};
use crate::manifest::Manifest;
use crate::openapi::elements;

/// Each case is a problem, and the line that causes it at the top of a working configuration.
const BAD_SETTINGS: [(&str, &str); 4] = [
    ("malformed configuration", "["),
    ("unknown key", "cluster.unknown = 1"),
    ("invalid value", "cluster.max_voters = 2"),
    ("missing hook", r#"hooks.after_start = ["/missing/hook"]"#),
];

pub fn manifest() -> Manifest {
    let mut manifest = Manifest::default();
    let mut record = |host: &Host, case: &str, file: &str| {
        manifest.item(case).extend(observe(host, file));
    };
    let mut host = Host::new("db1");
    let set_mode = |host: &Host, mode| {
        fs::set_permissions(host.path("config.toml"), Permissions::from_mode(mode)).unwrap();
    };
    set_mode(&host, 0o600);
    record(&host, "missing configuration", "missing.toml");
    record(&host, "database is not running", "config.toml");

    host.start();
    host.wait_until("the status is OK", || {
        host.run("status --check").status.success()
    });
    record(&host, "only warnings", "config.toml");
    let config = host.read("config.toml");
    for (case, line) in BAD_SETTINGS {
        host.write("config.toml", &format!("{line}\n{config}"));
        record(&host, case, "config.toml");
    }
    host.write("config.toml", &config);
    for (case, mode) in [
        ("world-writable configuration", 0o666),
        ("world-readable configuration", 0o644),
    ] {
        set_mode(&host, mode);
        record(&host, case, "config.toml");
    }

    host.kill_daemon();
    record(&host, "daemon is not running", "config.toml");
    fs::remove_file(host.path("updater/member.json")).unwrap();
    record(&host, "identity is missing", "config.toml");
    manifest
}

/// Returns the exit codes for both output formats, and the names of the checks that failed.
fn observe(host: &Host, file: &str) -> Vec<String> {
    let mut properties = Vec::new();
    for format in ["table", "json"] {
        let mut doctor = host.command(&format!("doctor -o {format} --config"));
        // Without `timedatectl`, the result does not depend on this machine's clock.
        doctor.arg(host.path(file)).env("PATH", host.path(""));
        let output = doctor.output().unwrap();
        println!("{}", String::from_utf8_lossy(&output.stdout));
        properties.push(format!("{format}={}", output.status.code().unwrap()));
        let document = documents(&output.stdout).pop().unwrap_or_default();
        let failed = elements(&document["checks"]).filter(|check| check["status"] == "fail");
        properties.extend(failed.map(|check| {
            format!(
                "fails={}",
                check["name"].as_str().unwrap().replace(' ', "_")
            )
        }));
    }
    properties
}
