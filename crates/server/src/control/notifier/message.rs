//! Builds the notification for a journal record, and its Slack and Alertmanager forms.

use aegis_updates_api::nodes::Hosts;
use aegis_updates_api::outcome::PlanOutcome;
use aegis_updates_api::timestamp::rfc3339;
use aegis_updates_cluster::advice::wait_reasons::describe_plan;
use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::journal::messages::{detail_suffix, status_verb};
use aegis_updates_cluster::journal::record::{Record, actor_name};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::address::redact_urls;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::spec::Kind;
use aegis_updates_model::releases::quarantine::Quarantine;
use serde::Serialize;
use serde_json::{Value, json};

/// The JSON body of a notification.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Message {
    /// The event's position in the journal. It is the same in every delivery attempt.
    pub id: String,
    pub cluster: String,
    pub event: &'static str,
    pub plan: Option<PlanId>,
    pub at_unix_ms: u64,
    pub text: String,
    /// Why the event happened, if it is a failure, a pause or a rollback.
    pub cause: Option<String>,
    pub by: String,
    pub reason: Option<String>,
    /// How many nodes have been out of rotation and for how long, to show the impact on clients.
    pub cost: Option<String>,
    /// The command to run for details.
    pub help: &'static str,
}

/// Builds the notification for a journal record, or returns `None` if the record is not a major
/// event.
pub fn message(state: &State, record: &Record) -> Option<Message> {
    let (event, help) = match &record.fact {
        Fact::PlanStatus { from, to, .. } => match (from.as_str(), to.as_str()) {
            ("Pending", "InProgress") => ("plan_began", "aegis-updates watch"),
            (_, "Paused") => ("plan_paused", "aegis-updates status"),
            (_, "RollingBack") => ("plan_goes_back", "aegis-updates watch"),
            (_, "Completed") => ("plan_completed", "aegis-updates status"),
            (_, "RolledBack") => ("plan_rolled_back", "aegis-updates status"),
            (_, "Failed") => ("plan_failed", "aegis-updates status"),
            (_, "Cancelled") => ("plan_cancelled", "aegis-updates status"),
            _ => return None,
        },
        // The host of a drained node is expected to go down.
        Fact::CutOff { plan, .. }
            if state
                .plans
                .get(plan)
                .is_some_and(|plan| plan.kind != Kind::Drain) =>
        {
            ("host_unreachable", "aegis-updates status")
        }
        Fact::NodeFailing { .. } => ("node_failing", "aegis-updates status"),
        Fact::NodeRecovered { .. } => ("node_recovered", "aegis-updates status"),
        Fact::QuorumLost { .. } => ("quorum_lost", "aegis-updates status"),
        Fact::BuildersDisagree { .. } => ("builders_disagree", "aegis-updates status"),
        Fact::Quarantined { sha256, .. } if !nodes_on_revoked(state, sha256).is_empty() => {
            ("release_revoked", "aegis-updates status")
        }
        Fact::DataLost { .. } => ("data_lost", "aegis-updates status"),
        Fact::Alarm { .. } => ("alarm", "aegis-updates journal list"),
        _ => return None,
    };
    let (plan_id, _) = record.fact.about();
    let plan = plan_id.and_then(|id| state.plans.get(&id));
    // Describe the plan, because its ID alone means little to the recipient of an alert.
    let text = match (&record.fact, plan) {
        (
            Fact::PlanStatus {
                from, to, detail, ..
            },
            Some(plan),
        ) => {
            format!(
                "{} ({}) {}{}",
                subject(plan),
                plan.id,
                status_verb(from, to),
                detail_suffix(detail)
            )
        }
        (
            Fact::Quarantined {
                version,
                sha256,
                why,
            },
            _,
        ) => {
            let nodes = format_names(&nodes_on_revoked(state, sha256));
            format!("release {version} is on {nodes}, and {why}")
        }
        (other, Some(plan)) => format!("{} ({}): {}", subject(plan), plan.id, other.sentence()?),
        (other, None) => other.sentence()?,
    };
    let cause = match &record.fact {
        Fact::PlanStatus { detail, .. } => detail.clone().or_else(|| record.reason.clone()),
        other => other.sentence(),
    };
    let cost = plan.filter(|_| event != "plan_began");
    let cost = cost.and_then(|plan| describe_impact(state, plan));
    let cluster = state.head.cluster.as_ref();
    Some(Message {
        id: format!("{}.{}", record.index, record.ordinal),
        cluster: cluster.map_or_else(String::new, |cluster| cluster.id.clone()),
        event,
        at_unix_ms: record.wall_ms,
        plan: plan_id,
        text: redact_urls(&text),
        cause: cause.as_deref().map(redact_urls),
        by: actor_name(&record.actor).to_owned(),
        reason: record.reason.as_deref().map(redact_urls),
        cost,
        help,
    })
}

/// Returns the nodes that run this binary or would start it, if its release is revoked.
fn nodes_on_revoked<'a>(state: &'a State, sha256: &Digest) -> Vec<&'a str> {
    let entry = state.quarantine.get(sha256);
    if !entry.is_some_and(Quarantine::is_revoked) {
        return Vec::new();
    }
    let nodes = state
        .nodes
        .values()
        .filter(|node| [node.database.digest, node.database.installed].contains(&Some(*sha256)));
    nodes.map(|node| node.name.as_str()).collect()
}

fn subject(plan: &Plan) -> String {
    let names: Vec<&str> = plan.nodes.keys().map(NodeName::as_str).collect();
    match plan.kind {
        Kind::Update | Kind::Rollback => describe_plan(plan),
        Kind::Restart | Kind::Drain => {
            format!("{} of {}", describe_plan(plan), format_names(&names))
        }
    }
}

fn describe_impact(state: &State, plan: &Plan) -> Option<String> {
    let mut plan = plan.clone();
    // Include nodes that are still out of rotation, which the plan has not counted yet.
    if !plan.status.is_final() {
        // `run_ms` is the replicated clock, which advances only while the cluster has a quorum.
        plan.finalize_cost(state.run_ms());
    }
    let (peak_nodes, longest) = (
        plan.cost.max_out_of_rotation,
        format_duration(plan.cost.longest_out_of_rotation_ms),
    );
    let node_count = state.nodes.len();
    (peak_nodes > 0).then(|| {
        format!("out of service: up to {peak_nodes} of {node_count} nodes at a time, for at most {longest}")
    })
}

impl Message {
    /// Turns the notification of a plan that has completed with a loss into an alert.
    pub fn with_outcome(mut self, state: &State, hosts: &Hosts) -> Self {
        let plan = self.plan.and_then(|id| state.plans.get(&id));
        let plan = plan.filter(|_| self.event == "plan_completed");
        let plan = plan.map(|it| aegis_updates_api::plan::Plan::with_hosts(it, state, hosts));
        if let Some(plan) = plan.filter(|it| it.outcome == PlanOutcome::CompletedWithLoss) {
            self.event = "plan_lost_data";
            let headline = LostData::headline(plan.losses.values().flatten());
            self.text += &format!(" with {headline}");
            self.cause = plan.describe_losses();
        }
        self
    }

    /// Returns the body for a Slack incoming webhook.
    pub fn to_slack(&self) -> Value {
        let text = format!("*{}*: {}\nNext: `{}`", self.cluster, self.text, self.help);
        // Slack would read `<!channel>` or a link in text that came from a log line.
        json!({ "text": text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;") })
    }

    /// Returns the body for `POST /api/v2/alerts`. The alert has no end time, so Alertmanager
    /// resolves it after its `resolve_timeout`.
    pub fn to_alertmanager(&self) -> Value {
        let is_routine = matches!(
            self.event,
            "plan_began" | "plan_completed" | "plan_cancelled" | "node_recovered"
        );
        json!([{
            "labels": {
                "alertname": "AegisUpdatesEvent",
                "severity": if is_routine { "info" } else { "page" },
                "cluster": self.cluster,
                "event": self.event,
                "id": self.id,
                "plan": self.plan.map(|plan| plan.to_string()).unwrap_or_default(),
            },
            "annotations": {
                "summary": self.text,
                "cause": self.cause.as_deref().unwrap_or_default(),
                "next_command": self.help,
            },
            "startsAt": rfc3339(self.at_unix_ms),
        }])
    }
}
