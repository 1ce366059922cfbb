//! Idempotency keys: a write that comes again gets the answer it got, and does nothing.

use super::commands::Class;
use super::refusal::Refusal;
use super::state::{Reply, Request, State};
use super::submission::RequestKey;
use crate::access::principal::Principal;
use crate::base::limits::{REQUEST_KEY_TTL, REQUEST_KEYS_MAX, REQUEST_KEYS_OF_ONE_MAX};

/// What is known of a write that came with a key.
pub enum Known {
    Answered(Result<Reply, Refusal>),
    /// It is to be applied, and its answer kept where there is room.
    New {
        keep: bool,
    },
}

/// A key is kept for its whole time, so room runs out; then a write with a new one is refused. One principal has a
/// share of the room: a script with a loop and one token took all of it for a day, and since the command line always
/// sends a key, nobody could pause the plan that was going wrong. What stops a plan passes without being remembered:
/// a second pause changes nothing.
pub fn look_up(state: &mut State, actor: &Principal, request: &RequestKey, class: Class) -> Known {
    let horizon = state.head.clock.wall_ms.saturating_sub(REQUEST_KEY_TTL.0);
    state.requests.retain(|kept| kept.wall_ms >= horizon);
    let known = state.requests.get(&(actor.clone(), request.key.clone()));
    if let Some(known) = known {
        let key = request.key.clone();
        return Known::Answered(match known.key.body == request.body {
            true => Ok(known.reply.clone()),
            false => Err(Refusal::KeyReused { key }),
        });
    }
    let own = state.requests.keys().filter(|(by, _)| by == actor).count();
    let limit = match own >= REQUEST_KEYS_OF_ONE_MAX {
        true => REQUEST_KEYS_OF_ONE_MAX,
        false if state.requests.len() >= REQUEST_KEYS_MAX => REQUEST_KEYS_MAX,
        false => return Known::New { keep: true },
    };
    match class {
        Class::EmergencyStop => Known::New { keep: false },
        Class::Ordinary | Class::Record => {
            Known::Answered(Err(Refusal::RequestTableFull { limit }))
        }
    }
}

/// Only of what was accepted: refusing changed nothing, and the next try may succeed.
pub fn keep(state: &mut State, actor: &Principal, request: &RequestKey, reply: &Reply) {
    state.requests.insert(Request {
        actor: actor.clone(),
        key: request.clone(),
        wall_ms: state.head.clock.wall_ms,
        reply: reply.clone(),
    });
}
