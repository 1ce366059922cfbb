//! Renders the daemon's Prometheus metrics in the OpenMetrics text format.
//!
//! Each scrape computes them from the current state. A daemon reports only its own database. Only
//! the leader reports waits, which are the conditions that keep a plan from proceeding.
//!
//! Step and wait durations come from `run_ms`, the replicated clock that advances only while the
//! cluster has a quorum.

pub(crate) mod catalog;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicU64;

use aegis_updates_api::member::{HostView, RaftStatus};
use aegis_updates_cluster::advice::wait_reasons::{Wait, WaitKind};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_host_release::{FROM_MEMBER, FROM_ORIGIN, FROM_UPLOAD};
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::view::Sample;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::{Status, Step};
use aegis_updates_model::releases::expiry;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use self::catalog::Metric;
use crate::control::certificate_expiry::Expiries;

/// The media type of the rendered metrics.
pub(crate) const PROMETHEUS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

type Labels = Vec<(&'static str, String)>;

/// The inputs to a scrape other than the cluster state.
pub struct ScrapeInput {
    pub node: NodeName,
    pub consensus: RaftStatus,
    pub is_leader: bool,
    pub host: HostView,
    /// What the cluster is waiting for. Used only on the leader.
    pub waits: Vec<Wait>,
    /// The current time in Unix milliseconds.
    pub wall_ms: u64,
    /// When the API certificate expires, in Unix milliseconds.
    pub certificate_expiry_ms: Option<u64>,
    pub certificates: Expiries,
    pub cache_hit_ratio: f64,
    pub failed_receivers: Vec<&'static str>,
}

/// Collects the metrics of one scrape.
struct Scrape(Registry);

impl Scrape {
    /// Adds one series per item. Label values are in the order of `metric.labels`.
    fn gauges<const N: usize>(
        &mut self,
        metric: &Metric,
        series: impl IntoIterator<Item = ([String; N], f64)>,
    ) {
        let family = Family::<Labels, Gauge<f64, AtomicU64>>::default();
        for (values, value) in series {
            family.get_or_create(&labels(metric, values)).set(value);
        }
        self.0.register(metric.name, metric.help, family);
    }

    fn gauge(&mut self, metric: &Metric, value: Option<f64>) {
        self.gauges(metric, value.map(|value| ([], value)));
    }

    fn counters(&mut self, metric: &Metric, series: impl IntoIterator<Item = ([String; 1], u64)>) {
        let family = Family::<Labels, Counter>::default();
        for (values, value) in series {
            family.get_or_create(&labels(metric, values)).inc_by(value);
        }
        // The encoder appends the suffix.
        let name = metric.name.trim_end_matches("_total");
        self.0.register(name, metric.help, family);
    }
}

fn labels<const N: usize>(metric: &Metric, values: [String; N]) -> Labels {
    debug_assert_eq!(metric.labels.len(), N, "labels of {}", metric.name);
    metric.labels.iter().copied().zip(values).collect()
}

/// Renders all metrics for one scrape.
pub fn text(state: &State, input: &ScrapeInput) -> Result<String, fmt::Error> {
    let mut scrape = Scrape(Registry::with_prefix("aegis_updates"));
    add_daemon(&mut scrape, state, input);
    if let Some(sample) = &input.host.sample {
        add_database(&mut scrape, state, &input.node, sample);
    }
    // A loss is in the cluster state, so it needs no health sample.
    let losses = state.nodes.get(&input.node).map(|node| node.losses.len());
    let losses = losses.map(|count| ([input.node.to_string()], count as f64));
    scrape.gauges(&catalog::NODE_DATA_LOST, losses);
    add_step(&mut scrape, state, &input.node);
    add_plans(&mut scrape, state);
    if input.is_leader {
        add_waits(&mut scrape, state, input);
    }
    let mut text = String::new();
    encode(&mut text, &scrape.0)?;
    Ok(text)
}

/// Converts OpenMetrics text to the older Prometheus format, in which a counter's metadata has the
/// name of its samples.
pub(crate) fn to_prometheus_text(open_metrics: &str) -> String {
    let counters = open_metrics
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter"));
    counters.fold(open_metrics.replace("# EOF\n", ""), |text, name| {
        let text = text.replace(&format!("# HELP {name} "), &format!("# HELP {name}_total "));
        text.replace(&format!("# TYPE {name} "), &format!("# TYPE {name}_total "))
    })
}

fn add_daemon(scrape: &mut Scrape, state: &State, input: &ScrapeInput) {
    let consensus = &input.consensus;
    let version = env!("CARGO_PKG_VERSION").to_owned();
    scrape.gauges(&catalog::BUILD_INFO, [([version], 1.0)]);
    scrape.gauge(&catalog::IS_LEADER, Some(bool_to_f64(input.is_leader)));
    scrape.gauge(
        &catalog::HAS_LEADER,
        Some(bool_to_f64(consensus.leader.is_some())),
    );
    let diverged = bool_to_f64(consensus.diverged);
    scrape.gauge(&catalog::HISTORY_DIVERGED, Some(diverged));
    scrape.gauge(
        &catalog::QUORUM_ACK_AGE,
        consensus.quorum_ack_age_ms.map(seconds),
    );
    scrape.gauge(&catalog::APPLIED_INDEX, Some(consensus.applied as f64));
    let remaining = |until_ms: u64| (until_ms as f64 - input.wall_ms as f64) / 1_000.0;
    scrape.gauge(
        &catalog::CERTIFICATE_EXPIRY,
        input.certificate_expiry_ms.map(remaining),
    );
    let certificates = input.certificates.by_label();
    scrape.gauges(
        &catalog::CERTIFICATE_EXPIRY_TIMESTAMP,
        certificates.map(|(label, at_ms)| ([label.to_owned()], seconds(at_ms))),
    );
    // Join tokens are short-lived by design, and would keep the expiry alert firing.
    let tokens = state.tokens.values();
    let tokens = tokens
        .filter(|token| token.permission != Permission::Join && token.is_valid_at(input.wall_ms));
    let next_expiry = tokens.map(|token| token.expires_wall_ms).min();
    scrape.gauge(&catalog::TOKEN_EXPIRY, next_expiry.map(remaining));
    let expiries = state.repositories.values().flat_map(expiry::expiries);
    scrape.gauges(
        &catalog::REPOSITORY_EXPIRY,
        expiries.map(|(role, at_ms)| ([role.to_owned()], remaining(at_ms))),
    );
    scrape.gauge(&catalog::CACHE_HIT_RATIO, Some(input.cache_hit_ratio));
    let received = [&FROM_ORIGIN, &FROM_MEMBER, &FROM_UPLOAD]
        .map(|from| ([from.source.to_owned()], from.bytes()));
    scrape.counters(&catalog::ARTIFACT_BYTES, received);
}

/// Adds the metrics of the local database, from its latest health sample.
fn add_database(scrape: &mut Scrape, state: &State, node: &NodeName, sample: &Sample) {
    let drifted = state
        .nodes
        .get(node)
        .is_some_and(|node| node.drift.is_some());
    for (metric, value) in [
        (&catalog::NODE_HEALTHY, bool_to_f64(sample.healthy)),
        (
            &catalog::NODE_IN_BALANCER,
            bool_to_f64(sample.ready && !sample.drained),
        ),
        (&catalog::NODE_DRAINED, bool_to_f64(sample.drained)),
        (&catalog::NODE_DRIFTED, bool_to_f64(drifted)),
        (
            &catalog::NODE_DATA_MISSING,
            sample.remarks.data.missing.len() as f64,
        ),
        (&catalog::DISK_FREE, sample.disk_free_bytes as f64),
    ] {
        scrape.gauges(metric, [([node.to_string()], value)]);
    }
    let last_backup = sample.remarks.data.last_backup_unix_ms;
    let last_backup = last_backup.map(|at_ms| ([node.to_string()], seconds(at_ms)));
    scrape.gauges(&catalog::LAST_BACKUP, last_backup);
    if let Some(version) = &sample.version {
        scrape.gauges(
            &catalog::NODE_INFO,
            [([node.to_string(), version.clone()], 1.0)],
        );
    }
}

/// Adds the time that `node` has spent in its current update or rollback step, if it is in one.
fn add_step(scrape: &mut Scrape, state: &State, node: &NodeName) {
    let progress = state
        .active_plan_of(node)
        .and_then(|plan| plan.nodes.get(node));
    let series = progress.and_then(|progress| {
        let step = match progress.status {
            Status::Staging => Step::Staging,
            Status::Updating { step } | Status::RollingBack { step } => step?,
            _ => return None,
        };
        let elapsed_ms = state.run_ms().saturating_sub(progress.since_run_ms);
        Some(([node.to_string(), step.to_string()], seconds(elapsed_ms)))
    });
    scrape.gauges(&catalog::STEP_DURATION, series);
}

fn add_plans(scrape: &mut Scrape, state: &State) {
    let status = |plan: &Plan| {
        let kind = format!("{:?}", plan.kind).to_lowercase();
        ([kind, plan.status.name().to_owned()], 1.0)
    };
    scrape.gauges(&catalog::PLAN_STATUS, state.active_plans().map(status));
    let mut nodes = BTreeMap::<[String; 1], f64>::new();
    for node in state.active_plans().flat_map(|plan| plan.nodes.values()) {
        *nodes.entry([node.status.name().to_owned()]).or_default() += 1.0;
    }
    scrape.gauges(&catalog::PLAN_NODES, nodes);
    let rollbacks = state.head.rollback_counts.iter();
    scrape.counters(
        &catalog::ROLLBACKS,
        rollbacks.map(|(class, count)| ([class.clone()], *count)),
    );
}

fn add_waits(scrape: &mut Scrape, state: &State, input: &ScrapeInput) {
    let failing = input
        .failed_receivers
        .iter()
        .map(|name| ([(*name).to_owned()], 1.0));
    scrape.gauges(&catalog::NOTIFICATION_FAILING, failing);
    // A code of the form `gate_NAME` means that the safety check NAME blocks the plan.
    let blocked = input.waits.iter().filter_map(|wait| {
        let gate = wait.code.strip_prefix("gate_")?.to_owned();
        Some(([gate], wait_seconds(state, wait)))
    });
    scrape.gauges(&catalog::GATE_BLOCKED, blocked);
    let needs_operator = |wait: &Wait| wait.kind == WaitKind::NeedsPerson;
    let waits = input.waits.iter().map(|wait| {
        let labels = [wait.code.clone(), needs_operator(wait).to_string()];
        (labels, wait_seconds(state, wait))
    });
    scrape.gauges(&catalog::PLAN_WAITING, waits);
    let count = input
        .waits
        .iter()
        .filter(|wait| needs_operator(wait))
        .count();
    scrape.gauge(&catalog::NEEDS_OPERATOR, Some(count as f64));
}

/// Returns how long a wait has lasted, in seconds. If its start was not recorded, uses the time
/// since a node of its plan last made progress.
fn wait_seconds(state: &State, wait: &Wait) -> f64 {
    let since_last_progress = || {
        let is_matching = |plan: &&Plan| wait.plan.is_none_or(|id| id == plan.id);
        let nodes = state.active_plans().find(is_matching)?.nodes.values();
        let last_progress_ms = nodes.map(|node| node.since_run_ms).max()?;
        Some(state.run_ms().saturating_sub(last_progress_ms))
    };
    seconds(wait.for_ms.or_else(since_last_progress).unwrap_or_default())
}

fn bool_to_f64(value: bool) -> f64 {
    f64::from(u8::from(value))
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1_000.0
}
