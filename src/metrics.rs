//! What a daemon tells monitoring, in the OpenMetrics text format: worked out anew for each scrape from what it knows
//! anyway. Of a database only its own daemon tells; what the cluster waits for, only the one that leads.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::base::ids::NodeName;
use crate::control::service::{Consensus, HostView};
use crate::decision::waiting::{Wait, WaitKind};
use crate::fleet::view::Sample;
use crate::machine::state::State;
use crate::plans::plan::Plan;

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
    of_plans(&mut sheet, state, seen);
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
    let good = state.tokens.values();
    let good = good.filter(|token| !token.is_spent() && token.is_valid_at(seen.wall_ms));
    let first = good.map(|token| token.expires_wall_ms).min();
    let help = "Until the next token ends";
    sheet.one("token_expiry_seconds", help, first.map(left));
    let help = "Of the cached values that this daemon was asked for, the share that it had";
    sheet.one("cache_hit_ratio", help, Some(seen.cache_hit_ratio));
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

fn of_plans(sheet: &mut Sheet, state: &State, seen: &Seen) {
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
    let mut turned = BTreeMap::<&str, f64>::new();
    for turn in state.plans.values().filter_map(|plan| plan.turn.as_ref()) {
        *turned.entry(turn.class.code()).or_default() += 1.0;
    }
    let turned = turned
        .into_iter()
        .map(|(class, count)| (vec![("class", class.to_owned())], count));
    sheet.many(
        "plans_taken_back",
        "Plans that went back, by what made them",
        turned,
    );
    if !seen.leads {
        return;
    }
    let waits = seen.waits.iter().map(|wait| {
        let needs_person = wait.kind == WaitKind::NeedsPerson;
        let labels = vec![
            ("code", wait.code.clone()),
            ("needs_person", needs_person.to_string()),
        ];
        (labels, seconds(wait.for_ms.unwrap_or_default()))
    });
    sheet.many(
        "waiting_seconds",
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

fn flag(is: bool) -> f64 {
    f64::from(u8::from(is))
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1_000.0
}
