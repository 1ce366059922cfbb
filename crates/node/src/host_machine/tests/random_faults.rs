//! A randomized test of the host state machine. It combines crashes, reboots, lost contact with the
//! cluster, rejected permits, lost probes, unhealthy binaries, failing operations (effects) and new
//! work from the leader. When the faults stop, the node must return to rotation.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::intent::{Goal, PermitKind};
use aegis_updates_model::fleet::observation::IntentResult;

use super::harness::{CrashPoint, Harness, new, old, rollback, stage, update};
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
const FAILURE_KINDS: [FailureKind; 4] = [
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
fn inject_fault(harness: &mut Harness, rng: &mut SeededRng) {
    match rng.below(17) {
        0 => harness.crash(),
        // Reboot the host.
        1 => {
            harness.now.boot = Digest::of(&harness.now.ms.to_le_bytes());
            harness.crash();
        }
        2 => harness.contact = !harness.contact,
        3 => harness.allowed_permits = [PermitKind::Drain, PermitKind::Restart].into(),
        4 => {
            harness
                .allowed_permits
                .remove(&rng.choose(&[PermitKind::Drain, PermitKind::Restart]));
        }
        5 => {
            harness
                .unhealthy
                .insert(rng.choose(&[old().digest, new().digest]));
        }
        6 => harness.unhealthy.clear(),
        7 => {
            let effect = rng.choose(&EFFECTS);
            harness.crash_at = Some((effect, rng.choose(&[CrashPoint::Before, CrashPoint::After])));
        }
        8 | 9 => {
            let (effect, kind) = (rng.choose(&EFFECTS), rng.choose(&FAILURE_KINDS));
            let times = rng.below(3) + 1;
            let failure = Failure::new(kind, "injected failure");
            harness
                .failures
                .extend(std::iter::repeat_n((effect, failure), times));
        }
        // Freeze the host for longer than a permit's lease.
        10 => harness.freeze_ms_before = Some((rng.choose(&EFFECTS), 20_000)),
        11 => harness.unseen_by_peers = !harness.unseen_by_peers,
        12 => harness.applied.is_plan_active = !harness.applied.is_plan_active,
        13 => harness.model.running = None,
        14 => harness.probes_are_lost = !harness.probes_are_lost,
        _ => {
            let is_unhealthy = rng.below(2) == 0;
            let goals = [update(), rollback(is_unhealthy), stage(None), Goal::Revert];
            harness.apply_intent(goals[rng.below(goals.len())].clone());
        }
    }
}

/// Clears all faults and repeats a rollback, as a leader would, until it succeeds.
fn recover(harness: &mut Harness, seed: u64) {
    harness.contact = true;
    harness.unseen_by_peers = false;
    harness.probes_are_lost = false;
    harness.applied.is_plan_active = true;
    harness.unhealthy.clear();
    harness.failures.clear();
    harness.crash_at = None;
    harness.freeze_ms_before = None;
    harness.allowed_permits = [PermitKind::Drain, PermitKind::Restart].into();
    for _ in 0..10 {
        harness.run_for(1_000);
        // The argument of `rollback` states whether the leader sees the node as unhealthy.
        let healthy = harness.model.running.is_some();
        harness.apply_intent(rollback(!healthy));
        if matches!(harness.finish(), IntentResult::RolledBack { .. }) {
            harness.run_for(20_000);
            assert_eq!(harness.model.running, Some(old().digest), "seed {seed}");
            assert!(harness.host.ledger.outbox.is_empty(), "seed {seed}");
            harness.assert_clean();
            return;
        }
    }
    panic!("seed {seed} did not recover: {:?}", harness.host);
}

#[test]
fn node_recovers_after_random_faults() {
    let mut updated = 0;
    let mut swaps = 0;
    for seed in 0..100 {
        let mut harness = Harness::new();
        let mut rng = SeededRng { seed, count: 0 };
        harness.apply_intent(update());
        for _ in 0..40 {
            let ms = rng.choose(&[250, 1_000, 3_000, 12_000]);
            harness.run_for(ms);
            inject_fault(&mut harness, &mut rng);
            let last_result = harness.applied.result.as_ref();
            updated +=
                usize::from(last_result.is_some_and(|reported| {
                    matches!(reported.outcome, IntentResult::Updated { .. })
                }));
        }
        swaps += harness
            .effects
            .iter()
            .filter(|effect| **effect == "swap")
            .count();
        recover(&mut harness, seed);
    }
    // Guard against a run in which the faults block every update, which would test little.
    assert!(
        updated > 10 && swaps > 50,
        "the faults should let some updates progress: {updated} updated, {swaps} swaps"
    );
}
