//! Sends notifications of major events, such as a plan that starts, pauses, rolls back or ends, to
//! a webhook or a local command.
//!
//! The leader delivers them in journal order and retries each until it is accepted. It records its
//! position in the cluster state, so that the next leader resumes there. Delivery is at least once,
//! and a repeated message has the same ID.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_api::member::Order;
use aegis_updates_core::base::duration::told;
use aegis_updates_core::base::ids::NodeName;
use aegis_updates_core::base::text::few;
use aegis_updates_core::decision::waiting::purpose;
use aegis_updates_core::journal::fact::Fact;
use aegis_updates_core::journal::record::{Record, who};
use aegis_updates_core::journal::words::{became, because};
use aegis_updates_core::plans::plan::Plan;
use aegis_updates_core::plans::spec::Kind;
use aegis_updates_core::state_machine::commands::KeepNotified;
use aegis_updates_core::state_machine::state::State;
use aegis_updates_host::program;
use aegis_updates_http_client::{Trust, builder, cause};
use aws_lc_rs::hmac;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;

use super::member_service::MemberService;
use super::service::{Place, Service as _};

/// How often the journal is checked for new records.
const LAP: Duration = Duration::from_secs(1);
/// The poll interval until the first cursor is recorded. Events before that cursor are never sent,
/// so a longer interval could miss a plan that starts right away.
const FIRST_LAP: Duration = Duration::from_millis(50);
const PAGE: usize = 256;
/// The time limit for the webhook request, and for the command.
const LIMIT: Duration = Duration::from_secs(20);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Events older than this are dropped, because they are no longer worth alerting on.
const STALE_MS: u64 = 24 * 3_600_000;
/// The header with the timestamp and the signature, a hex-encoded HMAC-SHA256 of `TIME.BODY`.
const SIGNATURE: &str = "x-aegis-updates-signature";

/// The `[notify]` section of the configuration. It must be the same on every host, because any host
/// can become the leader. It involves secrets, so it is not replicated through the log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Notify {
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
pub async fn run(service: Arc<MemberService>, whom: Notify, mut stop: watch::Receiver<bool>) {
    if whom == Notify::default() {
        return;
    }
    loop {
        tokio::select! {
            _ = stop.changed() => return,
            () = tell_what_is_new(&service, &whom) => {}
        }
        let pause = match service.replica().state().head.notified {
            Some(_) => LAP,
            None => FIRST_LAP,
        };
        tokio::select! {
            _ = stop.changed() => return,
            () = sleep(pause) => {}
        }
    }
}

/// Delivers the events in the next page of the journal.
async fn tell_what_is_new(service: &MemberService, whom: &Notify) {
    let replica = service.replica();
    let leads = || replica.opened_term().is_some();
    if !leads() {
        return;
    }
    let state = replica.state();
    // Notifications were just enabled. Start at the current entry and do not replay the history.
    let Some(from) = state.head.notified else {
        return note(service, (state.head.applied, 0)).await;
    };
    let Ok(records) = service.journal(Order::Oldest, Some(from), PAGE).await else {
        return;
    };
    for record in &records {
        let place = (record.index, record.ordinal);
        if let Some(message) = message(&state, record) {
            let is_fresh = || service.wall_ms().saturating_sub(record.wall_ms) < STALE_MS;
            let mut pause = LAP;
            while is_fresh()
                && let Err(why) = whom.tell(&message, service.wall_ms() / 1_000).await
            {
                tracing::warn!(%why, event = message.event, "failed to deliver a notification; retrying");
                sleep(pause).await;
                pause = PAUSE_MAX.min(pause * 2);
                if !leads() {
                    return;
                }
            }
            note(service, place).await;
        }
    }
    // Move past a full page even if it had no events, so that it is not read again.
    if let Some(last) = records.last().filter(|_| records.len() == PAGE) {
        note(service, (last.index, last.ordinal)).await;
    }
}

async fn note(service: &MemberService, place: Place) {
    let replica = service.replica();
    let kept = replica.submit(replica.own(KeepNotified { place }.into()));
    if let Err(why) = kept.await {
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
                became(from, to),
                because(detail)
            )
        }
        (other, _) => other.sentence()?,
    };
    let cost = plan.filter(|_| event != "plan_began");
    let cost = cost.and_then(|plan| cost_until_now(state, plan));
    let cluster = state.head.cluster.as_ref();
    Some(Message {
        id: format!("{}.{}", record.index, record.ordinal),
        cluster: cluster.map_or_else(String::new, |cluster| cluster.id.clone()),
        event,
        at_unix_ms: record.wall_ms,
        text,
        by: who(&record.actor).to_owned(),
        reason: record.reason.clone(),
        cost,
        help,
    })
}

fn subject(plan: &Plan) -> String {
    let names: Vec<&str> = plan.nodes.keys().map(NodeName::as_str).collect();
    match plan.kind {
        Kind::Update | Kind::Rollback => purpose(plan),
        Kind::Restart | Kind::Drain => format!("{} of {}", purpose(plan), few(&names)),
    }
}

fn cost_until_now(state: &State, plan: &Plan) -> Option<String> {
    let mut plan = plan.clone();
    // Include nodes that are still out of rotation, which the plan has not counted yet.
    if !plan.status.is_final() {
        plan.end_count(state.run_ms());
    }
    let (most, longest) = (plan.cost.away_most, told(plan.cost.away_longest_ms));
    let all = state.nodes.len();
    (most > 0).then(|| {
        format!("out of rotation: up to {most} of {all} nodes at a time, for at most {longest}")
    })
}

impl Notify {
    async fn tell(&self, message: &Message, unix_s: u64) -> Result<(), String> {
        let body = serde_json::to_string(message).map_err(|error| error.to_string())?;
        if let Some(file) = &self.url_file {
            self.post(&read(file).await?, &body, unix_s).await?;
        }
        let given = program::run(&self.command, "", &body, LIMIT).await;
        given.map_err(|error| error.to_string())
    }

    async fn post(&self, url: &str, body: &str, unix_s: u64) -> Result<(), String> {
        let client = builder(Trust::System).redirect(reqwest::redirect::Policy::none());
        let client = client
            .timeout(LIMIT)
            .build()
            .map_err(|error| cause(&error))?;
        let mut request = client.post(url).header("content-type", "application/json");
        if let Some(file) = &self.secret_file {
            request = request.header(SIGNATURE, signature(&read(file).await?, unix_s, body));
        }
        // The URL can contain a secret, so it is removed from errors.
        let answer = request.body(body.to_owned()).send().await;
        let answer = answer.map_err(|error| cause(&error.without_url()))?;
        if answer.status().is_success() {
            Ok(())
        } else {
            Err(format!("the webhook returned {}", answer.status()))
        }
    }
}

/// Returns the value of the signature header for `body`.
pub fn signature(secret: &str, unix_s: u64, body: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let tag = hmac::sign(&key, format!("{unix_s}.{body}").as_bytes());
    format!("t={unix_s},v1={}", hex::encode(tag))
}

async fn read(file: &PathBuf) -> Result<String, String> {
    let text = tokio::fs::read_to_string(file).await;
    let text = text.map_err(|error| format!("failed to read {}: {error}", file.display()))?;
    Ok(text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected value is from `printf '1700000000.{}' | openssl dgst -sha256 -hmac secret`.
    #[test]
    fn whoever_has_the_secret_can_check_the_signature() {
        assert_eq!(
            signature("secret", 1_700_000_000, "{}"),
            "t=1700000000,v1=b8569b78799ff9e3cbff0fc2d63a33a2b57f3282abd07c37ae5e8e7d79a5f163"
        );
    }
}
