//! Deterministic signing keys for simulated users. A key is derived from the user's name, and
//! always gives the same signature for the same text.

use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::access::replacement::statement;
use aegis_updates_model::base::base64::Base64;
use aegis_updates_model::base::digest::Digest;
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};

pub fn public_key_of(user: &str) -> Base64 {
    key_pair(user).public_key().as_ref().to_vec().into()
}

pub fn signature(user: &str, text: &str) -> Base64 {
    key_pair(user)
        .sign(text.as_bytes())
        .as_ref()
        .to_vec()
        .into()
}

/// Returns the text to sign in order to replace the administrator `old` with `new` immediately.
pub fn replacement_statement(state: &State, old: &str, new: &str) -> String {
    let cluster = state.head.cluster.as_ref();
    let cluster = cluster.map_or("", |cluster| &cluster.id);
    statement(cluster, old, new, state.head.admins_replaced, None)
}

fn key_pair(user: &str) -> Ed25519KeyPair {
    // Any 32 bytes are a valid Ed25519 seed.
    Ed25519KeyPair::from_seed_unchecked(Digest::of(user.as_bytes()).as_bytes())
        .unwrap_or_else(|_| unreachable!("the seed has 32 bytes"))
}
