//! Queries on a trace, used by the invariant checks in `rules`.

use std::collections::BTreeSet;

use aegis_updates_core::journal::fact::Fact;
use aegis_updates_core::plans::strategy::Strategy;

use super::tape::{Fault, Line, Plan, Process, Rest, Tape, Written};

impl Tape {
    /// Returns all journal facts, including those from before the checked time range.
    pub fn all_facts(&self) -> impl Iterator<Item = &Written> {
        self.lines.iter().filter_map(|line| match line {
            Line::Fact(written) => Some(written),
            _ => None,
        })
    }

    /// Returns the journal facts from the start of the checked time range onward.
    pub fn facts(&self) -> impl Iterator<Item = &Written> {
        let from_ms = self.header.from_ms;
        self.all_facts()
            .filter(move |written| written.at_ms >= from_ms)
    }

    /// Returns the processes that had not exited before the checked time range.
    pub fn processes(&self) -> impl Iterator<Item = &Process> {
        let from_ms = self.header.from_ms;
        self.lines.iter().filter_map(move |line| match line {
            Line::Process(process) if process.ended_ms.is_none_or(|end| end >= from_ms) => {
                Some(process)
            }
            _ => None,
        })
    }

    pub fn plans(&self) -> impl Iterator<Item = &Plan> {
        self.lines.iter().filter_map(|line| match line {
            Line::Plan(plan) => Some(plan),
            _ => None,
        })
    }

    /// Returns the name and HTTP status of each token creation request.
    pub fn writes(&self) -> impl Iterator<Item = (&str, u16)> {
        self.lines.iter().filter_map(|line| match line {
            Line::Write { token, status } => Some((token.as_str(), *status)),
            _ => None,
        })
    }

    /// Returns the tokens that were created according to the journal.
    pub fn tokens(&self) -> BTreeSet<&str> {
        let made = self.all_facts().filter_map(|written| match &written.fact {
            Fact::TokenCreated { id, .. } => Some(id.as_str()),
            _ => None,
        });
        made.collect()
    }

    pub fn faults(&self) -> impl Iterator<Item = &Fault> {
        self.lines.iter().filter_map(|line| match line {
            Line::Fault(fault) => Some(fault),
            _ => None,
        })
    }

    pub fn rests(&self) -> impl Iterator<Item = &Rest> {
        self.lines.iter().filter_map(|line| match line {
            Line::Rest(rest) => Some(rest),
            _ => None,
        })
    }

    /// Returns the nodes that belonged to a plan when it ended. Plans in a trace cover the whole
    /// cluster, but a node that is removed before the plan ends no longer belongs to it, even if it
    /// rejoins.
    pub fn nodes_of(&self, plan: &str) -> BTreeSet<&str> {
        let ended = self.all_facts().filter(|written| {
            matches!(&written.fact, Fact::PlanStatus { plan: of, .. } if of.to_string() == plan)
        });
        let ended = ended.last().map(|written| (written.index, written.ordinal));
        let mut nodes: BTreeSet<&str> = self.header.nodes.iter().map(String::as_str).collect();
        for written in self.facts() {
            if let Fact::NodeRemoved { node } = &written.fact
                && ended.is_none_or(|ended| (written.index, written.ordinal) < ended)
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
        let last = self.lines.iter().rev().find_map(|line| match line {
            Line::Health {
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
        self.lines.iter().find_map(|line| match line {
            Line::Health {
                at_ms: since_ms,
                database,
                version: Some(_),
            } if database == name && *since_ms >= at_ms => Some(*since_ms),
            _ => None,
        })
    }
}
