//! Counts what the simulation's seeds exercised: faults, status transitions (edges) and plan
//! outcomes. Long runs must meet minimums, because a simulation that reaches no hard cases proves
//! nothing.
//!
//! A scope is a group of nodes with a status of its own. A situation is a named event from
//! `REQUIRED_SITUATIONS`.

use std::collections::BTreeMap;
use std::fmt;

use aegis_updates_cluster::state_machine::scope_status;
use aegis_updates_model::plans::{plan, progress};

use super::faults::Fault;
use super::situations::REQUIRED_SITUATIONS;

/// Each kind of fault must occur this many times per `FAULTS_MIN_SEEDS` seeds.
const FAULTS_MIN: u64 = 200;
const FAULTS_MIN_SEEDS: u64 = 2_000;
/// Number of seeds in which each required situation must occur.
const SITUATION_SEEDS_MIN: u64 = 10;
/// How many edges of `scope_status::PRODUCT` (what a scope runs × its operation in progress) may
/// stay uncovered. Some need a database to exit in the few seconds while a plan is pending. The
/// state machine's unit tests cover them all.
const SCOPE_EDGES_MISSED_MAX: usize = 6;
/// Minimum shares of executed plans that end as `Completed` and as `RolledBack`.
const COMPLETED_PERCENT_MIN: u64 = 40;
const ROLLED_BACK_PERCENT_MIN: u64 = 20;

/// Counters for one seed, or the sum over many seeds.
#[derive(Debug, Default, Clone)]
pub struct Coverage {
    pub seeds: u64,
    /// Applied Raft log entries.
    pub entries: u64,
    /// Processed simulator events.
    pub events: u64,
    pub virtual_ms: u64,
    pub faults: BTreeMap<&'static str, u64>,
    pub leader_changes: u64,
    /// Completed leadership transfers.
    pub handoffs: u64,
    pub handoffs_failed: u64,
    pub proposals_lost: u64,
    pub proposals_late: u64,
    pub decisions_late: u64,
    pub messages_lost: u64,
    pub messages_duplicated: u64,
    pub messages_late: u64,
    pub crashes_between_actions: u64,
    pub bad_downloads: u64,
    /// Leader steps taken while several plans were active.
    pub concurrent_plan_steps: u64,
    pub ignored_stops: u64,
    /// Plan and node status transitions, as (from, to).
    pub plan_edges: BTreeMap<(String, String), u64>,
    pub node_edges: BTreeMap<(String, String), u64>,
    /// Transitions of a scope's operation in progress, alone and combined with what the scope runs.
    pub scope_edges: BTreeMap<(String, String), u64>,
    pub commands: BTreeMap<String, u64>,
    /// Rejected commands, by error code.
    pub refusals: BTreeMap<String, u64>,
    /// The results that hosts reported, by kind.
    pub host_results: BTreeMap<String, u64>,
    /// Submitted user commands, by their label in the trace.
    pub user_commands: BTreeMap<&'static str, u64>,
    /// Number of plans in each status at the end of the run.
    pub final_statuses: BTreeMap<String, u64>,
    /// Number of seeds that reached each situation.
    pub situation_seeds: BTreeMap<&'static str, u64>,
}

impl Coverage {
    pub fn add(&mut self, other: &Self) {
        self.seeds += other.seeds;
        self.entries += other.entries;
        self.events += other.events;
        self.virtual_ms += other.virtual_ms;
        self.leader_changes += other.leader_changes;
        self.handoffs += other.handoffs;
        self.handoffs_failed += other.handoffs_failed;
        self.proposals_lost += other.proposals_lost;
        self.proposals_late += other.proposals_late;
        self.decisions_late += other.decisions_late;
        self.messages_lost += other.messages_lost;
        self.messages_duplicated += other.messages_duplicated;
        self.messages_late += other.messages_late;
        self.crashes_between_actions += other.crashes_between_actions;
        self.bad_downloads += other.bad_downloads;
        self.concurrent_plan_steps += other.concurrent_plan_steps;
        self.ignored_stops += other.ignored_stops;
        merge(&mut self.faults, &other.faults);
        merge(&mut self.plan_edges, &other.plan_edges);
        merge(&mut self.node_edges, &other.node_edges);
        merge(&mut self.scope_edges, &other.scope_edges);
        merge(&mut self.commands, &other.commands);
        merge(&mut self.refusals, &other.refusals);
        merge(&mut self.host_results, &other.host_results);
        merge(&mut self.user_commands, &other.user_commands);
        merge(&mut self.situation_seeds, &other.situation_seeds);
        merge(&mut self.final_statuses, &other.final_statuses);
    }

    /// Returns how often each kind of fault occurred.
    pub fn fault_counts(&self) -> BTreeMap<&'static str, u64> {
        let mut all = self.faults.clone();
        all.extend([
            ("leader change", self.leader_changes),
            ("handoff fails", self.handoffs_failed),
            ("proposal lost", self.proposals_lost),
            ("proposal late", self.proposals_late),
            ("decision late", self.decisions_late),
            ("message lost", self.messages_lost),
            ("message duplicated", self.messages_duplicated),
            ("message late", self.messages_late),
            ("crash between actions", self.crashes_between_actions),
            ("bad download", self.bad_downloads),
            ("concurrent plans", self.concurrent_plan_steps),
            ("ignores SIGTERM", self.ignored_stops),
        ]);
        all
    }

    /// Formats the summary line for the results table of `cargo xtask suites`.
    pub fn summary_line(&self, violations: usize, seconds: u64) -> String {
        let format_counts = |counts: Vec<(String, u64)>| {
            let format_count =
                |(name, count): (String, u64)| format!("{}={count}", name.replace(' ', "-"));
            counts
                .into_iter()
                .map(format_count)
                .collect::<Vec<_>>()
                .join(" ")
        };
        let faults = self.fault_counts().into_iter();
        let faults = faults.map(|(name, count)| (name.to_owned(), count));
        // Formats covered edges over all edges. Exempt edges count only in the total.
        let format_edge_coverage =
            |edges: &[(&str, &str, &str)], counts_by_edge: &BTreeMap<(String, String), u64>| {
                let required_edges = edges
                    .iter()
                    .filter(|(from, _, to)| !EXEMPT_EDGES.contains(&(*from, *to)));
                format!(
                    "{}/{}",
                    required_edges.count() - uncovered_edges("", edges, counts_by_edge).len(),
                    edges.len()
                )
            };
        format!(
            "net simulation: runs={} violations={violations} seconds={seconds} faults: {} covered: plan-edges={} node-edges={} scope-edges={} standing-edges={} situations={}/{} entries={} {}",
            self.seeds,
            format_counts(faults.collect()),
            format_edge_coverage(plan::EDGES, &self.plan_edges),
            format_edge_coverage(progress::EDGES, &self.node_edges),
            format_edge_coverage(scope_status::EDGES, &self.scope_edges),
            format_edge_coverage(scope_status::PRODUCT, &self.scope_edges),
            self.situations().filter(|(_, seeds)| *seeds > 0).count(),
            REQUIRED_SITUATIONS.len(),
            self.entries,
            format_counts(self.final_statuses.clone().into_iter().collect()),
        )
    }

    /// Returns each required situation with the number of seeds that reached it.
    fn situations(&self) -> impl Iterator<Item = (&'static str, u64)> {
        REQUIRED_SITUATIONS
            .iter()
            .map(|name| (*name, self.situation_seeds.get(name).copied().unwrap_or(0)))
    }

    fn faults_min(&self) -> u64 {
        FAULTS_MIN * self.seeds / FAULTS_MIN_SEEDS
    }

    /// Describes the coverage minimums, for the results table of `cargo xtask suites`.
    pub fn describe_minimums(&self) -> String {
        format!(
            "at least: every kind of fault {} times, every edge once, every situation in {SITUATION_SEEDS_MIN} seeds, {COMPLETED_PERCENT_MIN} % Completed, {ROLLED_BACK_PERCENT_MIN} % RolledBack",
            self.faults_min()
        )
    }

    /// Lists the coverage minimums that the run missed.
    pub fn missed_minimums(&self) -> Vec<String> {
        let mut missed = Vec::new();
        let minimum = self.faults_min();
        for (name, count) in self.fault_counts() {
            if count < minimum {
                missed.push(format!("fault {name}: {count} times, minimum {minimum}"));
            }
        }
        let missing = Fault::ALL
            .iter()
            .filter(|fault| !self.faults.contains_key(fault.name()));
        missed.extend(missing.map(|fault| format!("fault {}: never", fault.name())));
        missed.extend(uncovered_edges("plan", plan::EDGES, &self.plan_edges));
        missed.extend(uncovered_edges("node", progress::EDGES, &self.node_edges));
        missed.extend(uncovered_edges(
            "scope",
            scope_status::EDGES,
            &self.scope_edges,
        ));
        let product_edges = uncovered_edges("scope", scope_status::PRODUCT, &self.scope_edges);
        if product_edges.len() > SCOPE_EDGES_MISSED_MAX {
            missed.extend(product_edges);
        }
        let rare = self
            .situations()
            .filter(|(_, seeds)| *seeds < SITUATION_SEEDS_MIN);
        missed.extend(rare.map(|(situation, seeds)| format!("{situation}: in {seeds} seeds")));
        for (names, minimum_percent) in [
            (["Completed"], COMPLETED_PERCENT_MIN),
            (["RolledBack"], ROLLED_BACK_PERCENT_MIN),
        ] {
            let share = self.share(&names);
            if share < minimum_percent {
                missed.push(format!(
                    "{names:?}: {share} % of executed plans, minimum {minimum_percent} %"
                ));
            }
        }
        missed
    }

    /// Returns the percentage of executed plans whose last status is one of `names`.
    pub fn share(&self, names: &[&str]) -> u64 {
        let never_ran = self.final_statuses.get("Pending").copied().unwrap_or(0);
        let executed: u64 = self.final_statuses.values().sum::<u64>() - never_ran;
        let matching: u64 = names
            .iter()
            .filter_map(|name| self.final_statuses.get(*name))
            .sum();
        (matching * 100).checked_div(executed).unwrap_or(0)
    }
}

/// Edges that random seeds do not reach. The first needs more pending reports than a host retains,
/// and has its own scenario. The second needs an update that starts without an operator's command,
/// which the state machine's unit tests cover. The third needs a host that is marked down after
/// its update, and has its own scenario.
const EXEMPT_EDGES: [(&str, &str); 3] = [
    ("Pending", "Updated"),
    ("Idle", "CuttingOver"),
    ("Updated", "Skipped"),
];

/// Lists the edges of a transition table that no seed covered. Different events between the same
/// two statuses count as one, because a journal fact records only the statuses.
fn uncovered_edges(
    machine: &str,
    edges: &[(&str, &str, &str)],
    counts_by_edge: &BTreeMap<(String, String), u64>,
) -> Vec<String> {
    let covered =
        |from: &str, to: &str| counts_by_edge.contains_key(&(from.to_owned(), to.to_owned()));
    let missing = edges
        .iter()
        .filter(|(from, _, to)| !EXEMPT_EDGES.contains(&(*from, *to)) && !covered(from, to));
    missing
        .map(|(from, event, to)| format!("{machine}: {from} -{event}-> {to}: never"))
        .collect()
}

fn merge<K: Ord + Clone>(into: &mut BTreeMap<K, u64>, from: &BTreeMap<K, u64>) {
    for (key, count) in from {
        *into.entry(key.clone()).or_default() += count;
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "seeds {}  entries {}  events {}  virtual hours {}",
            self.seeds,
            self.entries,
            self.events,
            self.virtual_ms / 3_600_000
        )?;
        writeln!(f, "faults")?;
        for (name, count) in self.fault_counts() {
            writeln!(f, "  {count:>8}  {name}")?;
        }
        writeln!(f, "plan edges")?;
        for ((from, to), count) in &self.plan_edges {
            writeln!(f, "  {count:>8}  {from} -> {to}")?;
        }
        writeln!(f, "node edges")?;
        for ((from, to), count) in &self.node_edges {
            writeln!(f, "  {count:>8}  {from} -> {to}")?;
        }
        writeln!(f, "scope edges")?;
        for ((from, to), count) in &self.scope_edges {
            writeln!(f, "  {count:>8}  {from} -> {to}")?;
        }
        writeln!(f, "seeds per situation")?;
        let mut situations = self.situation_seeds.clone();
        situations.extend(self.situations());
        for (situation, seeds) in situations {
            writeln!(f, "  {seeds:>8}  {situation}")?;
        }
        for (title, counts) in [
            ("commands", &self.commands),
            ("rejections", &self.refusals),
            ("host results", &self.host_results),
            ("final statuses", &self.final_statuses),
        ] {
            let line: Vec<String> = counts
                .iter()
                .map(|(name, count)| format!("{name} {count}"))
                .collect();
            writeln!(f, "{title}: {}", line.join(", "))?;
        }
        let line: Vec<String> = self
            .user_commands
            .iter()
            .map(|(name, count)| format!("{name} {count}"))
            .collect();
        writeln!(
            f,
            "operator: {}; handoffs {}",
            line.join(", "),
            self.handoffs
        )
    }
}
