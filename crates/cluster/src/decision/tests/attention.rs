//! Tests of the explanations and suggested commands that `explain` gives an operator. Each is a
//! `Wait`, computed from an in-memory cluster state (`Fixture`).
//!
//! In the fixture, node 2 is named `n2`, and node 1 is the leader. An update from 1.0.0 to 1.1.0 is
//! in progress unless a test changes its status. Durations are in milliseconds. The code
//! `host_silent` means that a host is unreachable.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::view::{Liveness, Sample};
use aegis_updates_model::plans::plan::{Direction, Plan, Status};
use aegis_updates_model::plans::progress::{self, Step};
use aegis_updates_model::plans::spec::{Binary, DrainExpiry, Kind};
use aegis_updates_model::plans::strategy::{OnNodeFailure, OnQuorumLoss};
use aegis_updates_model::scopes::Scope;

use super::fixture::{Fixture, name};
use crate::advice::attention::explain;
use crate::advice::daemon_unit::name_shared_instances;
use crate::advice::hosts::host_working_wait;
use crate::advice::quorum::no_quorum;
use crate::advice::remedy::Remedy;
use crate::advice::restores::diverged;
use crate::advice::wait_reasons::{
    Wait, WaitKind, observe_only, plan_detail, removed, two_nodes, with_outside_peers,
};
use crate::state_machine::commands::{Command, Tick};

fn explain_waits(fixture: &Fixture) -> Vec<Wait> {
    explain(&fixture.state, &fixture.view)
}

fn single_wait(fixture: &Fixture) -> Wait {
    let waits = explain_waits(fixture);
    let [wait] = waits.try_into().expect("exactly one wait");
    wait
}

fn commands(wait: &Wait) -> Vec<&str> {
    wait.help.iter().map(|help| help.command.as_str()).collect()
}

#[test]
fn scope_without_nodes_names_its_approvers_and_how_to_lift_them() {
    let mut fixture = Fixture::with_nodes(3);
    for (scope, nodes) in [(8, [3, 4]), (9, [4, 5])] {
        fixture.state.scopes.insert(Scope {
            name: name(scope),
            nodes: nodes.map(name).into(),
            approvers: ["lead".to_owned()].into(),
            rollback: None,
        });
    }
    let wait = single_wait(&fixture);
    assert!(wait.detail.ends_with("still needs the approval of lead"));
    assert_eq!(commands(&wait), ["aegis-updates scope remove n9"]);
}

/// Returns a cluster in which `n2` is being updated and is in `step`.
fn in_step(step: Step) -> Fixture {
    let mut fixture = Fixture::with_nodes(3);
    fixture.give_slot(2);
    fixture.progress(2).status = progress::Status::Updating { step: Some(step) };
    fixture
}

fn set_running(fixture: &mut Fixture, number: u64, version: &str, digest: &[u8]) {
    let digest = Digest::of(digest);
    let database = &mut fixture.node(number).database;
    (database.digest, database.installed) = (Some(digest), Some(digest));
    let Liveness::Recent { sample, .. } = &mut fixture.host(number).liveness else {
        panic!("the host should have a recent sample");
    };
    let sample = std::sync::Arc::make_mut(sample);
    (sample.version, sample.digest) = (Some(version.to_owned()), Some(digest));
}

/// While `n2` is in progress, several safety checks block the next node. `explain` reports only
/// `n2`.
#[test]
fn explain_shows_active_node_instead_of_checks() {
    assert_eq!(
        single_wait(&in_step(Step::Restarting)).detail,
        "n2 is restarting"
    );
}

#[test]
fn explain_shows_unreachable_duration_and_next_action() {
    let mut fixture = in_step(Step::Draining);
    fixture.set_unreachable(2, 120_000);
    let wait = single_wait(&fixture);
    // The default `unreachable_after` is 300 s.
    assert_eq!((wait.for_ms, wait.left_ms), (Some(120_000), Some(180_000)));
    assert_eq!(wait.next.as_deref(), Some("the plan pauses"));
    assert!(commands(&wait).contains(&"aegis-updates cluster remove n2"));
}

#[test]
fn arming_is_the_last_choice_while_peers_are_outside_the_cluster() {
    let wait = with_outside_peers(observe_only(&["n1"]), &["10.0.0.2:9090".to_owned()]);
    assert!(wait.detail.ends_with("10.0.0.2:9090"), "{wait:?}");
    assert_eq!(commands(&wait)[0], "aegis-updates doctor");
    let arm = wait.help.last().unwrap();
    assert!(arm.when.starts_with("only if") && arm.command.ends_with("node arm n1"));
}

#[test]
fn returned_daemon_is_not_called_unreachable_before_its_first_sample() {
    let mut idle = Fixture::with_nodes(3);
    idle.plan().status = Status::Cancelled;
    for mut fixture in [idle, in_step(Step::Draining)] {
        fixture.set_unreachable(2, 20_000);
        fixture.host(2).is_connected = true;
        let wait = single_wait(&fixture);
        assert!(wait.detail.contains("n2 is running"), "{wait:?}");
        let [command] = commands(&wait).try_into().unwrap();
        assert!(command.starts_with("journalctl"), "{command}");
    }
}

#[test]
fn removal_is_suggested_only_once_it_would_be_accepted() {
    let is_suggested = |fixture: &Fixture| {
        let waits = explain_waits(fixture);
        let mut all = waits.iter().flat_map(commands);
        all.any(|it| it == "aegis-updates cluster remove n2")
    };
    let mut fixture = in_step(Step::Draining);
    fixture.set_unreachable(2, 15_000);
    assert!(!is_suggested(&fixture));
    fixture.set_unreachable(2, 15_001);
    assert!(is_suggested(&fixture));

    // Without a plan, even a reachable node can be removed.
    let mut fixture = Fixture::with_nodes(3);
    fixture.plan().status = Status::Cancelled;
    fixture.set_unreachable(2, 4_000);
    assert!(is_suggested(&fixture));
}

#[test]
fn unit_that_was_not_reloaded_is_reported_after_the_plan() {
    let mut fixture = Fixture::with_nodes(3);
    let Liveness::Recent { sample, .. } = &mut fixture.host(2).liveness else {
        panic!("the host should have a recent sample");
    };
    std::sync::Arc::make_mut(sample).remarks.unit_to_reload = Some("aegis.service".to_owned());
    let is_notice = |wait: &Wait| wait.code == "unit_not_reloaded";
    assert!(!explain_waits(&fixture).iter().any(is_notice));

    fixture.plan().status = Status::Cancelled;
    let wait = single_wait(&fixture);
    assert!(is_notice(&wait) && wait.kind == WaitKind::Offer, "{wait:?}");
    assert_eq!(commands(&wait)[0], "systemctl daemon-reload");
}

#[test]
fn drift_is_expected_only_until_the_plan_has_applied_it() {
    let mut fixture = Fixture::with_nodes(3);
    assert!(!fixture.plan().will_apply_drift(&name(2)));
    fixture.plan().strategy.allow_drift = true;
    fixture.mark_updated([3]);
    let expected = [2, 3].map(|number| fixture.plan().will_apply_drift(&name(number)));
    assert_eq!(expected, [true, false]);
    fixture.begin_rollback();
    assert!(!fixture.plan().will_apply_drift(&name(2)));
}

/// In a three-node cluster, the two remaining nodes have none to spare, so skipping would not help.
#[test]
fn skip_is_suggested_only_if_it_unblocks_plan() {
    for (nodes, skip_helps) in [(3, false), (5, true)] {
        let mut fixture = Fixture::with_nodes(nodes);
        fixture.set_unreachable(2, 20_000);
        let wait = single_wait(&fixture);
        let offered = commands(&wait).contains(&"aegis-updates node skip n2");
        assert_eq!(
            (&*wait.code, offered),
            ("host_silent", skip_helps),
            "{nodes}"
        );
    }
}

#[test]
fn deadline_advice_follows_the_reported_crash_and_not_the_text() {
    for (has_crashed, error, offers_more_time) in [
        (true, "it last ended with signal 9", false),
        (false, "503: last log lines: «loading»", true),
    ] {
        let mut fixture = in_step(Step::Verifying);
        fixture.set_unhealthy(2, 20_000);
        set_health_error(&mut fixture, 2, error);
        sample_of(&mut fixture, 2).remarks.has_crashed = has_crashed;
        fixture.state.head.clock.run_ms = 20_000;
        let offered = commands(&single_wait(&fixture)).join(" ");
        let is_offered = offered.contains("--verify-deadline");
        assert_eq!(is_offered, offers_more_time, "{error}");
    }
}

#[test]
fn explain_shows_an_exit_during_the_restart() {
    let mut fixture = in_step(Step::Restarting);
    fixture.set_unhealthy(2, 1_000);
    let error = "it last ended with signal 6; last log lines: «panic»";
    set_health_error(&mut fixture, 2, error);
    sample_of(&mut fixture, 2).remarks.has_crashed = true;
    assert!(single_wait(&fixture).detail.ends_with(error));
}

#[test]
fn explain_shows_health_error_and_rollback_deadline() {
    let mut fixture = in_step(Step::Verifying);
    fixture.set_unhealthy(2, 20_000);
    set_health_error(&mut fixture, 2, "it answered 503");
    fixture.state.head.clock.run_ms = 20_000;
    let wait = single_wait(&fixture);
    assert!(wait.detail.ends_with("not healthy yet: it answered 503"));
    assert_eq!(
        wait.next.as_deref(),
        Some("the node is rolled back to 1.0.0, unless it recovers first")
    );
    // The default verify deadline is 120 s.
    assert_eq!(wait.left_ms, Some(100_000));
    fixture.plan().strategy.on_node_failure = OnNodeFailure::Pause;
    let next = single_wait(&fixture).next.unwrap();
    assert!(
        next.starts_with("the plan pauses for an operator"),
        "{next}"
    );
}

#[test]
fn explain_reports_unreachable_next_node() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.set_unreachable(2, 20_000);
    let wait = single_wait(&fixture);
    // 20 s of the default `unreachable_after` (300 s) have passed.
    assert_eq!(
        (wait.code.as_str(), wait.left_ms),
        ("host_silent", Some(280_000))
    );
}

fn set_health_error(fixture: &mut Fixture, number: u64, error: &str) {
    let Liveness::Recent { sample, .. } = &mut fixture.host(number).liveness else {
        panic!("the host should have a recent sample");
    };
    let sample = std::sync::Arc::make_mut(sample);
    sample.remarks.unhealthy_reason = Some(error.to_owned());
}

#[test]
fn explain_shows_unhealthy_reason_and_duration() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.plan().status = Status::Cancelled;
    fixture.set_unhealthy(3, 90_000);
    set_health_error(&mut fixture, 3, "connection refused");
    let wait = single_wait(&fixture);
    assert_eq!(wait.kind, WaitKind::NeedsPerson);
    assert!(wait.detail.ends_with("connection refused"), "{wait:?}");
    assert_eq!(wait.for_ms, Some(90_000));
}

#[test]
fn changed_settings_are_named_once_the_plan_has_ended() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.give_slot(3);
    fixture.set_unhealthy(3, 40_000);
    let Liveness::Recent { sample, .. } = &mut fixture.host(3).liveness else {
        panic!("the host should have a recent sample");
    };
    let sample = std::sync::Arc::make_mut(sample);
    sample.step = Some(Step::Verifying);
    sample.remarks.changed_settings = Some("a new value for `MODE`".to_owned());
    let names_settings = |wait: &Wait| wait.detail.contains("`MODE`");
    let waits = explain_waits(&fixture);
    assert!(!waits.iter().any(names_settings), "{waits:?}");

    fixture.plan().status = Status::Failed;
    let waits = explain_waits(&fixture);
    let wait = waits.iter().find(|wait| names_settings(wait)).unwrap();
    assert!(!commands(wait).contains(&"aegis-updates roll VERSION"));
}

#[test]
fn mixed_versions_suggest_rollback_and_roll() {
    let mut fixture = Fixture::with_nodes(3);
    for number in 1..=3 {
        set_running(&mut fixture, number, "1.0.0", b"old");
    }
    set_running(&mut fixture, 2, "1.1.0", b"new");
    fixture.mark_updated([2]);
    fixture.plan().status = Status::Failed;
    let wait = single_wait(&fixture);
    assert!(wait.detail.contains("1.1.0 on n2"), "{wait:?}");
    let expected = ["aegis-updates rollback p-1", "aegis-updates roll 1.1.0"];
    assert_eq!(commands(&wait), expected);

    // A later plan has tried another file under the same version.
    let mut other = fixture.plan().clone();
    other.id.0 += 1;
    other.nodes = Default::default();
    other.release.as_mut().unwrap().sha256 = Digest::of(b"bad");
    fixture.state.plans.insert(other);
    let expected = format!("aegis-updates roll 1.1.0 --sha256 {}", Digest::of(b"new"));
    assert!(commands(&single_wait(&fixture)).contains(&expected.as_str()));
}

#[test]
fn node_that_joined_after_a_rolled_back_update_is_offered_the_restored_release() {
    let mut fixture = Fixture::with_nodes(3);
    set_running(&mut fixture, 1, "1.0.0", b"old");
    set_running(&mut fixture, 2, "1.0.0", b"old");
    set_running(&mut fixture, 3, "1.1.0", b"new");
    fixture.node(3).database.version = Some("1.1.0".to_owned());
    fixture.mark_updated([1, 2]);
    fixture.plan().status = Status::Completed;
    fixture.plan().nodes.remove(&name(3));
    let mut rollback = fixture.plan().clone();
    rollback.rolls_back = Some(rollback.id);
    rollback.id.0 += 1;
    (rollback.kind, rollback.release) = (Kind::Rollback, None);
    fixture.state.plans.insert(rollback);
    let downgrade = "aegis-updates roll 1.0.0 --allow-downgrade";
    let from_url = format!("{downgrade} --url URL");
    assert_eq!(
        commands(&single_wait(&fixture)),
        [from_url.as_str(), "aegis-updates roll 1.1.0"]
    );

    let cluster = fixture.state.head.cluster.as_mut().unwrap();
    cluster.settings.url_allow = vec!["upload://".to_owned()];
    let from_member = format!(
        "{downgrade} --url upload://n1 --sha256 {}",
        Digest::of(b"old")
    );
    assert_eq!(commands(&single_wait(&fixture))[0], from_member);
}

#[test]
fn roll_advice_warns_about_nodes_that_were_left_out() {
    let mut fixture = Fixture::with_nodes(3);
    set_running(&mut fixture, 1, "1.1.0", b"new");
    set_running(&mut fixture, 2, "1.1.0", b"new");
    set_running(&mut fixture, 3, "1.0.0", b"old");
    fixture.mark_updated([1, 2]);
    fixture.plan().status = Status::Completed;
    assert_eq!(single_wait(&fixture).next, None);
    fixture.plan().nodes.remove(&name(3));
    let note = single_wait(&fixture).next.unwrap();
    assert!(note.starts_with("plan p-1 left out n3;"), "{note}");
    assert!(note.contains("--accept-loss"), "{note}");

    fixture.host(3).is_in_memory = true;
    let wait = single_wait(&fixture);
    assert_eq!((wait.kind, commands(&wait)), (WaitKind::Offer, vec![]));
    set_running(&mut fixture, 2, "1.0.0", b"old");
    assert_eq!(single_wait(&fixture).kind, WaitKind::NeedsPerson);
}

/// While a host is unreachable, resuming would have no effect.
#[test]
fn resume_is_suggested_only_if_it_helps() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.plan().status = Status::Paused {
        direction: Direction::Forward,
        quorum_lost: false,
    };
    let resume = "aegis-updates plan resume p-1";
    assert!(commands(&single_wait(&fixture)).contains(&resume));
    let healthy = fixture.host(3).clone();
    fixture.set_unreachable(3, 400_000);
    let wait = single_wait(&fixture);
    assert!(!commands(&wait).contains(&resume), "{wait:?}");
    *fixture.host(3) = healthy;
    assert!(commands(&single_wait(&fixture)).contains(&resume));
}

/// `--host-is-off` declares that an unreachable host is powered off. If the host were in fact
/// running, it could restart its database while another is down.
#[test]
fn host_is_off_flag_is_never_suggested() {
    let mut fixture = in_step(Step::Restarting);
    fixture.set_unreachable(2, 400_000);
    fixture.set_unreachable(3, 400_000);
    let waits = explain_waits(&fixture);
    let mut suggestions = waits.iter().flat_map(commands);
    assert!(
        suggestions.all(|command| !command.contains("is-off")),
        "{waits:?}"
    );
}

/// In a rollback plan, `--forward` would misleadingly mean the old version.
#[test]
fn rollback_plan_resumes_without_forward_flag() {
    let mut fixture = Fixture::with_nodes(3);
    let plan = fixture.plan();
    (plan.kind, plan.release) = (Kind::Rollback, None);
    plan.status = Status::Paused {
        direction: Direction::Forward,
        quorum_lost: false,
    };
    for number in 1..=3 {
        fixture.progress(number).target = Some(Binary {
            version: "1.0.0".to_owned(),
            digest: Digest::of(b"old"),
        });
    }
    let wait = single_wait(&fixture);
    assert!(wait.detail.starts_with("the rollback to 1.0.0 is paused"));
    assert_eq!(wait.help[0].when, "to continue to 1.0.0");
    assert_eq!(commands(&wait), ["aegis-updates plan resume p-1"]);
}

/// A new leader has no samples yet, and must not report every host as unreachable.
#[test]
fn new_leader_reports_no_unreachable_hosts() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.plan().status = Status::Completed;
    *fixture.host(2) = Default::default();
    fixture.node(2).sequence = 1;
    assert_eq!(explain_waits(&fixture), []);
    fixture.host(2).unreachable_for = Millis(10_000);
    assert_eq!(
        single_wait(&fixture).subject.as_deref(),
        Some(name(2).as_str())
    );
}

fn needs_operator(fixture: &Fixture) -> bool {
    let waits = explain_waits(fixture);
    waits.iter().any(|wait| wait.kind == WaitKind::NeedsPerson)
}

#[test]
fn plan_that_waits_for_a_dead_host_needs_an_operator() {
    let mut fixture = in_step(Step::Restarting);
    fixture.set_unreachable(2, 10_000);
    assert!(!needs_operator(&fixture), "the host may only be rebooting");
    fixture.set_unreachable(2, 40_000);
    assert!(needs_operator(&fixture));
    fixture.begin_rollback();
    assert!(needs_operator(&fixture));
}

#[test]
fn outage_is_reported_first() {
    let mut fixture = in_step(Step::Restarting);
    fixture.plan().strategy.hard_fork = true;
    for number in 1..=3 {
        fixture.give_slot(number);
        fixture.set_unhealthy(number, 1_000);
    }
    let has_outage = |fixture: &Fixture| {
        explain_waits(fixture)
            .iter()
            .any(|wait| wait.code == "outage")
    };
    assert!(
        !has_outage(&fixture),
        "a hard fork is expected to stop every node"
    );

    fixture.set_unreachable(2, 5_000);
    let first = explain_waits(&fixture).remove(0);
    assert_eq!(
        (first.code.as_str(), first.kind),
        ("outage", WaitKind::NeedsPerson)
    );
    // The fixture's nodes share a host.
    assert_eq!(commands(&first)[0], "systemctl start aegis-updates@n2");
}

#[test]
fn drained_node_is_not_ready_for_maintenance_while_its_host_is_down() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.progress(2).status = progress::Status::Updating {
        step: Some(Step::Drained),
    };
    fixture.plan().drain_expiry = Some(DrainExpiry {
        run_ms: 60_000,
        wall_ms: 60_000,
    });
    let (plan, node) = (fixture.plan().clone(), fixture.node(2).clone());
    let describe = |it: &Fixture| host_working_wait(&it.state, &it.view, &plan, &node).detail;
    assert!(describe(&fixture).ends_with("ready for maintenance"));
    fixture.set_unreachable(2, 10_000);
    assert!(describe(&fixture).ends_with("its daemon is unreachable"));
}

#[test]
fn drain_does_not_hide_mixed_versions() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.plan().kind = Kind::Drain;
    set_running(&mut fixture, 3, "1.1.0", b"new");
    let waits = explain_waits(&fixture);
    let mixed = waits.iter().find(|wait| wait.code == "mixed").unwrap();
    assert_eq!(mixed.kind, WaitKind::NeedsPerson);
    assert!(mixed.help.is_empty(), "no plan can start during a drain");
}

#[test]
fn staging_fails_if_the_host_cannot_find_its_database() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.progress(2).status = progress::Status::Pending;
    let Liveness::Recent { sample, .. } = &mut fixture.host(2).liveness else {
        panic!("the host should have a recent sample");
    };
    let sample = std::sync::Arc::make_mut(sample);
    (sample.digest, sample.remarks.problem) = (None, Some("no process was found".to_owned()));
    assert_eq!(fixture.decide().proposal, None);

    fixture.state.head.clock.run_ms += 20_000;
    let Some(Command::FailNode(failure)) = fixture.decide().proposal else {
        panic!("{:?}", fixture.decide());
    };
    assert_eq!(failure.detail, "no process was found");
}

#[test]
fn paused_plan_is_explained_while_a_command_is_due() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.plan().status = Status::Paused {
        direction: Direction::Forward,
        quorum_lost: false,
    };
    fixture.progress(2).status = progress::Status::Updated;
    fixture.host(2).unhealthy_for = Some(Millis(600_000));
    let decision = crate::decision::decide::decide(&fixture.state, &fixture.view);
    assert!(matches!(decision.proposal, Some(Command::FailNode(_))));
    assert!(explain_waits(&fixture).iter().any(|it| it.code == "paused"));
}

#[test]
fn suggested_plan_allows_drift_only_if_it_includes_that_node() {
    let mut fixture = Fixture::with_nodes(3);
    set_running(&mut fixture, 2, "1.0.0", b"old");
    fixture.node(2).database.installed = Some(Digest::of(b"new"));
    for (remedy, command) in [
        (Remedy::RollFixed, "roll VERSION --allow-drift"),
        (Remedy::restart(&["n3"]), "restart --nodes n3"),
    ] {
        let command = format!("aegis-updates {command}");
        let wait = Wait::new(WaitKind::NeedsPerson, "database_down", None, String::new());
        let mut waits = [wait.suggest("to repair it", remedy)];
        crate::advice::degraded::add_flags(&fixture.state, &fixture.view, &mut waits);
        assert_eq!(commands(&waits[0]), [command]);
    }
}

#[test]
fn restart_is_suggested_for_a_drained_database_that_no_plan_holds() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.plan().status = Status::Failed;
    fixture.set_unhealthy(2, 60_000);
    let Liveness::Recent { sample, .. } = &mut fixture.host(2).liveness else {
        panic!("the host should have a recent sample");
    };
    std::sync::Arc::make_mut(sample).drained = true;
    assert!(commands(&single_wait(&fixture)).contains(&"aegis-updates restart --nodes n2"));
}

#[test]
fn mixed_versions_name_the_version_of_an_unreachable_node() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.plan().status = Status::Failed;
    set_running(&mut fixture, 1, "1.1.0", b"new");
    set_running(&mut fixture, 2, "1.1.0", b"new");
    set_running(&mut fixture, 3, "1.0.0", b"old");
    fixture.set_unreachable(3, 60_000);
    let waits = explain_waits(&fixture);
    assert!(
        waits.iter().any(|wait| wait.detail.contains("1.0.0 on n3")),
        "{waits:?}"
    );
}

fn sample_of(fixture: &mut Fixture, number: u64) -> &mut Sample {
    let Liveness::Recent { sample, .. } = &mut fixture.host(number).liveness else {
        panic!("the host should have a recent sample");
    };
    std::sync::Arc::make_mut(sample)
}

#[test]
fn failed_rollback_is_explained_and_not_offered_unchanged() {
    let mut fixture = Fixture::with_nodes(3);
    for number in 1..=3 {
        set_running(&mut fixture, number, "1.1.0", b"new");
    }
    fixture.mark_updated(1..=3);
    fixture.plan().status = Status::Completed;
    let mut rollback = fixture.plan().clone();
    rollback.rolls_back = Some(rollback.id);
    rollback.id.0 += 1;
    (rollback.kind, rollback.release) = (Kind::Rollback, None);
    rollback.status = Status::Failed;
    rollback.nodes.get_mut(&name(2)).unwrap().status = progress::Status::NeedsOperator {
        class: Class::StagingFailed,
        detail: "it would lose keys".to_owned(),
    };
    fixture.state.plans.insert(rollback);
    let wait = single_wait(&fixture);
    assert_eq!(
        wait.detail,
        "the rollback (p-2) failed on n2: it would lose keys"
    );
    assert!(wait.help.is_empty());
    sample_of(&mut fixture, 2).remarks.data.rollback_loses = ["kv".to_owned()].into();
    assert_eq!(
        commands(&single_wait(&fixture)),
        ["aegis-updates rollback p-1 --accept-loss kv --accept-loss-on n2"]
    );
    set_running(&mut fixture, 3, "1.0.0", b"old");
    let mixed = &explain_waits(&fixture)[0];
    assert!(
        mixed
            .help
            .iter()
            .any(|help| help.when.starts_with("to retry the failed rollback")),
        "{mixed:?}"
    );

    let mut continued = fixture.plan().clone();
    continued.id.0 += 2;
    continued.nodes = [(name(2), fixture.progress(2).clone())]
        .into_iter()
        .collect();
    fixture.state.plans.insert(continued);
    let mixed = single_wait(&fixture);
    let offer = mixed
        .help
        .iter()
        .find(|it| it.command.contains("rollback p-1"));
    assert!(offer.unwrap().when.starts_with("to roll back"), "{mixed:?}");
}

#[test]
fn quorum_loss_is_stated_once() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.commit(Command::Tick(Tick::after(60_000)));
    let detail = plan_detail(fixture.plan()).unwrap();
    assert_eq!(detail.matches("quorum").count(), 1, "{detail}");
}

#[test]
fn rollback_is_announced_by_its_wait_and_not_in_the_stored_reason() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.commit(Command::Tick(Tick::after(60_000)));
    let wait = crate::advice::wait_reasons::rollback_notice(fixture.plan());
    assert!(wait.next.unwrap().contains("rolled back"));
    assert!(!wait.detail.contains("rolled back"), "{}", wait.detail);
}

#[test]
fn restart_raises_an_alarm_only_if_it_goes_wrong() {
    let (down, crashed) = ("no process", "no process; last log lines: «panic»");
    for (step, sampled_in, error, is_alarm) in [
        (Step::Restarting, Step::Restarting, down, false),
        (Step::Verifying, Step::Verifying, down, false),
        (Step::Soaking, Step::Verifying, down, false),
        (Step::Verifying, Step::Verifying, crashed, true),
        (Step::Soaking, Step::Soaking, down, true),
    ] {
        let mut fixture = in_step(step);
        fixture.set_unhealthy(2, 500);
        set_health_error(&mut fixture, 2, error);
        sample_of(&mut fixture, 2).step = Some(sampled_in);
        sample_of(&mut fixture, 2).remarks.has_crashed = error == crashed;
        let wait = single_wait(&fixture);
        assert!(wait.help.is_empty(), "{wait:?}");
        assert_eq!(
            wait.detail.contains(down) || wait.next.is_some(),
            is_alarm,
            "{wait:?}"
        );
    }
}

#[test]
fn rehearsal_is_not_called_a_download() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.progress(2).status = progress::Status::Staging;
    assert_eq!(single_wait(&fixture).detail, "n2 is fetching the release");
    sample_of(&mut fixture, 2).remarks.rehearsing = true;
    assert_eq!(
        single_wait(&fixture).detail,
        "n2 is rehearsing on a copy of the data"
    );
}

#[test]
fn joined_node_has_time_to_start_its_daemon() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.plan().status = Status::Completed;
    *fixture.host(2) = Default::default();
    fixture.host(2).unreachable_for = Millis(10_000);
    assert_eq!(explain_waits(&fixture), []);
    fixture.host(2).unreachable_for = Millis(31_000);
    assert!(single_wait(&fixture).detail.starts_with("n2 has joined"));
    assert!(needs_operator(&fixture));
}

#[test]
fn only_a_pause_for_an_alarm_announces_the_rollback_of_a_failed_node() {
    for is_alarm in [true, false] {
        let mut fixture = Fixture::with_nodes(3);
        fixture.plan().pause(false).unwrap();
        fixture.plan().is_paused_for_alarm = is_alarm;
        let next = single_wait(&fixture).next.unwrap_or_default();
        assert_eq!(next.contains("starts a rollback"), is_alarm, "{next}");
        fixture.set_unhealthy(2, 1_000);
        let waits = explain_waits(&fixture);
        let paused = waits.iter().find(|wait| wait.code == "paused").unwrap();
        let next = paused.next.as_deref().unwrap_or_default();
        assert_eq!(
            next.contains("journal follow --plan p-1"),
            is_alarm,
            "{next}"
        );
    }
}

#[test]
fn paused_plan_without_versions_has_complete_advice() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.plan().pause(false).unwrap();
    fixture.plan().detail = Some("a loss of data was reported on n2".to_owned());
    for number in 1..=3 {
        fixture.progress(number).rollback_target = None;
    }
    let wait = single_wait(&fixture);
    assert!(wait.detail.ends_with("a loss of data was reported on n2"));
    assert_eq!(wait.help[1].when, "to roll back to the previous version");
    let plan = fixture.plan();
    (plan.kind, plan.release) = (Kind::Drain, None);
    assert_eq!(single_wait(&fixture).help[0].when, "to continue it");
}

#[test]
fn delayed_rollback_names_the_earlier_step_and_the_health_error() {
    let mut fixture = in_step(Step::Restarting);
    fixture.begin_rollback();
    fixture.progress(2).status = progress::Status::RollingBack { step: None };
    fixture.node(2).generation.number += 1;
    fixture.set_unhealthy(2, 20_000);
    set_health_error(&mut fixture, 2, "timed out");
    if let Liveness::Recent { sample, .. } = &mut fixture.host(2).liveness {
        std::sync::Arc::make_mut(sample).step = Some(Step::Restarting);
    }
    let (plan, node) = (fixture.plan().clone(), fixture.node(2).clone());
    assert_eq!(
        host_working_wait(&fixture.state, &fixture.view, &plan, &node).detail,
        "n2 is waiting to roll back, because it is still restarting; its health check fails: timed out"
    );
}

#[test]
fn no_quorum_names_the_units_on_a_shared_host() {
    let fixture = Fixture::with_nodes(3);
    let wait = no_quorum(&fixture.state, &["n2", "n3"], None);
    let advised = commands(&wait);
    assert_eq!(advised[1], "systemctl start aegis-updates@n2");
    assert_eq!(advised[2], "systemctl start aegis-updates@n3");
    assert!(advised[4].contains("cluster recover --config "));
}

#[test]
fn no_quorum_predicts_what_a_long_outage_does_to_the_plan() {
    let check = |change: fn(&mut Plan), expected: &str| {
        let mut fixture = Fixture::with_nodes(3);
        change(fixture.plan());
        let wait = no_quorum(&fixture.state, &["n2", "n3"], None);
        let next = wait.next.as_deref().unwrap();
        assert!(next.starts_with(&format!("plan p-1 {expected} ")), "{next}");
        fixture.commit(Command::Tick(Tick::after(60_000)));
        let plan = fixture.plan();
        let is_rolled_back = plan.rollback_notice_until_run_ms.is_some();
        let is_paused = matches!(plan.status, Status::Paused { .. });
        assert_eq!(is_rolled_back, expected == "is rolled back");
        assert_eq!(is_paused, expected.contains("pause"));
        assert_eq!(commands(&wait)[0].contains("pause p-1"), is_rolled_back);
    };
    check(|_| {}, "is rolled back");
    check(|it| it.kind = Kind::Restart, "is rolled back");
    check(
        |it| it.strategy.on_quorum_loss = OnQuorumLoss::Pause,
        "pauses",
    );
    check(|it| it.past_point_of_no_return = true, "pauses");
    check(|it| it.pause(false).unwrap(), "stays paused");
    check(|it| it.kind = Kind::Drain, "continues");
}

#[test]
fn recovery_advice_names_instances_only_on_a_shared_host() {
    for (nodes, unit) in [(1, "aegis-updates"), (3, "aegis-updates@NODE")] {
        let fixture = Fixture::with_nodes(nodes);
        let mut waits = [diverged(&name(1), &[], 5, 9)];
        name_shared_instances(&fixture.state, &mut waits);
        name_shared_instances(&fixture.state, &mut waits);
        let mut advised = commands(&waits[0]);
        let with_config = advised
            .iter()
            .filter(|command| command.ends_with(" --config /etc/aegis-updates/NODE.toml"));
        assert_eq!(with_config.count(), if nodes == 1 { 0 } else { 2 });
        advised.retain(|command| command.starts_with("systemctl"));
        let expected = ["stop", "start", "start"].map(|verb| format!("systemctl {verb} {unit}"));
        assert_eq!(advised, expected);
    }
}

#[test]
fn removed_member_gets_its_configuration_only_on_a_shared_host() {
    let cases: [(&[&str], usize); 4] = [
        (&["127.0.0.1:7003"], 2),
        (&["192.0.2.1:7003"], 0),
        (&["192.0.2.1:7003", "192.0.2.1:7004"], 2),
        (&["192.0.2.1:7003", "192.0.2.2:7003"], 0),
    ];
    for (peers, expected) in cases {
        let mut fixture = Fixture::with_nodes(peers.len() as _);
        for (number, peer) in (1..).zip(peers) {
            let mut survivor = fixture.node(number).clone();
            survivor.peer = (*peer).to_owned();
            fixture.state.nodes.insert(survivor);
        }
        let mut waits = [removed(&name(3), true)];
        name_shared_instances(&fixture.state, &mut waits);
        let mut advised = commands(&waits[0]);
        advised.retain(|command| command.ends_with(" --config /etc/aegis-updates/n3.toml"));
        assert_eq!(advised.len(), expected, "{peers:?}");
    }
}

/// `--set-up` supports only Aegis, and `--join` is refused on the only host of a cluster.
#[test]
fn third_node_advice_covers_each_kind_of_host() {
    assert_eq!(
        commands(&two_nodes("n1")),
        [
            "aegis-updates adopt --set-up --join",
            "aegis-updates adopt --set-up",
            "aegis-updates adopt"
        ]
    );
}
