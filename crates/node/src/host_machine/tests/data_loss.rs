//! Tests releases that change the data format. The data is copied while the database is down, and a
//! host never discards client writes automatically.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `contact = false` isolates the host: it sees no Raft
//! commits, and must recover without the leader.

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::IntentResult;

use super::harness::{Harness, new, old};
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
    let mut harness = Harness::new();
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
    assert_eq!(harness.data_copies, [old().digest]);
    harness.assert_clean();
}

/// A rollback after a finished update must not start the old binary with arguments that it does not
/// support.
#[test]
fn rollback_plan_starts_with_previous_settings() {
    for is_rollback in [false, true] {
        let mut harness = Harness::new();
        harness.apply_intent(Goal::Update {
            target: new(),
            rollback_target: old(),
            back_up_data: false,
            is_rollback_plan: is_rollback,
            irreversible: false,
        });
        assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
        let plan = PlanId(1);
        let expected = if is_rollback {
            LaunchConfig::Previous { plan: Some(plan) }
        } else {
            LaunchConfig::Configured { plan }
        };
        assert_eq!(harness.launch_config, Some(expected));
    }
}

#[test]
fn isolated_restore_requires_no_client_writes() {
    for has_served in [false, true] {
        let mut harness = Harness::new();
        // Either finish the update, so that clients can write, or block it at the start of the new
        // binary.
        harness.apply_intent(update());
        if has_served {
            assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
        } else {
            while !harness.effects.contains(&"start") {
                harness.hold("start");
                harness.run_for(250);
            }
        }
        // The new binary fails on an isolated host. If it has served clients, it also exits.
        harness.unhealthy.insert(new().digest);
        harness.release();
        harness.contact = false;
        harness.model.running = harness.model.running.filter(|_| !has_served);
        harness.run_for(300_000);
        let expected = if has_served { new() } else { old() };
        assert_eq!(harness.model.running, Some(expected.digest), "{has_served}");
    }
}

/// The cluster can start an automatic rollback without knowing that the node has served clients.
/// Such a rollback sets `must_keep_writes`, and the host rejects it if writes would be lost.
#[test]
fn only_operator_rollback_discards_writes() {
    for (has_served, keeps_writes) in [(true, true), (true, false), (false, true)] {
        let mut harness = Harness::new();
        // An unhealthy release never returns to rotation, so it serves no clients.
        harness
            .unhealthy
            .extend((!has_served).then(|| new().digest));
        harness.apply_intent(update());
        harness.finish();
        harness.apply_intent(Goal::Rollback {
            target: old(),
            is_unhealthy: false,
            must_keep_writes: keeps_writes,
        });
        let is_rejected = has_served && keeps_writes;
        assert_eq!(
            matches!(harness.finish(), IntentResult::Failed { .. }),
            is_rejected
        );
        assert_eq!(harness.model.running == Some(new().digest), is_rejected);
        harness.assert_clean();
    }
}

#[test]
fn isolated_host_never_undoes_irreversible_update() {
    // In the last case, the new binary is already installed when the update starts.
    for (irreversible, installed) in [(false, old()), (true, old()), (true, new())] {
        let mut harness = Harness::new();
        harness.model.installed = installed.digest;
        harness.unhealthy.insert(new().digest);
        harness.apply_intent(Goal::Update {
            target: new(),
            rollback_target: old(),
            back_up_data: false,
            is_rollback_plan: false,
            irreversible,
        });
        assert!(matches!(harness.finish(), IntentResult::Failed { .. }));
        harness.contact = false;
        harness.run_for(300_000);
        assert_eq!(harness.model.installed == new().digest, irreversible);
        assert_eq!(
            harness
                .host
                .ledger
                .startable_binaries()
                .contains(&old().digest),
            !irreversible
        );
        // As a last resort, an operator installs the old binary manually.
        (harness.model.installed, harness.model.running) = (old().digest, Some(old().digest));
        harness.run_for(300_000);
        assert_eq!(harness.host.ledger.binaries.last_good, Some(old()));
    }
}

/// Makes the current work fail at its stop, and then ends its plan.
fn fail_at_stop(harness: &mut Harness) {
    let failure = Failure::new(FailureKind::TimedOut, "it ignores SIGTERM");
    harness.failures.push(("stop", failure));
    assert!(matches!(harness.finish(), IntentResult::Failed { .. }));
    harness.applied.is_plan_active = false;
    harness.run_for(60_000);
}

#[test]
fn crash_after_failed_rollback_does_not_discard_writes() {
    for contact in [true, false] {
        let mut harness = Harness::new();
        harness.apply_intent(update());
        harness.finish();
        harness.apply_intent(Goal::Rollback {
            target: old(),
            is_unhealthy: false,
            must_keep_writes: false,
        });
        fail_at_stop(&mut harness);
        // The old binary is installed, but the new one still serves. When it crashes, starting the
        // old one would restore the data copy, so the database must stay down.
        assert!(harness.ready && harness.model.installed == old().digest);
        (harness.model.running, harness.contact) = (None, contact);
        harness.run_for(300_000);
        assert_eq!(harness.model.running, None, "{contact}");
    }
}

/// A data copy is labelled with the binary that wrote the data. Here the rollback target is the new
/// binary itself, so a copy is made only if another binary was installed before.
#[test]
fn data_copy_is_never_attributed_to_target() {
    for (previous_binary, expected_copies) in [(new(), vec![]), (old(), vec![old().digest])] {
        let mut harness = Harness::new();
        (harness.model.running, harness.model.installed) = (None, previous_binary.digest);
        harness.apply_intent(Goal::Update {
            target: new(),
            rollback_target: new(),
            back_up_data: true,
            is_rollback_plan: false,
            irreversible: false,
        });
        harness.finish();
        assert_eq!(
            (harness.start_count, harness.data_copies),
            (1, expected_copies)
        );
    }
}

#[test]
fn ignored_stop_does_not_undo_irreversible_update() {
    let mut harness = Harness::new();
    harness.apply_intent(Goal::Update {
        target: new(),
        rollback_target: old(),
        back_up_data: false,
        is_rollback_plan: false,
        irreversible: true,
    });
    fail_at_stop(&mut harness);
    // The old process finally exits, and the new binary comes up unhealthy on an isolated host.
    harness.unhealthy.insert(new().digest);
    (harness.model.running, harness.contact) = (Some(new().digest), false);
    harness.run_for(300_000);
    assert_eq!(harness.model.installed, new().digest);
}
