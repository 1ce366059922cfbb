//! What the rules ask of a tape.

use std::collections::BTreeSet;

use aegis_updates_core::journal::fact::Fact;
use aegis_updates_core::plans::strategy::Strategy;

use super::tape::{Fault, Line, Plan, Process, Rest, Tape, Written};

impl Tape {
    /// Every fact of the journal, also of before the time that is judged.
    pub fn all_facts(&self) -> impl Iterator<Item = &Written> {
        self.lines.iter().filter_map(|line| match line {
            Line::Fact(written) => Some(written),
            _ => None,
        })
    }

    /// Facts of the time that is judged.
    pub fn facts(&self) -> impl Iterator<Item = &Written> {
        let from_ms = self.header.from_ms;
        self.all_facts()
            .filter(move |written| written.at_ms >= from_ms)
    }

    /// Processes that ran at some moment of the time that is judged.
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

    /// The tokens that were asked for, with the status of each answer.
    pub fn writes(&self) -> impl Iterator<Item = (&str, u16)> {
        self.lines.iter().filter_map(|line| match line {
            Line::Write { token, status } => Some((token.as_str(), *status)),
            _ => None,
        })
    }

    /// The tokens that the journal knows of.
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

    /// The nodes that a plan ended with: a plan is over all of the cluster, and whoever is removed while it is
    /// live belongs to it no more, joined anew or not.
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

    /// What the plans of the record have in common.
    pub fn strategy(&self) -> Strategy {
        Strategy {
            max_unavailable: u32::try_from(self.header.max_unavailable).unwrap_or(u32::MAX),
            ..Strategy::default()
        }
    }

    /// The last healthy version of a database at `at_ms`; `None` while it was not healthy.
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

    /// The first moment from `at_ms` on at which a database was healthy.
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
