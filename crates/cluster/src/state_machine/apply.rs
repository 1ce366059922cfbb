//! Applies committed Raft entries to the cluster state. Every member runs this code for every
//! entry.
//!
//! ```text
//! committed entry
//!       |
//! advance the clocks, enter the entry's term
//!       |
//! look up the idempotency key --- known, or no room ---> stored reply or refusal
//!       |
//! check for a quorum loss (gap since the previous entry)
//!       |
//! check the token, term and write fence -------------------- refused ---+
//!       |                                                               |
//! check the proposer, run the command (`commands`) --------- refused ---+
//!       |                                                               |
//! `settle`: derive the consequences                      if the error is internal,
//!       |                                                pause the active plans
//! store the reply under the idempotency key                             |
//!       |                                                               |
//! link the facts into the journal's hash chain <------------------------+
//!       |
//! `Outcome`
//! ```
//!
//! A fact is an audit event for the journal. A `Refusal` is the rejection of a command.
//!
//! `state.head` is the cluster metadata. Its run clock (`run_ms`) nearly stops without a quorum. A
//! tick is the leader's periodic entry. The write fence blocks operator changes while the members
//! hash the state for a state snapshot. Invariants such as I19 are defined in
//! `docs/internals/invariants.md`.
//!
//! **Changing what `apply` stores needs a new cluster version.** Every member hashes the result into
//! its journal chain and state digest, so two builds of one version must agree on every byte. That
//! includes each stored message and whatever is formatted into it, such as `format_names`,
//! `format_duration`, `redact_url` and the names of statuses. Never store the `Display` output of a
//! `Refusal`, `BlockedGate` or `Quarantine`, which may change in any release.

use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::base::limits::{REASON_LENGTH_MAX, RUN_STEP_MAX};
use aegis_updates_model::plans::progress::InvalidNodeTransition;

use super::commands::access::replace_admin;
use super::commands::{Apply, Class, Command, Proposer};
use super::idempotency::KeyLookup;
use super::quorum_loss::check_commit_gap;
use super::refusal::Refusal;
use super::settle::settle;
use super::state::{Reply, State, Term};
use super::submission::{Position, Submission};
use super::transitions::pause_plan;
use super::{idempotency, snapshots, wall_clock};
use crate::journal::fact::Fact;
use crate::journal::record::Record;
use crate::restrictions::Restriction;

/// The result of applying one entry, and the journal records that it produced.
#[derive(Debug, Clone, PartialEq)]
pub struct Outcome {
    pub result: Result<Reply, Refusal>,
    /// The entry's facts, as hash-chained journal records.
    pub facts: Vec<Record>,
}

/// The log position, actor and reason of the entry being applied. Commands push their journal facts
/// onto `facts`.
pub struct Context<'a> {
    pub position: Position,
    pub actor: &'a Principal,
    pub reason: Option<&'a str>,
    pub facts: Vec<Fact>,
}

impl Context<'_> {
    /// Records each restriction that the command has removed (R27).
    pub(crate) fn record_lifted(&mut self, lifted: Vec<Restriction>) {
        let to_fact = |restriction| Fact::RestrictionLifted { restriction };
        self.facts.extend(lifted.into_iter().map(to_fact));
    }
}

/// Applies one submission, and returns its reply or refusal with the journal records.
///
/// A refused command changes nothing itself. Its entry still advances or corrects the clocks and
/// enters the term, and the gap before it can still count as a quorum loss. An internal error also
/// pauses the active plans.
pub fn apply(state: &mut State, position: Position, submission: &Submission) -> Outcome {
    let Submission {
        elapsed_ms,
        run_ms,
        wall_ms,
        actor,
        reason,
        request,
        command,
    } = submission;
    // Read this before the entry changes anything: it shows whether ticks were due every second
    // during the gap.
    let ticks_due = state.has_pending_deadline();
    // Advance the clocks. Run time gains at most `RUN_STEP_MAX` per entry, so an outage does not
    // use up deadlines.
    state.head.clock.run_ms += (*elapsed_ms)
        .min(run_ms.unwrap_or(RUN_STEP_MAX.0))
        .min(RUN_STEP_MAX.0);
    enter_term(state, position);
    let mut context = Context {
        position,
        actor,
        reason: reason.as_deref(),
        facts: Vec::new(),
    };
    wall_clock::advance(state, &mut context, *wall_ms, *elapsed_ms);
    let clock_fact_count = context.facts.len();
    // A retried request returns its stored reply without running again.
    let mut key_to_store = None;
    if let Some(request) = request {
        match idempotency::look_up(state, actor, request, command.class()) {
            KeyLookup::Resolved(result) => {
                let facts = append_to_journal(state, context, None);
                return Outcome { result, facts };
            }
            KeyLookup::New { store_reply: keep } => key_to_store = keep.then_some(request),
        }
    }
    let gap_check = if ticks_due && state.head.term.opened {
        // Ticks were due, but the leader had applied or appended nothing for `elapsed_ms` when it
        // created this entry. It may have been frozen with the other members, and could lose its
        // term before its next tick reports the outage.
        let gap_description = "the leader applied no entry";
        check_commit_gap(state, &mut context, *elapsed_ms, gap_description)
    } else {
        Ok(())
    };
    // Run the shared checks, then the command.
    let result = gap_check
        .and_then(|()| check_token(state, actor, command))
        .and_then(|()| check_admission(state, reason.as_deref(), command))
        .and_then(|()| command.apply(state, &mut context));
    let host = match command.proposer() {
        Proposer::Host(node) => Some(node),
        _ => None,
    };
    match &result {
        Ok(_) => settle(state, &mut context, host),
        Err(Refusal::Internal { detail }) => {
            context.facts.truncate(clock_fact_count);
            raise_alarm(state, &mut context, detail);
        }
        Err(_) => {}
    }
    if let (Ok(reply), Some(request)) = (&result, key_to_store) {
        idempotency::store_reply(state, actor, request, reply);
    }
    let facts = append_to_journal(state, context, host);
    Outcome { result, facts }
}

/// Applies the empty entry that Raft appends at the start of a term.
pub fn apply_first_of_term(state: &mut State, position: Position) {
    enter_term(state, position);
    state.head.applied = position.index;
}

/// Applies a Raft configuration entry. A completed change to the set of members starts a new
/// identity epoch, which is the period during which the members and administrators stay the same.
pub fn apply_membership(
    state: &mut State,
    position: Position,
    voters: &[MemberId],
    members: &[MemberId],
    joint: bool,
) -> Vec<Record> {
    enter_term(state, position);
    let actor = Principal::Member {
        member: position.leader,
    };
    let mut context = Context {
        position,
        actor: &actor,
        reason: None,
        facts: Vec::new(),
    };
    if !joint && !state.head.membership.members.iter().eq(members) {
        state.head.identity_epoch += 1;
        replace_admin::settle(state, &mut context);
    }
    let membership = &mut state.head.membership;
    membership.voters = voters.iter().copied().collect();
    membership.members = members.iter().copied().collect();
    membership.joint = joint;
    if !joint {
        context.facts.push(Fact::MembershipChanged {
            voters: voters.to_vec(),
            members: members.to_vec(),
        });
    }
    append_to_journal(state, context, None)
}

/// Records the applied index, and resets the per-term state if the entry belongs to a new term.
fn enter_term(state: &mut State, position: Position) {
    state.head.applied = position.index;
    if position.term > state.head.term.number {
        state.head.term = Term {
            number: position.term,
            leader: Some(position.leader),
            ..Term::default()
        };
    }
}

/// Rejects a command from a revoked token.
///
/// The member that accepted the request may not have applied the revocation yet. Without this
/// check, an administrator who has just been replaced could use that delay to create a new token.
fn check_token(state: &State, actor: &Principal, command: &Command) -> Result<(), Refusal> {
    // The approvers' signatures authorize a replacement, even after their tokens were revoked.
    if matches!(command, Command::ReplaceAdmin(_)) {
        return Ok(());
    }
    match actor {
        Principal::Token { id, .. } if state.tokens.get(id).is_some_and(|token| token.revoked) => {
            Err(Refusal::TokenRevoked { id: id.clone() })
        }
        _ => Ok(()),
    }
}

/// Runs the checks that all commands share.
///
/// The write fence keeps the state from changing while the members hash it for a state snapshot (I19).
fn check_admission(state: &State, reason: Option<&str>, command: &Command) -> Result<(), Refusal> {
    if reason.is_some_and(|reason| reason.chars().count() > REASON_LENGTH_MAX) {
        return Err(Refusal::ReasonTooLong {
            limit: REASON_LENGTH_MAX,
        });
    }
    if matches!(command, Command::OpenTerm(_)) {
        return Ok(());
    }
    if !state.head.term.opened {
        return Err(Refusal::TermNotOpen);
    }
    if state.head.cluster.is_none() && !matches!(command, Command::FormCluster(_)) {
        return Err(Refusal::NotFormed);
    }
    match command.class() {
        Class::ManagedState => snapshots::check_writes_allowed(state),
        Class::Ordinary | Class::EmergencyStop => Ok(()),
    }
}

/// Handles an inconsistent state by recording an alarm and pausing every active plan.
///
/// The member keeps running. All members reach the same inconsistency, so exiting would stop every
/// daemon at once.
fn raise_alarm(state: &mut State, context: &mut Context<'_>, detail: &str) {
    context.facts.push(Fact::Alarm {
        detail: detail.to_owned(),
    });
    for id in state.active_plan_ids() {
        // This fails only for a plan that is already paused.
        let _ = pause_plan(state, context, id, format!("internal error: {detail}"));
    }
}

/// Turns the entry's facts into journal records, and links each one into the hash chain.
fn append_to_journal(
    state: &mut State,
    context: Context<'_>,
    host: Option<&NodeName>,
) -> Vec<Record> {
    if context.facts.is_empty() {
        return Vec::new();
    }
    let mut records = Vec::with_capacity(context.facts.len());
    let actor = state.name_with_hint(context.actor, host);
    for (ordinal, fact) in (0u32..).zip(context.facts) {
        let mut record = Record {
            index: context.position.index,
            ordinal,
            term: context.position.term,
            run_ms: state.head.clock.run_ms,
            wall_ms: state.head.clock.wall_ms,
            actor: actor.clone(),
            reason: context.reason.map(str::to_owned),
            fact,
            chain: state.head.journal.chain,
            stored_fact: None,
        };
        record.chain = record.chain_hash(&state.head.journal.chain);
        state.head.journal.chain = record.chain;
        state.head.journal.count += 1;
        state.head.journal.last_index = record.index;
        records.push(record);
    }
    records
}

impl From<InvalidNodeTransition> for Refusal {
    /// A command must check a node's status before it changes it, so an invalid transition is a
    /// bug.
    fn from(transition: InvalidNodeTransition) -> Self {
        Self::Internal {
            detail: format!("node is {}, event {}", transition.from, transition.event),
        }
    }
}
