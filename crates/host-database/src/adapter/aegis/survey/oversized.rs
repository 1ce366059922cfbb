//! Finds the compressed collections that Aegis 0.3 saves but cannot load, from their files' headers.
//!
//! Such a file is a NexusCompress frame, whose only field is a Zstandard frame with the collection's JSON.

use aegis_updates_host_os::files::Error;
use ruzstd::decoding::FrameDecoder;

use super::settled::{self, Extent};
use crate::copies::DataDir;

/// The versions that have the limit. Later ones use another release of the codec, which is untested.
pub(crate) const LIMITED_VERSIONS: &str = "0.3.";
/// The size of the buffer into which those versions decompress a collection.
const JSON_BYTES_MAX: u64 = 64 << 20;
/// The frame's magic number, and version 1 of its format.
const SIGNATURE: &[u8] = b"NCZL\x01";
/// The signature, the flags, the plan's ID, the schema's version and the number of items.
const FIXED_HEADER_BYTES: usize = 34;
/// The number of fields, and the length of the first.
const FIELD_HEADER_BYTES: usize = 8;

/// Whether the file is a frame whose header does not show that it is within the limit. Fails if it
/// cannot be read. Blocking.
pub(super) fn may_be_oversized(data: &DataDir, name: &str) -> Result<bool, Error> {
    let check = |head: &[u8]| {
        let is_within_limit = || json_bytes(head).is_some_and(|bytes| bytes <= JSON_BYTES_MAX);
        head.starts_with(SIGNATURE).then(|| !is_within_limit())
    };
    let file = settled::read(data, name, Extent::Head, check)?;
    Ok(file.and_then(|it| it.content) == Some(true))
}

/// Returns the size of a collection's JSON, or `None` if the frame's header is damaged.
fn json_bytes(head: &[u8]) -> Option<u64> {
    let (plan_bytes, rest) = head.get(FIXED_HEADER_BYTES..)?.split_first_chunk()?;
    let plan_bytes = usize::try_from(u32::from_le_bytes(*plan_bytes)).ok()?;
    let field = rest.get(plan_bytes..)?.get(FIELD_HEADER_BYTES..)?;
    let mut decoder = FrameDecoder::new();
    decoder.init(field).ok()?;
    Some(decoder.content_size())
}

#[cfg(test)]
pub(crate) mod tests {
    use std::fs;

    use super::*;

    /// Returns the headers of a frame with a plan of three bytes.
    pub(crate) fn frame(json_bytes: u32) -> Vec<u8> {
        let mut frame = SIGNATURE.to_vec();
        frame.resize(FIXED_HEADER_BYTES, 0);
        frame.extend(b"\x03\0\0\0abc\x01\0\0\0\xff\0\0\0");
        // Zstandard's magic number, a content size of four bytes, and a window of 2 MiB.
        frame.extend(b"\x28\xb5\x2f\xfd\x80\x58");
        frame.extend(json_bytes.to_le_bytes());
        frame
    }

    #[test]
    fn frame_may_be_oversized_unless_its_header_is_within_the_limit() {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::open(directory.path(), None).unwrap();
        let check = |content: &[u8]| {
            fs::write(directory.path().join("file"), content).unwrap();
            may_be_oversized(&data, "file").unwrap()
        };
        assert!(check(&frame((64 << 20) + 1)));
        let fitting = frame(64 << 20);
        assert!(!check(&fitting));
        assert!(!check(&[b'x'; 100]));
        assert!((SIGNATURE.len()..fitting.len()).all(|cut| check(&fitting[..cut])));
        assert!(!may_be_oversized(&data, "missing").unwrap());
    }
}
