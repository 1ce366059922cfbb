//! Tests how a host swaps the binary and restarts its database: binaries that are already installed
//! or changed externally, probes of the old process, and plans that only restart.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `rollback(true)` is the rollback of an unhealthy node.
//! A *permit* is a short lease that a host needs from the leader before it drains or restarts its
//! database.

use super::harness::{Harness, new, old, rollback, update};
use crate::base::failure::Class;
use crate::base::ids::PlanId;
use crate::fleet::intent::{Goal, PermitKind};
use crate::fleet::observation::IntentResult;
use crate::host_machine::{Failure, FailureKind, LaunchConfig};
use crate::plans::progress::Step;

#[test]
fn old_process_health_does_not_verify_new_process() {
    let mut rig = Harness::new();
    rig.unhealthy.insert(new().digest);
    rig.hold("stop");
    rig.apply_intent(update());
    while !rig.effects.contains(&"stop") {
        rig.run_for(250);
    }
    // The old process stops slowly and stays healthy until it exits.
    rig.run_for(3_000);
    assert!(rig.host.memory.good_probes > Harness::deadlines().health_successes);
    rig.release();
    let answer = rig.finish();
    let class = Class::HealthGateFailed;
    assert!(
        matches!(&answer, IntentResult::Failed { step: Step::Verifying, class: actual_class, .. } if *actual_class == class),
        "{answer:?}"
    );
}

#[test]
fn installed_target_skips_prepare_and_swap() {
    let mut rig = Harness::new();
    rig.installed = new().digest;
    rig.apply_intent(update());
    assert!(matches!(rig.finish(), IntentResult::Updated { .. }));
    assert!(!rig.effects.contains(&"prepare") && !rig.effects.contains(&"swap"));
    assert_eq!((rig.starts, rig.running), (1, Some(new().digest)));
    rig.assert_clean();
}

#[test]
fn external_change_before_swap_fails_without_restart() {
    let mut rig = Harness::new();
    // The target is already installed, so the host prepares no file to swap in.
    rig.installed = new().digest;
    rig.allowed_permits.remove(&PermitKind::Restart);
    rig.failures = vec![("swap", Failure::new(FailureKind::Permanent, "not prepared"))];
    rig.apply_intent(update());
    while !rig.entered_steps().contains(&Step::Swapping) {
        rig.run_for(250);
    }
    // The old binary is reinstalled externally while the host waits for its permit.
    rig.installed = old().digest;
    rig.run_for(250);
    rig.allowed_permits.insert(PermitKind::Restart);
    let answer = rig.finish();
    let at = Step::Swapping;
    assert!(
        matches!(&answer, IntentResult::Failed { step, .. } if *step == at),
        "{answer:?}"
    );
    assert!(!rig.effects.contains(&"stop"));
    assert_eq!(rig.running, Some(old().digest));
}

#[test]
fn crash_during_stop_does_not_stop_new_process() {
    let count = |rig: &Harness, name| rig.effects.iter().filter(|effect| **effect == name).count();
    // A replacement process on the new binary is kept. One on the old binary needs a second stop.
    for (runs, stops) in [(new(), 1), (old(), 2)] {
        let mut rig = Harness::new();
        rig.hold("stop");
        rig.apply_intent(update());
        while !rig.effects.contains(&"stop") {
            rig.run_for(250);
        }
        // While the daemon was down, the old process exited and the supervisor started another.
        (rig.running, rig.pid) = (Some(runs.digest), 2);
        rig.crash();
        assert!(matches!(rig.finish(), IntentResult::Updated { .. }));
        assert_eq!(count(&rig, "stop"), stops, "{}", runs.version);
        assert_eq!(rig.running, Some(new().digest));
        rig.assert_clean();
    }
}

/// The goal of a restart plan, whose target is the running binary.
fn restart_goal() -> Goal {
    Goal::Update {
        target: old(),
        rollback_target: old(),
        back_up_data: false,
        is_rollback_plan: false,
        irreversible: false,
    }
}

#[test]
fn restart_plan_uses_current_settings() {
    let mut rig = Harness::new();
    rig.restart = true;
    rig.apply_intent(Goal::Stage {
        target: old(),
        url: None,
        allow_drift: false,
        back_up_data: false,
    });
    assert_eq!(rig.finish(), IntentResult::Staged);
    rig.apply_intent(restart_goal());
    assert!(matches!(rig.finish(), IntentResult::Updated { .. }));
    let plan = PlanId(1);
    let configured = Some(LaunchConfig::Configured { plan });
    assert_eq!((rig.starts, rig.launch_config), (1, configured));
    assert!(!rig.effects.contains(&"prepare") && !rig.effects.contains(&"swap"));
    rig.assert_clean();
}

#[test]
fn rollback_restores_previous_settings() {
    let mut rig = Harness::new();
    rig.restart = true;
    rig.apply_intent(restart_goal());
    while !rig.effects.contains(&"start") {
        rig.run_for(250);
    }
    rig.unhealthy.insert(old().digest);
    assert!(matches!(rig.finish(), IntentResult::Failed { .. }));
    // The binary is unchanged, so it is the previous settings that make the database healthy again.
    rig.heals_at = Some("start");
    rig.apply_intent(rollback(true));
    assert!(matches!(rig.finish(), IntentResult::RolledBack { .. }));
    let plan = Some(PlanId(1));
    assert_eq!(
        (rig.starts, rig.launch_config),
        (2, Some(LaunchConfig::Previous { plan }))
    );
}
