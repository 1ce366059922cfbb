//! One message for each event that people want to hear of, not for each step: a plan begins, pauses, goes back, ends. The
//! leader sends them in the journal's order, each until it was taken, and notes in the log how far it came; whoever leads
//! next goes on from there. A message may so come twice, with the same id.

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

/// The journal is looked at this often where nothing was to be told.
const LAP: Duration = Duration::from_secs(1);
/// Until the first place is noted, whatever begins is past when it is: a plan of that second was never told.
const FIRST_LAP: Duration = Duration::from_millis(50);
const PAGE: usize = 256;
/// For a server to take a message, and for a program to end.
const LIMIT: Duration = Duration::from_secs(20);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// What nobody took for so long, nobody wants to be woken for.
const STALE_MS: u64 = 24 * 3_600_000;
/// Carries the time and the signature: HMAC-SHA256 over `TIME.BODY`, in hexadecimal digits.
const SIGNATURE: &str = "x-aegis-updates-signature";

/// Whom to tell. The same on every host, since any may lead; it holds secrets, so it stands in no log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Notify {
    /// A file with the URL to which each message is posted.
    pub url_file: Option<PathBuf>,
    /// A file with the secret by which messages are signed.
    pub secret_file: Option<PathBuf>,
    /// A program of this host, with its arguments: it gets each message on its standard input.
    pub command: Vec<String>,
}

/// What is sent, as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Message {
    /// Its place in the journal: the same when it is sent again.
    pub id: String,
    pub cluster: String,
    pub event: &'static str,
    pub at_unix_ms: u64,
    pub text: String,
    pub by: String,
    pub reason: Option<String>,
    /// What it has cost until now, for whoever wonders whether clients noticed.
    pub cost: Option<String>,
    /// What to type.
    pub help: &'static str,
}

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

async fn tell_what_is_new(service: &MemberService, whom: &Notify) {
    let replica = service.replica();
    let leads = || replica.opened_term().is_some();
    if !leads() {
        return;
    }
    let state = replica.state();
    // Whoever has just asked for messages wants none of the past.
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
    // So that long stretches without news are not read again and again.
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

/// `None`: a step, of which nobody needs to hear.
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
    // Whoever is woken by it has no list of plans at hand.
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
    // A node that is still out has not been counted yet.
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
        // The URL may hold a secret, and stands in no error.
        let answer = request.body(body.to_owned()).send().await;
        let answer = answer.map_err(|error| cause(&error.without_url()))?;
        match answer.status().is_success() {
            true => Ok(()),
            false => Err(format!("the webhook returned {}", answer.status())),
        }
    }
}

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

    /// As `printf '1700000000.{}' | openssl dgst -sha256 -hmac secret` has it.
    #[test]
    fn whoever_has_the_secret_can_check_the_signature() {
        assert_eq!(
            signature("secret", 1_700_000_000, "{}"),
            "t=1700000000,v1=b8569b78799ff9e3cbff0fc2d63a33a2b57f3282abd07c37ae5e8e7d79a5f163"
        );
    }
}
