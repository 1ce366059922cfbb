//! Records the values that a configuration file gets for the keys that it omits. A changed default
//! would change a host's behavior at an upgrade, although nobody edited its file.

use toml::{Table, Value};

use crate::config;
use crate::host::command;
use crate::manifest::Manifest;

/// Each case has a name, and the settings that make further defaults apply.
const CASES: [(&str, &str); 5] = [
    ("minimal", ""),
    ("exposed", r#"listen.members = "192.0.2.1:7461""#),
    (
        "http",
        r#"database.adapter = "http"; database.http.health.url = "http://db1.example:1/""#,
    ),
    ("tls", "tls = {}"),
    ("wan", r#"raft.profile = "wan""#),
];

pub fn manifest() -> Manifest {
    let mut manifest = Manifest::default();
    let mut seen = Vec::new();
    for (case, settings) in CASES {
        let output = config::show(settings);
        assert!(output.status.success(), "{case}: {output:?}");
        let table = String::from_utf8(output.stdout).unwrap().parse().unwrap();
        for setting in flatten("", &table) {
            if !seen.contains(&setting) {
                manifest.item(&format!("{case}: {setting}"));
                seen.push(setting);
            }
        }
    }
    add_documented(&mut manifest);
    manifest
}

/// Returns a `key = value` line for each value in the table and its subtables.
fn flatten(prefix: &str, table: &Table) -> Vec<String> {
    let lines = table.iter().flat_map(|(key, value)| match value {
        Value::Table(table) => flatten(&format!("{prefix}{key}."), table),
        value => vec![format!("{prefix}{key} = {value}")],
    });
    lines.collect()
}

/// Adds the quoted defaults in `config example`. `config show` omits those that the daemon chooses
/// only when it uses the key.
fn add_documented(manifest: &mut Manifest) {
    let output = command().args(["config", "example"]).output().unwrap();
    let example = String::from_utf8(output.stdout).unwrap();
    let lines: Vec<_> = example
        .lines()
        .map(|line| line.trim_start_matches('#'))
        .collect();
    let mut table = "";
    for (line, next) in lines.iter().zip(&lines[1..]) {
        if line.starts_with('[') {
            table = line.trim_matches(['[', ']']);
        } else if let Some((_, default)) = line.split_once("; default: ")
            && let Some((key, _)) = next.split_once(" = ")
            && default.contains('`')
        {
            let values: Vec<_> = default.split('`').skip(1).step_by(2).collect();
            manifest.item(&format!(
                "documented: {table}.{key} = {}",
                values.join(", ")
            ));
        }
    }
}
