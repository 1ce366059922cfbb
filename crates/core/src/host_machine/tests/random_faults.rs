//! A randomized test of the host state machine. It combines crashes, reboots, lost contact with the
//! cluster, rejected permits, unhealthy binaries, failing operations (*effects*) and new work from
//! the leader. When the faults stop, the node must return to rotation.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. A *permit* is a short lease that a host needs from the
//! leader before it drains or restarts its database.

use super::harness::{CrashPoint, Harness, new, old, rollback, stage, update};
use crate::base::digest::Digest;
use crate::fleet::intent::{Goal, PermitKind};
use crate::fleet::observation::IntentResult;
use crate::host_machine::{Failure, FailureKind};

const EFFECTS: [&str; 12] = [
    "stage",
    "drain",
    "wait_drained",
    "undrain",
    "flush",
    "back_up",
    "prepare",
    "remove_prepared",
    "swap",
    "stop",
    "start",
    "ask_peers",
];
const KINDS: [FailureKind; 4] = [
    FailureKind::Transient,
    FailureKind::Permanent,
    FailureKind::TimedOut,
    FailureKind::DiskFull,
];

/// A hash-based random number generator, so that the seed determines the whole run.
struct SeededRng {
    seed: u64,
    count: u64,
}

impl SeededRng {
    /// Returns a number in `0..end`.
    fn below(&mut self, end: usize) -> usize {
        self.count += 1;
        let text = format!("{} {}", self.seed, self.count);
        let bytes = *Digest::of(text.as_bytes()).as_bytes();
        let drawn = u64::from_le_bytes([
            bytes[0], bytes[1], bytes[2], bytes[3], bytes[4], bytes[5], bytes[6], bytes[7],
        ]);
        usize::try_from(drawn % end as u64).expect("the value should fit in a usize")
    }

    fn choose<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }
}

/// Injects or clears one random fault, or assigns new work.
fn inject_fault(rig: &mut Harness, rng: &mut SeededRng) {
    match rng.below(16) {
        0 => rig.crash(),
        // Reboot the host.
        1 => {
            rig.now.boot = Digest::of(&rig.now.ms.to_le_bytes());
            rig.crash();
        }
        2 => rig.contact = !rig.contact,
        3 => rig.allowed_permits = [PermitKind::Drain, PermitKind::Restart].into(),
        4 => {
            rig.allowed_permits
                .remove(&rng.choose(&[PermitKind::Drain, PermitKind::Restart]));
        }
        5 => {
            rig.unhealthy
                .insert(rng.choose(&[old().digest, new().digest]));
        }
        6 => rig.unhealthy.clear(),
        7 => {
            let effect = rng.choose(&EFFECTS);
            rig.crash_at = Some((effect, rng.choose(&[CrashPoint::Before, CrashPoint::After])));
        }
        8 | 9 => {
            let (effect, kind) = (rng.choose(&EFFECTS), rng.choose(&KINDS));
            let times = rng.below(3) + 1;
            let failure = Failure::new(kind, "injected failure");
            rig.failures
                .extend(std::iter::repeat_n((effect, failure), times));
        }
        // Freeze the host for longer than a permit's lease.
        10 => rig.freeze_ms_before = Some((rng.choose(&EFFECTS), 20_000)),
        11 => rig.unseen_by_peers = !rig.unseen_by_peers,
        12 => rig.applied.is_plan_active = !rig.applied.is_plan_active,
        13 => rig.running = None,
        _ => {
            let is_unhealthy = rng.below(2) == 0;
            let goals = [update(), rollback(is_unhealthy), stage(None), Goal::Revert];
            rig.apply_intent(goals[rng.below(goals.len())].clone());
        }
    }
}

/// Clears all faults and repeats a rollback, as a leader would, until it succeeds.
fn recover(rig: &mut Harness, seed: u64) {
    rig.contact = true;
    rig.unseen_by_peers = false;
    rig.applied.is_plan_active = true;
    rig.unhealthy.clear();
    rig.failures.clear();
    rig.crash_at = None;
    rig.freeze_ms_before = None;
    rig.allowed_permits = [PermitKind::Drain, PermitKind::Restart].into();
    for _ in 0..10 {
        rig.run_for(1_000);
        // The argument of `rollback` states whether the leader sees the node as unhealthy.
        let healthy = rig.running.is_some();
        rig.apply_intent(rollback(!healthy));
        if matches!(rig.finish(), IntentResult::RolledBack { .. }) {
            rig.run_for(20_000);
            assert_eq!(rig.running, Some(old().digest), "seed {seed}");
            assert!(rig.host.ledger.outbox.is_empty(), "seed {seed}");
            rig.assert_clean();
            return;
        }
    }
    panic!("seed {seed} did not recover: {:?}", rig.host);
}

#[test]
fn node_recovers_after_random_faults() {
    let mut updated = 0;
    let mut swaps = 0;
    for seed in 0..100 {
        let mut rig = Harness::new();
        let mut rng = SeededRng { seed, count: 0 };
        rig.apply_intent(update());
        for _ in 0..40 {
            let ms = rng.choose(&[250, 1_000, 3_000, 12_000]);
            rig.run_for(ms);
            inject_fault(&mut rig, &mut rng);
            let answered = rig.applied.result.as_ref();
            updated += usize::from(
                answered.is_some_and(|it| matches!(it.outcome, IntentResult::Updated { .. })),
            );
        }
        swaps += rig
            .effects
            .iter()
            .filter(|effect| **effect == "swap")
            .count();
        recover(&mut rig, seed);
    }
    // Guard against a run in which the faults block every update, which would test little.
    assert!(
        updated > 10 && swaps > 50,
        "the faults should let some updates progress: {updated} updated, {swaps} swaps"
    );
}
