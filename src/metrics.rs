//! What a daemon tells monitoring, in the OpenMetrics text format: worked out anew for each scrape from what it knows
//! anyway. Of a database only its own daemon tells; what the cluster waits for, only the one that leads.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::access::token::Permission;
use crate::agent::binary::source::{FROM_MEMBER, FROM_ORIGIN, FROM_UPLOAD};
use crate::base::ids::NodeName;
use crate::control::service::{Consensus, HostView};
use crate::decision::waiting::{Wait, WaitKind};
use crate::fleet::view::Sample;
use crate::machine::state::State;
use crate::plans::plan::Plan;
use crate::plans::progress::{Status, Step};

/// The media type of [`text`].
pub const KIND: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

type Labels = Vec<(&'static str, String)>;

/// What the daemon that is asked knows beside the state.
pub struct Seen {
    pub node: NodeName,
    pub consensus: Consensus,
    pub leads: bool,
    pub host: HostView,
    /// Of the leader.
    pub waits: Vec<Wait>,
    pub wall_ms: u64,
    /// Until when the API's own certificate counts.
    pub certificate_until_ms: Option<u64>,
    pub cache_hit_ratio: f64,
}

struct Sheet(Registry);

impl Sheet {
    fn many(&mut self, name: &str, help: &str, values: impl IntoIterator<Item = (Labels, f64)>) {
        let family = Family::<Labels, Gauge<f64, AtomicU64>>::default();
        for (labels, value) in values {
            family.get_or_create(&labels).set(value);
        }
        self.0.register(name, help, family);
    }

    /// Its name gets `_total`.
    fn counted(&mut self, name: &str, help: &str, values: impl IntoIterator<Item = (Labels, u64)>) {
        let family = Family::<Labels, Counter>::default();
        for (labels, value) in values {
            family.get_or_create(&labels).inc_by(value);
        }
        self.0.register(name, help, family);
    }

    fn one(&mut self, name: &str, help: &str, value: Option<f64>) {
        self.many(name, help, value.map(|value| (Vec::new(), value)));
    }
}

pub fn text(state: &State, seen: &Seen) -> Result<String, fmt::Error> {
    let mut sheet = Sheet(Registry::with_prefix("aegis_updates"));
    of_daemon(&mut sheet, state, seen);
    if let Some(sample) = &seen.host.sample {
        of_database(&mut sheet, state, &seen.node, sample);
    }
    of_step(&mut sheet, state, &seen.node);
    of_plans(&mut sheet, state);
    if seen.leads {
        of_waits(&mut sheet, state, seen);
    }
    let mut text = String::new();
    encode(&mut text, &sheet.0)?;
    Ok(text)
}

fn of_daemon(sheet: &mut Sheet, state: &State, seen: &Seen) {
    let version = vec![("version", env!("CARGO_PKG_VERSION").to_owned())];
    sheet.many(
        "build_info",
        "The version of aegis-updates",
        [(version, 1.0)],
    );
    let leader = "1 for the daemon that decides what happens next";
    sheet.one("is_leader", leader, Some(flag(seen.leads)));
    let quorum = "0 while this daemon knows no leader: no plan goes on";
    sheet.one(
        "has_leader",
        quorum,
        Some(flag(seen.consensus.leader.is_some())),
    );
    let age = seen.consensus.quorum_ack_age_ms.map(seconds);
    let help = "How long ago a majority of the daemons confirmed the leader";
    sheet.one("quorum_ack_age_seconds", help, age);
    let applied = seen.consensus.applied as f64;
    sheet.one(
        "applied_index",
        "The newest log entry that this daemon applied",
        Some(applied),
    );
    let left = |until_ms: u64| (until_ms as f64 - seen.wall_ms as f64) / 1_000.0;
    let help = "Until the API's certificate ends";
    sheet.one(
        "certificate_expiry_seconds",
        help,
        seen.certificate_until_ms.map(left),
    );
    // One for a joiner is meant to end within the hour.
    let good = state.tokens.values();
    let good =
        good.filter(|token| token.grants != Permission::Join && token.is_valid_at(seen.wall_ms));
    let first = good.map(|token| token.expires_wall_ms).min();
    let help = "Until the next token ends";
    sheet.one("token_expiry_seconds", help, first.map(left));
    let help = "Of the cached values that this daemon was asked for, the share that it had";
    sheet.one("cache_hit_ratio", help, Some(seen.cache_hit_ratio));
    let received = [&FROM_ORIGIN, &FROM_MEMBER, &FROM_UPLOAD]
        .map(|from| (vec![("source", from.source.to_owned())], from.bytes()));
    let help = "Of releases and their metadata, what this daemon has received";
    sheet.counted("artifact_bytes", help, received);
}

fn of_database(sheet: &mut Sheet, state: &State, node: &NodeName, sample: &Sample) {
    let named = || vec![("node", node.to_string())];
    let mut one = |name, help, value| sheet.many(name, help, [(named(), value)]);
    one(
        "node_healthy",
        "1 while this host's database is healthy",
        flag(sample.healthy),
    );
    let in_balancer = sample.ready && !sample.drained;
    one(
        "node_in_balancer",
        "1 while it may be sent requests",
        flag(in_balancer),
    );
    let help = "1 while a plan keeps clients away from it";
    one("node_drained", help, flag(sample.drained));
    let drifted = state
        .nodes
        .get(node)
        .is_some_and(|node| node.drifted.is_some());
    one(
        "node_drifted",
        "1 while somebody else's change to it is not accepted",
        flag(drifted),
    );
    let free = sample.disk_free_bytes as f64;
    one(
        "disk_free_bytes",
        "Where its releases and backups lie",
        free,
    );
    if let Some(version) = &sample.version {
        let labels = [named(), vec![("version", version.clone())]].concat();
        sheet.many("node_info", "The version that it runs", [(labels, 1.0)]);
    }
}

fn of_step(sheet: &mut Sheet, state: &State, node: &NodeName) {
    let progress = state
        .live_plan_of(node)
        .and_then(|plan| plan.nodes.get(node));
    let lasted = progress.and_then(|progress| {
        let step = match progress.status {
            Status::Staging => Step::Staging,
            Status::Updating { step } | Status::RollingBack { step } => step?,
            _ => return None,
        };
        let labels = vec![("node", node.to_string()), ("step", step.to_string())];
        let for_ms = state.run_ms().saturating_sub(progress.since_run_ms);
        Some((labels, seconds(for_ms)))
    });
    let help = "For how long this host's node has been in its present step";
    sheet.many("step_duration_seconds", help, lasted);
}

fn of_plans(sheet: &mut Sheet, state: &State) {
    let status = |plan: &Plan| {
        let kind = format!("{:?}", plan.kind).to_lowercase();
        let labels = vec![("kind", kind), ("status", plan.status.name().to_owned())];
        (labels, 1.0)
    };
    let help = "1 for the plan that is at work, or paused";
    sheet.many("plan_status", help, state.live_plans().map(status));
    let mut nodes = BTreeMap::<&str, f64>::new();
    for node in state.live_plans().flat_map(|plan| plan.nodes.values()) {
        *nodes.entry(node.status.name()).or_default() += 1.0;
    }
    let nodes = nodes
        .into_iter()
        .map(|(state, count)| (vec![("state", state.to_owned())], count));
    sheet.many("plan_nodes", "How many nodes of that plan are where", nodes);
    let turned = state.head.turned.iter();
    let turned = turned.map(|(class, count)| (vec![("class", class.clone())], *count));
    let help = "Plans that went back while they were live, by what made them";
    sheet.counted("rollback", help, turned);
}

fn of_waits(sheet: &mut Sheet, state: &State, seen: &Seen) {
    let shut = seen.waits.iter().filter_map(|wait| {
        let gate = wait.code.strip_prefix("gate_")?.to_owned();
        Some((vec![("gate", gate)], waited(state, wait)))
    });
    let help = "Gates that are shut, and for how long no node of their plan has moved";
    sheet.many("gate_blocked_seconds", help, shut);
    let waits = seen.waits.iter().map(|wait| {
        let needs_person = wait.kind == WaitKind::NeedsPerson;
        let labels = vec![
            ("code", wait.code.clone()),
            ("needs_person", needs_person.to_string()),
        ];
        (labels, waited(state, wait))
    });
    sheet.many(
        "plan_waiting_seconds",
        "What is waited for, and for how long",
        waits,
    );
    let pressing = seen
        .waits
        .iter()
        .filter(|wait| wait.kind == WaitKind::NeedsPerson);
    let help = "How much stays as it is until a person does something";
    sheet.one("needs_person", help, Some(pressing.count() as f64));
}

/// Of some waits nobody remembers when they began: then since the last move of a node in their plan.
fn waited(state: &State, wait: &Wait) -> f64 {
    let stood = || {
        let is_its = |plan: &&Plan| wait.plan.is_none_or(|id| id == plan.id);
        let nodes = state.live_plans().find(is_its)?.nodes.values();
        let moved = nodes.map(|node| node.since_run_ms).max()?;
        Some(state.run_ms().saturating_sub(moved))
    };
    seconds(wait.for_ms.or_else(stood).unwrap_or_default())
}

fn flag(is: bool) -> f64 {
    f64::from(u8::from(is))
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1_000.0
}
