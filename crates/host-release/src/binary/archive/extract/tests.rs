//! Tests that extraction rejects archives that escape the target directory, contain special files
//! or exceed the size limit.

use std::error::Error as _;

use tar::EntryType;

use super::*;
use crate::binary::Error;
use crate::binary::archive::classify_error;

/// An entry's type, name and link target.
type Entry = (EntryType, &'static str, &'static str);

/// Builds a tar archive of empty entries.
fn archive(entries: &[Entry]) -> File {
    let mut tar = tar::Builder::new(tempfile::tempfile().unwrap());
    for (kind, name, link) in entries {
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(*kind);
        header.set_mode(0o644);
        header.set_size(0);
        if !link.is_empty() {
            header.set_link_name(link).unwrap();
        }
        // Write the name directly, because the builder rejects malicious paths.
        header.as_mut_bytes()[..name.len()].copy_from_slice(name.as_bytes());
        header.set_cksum();
        tar.append(&header, io::empty()).unwrap();
    }
    tar.into_inner().unwrap()
}

/// Extracts `entries` and returns the error code, if any. Asserts that nothing was written outside
/// the target directory, in its parent.
fn try_extract(entries: &[Entry]) -> Result<(), &'static str> {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("part");
    fs::create_dir(&directory).unwrap();
    let result = extract(&archive(entries), &directory);
    assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 1);
    result.map_err(|error| classify_error(&error, "unpack into", &directory).code())
}

#[test]
fn large_file_keeps_its_attributes_and_must_be_complete() {
    let content = vec![7_u8; PACED_BATCH_SIZE + 1];
    let mut header = tar::Header::new_ustar();
    header.set_mode(0o4750);
    header.set_mtime(1_000);
    header.set_size(content.len() as u64);
    let mut builder = tar::Builder::new(tempfile::tempfile().unwrap());
    builder
        .append_data(&mut header, "bin/large", content.as_slice())
        .unwrap();
    let archive = builder.into_inner().unwrap();

    let directory = tempfile::tempdir().unwrap();
    extract(&archive, directory.path()).unwrap();
    let path = directory.path().join("bin/large");
    assert_eq!(fs::read(&path).unwrap(), content);
    let metadata = fs::metadata(&path).unwrap();
    assert_eq!(metadata.permissions().mode() & 0o7777, 0o750);
    assert_eq!(
        metadata.modified().unwrap(),
        UNIX_EPOCH + Duration::from_secs(1_000)
    );

    archive.set_len(PACED_BATCH_SIZE as u64 / 2).unwrap();
    extract(&archive, tempfile::tempdir().unwrap().path()).unwrap_err();
}

#[test]
fn escaping_and_special_entries_have_distinct_codes() {
    // Files and links that stay inside the directory are accepted.
    let file = (EntryType::Regular, "lib/words", "");
    assert_eq!(try_extract(&[file]), Ok(()));
    let hard_link = |target| (EntryType::Link, "lib/same", target);
    assert_eq!(try_extract(&[file, hard_link("lib/words")]), Ok(()));
    let link = |target| (EntryType::Symlink, "way", target);
    assert_eq!(
        try_extract(&[file, link("lib"), (EntryType::Regular, "way/x", "")]),
        Ok(())
    );
    let escapes: [&[Entry]; 6] = [
        &[(EntryType::Regular, "../words", "")],
        &[(EntryType::Regular, "lib/../../words", "")],
        &[(EntryType::Regular, "/words", "")],
        &[file, hard_link("../../etc/passwd")],
        &[file, hard_link("/etc/passwd")],
        &[link(".."), (EntryType::Regular, "way/words", "")],
    ];
    for entries in escapes {
        assert_eq!(try_extract(entries), Err("archive_escapes"), "{entries:?}");
    }
    for kind in [EntryType::Char, EntryType::Block, EntryType::Fifo] {
        let device = (kind, "lib/null", "");
        assert_eq!(
            try_extract(&[device]),
            Err("archive_special_file"),
            "{kind:?}"
        );
    }
    let twice = try_extract(&[file, file]);
    assert_eq!(
        twice,
        Err("file_unusable"),
        "a duplicate name would hide one of the entries"
    );
}

/// The `tar` crate wraps the errors that it encounters. A full disk must still be reported as a
/// host problem, not as an invalid archive.
#[test]
fn wrapped_errors_are_classified_by_their_cause() {
    let disk_full = || io::Error::from_raw_os_error(rustix::io::Errno::NOSPC.raw_os_error());
    let wrapped = io::Error::new(
        io::ErrorKind::StorageFull,
        files::io_context("write", Path::new("x"))(disk_full()),
    );
    assert!(wrapped.source().is_some());
    let classified = classify_error(&wrapped, "unpack into", Path::new("x"));
    assert!(
        matches!(classified, Error::Staging(ref error) if error.is_disk_full()),
        "{classified:?}"
    );
    // A violation of the size limit (code `archive_swells`) is also found through a wrapper.
    let mut remaining = 10;
    let mut oversized = LimitedReader {
        reader: &mut io::repeat(0),
        remaining: &mut remaining,
    };
    let error = io::copy(&mut oversized, &mut io::sink()).unwrap_err();
    let wrapped = io::Error::new(error.kind(), error);
    assert_eq!(
        classify_error(&wrapped, "read", Path::new("x")).code(),
        "archive_swells"
    );
}
