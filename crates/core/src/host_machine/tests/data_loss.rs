//! Tests releases that change the data format. The data is copied while the database is down, and a
//! host never discards client writes automatically.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `contact = false` *isolates* the host: it sees no Raft
//! commits, and must recover without the leader.

use super::harness::{Harness, new, old};
use crate::base::ids::PlanId;
use crate::fleet::intent::Goal;
use crate::fleet::observation::IntentResult;
use crate::host_machine::{Failure, FailureKind, LaunchConfig};

/// An update that copies the data directory (`--back-up-data`).
fn update() -> Goal {
    Goal::Update {
        target: new(),
        rollback_target: old(),
        back_up_data: true,
        is_rollback_plan: false,
        irreversible: false,
    }
}

#[test]
fn data_is_copied_between_stop_and_start() {
    let mut rig = Harness::new();
    rig.apply_intent(update());
    assert!(matches!(rig.finish(), IntentResult::Updated { .. }));
    assert_eq!(rig.data_copies, [old().digest]);
    rig.assert_clean();
}

/// A rollback after a finished update must not start the old binary with arguments that it does not
/// support.
#[test]
fn rollback_plan_starts_with_previous_settings() {
    for returns in [false, true] {
        let mut rig = Harness::new();
        rig.apply_intent(Goal::Update {
            target: new(),
            rollback_target: old(),
            back_up_data: false,
            is_rollback_plan: returns,
            irreversible: false,
        });
        assert!(matches!(rig.finish(), IntentResult::Updated { .. }));
        let plan = PlanId(1);
        let expected = if returns {
            LaunchConfig::Previous { plan: Some(plan) }
        } else {
            LaunchConfig::Configured { plan }
        };
        assert_eq!(rig.launch_config, Some(expected));
    }
}

#[test]
fn isolated_restore_requires_no_client_writes() {
    for has_served in [false, true] {
        let mut rig = Harness::new();
        // Either finish the update, so that clients can write, or block it at the start of the new
        // binary.
        rig.apply_intent(update());
        if has_served {
            assert!(matches!(rig.finish(), IntentResult::Updated { .. }));
        } else {
            while !rig.effects.contains(&"start") {
                rig.hold("start");
                rig.run_for(250);
            }
        }
        // The new binary fails on an isolated host. If it has served clients, it also exits.
        rig.unhealthy.insert(new().digest);
        rig.release();
        rig.contact = false;
        rig.running = rig.running.filter(|_| !has_served);
        rig.run_for(300_000);
        let expected = if has_served { new() } else { old() };
        assert_eq!(rig.running, Some(expected.digest), "{has_served}");
    }
}

/// The cluster can start an automatic rollback without knowing that the node has served clients.
/// Such a rollback sets `must_keep_writes`, and the host rejects it if writes would be lost.
#[test]
fn only_operator_rollback_discards_writes() {
    for (has_served, keeps_writes) in [(true, true), (true, false), (false, true)] {
        let mut rig = Harness::new();
        // An unhealthy release never returns to rotation, so it serves no clients.
        rig.unhealthy.extend((!has_served).then(|| new().digest));
        rig.apply_intent(update());
        rig.finish();
        rig.apply_intent(Goal::Rollback {
            target: old(),
            is_unhealthy: false,
            must_keep_writes: keeps_writes,
        });
        let stays = has_served && keeps_writes;
        assert_eq!(matches!(rig.finish(), IntentResult::Failed { .. }), stays);
        assert_eq!(rig.running == Some(new().digest), stays);
        rig.assert_clean();
    }
}

#[test]
fn isolated_host_never_undoes_irreversible_update() {
    // In the last case, the new binary is already installed when the update starts.
    for (irreversible, installed) in [(false, old()), (true, old()), (true, new())] {
        let mut rig = Harness::new();
        rig.installed = installed.digest;
        rig.unhealthy.insert(new().digest);
        rig.apply_intent(Goal::Update {
            target: new(),
            rollback_target: old(),
            back_up_data: false,
            is_rollback_plan: false,
            irreversible,
        });
        assert!(matches!(rig.finish(), IntentResult::Failed { .. }));
        rig.contact = false;
        rig.run_for(300_000);
        assert_eq!(rig.installed == new().digest, irreversible);
        assert_eq!(
            rig.host.ledger.startable_binaries().contains(&old().digest),
            !irreversible
        );
        // As a last resort, an operator installs the old binary manually.
        (rig.installed, rig.running) = (old().digest, Some(old().digest));
        rig.run_for(300_000);
        assert_eq!(rig.host.ledger.last_good, Some(old()));
    }
}

/// Makes the current work fail at its stop, and then ends its plan.
fn fail_at_stop(rig: &mut Harness) {
    let failure = Failure::new(FailureKind::TimedOut, "it ignores SIGTERM");
    rig.failures.push(("stop", failure));
    assert!(matches!(rig.finish(), IntentResult::Failed { .. }));
    rig.applied.is_plan_active = false;
    rig.run_for(60_000);
}

#[test]
fn crash_after_failed_rollback_does_not_discard_writes() {
    for contact in [true, false] {
        let mut rig = Harness::new();
        rig.apply_intent(update());
        rig.finish();
        rig.apply_intent(Goal::Rollback {
            target: old(),
            is_unhealthy: false,
            must_keep_writes: false,
        });
        fail_at_stop(&mut rig);
        // The old binary is installed, but the new one still serves. When it crashes, starting the
        // old one would restore the data copy, so the database must stay down.
        assert!(rig.ready && rig.installed == old().digest);
        (rig.running, rig.contact) = (None, contact);
        rig.run_for(300_000);
        assert_eq!(rig.running, None, "{contact}");
    }
}

/// A data copy is labelled with the binary that wrote the data. Here the rollback target is the new
/// binary itself, so a copy is made only if another binary was installed before.
#[test]
fn data_copy_is_never_attributed_to_target() {
    for (had_the_data, copies) in [(new(), vec![]), (old(), vec![old().digest])] {
        let mut rig = Harness::new();
        (rig.running, rig.installed) = (None, had_the_data.digest);
        rig.apply_intent(Goal::Update {
            target: new(),
            rollback_target: new(),
            back_up_data: true,
            is_rollback_plan: false,
            irreversible: false,
        });
        rig.finish();
        assert_eq!((rig.starts, rig.data_copies), (1, copies));
    }
}

#[test]
fn ignored_stop_does_not_undo_irreversible_update() {
    let mut rig = Harness::new();
    rig.apply_intent(Goal::Update {
        target: new(),
        rollback_target: old(),
        back_up_data: false,
        is_rollback_plan: false,
        irreversible: true,
    });
    fail_at_stop(&mut rig);
    // The old process finally exits, and the new binary comes up unhealthy on an isolated host.
    rig.unhealthy.insert(new().digest);
    (rig.running, rig.contact) = (Some(new().digest), false);
    rig.run_for(300_000);
    assert_eq!(rig.installed, new().digest);
}
