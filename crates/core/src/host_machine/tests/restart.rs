//! Tests the swap and restart: binaries that are already installed or changed externally, probes of
//! the old process, and restart plans.

use super::rig::{Rig, new, old, rollback, update};
use crate::base::failure::Class;
use crate::base::ids::PlanId;
use crate::fleet::intent::{Goal, PermitKind};
use crate::fleet::observation::Answer;
use crate::host_machine::{Failure, FailureKind, With};
use crate::plans::progress::Step;

#[test]
fn health_of_the_old_process_counts_for_nothing_after_the_restart() {
    let mut rig = Rig::new();
    rig.sick.insert(new().digest);
    rig.hold("stop");
    rig.intend(update());
    while !rig.acts.contains(&"stop") {
        rig.pass(250);
    }
    // The old process stops slowly and stays healthy until it exits.
    rig.pass(3_000);
    assert!(rig.host.memory.good_probes > Rig::deadlines().health_successes);
    rig.release();
    let answer = rig.finish();
    let class = Class::HealthGateFailed;
    assert!(
        matches!(&answer, Answer::Failed { step: Step::Verifying, class: of, .. } if *of == class),
        "{answer:?}"
    );
}

#[test]
fn what_is_installed_already_is_neither_prepared_nor_renamed() {
    let mut rig = Rig::new();
    rig.installed = new().digest;
    rig.intend(update());
    assert!(matches!(rig.finish(), Answer::Updated { .. }));
    assert!(!rig.acts.contains(&"prepare") && !rig.acts.contains(&"swap"));
    assert_eq!((rig.starts, rig.running), (1, Some(new().digest)));
    rig.assert_clean();
}

#[test]
fn a_file_that_other_hands_took_away_before_the_rename_costs_no_restart() {
    let mut rig = Rig::new();
    rig.installed = new().digest;
    rig.grants.remove(&PermitKind::Restart);
    rig.failures = vec![("swap", Failure::new(FailureKind::Lasting, "not prepared"))];
    rig.intend(update());
    while !rig.entered().contains(&Step::Swapping) {
        rig.pass(250);
    }
    rig.installed = old().digest;
    rig.pass(250);
    rig.grants.insert(PermitKind::Restart);
    let answer = rig.finish();
    let at = Step::Swapping;
    assert!(
        matches!(&answer, Answer::Failed { step, .. } if *step == at),
        "{answer:?}"
    );
    assert!(!rig.acts.contains(&"stop"));
    assert_eq!(rig.running, Some(old().digest));
}

#[test]
fn a_stop_that_the_daemon_did_not_live_to_see_done_is_not_done_again_to_the_new_process() {
    let count = |rig: &Rig, name| rig.acts.iter().filter(|act| **act == name).count();
    for (runs, stops) in [(new(), 1), (old(), 2)] {
        let mut rig = Rig::new();
        rig.hold("stop");
        rig.intend(update());
        while !rig.acts.contains(&"stop") {
            rig.pass(250);
        }
        // While the daemon was down, the old process exited and the supervisor started another.
        (rig.running, rig.pid) = (Some(runs.digest), 2);
        rig.crash();
        assert!(matches!(rig.finish(), Answer::Updated { .. }));
        assert_eq!(count(&rig, "stop"), stops, "{}", runs.version);
        assert_eq!(rig.running, Some(new().digest));
        rig.assert_clean();
    }
}

/// The goal of a restart plan, whose target is the running binary.
fn anew() -> Goal {
    Goal::Update {
        target: old(),
        rollback_target: old(),
        back_up_data: false,
        returns: false,
        irreversible: false,
    }
}

#[test]
fn a_restart_starts_what_runs_already_with_the_newest_settings() {
    let mut rig = Rig::new();
    rig.restart = true;
    rig.intend(Goal::Stage {
        target: old(),
        url: None,
        allow_drift: false,
        back_up_data: false,
    });
    assert_eq!(rig.finish(), Answer::Staged);
    rig.intend(anew());
    assert!(matches!(rig.finish(), Answer::Updated { .. }));
    let plan = PlanId(1);
    let configured = Some(With::Configured { plan });
    assert_eq!((rig.starts, rig.with), (1, configured));
    assert!(!rig.acts.contains(&"prepare") && !rig.acts.contains(&"swap"));
    rig.assert_clean();
}

#[test]
fn settings_with_which_it_does_not_serve_go_back() {
    let mut rig = Rig::new();
    rig.restart = true;
    rig.intend(anew());
    while !rig.acts.contains(&"start") {
        rig.pass(250);
    }
    rig.sick.insert(old().digest);
    assert!(matches!(rig.finish(), Answer::Failed { .. }));
    rig.heals_at = Some("start");
    rig.intend(rollback(true));
    assert!(matches!(rig.finish(), Answer::RolledBack { .. }));
    let plan = Some(PlanId(1));
    assert_eq!((rig.starts, rig.with), (2, Some(With::Before { plan })));
}
