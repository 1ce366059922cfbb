//! Tests how a host swaps the binary and restarts its database: binaries that are already installed
//! or changed externally, probes of the old process, and plans that only restart.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `rollback(true)` is the rollback of an unhealthy node.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::fleet::intent::{Goal, PermitKind};
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::progress::Step;

use super::harness::{Harness, new, old, rollback, update};
use crate::host_machine::{Failure, FailureKind, LaunchConfig};

#[test]
fn old_process_health_does_not_verify_new_process() {
    let mut harness = Harness::new();
    harness.unhealthy.insert(new().digest);
    harness.hold("stop");
    harness.apply_intent(update());
    while !harness.effects.contains(&"stop") {
        harness.run_for(250);
    }
    // The old process stops slowly and stays healthy until it exits.
    harness.run_for(3_000);
    assert!(harness.host.memory.health.good_probes() > Harness::deadlines().health_successes);
    harness.release();
    let answer = harness.finish();
    let class = Class::HealthGateFailed;
    assert!(
        matches!(&answer, IntentResult::Failed { step: Step::Verifying, class: actual_class, .. } if *actual_class == class),
        "{answer:?}"
    );
}

#[test]
fn installed_target_skips_prepare_and_swap() {
    let mut harness = Harness::new();
    harness.model.installed = new().digest;
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
    assert!(!harness.effects.contains(&"prepare") && !harness.effects.contains(&"swap"));
    assert_eq!(
        (harness.start_count, harness.model.running),
        (1, Some(new().digest))
    );
    harness.assert_clean();
}

#[test]
fn external_change_before_swap_fails_without_restart() {
    let mut harness = Harness::new();
    // The target is already installed, so the host prepares no file to swap in.
    harness.model.installed = new().digest;
    harness.allowed_permits.remove(&PermitKind::Restart);
    harness.failures = vec![("swap", Failure::new(FailureKind::Permanent, "not prepared"))];
    harness.apply_intent(update());
    while !harness.entered_steps().contains(&Step::Swapping) {
        harness.run_for(250);
    }
    // The old binary is reinstalled externally while the host waits for its permit.
    harness.model.installed = old().digest;
    harness.run_for(250);
    harness.allowed_permits.insert(PermitKind::Restart);
    let answer = harness.finish();
    let expected_step = Step::Swapping;
    assert!(
        matches!(&answer, IntentResult::Failed { step, .. } if *step == expected_step),
        "{answer:?}"
    );
    assert!(!harness.effects.contains(&"stop"));
    assert_eq!(harness.model.running, Some(old().digest));
}

#[test]
fn crash_during_stop_does_not_stop_new_process() {
    let count = |harness: &Harness, name| {
        harness
            .effects
            .iter()
            .filter(|effect| **effect == name)
            .count()
    };
    // A replacement process on the new binary is kept. One on the old binary needs a second stop.
    for (replacement, expected_stops) in [(new(), 1), (old(), 2)] {
        let mut harness = Harness::new();
        harness.hold("stop");
        harness.apply_intent(update());
        while !harness.effects.contains(&"stop") {
            harness.run_for(250);
        }
        // While the daemon was down, the old process exited and the supervisor started another.
        (harness.model.running, harness.model.pid) = (Some(replacement.digest), 2);
        harness.crash();
        assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
        assert_eq!(
            count(&harness, "stop"),
            expected_stops,
            "{}",
            replacement.version
        );
        assert_eq!(harness.model.running, Some(new().digest));
        harness.assert_clean();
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
    let mut harness = Harness::new();
    harness.is_restart_plan = true;
    harness.apply_intent(Goal::Stage {
        target: old(),
        url: None,
        allow_drift: false,
        back_up_data: false,
    });
    assert_eq!(harness.finish(), IntentResult::Staged);
    harness.apply_intent(restart_goal());
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
    let plan = PlanId(1);
    let configured = Some(LaunchConfig::Configured { plan });
    assert_eq!(
        (harness.start_count, harness.launch_config),
        (1, configured)
    );
    assert!(!harness.effects.contains(&"prepare") && !harness.effects.contains(&"swap"));
    harness.assert_clean();
}

#[test]
fn rollback_restores_previous_settings() {
    let mut harness = Harness::new();
    harness.is_restart_plan = true;
    harness.apply_intent(restart_goal());
    while !harness.effects.contains(&"start") {
        harness.run_for(250);
    }
    harness.unhealthy.insert(old().digest);
    assert!(matches!(harness.finish(), IntentResult::Failed { .. }));
    // The binary is unchanged, so it is the previous settings that make the database healthy again.
    harness.heals_at = Some("start");
    harness.apply_intent(rollback(true));
    assert!(matches!(harness.finish(), IntentResult::RolledBack { .. }));
    let plan = Some(PlanId(1));
    assert_eq!(
        (harness.start_count, harness.launch_config),
        (2, Some(LaunchConfig::Previous { plan }))
    );
}
