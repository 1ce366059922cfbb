//! MessagePack decoding with a nesting limit, for untrusted input.
//!
//! The decoder recurses into nested values. Without a limit, a crafted message could overflow the
//! stack and abort the whole process.

use serde::de::DeserializeOwned;

use super::limits::NESTING_MAX;

/// Initial buffer capacity that fits most state rows, journal records and log entries. A buffer
/// that starts empty is reallocated six times before it reaches this size.
pub const INITIAL_CAPACITY: usize = 1_000;

/// Decodes `bytes`, rejecting values nested deeper than `NESTING_MAX`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, rmp_serde::decode::Error> {
    let mut reader = rmp_serde::Deserializer::from_read_ref(bytes);
    reader.set_max_depth(NESTING_MAX);
    T::deserialize(&mut reader)
}

#[cfg(test)]
mod tests {
    use serde::de::IgnoredAny;

    use super::decode;

    /// Encodes `depth` nested arrays: `[[[…]]]`.
    fn nested(depth: usize) -> Vec<u8> {
        // 0x91 starts an array of one element, and 0xc0 is nil.
        let mut bytes = vec![0x91; depth];
        bytes.push(0xc0);
        bytes
    }

    #[test]
    fn deep_nesting_is_rejected_without_stack_overflow() {
        assert!(decode::<IgnoredAny>(&nested(50)).is_ok());
        assert!(decode::<IgnoredAny>(&nested(1_000_000)).is_err());
    }
}
