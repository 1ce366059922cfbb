//! Fuzzes Raft log entries. Every entry that decodes is applied, and must leave a state that passes
//! the state machine's consistency checks.

use aegis_updates_core::access::principal::Principal;
use aegis_updates_core::base::ids::PlanId;
use aegis_updates_core::state_machine::apply::apply;
use aegis_updates_core::state_machine::check::check;
use aegis_updates_core::state_machine::commands::{
    Command, ExecutePlan, LoseQuorum, OpenTerm, RollBackPlan, Tick,
};
use aegis_updates_core::state_machine::image;
use aegis_updates_core::state_machine::refusal::Refusal;
use aegis_updates_core::state_machine::state::{Reply, State};
use aegis_updates_core::state_machine::submission::{Position, Submission};
use aegis_updates_server::control::machine::{decode_submission, encode_submission};
use serde_json::Value;

use crate::corpus::{Moment, moments};
use crate::runner::{Shape, Target, Verdict};

/// A gap between entries that is too short to count as a quorum loss. A command that is rejected
/// after such a gap must change nothing.
const SHORT_MS: u64 = 1_000;

#[test]
fn entries() {
    let moments = moments();
    let seed = |moment: &Moment| encode_submission(&moment.submission).expect("it is encoded");
    let target = Target {
        name: "entries",
        seeds: moments.iter().map(seed).collect(),
        shape: Some(Shape {
            read: &|bytes| serde_json::to_value(decode_submission(bytes).ok()?).ok(),
            write: &|value: Value| encode_submission(&serde_json::from_value(value).ok()?).ok(),
        }),
        inputs: 10_000,
        judge: &|base, bytes| judge(&moments[base], bytes),
    };
    target.run();
}

fn judge(moment: &Moment, bytes: &[u8]) -> Result<Verdict, String> {
    let Ok(submission) = decode_submission(bytes) else {
        return Ok(Verdict::Unread);
    };
    let again = encode_submission(&submission).map_err(|error| error.to_string())?;
    if decode_submission(&again).as_ref() != Ok(&submission) {
        return Err("the entry changed in a round trip".to_owned());
    }
    let mut state = moment.state.clone();
    let outcome = apply(&mut state, moment.position, &submission);
    same_again(&outcome.result)?;
    let violations = check(&state);
    if !violations.is_empty() {
        return Err(format!("{violations:?} after {submission:?}"));
    }
    image::changed(&mut state)?;
    restored(&state)?;
    let Err(refusal) = outcome.result else {
        return aftermath(state, moment).map(|()| Verdict::Accepted);
    };
    let silent = submission.elapsed_ms <= SHORT_MS && !matches!(refusal, Refusal::Internal { .. });
    if silent && effects(&state)? != effects(&moment.state)? {
        return Err(format!("{refusal:?} changed something: {submission:?}"));
    }
    Ok(Verdict::Refused)
}

/// Applies a series of ordinary commands to the state that the fuzzed entry produced. This finds
/// accepted values that only cause a failure later.
fn aftermath(mut state: State, moment: &Moment) -> Result<(), String> {
    let own = &moment.submission;
    let plan = state.plans.keys().next_back().copied().unwrap_or(PlanId(1));
    let lost = state.nodes.keys().cloned().collect();
    let revision = None;
    let commands = [
        own.command.clone(),
        Command::ExecutePlan(ExecutePlan {
            plan,
            revision,
            basis: None,
        }),
        Command::Tick(Tick { previous_ms: 1 }),
        Command::LoseQuorum(LoseQuorum { plan, lost }),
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
    for (later, command) in commands.into_iter().enumerate() {
        let position = Position {
            index: moment.position.index.saturating_add(later as u64 + 1),
            ..moment.position
        };
        let submission = Submission {
            elapsed_ms: 1_000,
            actor: Principal::Member {
                member: position.leader,
            },
            request: None,
            command,
            ..own.clone()
        };
        apply(&mut state, position, &submission);
        let violations = check(&state);
        if !violations.is_empty() {
            return Err(format!("{violations:?} after {submission:?} later"));
        }
    }
    Ok(())
}

/// Returns a digest of the parts of the state that a rejected command must not change.
fn effects(state: &State) -> Result<impl PartialEq, String> {
    let mut state = state.clone();
    // Any entry can change this flag, even if its command is rejected.
    state.head.membership.joint = false;
    image::digest_of_effects(&state)
}

fn same_again(result: &Result<Reply, Refusal>) -> Result<(), String> {
    let bytes = rmp_serde::to_vec_named(result).map_err(|error| error.to_string())?;
    match rmp_serde::from_slice::<Result<Reply, Refusal>>(&bytes) {
        Ok(read) if read == *result => Ok(()),
        other => Err(format!("{result:?} was decoded as {other:?}")),
    }
}

/// Checks that the state is unchanged after it is encoded as rows and restored.
fn restored(state: &State) -> Result<(), String> {
    let read = image::restore(image::all(state)?.into_iter())?;
    if image::digest(&read)? == image::digest(state)? {
        Ok(())
    } else {
        Err("the state changed when it was restored from its rows".to_owned())
    }
}
