//! The daemon's single source of randomness for secrets and IDs.

/// Returns 256 cryptographically secure random bits.
#[expect(
    clippy::disallowed_methods,
    reason = "secrets must not be repeatable from a seed"
)]
pub(crate) fn bytes() -> [u8; 32] {
    rand::random()
}
