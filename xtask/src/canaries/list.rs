//! Lists every seeded bug with the tests that should catch it, fastest first.
//!
//! The source patches are in `changes.rs` and `orders.rs`. A test checks that they match this list.

pub struct Canary {
    pub name: &'static str,
    pub nets: &'static [Net],
}

/// A test that should fail while a bug is enabled.
pub enum Net {
    /// The simulation, starting at seed 1.
    Seeds,
    /// One test of a test binary, with extra environment variables.
    Test {
        executable: &'static str,
        test: &'static str,
        variables: &'static [(&'static str, &'static str)],
    },
}

const SEEDS: &[Net] = &[Net::Seeds];
const ROUNDS: &[Net] = &[Net::Test {
    executable: "cluster",
    test: "chaos::rounds",
    variables: &[("ROUNDS", "40")],
}];
const DAEMONS: &[Net] = &[Net::Test {
    executable: "daemons",
    test: "rounds::rounds",
    variables: &[("ROUNDS", "1"), ("FROM", "3")],
}];
const RESTORED: &[Net] = &[Net::Test {
    executable: "daemons",
    test: "restored_member::a_member_from_last_nights_backup_takes_nothing_back_and_joins_anew",
    variables: &[],
}];
const DAMAGE: &[Net] = &[Net::Test {
    executable: "sweeps",
    test: "damage::a_flipped_bit_is_found_before_anything_rests_on_it",
    variables: &[],
}];
const POINTS: &[Net] = &[Net::Test {
    executable: "sweeps",
    test: "fail_points::rolls::a_daemon_dies_at_each_label_of_a_roll",
    variables: &[("LABELS", "state.before")],
}];
/// The second test needs root. The page cache outlives a process, so on a real disk only a file
/// system shutdown reveals a missing sync.
const POWER: &[Net] = &[
    Net::Test {
        executable: "replay",
        test: "seeds",
        variables: &[("SEEDS", "40")],
    },
    Net::Test {
        executable: "sweeps",
        test: "power::what_was_acknowledged_survives_power_cuts",
        variables: &[("CUTS", "10")],
    },
];
const ORDER: &[Net] = &[Net::Test {
    executable: "sweeps",
    test: "order::a_swap_is_durable_before_the_database_is_stopped",
    variables: &[],
}];

pub const CANARIES: &[Canary] = &[
    caught_by("leader-first", SEEDS),
    caught_by("no-health-version", SEEDS),
    caught_by("alive-voters-counted", SEEDS),
    caught_by("any-term-permits", SEEDS),
    caught_by("leader-change-is-loss", SEEDS),
    caught_by("sick-waits-for-slot", SEEDS),
    caught_by("timeout-frees-slot", SEEDS),
    caught_by("wall-clock-deadlines", SEEDS),
    caught_by("old-generation-answers", SEEDS),
    caught_by("lease-ignored", SEEDS),
    caught_by("slot-unchecked", SEEDS),
    caught_by("rollback-under-normal-gates", SEEDS),
    caught_by("any-attempt", SEEDS),
    caught_by("longest-loss-counts", SEEDS),
    caught_by("quorum-ack-ignored", SEEDS),
    caught_by("unknown-is-safe", SEEDS),
    caught_by("no-restart-permit", SEEDS),
    caught_by("drained-frees-slot", SEEDS),
    caught_by("sickness-frees-slot", SEEDS),
    caught_by("any-plan-permits", SEEDS),
    caught_by("skipped-permits", SEEDS),
    caught_by("rollback-target-moves", SEEDS),
    // Derived from the required behavior alone, without looking at the suites.
    caught_by("permit-gates-unchecked", SEEDS),
    caught_by("revert-past-boundary", SEEDS),
    caught_by("stale-rejoin", SEEDS),
    caught_by("silence-is-sickness", SEEDS),
    caught_by("mixed-is-rolled-back", SEEDS),
    caught_by("start-not-locked", SEEDS),
    caught_by("approvals-ignored", SEEDS),
    caught_by("cache-floor-falls", SEEDS),
    caught_by("writes-behind-the-fence", SEEDS),
    caught_by("fence-stays-up", SEEDS),
    caught_by("backups-not-awaited", SEEDS),
    caught_by("back-past-no-return", SEEDS),
    caught_by("quarantine-ignored", SEEDS),
    caught_by("older-metadata-counts", SEEDS),
    // Operator controls and guarantees to clients.
    caught_by("hold-ignored", SEEDS),
    caught_by("any-hold-released", SEEDS),
    caught_by("window-ignored", SEEDS),
    caught_by("window-end-ignored", SEEDS),
    caught_by("canary-does-not-pause", SEEDS),
    caught_by("canary-not-alone", SEEDS),
    caught_by("drain-never-expires", SEEDS),
    caught_by("override-opens-all", SEEDS),
    caught_by("stale-preview-accepted", SEEDS),
    caught_by("checks-no-ignored", SEEDS),
    caught_by("checks-silence-passes", SEEDS),
    caught_by("failed-hook-ignored", SEEDS),
    caught_by("hooks-on-the-way-back", SEEDS),
    caught_by("outsider-approves", SEEDS),
    caught_by("participant-not-awaited", SEEDS),
    caught_by("ended-approval-counts", SEEDS),
    caught_by("revoked-token-obeyed", SEEDS),
    caught_by("budget-for-each-plan", SEEDS),
    caught_by("residency-misread", SEEDS),
    caught_by("abort-ignored", SEEDS),
    caught_by("cache-barrier-skipped", SEEDS),
    caught_by("common-floor-ignored", SEEDS),
    caught_by("no-drain-grace", SEEDS),
    caught_by("writes-given-up", SEEDS),
    caught_by("foreign-word-obeyed", SEEDS),
    caught_by("secret-in-refusal", SEEDS),
    caught_by("file-edited-after-start", SEEDS),
    caught_by("editor-approves", SEEDS),
    caught_by("token-taken-over", SEEDS),
    caught_by("old-secret-stays", SEEDS),
    caught_by("rotator-forgotten", SEEDS),
    caught_by("other-labels-lost", SEEDS),
    // Bugs in the host agent and in the layers below the replicated decisions.
    caught_by("second-look-skipped", SEEDS),
    caught_by("left-drained", SEEDS),
    caught_by("rename-assumed", SEEDS),
    caught_by("new-file-stays", SEEDS),
    caught_by("soak-ignored", SEEDS),
    caught_by("keys-forgotten", ROUNDS),
    caught_by("stale-reads", ROUNDS),
    caught_by("skip-drain", DAEMONS),
    caught_by("old-copy-trusted", RESTORED),
    caught_by("digest-not-verified", DAMAGE),
    caught_by("rename-not-synced", ORDER),
    caught_by("bytes-not-synced", ORDER),
    caught_by("applied-apart", POINTS),
    caught_by("log-not-synced", POWER),
];

const fn caught_by(name: &'static str, nets: &'static [Net]) -> Canary {
    Canary { name, nets }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::changes;
    use super::*;

    #[test]
    fn every_bug_is_listed_once_and_changes_something() {
        let changed: BTreeSet<_> = changes::all().map(|change| change.canary).collect();
        let listed: BTreeSet<_> = CANARIES.iter().map(|canary| canary.name).collect();
        assert_eq!(listed, changed);
        assert_eq!(listed.len(), CANARIES.len(), "a bug is listed twice");
        assert!(CANARIES.len() >= 20 && CANARIES.iter().all(|canary| !canary.nets.is_empty()));
    }
}
