//! Queries on a trace, used by the invariant checks in `rules`. Facts are the events from the
//! journal, the cluster's audit log. The checked time range starts at `header.from_ms`.

use std::collections::BTreeSet;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::plans::strategy::Strategy;

use crate::trace::{FactEntry, Fault, FinalState, Plan, Process, Trace, TraceEvent};

impl Trace {
    /// Returns all journal facts, including those from before the checked time range.
    pub fn all_facts(&self) -> impl Iterator<Item = &FactEntry> {
        self.events.iter().filter_map(|event| match event {
            TraceEvent::Fact(entry) => Some(entry),
            _ => None,
        })
    }

    /// Returns the journal facts from the start of the checked time range onward.
    pub fn facts(&self) -> impl Iterator<Item = &FactEntry> {
        let from_ms = self.header.from_ms;
        self.all_facts().filter(move |entry| entry.at_ms >= from_ms)
    }

    /// Returns the processes that had not exited before the checked time range.
    pub fn processes(&self) -> impl Iterator<Item = &Process> {
        let from_ms = self.header.from_ms;
        self.events.iter().filter_map(move |event| match event {
            TraceEvent::Process(process) if process.ended_ms.is_none_or(|end| end >= from_ms) => {
                Some(process)
            }
            _ => None,
        })
    }

    pub fn plans(&self) -> impl Iterator<Item = &Plan> {
        self.events.iter().filter_map(|event| match event {
            TraceEvent::Plan(plan) => Some(plan),
            _ => None,
        })
    }

    /// Returns the name and HTTP status of each token creation request.
    pub fn token_requests(&self) -> impl Iterator<Item = (&str, u16)> {
        self.events.iter().filter_map(|event| match event {
            TraceEvent::TokenRequested { token, status } => Some((token.as_str(), *status)),
            _ => None,
        })
    }

    /// Returns the tokens that were created according to the journal.
    pub fn tokens(&self) -> BTreeSet<&str> {
        let created = self.all_facts().filter_map(|entry| match &entry.fact {
            Fact::TokenCreated { id, .. } => Some(id.as_str()),
            _ => None,
        });
        created.collect()
    }

    pub fn faults(&self) -> impl Iterator<Item = &Fault> {
        self.events.iter().filter_map(|event| match event {
            TraceEvent::Fault(fault) => Some(fault),
            _ => None,
        })
    }

    pub fn final_states(&self) -> impl Iterator<Item = &FinalState> {
        self.events.iter().filter_map(|event| match event {
            TraceEvent::FinalState(state) => Some(state),
            _ => None,
        })
    }

    /// Returns the nodes that belonged to a plan when it ended. Plans in a trace cover the whole
    /// cluster, but a node that is removed before the plan ends no longer belongs to it, even if it
    /// rejoins.
    pub fn nodes_of(&self, plan: &str) -> BTreeSet<&str> {
        // `end_position` is the journal position of the plan's last status change, which is its end
        // if the plan has finished. It is `None` if the status never changed, and then every
        // removal counts.
        let end_position = self.all_facts().filter(|entry| {
            matches!(&entry.fact, Fact::PlanStatus { plan: fact_plan, .. } if fact_plan.to_string() == plan)
        });
        let end_position = end_position
            .last()
            .map(|entry| (entry.index, entry.ordinal));
        let mut nodes: BTreeSet<&str> = self.header.nodes.iter().map(String::as_str).collect();
        for entry in self.facts() {
            if let Fact::NodeRemoved { node } = &entry.fact
                && end_position
                    .is_none_or(|end_position| (entry.index, entry.ordinal) < end_position)
            {
                nodes.remove(node.as_str());
            }
        }
        nodes
    }

    /// Returns the strategy that all plans in the trace share.
    pub fn strategy(&self) -> Strategy {
        Strategy {
            max_unavailable: u32::try_from(self.header.max_unavailable).unwrap_or(u32::MAX),
            ..Strategy::default()
        }
    }

    /// Returns the version that a database reported at `at_ms`, or `None` if it was not healthy
    /// then.
    pub fn version_at(&self, name: &str, at_ms: u64) -> Option<&str> {
        let last = self.events.iter().rev().find_map(|event| match event {
            TraceEvent::Health {
                at_ms: since_ms,
                database,
                version,
            } if database == name && *since_ms <= at_ms => Some(version.as_deref()),
            _ => None,
        });
        last.flatten()
    }

    /// Returns the first time at or after `at_ms` at which a database became healthy.
    pub fn healthy_from(&self, name: &str, at_ms: u64) -> Option<u64> {
        self.events.iter().find_map(|event| match event {
            TraceEvent::Health {
                at_ms: since_ms,
                database,
                version: Some(_),
            } if database == name && *since_ms >= at_ms => Some(*since_ms),
            _ => None,
        })
    }
}
