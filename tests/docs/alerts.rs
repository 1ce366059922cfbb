//! Evaluates the shipped alert rules with `promtool`, on the cases in `alert_cases.yml`.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::{Value, json};

use crate::{read, root};

const RULES: &str = "deploy/prometheus/alerts.yml";
const CASES: &str = "tests/docs/alert_cases.yml";

fn read_yaml(path: &str) -> Value {
    serde_yaml_ng::from_str(&read(path)).unwrap()
}

#[test]
fn every_alert_has_a_firing_and_a_quiet_case() {
    let (rules, cases) = (read_yaml(RULES), read_yaml(CASES));
    let groups = rules["groups"].as_array().unwrap().iter();
    let alerts: BTreeSet<_> = groups
        .flat_map(|group| group["rules"].as_array().unwrap())
        .map(|rule| rule["alert"].as_str().unwrap())
        .collect();
    let has_cases = |cases: &Value| cases.as_object().is_some_and(|it| !it.is_empty());
    let tested: BTreeSet<_> = cases
        .as_object()
        .unwrap()
        .iter()
        .filter(|(_, cases)| has_cases(&cases["firing"]) && has_cases(&cases["quiet"]))
        .map(|(alert, _)| alert.as_str())
        .collect();
    assert_eq!(alerts, tested);
}

/// Converts the cases of one alert to promtool's test groups.
fn test_groups(alert: &str, cases: &Value) -> Vec<Value> {
    let query = format!("count by (severity) (ALERTS{{alertname='{alert}',alertstate='firing'}})");
    let firing = json!([{ "labels": format!("{{severity={}}}", cases["severity"]), "value": 1 }]);
    let mut groups = Vec::new();
    for (kind, expected) in [("firing", firing), ("quiet", json!([]))] {
        for (name, input) in cases[kind].as_object().unwrap() {
            let series: Vec<_> = input
                .as_object()
                .unwrap()
                .iter()
                .map(|(series, values)| json!({ "series": series, "values": values }))
                .collect();
            groups.push(json!({
                "name": format!("{alert}: {name}"),
                "interval": "1m",
                "input_series": series,
                "promql_expr_test": [{ "expr": query, "eval_time": cases["at"], "exp_samples": expected }],
            }));
        }
    }
    groups
}

#[test]
#[ignore = "needs promtool: cargo xtask test --real"]
fn alerts_fire_only_in_their_firing_cases() {
    let cases = read_yaml(CASES);
    let groups: Vec<_> = cases
        .as_object()
        .unwrap()
        .iter()
        .flat_map(|(alert, cases)| test_groups(alert, cases))
        .collect();
    run_promtool(&groups);
}

#[test]
#[ignore = "needs promtool: cargo xtask test --real"]
fn example_check_exceeds_its_bound_only_with_errors() {
    let guide = read("docs/guides/rolling.md");
    let setting = |key: &str| {
        let value = guide.lines().find_map(|line| line.strip_prefix(key));
        value
            .unwrap()
            .split(" #")
            .next()
            .unwrap()
            .trim_matches(['"', ' '])
    };
    let query = format!("({}) > bool {}", setting("query ="), setting("most ="));
    let series =
        |code| format!("haproxy_backend_http_responses_total{{proxy='databases',code='{code}'}}");
    let group = |(values, exceeds): (&str, u8)| {
        let expected = json!([{ "labels": "{}", "value": exceeds }]);
        json!({
            "interval": "15s",
            "input_series": [
                { "series": series("5xx"), "values": values },
                // Clients get 401 after every restart, which must not fail a roll.
                { "series": series("4xx"), "values": "0+150x8" },
            ],
            "promql_expr_test": [{ "expr": query, "eval_time": "2m", "exp_samples": expected }],
        })
    };
    run_promtool(&[("0+15x8", 1), ("9+0x8", 0)].map(group));
}

fn run_promtool(groups: &[Value]) {
    let promtool = std::env::var_os("TESTED_PROMTOOL")
        .expect("this test needs promtool, with its path in TESTED_PROMTOOL");
    let tests = json!({ "rule_files": [root().join(RULES)], "tests": groups });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), tests.to_string()).unwrap();
    let output = Command::new(promtool)
        .args(["test", "rules"])
        .arg(file.path())
        .output()
        .unwrap();
    let text = [output.stdout, output.stderr].concat();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&text)
    );
}
