//! Idempotency keys. A repeated write returns its original reply and has no further effect.

use super::commands::Class;
use super::refusal::Refusal;
use super::state::{Reply, Request, State};
use super::submission::RequestKey;
use crate::access::principal::Principal;
use crate::base::limits::{REQUEST_KEY_TTL, REQUEST_KEYS_MAX, REQUEST_KEYS_OF_ONE_MAX};

/// The result of looking up an idempotency key.
pub enum Known {
    /// The command must not run. Holds the stored reply, or a refusal if the key was reused or the
    /// table is full.
    Answered(Result<Reply, Refusal>),
    /// The command must run. `keep` is false if there is no room to store its reply.
    New { keep: bool },
}

/// Deletes expired keys and looks up this one.
///
/// Keys are never evicted early, because a retry would then run twice. A write with a new key is
/// rejected instead if the table is full.
///
/// Each principal has a quota, and emergency stops run even without room. The CLI always sends a
/// key, so a looping script could otherwise fill the table for a day and keep operators from
/// pausing a failing plan. Repeating such a stop is harmless.
pub fn look_up(state: &mut State, actor: &Principal, request: &RequestKey, class: Class) -> Known {
    let horizon = state.head.clock.wall_ms.saturating_sub(REQUEST_KEY_TTL.0);
    state.requests.retain(|kept| kept.wall_ms >= horizon);
    let known = state.requests.get(&(actor.clone(), request.key.clone()));
    if let Some(known) = known {
        let key = request.key.clone();
        return Known::Answered(if known.key.body == request.body {
            Ok(known.reply.clone())
        } else {
            Err(Refusal::KeyReused { key })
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

/// Stores the reply to an accepted write. Refusals are not stored, because they changed nothing and
/// a retry may succeed.
pub fn keep(state: &mut State, actor: &Principal, request: &RequestKey, reply: &Reply) {
    state.requests.insert(Request {
        actor: actor.clone(),
        key: request.clone(),
        wall_ms: state.head.clock.wall_ms,
        reply: reply.clone(),
    });
}
