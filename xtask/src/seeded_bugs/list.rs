//! Lists every seeded bug with the tests that should catch it, fastest first. `cargo xtask
//! seeded-bugs` inserts these bugs on purpose to check the test suites.
//!
//! `changes.rs`, `orders.rs` and `recovery.rs` describe each bug and hold its source patches. A test
//! checks that they match this list.

use std::collections::BTreeMap;
use std::fmt;

/// The name of the replay suite's binary, which is a separate build of `cluster`.
pub const REPLAY: &str = "replay";

pub struct SeededBug {
    pub name: &'static str,
    pub detectors: &'static [Detector],
}

/// A test that should fail while a bug is enabled.
pub struct Detector {
    pub executable: &'static str,
    pub test: &'static str,
    variables: &'static [(&'static str, &'static str)],
    batches: Option<Batches>,
}

/// Divides a test's seeds among processes. The first failed batch ends the search, and only that
/// batch is repeated without the bug.
struct Batches {
    /// The environment variable that takes `size`.
    variable: &'static str,
    size: u64,
    count: u64,
}

/// One test process.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TestRun {
    pub executable: &'static str,
    pub test: &'static str,
    pub variables: BTreeMap<&'static str, String>,
}

impl fmt::Display for TestRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.executable, self.test)?;
        for (name, value) in &self.variables {
            write!(f, " {name}={value}")?;
        }
        Ok(())
    }
}

impl Detector {
    /// Returns the runs to try: `known_seed` alone, and then each batch.
    pub fn runs(&self, known_seed: Option<u64>) -> Vec<TestRun> {
        let variables = self.variables.iter().copied();
        let run = TestRun {
            executable: self.executable,
            test: self.test,
            variables: variables
                .map(|(name, value)| (name, value.to_owned()))
                .collect(),
        };
        let Some(batches) = &self.batches else {
            return vec![run];
        };
        let batch = |from: u64, size: u64| {
            let mut run = run.clone();
            run.variables.insert("FROM", from.to_string());
            run.variables.insert(batches.variable, size.to_string());
            run
        };
        let search = (0..batches.count).map(|index| batch(1 + index * batches.size, batches.size));
        let known = known_seed.map(|seed| batch(seed, 1));
        known.into_iter().chain(search).collect()
    }
}

const fn single_run(
    executable: &'static str,
    test: &'static str,
    variables: &'static [(&'static str, &'static str)],
) -> Detector {
    Detector {
        executable,
        test,
        variables,
        batches: None,
    }
}

pub const fn simulation(test: &'static str) -> Detector {
    Detector {
        batches: Some(Batches {
            variable: "SEEDS",
            size: 30,
            count: 200,
        }),
        ..single_run("simulation", test, &[("FAILURES", "1"), ("TRACE", "0")])
    }
}

const SIMULATION: &[Detector] = &[simulation("seeds")];
const WITH_DATA: &[Detector] = &[simulation("recovery_with_data")];
const WITH_QUORUM: &[Detector] = &[simulation("recovery_with_quorum")];
const WITH_PRIMARY: &[Detector] = &[simulation("recovery_with_primary")];
const WITH_MEMBERS: &[Detector] = &[simulation("recovery_with_members")];
const WITH_FENCE: &[Detector] = &[simulation("recovery_with_fence")];
const LATE_FAILURES: &[Detector] = &[simulation("recovery_with_late_failures")];
const RESTRICTIONS: &[Detector] = &[simulation("restrictions::seeds")];
const RESTORED_SETTING: &[Detector] = &[single_run(
    "simulation",
    "settings_recovery::failure_behind_the_fence_restores_settings_and_binary",
    &[],
)];
const KEPT_SETTING: &[Detector] = &[single_run(
    "simulation",
    "settings_recovery::one_restart_applies_an_edit_and_a_later_rollback_keeps_it",
    &[],
)];
const LATE_PROMOTION: &[Detector] = &[single_run(
    "simulation",
    "primary_recovery::node_that_is_promoted_after_its_drain_hands_over_before_it_stops",
    &[],
)];
const CORRECTED_CLOCK: &[Detector] = &[single_run(
    "simulation",
    "scenarios::clocks::wall_time_follows_corrected_clocks_but_not_reset_ones",
    &[],
)];
const FAILING_STATEMENTS: &[Detector] = &[single_run(
    "simulation",
    "scenarios::failing_statements::roll_pauses_once_after_each_node_including_the_last",
    &[],
)];
const CRASH_LOOP: &[Detector] = &[single_run(
    "simulation",
    "scenarios::crash_loop::release_that_keeps_exiting_fails_long_before_its_deadlines",
    &[],
)];
const SLOW_VERIFICATION: &[Detector] = &[single_run(
    "simulation",
    "data_recovery::slow_verification_does_not_count_against_the_release",
    &[],
)];
const MISSED_WRITES: &[Detector] = &[single_run(
    "simulation",
    "data_procedure::missed_writes::every_outage_without_a_listener_is_reported",
    &[],
)];
const REBOOT_ALARM: &[Detector] = &[single_run(
    "host",
    "standby::outage_is_a_loss_unless_a_sample_after_the_plan_precedes_it",
    &[],
)];
const UNREAD_FILE: &[Detector] = &[single_run(
    "simulation",
    "data_procedure::shortfalls::rollback_that_would_replace_a_new_unreadable_file_names_it",
    &[],
)];
const TORN_FILE: &[Detector] = &[single_run(
    "simulation",
    "data_procedure::expiry::copy_of_a_file_that_a_crash_has_torn_never_expires",
    &[],
)];
const EMPTIED_MODEL: &[Detector] = &[single_run(
    "simulation",
    "data_procedure::other_files::release_that_empties_an_unknown_model_is_refused",
    &[],
)];
const HIDDEN_MODEL: &[Detector] = &[single_run(
    "simulation",
    "data_procedure::other_files::rollback_that_would_hide_an_unknown_model_needs_consent",
    &[],
)];
const EMPTY_FILES: &[Detector] = &[single_run(
    "simulation",
    "data_procedure::other_files::files_that_are_empty_after_a_clean_stop_need_no_consent",
    &[],
)];
const UNREAD_LOG: &[Detector] = &[single_run(
    "simulation",
    "data_procedure::other_files::rollback_discards_a_log_only_with_consent_and_no_later_roll_replays_it",
    &[],
)];
const NEWER_LOG: &[Detector] = &[single_run(
    "simulation",
    "data_procedure::other_files::restore_does_not_pair_old_files_with_a_newer_log",
    &[],
)];
const LATE_REFUSAL: &[Detector] = &[single_run(
    "simulation",
    "data_recovery::late_refusal::current_binary_starts_again_and_the_advice_completes_the_rollback",
    &[],
)];
const MISSING_ROUTE: &[Detector] = &[single_run(
    "simulation",
    "data_procedure::other_files::missing_route_needs_consent_only_if_its_model_has_records",
    &[],
)];
const UNTRUSTED: &[Detector] = &[single_run(
    "simulation",
    "data_recovery::node_that_its_daemon_cannot_probe_stays_in_rotation",
    &[],
)];
/// Random faults on an in-process cluster. The rounds of a batch run concurrently.
const CHAOS: &[Detector] = &[Detector {
    batches: Some(Batches {
        variable: "ROUNDS",
        size: 6,
        count: 7,
    }),
    ..single_run("cluster", "chaos::real_time::rounds", &[])
}];
/// One round of faults on real daemons.
const DAEMONS: &[Detector] = &[single_run(
    "e2e",
    "rounds::rounds",
    &[("ROUNDS", "1"), ("FROM", "3")],
)];
const RESTORED: &[Detector] = &[single_run(
    "e2e",
    "restored_member::member_restored_from_old_backup_rejoins_without_losing_writes",
    &[],
)];
const DAMAGE: &[Detector] = &[single_run(
    "crash",
    "bit_flips::flipped_bit_is_detected_before_use",
    &[],
)];
/// A crash just before the state machine's store is written.
const FAIL_POINTS: &[Detector] = &[single_run(
    "group",
    "crash::crash_while_applying_loses_no_committed_entry",
    &[],
)];
/// The first test needs root and loop devices, because the page cache outlives a process. The second
/// needs neither, but compiles every dependency again.
const POWER_CUTS: &[Detector] = &[
    single_run(
        "crash",
        "power_cuts::acknowledged_writes_survive_power_cuts",
        &[("CUTS", "10")],
    ),
    single_run(REPLAY, "replay::seeds", &[("SEEDS", "40")]),
];
/// It needs root.
const USER_RIGHTS: &[Detector] = &[single_run(
    "host",
    "copies::files_that_the_user_cannot_read_are_neither_copied_nor_removed",
    &[],
)];
const SWAP_ORDER: &[Detector] = &[single_run(
    "crash",
    "swap_order::swap_is_durable_before_database_stops",
    &[],
)];

pub const SEEDED_BUGS: &[SeededBug] = &[
    caught_by("leader-first", SIMULATION),
    caught_by("no-health-version", SIMULATION),
    caught_by("alive-voters-counted", SIMULATION),
    caught_by("any-term-permits", SIMULATION),
    caught_by("leader-change-is-loss", SIMULATION),
    caught_by("sick-waits-for-slot", SIMULATION),
    caught_by("timeout-frees-slot", SIMULATION),
    caught_by("wall-clock-deadlines", SIMULATION),
    caught_by("clock-stays-ahead", CORRECTED_CLOCK),
    caught_by("clock-goes-below-jump", CORRECTED_CLOCK),
    caught_by("old-generation-answers", SIMULATION),
    caught_by("lease-ignored", SIMULATION),
    caught_by("slot-unchecked", SIMULATION),
    caught_by("rollback-under-normal-gates", SIMULATION),
    caught_by("any-attempt", SIMULATION),
    caught_by("longest-loss-counts", SIMULATION),
    caught_by("quorum-ack-ignored", SIMULATION),
    caught_by("unknown-is-safe", SIMULATION),
    caught_by("no-restart-permit", SIMULATION),
    caught_by("drained-frees-slot", SIMULATION),
    caught_by("sickness-frees-slot", SIMULATION),
    caught_by("any-plan-permits", SIMULATION),
    caught_by("skipped-permits", SIMULATION),
    caught_by("rollback-target-moves", SIMULATION),
    // Derived from the required behavior alone, without looking at the suites.
    caught_by("permit-gates-unchecked", SIMULATION),
    caught_by("revert-past-boundary", SIMULATION),
    caught_by("stale-rejoin", SIMULATION),
    caught_by("silence-is-sickness", SIMULATION),
    caught_by("mixed-is-rolled-back", SIMULATION),
    caught_by("start-not-locked", SIMULATION),
    caught_by("approvals-ignored", SIMULATION),
    caught_by("cache-floor-falls", SIMULATION),
    caught_by("writes-behind-the-fence", SIMULATION),
    caught_by("fence-stays-up", SIMULATION),
    caught_by("backups-not-awaited", SIMULATION),
    caught_by("back-past-no-return", SIMULATION),
    caught_by("quarantine-ignored", SIMULATION),
    caught_by("older-metadata-counts", SIMULATION),
    // Operator controls and guarantees to clients.
    caught_by("hold-ignored", SIMULATION),
    caught_by("any-hold-released", SIMULATION),
    caught_by("window-ignored", SIMULATION),
    caught_by("window-end-ignored", SIMULATION),
    caught_by("canary-does-not-pause", SIMULATION),
    caught_by("canary-not-alone", SIMULATION),
    caught_by("drain-never-expires", SIMULATION),
    caught_by("override-opens-all", SIMULATION),
    caught_by("stale-preview-accepted", SIMULATION),
    caught_by("checks-no-ignored", SIMULATION),
    caught_by("checks-silence-passes", SIMULATION),
    caught_by("failed-hook-ignored", SIMULATION),
    caught_by("hooks-on-the-way-back", SIMULATION),
    caught_by("outsider-approves", SIMULATION),
    caught_by("participant-not-awaited", SIMULATION),
    caught_by("ended-approval-counts", SIMULATION),
    caught_by("revoked-token-obeyed", SIMULATION),
    caught_by("budget-for-each-plan", SIMULATION),
    caught_by("residency-misread", SIMULATION),
    caught_by("abort-ignored", SIMULATION),
    caught_by("cache-barrier-skipped", SIMULATION),
    caught_by("common-floor-ignored", SIMULATION),
    caught_by("no-drain-grace", SIMULATION),
    caught_by("writes-given-up", SIMULATION),
    caught_by("foreign-word-obeyed", SIMULATION),
    caught_by("secret-in-refusal", SIMULATION),
    caught_by("file-edited-after-start", SIMULATION),
    caught_by("editor-approves", SIMULATION),
    caught_by("token-taken-over", SIMULATION),
    caught_by("old-secret-stays", SIMULATION),
    caught_by("rotator-forgotten", SIMULATION),
    caught_by("other-labels-lost", SIMULATION),
    caught_by("fix-skips-hard-fork", RESTRICTIONS),
    caught_by("approvers-dropped-silently", RESTRICTIONS),
    caught_by("restore-forgets-rejection", RESTRICTIONS),
    // Bugs in the host agent and in the layers below the replicated decisions.
    caught_by("second-look-skipped", SIMULATION),
    caught_by("left-drained", SIMULATION),
    caught_by("rename-assumed", SIMULATION),
    caught_by("new-file-stays", SIMULATION),
    caught_by("soak-ignored", SIMULATION),
    caught_by("keys-forgotten", CHAOS),
    caught_by("stale-reads", CHAOS),
    caught_by("recovery-accepts-loss", WITH_DATA),
    caught_by("unknown-count-passes", WITH_DATA),
    caught_by("live-count-compared", WITH_DATA),
    caught_by("fence-assumed", WITH_DATA),
    caught_by("files-not-saved", WITH_DATA),
    caught_by("missing-data-serves", WITH_DATA),
    caught_by("import-skipped", WITH_DATA),
    caught_by("lapse-unnoticed", MISSED_WRITES),
    caught_by("reboot-raises-false-alarm", REBOOT_ALARM),
    caught_by("unhealthy-stopped-together", WITH_QUORUM),
    caught_by("database-members-ignored", WITH_QUORUM),
    caught_by("missing-data-lacks-advice", WITH_DATA),
    caught_by("root-walks-data", USER_RIGHTS),
    caught_by("save-not-awaited", WITH_DATA),
    caught_by("stray-file-blocks", WITH_DATA),
    caught_by("unsaved-records-pass", WITH_DATA),
    caught_by("lower-count-fails", WITH_DATA),
    caught_by("final-loss-unreported", WITH_DATA),
    caught_by("unread-file-replaced", UNREAD_FILE),
    caught_by("collapse-passes-rehearsal", EMPTIED_MODEL),
    caught_by("collapsed-file-serves", EMPTIED_MODEL),
    caught_by("hidden-model-passes", HIDDEN_MODEL),
    caught_by("live-stop-unjudged", HIDDEN_MODEL),
    caught_by("refusal-leaves-node-down", LATE_REFUSAL),
    caught_by("running-log-judged", EMPTY_FILES),
    caught_by("stale-log-stays", UNREAD_LOG),
    caught_by("restore-keeps-newer-log", NEWER_LOG),
    caught_by("missing-route-passes", MISSING_ROUTE),
    caught_by("own-time-counts", WITH_DATA),
    caught_by("checks-get-no-time", SLOW_VERIFICATION),
    caught_by("late-host-quarantines", SLOW_VERIFICATION),
    caught_by("own-failure-quarantines", WITH_DATA),
    caught_by("unobserved-node-drained", UNTRUSTED),
    caught_by("alarm-disables-rollback", LATE_FAILURES),
    caught_by("no-rollback-at-exit", LATE_FAILURES),
    caught_by("export-dropped-while-failing", LATE_FAILURES),
    caught_by("crash-drops-copy", TORN_FILE),
    caught_by("crash-counts-as-save", LATE_FAILURES),
    caught_by("rejoin-starts-old-binary", WITH_MEMBERS),
    caught_by("fence-never-ends", WITH_FENCE),
    caught_by("fence-unexplained", WITH_FENCE),
    caught_by("settings-never-restored", RESTORED_SETTING),
    caught_by("settings-always-restored", KEPT_SETTING),
    caught_by("setting-quarantines", RESTORED_SETTING),
    caught_by("failed-handover-tolerated", WITH_PRIMARY),
    caught_by("new-primary-stopped", LATE_PROMOTION),
    caught_by("slow-load-quarantines", WITH_PRIMARY),
    caught_by("exited-release-awaited", CRASH_LOOP),
    caught_by("baseline-includes-release", FAILING_STATEMENTS),
    caught_by("skip-drain", DAEMONS),
    caught_by("old-copy-trusted", RESTORED),
    caught_by("digest-not-verified", DAMAGE),
    caught_by("rename-not-synced", SWAP_ORDER),
    caught_by("bytes-not-synced", SWAP_ORDER),
    caught_by("applied-apart", FAIL_POINTS),
    caught_by("log-not-synced", POWER_CUTS),
];

const fn caught_by(name: &'static str, detectors: &'static [Detector]) -> SeededBug {
    SeededBug { name, detectors }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::changes;
    use super::*;

    #[test]
    fn every_bug_is_listed_once_and_has_a_patch() {
        let patched: BTreeSet<_> = changes::all().map(|patch| patch.bug).collect();
        let listed: BTreeSet<_> = SEEDED_BUGS.iter().map(|bug| bug.name).collect();
        assert_eq!(listed, patched);
        assert_eq!(listed.len(), SEEDED_BUGS.len(), "a bug is listed twice");
        assert!(SEEDED_BUGS.len() >= 20 && SEEDED_BUGS.iter().all(|bug| !bug.detectors.is_empty()));
    }
}
