//! Wraps the real state machine in a chaos round, to check invariants as log entries are applied.
//! Each entry is checked once, when the first member applies it. The checks read the resulting
//! state and the entry's facts.
//!
//! Violations are labelled with their numbers from `docs/internals/invariants.md`:
//!
//! - I8: a node's generation, which numbers the orders given to its host, never decreases.
//! - I10: a finished plan's status matches the state of its nodes.
//! - I14: all members have the same state digest at the same log index.
//! - I22: a quorum loss is recorded only after a real outage.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::journal::record::Record;
use aegis_updates_cluster::state_machine::invariants::check;
use aegis_updates_cluster::state_machine::persistence;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_host_os::since_boot_ms;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{Generation, MemberId, NodeName};
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_raft::application::{
    Application, Applied, Column, EntryContext, RestoreError, Row, StoredRow,
};
use aegis_updates_server::testing::{PublishedState, StateMachine};

use super::checks::lineage::{Lineage, Point};
use super::checks::quorum_loss::CommitGaps;
use super::coverage::Coverage;
use super::history::History;
use super::model_hosts::Fleet;
use crate::rules;
use crate::rules::journal_state::JournalState;
use crate::rules::{at_most_once, plan_outcome, state_digest};

/// A digest covers the whole state, so it is computed only once per this many entries.
const DIGEST_EVERY: u64 = 4;

/// One member's state machine, which reports every applied entry to the `LogChecker`.
pub struct CheckedMachine {
    pub inner: StateMachine,
    /// Gives access to the state after each entry.
    pub published: Arc<PublishedState>,
    pub me: MemberId,
    pub checker: Arc<LogChecker>,
    /// Whether the first `restore`, at startup, has run. Each later one installs a Raft snapshot,
    /// which is counted as "image".
    pub restored: bool,
}

/// Checks the entries that the members of one round apply, and collects violations.
pub struct LogChecker {
    /// Whether each plan has its own strategy, instead of that of the round. The limit of unavailable nodes
    /// never comes from a plan.
    pub follows_plans: bool,
    state: Mutex<CheckerState>,
    /// The model database hosts, which need to know when a node is removed.
    fleet: Arc<Fleet>,
    coverage: Arc<Coverage>,
    /// The member, log index and time of every applied entry.
    trace: Mutex<Vec<(MemberId, u64, u64)>>,
    /// Set if histories may fork. It then replaces the checks that assume a single log.
    lineage: Option<Mutex<Lineage>>,
}

#[derive(Default)]
struct CheckerState {
    /// The first state digest seen at each log index.
    digests: BTreeMap<u64, Digest>,
    /// The highest log index that has been checked.
    last_checked_index: u64,
    commit_gaps: CommitGaps,
    generations: BTreeMap<NodeName, Generation>,
    /// The state that the shared rules in `rules` derive from the journal.
    journal_state: JournalState,
    journal: Vec<Record>,
    violations: Vec<String>,
}

impl Application for CheckedMachine {
    fn apply(&mut self, entry: &EntryContext, payload: &[u8]) -> Applied {
        let applied = self.inner.apply(entry, payload);
        if let Some(mut lineage) = self.checker.lineage() {
            let point = Point::of(&self.published.state());
            // After a fatal error, the state machine skips entries.
            if point.0 == entry.index
                && let Err(violation) = lineage.apply(self.me, payload, point)
            {
                self.checker.report_violation(violation);
            }
            return applied;
        }
        let rows = applied.rows.iter();
        let facts = rows.filter(|row| row.column == Column::Journal);
        let facts: Vec<Record> = facts
            .filter_map(|row| serde_json::from_slice(row.value.as_deref()?).ok())
            .collect();
        let state = self.published.state();
        self.checker
            .record_applied(self.me, entry.index, &state, &facts);
        applied
    }

    fn take_rows(&mut self) -> Vec<Row> {
        self.inner.take_rows()
    }

    fn caught_up(&mut self) {
        self.inner.caught_up();
    }

    fn restore(&mut self, rows: &mut dyn Iterator<Item = StoredRow>) -> Result<(), RestoreError> {
        self.inner.restore(rows)?;
        if std::mem::replace(&mut self.restored, true) {
            self.checker.coverage.count("image");
        }
        let state = self.published.state();
        if let Some(mut lineage) = self.checker.lineage() {
            if let Err(violation) = lineage.load(self.me, Point::of(&state)) {
                self.checker.report_violation(violation);
            }
        } else {
            self.checker.compare(self.me, &state);
        }
        Ok(())
    }
}

impl LogChecker {
    pub fn new(strategy: Strategy, fleet: Arc<Fleet>, coverage: Arc<Coverage>) -> Self {
        let checker_state = CheckerState {
            journal_state: JournalState::new(strategy),
            ..CheckerState::default()
        };
        Self {
            state: Mutex::new(checker_state),
            fleet,
            coverage,
            trace: Mutex::default(),
            lineage: None,
            follows_plans: false,
        }
    }

    pub fn allow_forks(&mut self) {
        self.lineage = Some(Mutex::default());
    }

    pub fn lineage(&self) -> Option<MutexGuard<'_, Lineage>> {
        self.lineage.as_ref().map(|lineage| lineage.lock().unwrap())
    }

    pub fn report_violation(&self, violation: String) {
        self.state.lock().unwrap().violations.push(violation);
    }

    /// Returns the records of every entry that any member has applied.
    pub fn journal(&self) -> Vec<Record> {
        self.state.lock().unwrap().journal.clone()
    }

    pub fn take_violations(&self) -> Vec<String> {
        std::mem::take(&mut self.state.lock().unwrap().violations)
    }

    /// Returns a digest of the whole run: when each member applied each entry, the resulting
    /// states, and the client history.
    pub fn trace(&self, history: &History) -> Digest {
        let applied = self.trace.lock().unwrap();
        let checker_state = self.state.lock().unwrap();
        let trace_text = format!(
            "{applied:?} {:?} {}",
            checker_state.digests,
            history.trace()
        );
        Digest::of(trace_text.as_bytes())
    }

    fn record_applied(&self, me: MemberId, index: u64, state: &State, facts: &[Record]) {
        self.trace
            .lock()
            .unwrap()
            .push((me, index, since_boot_ms()));
        if index.is_multiple_of(DIGEST_EVERY) {
            self.compare(me, state);
        }
        // The remaining checks run only for the first member that applies the entry.
        let mut checker_state = self.state.lock().unwrap();
        if index <= checker_state.last_checked_index {
            return;
        }
        checker_state.last_checked_index = index;
        checker_state.commit_gaps.record_commit(since_boot_ms());
        for violation in check(state) {
            checker_state
                .violations
                .push(format!("check at {index}: {violation:?}"));
        }
        let generations = state
            .nodes
            .iter()
            .map(|(name, node)| (name, node.generation));
        if let Err(detail) =
            at_most_once::check_generations_increase(&mut checker_state.generations, generations)
        {
            checker_state.violations.push(format!("I8: {detail}"));
        }
        let plans = state.active_plans().filter(|_| self.follows_plans);
        if let Some(plan) = plans.max_by_key(|it| it.strategy.max_unavailable) {
            // The limit is the test's own, so that a plan with a wrong limit cannot excuse itself.
            let limit = self.fleet.with(|hosts| hosts.max_unavailable);
            checker_state.journal_state.strategy = Strategy {
                max_unavailable: u32::try_from(limit).unwrap_or(u32::MAX),
                ..plan.strategy.clone()
            };
        }
        checker_state.journal.extend_from_slice(facts);
        for record in facts {
            tracing::debug!(index, fact = ?record.fact, "written");
            if let Some((invariant, detail)) =
                rules::first_violation(&checker_state.journal_state, record.term, &record.fact)
            {
                checker_state
                    .violations
                    .push(format!("{invariant}: {detail} (entry {index})"));
            }
            checker_state.journal_state.apply(record.term, &record.fact);
            self.check_fact(&mut checker_state, state, &record.fact);
        }
    }

    /// Runs the checks that are specific to one kind of fact, and counts it for coverage.
    fn check_fact(&self, checker_state: &mut CheckerState, state: &State, fact: &Fact) {
        match fact {
            Fact::PlanStatus { plan, to, .. } => {
                self.coverage.count(to);
                let plan = state.plans.get(plan);
                if let Some(Err(detail)) =
                    plan.map(|plan| plan_outcome::check_plan_outcome(state, plan))
                {
                    checker_state.violations.push(format!("I10: {detail}"));
                }
            }
            // Only a loss of the voters' quorum leaves a gap between commits.
            Fact::QuorumLost { cause, .. } if cause.contains("voters") => {
                let cluster = state.head.cluster.as_ref();
                let grace = cluster.map_or(0, |checker_state| {
                    checker_state.settings.quorum_loss_grace_ms
                });
                self.coverage.count("quorum_lost");
                if let Err(detail) = checker_state.commit_gaps.check_quorum_loss(grace) {
                    checker_state
                        .violations
                        .push(format!("I22: {detail}: {cause}"));
                }
            }
            Fact::NodeRemoved { node } => self.fleet.with(|hosts| hosts.mark_removed(node)),
            Fact::Alarm { detail } => checker_state.violations.push(format!("alarm: {detail}")),
            Fact::ActedIsolated { .. } => self.coverage.count("acted_alone"),
            Fact::ExternalChange { detail, .. } => {
                checker_state
                    .violations
                    .push(format!("unexpected external change: {detail}"));
            }
            _ => {}
        }
    }

    /// Checks `state` against the first digest seen at its log index. Clients also call this,
    /// because a read must return a state that the log produced.
    pub fn compare(&self, member: MemberId, state: &State) {
        let index = state.head.applied;
        // A new store reports index 0 without having applied that entry.
        if index == 0 {
            return;
        }
        let digest = match persistence::digest(state) {
            Ok(digest) => digest,
            Err(error) => return self.report_violation(format!("I14: member {member}: {error}")),
        };
        let mut checker_state = self.state.lock().unwrap();
        let first_digest = *checker_state.digests.entry(index).or_insert(digest);
        let position = usize::try_from(index).unwrap_or(usize::MAX);
        if let Err(detail) =
            state_digest::check_digests_match(member, position, first_digest, digest)
        {
            checker_state.violations.push(format!("I14: {detail}"));
        }
    }
}

#[test]
fn detects_diverging_member_state() {
    let fleet = Arc::new(Fleet::new(Default::default(), Digest::of(b"old"), 1));
    let checker = LogChecker::new(Strategy::default(), fleet, Arc::default());
    let mut state = State::default();
    state.head.applied = 4;
    checker.compare(MemberId(1), &state);
    checker.compare(MemberId(2), &state);
    assert_eq!(checker.take_violations(), Vec::<String>::new());
    state.head.plans_created = 9;
    checker.compare(MemberId(3), &state);
    assert_eq!(checker.take_violations().len(), 1);
}
