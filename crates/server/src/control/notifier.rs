//! Sends notifications of major events, such as a plan (a rolling update) that starts, pauses,
//! rolls back or ends, to a webhook or a local command.
//!
//! The events come from the journal, the cluster's audit log. The leader delivers them in order and
//! retries each until it is accepted or a day old. It records its position (the cursor) in the
//! cluster state, so that the next leader resumes there. A message can be delivered more than once,
//! and then has the same ID.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_api::member::Order;
use aegis_updates_core::base::duration::format_duration;
use aegis_updates_core::base::ids::NodeName;
use aegis_updates_core::base::text::format_names;
use aegis_updates_core::decision::wait_reasons::describe_plan;
use aegis_updates_core::journal::fact::Fact;
use aegis_updates_core::journal::messages::{detail_suffix, status_verb};
use aegis_updates_core::journal::record::{Record, actor_name};
use aegis_updates_core::plans::plan::Plan;
use aegis_updates_core::plans::spec::Kind;
use aegis_updates_core::state_machine::commands::RecordNotified;
use aegis_updates_core::state_machine::state::State;
use aegis_updates_host::subprocess;
use aegis_updates_http_client::{TlsTrust, builder, root_cause};
use aws_lc_rs::hmac;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;

use super::member_service::MemberService;
use super::service::{JournalCursor, StateService as _, StatusService as _};

/// How often the journal is checked for new records.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The poll interval until the first cursor is recorded. Events before that cursor are never sent,
/// so a longer interval could miss a plan that starts right away.
const INITIAL_POLL_INTERVAL: Duration = Duration::from_millis(50);
const PAGE_SIZE: usize = 256;
/// The time limit for the webhook request, and for the command.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
/// Events older than this are dropped, because they are no longer worth alerting on.
const STALE_MS: u64 = 24 * 3_600_000;
/// The header with the timestamp and the signature, a hex-encoded HMAC-SHA256 of `TIME.BODY`.
const SIGNATURE_HEADER: &str = "x-aegis-updates-signature";

/// The `[notify]` section of the configuration. It must be the same on every host, because any host
/// can become the leader. It involves secrets, so it is not replicated through the log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NotifyConfig {
    /// A file that contains the webhook URL.
    pub url_file: Option<PathBuf>,
    /// A file that contains the key for signing webhook requests.
    pub secret_file: Option<PathBuf>,
    /// A local command and its arguments. It receives each message on standard input.
    pub command: Vec<String>,
}

/// The JSON body of a notification.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Message {
    /// The event's position in the journal. It is the same in every delivery attempt.
    pub id: String,
    pub cluster: String,
    pub event: &'static str,
    pub at_unix_ms: u64,
    pub text: String,
    pub by: String,
    pub reason: Option<String>,
    /// How many nodes have been out of rotation and for how long, to show the impact on clients.
    pub cost: Option<String>,
    /// The command to run for details.
    pub help: &'static str,
}

/// Delivers notifications while this member is the leader, until `stop` changes.
pub async fn run(
    service: Arc<MemberService>,
    config: NotifyConfig,
    mut stop: watch::Receiver<bool>,
) {
    if config == NotifyConfig::default() {
        return;
    }
    loop {
        tokio::select! {
            _ = stop.changed() => return,
            () = deliver_pending(&service, &config) => {}
        }
        let pause = match service.replica().state().head.notified {
            Some(_) => POLL_INTERVAL,
            None => INITIAL_POLL_INTERVAL,
        };
        tokio::select! {
            _ = stop.changed() => return,
            () = sleep(pause) => {}
        }
    }
}

/// Delivers the events in the next page of the journal.
async fn deliver_pending(service: &MemberService, config: &NotifyConfig) {
    let replica = service.replica();
    let is_leader = || replica.opened_term().is_some();
    if !is_leader() {
        return;
    }
    let state = replica.state();
    // Notifications were just enabled. Start at the current entry and do not replay the history.
    let Some(from) = state.head.notified else {
        return save_cursor(service, (state.head.applied, 0)).await;
    };
    let Ok(records) = service.journal(Order::Oldest, Some(from), PAGE_SIZE).await else {
        return;
    };
    for record in &records {
        let cursor = (record.index, record.ordinal);
        if let Some(message) = message(&state, record) {
            let is_fresh = || service.wall_ms().saturating_sub(record.wall_ms) < STALE_MS;
            let mut retry_delay = POLL_INTERVAL;
            while is_fresh()
                && let Err(why) = config.deliver(&message, service.wall_ms() / 1_000).await
            {
                tracing::warn!(%why, event = message.event, "failed to deliver a notification; retrying");
                sleep(retry_delay).await;
                retry_delay = RETRY_DELAY_MAX.min(retry_delay * 2);
                if !is_leader() {
                    return;
                }
            }
            save_cursor(service, cursor).await;
        }
    }
    // Move past a full page even if it had no events, so that it is not read again.
    if let Some(last) = records.last().filter(|_| records.len() == PAGE_SIZE) {
        save_cursor(service, (last.index, last.ordinal)).await;
    }
}

async fn save_cursor(service: &MemberService, cursor: JournalCursor) {
    let replica = service.replica();
    let submitted =
        replica.submit(replica.member_request(RecordNotified { position: cursor }.into()));
    if let Err(why) = submitted.await {
        tracing::debug!(%why, "failed to record notification progress; notifications may be sent again");
    }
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
        Fact::QuorumLost { .. } => ("quorum_lost", "aegis-updates status"),
        Fact::BuildersDisagree { .. } => ("builders_disagree", "aegis-updates status"),
        Fact::Alarm { .. } => ("alarm", "aegis-updates journal list"),
        _ => return None,
    };
    let (plan, _) = record.fact.about();
    let plan = plan.and_then(|id| state.plans.get(&id));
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
        (other, _) => other.sentence()?,
    };
    let cost = plan.filter(|_| event != "plan_began");
    let cost = cost.and_then(|plan| describe_impact(state, plan));
    let cluster = state.head.cluster.as_ref();
    Some(Message {
        id: format!("{}.{}", record.index, record.ordinal),
        cluster: cluster.map_or_else(String::new, |cluster| cluster.id.clone()),
        event,
        at_unix_ms: record.wall_ms,
        text,
        by: actor_name(&record.actor).to_owned(),
        reason: record.reason.clone(),
        cost,
        help,
    })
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
        format!("out of rotation: up to {peak_nodes} of {node_count} nodes at a time, for at most {longest}")
    })
}

impl NotifyConfig {
    async fn deliver(&self, message: &Message, unix_s: u64) -> Result<(), String> {
        let body = serde_json::to_string(message).map_err(|error| error.to_string())?;
        if let Some(file) = &self.url_file {
            self.post(&read_trimmed(file).await?, &body, unix_s).await?;
        }
        // An empty command succeeds without running anything. The `NODE` variable is left empty.
        let result = subprocess::run(&self.command, "", &body, DELIVERY_TIMEOUT).await;
        result.map_err(|error| error.to_string())
    }

    async fn post(&self, url: &str, body: &str, unix_s: u64) -> Result<(), String> {
        let client = builder(TlsTrust::System).redirect(reqwest::redirect::Policy::none());
        let client = client
            .timeout(DELIVERY_TIMEOUT)
            .build()
            .map_err(|error| root_cause(&error))?;
        let mut request = client.post(url).header("content-type", "application/json");
        if let Some(file) = &self.secret_file {
            request = request.header(
                SIGNATURE_HEADER,
                signature(&read_trimmed(file).await?, unix_s, body),
            );
        }
        // The URL can contain a secret, so it is removed from errors.
        let response = request.body(body.to_owned()).send().await;
        let response = response.map_err(|error| root_cause(&error.without_url()))?;
        if response.status().is_success() {
            Ok(())
        } else {
            Err(format!("the webhook returned {}", response.status()))
        }
    }
}

/// Returns the value of the signature header for `body`.
pub fn signature(secret: &str, unix_s: u64, body: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let tag = hmac::sign(&key, format!("{unix_s}.{body}").as_bytes());
    format!("t={unix_s},v1={}", hex::encode(tag))
}

async fn read_trimmed(file: &PathBuf) -> Result<String, String> {
    let text = tokio::fs::read_to_string(file).await;
    let text = text.map_err(|error| format!("failed to read {}: {error}", file.display()))?;
    Ok(text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected value is from `printf '1700000000.{}' | openssl dgst -sha256 -hmac secret`.
    #[test]
    fn signature_matches_openssl() {
        assert_eq!(
            signature("secret", 1_700_000_000, "{}"),
            "t=1700000000,v1=b8569b78799ff9e3cbff0fc2d63a33a2b57f3282abd07c37ae5e8e7d79a5f163"
        );
    }
}
