//! Fuzzes Raft log entries (`Submission`), starting from entries and states sampled from simulation
//! runs. Every entry that decodes is applied, and must leave a state that passes the state
//! machine's consistency checks. A rejected command must change nothing.

use aegis_updates_cluster::state_machine::apply::apply;
use aegis_updates_cluster::state_machine::commands::{
    Command, ExecutePlan, OpenTerm, RecordQuorumLoss, RollBackPlan, Tick,
};
use aegis_updates_cluster::state_machine::invariants::check;
use aegis_updates_cluster::state_machine::persistence;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_cluster::state_machine::submission::{Position, Submission};
use aegis_updates_cluster::state_machine::wall_clock::is_correction;
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_server::testing::{decode_submission, encode_submission};
use serde_json::Value;

use crate::corpus::{EntrySample, entry_samples};
use crate::runner::{JsonCodec, Target, Verdict};

/// A time between entries that is too short to count as a quorum loss. After a longer gap, even a
/// rejected command may change the state, because the gap itself has consequences.
const SHORT_GAP_MS: u64 = 1_000;

#[test]
fn entries() {
    let samples = entry_samples();
    let encode_sample = |sample: &EntrySample| {
        encode_submission(&sample.submission).expect("failed to encode a sample entry")
    };
    let target = Target {
        name: "entries",
        seeds: samples.iter().map(encode_sample).collect(),
        codec: Some(JsonCodec {
            decode: &|bytes| serde_json::to_value(decode_submission(bytes).ok()?).ok(),
            encode: &|value: Value| encode_submission(&serde_json::from_value(value).ok()?).ok(),
        }),
        inputs: 10_000,
        check: &|seed_index, bytes| check_input(&samples[seed_index], bytes),
    };
    target.run();
}

/// Applies a mutated entry to the state that preceded the original entry.
fn check_input(sample: &EntrySample, bytes: &[u8]) -> Result<Verdict, String> {
    let Ok(submission) = decode_submission(bytes) else {
        return Ok(Verdict::Undecodable);
    };
    let encoded = encode_submission(&submission).map_err(|error| error.to_string())?;
    if decode_submission(&encoded).ok().as_ref() != Some(&submission) {
        return Err("the entry changed in a round trip".to_owned());
    }
    let mut state = sample.state.clone();
    let outcome = apply(&mut state, sample.position, &submission);
    check_result_round_trip(&outcome.result)?;
    let violations = check(&state);
    if !violations.is_empty() {
        return Err(format!("{violations:?} after {submission:?}"));
    }
    // The changed rows must be encodable, and the state must survive a restart.
    persistence::take_changed_rows(&mut state).map_err(|error| error.to_string())?;
    check_restore(&state).map_err(|error| error.to_string())?;
    let Err(refusal) = outcome.result else {
        return check_later_commands(state, sample).map(|()| Verdict::Accepted);
    };
    let must_not_change = submission.elapsed_ms <= SHORT_GAP_MS
        && !is_correction(&sample.state, submission.wall_ms)
        && !matches!(refusal, Refusal::Internal { .. });
    if must_not_change && effects_digest(&state)? != effects_digest(&sample.state)? {
        return Err(format!("{refusal:?} changed something: {submission:?}"));
    }
    Ok(Verdict::Rejected)
}

/// Applies a series of ordinary commands to the state that the fuzzed entry produced. This finds
/// accepted values that only cause a failure later.
fn check_later_commands(mut state: State, sample: &EntrySample) -> Result<(), String> {
    let original = &sample.submission;
    let plan = state.plans.keys().next_back().copied().unwrap_or(PlanId(1));
    let all_nodes = state.nodes.keys().cloned().collect();
    let revision = None;
    let commands = [
        original.command.clone(),
        Command::ExecutePlan(ExecutePlan {
            plan,
            revision,
            preview_digest: None,
        }),
        Command::Tick(Tick { previous_ms: 1 }),
        Command::RecordQuorumLoss(RecordQuorumLoss {
            plan,
            down_nodes: all_nodes,
        }),
        Command::Tick(Tick { previous_ms: 1 }),
        Command::RollBackPlan(RollBackPlan {
            plan,
            nodes: None,
            data: Default::default(),
        }),
        Command::OpenTerm(OpenTerm {
            idle_ms: Some(60_000),
        }),
    ];
    for (offset, command) in commands.into_iter().enumerate() {
        let position = Position {
            index: sample.position.index.saturating_add(offset as u64 + 1),
            ..sample.position
        };
        let submission = Submission {
            elapsed_ms: 1_000,
            actor: Principal::Member {
                member: position.leader,
            },
            request: None,
            command,
            ..original.clone()
        };
        apply(&mut state, position, &submission);
        let violations = check(&state);
        if !violations.is_empty() {
            return Err(format!(
                "{violations:?} after the follow-up command {submission:?}"
            ));
        }
    }
    Ok(())
}

/// Returns a digest of the parts of the state that a rejected command must not change.
fn effects_digest(state: &State) -> Result<impl PartialEq, String> {
    let mut state = state.clone();
    // Any entry can change the flag for Raft joint consensus, even if its command is rejected.
    state.head.membership.joint = false;
    persistence::digest_of_effects(&state).map_err(|error| error.to_string())
}

fn check_result_round_trip(result: &Result<Reply, Refusal>) -> Result<(), String> {
    let bytes = rmp_serde::to_vec_named(result).map_err(|error| error.to_string())?;
    match rmp_serde::from_slice::<Result<Reply, Refusal>>(&bytes) {
        Ok(decoded) if decoded == *result => Ok(()),
        other => Err(format!("{result:?} was decoded as {other:?}")),
    }
}

/// Checks that the state is unchanged after it is encoded as rows and restored.
fn check_restore(state: &State) -> Result<(), Box<dyn std::error::Error>> {
    let decoded = persistence::restore(persistence::all_rows(state)?.into_iter())?;
    if persistence::digest(&decoded)? == persistence::digest(state)? {
        Ok(())
    } else {
        Err("the state changed when it was restored from its rows".into())
    }
}
