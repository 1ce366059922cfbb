//! The flags that set a plan's strategy: its pace, timeouts and failure handling.
//!
//! The structs are serialized into the request, so their field names must match the API's. Omitted
//! flags keep the server's defaults.

use std::sync::LazyLock;

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::HookName;
use aegis_updates_model::plans::deadlines::{Deadlines, InFlight};
use aegis_updates_model::plans::max_unavailable::AtOnce;
use aegis_updates_model::plans::strategy::{
    OnHandoffFailure, OnNodeFailure, OnQuorumLoss, OnUnreachable, Order, Strategy,
};
use aegis_updates_model::plans::window::Window;
use clap::Args;
use serde::Serialize;
use serde_json::Value;

#[derive(Debug, Clone, Default, Args, Serialize)]
pub(crate) struct StrategyArgs {
    /// Allow this many nodes to be down at once: a number, a percentage or auto
    ///
    /// A percentage, such as 25%, applies to the whole cluster and is at least one node. `auto`
    /// uses more than one node only if a majority would survive one further failure.
    #[arg(long, value_name = "N")]
    max_unavailable: Option<AtOnce>,
    /// Keep at least this many databases healthy
    ///
    /// The default is a majority of the nodes, or all nodes minus --max-unavailable if that is
    /// fewer.
    #[arg(long, value_name = "N", hide = true)]
    min_available: Option<u32>,
    /// Update nodes by name or by zone, with the leader's node last
    #[arg(long, value_enum, hide = true)]
    order: Option<Order>,
    /// Update nodes only in this window, such as "mon-fri 02:00-04:00 Europe/Berlin" (default zone: UTC)
    ///
    /// The release is fetched immediately. A node's update starts only if it can finish inside the
    /// window.
    #[arg(long, value_name = "WINDOW")]
    window: Option<Window>,
    /// Pause after the first N nodes until you run `plan resume`
    #[arg(long, value_name = "N")]
    canary: Option<u32>,
    /// Choose what happens when a node fails
    #[arg(long, value_enum, value_name = "ACTION")]
    on_node_failure: Option<OnNodeFailure>,
    /// Choose what happens when a host is unreachable
    #[arg(long, value_enum, value_name = "ACTION", hide = true)]
    on_unreachable: Option<OnUnreachable>,
    /// Choose what happens after the cluster loses quorum
    ///
    /// Applies if quorum is lost for longer than `cluster.quorum_loss_grace`.
    #[arg(long, value_enum, value_name = "ACTION", hide = true)]
    on_quorum_loss: Option<OnQuorumLoss>,
    /// Choose what happens if the leader cannot transfer leadership
    ///
    /// The leader transfers leadership to another member before its own node is updated.
    #[arg(long, value_enum, value_name = "ACTION", hide = true)]
    on_handoff_failure: Option<OnHandoffFailure>,
    /// Proceed even if no database would be left serving
    ///
    /// A single-node cluster needs this flag.
    #[arg(long)]
    pub(crate) allow_downtime: bool,
    /// Proceed even if the settings or binary changed outside aegis-updates
    ///
    /// The restart applies edits of the unit or the ecosystem file. A rollback keeps these edits.
    /// Under PM2, they are reverted if the node fails before it serves clients.
    #[arg(long)]
    allow_drift: bool,
    /// Have each database write a backup before the first node is drained
    ///
    /// If a backup fails, the plan pauses. `rollback --restore` restores these backups. An Aegis
    /// backup is incomplete: in 0.2.6 and 0.3.0 it contains only keys and documents.
    #[arg(long)]
    snapshot: bool,
    /// Run this named hook on each host (repeatable)
    ///
    /// Each host defines the hook under `hooks.named.NAME` in its config.toml.
    #[arg(long = "hook", value_name = "NAME", hide = true)]
    hooks: Vec<HookName>,
    #[command(flatten)]
    deadlines: DeadlineArgs,
    /// Treat a host as unreachable after this long without contact (a hard fork waits only 20s
    /// unless you set this)
    #[arg(long, value_name = "DURATION", hide = true)]
    unreachable_after: Option<Millis>,
    /// Pause the plan if no node makes progress for this long
    #[arg(long, value_name = "DURATION", hide = true)]
    progress_deadline: Option<Millis>,
    /// Fail the plan if a rollback takes longer than this
    #[arg(long, value_name = "DURATION", hide = true)]
    rollback_deadline: Option<Millis>,
    /// Wait this long before rolling back after a loss of quorum
    ///
    /// During this time, an operator can prevent the rollback with `plan pause`.
    #[arg(long, value_name = "DURATION", hide = true)]
    rollback_notice: Option<Millis>,
}

impl StrategyArgs {
    /// Extends the default verify deadline by `extra`. A deadline that the operator has set is kept.
    pub(crate) fn with_longer_verification(mut self, extra: Millis) -> Self {
        let extended = Millis(Deadlines::default().verify.0.saturating_add(extra.0));
        self.deadlines.verify.get_or_insert(extended);
        self
    }
}

/// The strategy flags of an update, including those that a restart or a drain does not take.
#[derive(Debug, Clone, Default, Args, Serialize)]
pub(crate) struct ReleaseStrategyArgs {
    /// Allow a version older than the running one
    #[arg(long)]
    allow_downgrade: bool,
    /// Stop all nodes before starting any on the new release (causes downtime)
    ///
    /// Use this for a release that cannot run beside the old version. The nodes return to service
    /// only when all are healthy. If one fails, all are rolled back together.
    #[arg(long)]
    hard_fork: bool,
    #[command(flatten)]
    #[serde(flatten)]
    any: StrategyArgs,
}

#[derive(Debug, Clone, Default, Args, Serialize)]
pub(crate) struct DeadlineArgs {
    /// Require a node to stay healthy this long before moving on
    #[arg(long, value_name = "DURATION")]
    soak: Option<Millis>,
    /// Wait at most this long for load balancers to notice that a node is drained
    #[arg(long, value_name = "DURATION")]
    drain_grace: Option<Millis>,
    /// Wait at most this long for client connections to close
    #[arg(long = "drain-timeout", value_name = "DURATION", hide = true)]
    drain: Option<Millis>,
    /// Choose what happens to open client connections during a drain
    #[arg(long, value_name = "MODE", hide = true)]
    in_flight: Option<InFlight>,
    /// Wait at most this long for the database to save its data and stop
    #[arg(long = "stop-timeout", value_name = "DURATION")]
    stop: Option<Millis>,
    /// Wait at most this long for the new database process to start
    #[arg(long = "start-timeout", value_name = "DURATION", hide = true)]
    start: Option<Millis>,
    /// Wait at most this long for a node to be healthy on the new version
    #[arg(long = "verify-deadline", value_name = "DURATION", hide = true)]
    verify: Option<Millis>,
    /// Wait at most this long for a restarted node's peers to see it
    #[arg(long = "rejoin-deadline", value_name = "DURATION", hide = true)]
    rejoin: Option<Millis>,
    /// Wait at most this long for load balancers to return a node to rotation
    #[arg(long, value_name = "DURATION")]
    ready_settle: Option<Millis>,
    /// Fail an updated node if it stays unhealthy for this long
    #[arg(long, value_name = "DURATION", hide = true)]
    health_grace: Option<Millis>,
    /// Wait at most this long for a host to fetch and verify the release
    #[arg(long = "staging-deadline", value_name = "DURATION", hide = true)]
    staging: Option<Millis>,
}

/// Returns the default value of a strategy field, spelled as on the command line. Returns `None`
/// unless the default is a string or a number.
pub(crate) fn default_of(field: &str) -> Option<String> {
    // Each start of the binary calls this for every flag of every command.
    static DEFAULTS: LazyLock<Option<Value>> =
        LazyLock::new(|| serde_json::to_value(Strategy::default()).ok());
    let defaults = DEFAULTS.as_ref()?;
    let deadlines = defaults.get("deadlines").and_then(|inner| inner.get(field));
    match deadlines.or_else(|| defaults.get(field))? {
        Value::String(text) => Some(text.replace('_', "-")),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use aegis_updates_api::derive_request::{inherit_strategy, strategy_json};
    use aegis_updates_model::plans::strategy::{OnNodeFailure, Strategy};
    use clap::Parser;
    use serde_json::json;

    use super::ReleaseStrategyArgs;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        strategy: ReleaseStrategyArgs,
    }

    fn strategy(flags: &[&str]) -> Strategy {
        let words = ["test"].iter().chain(flags);
        let cli = TestCli::try_parse_from(words).expect("the flags should parse");
        serde_json::from_value(strategy_json(&cli.strategy))
            .expect("the flags should match the API's field names")
    }

    #[test]
    fn flags_map_to_api_fields_and_defaults() {
        let without_flags = strategy_json(&ReleaseStrategyArgs::default());
        assert_eq!(without_flags, json!({ "deadlines": {} }));
        assert_eq!(strategy(&[]), Strategy::default());
        let parsed = strategy(&[
            "--on-node-failure",
            "rollback-all",
            "--soak",
            "5s",
            "--drain-timeout",
            "7s",
            "--allow-downtime",
        ]);
        assert_eq!(parsed.on_node_failure, OnNodeFailure::RollbackAll);
        let deadlines = (parsed.deadlines.soak.0, parsed.deadlines.drain.0);
        assert_eq!(deadlines, (5_000, 7_000));
        assert!(parsed.allow_downtime && !parsed.allow_downgrade);
    }

    #[test]
    // A plan that replaces another inherits its strategy, except for `--allow-downgrade` and
    // `--hard-fork`, which apply to one plan only.
    fn successor_inherits_strategy_except_overrides_and_one_time_flags() {
        let previous = strategy(&["--soak", "5s", "--canary", "1", "--allow-downgrade"]);
        let overrides = json!({ "deadlines": { "stop": "9s" } });
        let successor_of = |previous| {
            serde_json::from_value::<Strategy>(inherit_strategy(previous, &[], overrides.clone()))
        };
        let deadline_flags = ["--soak", "5s", "--stop-timeout", "9s"];
        let expected = strategy(&[&deadline_flags[..], &["--canary", "1"]].concat());
        assert_eq!(successor_of(&previous).unwrap(), expected);
        let fork = strategy(&["--soak", "5s", "--hard-fork"]).normalized();
        assert_eq!(successor_of(&fork).unwrap(), strategy(&deadline_flags));
    }

    /// Every flag must match a strategy field, because the API rejects unknown fields.
    #[test]
    fn every_flag_is_known_to_the_api() {
        let all_flags = serde_json::to_value(ReleaseStrategyArgs::default())
            .expect("the flags should serialize");
        let strategy =
            serde_json::to_value(Strategy::default()).expect("the strategy should serialize");
        for (json_pointer, api_fields) in [("", &strategy), ("/deadlines", &strategy["deadlines"])]
        {
            let flags = all_flags
                .pointer(json_pointer)
                .and_then(|flags| flags.as_object());
            for flag in flags.expect("flags").keys() {
                assert!(api_fields.get(flag).is_some(), "{flag}");
            }
        }
    }
}
