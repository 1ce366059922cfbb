//! Tests for extracting a binary from typical and from malicious archives.

use std::fs;

use flate2::Compression;
use flate2::write::GzEncoder;

use super::*;

/// Returns bytes that start like an ELF binary for this host and end with `suffix`, to make the
/// digest unique.
fn fake_binary(suffix: &str) -> Vec<u8> {
    let mut bytes = fs::read("/proc/self/exe").unwrap();
    bytes.truncate(4096);
    bytes.extend_from_slice(suffix.as_bytes());
    bytes
}

/// Builds a `.tar.gz` from `(name, content)` files and `(name, target)` symbolic links.
fn tarball(files: &[(&str, &[u8])], links: &[(&str, &str)]) -> File {
    let mut tar = tar::Builder::new(GzEncoder::new(
        tempfile::tempfile().unwrap(),
        Compression::fast(),
    ));
    for (name, link) in links {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Symlink);
        header.set_size(0);
        tar.append_link(&mut header, name, link).unwrap();
    }
    for (name, bytes) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o755);
        // Write the name directly, because the builder rejects malicious paths.
        header.as_mut_bytes()[..name.len()].copy_from_slice(name.as_bytes());
        header.set_cksum();
        tar.append(&header, *bytes).unwrap();
    }
    tar.into_inner().unwrap().finish().unwrap()
}

fn zipped(files: &[(&str, &[u8])]) -> File {
    let mut zip = zip::ZipWriter::new(tempfile::tempfile().unwrap());
    for (name, bytes) in files {
        zip.start_file(*name, zip::write::SimpleFileOptions::default())
            .unwrap();
        zip.write_all(bytes).unwrap();
    }
    zip.finish().unwrap()
}

#[test]
fn archive_urls_are_recognized_by_extension() {
    for archive_url in [
        "https://a/b/server-1.0-linux.tar.gz",
        "https://a/x.ZIP?token=1",
        "file:///a.tar.zst",
    ] {
        assert!(has_archive_extension(archive_url), "{archive_url}");
    }
    for other_url in [
        "https://a/server",
        "https://a.zip/server",
        "https://a/server?x=.zip",
    ] {
        assert!(!has_archive_extension(other_url), "{other_url}");
    }
}

#[test]
fn selects_only_binary_or_the_one_with_installed_name() {
    let (server, tool) = (fake_binary("server"), fake_binary("tool"));
    let readme: (&str, &[u8]) = ("README", b"to read");
    let installed = Path::new("server");
    let one_binary = [readme, ("a/other-name", &server[..])];
    let two_binaries = [("a/tool", &tool[..]), ("a/server", &server[..]), readme];
    for archive in [
        tarball(&one_binary, &[]),
        tarball(&two_binaries, &[]),
        zipped(&one_binary),
        zipped(&two_binaries),
    ] {
        let found = select_binary(&archive, installed).map(|(_, digest)| digest);
        assert_eq!(found, Ok(Digest::of(&server)));
    }
    // Selection fails if several binaries exist but none has the name, or if there is no binary.
    let message = select_binary(&zipped(&two_binaries), Path::new("else"))
        .unwrap_err()
        .to_string();
    assert!(message.contains("a/tool, a/server"), "{message}");
    let message = select_binary(&tarball(&[readme], &[]), installed)
        .unwrap_err()
        .to_string();
    assert!(message.contains("no binary"), "{message}");
}

#[test]
fn ignores_binaries_for_other_architectures() {
    let mut foreign = fake_binary("server");
    // Byte 18 is the start of the ELF header's architecture field, `e_machine`.
    foreign[18] ^= 0xff;
    let native = fake_binary("server");
    let archive = zipped(&[("arm/server", &foreign), ("here/server", &native)]);
    let found = select_binary(&archive, Path::new("server")).unwrap();
    assert_eq!(found, (PathBuf::from("here/server"), Digest::of(&native)));
}

/// Path traversal, links and devices have no effect, because entries are selected by digest and
/// only their content is copied.
#[test]
fn extraction_ignores_entry_paths() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("inside").join("archive");
    fs::create_dir(path.parent().unwrap()).unwrap();
    let (server, evil) = (fake_binary("server"), fake_binary("evil"));
    let names = ["../evil", "/tmp/evil", "link/evil"];
    for name in names {
        let archive = tarball(&[(name, &evil), ("../server", &server)], &[("link", "..")]);
        let extracted = extract_by_digest(&archive, &path, &Digest::of(&server))
            .unwrap()
            .unwrap();
        assert_eq!(fs::read(&extracted.path).unwrap(), server);
        assert_eq!(extracted.size, server.len() as u64);
        fs::remove_file(extracted.path).unwrap();
        let other = extract_by_digest(&archive, &path, &Digest::of(b"else")).unwrap();
        assert!(other.is_none());
    }
    let entry_count = fs::read_dir(directory.path()).unwrap().count();
    assert_eq!(
        entry_count, 1,
        "nothing should be written outside the archive's directory"
    );
    assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 0);
}

#[test]
fn truncated_and_oversized_archives_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("archive");
    let server = fake_binary("server");
    let archive = tarball(&[("server", &server)], &[]);
    archive
        .set_len(archive.metadata().unwrap().len() / 2)
        .unwrap();
    let broken = extract_by_digest(&archive, &path, &Digest::of(&server));
    assert!(matches!(broken, Err(Error::Archive { .. })));
    // Test the size limit directly, with an endless stream and a limit of 10 bytes.
    let mut budget = 10;
    let mut bounded = LimitedReader {
        reader: &mut io::repeat(0),
        remaining: &mut budget,
    };
    let read = io::copy(&mut bounded, &mut io::sink());
    assert!(read.unwrap_err().to_string().contains("size exceeds"));
}
