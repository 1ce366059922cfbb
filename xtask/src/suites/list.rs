//! The long-running test suites that `cargo xtask suites` can run. CI runs at most a short version
//! of each.

/// One long-running test in a test binary.
pub struct Suite {
    pub name: &'static str,
    pub executable: &'static str,
    /// The name of a test, or of a module if it ends with `::`.
    pub test: &'static str,
    /// Environment variables for a full run. Command-line flags override them.
    pub variables: &'static [(&'static str, &'static str)],
    pub build_kind: BuildKind,
}

/// How a suite's test binary is built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BuildKind {
    /// With the rest of the workspace.
    Workspace,
    /// With the rest of the workspace, and with both versions of `aegis-server`.
    WithAegis,
    /// Like `WithAegis`, and with the package and the lab's tools.
    WithLab,
    /// With the rest of the workspace, and with the tested versions of etcd and Valkey.
    WithDatabases,
    /// Separately, with the flags for deterministic replay.
    Replay,
    /// Without openraft's debug assertions, like a packaged build. Ignores `--release`.
    WithoutRaftAssertions,
}

const MANY_SEEDS: &[(&str, &str)] = &[("SEEDS", "1000")];
/// Crash at every fail point instead of a sample.
const ALL_LABELS: &[(&str, &str)] = &[("LABELS", "all")];
/// Random requests per API operation, in addition to those derived from the OpenAPI description.
const MANY_EXAMPLES: &[(&str, &str)] = &[("EXAMPLES", "100")];
/// Inject a fault at every system call instead of a sample.
const ALL_CALLS: &[(&str, &str)] = &[("SYSCALLS", "all")];

/// The arguments of `suite` are its name, the test binary, the test and the environment variables.
pub const SUITES: &[Suite] = &[
    suite("simulation", "simulation", "seeds", MANY_SEEDS),
    suite(
        "data-simulation",
        "simulation",
        "recovery_with_data",
        MANY_SEEDS,
    ),
    suite(
        "quorum-simulation",
        "simulation",
        "recovery_with_quorum",
        MANY_SEEDS,
    ),
    suite(
        "primary-simulation",
        "simulation",
        "recovery_with_primary",
        MANY_SEEDS,
    ),
    suite(
        "member-simulation",
        "simulation",
        "recovery_with_members",
        MANY_SEEDS,
    ),
    suite(
        "fence-simulation",
        "simulation",
        "recovery_with_fence",
        MANY_SEEDS,
    ),
    suite(
        "settings-simulation",
        "simulation",
        "recovery_with_settings",
        MANY_SEEDS,
    ),
    Suite {
        build_kind: BuildKind::Replay,
        ..suite("replay", "replay", "replay::seeds", &[("SEEDS", "500")])
    },
    Suite {
        build_kind: BuildKind::Replay,
        ..suite(
            "replay-determinism",
            "replay",
            "replay::same_seed_produces_same_trace",
            &[],
        )
    },
    suite("cluster-chaos", "cluster", "chaos::real_time::rounds", &[]),
    Suite {
        build_kind: BuildKind::WithoutRaftAssertions,
        ..suite(
            "cluster-restores",
            "cluster",
            "chaos::restores::rounds",
            &[],
        )
    },
    suite("e2e", "e2e", "rounds::rounds", &[]),
    Suite {
        build_kind: BuildKind::WithAegis,
        ..suite(
            "data-rounds",
            "e2e",
            "rounds::data::random_rounds_do_no_harm",
            &[],
        )
    },
    Suite {
        build_kind: BuildKind::WithAegis,
        ..suite(
            "good-rolls",
            "e2e",
            "rounds::data::good_rolls_raise_no_false_alarm",
            &[],
        )
    },
    Suite {
        build_kind: BuildKind::WithAegis,
        ..suite(
            "good-rolls-under-load",
            "e2e",
            "rounds::under_load::good_rolls_survive_leader_kills",
            &[("JOBS", "1"), ("VERBOSE", "1")],
        )
    },
    Suite {
        build_kind: BuildKind::WithLab,
        ..suite(
            "habit-rounds",
            "e2e",
            "rounds::habits::random_rounds_do_no_harm",
            &[],
        )
    },
    Suite {
        build_kind: BuildKind::WithLab,
        ..suite("shared-file-cuts", "e2e", crate::lab::POWER_CUT_TESTS, &[])
    },
    Suite {
        build_kind: BuildKind::WithLab,
        ..suite(
            "host-rounds",
            "e2e",
            "rounds::hosts::random_rounds_do_no_harm",
            &[],
        )
    },
    Suite {
        build_kind: BuildKind::WithDatabases,
        ..suite(
            "quorum-rounds",
            "e2e",
            "rounds::quorum::random_rounds_do_no_harm",
            &[("ROUNDS", "40")],
        )
    },
    Suite {
        build_kind: BuildKind::WithDatabases,
        ..suite("profiles", "e2e", "profiles::", &[])
    },
    Suite {
        build_kind: BuildKind::WithAegis,
        ..suite("aegis-statements", "e2e", "real_aegis::statements::", &[])
    },
    Suite {
        build_kind: BuildKind::WithAegis,
        ..suite(
            "aegis-roll",
            "e2e",
            "real_aegis::rolls::roll_and_rollback_lose_nothing",
            &[],
        )
    },
    Suite {
        build_kind: BuildKind::WithAegis,
        ..suite(
            "aegis-interrupted",
            "e2e",
            "real_aegis::rolls::roll_survives_an_interrupted_export_and_import",
            &[],
        )
    },
    Suite {
        build_kind: BuildKind::WithAegis,
        ..suite(
            "aegis-quorum-loss",
            "e2e",
            "real_aegis::rolls::rollback_after_a_quorum_loss_needs_no_operator",
            &[],
        )
    },
    suite("endurance", "e2e", "endurance::", &[]),
    suite(
        "window-hours",
        "e2e",
        "signed_releases::cluster_follows_repository_within_window_hours",
        &[],
    ),
    suite("namespaces", "e2e", "namespaces::cuts", &[]),
    suite(
        "week",
        "e2e",
        "week::week_of_operations_fails_no_request",
        &[],
    ),
    suite(
        "power-cuts",
        "crash",
        "power_cuts::acknowledged_writes_survive_power_cuts",
        &[("CUTS", "100")],
    ),
    suite(
        "member-disk",
        "crash",
        "member_disk::full_disk_stops_member_without_losing_writes",
        &[],
    ),
    suite(
        "points-rolls",
        "crash",
        "fail_points::rolls::roll_recovers_from_each_fail_point",
        ALL_LABELS,
    ),
    suite(
        "points-forming",
        "crash",
        "fail_points::bootstrap::init_and_join_recover_from_each_fail_point",
        ALL_LABELS,
    ),
    suite(
        "points-behind",
        "crash",
        "fail_points::snapshot_install::snapshot_install_recovers_from_each_fail_point",
        ALL_LABELS,
    ),
    suite(
        "points-deposed",
        "crash",
        "fail_points::log_truncation::log_truncation_recovers_from_each_fail_point",
        ALL_LABELS,
    ),
    suite(
        "calls-update",
        "crash",
        "syscalls::update_is_atomic_at_every_system_call",
        ALL_CALLS,
    ),
    suite(
        "calls-rollback",
        "crash",
        "syscalls::rollback_is_atomic_at_every_system_call",
        ALL_CALLS,
    ),
    suite(
        "awaits-update",
        "crash",
        "cancellation::update_is_atomic_when_dropped_at_any_await",
        &[],
    ),
    suite(
        "awaits-rollback",
        "crash",
        "cancellation::rollback_is_atomic_when_dropped_at_any_await",
        &[],
    ),
    suite(
        "swap-order",
        "crash",
        "swap_order::swap_is_durable_before_database_stops",
        &[],
    ),
    suite("fuzz-entries", "fuzz", "targets::entries::entries", &[]),
    suite("fuzz-rows", "fuzz", "targets::rows::rows", &[]),
    suite("fuzz-images", "fuzz", "targets::images::images", &[]),
    suite(
        "fuzz-ledgers",
        "fuzz",
        "targets::ledgers::ledgers_of_hosts",
        &[],
    ),
    suite("fuzz-raft", "fuzz", "targets::messages::raft_bodies", &[]),
    suite("fuzz-peers", "fuzz", "targets::messages::peer_bodies", &[]),
    suite(
        "fuzz-settings",
        "fuzz",
        "targets::configuration::configuration",
        &[],
    ),
    suite("fuzz-texts", "fuzz", "targets::texts::texts", &[]),
    suite(
        "fuzz-manifests",
        "fuzz",
        "targets::manifests::manifests",
        &[],
    ),
    suite("fuzz-archives", "fuzz", "targets::archives::archives", &[]),
    suite("fuzz-requests", "fuzz", "targets::requests::requests", &[]),
    suite(
        "schema-admin",
        "fuzz",
        "schema::schema_as_an_administrator",
        MANY_EXAMPLES,
    ),
    suite(
        "schema-viewer",
        "fuzz",
        "schema::schema_as_a_viewer",
        MANY_EXAMPLES,
    ),
    suite(
        "full-disk",
        "crash",
        "full_disk::update_on_full_disk_is_atomic_and_resumes",
        &[],
    ),
    suite(
        "bit-flips",
        "crash",
        "bit_flips::flipped_bit_is_detected_before_use",
        &[],
    ),
    suite(
        "damaged-host",
        "crash",
        "corrupt_files::daemon_reports_or_repairs_corrupt_files",
        &[("FLIPS", "3")],
    ),
];

const fn suite(
    name: &'static str,
    executable: &'static str,
    test: &'static str,
    variables: &'static [(&'static str, &'static str)],
) -> Suite {
    Suite {
        name,
        executable,
        test,
        variables,
        build_kind: BuildKind::Workspace,
    }
}
