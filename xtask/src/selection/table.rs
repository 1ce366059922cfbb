//! The tests that have their own command, or that `cargo xtask test --real` must not run.

use super::BuildKind::{
    Replay, WithAegis, WithDatabases, WithLab, WithoutRaftAssertions, Workspace,
};
use super::Level::{Child, Ci, CiAndRelease, Manual, Release};
use super::Selection;

macro_rules! table {
    ($($command:literal: $level:expr, $build:expr, $binary:ident $pattern:literal $(, $name:ident = $value:literal)*;)*) => {
        &[$(Selection {
            command: $command,
            level: $level,
            build_kind: $build,
            binary: stringify!($binary),
            pattern: $pattern,
            variables: &[$((stringify!($name), $value)),*],
        }),*]
    };
}

/// A row is `COMMAND: LEVEL, BUILD, BINARY PATTERN, VARIABLES;`. [`Selection`] describes the columns.
pub const TABLE: &[Selection] = table! {
    "suites simulation": Ci, Workspace, simulation "seeds", SEEDS = "1000";
    "suites data-simulation": Ci, Workspace, simulation "recovery_with_data", SEEDS = "1000";
    "suites quorum-simulation": Ci, Workspace, simulation "recovery_with_quorum", SEEDS = "1000";
    "suites primary-simulation": Ci, Workspace, simulation "recovery_with_primary", SEEDS = "1000";
    "suites member-simulation": Ci, Workspace, simulation "recovery_with_members", SEEDS = "1000";
    "suites fence-simulation": Ci, Workspace, simulation "recovery_with_fence", SEEDS = "1000";
    "suites settings-simulation": Ci, Workspace, simulation "recovery_with_settings", SEEDS = "1000";
    "suites late-simulation": Ci, Workspace, simulation "recovery_with_late_failures", SEEDS = "1000";
    "suites restrictions-simulation": Ci, Workspace, simulation "restrictions::seeds", SEEDS = "10000";
    "suites replay": Release("replay"), Replay, cluster "replay::seeds", SEEDS = "500";
    "suites replay-determinism": Release("replay"), Replay, cluster "replay::same_seed_produces_same_trace";
    "suites cluster-chaos": CiAndRelease("chaos"), Workspace, cluster "chaos::real_time::rounds";
    "suites cluster-restores": Release("restores"), WithoutRaftAssertions, cluster "chaos::restores::rounds";
    "suites e2e": CiAndRelease("daemon-rounds"), Workspace, e2e "rounds::rounds";
    "suites data-rounds": Release("rounds"), WithAegis, e2e "rounds::data::random_rounds_do_no_harm";
    "suites good-rolls": Release("rounds"), WithAegis, e2e "rounds::data::good_rolls_raise_no_false_alarm";
    "suites good-rolls-under-load": Release("aegis"), WithAegis, e2e "rounds::under_load::good_rolls_survive_leader_kills", JOBS = "1", VERBOSE = "1";
    "suites habit-rounds": Release("habits"), WithLab, e2e "rounds::habits::random_rounds_do_no_harm";
    "suites alarm-rounds": Release("habits"), WithLab, e2e "rounds::alarms::random_rounds_raise_only_true_alarms";
    "suites caller-rounds": Release("habits"), WithLab, e2e "rounds::callers::random_rounds_are_safe_by_default";
    // `lab setups` leaves these slow tests to this suite.
    "suites shared-file-cuts": Release("habits"), WithLab, e2e "host_setups::power_cuts::*";
    "suites host-rounds": Release("hosts"), WithLab, e2e "rounds::hosts::random_rounds_do_no_harm";
    "suites late-rounds": Release("hosts"), WithLab, e2e "rounds::late::random_rounds_recover_from_late_failures";
    "suites service-files": Release("hosts"), WithLab, e2e "rounds::hosts::shipped_service_files_do_no_harm";
    "suites backups": Release("hosts"), WithLab, e2e "real_aegis::backups::long::*";
    "suites quorum-rounds": Release("rounds"), WithDatabases, e2e "rounds::quorum::random_rounds_do_no_harm", ROUNDS = "40";
    "suites profiles": Release("profiles"), WithDatabases, e2e "profiles::*";
    "suites aegis-statements": Release("aegis"), WithAegis, e2e "real_aegis::statements::*";
    "suites aegis-roll": Release("aegis"), WithAegis, e2e "real_aegis::rolls::roll_and_rollback_lose_nothing";
    "suites aegis-interrupted": Release("aegis"), WithAegis, e2e "real_aegis::rolls::roll_survives_an_interrupted_export_and_import";
    "suites aegis-quorum-loss": Release("aegis"), WithAegis, e2e "real_aegis::rolls::rollback_after_a_quorum_loss_needs_no_operator";
    "suites endurance": Release("endurance"), Workspace, e2e "endurance::*";
    "suites window-hours": Release("endurance"), Workspace, e2e "signed_releases::cluster_follows_repository_within_window_hours";
    "suites namespaces": Ci, Workspace, e2e "namespaces::cuts";
    "suites week": Release("endurance"), Workspace, e2e "week::week_of_operations_fails_no_request";
    "suites power-cuts": Release("disks"), Workspace, crash "power_cuts::acknowledged_writes_survive_power_cuts", CUTS = "100";
    "suites member-disk": Release("disks"), Workspace, crash "member_disk::full_disk_stops_member_without_losing_writes";
    // `LABELS` crashes at every fail point instead of a sample.
    "suites points-rolls": CiAndRelease("fail-points"), Workspace, crash "fail_points::rolls::roll_recovers_from_each_fail_point", LABELS = "all";
    "suites points-forming": CiAndRelease("fail-points"), Workspace, crash "fail_points::bootstrap::init_and_join_recover_from_each_fail_point", LABELS = "all";
    "suites points-behind": CiAndRelease("fail-points"), Workspace, crash "fail_points::snapshot_install::snapshot_install_recovers_from_each_fail_point", LABELS = "all";
    "suites points-deposed": CiAndRelease("fail-points"), Workspace, crash "fail_points::log_truncation::log_truncation_recovers_from_each_fail_point", LABELS = "all";
    // `SYSCALLS` injects a fault at every system call instead of a sample.
    "suites calls-update": CiAndRelease("fail-points"), Workspace, crash "syscalls::update_is_atomic_at_every_system_call", SYSCALLS = "all";
    "suites calls-rollback": CiAndRelease("fail-points"), Workspace, crash "syscalls::rollback_is_atomic_at_every_system_call", SYSCALLS = "all";
    "suites awaits-update": Ci, Workspace, crash "cancellation::update_is_atomic_when_dropped_at_any_await";
    "suites awaits-rollback": Ci, Workspace, crash "cancellation::rollback_is_atomic_when_dropped_at_any_await";
    "suites swap-order": Ci, Workspace, crash "swap_order::swap_is_durable_before_database_stops";
    "suites fuzz-entries": Ci, Workspace, fuzz "targets::entries::entries";
    "suites fuzz-rows": Ci, Workspace, fuzz "targets::rows::rows";
    "suites fuzz-images": Ci, Workspace, fuzz "targets::images::images";
    "suites fuzz-ledgers": Ci, Workspace, fuzz "targets::ledgers::ledgers_of_hosts";
    "suites fuzz-raft": Ci, Workspace, fuzz "targets::messages::raft_bodies";
    "suites fuzz-peers": Ci, Workspace, fuzz "targets::messages::peer_bodies";
    "suites fuzz-settings": Ci, Workspace, fuzz "targets::configuration::configuration";
    "suites fuzz-texts": Ci, Workspace, fuzz "targets::texts::texts";
    "suites fuzz-manifests": Ci, Workspace, fuzz "targets::manifests::manifests";
    "suites fuzz-archives": Ci, Workspace, fuzz "targets::archives::archives";
    "suites fuzz-requests": Ci, Workspace, fuzz "targets::requests::requests";
    // `EXAMPLES` counts random requests per API operation, beyond those derived from the OpenAPI description.
    "suites schema-admin": Release("schema"), Workspace, fuzz "schema::schema_as_an_administrator", EXAMPLES = "100";
    "suites schema-viewer": Release("schema"), Workspace, fuzz "schema::schema_as_a_viewer", EXAMPLES = "100";
    "suites full-disk": Ci, Workspace, crash "full_disk::update_on_full_disk_is_atomic_and_resumes";
    "suites bit-flips": Ci, Workspace, crash "bit_flips::flipped_bit_is_detected_before_use";
    "suites damaged-host": Ci, Workspace, crash "corrupt_files::daemon_reports_or_repairs_corrupt_files", FLIPS = "3";

    "crash-matrix": Release("crash-matrix"), Workspace, e2e "crash_matrix::every_cell";
    "real-aegis": Release("aegis"), WithAegis, e2e "real_aegis::under_load::good_and_bad_releases_fail_no_request";
    "lab setups": Release("setups"), WithLab, e2e "*host_setups*";
    "lab upgrade": Release("package-upgrade"), WithLab, e2e "real_aegis::package_upgrade::*";
    "lab systemd --data": Release("systemd"), WithLab, e2e "real_aegis::packaged::*", MANAGER = "systemd";
    "lab pm2 --data": Release("pm2"), WithLab, e2e "real_aegis::packaged::*", MANAGER = "pm2";
    // The modules `upgrade` and `real_aegis::upgrade`. The command skips the tests of `lab upgrade`.
    "upgrade": Release("upgrade"), WithAegis, e2e "*upgrade::*";
    // The part runs these as `LONG_SEARCHES`.
    "": Release("simulation"), Workspace, simulation "*";

    // Time until an update continues after the leader is killed.
    "measure failover": Manual, Workspace, e2e "measure::failover::failover";
    // Duration of a planned leadership transfer.
    "measure handoff": Manual, Workspace, e2e "measure::leadership::handoff";
    // Time that a node is out of the load balancer's rotation.
    "measure away": Manual, WithAegis, e2e "real_aegis::rotation_time::small";
    // The same with 300 MB of data.
    "measure away-large": Manual, WithAegis, e2e "real_aegis::rotation_time::large";
    // The same with little data, under PM2.
    "measure away-pm2": Manual, WithAegis, e2e "real_aegis::rotation_time::small_under_pm2";
    // Time behind the fence with 1,000 secrets, and with 500 small ones beside a large one.
    "measure away-secrets": Manual, WithAegis, e2e "real_aegis::rotation_time::secrets::thousand";
    "measure away-secrets": Manual, WithAegis, e2e "real_aegis::rotation_time::secrets::small_beside_a_large_one";
    "measure away-secrets": Manual, WithAegis, e2e "real_aegis::rotation_time::secrets::small_beside_several_large_ones";
    // Time behind the fence with a full audit log, and the size of the copy.
    "measure away-audit-log": Manual, WithAegis, e2e "real_aegis::rotation_time::audit_log::full";
    // Failed requests and the longest wait without a load balancer.
    "measure direct": Manual, WithAegis, e2e "real_aegis::rotation_time::direct::clients";
    // Time and memory of a rollback that converts documents.
    "measure conversion": Manual, WithAegis, e2e "real_aegis::rotation_time::conversion::documents_10000";
    "measure conversion": Manual, WithAegis, e2e "real_aegis::rotation_time::conversion::documents_100000";
    // Unrequested elections under load.
    "measure calm": Manual, Workspace, e2e "measure::leadership::calm";
    "measure idle": Manual, Workspace, e2e "measure::idle::idle";
    // Time for three hosts to download a large release.
    "measure sharing": Manual, Workspace, e2e "measure::sharing::sharing";
    // Cost of a trial run of a release on a copy of the data.
    "measure rehearsal": Manual, WithAegis, e2e "real_aegis::rehearsal_cost::measure";
    // Time and memory of `node backup` and `node restore`.
    "measure backup": Manual, WithLab, e2e "real_aegis::backups::measure";
    // Effect on write throughput of clients that watch a plan.
    "measure watchers": Manual, Workspace, api "watchers::watchers";
    // Cost of each everyday command with ten times the usual history.
    "measure everyday": Manual, Workspace, e2e "measure::everyday::everyday";
    // Status latency and restart time after many plans.
    "measure history": Manual, Workspace, api "growth::history";
    "measure page": Manual, Workspace, e2e "measure::page::page";
    "measure page": Manual, Workspace, api "screenshots::page";
    "measure crowd": Manual, Workspace, api "growth::an_hour_with_a_thousand_nodes";
    // `bench` runs these and some of the above one by one, because it parses their output.
    "bench": Manual, Workspace, e2e "measure::*";
    "bench": Manual, Workspace, cluster "measure::*";
    "bench": Manual, Workspace, api "growth::*";
    "fixture": Manual, Workspace, compat "record::record_fixture";
    "fixture --host": Manual, WithLab, e2e "real_aegis::host_files::record_fixture";
    "": Manual, Workspace, api "screenshots::readme";
    "": Manual, Workspace, interfaces "record";

    "": Child, Workspace, crash "syscalls::child_body";
    "": Child, Workspace, e2e "*::isolated_round";
    "": Child, Workspace, e2e "rounds::callers::library::child";
    "": Child, Workspace, group "crash::child";
    "": Child, Workspace, host "managers::below_systemd";
    "": Child, Workspace, host "test_host::daemon_body";
    "": Child, Workspace, host "test_host::supervisor_body";
    "": Child, Workspace, library "*::child";
    "": Child, Workspace, library "snapshot_approvals::every_voter_approves";
    "": Child, Workspace, library "snapshot_approvals::proposal_is_refused";
    "": Child, Workspace, library "snapshot_approvals::queued_proposal_expires";
};
