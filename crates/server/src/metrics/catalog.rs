//! The name, labels and description of every metric. `docs/reference/metrics.md` is generated from
//! this file.
//!
//! A plan is one rolling operation on the databases, such as an update. In the metric names, `gate`
//! is a safety check, `needs_person` means that an operator must act, and `in_balancer` means that
//! the load balancer may send traffic to the node.

/// A metric family. Its name is a released interface.
#[derive(Debug)]
pub struct Metric {
    /// The name without the `aegis_updates_` prefix. A name that ends in `_total` is a counter, and
    /// any other is a gauge.
    pub name: &'static str,
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

/// Defines a `Metric` constant for each entry of the form `CONSTANT "name" [labels] "help";`.
macro_rules! catalog {
    ($($section:literal { $($constant:ident $name:literal [$($label:literal),*] $help:literal;)* })*) => {
        $($(pub(crate) const $constant: Metric = Metric { name: $name, labels: &[$($label),*], help: $help };)*)*

        /// The metrics by section of the manual.
        #[cfg(feature = "testing")]
        pub const SECTIONS: &[(&str, &[Metric])] = &[$(($section, &[$($constant),*]),)*];
    };
}

catalog! {
    "Daemon" {
        BUILD_INFO "build_info" ["version"] "Always 1. The label is the version of aegis-updates";
        IS_LEADER "is_leader" [] "1 on the leader";
        HAS_LEADER "has_leader" [] "1 if this daemon knows a leader";
        HISTORY_DIVERGED "history_diverged" [] "1 if the members' histories differ, which stops all plans";
        QUORUM_ACK_AGE "quorum_ack_age_seconds" []
            "Time since a majority last acknowledged the leader. Absent if unknown";
        APPLIED_INDEX "applied_index" [] "Last Raft log entry that this daemon applied";
        CERTIFICATE_EXPIRY_TIMESTAMP "certificate_expiry_timestamp_seconds" ["certificate"]
            "Unix time at which the `ca`, `member` or `api` certificate, or its chain, expires";
        CERTIFICATE_EXPIRY "certificate_expiry_seconds" []
            "Time until the API certificate expires. Absent without TLS";
        TOKEN_EXPIRY "token_expiry_seconds" [] "Time until the next valid token expires, excluding join tokens";
        REPOSITORY_EXPIRY "repository_expiry_seconds" ["role"]
            "Time until the release repository's `root`, `targets`, `snapshot` or `timestamp` metadata expires";
        CACHE_HIT_RATIO "cache_hit_ratio" [] "Fraction of this daemon's cache reads that were hits";
        ARTIFACT_BYTES "artifact_bytes_total" ["source"]
            "Bytes of releases and metadata received from an `origin`, a `member` or an `upload`";
    }
    "Local database" {
        NODE_INFO "node_info" ["node", "version"] "Always 1. The label is the running version";
        NODE_HEALTHY "node_healthy" ["node"] "1 if the database is healthy";
        NODE_IN_BALANCER "node_in_balancer" ["node"] "1 if the node may receive traffic";
        NODE_DRAINED "node_drained" ["node"] "1 if a plan has drained the node";
        NODE_DRIFTED "node_drifted" ["node"] "1 if the node has an external change that has not been accepted";
        NODE_DATA_MISSING "node_data_missing" ["node"]
            "Data models that lack records since the last restart. If there are any, the node is not ready";
        NODE_DATA_LOST "node_data_lost" ["node"] "Losses of data that no operator has accepted or acknowledged";
        LAST_BACKUP "node_last_backup_timestamp_seconds" ["node"]
            "Unix time at which the last successful `node backup` began. Absent if there was none";
        DISK_FREE "disk_free_bytes" ["node"] "Free space for releases and previous binaries";
        STEP_DURATION "step_duration_seconds" ["node", "step"]
            "Time in the current step, such as `Staging` or `Verifying`. Present only during a step";
    }
    "Plans" {
        PLAN_STATUS "plan_status" ["kind", "status"]
            "1 for an active plan. `kind` is `update`, `restart`, `drain` or `rollback`. `status` is `InProgress`, \
             `Paused` or `RollingBack`";
        PLAN_NODES "plan_nodes" ["state"] "Nodes of the active plans in each state, such as `Staged` or `Updated`";
        ROLLBACKS "rollback_total" ["class"]
            "Plans that switched to a rollback while active, by cause, such as `health_gate_failed` or \
             `quorum_lost`. Excludes rollbacks of plans that had ended";
    }
    "Leader only" {
        NEEDS_OPERATOR "needs_person" [] "Number of conditions that need an operator";
        NOTIFICATION_FAILING "notification_failing" ["receiver"]
            "1 while deliveries to the `webhook`, `slack`, `alertmanager` or `command` receiver fail";
        PLAN_WAITING "plan_waiting_seconds" ["code", "needs_person"]
            "Duration of each condition that `explain` reports";
        GATE_BLOCKED "gate_blocked_seconds" ["gate"]
            "For each check that blocks a plan, the time since a node of that plan last made progress";
    }
}
