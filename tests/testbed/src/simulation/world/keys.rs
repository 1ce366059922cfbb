//! Deterministic signing keys for simulated users. A key is derived from the user's name, and
//! always gives the same signature for the same text.

use aegis_updates_core::access::replacement::statement;
use aegis_updates_core::base::base64::Base64;
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::state_machine::state::State;
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};

pub fn public(who: &str) -> Base64 {
    pair(who).public_key().as_ref().to_vec().into()
}

pub fn signature(who: &str, text: &str) -> Base64 {
    pair(who).sign(text.as_bytes()).as_ref().to_vec().into()
}

/// Returns the text to sign in order to replace the administrator `old` with `new` immediately.
pub fn replacement(state: &State, old: &str, new: &str) -> String {
    let cluster = state.head.cluster.as_ref();
    let cluster = cluster.map_or("", |cluster| &cluster.id);
    statement(cluster, old, new, state.head.admins_replaced, None)
}

fn pair(who: &str) -> Ed25519KeyPair {
    // Any 32 bytes are a valid Ed25519 seed.
    Ed25519KeyPair::from_seed_unchecked(Digest::of(who.as_bytes()).as_bytes())
        .unwrap_or_else(|_| unreachable!("the seed has 32 bytes"))
}
