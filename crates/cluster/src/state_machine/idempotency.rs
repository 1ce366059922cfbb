//! Idempotency keys. A repeated write returns its original reply and has no further effect.

use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::limits::{
    REQUEST_KEY_TTL, REQUEST_KEYS_MAX, REQUEST_KEYS_PER_PRINCIPAL_MAX,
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
/// Keys are never evicted early, because a retry would then run twice. A write with a new key is
/// rejected instead if the table is full.
///
/// Each principal has a quota, and emergency stops run even without room. The CLI always sends a
/// key, so a looping script could otherwise fill the table for a day and keep operators from
/// pausing a failing plan. Repeating such a stop is harmless.
pub(crate) fn look_up(
    state: &mut State,
    actor: &Principal,
    request: &RequestKey,
    class: Class,
) -> KeyLookup {
    delete_expired(state);
    let stored = state.requests.get(&(actor.clone(), request.key.clone()));
    if let Some(stored) = stored {
        let key = request.key.clone();
        return KeyLookup::Resolved(if stored.key.body == request.body {
            Ok(stored.reply.clone())
        } else {
            Err(Refusal::KeyReused { key })
        });
    }
    // The key is new. Find the limit that it would exceed, if any.
    let actor_key_count = state.requests.keys().filter(|(by, _)| by == actor).count();
    let limit = match actor_key_count >= REQUEST_KEYS_PER_PRINCIPAL_MAX {
        true => REQUEST_KEYS_PER_PRINCIPAL_MAX,
        false if state.requests.len() >= REQUEST_KEYS_MAX => REQUEST_KEYS_MAX,
        false => return KeyLookup::New { store_reply: true },
    };
    match class {
        Class::EmergencyStop => KeyLookup::New { store_reply: false },
        Class::Ordinary | Class::ManagedState => {
            KeyLookup::Resolved(Err(Refusal::RequestTableFull { limit }))
        }
    }
}

pub(super) fn delete_expired(state: &mut State) {
    let expiry_cutoff_ms = state.head.clock.wall_ms.saturating_sub(REQUEST_KEY_TTL.0);
    state
        .requests
        .retain(|entry| entry.wall_ms >= expiry_cutoff_ms);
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
