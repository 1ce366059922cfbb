//! Checks invariant I14: members that have applied the Raft log up to the same index have the same
//! state digest. Tests that restart a daemon check separately that a Raft snapshot preserves the
//! digest.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::MemberId;

/// Compares a member's `digest` with the `known` digest of another member at the same index.
pub fn check_digests_match(
    member: MemberId,
    index: usize,
    known: Digest,
    digest: Digest,
) -> Result<(), String> {
    if known == digest {
        return Ok(());
    }
    Err(format!(
        "member {member} has digest {} at index {index}, but another member had {}",
        digest.short(),
        known.short()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_diverged_member() {
        let (one, other) = (Digest::of(b"one"), Digest::of(b"other"));
        assert_eq!(check_digests_match(MemberId(1), 16, one, one), Ok(()));
        assert!(check_digests_match(MemberId(1), 16, one, other).is_err());
    }
}
