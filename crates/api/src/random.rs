//! Random values for secrets, IDs and idempotency keys. This is the crate's only use of the
//! system's random source.

/// Returns `N` cryptographically secure random bytes.
#[expect(
    clippy::disallowed_methods,
    reason = "secrets and request keys must not be reproducible from any seed"
)]
pub fn bytes<const N: usize>() -> [u8; N] {
    rand::random()
}

/// Returns `N` random bytes, hex-encoded.
pub fn hexadecimal<const N: usize>() -> String {
    hex::encode(bytes::<N>())
}
