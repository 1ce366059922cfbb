//! Fixtures for testing the invariant checks: a synthetic trace of a correct update, and
//! constructors for events that make it violate an invariant.
//!
//! Most events are journal facts, the entries of the cluster's audit log. The leader grants a
//! node's update, which gives the node a slot and a new generation. The host then obtains a permit
//! to drain and one to restart, and reports its result (`Fact::Answered`).
//!
//! In the constructors, `index` is the Raft log index and `number` is the generation. Added facts
//! are in term 2, the last term of `valid_trace`.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::ids::{Generation, MemberId, NodeName, PlanId};
use aegis_updates_model::fleet::intent::{Evidence, PermitKind};
use aegis_updates_model::fleet::observation::Database;

use crate::trace::{
    FORMAT, FactEntry, Fault, FinalState, Header, InstallPath, Plan, Process, Trace, TraceEvent,
    Traffic,
};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

/// Returns a trace in which three nodes are updated from `old` to `new`: n2 and n3 while n1 is the
/// leader, then n1 while n2 is.
pub fn valid_trace() -> Trace {
    let mut events = join_events();
    for name in NAMES {
        events.push(health(200, name, Some("1.0.0")));
        events.push(path(1_000, name, Some("old"), 0o755));
    }
    let plan = PlanId(1);
    for (position, name, term, leader) in [(0, "n2", 1, 1), (1, "n3", 1, 1), (2, "n1", 2, 2)] {
        events.extend(node_update(plan, position, name, term, leader));
    }
    events.push(TraceEvent::Plan(Plan {
        id: plan.to_string(),
        sha256: "new".to_owned(),
        version: "1.1.0".to_owned(),
        release_works: true,
        harms_clients: false,
    }));
    events.push(TraceEvent::Traffic(Traffic {
        sent: 100,
        acknowledged: 50,
        read_back: 50,
        ..Traffic::default()
    }));
    events.push(final_state(7_000, "Completed"));
    Trace {
        header: Header {
            format: FORMAT,
            cluster: "synthetic".to_owned(),
            nodes: NAMES.map(str::to_owned).to_vec(),
            max_unavailable: 1,
            quorum_loss_grace_ms: 6_000,
            settle_within_ms: 60_000,
            initial_sha256: "old".to_owned(),
            from_ms: 1_000,
            to_ms: 9_000,
        },
        events,
    }
}

/// Returns the facts with which the three nodes join the cluster.
fn join_events() -> Vec<TraceEvent> {
    let member = |index: u64, name: &str| Fact::NodeJoined {
        node: node(name),
        member: MemberId(index),
    };
    let joined = NAMES.iter().zip(1..);
    joined
        .map(|(name, index)| fact_at(index, 500, 1, member(index, name)))
        .collect()
}

/// Returns the journal, process, health and install path events of one node's update. `position` is
/// the node's place in the update order, and `leader` is the leader's member ID.
fn node_update(plan: PlanId, position: u64, name: &str, term: u64, leader: u64) -> Vec<TraceEvent> {
    let (index, ms) = (10 + 10 * position, 3_000 + 700 * position);
    let generation = generation(1);
    let staged = Fact::NodeStatus {
        plan,
        node: node(name),
        from: "Staging".to_owned(),
        to: "Staged".to_owned(),
        class: None,
        detail: None,
    };
    let granted = Fact::Granted {
        plan,
        node: node(name),
        generation,
        goal: "update".to_owned(),
        leader: MemberId(leader),
        first: true,
        evidence: all_healthy(),
        others: None,
    };
    let permitted = |kind| Fact::Permitted {
        node: node(name),
        generation,
        kind,
        attempt: 1,
    };
    let freed = Fact::SlotFreed {
        node: node(name),
        how: "answered".to_owned(),
    };
    vec![
        fact_at(index, 2_000, term, staged),
        fact_at(index + 1, ms, term, granted),
        fact_at(index + 2, ms + 10, term, permitted(PermitKind::Drain)),
        fact_at(index + 3, ms + 100, term, permitted(PermitKind::Restart)),
        process(name, 100, Some(ms + 200), "old"),
        health(ms + 210, name, None),
        path(ms + 150, name, Some("new"), 0o755),
        process(name, ms + 300, None, "new"),
        health(ms + 500, name, Some("1.1.0")),
        fact_at(index + 4, ms + 600, term, result_fact(name, 1, "updated")),
        fact_at(index + 5, ms + 600, term, freed),
    ]
}

/// Returns a healthy sample for each of the three nodes.
pub fn all_healthy() -> Vec<Evidence> {
    NAMES.map(|name| health_sample(name, true)).to_vec()
}

pub fn health_sample(name: &str, healthy: bool) -> Evidence {
    Evidence {
        node: node(name),
        healthy,
        age_ms: 100,
    }
}

/// Returns a grant by member 2 that gives the node a slot. `evidence` holds the health samples on
/// which it is based.
pub fn granted(
    index: u64,
    name: &str,
    number: u64,
    goal: &str,
    evidence: Vec<Evidence>,
) -> TraceEvent {
    let granted = Fact::Granted {
        plan: PlanId(1),
        node: node(name),
        generation: generation(number),
        goal: goal.to_owned(),
        leader: MemberId(2),
        first: true,
        evidence,
        others: None,
    };
    fact(index, 2, granted)
}

/// Changes the leader that is recorded in a grant.
pub fn with_leader(member: u64, mut event: TraceEvent) -> TraceEvent {
    if let TraceEvent::Fact(FactEntry {
        fact: Fact::Granted { leader, .. },
        ..
    }) = &mut event
    {
        *leader = MemberId(member);
    }
    event
}

pub fn permitted(
    index: u64,
    name: &str,
    number: u64,
    kind: PermitKind,
    attempt: u64,
) -> TraceEvent {
    let permitted = Fact::Permitted {
        node: node(name),
        generation: generation(number),
        kind,
        attempt,
    };
    fact(index, 2, permitted)
}

pub fn token_created(index: u64, id: &str) -> TraceEvent {
    let created = Fact::TokenCreated {
        id: id.to_owned(),
        grants: "viewer".to_owned(),
        key: None,
    };
    fact(index, 2, created)
}

/// Returns the event in which a host reports `result` for a generation.
pub fn answered(index: u64, name: &str, number: u64, result: &str) -> TraceEvent {
    fact(index, 2, result_fact(name, number, result))
}

fn result_fact(name: &str, number: u64, result: &str) -> Fact {
    Fact::Answered {
        plan: PlanId(1),
        node: node(name),
        generation: generation(number),
        answer: result.to_owned(),
        detail: None,
        database: Database::default(),
    }
}

pub fn process(name: &str, started_ms: u64, ended_ms: Option<u64>, sha256: &str) -> TraceEvent {
    TraceEvent::Process(Process {
        database: name.to_owned(),
        pid: 1,
        started_ms,
        ended_ms,
        sha256: Some(sha256.to_owned()),
    })
}

/// Returns a health change. A `version` of `None` means unhealthy.
pub fn health(at_ms: u64, name: &str, version: Option<&str>) -> TraceEvent {
    TraceEvent::Health {
        at_ms,
        database: name.to_owned(),
        version: version.map(str::to_owned),
    }
}

/// Returns an observation of the file at a node's install path. A `sha256` of `None` means that the
/// file is missing.
pub fn path(at_ms: u64, name: &str, sha256: Option<&str>, mode: u32) -> TraceEvent {
    TraceEvent::Path(InstallPath {
        at_ms,
        database: name.to_owned(),
        sha256: sha256.map(str::to_owned),
        mode,
        owner: 0,
        group: 0,
        has_lock_file: false,
    })
}

/// Returns a fault that affects the named daemons and databases from 3 s to 7 s.
pub fn fault(kind: &str, daemons: &[&str], databases: &[&str]) -> TraceEvent {
    let set = |names: &[&str]| -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    };
    TraceEvent::Fault(Fault {
        kind: kind.to_owned(),
        from_ms: 3_000,
        until_ms: 7_000,
        daemons: set(daemons),
        databases: set(databases),
        may_fail_plan: false,
    })
}

/// Returns the plan's final status, with every node ready for clients.
pub fn final_state(at_ms: u64, status: &str) -> TraceEvent {
    TraceEvent::FinalState(FinalState {
        at_ms,
        plan: PlanId(1).to_string(),
        status: status.to_owned(),
        mixed: false,
        next_steps: 1,
        ready: NAMES
            .map(|name| (name.to_owned(), true))
            .into_iter()
            .collect::<BTreeMap<_, _>>(),
    })
}

/// Returns a journal fact at log index `index`. An index below 1,000 is timed after all events of
/// `valid_trace`. A larger one is also used as the time in milliseconds.
pub fn fact(index: u64, term: u64, fact: Fact) -> TraceEvent {
    let at_ms = if index < 1_000 { 8_000 + index } else { index };
    fact_at(index, at_ms, term, fact)
}

fn fact_at(index: u64, at_ms: u64, term: u64, fact: Fact) -> TraceEvent {
    TraceEvent::Fact(FactEntry {
        at_ms,
        index,
        ordinal: 0,
        term,
        run_ms: at_ms,
        actor: "token admin".to_owned(),
        fact,
    })
}

fn generation(number: u64) -> Generation {
    Generation {
        incarnation: 1,
        number,
    }
}

pub fn node(name: &str) -> NodeName {
    name.parse().unwrap_or_else(|_| unreachable!("{name}"))
}
