//! Each case introduces one defect into a passing result, and expects the matching check to fail.

use std::collections::{BTreeMap, BTreeSet};

use super::{Verdict, check_all};
use crate::load::{Acknowledged, Log, Outcome, RequestKind, RequestRecord};
use crate::node_updates::StepFact;
use crate::observations::{Health, HealthChange, Observations, Process};
use crate::process::ProcessInstance;
use crate::read_back::ReadBack;
use crate::report::{all_passed, has_failed, render};
use crate::scenario_result::{
    Expected, ExpectedDatabase, FailurePolicy, ScenarioResult, UpdateOrder,
};
use crate::summary;

/// The digests of the old and the new binary.
const OLD: &str = "aaaaaaaaaaaaaaaaaaaaaaaa";
const NEW: &str = "bbbbbbbbbbbbbbbbbbbbbbbb";

/// Returns a passing result. n1 is the initial leader and is updated last, and each node is down
/// for 0.5 s.
fn passing_result() -> ScenarioResult {
    let update_order = ["n2", "n3", "n1"];
    let mut facts = Vec::new();
    let mut observations = Observations {
        scans: 100,
        scan_gap_ms_max: 30,
        ..Observations::default()
    };
    // Each node starts healthy on the old binary.
    for (pid, node) in (1..).zip(["n1", "n2", "n3"]) {
        observations
            .changes
            .push(health_change(500, node, Some("1.0.0")));
        let ended_at_ms = update_order
            .iter()
            .position(|updated| *updated == node)
            .map(|index| 12_000 + 5_000 * index as u64);
        observations
            .processes
            .push(process(node, pid, 100, ended_at_ms, OLD));
    }
    // The nodes are updated 5 s apart. Leadership moves before n1's update, which starts term 4.
    for (index, node) in update_order.iter().enumerate() {
        let start_ms = 11_000 + 5_000 * index as u64;
        for (offset, step) in [
            (0, "Draining"),
            (990, "Restarting"),
            (1_200, "Verifying"),
            (2_000, "Updated"),
        ] {
            facts.push(StepFact {
                at_ms: start_ms + offset,
                node: (*node).to_owned(),
                step: step.to_owned(),
                term: if index == 2 { 4 } else { 3 },
                is_leader: false,
            });
        }
        observations.processes.push(process(
            node,
            10 + index as u32,
            start_ms + 1_050,
            None,
            NEW,
        ));
        observations
            .changes
            .push(health_change(start_ms + 1_000, node, None));
        observations
            .changes
            .push(health_change(start_ms + 1_500, node, Some("1.1.0")));
    }
    // One request every 5 ms from 10 s. A last one at 23.5 s makes the load span the whole plan.
    let sent: Vec<RequestRecord> = (0..2_200)
        .map(|number| sent(10_000_000 + number * 5_000))
        .collect();
    let write = Acknowledged {
        backend: "n1".to_owned(),
        key: "k".to_owned(),
        value: "v".to_owned(),
    };
    ScenarioResult {
        name: "a".to_owned(),
        title: "a roll 1.0.0 → 1.1.0".to_owned(),
        from_ms: 10_500,
        to_ms: 24_000,
        status: "Completed".to_owned(),
        facts,
        initial_leader: Some("n1".to_owned()),
        connections: 8,
        load: Log {
            sent: [sent, vec![self::sent(23_500_000)]].concat(),
            acknowledged: vec![write],
        },
        read_back: ReadBack {
            checked: 1,
            lost: Vec::new(),
        },
        balancer: Vec::new(),
        observations,
        expected: expected(),
        extra_checks: Vec::new(),
    }
}

/// A change that makes a passing result fail.
type Defect = &'static dyn Fn(&mut ScenarioResult);

fn expected() -> Expected {
    let database = ExpectedDatabase {
        digest: NEW.to_owned(),
        version: "1.1.0".to_owned(),
        starts: 1,
    };
    let names = ["n1", "n2", "n3"].map(str::to_owned);
    Expected {
        status: "Completed".to_owned(),
        databases: names
            .iter()
            .map(|name| (name.clone(), database.clone()))
            .collect::<BTreeMap<_, _>>(),
        digests_allowed: BTreeSet::from([OLD.to_owned(), NEW.to_owned()]),
        updated_nodes: BTreeSet::from(names),
        order: UpdateOrder::LeaderLast,
        max_unavailable: 1,
        failures: FailurePolicy::Forbidden,
        requests_min: 1_000,
        writes_min: 1,
        rate_min_per_s: 150.0,
        connections_min: 8,
    }
}

fn sent(start_us: u64) -> RequestRecord {
    RequestRecord {
        connection: 0,
        kind: RequestKind::Write,
        start_us,
        end_us: start_us + 900,
        backend: Some("n1".to_owned()),
        outcome: Outcome::Done { status: 200 },
    }
}

fn process(
    database: &str,
    pid: u32,
    started_at_ms: u64,
    ended_at_ms: Option<u64>,
    digest: &str,
) -> Process {
    let instance = ProcessInstance {
        pid,
        start_ticks: started_at_ms / 10,
    };
    let digest = Some(digest.to_owned());
    Process {
        database: database.to_owned(),
        instance,
        started_at_ms,
        ended_at_ms,
        digest,
    }
}

/// Returns a health change. A `version` of `None` means unreachable.
fn health_change(at_ms: u64, database: &str, version: Option<&str>) -> HealthChange {
    let health = match version {
        Some(version) => Health::Healthy {
            version: version.to_owned(),
        },
        None => Health::Unreachable,
    };
    HealthChange {
        at_ms,
        database: database.to_owned(),
        health,
    }
}

/// Returns the names of the failed checks.
fn failed_checks(result: &ScenarioResult) -> Vec<&'static str> {
    check_all(result)
        .iter()
        .filter(|verdict| !verdict.ok)
        .map(|verdict| verdict.name)
        .collect()
}

fn with_defect(defect: impl FnOnce(&mut ScenarioResult)) -> ScenarioResult {
    let mut result = passing_result();
    defect(&mut result);
    result
}

#[test]
fn correct_scenario_passes_all_checks() {
    let result = passing_result();
    assert_eq!(
        failed_checks(&result),
        Vec::<&str>::new(),
        "{:#?}",
        check_all(&result)
    );
    let text = render(std::slice::from_ref(&result));
    assert!(text.contains("n2 (follower in term 3) → n3 (follower in term 3) → n1 (follower in term 4, initial leader)"), "{text}");
    assert!(
        text.contains("2201 requests on 8 connections, 0 failed"),
        "{text}"
    );
    assert!(text.ends_with("All checks passed.\n"), "{text}");
    assert!(!all_passed(&[]), "an empty run must not pass");
}

#[test]
fn summary_and_progress_describe_nodes_and_clients() {
    let result = passing_result();
    assert_eq!(
        summary::render(&result),
        "  nodes    n2 updated, n3 updated, n1 updated
  plan     completed in 13 s: n1 1.1.0, n2 1.1.0, n3 1.1.0; at most 1 down"
    );
    let harmful = with_defect(|result| {
        result.read_back.lost.push("k on n1 is None".to_owned());
        result.load.sent[7].outcome = Outcome::Failed {
            why: "HTTP 502".to_owned(),
        };
    });
    assert_eq!(
        summary::clients(&[harmful, passing_result()]),
        "Clients: 1 of 4402 requests failed, 1 of 2 writes lost."
    );
    assert_eq!(
        summary::progress(&result.facts[..6], 900, 2),
        "  n2 updated       n3 restarting    900 requests, 2 failed"
    );
}

#[test]
fn summary_reports_the_same_pid_only_for_a_surviving_process() {
    let mut result = with_defect(|result| result.facts.clear());
    result.observations.processes = vec![
        process("n1", 1, 100, None, OLD),
        process("n2", 2, 12_000, None, OLD),
        process("n3", 3, 100, Some(12_000), OLD),
    ];
    let text = summary::render(&result);
    assert!(
        text.contains("n1 still PID 1, n2 restarted, n3 unknown"),
        "{text}"
    );
}

#[test]
fn each_defect_fails_its_check() {
    // Each case is the name of a check and a defect that must fail it.
    let cases: [(&str, Defect); 17] = [
        ("data", &|result| {
            result.extra_checks.push(Verdict {
                name: "data",
                ok: false,
                detail: String::new(),
            })
        }),
        ("outcome", &|result| result.status = "RolledBack".to_owned()),
        ("nodes", &|result| {
            result.facts.retain(|fact| fact.node != "n3")
        }),
        ("order", &|result| {
            result.initial_leader = Some("n2".to_owned())
        }),
        ("order", &|result| result.initial_leader = None),
        ("order", &|result| result.facts[0].is_leader = true),
        ("requests", &|result| {
            result.load.sent[7].outcome = Outcome::Failed {
                why: "HTTP 502".to_owned(),
            }
        }),
        ("load", &|result| {
            result.load.sent.retain(|sent| sent.start_us > 12_000_000)
        }),
        ("load", &|result| result.connections = 7),
        ("rate", &|result| result.expected.rate_min_per_s = 10_000.0),
        ("writes", &|result| result.read_back.checked = 0),
        ("writes", &|result| result.expected.writes_min = 2),
        ("writes", &|result| {
            result.read_back.lost.push("k on n1 is None".to_owned())
        }),
        ("availability", &|result| {
            result
                .observations
                .changes
                .push(health_change(23_000, "n2", None))
        }),
        ("starts", &|result| {
            result
                .observations
                .processes
                .push(process("n2", 77, 20_000, Some(20_500), NEW))
        }),
        ("binaries", &|result| {
            result
                .observations
                .processes
                .push(process("n2", 77, 200, Some(11_000), "cccc"))
        }),
        ("observer", &|result| result.observations.scans = 0),
    ];
    for (check_name, defect) in cases {
        let mut result = with_defect(defect);
        if check_name == "availability" {
            // n2 is unreachable from 23 s. Add n3 so that two are down at once.
            result
                .observations
                .changes
                .push(health_change(23_100, "n3", None));
        }
        let failed = failed_checks(&result);
        assert!(
            failed.contains(&check_name),
            "{check_name} is not among {failed:?}"
        );
        // The `availability` defect leaves databases down at the end, which also fails `versions`.
        let other_failures: Vec<_> = failed
            .iter()
            .filter(|failed| **failed != check_name && **failed != "versions")
            .collect();
        assert!(
            other_failures.is_empty(),
            "the defect for {check_name} also failed {other_failures:?}"
        );
        assert!(summary::render(&result).contains(&format!("FAIL     {check_name}:")));
        assert!(render(&[result]).contains(&format!("FAIL  {check_name}")));
    }
}

#[test]
fn starved_observer_neither_passes_nor_fails_and_hides_no_failure() {
    let mut results = [with_defect(|result| {
        result.observations.scan_gap_ms_max = 5_000;
        result.expected.rate_min_per_s = 10_000.0;
    })];
    assert!(!all_passed(&results) && !has_failed(&results));
    for text in [summary::render(&results[0]), render(&results)] {
        assert!(text.contains("BUSY") && !text.contains("FAIL"), "{text}");
    }
    results[0].read_back.lost.push("k on n1 is None".to_owned());
    assert!(has_failed(&results));
}

#[test]
fn control_run_tolerates_and_reports_failures() {
    let mut result = with_defect(|result| result.expected.failures = FailurePolicy::Tolerated);
    assert!(render(&[result.clone()]).contains("this control run produced no failures"));
    result.load.sent[7].outcome = Outcome::Failed {
        why: "HTTP 503".to_owned(),
    };
    assert!(
        render(&[result.clone()]).contains("HTTP 503; failures are expected in this control run")
    );
    assert_eq!(failed_checks(&result), Vec::<&str>::new());
}

#[test]
fn wrong_final_binary_or_version_fails() {
    // PID 10 is the process that n2 runs after its update.
    let result = with_defect(|result| {
        for process in result
            .observations
            .processes
            .iter_mut()
            .filter(|process| process.instance.pid == 10)
        {
            process.digest = Some(OLD.to_owned());
        }
    });
    assert_eq!(failed_checks(&result), ["digests"]);
    let result = with_defect(|result| {
        result
            .observations
            .changes
            .push(health_change(23_000, "n3", Some("1.0.0")))
    });
    assert_eq!(failed_checks(&result), ["versions"]);
    let result = with_defect(|result| {
        result
            .observations
            .processes
            .push(process("n3", 99, 9_000, None, NEW))
    });
    assert_eq!(
        failed_checks(&result),
        ["digests"],
        "two running processes for one database must fail the digest check"
    );
}
