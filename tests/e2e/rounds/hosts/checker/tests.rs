//! Histories that the checker must reject, beside the closest ones that it must accept.

use super::*;
use crate::rounds::hosts::script::SERVICE_SEEDS;

fn set(name: &str) -> BTreeSet<String> {
    BTreeSet::from([name.to_owned()])
}

fn restarted() -> Observation {
    Observation {
        was_node_stopped: true,
        attempted_writes: set("n1:ExecStop"),
        acknowledged_writes: set("n1:ExecStop"),
        responses: vec![200, 201],
        ..Observation::default()
    }
}

fn harms(script: &Script, step: Step, after: &Observation) -> Vec<Harm> {
    check(script, &restarted(), step, after)
        .into_keys()
        .collect()
}

#[test]
fn each_harm_is_reported() {
    let expect = |harm: Harm, change: fn(&mut Observation)| {
        let mut after = restarted();
        change(&mut after);
        assert_eq!(harms(&Script::default(), Step::Roll, &after), [harm]);
    };
    expect(Harm::NotServing, |it| it.not_serving = set("n1"));
    expect(Harm::WrongVersion, |it| it.versions = set(OLD));
    expect(Harm::GoodReleaseQuarantined, |it| it.quarantined = set(NEW));
    expect(Harm::RecordMissing, |it| it.missing_records = set("key"));
    expect(Harm::SecretMissing, |it| it.missing_secrets = set("n1"));
    expect(Harm::CommandWriteFailed, |it| {
        it.acknowledged_writes.clear()
    });
    expect(Harm::DependentStopped, |it| {
        it.stopped_dependents = set("n1")
    });
    expect(Harm::RequestsFailed, |it| it.responses.push(0));
    expect(Harm::RequestsFailed, |it| it.responses.push(401));
    expect(Harm::PlanStuck, |it| it.exit_code = STILL_RUNNING);
    expect(Harm::PlanStuck, |it| it.exit_code = NEEDS_OPERATOR);
    expect(Harm::FailedWithoutCause, |it| it.exit_code = ROLLED_BACK);
}

#[test]
fn refusal_needs_a_firewall_the_address_and_no_stop() {
    for (firewall, output, was_node_stopped, is_accepted) in [
        (Firewall::AllowLocalhost, DAEMON_ADDRESS, false, true),
        (Firewall::Masquerade, DAEMON_ADDRESS, false, true),
        (Firewall::AllowLoopback, DAEMON_ADDRESS, false, false),
        (Firewall::AllowLocalhost, "timed out", false, false),
        (Firewall::AllowLocalhost, DAEMON_ADDRESS, true, false),
    ] {
        let script = Script {
            firewall,
            ..Script::default()
        };
        let after = Observation {
            exit_code: 10,
            output: output.to_owned(),
            was_node_stopped,
            ..restarted()
        };
        assert_eq!(harms(&script, Step::Roll, &after).is_empty(), is_accepted);
    }
}

#[test]
fn service_file_excuses_no_refusal_or_failure() {
    for script in SERVICE_SEEDS.map(Script::new) {
        for exit_code in [1, STILL_RUNNING, FAILED, ROLLED_BACK, NEEDS_OPERATOR] {
            let after = Observation {
                exit_code,
                output: format!("{DAEMON_ADDRESS} {STEP_ASIDE_NOTE}"),
                ..Observation::default()
            };
            for step in [Step::Roll, Step::Rollback] {
                assert!(!harms(&script, step, &after).is_empty(), "{script}");
            }
        }
    }
}

#[test]
fn stepping_aside_needs_a_port_check_a_peer_and_the_note() {
    for (action, nodes, output, is_accepted) in [
        (Action::RequireClosedPort, 2, STEP_ASIDE_NOTE, true),
        (Action::RequireClosedPort, 1, STEP_ASIDE_NOTE, false),
        (Action::RequireClosedPort, 2, "rolled back", false),
        (Action::ReadBinary, 2, STEP_ASIDE_NOTE, false),
    ] {
        let script = Script {
            nodes,
            commands: vec![(Point::ExecStartPre, action)],
            ..Script::default()
        };
        let mut after = Observation {
            exit_code: ROLLED_BACK,
            output: output.to_owned(),
            responses: vec![0],
            ..restarted()
        };
        assert_eq!(harms(&script, Step::Roll, &after).is_empty(), is_accepted);
        after.quarantined = set(NEW);
        assert!(harms(&script, Step::Roll, &after).contains(&Harm::GoodReleaseQuarantined));
    }
}

#[test]
fn crash_excuses_only_its_rollback_and_quarantine() {
    let script = Script {
        crashes: true,
        ..Script::default()
    };
    let mut after = Observation {
        exit_code: ROLLED_BACK,
        quarantined: set(NEW),
        ..restarted()
    };
    assert!(harms(&script, Step::Roll, &after).is_empty());
    assert_eq!(
        harms(&script, Step::Restart, &after),
        [Harm::FailedWithoutCause]
    );
    after.responses.push(503);
    assert_eq!(harms(&script, Step::Roll, &after), [Harm::RequestsFailed]);
}

#[test]
fn killed_daemon_excuses_only_failed_requests() {
    let after = Observation {
        was_daemon_killed: true,
        responses: vec![0],
        missing_secrets: set("n1"),
        ..restarted()
    };
    assert_eq!(
        harms(&Script::default(), Step::Roll, &after),
        [Harm::SecretMissing]
    );
}

#[test]
fn forgotten_login_needs_a_restart() {
    let script = Script {
        login: Login::Existing,
        ..Script::default()
    };
    let mut after = restarted();
    after.responses.push(401);
    assert!(harms(&script, Step::Roll, &after).is_empty());
    after.was_node_stopped = false;
    assert_eq!(harms(&script, Step::Roll, &after), [Harm::RequestsFailed]);
}
