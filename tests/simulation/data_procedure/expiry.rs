//! Cases for how long the copies stay.

use aegis_updates_model::data::COPY_KEPT_MS;
use aegis_updates_node::data::procedure::Purpose;

use aegis_updates_node::data::carry_step::PlanActivity;

use super::*;

fn copies(host: &ModelHost<'_>) -> String {
    Vec::from_iter(host.host.data.copies.keys().map(CopyId::as_str)).join(" ")
}

/// Runs the daemon's periodic check, and returns the copies that remain.
fn pass(host: &mut ModelHost<'_>, elapsed_ms: u64, are_needed: bool) -> String {
    complete(procedure::expire_copies(host, elapsed_ms, are_needed)).unwrap();
    copies(host)
}

/// Runs a plan on the node, and ends it. The copies then begin to age.
fn run_plan(host: &mut ModelHost<'_>, mut task: DataTask) {
    task.rollback_target = Some(running(host));
    run(host, &task);
    let facts = host.facts(PlanActivity::Idle, false);
    host.follow_up(&facts, false);
    pass(host, 0, false);
}

fn roll_with_whole_copy(host: &mut ModelHost<'_>) {
    let old = running(host);
    let mut task = update_to("good");
    task.rollback_target = Some(old);
    host.protect(&task).unwrap();
    host.shut_down();
    let mut process = host.host.model.running.take().unwrap();
    let copy = "whole".parse().unwrap();
    let purpose = Purpose::BackedUpUpdate(&copy, old);
    complete(procedure::before_start(host, task.target, purpose)).unwrap();
    process.digest = task.target;
    host.host.model.running = Some(process);
    crash(host);
    verify(host).unwrap();
    host.host.data.fence = None;
}

#[test]
fn copy_expires_seven_days_after_its_plan_but_not_while_it_is_needed() {
    with_host(DataConfig::default(), |host| {
        run(host, &update_to("good"));
        // The time in the plan does not count.
        assert_eq!(pass(host, COPY_KEPT_MS, true), "c-1");
        assert_eq!(pass(host, COPY_KEPT_MS, false), "c-1");
        assert_eq!(pass(host, COPY_KEPT_MS - 1, false), "c-1");
        assert_eq!(pass(host, 1, true), "c-1");
        assert_eq!(pass(host, 0, false), "");
        assert_eq!(pass(host, 0, false), "");
    });
}

#[test]
fn neither_the_clock_nor_an_earlier_releases_date_expires_a_copy() {
    with_host(DataConfig::default(), |host| {
        let task = restore_after_update(host, "keys");
        run(host, &task);
        edit_records(host, |records| {
            records["retained"] = json!({ "c-2": 1 });
            records["next_expiry_unix_ms"] = json!(1);
            records["update_copy"] = Value::Null;
        });
        for elapsed_ms in [0, COPY_KEPT_MS - 1] {
            host.now_ms += 100 * COPY_KEPT_MS;
            assert_eq!(pass(host, elapsed_ms, false), "c-1 c-2");
        }
        assert_eq!(pass(host, 1, false), "");
    });
}

#[test]
fn restore_keeps_its_source_for_another_seven_days() {
    with_host(DataConfig::default(), |host| {
        let task = restore_after_update(host, "keys");
        pass(host, 0, false);
        pass(host, COPY_KEPT_MS - 1, false);
        run_plan(host, task);
        assert_eq!(pass(host, COPY_KEPT_MS - 1, false), "c-1 c-2");
    });
}

#[test]
fn update_copy_outlives_its_rollback_and_a_full_disk_but_spare_copies_do_not() {
    with_host(DataConfig::default(), |host| {
        let old = running(host);
        run_plan(host, update_to("good"));
        run_plan(host, requested_rollback(old));
        let plain_restart = DataTask {
            is_rollback: false,
            ..requested_rollback(old)
        };
        run_plan(host, plain_restart.clone());
        run_plan(host, plain_restart);
        assert_eq!(copies(host), "c-1 c-2 c-4");
        host.host.data.disk_full_until_ms = u64::MAX;
        assert_eq!(pass(host, 0, true), "c-1 c-2 c-4");
        assert_eq!(pass(host, 0, false), "c-1");
    });
}

#[test]
fn copy_with_a_reported_loss_or_without_a_record_never_expires() {
    with_host(without_fence(), |host| {
        let findings = run(host, &update_to("bad"));
        assert!(findings.iter().any(Finding::is_lost), "{findings:?}");
        for has_left in [false, true] {
            if has_left {
                host.host.data.records = Default::default();
                run_plan(host, update_to("good"));
            }
            pass(host, 0, false);
            assert_eq!(pass(host, COPY_KEPT_MS, false), "c-1");
        }
    });
}

#[test]
fn copy_of_a_file_that_a_crash_has_torn_never_expires() {
    with_host(DataConfig::default(), |host| {
        run_plan(host, update_to("good"));
        host.host.model.running = None;
        host.host.data.tear("keys");
        complete(procedure::follow_up(host, FollowUp::InspectFiles)).unwrap();
        assert_eq!(reported_losses(host)[0].model, "keys");
        pass(host, 0, false);
        assert_eq!(pass(host, COPY_KEPT_MS, false), "c-1");
    });
}

#[test]
fn whole_copy_stays_while_it_is_the_rollback_target() {
    for (later_plans, remaining) in [(0, "whole"), (1, ""), (2, "whole")] {
        with_host(DataConfig::default(), |host| {
            roll_with_whole_copy(host);
            let rollback = requested_rollback(running(host));
            for task in [update_to("new"), rollback].into_iter().take(later_plans) {
                run_plan(host, task);
            }
            pass(host, 0, false);
            assert_eq!(pass(host, COPY_KEPT_MS, false), remaining);
        });
    }
}

#[test]
fn killed_daemon_deletes_an_expired_copy_in_its_next_pass() {
    with_host(DataConfig::default(), |host| {
        run_plan(host, update_to("good"));
        let before = host.host.clone();
        for operations in 0..3 {
            *host.host = before.clone();
            host.host.data.operations_left = Some(operations);
            complete(procedure::expire_copies(host, COPY_KEPT_MS, false)).unwrap_err();
            host.is_killed = false;
            host.host.data.operations_left = None;
            assert_eq!(pass(host, COPY_KEPT_MS, false), "");
        }
    });
}
