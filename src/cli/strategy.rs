//! The flags of a plan's strategy, under the API's names. What is not given stays the server's default.

use clap::Args;
use serde::Serialize;
use serde_json::Value;

use crate::base::duration::Millis;
use crate::base::ids::NodeName;
use crate::plans::at_once::AtOnce;
use crate::plans::deadlines::InFlight;
use crate::plans::strategy::{
    OnHandoffFailure, OnNodeFailure, OnQuorumLoss, OnUnreachable, Order, Strategy,
};
use crate::plans::window::Window;

#[derive(Debug, Clone, Default, Args, Serialize)]
pub struct StrategyArgs {
    /// Nodes that may be down at once: a number, a share as in 25%, or auto, which takes at least one, and more as long
    /// as a majority is left even when another fails
    #[arg(long)]
    max_unavailable: Option<AtOnce>,
    /// Healthy databases that must stay
    #[arg(long, hide = true)]
    min_available: Option<u32>,
    /// Followers by name, or zone by zone; the leader's node last
    #[arg(long, value_enum, hide = true)]
    order: Option<Order>,
    /// Take nodes at these hours only (UTC), as in "sat,sun 02:00-04:00"; the release is fetched at once
    #[arg(long, value_name = "HOURS")]
    window: Option<Window>,
    /// So many nodes go first; the others follow when you type `plan resume`
    #[arg(long, value_name = "NODES")]
    canary: Option<u32>,
    /// What follows when a node fails: it goes back, all go back, or the plan pauses
    #[arg(long, value_enum)]
    on_node_failure: Option<OnNodeFailure>,
    /// What follows when a host does not answer
    #[arg(long, value_enum, hide = true)]
    on_unreachable: Option<OnUnreachable>,
    /// What follows when quorum was lost for longer than the cluster's grace
    #[arg(long, value_enum, hide = true)]
    on_quorum_loss: Option<OnQuorumLoss>,
    /// What follows when leadership cannot be handed over before the leader's node
    #[arg(long, value_enum, hide = true)]
    on_handoff_failure: Option<OnHandoffFailure>,
    /// For a cluster in which no second database could serve
    #[arg(long)]
    allow_downtime: bool,
    /// Also where a restart brings what no rollback undoes: other arguments, or a file that was changed by hand
    #[arg(long)]
    allow_drift: bool,
    /// Each database makes a backup of its own before the first node is taken
    #[arg(long)]
    snapshot: bool,
    /// Run this program of each host, by the name that it has in its configuration; may be given several times
    #[arg(long = "hook", value_name = "NAME", hide = true)]
    hooks: Vec<NodeName>,
    #[command(flatten)]
    deadlines: DeadlineArgs,
    /// How long a host may be silent before it counts as unreachable
    #[arg(long, hide = true)]
    unreachable_after: Option<Millis>,
    /// Without progress for so long the plan pauses
    #[arg(long, hide = true)]
    progress_deadline: Option<Millis>,
    /// What is not back by then ends the plan as failed
    #[arg(long, hide = true)]
    rollback_deadline: Option<Millis>,
    /// How long a person has to say no before lost quorum takes everything back
    #[arg(long, hide = true)]
    rollback_notice: Option<Millis>,
}

/// What only a release has to do with.
#[derive(Debug, Clone, Default, Args, Serialize)]
pub struct ReleaseStrategyArgs {
    /// Also a version below the running one
    #[arg(long)]
    allow_downgrade: bool,
    /// For a release that must never run beside the old one: all nodes stop, then all start
    #[arg(long)]
    hard_fork: bool,
    #[command(flatten)]
    #[serde(flatten)]
    any: StrategyArgs,
}

#[derive(Debug, Clone, Default, Args, Serialize)]
pub struct DeadlineArgs {
    /// How long a node must stay healthy before the next is taken
    #[arg(long)]
    soak: Option<Millis>,
    /// How long balancers get to notice
    #[arg(long, hide = true)]
    drain_grace: Option<Millis>,
    /// How long connections get to end
    #[arg(long = "drain-timeout", hide = true)]
    drain: Option<Millis>,
    /// What becomes of the work that clients have under way
    #[arg(long, hide = true)]
    in_flight: Option<InFlight>,
    /// How long the database gets to save and stop
    #[arg(long = "stop-timeout")]
    stop: Option<Millis>,
    /// How long the new process gets to appear
    #[arg(long = "start-timeout", hide = true)]
    start: Option<Millis>,
    /// How long it gets to be healthy on the new version
    #[arg(long = "verify-deadline", hide = true)]
    verify: Option<Millis>,
    /// How long the others get to see it again
    #[arg(long = "rejoin-deadline", hide = true)]
    rejoin: Option<Millis>,
    /// How long balancers get to come back
    #[arg(long, hide = true)]
    ready_settle: Option<Millis>,
    /// How long an updated node may be unhealthy before it has failed
    #[arg(long, hide = true)]
    health_grace: Option<Millis>,
    /// How long fetching and checking the binary may take
    #[arg(long = "staging-deadline", hide = true)]
    staging: Option<Millis>,
}

/// What a field of the strategy is where nobody says otherwise.
pub fn default_of(field: &str) -> Option<String> {
    let defaults = serde_json::to_value(Strategy::default()).ok()?;
    let deadlines = defaults.get("deadlines").and_then(|inner| inner.get(field));
    match deadlines.or_else(|| defaults.get(field))? {
        Value::String(text) => Some(text.replace('_', "-")),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::json;

    use super::ReleaseStrategyArgs;
    use crate::api::again::{given, inherited};
    use crate::plans::strategy::{OnNodeFailure, Strategy};

    #[derive(Parser)]
    struct Alone {
        #[command(flatten)]
        strategy: ReleaseStrategyArgs,
    }

    fn strategy(flags: &[&str]) -> Strategy {
        let words = ["test"].iter().chain(flags);
        let alone = Alone::try_parse_from(words).expect("well-formed");
        serde_json::from_value(given(&alone.strategy)).expect("the API's names")
    }

    #[test]
    fn flags_are_the_api_s_fields_and_absent_ones_its_defaults() {
        let none = given(&ReleaseStrategyArgs::default());
        assert_eq!(none, json!({ "deadlines": {} }));
        assert_eq!(strategy(&[]), Strategy::default());
        let asked = strategy(&[
            "--on-node-failure",
            "rollback-all",
            "--soak",
            "5s",
            "--drain-timeout",
            "7s",
            "--allow-downtime",
        ]);
        assert_eq!(asked.on_node_failure, OnNodeFailure::RollbackAll);
        let deadlines = (asked.deadlines.soak.0, asked.deadlines.drain.0);
        assert_eq!(deadlines, (5_000, 7_000));
        assert!(asked.allow_downtime && !asked.allow_downgrade);
    }

    #[test]
    fn a_successor_goes_the_same_way_but_for_what_is_typed_and_what_was_allowed_once() {
        let before = strategy(&["--soak", "5s", "--canary", "1", "--allow-downgrade"]);
        let typed = json!({ "deadlines": { "stop": "9s" } });
        let next = |before| serde_json::from_value::<Strategy>(inherited(before, typed.clone()));
        let times = ["--soak", "5s", "--stop-timeout", "9s"];
        let expected = strategy(&[&times[..], &["--canary", "1"]].concat());
        assert_eq!(next(&before).unwrap(), expected);
        let fork = strategy(&["--soak", "5s", "--hard-fork"]).completed();
        assert_eq!(next(&fork).unwrap(), strategy(&times));
    }

    /// Every flag has a field: what is left over would be refused.
    #[test]
    fn every_flag_is_known_to_the_api() {
        let whole = serde_json::to_value(ReleaseStrategyArgs::default()).expect("plain data");
        let strategy = serde_json::to_value(Strategy::default()).expect("plain data");
        for (at, known) in [("", &strategy), ("/deadlines", &strategy["deadlines"])] {
            let flags = whole.pointer(at).and_then(|flags| flags.as_object());
            for flag in flags.expect("flags").keys() {
                assert!(known.get(flag).is_some(), "{flag}");
            }
        }
    }
}
