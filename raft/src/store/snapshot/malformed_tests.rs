//! Tests that a malformed Raft snapshot is rejected even if its checksum matches. Such a file can
//! come from a version with a different format, or be corrupted before its checksum is computed.

use sha2::{Digest, Sha256};
use tempfile::TempDir;

use super::{Chunk, ReceiveError, SnapshotReceiver};
use crate::fatal::Fatal;
use crate::store::{Identity, Presence, Store};

/// The file must be rejected before the store marks an installation as started. Otherwise the
/// member would try to resume the installation at every start, and fail.
#[test]
fn malformed_snapshot_is_rejected_before_installation() {
    let dir = TempDir::new().unwrap();
    let identity = Identity {
        cluster: "paper".to_owned(),
        member: 1,
        incarnation: 1,
    };
    let fatal = Fatal::new(|reason| panic!("{reason}"));
    let store = Store::open(dir.path(), identity, Presence::MayBeNew, fatal).unwrap();
    let receiver = SnapshotReceiver::new(store.disk.clone());
    let valid = {
        let path = dir.path().join("made");
        super::rows::write(&path, &[]).unwrap();
        std::fs::read(path).unwrap()
    };
    let mut newer_format = valid.clone();
    // The format number follows the eight bytes of magic.
    newer_format[8] = 2;
    let mut trailing_byte = valid.clone();
    trailing_byte.push(0);
    let mut unknown_tag = valid.clone();
    // The trailer is an end tag and an eight-byte row count. Replace the tag with an unknown one.
    let end = unknown_tag.len() - 9;
    unknown_tag[end] = 9;
    let truncated = valid[..valid.len() - 1].to_vec();
    for bytes in [
        Vec::new(),
        newer_format,
        trailing_byte,
        unknown_tag,
        truncated,
    ] {
        let result = send(&receiver, &bytes);
        assert!(matches!(result, Err(ReceiveError::Damaged)), "{bytes:?}");
        let leftover_files = std::fs::read_dir(dir.path().join("images")).unwrap();
        assert_eq!(
            leftover_files.count(),
            0,
            "a file was left behind for {bytes:?}"
        );
    }
    assert!(send(&receiver, &valid).is_ok());
}

/// Transfers `bytes` as a single chunk with the correct checksum.
fn send(receiver: &SnapshotReceiver, bytes: &[u8]) -> Result<(), ReceiveError> {
    let sha256 = Sha256::digest(bytes).into();
    let chunk = Chunk {
        sha256,
        offset: 0,
        bytes: bytes.to_vec(),
    };
    receiver.write_chunk(&chunk).map_err(ReceiveError::Io)?;
    receiver.finish(sha256, bytes.len() as u64).map(|_| ())
}
