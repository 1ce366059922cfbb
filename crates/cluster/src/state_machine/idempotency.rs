//! Idempotency keys. A repeated write returns its original reply and has no further effect.

use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::limits::{
    REQUEST_KEY_TTL, REQUEST_KEY_TTL_MIN, REQUEST_KEYS_MAX, REQUEST_KEYS_PER_PRINCIPAL_MAX,
};

use super::commands::Class;
use super::refusal::Refusal;
use super::state::{Reply, Request, State};
use super::submission::RequestKey;

/// The result of looking up an idempotency key.
pub(crate) enum KeyLookup {
    /// The command must not run. Holds the stored reply, or a refusal if the key was reused or the
    /// table is full.
    Resolved(Result<Reply, Refusal>),
    /// The command must run. `store_reply` is false if there is no room to store its reply.
    New { store_reply: bool },
}

/// Deletes expired keys and looks up this one.
///
/// Each principal has a quota. At a limit, the principal with the most keys loses its oldest one, so a
/// busy script affects only itself. A recent key is never evicted, because its request may still be
/// retried, and would then run twice. The new write is rejected instead.
///
/// Emergency stops run even without room, so that a looping script cannot keep operators from pausing
/// a failing plan. Repeating such a stop is harmless.
pub(crate) fn look_up(
    state: &mut State,
    actor: &Principal,
    request: &RequestKey,
    class: Class,
) -> KeyLookup {
    delete_expired(state);
    if let Some(result) = stored_result(state, actor, request, state.head.clock.wall_ms) {
        return KeyLookup::Resolved(result);
    }
    // The key is new. Find the limit that it would exceed, if any.
    let actor_key_count = state.requests.keys().filter(|(by, _)| by == actor).count();
    let (limit, owner) = if actor_key_count >= REQUEST_KEYS_PER_PRINCIPAL_MAX {
        (REQUEST_KEYS_PER_PRINCIPAL_MAX, actor)
    } else if state.requests.len() >= REQUEST_KEYS_MAX {
        let owners = Vec::from_iter(state.requests.keys().map(|(by, _)| by));
        let busiest = owners.chunk_by(|a, b| a == b).max_by_key(|it| it.len());
        let busiest = busiest.and_then(|it| it.first().copied());
        (REQUEST_KEYS_MAX, busiest.unwrap_or(actor))
    } else {
        return KeyLookup::New { store_reply: true };
    };
    if let Some(key) = evictable_key(state, owner) {
        state.requests.remove(&key);
        return KeyLookup::New { store_reply: true };
    }
    match class {
        Class::EmergencyStop => KeyLookup::New { store_reply: false },
        Class::Ordinary | Class::ManagedState => {
            KeyLookup::Resolved(Err(Refusal::RequestTableFull { limit }))
        }
    }
}

/// Returns the result of a request whose key is stored, and has not expired at `wall_ms`.
pub(crate) fn stored_result(
    state: &State,
    actor: &Principal,
    request: &RequestKey,
    wall_ms: u64,
) -> Option<Result<Reply, Refusal>> {
    let stored = state.requests.get(&(actor.clone(), request.key.clone()));
    let stored = stored.filter(|it| !is_older(it, REQUEST_KEY_TTL, wall_ms));
    if let Some(stored) = stored {
        let key = request.key.clone();
        return Some(if stored.key.body == request.body {
            Ok(stored.reply.clone())
        } else {
            Err(Refusal::KeyReused { key })
        });
    }
    None
}

/// Returns the oldest key of `owner`, unless it is recent.
fn evictable_key(state: &State, owner: &Principal) -> Option<(Principal, String)> {
    let owned = state.requests.values().filter(|it| it.actor == *owner);
    let oldest = owned.min_by_key(|it| it.wall_ms)?;
    is_older(oldest, REQUEST_KEY_TTL_MIN, state.head.clock.wall_ms)
        .then(|| (owner.clone(), oldest.key.key.clone()))
}

const fn is_older(request: &Request, age: Millis, wall_ms: u64) -> bool {
    request.wall_ms < wall_ms.saturating_sub(age.0)
}

pub(super) fn delete_expired(state: &mut State) {
    let wall_ms = state.head.clock.wall_ms;
    state
        .requests
        .retain(|it| !is_older(it, REQUEST_KEY_TTL, wall_ms));
}

/// Stores the reply to an accepted write. Refusals are not stored, because they changed nothing and
/// a retry may succeed.
pub(crate) fn store_reply(
    state: &mut State,
    actor: &Principal,
    request: &RequestKey,
    reply: &Reply,
) {
    state.requests.insert(Request {
        actor: actor.clone(),
        key: request.clone(),
        wall_ms: state.head.clock.wall_ms,
        reply: reply.clone(),
    });
}
