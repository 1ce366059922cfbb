//! Reads the cluster's journal incrementally through the API. Each record holds one event, called a
//! fact. This module tracks the leader of each Raft term, and converts the records into node steps
//! for the report and into progress lines for the console.

use std::collections::BTreeMap;
use std::time::Duration;

use aegis_updates_api::{journal, timestamp};
use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::plans::progress::Step;

use super::api::{self, Api};
use super::error::Error;
use crate::node_updates::StepFact;

/// The number of records to request at a time.
const PAGE_SIZE: usize = 500;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The fields of a journal record that tests use.
#[derive(Debug, Clone)]
pub struct Record {
    /// The log index, and the record's ordinal within that entry.
    pub position: (u64, u32),
    pub term: u64,
    /// When the leader proposed the entry, in Unix milliseconds.
    pub at_ms: u64,
    /// The replicated clock, which advances only while the cluster has a quorum.
    pub run_ms: u64,
    pub actor: String,
    pub fact: Fact,
}

/// The part of the journal that has been read so far.
#[derive(Debug)]
pub struct Journal {
    api: Api,
    pub records: Vec<Record>,
    /// The leader of each term.
    leaders: BTreeMap<u64, MemberId>,
    members: BTreeMap<MemberId, NodeName>,
}

impl Journal {
    pub fn new(api: Api) -> Self {
        Self {
            api,
            records: Vec::new(),
            leaders: BTreeMap::new(),
            members: BTreeMap::new(),
        }
    }

    /// Returns a journal with all records so far.
    pub async fn read(api: &Api) -> Result<Self, Error> {
        let mut journal = Self::new(api.clone());
        journal.fetch_new().await?;
        Ok(journal)
    }

    /// Fetches all new records, and returns the number of records before the call.
    pub async fn fetch_new(&mut self) -> Result<usize, Error> {
        let previous_len = self.records.len();
        loop {
            let page = self.fetch_page().await?;
            let full = page.len() >= PAGE_SIZE;
            for record in page {
                self.append(record);
            }
            if !full {
                return Ok(previous_len);
            }
        }
    }

    /// Returns the node whose daemon was the leader in `term`.
    pub fn leader_of(&self, term: u64) -> Option<&NodeName> {
        self.members.get(self.leaders.get(&term)?)
    }

    /// Returns the leader's node in the latest term that has been read.
    pub fn leader(&self) -> Option<&NodeName> {
        let newest = self.leaders.keys().next_back()?;
        self.leader_of(*newest)
    }

    /// Returns the step or status that a node entered, if the record describes one.
    pub fn step(&self, record: &Record) -> Option<StepFact> {
        let (node, step) = match &record.fact {
            Fact::StepEntered { node, step, .. } => (node, step.name().to_owned()),
            Fact::NodeStatus { node, from, to, .. } if from != to && !is_step(to) => {
                (node, to.clone())
            }
            _ => return None,
        };
        Some(StepFact {
            at_ms: record.at_ms,
            node: node.to_string(),
            step,
            term: record.term,
            is_leader: self.leader_of(record.term) == Some(node),
        })
    }

    /// Formats a record as a progress line, or returns `None` if it is not worth showing.
    pub fn format_record(&self, record: &Record) -> Option<String> {
        if let Some(fact) = self.step(record) {
            let role = if fact.is_leader { "leader" } else { "follower" };
            let why = match &record.fact {
                Fact::NodeStatus {
                    detail: Some(detail),
                    ..
                } => format!(": {detail}"),
                _ => String::new(),
            };
            return Some(format!("{:<9} {role:<9} {}{why}", fact.node, fact.step));
        }
        let (subject, description) = match &record.fact {
            Fact::TermOpened { leader, .. } => (
                self.members.get(leader).map(ToString::to_string),
                format!("is the leader for term {}", record.term),
            ),
            Fact::HandoffFailed { reason, .. } => {
                (None, format!("leadership transfer failed: {reason}"))
            }
            Fact::PlanStatus {
                plan, to, detail, ..
            } => {
                let why = detail.as_ref().map(|why| format!(": {why}"));
                (
                    Some(plan.to_string()),
                    format!("is {to}{}", why.unwrap_or_default()),
                )
            }
            Fact::QuorumLost { plan, cause } => {
                (Some(plan.to_string()), format!("quorum lost: {cause}"))
            }
            Fact::ExternalChange { node, detail } => {
                (Some(node.to_string()), format!("external change: {detail}"))
            }
            Fact::ActedIsolated { node, detail } => (
                Some(node.to_string()),
                format!("acted while isolated: {detail}"),
            ),
            Fact::Alarm { detail } => (None, format!("alarm: {detail}")),
            _ => return None,
        };
        Some(format!(
            "{:<9} {:<9} {description}",
            subject.unwrap_or_default(),
            ""
        ))
    }

    /// Fetches one page of records, starting after the last one that has been read.
    async fn fetch_page(&self) -> Result<Vec<Record>, Error> {
        let after = self.records.last().map(|last| last.position);
        let after = after.map(|(index, ordinal)| format!("&cursor={index}.{ordinal}"));
        let path = format!("/journal?limit={PAGE_SIZE}{}", after.unwrap_or_default());
        let page: journal::Journal = api::parse(self.api.get(&path, REQUEST_TIMEOUT).await?)?;
        page.records.into_iter().map(convert_record).collect()
    }

    fn append(&mut self, record: Record) {
        match &record.fact {
            Fact::TermOpened { leader, .. } => {
                self.leaders.insert(record.term, *leader);
            }
            Fact::ClusterFormed { node, member, .. } | Fact::NodeJoined { node, member } => {
                self.members.insert(*member, node.clone());
            }
            _ => {}
        }
        self.records.push(record);
    }
}

fn convert_record(record: journal::Record) -> Result<Record, Error> {
    // The entry that forms the cluster has no timestamp, because the log's clock starts after it.
    let at = record.at.as_deref().map(unix_ms).transpose()?;
    let fact = record.fact.to_fact();
    Ok(Record {
        position: (record.index, record.ordinal),
        term: record.term,
        at_ms: at.unwrap_or_default(),
        run_ms: record.run_ms,
        actor: record.actor,
        fact: fact.ok_or_else(|| Error(format!("unknown journal fact: {}", record.fact.name)))?,
    })
}

fn unix_ms(text: &str) -> Result<u64, Error> {
    timestamp::wall_ms(text)
        .ok_or_else(|| Error(format!("invalid timestamp `{text}` in the journal")))
}

/// Returns whether a node status is the name of an update step. `StepEntered` already reports
/// those.
fn is_step(status: &str) -> bool {
    Step::UPDATE_STEPS.iter().any(|step| step.name() == status)
}
